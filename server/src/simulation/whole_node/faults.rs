//! The faults that a seed draws. Nothing limits how many nodes they hit at once.

use super::deployment::{Deployment, Fate};
use super::setup::{Origin, Storage};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Fault {
    End(Fate),
    /// A node crashes, and returns on another machine with its disk.
    NewAddress,
    Pause,
    /// The packets from a node to another are lost.
    Cut,
    /// All packets to and from a node are lost.
    Isolation,
    ClockJump,
    SlowDisk,
    FullDisk,
}

pub(super) const FAULTS: [Fault; 13] = [
    Fault::End(Fate::Stopped),
    Fault::End(Fate::Crashed),
    Fault::End(Fate::PoweredOff),
    Fault::End(Fate::LogDeleted),
    Fault::End(Fate::Wiped),
    Fault::End(Fate::Lost),
    Fault::NewAddress,
    Fault::Pause,
    Fault::Cut,
    Fault::Isolation,
    Fault::ClockJump,
    Fault::SlowDisk,
    Fault::FullDisk,
];

const DAY_MS: i64 = 86_400_000;

impl Fault {
    /// Whether it can happen in this deployment.
    pub(super) fn is_possible(self, deployment: &Deployment) -> bool {
        let setup = &deployment.setup;
        match self {
            Fault::End(Fate::Lost) => deployment.in_service().count() > 1,
            Fault::End(Fate::LogDeleted) => {
                matches!(setup.storage, Storage::Log | Storage::SyncedLog)
            }
            // The others must be in its flags, and it must know its name.
            Fault::NewAddress => {
                matches!(setup.origin, Origin::Peers | Origin::Urls)
                    && setup.storage != Storage::Memory
            }
            Fault::SlowDisk | Fault::FullDisk => setup.storage != Storage::Memory,
            Fault::End(_) | Fault::Pause | Fault::Cut | Fault::Isolation | Fault::ClockJump => true,
        }
    }

    /// Hits the running node of a machine.
    pub(super) fn inflict(self, deployment: &mut Deployment, at: usize) {
        let (world, process) = (deployment.world.clone(), &deployment.node(at).process);
        let port = deployment.machines[at].port;
        let others: Vec<u16> =
            deployment.machines.iter().map(|it| it.port).filter(|it| *it != port).collect();
        match self {
            Fault::End(fate) => deployment.stop(at, fate),
            Fault::NewAddress => {
                deployment.stop(at, Fate::PoweredOff);
                deployment.machines[at].port = world.free_port();
            }
            Fault::Pause => process.set_paused(true),
            Fault::Cut if others.is_empty() => {}
            Fault::Cut => world.cut(port, world.choose(&others)),
            Fault::Isolation => {
                for other in others {
                    world.cut(port, other);
                    world.cut(other, port);
                }
            }
            Fault::ClockJump => {
                process.host().set_wall_offset(world.choose(&[-DAY_MS, -5000, 5000, DAY_MS]))
            }
            Fault::SlowDisk => process.host().slow_down_disk(world.draw(100..1500)),
            Fault::FullDisk => {
                process.host().fill_disk();
                deployment.machines[at].disk.set_full(true);
                deployment.losses.record_full_disk();
            }
        }
    }
}

/// Ends all faults, but starts no node.
pub(super) fn heal(deployment: &Deployment) {
    deployment.world.heal_network();
    deployment.machines.iter().for_each(|machine| machine.disk.set_full(false));
    for node in deployment.running() {
        node.process.set_paused(false);
        node.process.host().heal_disk();
        node.process.host().set_wall_offset(0);
    }
}
