//! Limits on the output produced from Lua tables.

use crate::lua::{Error, Result};

/// Far more than clients read in one reply, but few enough not to stall the shard for long.
const VALUES_MAX: u32 = 5_000_000;
/// The maximum length of a reply or an encoded string, in bytes.
pub(crate) const LEN_MAX: usize = 256 << 20;

/// The remaining number of values for one reply or encoded string. A table can reference another
/// many times, so a short script could otherwise produce exponentially large output.
pub(crate) struct Budget {
    values_left: u32,
}

impl Budget {
    pub(crate) fn new() -> Self {
        Self { values_left: VALUES_MAX }
    }

    /// Counts one encoded Lua value, and fails if the output has too many values or bytes.
    /// `written_len` is the length of the output so far.
    pub(crate) fn take(&mut self, written_len: usize) -> Result<()> {
        if self.values_left == 0 || written_len > LEN_MAX {
            return Err(Error::message(
                "a table is too large to encode: process it in smaller batches",
            ));
        }
        self.values_left -= 1;
        Ok(())
    }
}
