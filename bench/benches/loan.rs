//! Times a command on a borrowed engine, with owner and borrower pinned to two CPUs.
//!
//! The threads take turns. If the owner uses its engine in between, the borrower must fetch the
//! cache lines of the loan and of the engine from the other CPU: that is the cost of a loan.

use std::hint::{black_box, spin_loop};
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::{Acquire, Release};
use std::time::{Duration, Instant};

use rustix::thread::{CpuSet, sched_getaffinity, sched_setaffinity};
use velodrome_atomics::LoanCell;
use velodrome_bench::rounds::print_median_time;
use velodrome_engine::{Config, Engine, KeyHasher, Write};
use velodrome_ids::Slot;

const KEYS: u64 = 10_000;
const MEMORY_BYTES: u64 = 64 << 20;
const NOW_MS: u64 = 1_800_000_000_000;
const SLOT: Slot = Slot::new(7);

type Command = fn(&mut Engine<()>, &KeyHasher, u64);

fn main() {
    let allowed = sched_getaffinity(None).expect("the CPU affinity mask is readable");
    let mut cpus = (0..CpuSet::MAX_CPU).filter(|cpu| allowed.is_set(*cpu));
    let cpus = cpus.next().zip(cpus.next()).expect("this benchmark needs two CPUs");
    let hasher = KeyHasher::new([1, 2]);
    let config = Config::for_memory(MEMORY_BYTES, hasher.clone(), |_| SLOT);
    let mut engine = Engine::new(config, ()).expect("the engine's memory can be allocated");
    (0..KEYS).for_each(|number| set(&mut engine, &hasher, number));
    let cell = LoanCell::default();
    cell.lend(Box::new(engine));

    for (name, command) in [("get", get as Command), ("set", set)] {
        let as_borrower = |number| {
            let mut engine = cell.borrow().expect("the owner has lent it");
            command(&mut engine, &hasher, number);
            cell.give_back(engine);
        };
        let as_owner = |number| {
            let mut engine = cell.recall().expect("the borrower has returned it");
            command(&mut engine, &hasher, number + KEYS / 2);
            cell.lend(engine);
        };
        print_median_time(&format!("borrowed {name}, idle owner"), |rounds| {
            take_turns(cpus, rounds, as_borrower, |_| {})
        });
        print_median_time(&format!("borrowed {name}, busy owner"), |rounds| {
            take_turns(cpus, rounds, as_borrower, as_owner)
        });
    }
}

fn get(engine: &mut Engine<()>, hasher: &KeyHasher, number: u64) {
    let key = (number % KEYS).to_le_bytes();
    black_box(engine.get(&hasher.key(0, SLOT, &key), NOW_MS).expect("every key was written"));
}

fn set(engine: &mut Engine<()>, hasher: &KeyHasher, number: u64) {
    let key = (number % KEYS).to_le_bytes();
    engine.set(&hasher.key(0, SLOT, &key), Write::plain(&[0; 32]), NOW_MS).expect("it fits");
}

/// Alternates between two steps, each on its own CPU. Returns the time spent in the first.
fn take_turns(
    cpus: (usize, usize),
    rounds: u64,
    first: impl Fn(u64) + Sync,
    second: impl Fn(u64) + Sync,
) -> Duration {
    let steps = AtomicU64::new(0);
    let run = |cpu, parity, step: &dyn Fn(u64)| {
        let mut only = CpuSet::new();
        only.set(cpu);
        sched_setaffinity(None, &only).expect("the CPU is allowed");
        let timed = |round| {
            while steps.load(Acquire) != 2 * round + parity {
                spin_loop();
            }
            let began = Instant::now();
            step(round);
            let took = began.elapsed();
            steps.store(2 * round + parity + 1, Release);
            took
        };
        (0..rounds).map(timed).sum()
    };
    std::thread::scope(|scope| {
        scope.spawn(|| run(cpus.1, 1, &second));
        scope.spawn(|| run(cpus.0, 0, &first)).join().expect("no step fails")
    })
}
