//! Why a request fails, and the status that says so.

use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use quorate_client::{LockError, TransactionError, TypedError};

/// A request has failed.
#[derive(Debug, thiserror::Error)]
pub enum ShopError {
    #[error("there is no such product")]
    NoProduct,
    #[error("only {left} are left")]
    SoldOut { left: u32 },
    #[error("this number belongs to another order")]
    NumberTaken,
    #[error(transparent)]
    Value(#[from] TypedError),
    #[error(transparent)]
    Transaction(#[from] TransactionError),
    #[error(transparent)]
    Lock(#[from] LockError),
}

impl IntoResponse for ShopError {
    fn into_response(self) -> Response {
        let status = match self {
            Self::NoProduct => StatusCode::NOT_FOUND,
            Self::SoldOut { .. } | Self::NumberTaken => StatusCode::CONFLICT,
            // The request may have been applied. Every request of this shop is safe to send again all the same.
            Self::Value(_) | Self::Transaction(_) | Self::Lock(_) => StatusCode::SERVICE_UNAVAILABLE,
        };
        (status, self.to_string()).into_response()
    }
}
