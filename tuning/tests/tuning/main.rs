//! The crate's integration tests. They are one program, because each further one is compiled and linked
//! on its own.

mod changes;
mod checks;
mod fake;
mod host;
mod plan;
