//! Serde adapter for sending `Arc<[u8]>` to other nodes.

use std::sync::Arc;

use serde::{Deserializer, Serializer};

/// Serialises the bytes.
///
/// # Errors
/// Those of the serialiser.
pub fn serialize<S: Serializer>(bytes: &Arc<[u8]>, to: S) -> Result<S::Ok, S::Error> {
    serde_bytes::serialize(&bytes[..], to)
}

/// Deserialises the bytes.
///
/// # Errors
/// Those of the deserialiser.
pub fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Arc<[u8]>, D::Error> {
    let bytes: &[u8] = serde_bytes::deserialize(from)?;
    Ok(bytes.into())
}
