//! Monitoring: metric samples and their history, alerts, sizing advice and the Prometheus exposition.

pub mod alerts;
pub mod backup;
pub mod by_command;
pub mod cluster_stats;
pub mod delays;
pub mod failovers;
pub mod health;
pub mod history;
pub mod http_clients;
pub mod minute;
pub mod names;
pub mod observation;
pub mod prometheus;
pub mod queues;
pub mod sample;
pub mod sizes;
pub mod totals;
