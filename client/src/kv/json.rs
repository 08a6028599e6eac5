//! JSON values: how a value of any type is encoded for a write, and decoded from a read.

use std::sync::Arc;

use bytes::Bytes;
use quorate_protocol::{Body, MediaType};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::kv::get::Read;
use crate::types::typed::TypedError;

/// Why a value cannot be encoded. A builder keeps it until `.await`, which then fails before it sends anything.
pub(crate) type Unencodable = Option<Arc<serde_json::Error>>;

/// The body that stores a value as JSON. If the value cannot be encoded, the body is empty and must not be sent.
pub(crate) fn body(value: &(impl Serialize + ?Sized)) -> (Body, Unencodable) {
    match serde_json::to_vec(value) {
        Ok(json) => (Body::Value(json.into()).typed(Some(MediaType::json())), None),
        Err(error) => (Body::Value(Bytes::new()), Some(Arc::new(error))),
    }
}

pub(crate) fn decode<T: DeserializeOwned>(key: &[u8], value: &[u8]) -> Result<T, TypedError> {
    serde_json::from_slice(value).map_err(|source| TypedError::Decode { key: Bytes::copy_from_slice(key), source })
}

impl Read {
    /// The [single value](Self::single), decoded from JSON. `None` if the key is absent or deleted.
    ///
    /// # Errors
    /// The key has siblings and there is no resolver, or its value is not JSON of this type.
    pub fn json<T: DeserializeOwned>(&self) -> Result<Option<T>, TypedError> {
        if let Some(outline) = self.outline() {
            let source = serde::de::Error::custom(format_args!("it is a {}", outline.kind.name()));
            return Err(TypedError::Decode { key: self.key().clone(), source });
        }
        self.single().map_err(Box::new)?.map(|value| decode(self.key(), &value)).transpose()
    }
}
