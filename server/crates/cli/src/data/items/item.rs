//! A value with its expiry time and client flags.

use velodrome_protocol::resp::Value;

/// What DUMPITEM returns.
pub(in crate::data) struct Item {
    pub(in crate::data) payload: Vec<u8>,
    pub(in crate::data) expires_at_ms: Option<u64>,
    pub(in crate::data) client_flags: u32,
    /// The key has changed while it was read in pages. The value is valid, but the key may never have had it.
    pub(in crate::data) is_mixed: bool,
}

impl Item {
    /// Parses a reply to DUMPITEM. The inner `None` is a key that does not exist.
    pub(in crate::data) fn parse(reply: &Value<'_>) -> Option<Option<Self>> {
        let [Value::Bulk(payload), expiry, client_flags] = reply.items() else {
            return (*reply == Value::Null).then_some(None);
        };
        let client_flags = u32::try_from(client_flags.as_count()?).ok()?;
        Some(Some(Self {
            payload: payload.to_vec(),
            expires_at_ms: expiry.as_count(),
            client_flags,
            is_mixed: false,
        }))
    }
}
