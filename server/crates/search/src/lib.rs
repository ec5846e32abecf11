//! Search for semantic caches: filters and exact nearest neighbours over hashes and JSON documents.
//!
//! Each shard has [`Indexes`] of its own keys. An effect only marks a document as *dirty*.
//! Maintenance reads dirty documents in the background, and so does a query that meets one, which
//! therefore sees every earlier write. If that takes several steps, each reads a snapshot of its own,
//! and only maintenance stores the values. A command runs as a [`Scan`] on each shard, and its
//! coordinator merges their parts.
//!
//! | module | job |
//! |---|---|
//! | `schema`, `arguments` | parses `FT.CREATE` |
//! | `query` | parses `FT.SEARCH`, evaluates its filter and ranks its matches |
//! | `source`, `document` | reads a shard's keys, and the fields of one |
//! | `text`, `vector`, `product` | words and tags; distances and their lower bounds |
//! | `index` | what a shard stores, and how that follows the keys |
//! | `scan`, `hits`, `fields`, `part`, `work` | one shard's part of a command, in steps |
//! | `reply`, `info` | merges the parts of `FT.SEARCH` and of `FT.INFO` |

mod arguments;
mod document;
mod fields;
mod hits;
mod index;
mod info;
pub mod limits;
mod part;
mod product;
mod query;
mod reply;
mod scan;
mod schema;
mod source;
mod text;
mod vector;
mod work;

pub use index::Indexes;
pub use info::write_info;
pub use query::Query;
pub use reply::{page_options, write_results};
pub use scan::{Progress, Scan, keys_to_delete};
pub use schema::{Schema, fingerprint};
pub use source::Source;

/// The name and the version of the Redis module that clients look for.
pub const MODULE: (&str, i64) = ("search", 80800);
