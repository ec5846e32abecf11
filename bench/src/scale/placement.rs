//! Divides the machine's CPUs between the servers and the load generator.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;

use anyhow::{Context, Result, ensure};
use rustix::thread::{CpuSet, sched_getaffinity};

/// Generating and verifying a request can cost more than serving it, so one thread is too few.
const LOAD_THREADS_PER_CORE: usize = 2;

/// The CPUs that this process may use.
pub(super) struct Machine {
    /// The CPUs of each physical core. The cores of one socket are adjacent.
    cores: Vec<Vec<usize>>,
}

/// The CPUs for one number of server cores.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Placement {
    pub(super) server: Vec<usize>,
    pub(super) load: Vec<usize>,
    pub(super) sharing: Sharing,
}

/// What the load generator shares with the server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Sharing {
    Nothing,
    /// It runs on SMT siblings of the server's CPUs.
    PhysicalCores,
    Cpus,
}

impl Machine {
    /// Reads the affinity mask and the topology. A CPU of unknown topology counts as its own core.
    pub(super) fn read() -> Result<Machine> {
        let allowed = sched_getaffinity(None).context("cannot read the CPU affinity mask")?;
        let mut cores: BTreeMap<_, Vec<usize>> = BTreeMap::new();
        for cpu in (0..CpuSet::MAX_CPU).filter(|cpu| allowed.is_set(*cpu)) {
            let first_sibling = first_number(cpu, "thread_siblings_list").unwrap_or(cpu);
            let socket = first_number(cpu, "physical_package_id");
            cores.entry((socket, first_sibling)).or_default().push(cpu);
        }
        Ok(Machine { cores: cores.into_values().collect() })
    }

    /// The placements for these numbers of server cores, or for the default ones, ascending.
    pub(super) fn placements(&self, counts: &[usize]) -> Result<Vec<Placement>> {
        let counts = if counts.is_empty() {
            self.default_counts()
        } else {
            counts.iter().copied().collect()
        };
        counts.into_iter().map(|count| self.placement(count)).collect()
    }

    /// Powers of two up to half of the cores, which leaves the other half to the load generator.
    /// A small machine still gets two counts, so that there is something to plot.
    fn default_counts(&self) -> BTreeSet<usize> {
        let max = (self.cores.len() / 2).max(2).min(spread(&self.cores).len());
        (0..=max.ilog2()).map(|exponent| 1 << exponent).chain([max]).collect()
    }

    fn placement(&self, count: usize) -> Result<Placement> {
        let cpus = spread(&self.cores);
        let available = cpus.len();
        ensure!(
            (1..=available).contains(&count),
            "--cores must be 1 to {available}, the number of available CPUs, not {count}"
        );
        let (mut load, sharing) = if count < self.cores.len() {
            (spread(&self.cores[count..]), Sharing::Nothing)
        } else if count < available {
            (cpus[count..].to_vec(), Sharing::PhysicalCores)
        } else {
            (cpus[count / 2..].to_vec(), Sharing::Cpus)
        };
        load.truncate(count * LOAD_THREADS_PER_CORE);
        Ok(Placement { server: cpus[..count].to_vec(), load, sharing })
    }
}

impl Placement {
    pub(super) fn cores(&self) -> usize {
        self.server.len()
    }
}

impl Sharing {
    pub(super) fn name(self) -> &'static str {
        match self {
            Sharing::Nothing => "nothing",
            Sharing::PhysicalCores => "physical cores",
            Sharing::Cpus => "CPUs",
        }
    }
}

/// The CPUs of `cores`: one of each core first, then their SMT siblings.
fn spread(cores: &[Vec<usize>]) -> Vec<usize> {
    let threads_max = cores.iter().map(Vec::len).max().unwrap_or(0);
    let nth_of_each = |thread| cores.iter().filter_map(move |core: &Vec<usize>| core.get(thread));
    (0..threads_max).flat_map(nth_of_each).copied().collect()
}

/// The number at the start of one of a CPU's topology files, which may hold a list such as `4-5`.
fn first_number(cpu: usize, file: &str) -> Option<usize> {
    let text = fs::read_to_string(format!("/sys/devices/system/cpu/cpu{cpu}/topology/{file}"));
    text.ok()?.split(|it: char| !it.is_ascii_digit()).next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A machine whose SMT siblings have adjacent numbers.
    fn machine(cores: usize, threads: usize) -> Machine {
        let cpus = |core| (core * threads..(core + 1) * threads).collect();
        Machine { cores: (0..cores).map(cpus).collect() }
    }

    #[test]
    fn default_counts_double_up_to_half_of_the_cores() {
        let counts = |cores, threads| Vec::from_iter(machine(cores, threads).default_counts());
        assert_eq!(counts(1, 1), [1]);
        assert_eq!(counts(2, 1), [1, 2]);
        assert_eq!(counts(8, 2), [1, 2, 4]);
        assert_eq!(counts(48, 2), [1, 2, 4, 8, 16, 24]);
    }

    #[test]
    fn the_load_shares_as_little_as_the_machine_allows() {
        let check = |count, server: &[usize], load: &[usize], sharing| {
            let expected = Placement { server: server.to_vec(), load: load.to_vec(), sharing };
            assert_eq!(machine(4, 2).placement(count).unwrap(), expected);
        };
        check(1, &[0], &[2, 4], Sharing::Nothing);
        check(2, &[0, 2], &[4, 6, 5, 7], Sharing::Nothing);
        check(4, &[0, 2, 4, 6], &[1, 3, 5, 7], Sharing::PhysicalCores);
        check(8, &[0, 2, 4, 6, 1, 3, 5, 7], &[1, 3, 5, 7], Sharing::Cpus);
        assert_eq!(machine(1, 1).placement(1).unwrap().load, [0]);
    }

    #[test]
    fn counts_are_sorted_and_must_fit_the_machine() {
        let placements = machine(4, 1).placements(&[3, 1, 3]).unwrap();
        assert_eq!(placements.iter().map(Placement::cores).collect::<Vec<_>>(), [1, 3]);
        for count in [0, 5] {
            let error = machine(4, 1).placements(&[count]).unwrap_err().to_string();
            assert!(error.contains("must be 1 to 4"), "{error}");
        }
    }
}
