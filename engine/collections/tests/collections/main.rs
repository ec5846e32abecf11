//! The crate's integration tests. They are one program, because each further one is compiled and linked
//! on its own.

mod model;
mod order;
mod separators;
