//! Integration tests of the engine's public API. They share one binary, because each test binary
//! monomorphises the engine again.

mod adversarial;
mod collections;
mod copies;
mod density;
mod evicted_collections;
mod fields;
mod forecast;
mod growth;
mod large;
mod lru;
mod model;
mod nodes;
mod packed;
mod policies;
mod ranges;
mod ranking;
mod reuse;
mod scan;
mod sparing;
mod support;
mod versions;
