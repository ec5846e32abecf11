//! Strings under construction.

use super::heap::Heap;
use super::{Result, Stack};

/// Memory is reserved in multiples of this.
const STEP_BYTES: usize = 4096;

/// Bytes that count against the memory limit and the time slice of scripts.
pub(crate) struct Buffer<'a> {
    bytes: Vec<u8>,
    reserved_bytes: usize,
    heap: &'a Heap,
}

impl<'a> Buffer<'a> {
    pub(crate) fn new(lua: &Stack<'a>) -> Self {
        Self { bytes: Vec::new(), reserved_bytes: 0, heap: &lua.runtime.heap }
    }

    /// A buffer whose final length is known, or an error before any memory is taken.
    pub(crate) fn with_capacity(lua: &Stack<'a>, len: usize) -> Result<Self> {
        // The string that is made of it needs as much again.
        lua.ensure_memory(len.saturating_mul(2))?;
        let mut buffer = Self::new(lua);
        buffer.grow(lua, len)?;
        buffer.bytes.reserve_exact(len);
        Ok(buffer)
    }

    #[inline]
    pub(crate) fn extend(&mut self, lua: &Stack<'_>, bytes: &[u8]) -> Result<()> {
        let len = self.bytes.len() + bytes.len();
        if len > self.reserved_bytes {
            self.grow(lua, len)?;
        }
        self.bytes.extend_from_slice(bytes);
        Ok(())
    }

    pub(crate) fn len(&self) -> usize {
        self.bytes.len()
    }

    /// Pushes the bytes as a Lua string.
    pub(crate) fn finish(self, lua: &mut Stack<'_>) -> Result<()> {
        lua.push_bytes(&self.bytes)
    }

    fn grow(&mut self, lua: &Stack<'_>, len: usize) -> Result<()> {
        lua.context().spend_on_bytes(len - self.reserved_bytes)?;
        let reserved_bytes = len.next_multiple_of(STEP_BYTES);
        lua.ensure_memory(reserved_bytes - self.reserved_bytes)?;
        self.heap.account(self.reserved_bytes, reserved_bytes);
        self.reserved_bytes = reserved_bytes;
        self.bytes.reserve(len.max(128) - self.bytes.len());
        Ok(())
    }
}

impl Drop for Buffer<'_> {
    fn drop(&mut self) {
        self.heap.account(self.reserved_bytes, 0);
    }
}
