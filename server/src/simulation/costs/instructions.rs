//! Counts the shards' instructions by running the simulation under callgrind.
//!
//! The ceilings are relative to one shard, because absolute counts depend on the compiler and on
//! the architecture. `bench/instructions` has those for one shard.

use std::hint::black_box;
use std::io::ErrorKind;
use std::process::Command;

use velodrome_sample::sample;

use super::{Run, WORKLOADS};

/// Set for the process that runs under callgrind.
const IS_COUNTED: &str = "UNDER_CALLGRIND";
const MODULE: &str = module_path!();
const SHARDS: [usize; 3] = [1, 16, 64];
const PIPELINES: u64 = 200;
/// For each workload: the instructions with 16 and with 64 shards, in percent of one shard's.
const CEILINGS: [[u64; 2]; WORKLOADS.len()] = [
    [120, 120],
    [125, 135],
    [140, 155],
    [175, 195],
    [155, 210],
    [130, 130],
    [110, 110],
    [120, 120],
    [115, 115],
];

#[test]
fn using_the_keys_of_sleeping_shards_adds_few_instructions() {
    let workloads = sample(WORKLOADS.into_iter().zip(CEILINGS));
    if std::env::var_os(IS_COUNTED).is_some() {
        for (workload, shards) in workloads.into_iter().flat_map(|(it, _)| SHARDS.map(|n| (it, n)))
        {
            let mut machine =
                Run { pipelines: PIPELINES, ..Run::light(workload, shards) }.warmed_up();
            end_count();
            machine.run(PIPELINES);
            end_count();
        }
        return;
    }
    let Some(totals) = count_this_test() else {
        return println!("skipped: valgrind is not installed");
    };
    // Each run follows its warm-up.
    let totals: Vec<u64> = totals.into_iter().skip(1).step_by(2).collect();
    assert_eq!(totals.len(), workloads.len() * SHARDS.len());
    let mut exceeded = Vec::new();
    for ((workload, ceilings), totals) in workloads.into_iter().zip(totals.chunks(SHARDS.len())) {
        let percents = [totals[1], totals[2]].map(|total| 100 * total / totals[0]);
        let each: Vec<_> = totals.iter().map(|total| total / PIPELINES).collect();
        println!(
            "{workload:9} {each:?} instructions a pipeline with {SHARDS:?} shards: {percents:?} %"
        );
        if percents.iter().zip(&ceilings).any(|(percent, ceiling)| percent > ceiling) {
            exceeded.push(workload);
        }
    }
    assert!(exceeded.is_empty(), "these ceilings are exceeded: {exceeded:?}");
}

/// Runs the simulator's own work. Marking the shards' work instead would fail, because callgrind
/// loses track of its callers when a script switches stacks.
#[inline(never)]
pub(super) fn uncounted<R>(run: impl FnOnce() -> R) -> R {
    black_box(run())
}

/// Makes callgrind report its count and begin another.
#[inline(never)]
fn end_count() {
    black_box("keeps this function from being removed or merged with another");
}

/// Runs the test above under callgrind, and returns the counts. `None` without valgrind.
fn count_this_test() -> Option<Vec<u64>> {
    let profile = tempfile::NamedTempFile::new().unwrap();
    let output = Command::new("valgrind")
        .args(["--tool=callgrind", "--combine-dumps=yes"])
        .args([
            format!("--toggle-collect={MODULE}::uncounted::<*"),
            "--collect-atstart=yes".to_owned(),
        ])
        .arg(format!("--dump-before={MODULE}::end_count"))
        .arg(format!("--callgrind-out-file={}", profile.path().display()))
        .arg(std::env::current_exe().unwrap())
        .arg("using_the_keys_of_sleeping_shards_adds_few_instructions")
        .env(IS_COUNTED, "1")
        .output();
    if output.as_ref().is_err_and(|error| error.kind() == ErrorKind::NotFound) {
        return None;
    }
    let output = output.unwrap();
    assert!(output.status.success(), "{output:?}");
    let text = std::fs::read_to_string(profile.path()).unwrap();
    let totals = text.lines().filter_map(|line| line.strip_prefix("totals: "));
    Some(totals.map(|total| total.parse().unwrap()).collect())
}
