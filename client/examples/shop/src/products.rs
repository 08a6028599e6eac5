//! Products: typed values.

use axum::Json;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use quorate_client::Expect;
use serde::{Deserialize, Serialize};

use crate::{Shop, ShopError};

/// The value of the key `product:NAME`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Product {
    pub stock: u32,
    #[serde(default)]
    pub sold: u32,
}

pub(crate) fn key(name: &str) -> String {
    format!("product:{name}")
}

/// Adds a product unless it exists. A plain put would refill the stock if the request arrived a second time.
pub(crate) async fn add(
    State(shop): State<Shop>,
    Path(name): Path<String>,
    Json(product): Json<Product>,
) -> Result<StatusCode, ShopError> {
    let added = shop.kv.json().cas(key(&name), Expect::Absent, Some(&product)).await?;
    Ok(if added.is_applied() { StatusCode::CREATED } else { StatusCode::OK })
}

pub(crate) async fn show(State(shop): State<Shop>, Path(name): Path<String>) -> Result<Json<Product>, ShopError> {
    shop.kv.json().get(key(&name)).await?.map(Json).ok_or(ShopError::NoProduct)
}
