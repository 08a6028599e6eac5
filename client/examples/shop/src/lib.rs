//! A small web shop on Quorate. Any number of these servers can share one cluster.
//!
//! | file | requests | shows |
//! |---|---|---|
//! | `products.rs` | `PUT`, `GET /products/NAME` | typed values, and a compare-and-set |
//! | `orders.rs` | `PUT /orders/NUMBER` | a transaction that is applied once, however often it is sent |
//! | `reports.rs` | `POST /reports` | a lock, and a transaction that its token fences |
//!
//! When a customer hangs up, axum drops the handler at its current `await`. No handler needs code for that.

#![expect(clippy::result_large_err, reason = "each request returns one result, so its size costs little")]

mod error;
mod orders;
mod products;
mod reports;

use axum::Router;
use axum::routing::{post, put};
use quorate_client::{Bucket, BucketError, Client, Level};

pub use error::ShopError;
pub use orders::Order;
pub use products::Product;
pub use reports::{REPORT_LOCK, Report};

/// What the handlers share. Clones use the same connections.
#[derive(Clone)]
pub struct Shop {
    kv: Bucket,
}

impl Shop {
    /// Creates the bucket `shop`, unless an earlier start has. At `linearizable` its keys never have siblings.
    pub async fn open(client: &Client) -> Result<Self, BucketError> {
        Ok(Self { kv: client.create_bucket("shop").level(Level::Linearizable).await? })
    }

    /// The shop as a web service.
    pub fn routes(self) -> Router {
        Router::new()
            .route("/products/{name}", put(products::add).get(products::show))
            .route("/orders/{number}", put(orders::place))
            .route("/reports", post(reports::make))
            .with_state(self)
    }
}
