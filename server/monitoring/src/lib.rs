//! What operators and their tools are told: samples of all figures, alerts, and the text for Prometheus.

pub mod alerts;
pub mod by_command;
pub mod cluster_stats;
pub mod history;
pub mod minute;
pub mod prometheus;
pub mod sample;
pub mod sizes;
pub mod totals;
