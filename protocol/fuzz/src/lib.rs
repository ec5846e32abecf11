//! The properties checked by the file and payload fuzz targets. `server/tests/server/mutations.rs` checks
//! the same properties in every test run.

pub mod json;
pub mod rdb;
pub mod redis_conf;
