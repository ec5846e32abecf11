//! Integration tests of the engine's public API. They share one binary, because each test binary
//! monomorphises the engine again.

mod adversarial;
mod collections;
mod compression;
mod density;
mod dictionaries;
mod evicted_collections;
mod fields;
mod growth;
mod hit_ratio;
mod hot_items;
mod kept_databases;
mod large;
mod lru;
mod model;
mod nodes;
mod patches;
mod policies;
mod protected_items;
mod ranges;
mod ranking;
mod replicas;
mod reuse;
mod room;
mod scan;
mod spared;
mod splices;
mod support;
mod transactions;
mod versions;
