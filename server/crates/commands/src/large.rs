//! Serde adapter for sending large values to other nodes.

use std::sync::Arc;

use serde::{Deserializer, Serializer, de::Error};
use velodrome_engine::LargeValue;

pub(crate) fn serialize<S: Serializer>(value: &Arc<LargeValue>, to: S) -> Result<S::Ok, S::Error> {
    serde_bytes::serialize(&value[..], to)
}

pub(crate) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Arc<LargeValue>, D::Error> {
    let bytes: &[u8] = serde_bytes::deserialize(from)?;
    LargeValue::of(bytes).map(Arc::new).map_err(D::Error::custom)
}
