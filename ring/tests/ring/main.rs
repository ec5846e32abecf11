//! The crate's integration tests. They are one program, because each further one is compiled and linked
//! on its own.

mod api;
mod circle;
mod cluster;
mod flags;
mod growth;
mod logs;
mod placement;
mod planner;
mod sickness;
mod silence;
mod spread;
mod weights;
