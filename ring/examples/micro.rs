//! Runs one kind of look-up a given number of times, so that its instructions can be counted.
//!
//! `micro OPERATION COUNT` runs it, and `micro` without arguments lists the operations.
//! `bench/instructions` does the counting. The same arguments must always execute the same
//! instructions. Setup takes about fifty million instructions, whatever the count.

use std::hint::black_box;
use std::process::ExitCode;

use velodrome_ring::{Circle, NodeId, RingError, slot, slot_point};

const OPERATIONS: [&str; 2] = ["ring-slot", "ring-owner"];
const KEYS: u64 = 10_000;
const NODES: u64 = 16;

/// The data for look-ups.
struct Ring {
    keys: Vec<String>,
    circle: Circle,
}

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let wanted = match &arguments[..] {
        [] => {
            OPERATIONS.iter().for_each(|name| println!("{name}"));
            return ExitCode::SUCCESS;
        }
        [name, count] if OPERATIONS.contains(&name.as_str()) => count.parse().ok().zip(Some(name)),
        _ => None,
    };
    let Some((count, name)) = wanted else {
        eprintln!("usage: micro OPERATION COUNT, with one of {}", OPERATIONS.join(", "));
        return ExitCode::from(2);
    };
    let ring = Ring::new().expect("a few nodes fit on the ring");
    ring.run(name, count);
    ExitCode::SUCCESS
}

impl Ring {
    fn new() -> Result<Ring, RingError> {
        let mut circle = Circle::new();
        for node in 1..=NODES {
            circle.add(NodeId(node), None)?;
        }
        let keys = (0..KEYS).map(|number| format!("key:{number:020}")).collect();
        Ok(Ring { keys, circle })
    }

    /// Looks up the slots of `count` keys and, for `ring-owner`, their owners on the ring.
    fn run(&self, name: &str, count: u64) {
        for number in 0..count {
            let slot = slot(black_box(self.keys[(number % KEYS) as usize].as_bytes()));
            match name {
                "ring-slot" => drop(black_box(slot)),
                _ => drop(black_box(self.circle.owner(slot_point(slot)))),
            }
        }
    }
}
