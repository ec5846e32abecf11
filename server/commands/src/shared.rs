//! Bytes that several owners share, for other nodes.

use std::sync::Arc;

use serde::{Deserializer, Serializer};

/// Writes the bytes.
///
/// # Errors
/// Those of `to`.
pub fn serialize<S: Serializer>(bytes: &Arc<[u8]>, to: S) -> Result<S::Ok, S::Error> {
    serde_bytes::serialize(&bytes[..], to)
}

/// Reads them back.
///
/// # Errors
/// Those of `from`.
pub fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Arc<[u8]>, D::Error> {
    let bytes: &[u8] = serde_bytes::deserialize(from)?;
    Ok(bytes.into())
}
