//! The crate's integration tests. They are one program, because each further one is compiled and linked
//! on its own.

mod admission;
mod backup;
mod client_limits;
mod clients;
mod configuration;
mod confinement;
mod cycles;
mod durability;
mod durable_cluster;
mod extremes;
mod hostile;
mod http;
mod http_waits;
mod import;
mod io_uring_fallback;
mod limits;
mod local;
mod memcached;
mod metrics;
mod mutations;
mod pressure;
mod protections;
mod reloading;
mod resident;
mod rewrite;
mod seeds;
mod snapshots;
mod sources;
mod startup;
mod tidy;
mod tls;
mod tune;
mod users;
mod wire;
