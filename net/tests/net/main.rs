//! The crate's integration tests. They are one program, because each further one is compiled and linked
//! on its own.

mod chaos;
mod echo;
mod fairness;
mod lifecycle;
mod listen;
mod rig;
mod tls;
mod wake;
