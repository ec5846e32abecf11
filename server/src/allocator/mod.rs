//! Returns the heap memory that is no longer used to the system.

pub(crate) mod lazy_free;
pub(crate) mod malloc;
pub(crate) mod mimalloc;
pub(crate) mod survey;
