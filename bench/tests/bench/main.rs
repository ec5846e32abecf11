//! The crate's integration tests. They are one program, because each further one is compiled and linked
//! on its own.

mod fake;
mod load;
mod program;
mod scale;
mod servers;
