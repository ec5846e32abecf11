//! What operators and their tools are told: samples of all figures, alerts, and the text for Prometheus.

pub(crate) mod alerts;
pub(crate) mod by_command;
pub(crate) mod history;
pub(crate) mod minute;
pub(crate) mod prometheus;
pub(crate) mod sample;
pub(crate) mod sizes;
pub(crate) mod totals;
