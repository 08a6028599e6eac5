//! Orders: one transaction takes the goods from the stock, and records the order.

use std::num::NonZeroU32;

use axum::Json;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use serde::{Deserialize, Serialize};

use crate::products::{self, Product};
use crate::{Shop, ShopError};

/// The value of the key `order:NUMBER`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Order {
    pub product: String,
    pub quantity: NonZeroU32,
}

/// Places an order. The customer chooses its number, and sends the same request again if no answer arrives.
pub(crate) async fn place(
    State(shop): State<Shop>,
    Path(number): Path<u64>,
    Json(order): Json<Order>,
) -> Result<StatusCode, ShopError> {
    let (order_key, product_key) = (format!("order:{number}"), products::key(&order.product));
    // If another order changes the product meanwhile, the function runs again. If it fails, nothing is written.
    let placing = shop.kv.transact(async |t| {
        // The cluster remembers a claim for 24 hours, so that is how long a customer may repeat a request.
        if !t.claim(&order_key).await? {
            let is_same = t.json::<Order>(&order_key).await?.as_ref() == Some(&order);
            return if is_same { Ok(StatusCode::OK) } else { Err(ShopError::NumberTaken) };
        }
        let Product { stock, sold } = t.json(&product_key).await?.ok_or(ShopError::NoProduct)?;
        let quantity = order.quantity.get();
        let stock = stock.checked_sub(quantity).ok_or(ShopError::SoldOut { left: stock })?;
        t.put_json(&product_key, &Product { stock, sold: sold.saturating_add(quantity) }).put_json(&order_key, &order);
        Ok(StatusCode::CREATED)
    });
    placing.await
}
