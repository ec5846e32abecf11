//! Host tuning: detects the resources available to a node, assigns its threads to CPUs, checks
//! kernel settings, and applies or reverts the recommended values.
//!
//! Anything that the host does not expose is `None`. Only `apply` and `undo` change host settings.

#![forbid(unsafe_code)]

mod apply;
mod cgroup;
mod checks;
mod cpuset;
mod finding;
mod host;
mod kernel;
mod knob;
pub mod limits;
mod plan;
mod process;
mod record;
mod report;
mod topology;
mod tree;
mod undo;
mod unit;

pub use apply::apply;
pub use cgroup::Cgroup;
pub use checks::{IoUring, findings};
pub use cpuset::CpuSet;
pub use finding::{Finding, Setting, Verdict};
pub use host::{Host, memory_default};
pub use kernel::{HugePages, Kernel, Limit};
pub use plan::{Plan, plan_shards};
pub use process::{
    allow_huge_pages, lower_priority, pin_current_thread, raise_nofile, unpin_current_thread,
};
pub use record::{Disposition, Outcome, STATE_PATH};
pub use report::{json, outcomes_json, outcomes_table, table, wrap};
pub use topology::{Cpu, Topology};
pub use undo::undo;
pub use unit::{sysctl_file, systemd_files};
