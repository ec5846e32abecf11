//! The crate's integration tests. They are one program, because each further one is compiled and linked
//! on its own.

mod advisories;
mod declared_keys;
mod functions;
mod harness;
mod parsers;
mod scripts;
mod suspension;
