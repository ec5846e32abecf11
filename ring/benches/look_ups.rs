//! Times single look-ups with criterion, for information only.
//!
//! These are the look-ups that `bench/instructions` counts. No test depends on these times, because
//! a busy machine changes them; instruction counts do not vary. Each look-up takes about ten
//! seconds.

use criterion::{Criterion, criterion_group, criterion_main};
use velodrome_ring::{Circle, NodeId, slot, slot_point};

const KEYS: u64 = 10_000;
const NODES: u64 = 16;

fn look_ups(criterion: &mut Criterion) {
    let mut circle = Circle::new();
    (1..=NODES)
        .for_each(|node| circle.add(NodeId(node), None).expect("a few nodes fit on the ring"));
    let keys: Vec<String> = (0..KEYS).map(|number| format!("key:{number:020}")).collect();
    let mut all = keys.iter().cycle();
    let mut next = || slot(all.next().expect("a cycle").as_bytes());
    criterion.bench_function("ring-slot", |bencher| bencher.iter(&mut next));
    let mut owner = || circle.owner(slot_point(next()));
    criterion.bench_function("ring-owner", |bencher| bencher.iter(&mut owner));
}

criterion_group!(benches, look_ups);
criterion_main!(benches);
