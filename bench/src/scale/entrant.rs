//! One program, running with one of its settings.
//!
//! It is suspended between its measurements, because some servers keep polling when idle. Valkey's
//! I/O threads do so for seconds, and would take the CPUs from the server that is measured next.

use anyhow::{Result, anyhow};

use super::placement::{Placement, Sharing};
use super::program::{Program, Setting};
use super::sample::{Sample, Status};
use crate::compare::measure_checked;
use crate::load::{Outcome, Plan, Target};
use crate::server::{Kind, Server};

pub(super) struct Entrant {
    kind: Kind,
    label: String,
    /// The preloaded server, or why there is none.
    server: Result<Server, String>,
}

impl Entrant {
    /// Starts and preloads the server. If that fails, so do all its samples.
    pub(super) fn start(
        program: &Program,
        setting: Setting,
        placement: &Placement,
        preload: &Plan,
    ) -> Entrant {
        let (kind, label) = (program.kind, setting.label(program.kind));
        eprintln!("starting and preloading {label}");
        let mut flags = program.flags(setting);
        // As by default, shards are not pinned to CPUs that their clients use too.
        if kind == Kind::Velodrome && placement.sharing == Sharing::Cpus {
            flags.push("--cores=auto".to_owned());
        }
        let server = Server::start(&label, kind, &program.path, &placement.server, &flags)
            .and_then(|server| {
                preload.preload(&Target::of(&server))?;
                server.suspend()?;
                Ok(server)
            });
        Entrant { kind, label, server: server.map_err(|error| format!("{error:#}")) }
    }

    /// Returns an error if the server did not start.
    pub(super) fn check(&self) -> Result<()> {
        self.server.as_ref().map(drop).map_err(|reason| anyhow!("{reason}"))
    }

    /// Runs `plan` unmeasured, which also shows whether the server has its commands. Returns a
    /// sample without rounds.
    pub(super) fn warm_up(&self, plan: &Plan) -> Sample {
        let status = match &self.server {
            Err(reason) => Status::Failed(reason.clone()),
            Ok(server) if plan.check(server.protocol()).is_err() => Status::Skipped,
            Ok(server) => match measure_resumed(server, plan, None) {
                Ok(_) => Status::Measured(Vec::new()),
                Err(error) => self.status_after(&error),
            },
        };
        Sample { kind: self.kind, label: self.label.clone(), status }
    }

    /// Adds a round to `sample`, unless it was skipped or has failed. One failed request discards
    /// all its rounds, so that error replies never count as throughput.
    pub(super) fn measure(&self, plan: &Plan, rate: Option<u64>, sample: &mut Sample) {
        let (Ok(server), Status::Measured(rounds)) = (&self.server, &mut sample.status) else {
            return;
        };
        match measure_resumed(server, plan, rate) {
            Ok(outcome) => rounds.push(outcome),
            Err(error) => sample.status = self.status_after(&error),
        }
    }

    /// Only a peer may lack a command; Velodrome must run every workload.
    fn status_after(&self, error: &anyhow::Error) -> Status {
        let reason = format!("{error:#}");
        if self.kind != Kind::Velodrome && reason.contains("unknown command") {
            Status::Skipped
        } else {
            Status::Failed(reason)
        }
    }
}

fn measure_resumed(server: &Server, plan: &Plan, rate: Option<u64>) -> Result<Outcome> {
    server.resume()?;
    let outcome = measure_checked(plan, &Target::of(server), rate);
    let suspended = server.suspend();
    outcome.and_then(|outcome| suspended.map(|()| outcome))
}
