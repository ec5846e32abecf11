//! Replaces `keys.rs` when the `encryption` feature is off. The type is uninhabited.

#[derive(Clone, Debug)]
pub(crate) enum EncryptionKeys {}

impl EncryptionKeys {
    pub(crate) fn newest(&self) -> u8 {
        match *self {}
    }

    pub(crate) fn seal(&self, _: &str, _: &mut Vec<u8>, _: &[u8]) {
        match *self {}
    }

    pub(crate) fn open(&self, _: &str, _: &[u8], _: &[u8]) -> Option<Vec<u8>> {
        match *self {}
    }
}
