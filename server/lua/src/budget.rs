//! How much may be written of tables.

use crate::lua::{Error, Result};

/// Far more than clients read at once, and few enough that a core is soon free again.
const VALUES_MAX: u32 = 5_000_000;
/// The longest reply, or text of a library.
pub(crate) const LEN_MAX: usize = 256 << 20;

/// What is left of the values that one reply or text may have. Tables can hold each other many times, so a short script could
/// ask for more than any memory has.
pub(crate) struct Budget {
    values_left: u32,
}

impl Budget {
    pub(crate) fn new() -> Self {
        Self { values_left: VALUES_MAX }
    }

    /// Takes a value, before which so many bytes were written.
    pub(crate) fn take(&mut self, written_len: usize) -> Result<()> {
        if self.values_left == 0 || written_len > LEN_MAX {
            return Err(Error::message("a table is too long to be written"));
        }
        self.values_left -= 1;
        Ok(())
    }
}
