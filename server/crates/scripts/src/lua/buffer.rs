//! A string builder for native functions.

use super::heap::Heap;
use super::{Result, Stack};

/// Memory is reserved in multiples of this.
const STEP_BYTES: usize = 4096;

/// A byte buffer that is charged to the scripts' memory limit and the current time slice.
pub(crate) struct Buffer<'a> {
    bytes: Vec<u8>,
    reserved_bytes: usize,
    heap: &'a Heap,
}

impl<'a> Buffer<'a> {
    pub(crate) fn new(lua: &Stack<'a>) -> Self {
        Self { bytes: Vec::new(), reserved_bytes: 0, heap: &lua.runtime.heap }
    }

    /// Allocates a buffer of a known final length. Fails before allocating if it would not fit.
    pub(crate) fn with_capacity(lua: &Stack<'a>, len: usize) -> Result<Self> {
        // `finish` copies the buffer into a Lua string, which doubles the memory needed.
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

    /// Charges growth to `len` bytes to the memory limit and the time slice, then reserves it.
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
