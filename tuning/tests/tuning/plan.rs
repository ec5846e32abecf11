//! Tests of plans, as a table: a host, the user's choices, and the expected plan.

use crate::fake::Fake;
use velodrome_tuning::limits::SHARDS_MAX;
use velodrome_tuning::{CpuSet, Host, Plan, plan_shards};

fn plan(host: &Host, cores: &str, shards: Option<usize>) -> Plan {
    plan_shards(host, CpuSet::parse(cores).ok(), shards).expect("a plan")
}

/// Checks the CPUs of the shards (a list, in order) and of the control thread, and whether it
/// shares a shard's CPU.
fn check(host: &Host, cores: &str, shards: Option<usize>, expected: (&[usize], usize, bool)) {
    let plan = plan(host, cores, shards);
    println!("{cores:?} {shards:?}: {:?}", plan.notes);
    let actual = (&*plan.shard_cpus, plan.control_cpu, plan.shared);
    assert_eq!(actual, expected, "{cores:?} {shards:?}");
    let mentions = |text: &str| plan.notes.iter().any(|note| note.contains(text));
    assert_eq!(mentions("other threads share CPU"), plan.shared);
    assert_ne!(mentions("runs the other threads of the node"), plan.shared);
}

#[test]
fn one_cpu_is_left_without_a_shard() {
    let host = |cpus| Fake::machine(cpus, 1, 1).read("");
    check(&host(1), "", None, (&[0], 0, true));
    check(&host(2), "", None, (&[0], 1, false));
    check(&host(3), "", None, (&[0, 1], 2, false));
    check(&host(4), "", None, (&[0, 1, 2], 3, false));
    check(&host(8), "", None, (&[0, 1, 2, 3, 4, 5, 6], 7, false));
}

#[test]
fn shards_are_pinned_only_with_spare_cpus_or_explicit_cores() {
    let pinned = |host: &Host, cores, shards| plan(host, cores, shards).pinned;
    let host = |cpus| Fake::machine(cpus, 1, 1).read("");
    assert!(pinned(&host(4), "", None) && !pinned(&host(2), "", None));
    assert!(!pinned(&host(2), "", Some(1)), "local clients need a CPU too");
    assert!(!pinned(&host(4), "", Some(4)), "they take every CPU");
    assert!(pinned(&host(4), "0-3", None), "explicit cores");
    let quota = Fake::machine(8, 1, 1)
        .file("sys/fs/cgroup/cgroup.controllers", "cpu")
        .file("sys/fs/cgroup/cpu.max", "400000 100000");
    assert!(!pinned(&quota.read(""), "", None), "a quota implies shared CPUs");
}

#[test]
fn explicit_cores_all_get_shards() {
    let host = Fake::machine(8, 1, 1).read("");
    check(&host, "0", None, (&[0], 0, true));
    check(&host, "0,2-5", None, (&[0, 2, 3, 4, 5], 5, true));
    check(&host, "0,2-5", Some(4), (&[0, 2, 3, 4], 5, false));
    check(&host, "6", Some(2), (&[6, 6], 6, true));
}

#[test]
fn an_explicit_shard_count_leaves_cpus_unused_or_wraps_around() {
    let host = Fake::machine(2, 1, 1).read("");
    check(&host, "", Some(1), (&[0], 1, false));
    check(&host, "", Some(2), (&[0, 1], 1, true));
    let round: Vec<usize> = (0..16).map(|shard| shard % 2).collect();
    check(&host, "", Some(16), (&round, 1, true));
    let notes = plan(&host, "", Some(16)).notes.join("\n");
    assert!(notes.contains("more shards than CPUs"), "{notes}");
    assert_eq!(plan(&host, "", Some(SHARDS_MAX)).shard_cpus.len(), SHARDS_MAX);
    let four = Fake::machine(4, 1, 1).read("");
    check(&four, "", Some(4), (&[0, 1, 2, 3], 3, true));
    check(&four, "", Some(2), (&[0, 1], 2, false));
}

#[test]
fn physical_cores_come_before_their_siblings() {
    let host = Fake::machine(64, 2, 2).read("");
    let all = plan(&host, "", None);
    assert_eq!(all.shard_cpus, (0..63).collect::<Vec<_>>());
    assert_eq!((all.control_cpu, all.shared), (63, false));
    let notes = all.notes.join("\n");
    assert!(notes.contains("with --shards 32 each has its own core"), "{notes}");
    let halved = plan(&host, "", Some(32));
    assert_eq!(halved.shard_cpus, (0..32).collect::<Vec<_>>());
    assert!(!halved.notes.join("\n").contains("SMT"));
    check(&host, "5,37,6,38", None, (&[5, 6, 37, 38], 38, true));
    // Siblings numbered next to each other, as on some desktops.
    let mut fake = Fake::empty().file("sys/devices/system/cpu/online", "0-7");
    for cpu in 0..8 {
        let path = format!("sys/devices/system/cpu/cpu{cpu}/topology/thread_siblings_list");
        fake = fake.file(&path, &format!("{}-{}", cpu & !1, cpu | 1));
    }
    check(&fake.read(""), "", None, (&[0, 2, 4, 6, 1, 3, 5], 7, false));
    check(&fake.read("1-4"), "", None, (&[1, 2, 4], 3, false));
}

#[test]
fn the_affinity_mask_limits_the_plan() {
    let host = Fake::machine(16, 1, 1).read("3,9");
    check(&host, "", None, (&[3], 9, false));
    check(&host, "9", None, (&[9], 9, true));
}

#[test]
fn a_quota_counts_as_whole_cpus() {
    let host = |quota: &str| {
        Fake::machine(8, 1, 1)
            .file("sys/fs/cgroup/cgroup.controllers", "cpu")
            .file("sys/fs/cgroup/cpu.max", &format!("{quota} 100000"))
            .read("")
    };
    check(&host("50000"), "", None, (&[0], 1, false));
    check(&host("150000"), "", None, (&[0], 1, false));
    check(&host("390000"), "", None, (&[0, 1, 2], 3, false));
    check(&host("400000"), "", None, (&[0, 1, 2], 3, false));
    check(&host("600000"), "", None, (&[0, 1, 2, 3, 4], 5, false));
    check(&host("1600000"), "", None, (&[0, 1, 2, 3, 4, 5, 6], 7, false));
    check(&host("150000"), "", Some(2), (&[0, 1], 2, false));
    check(&host("150000"), "4", None, (&[4], 4, true));
    let mentions =
        |shards, text: &str| plan(&host("150000"), "", shards).notes.join("\n").contains(text);
    assert!(mentions(None, "quota is 1.5 of 8 CPUs"));
    assert!(mentions(Some(2), "allows fewer CPUs (1)"));
    assert!(!mentions(Some(1), "allows fewer"));
}

#[test]
fn the_shard_count_is_capped() {
    let host = Fake::machine(384, 1, 1).read("");
    let plan = plan(&host, "", None);
    assert_eq!(plan.shard_cpus.len(), SHARDS_MAX);
    assert_eq!((plan.control_cpu, plan.shared), (SHARDS_MAX, false));
    assert!(plan.notes[0].contains("the maximum"), "{:?}", plan.notes);
}

#[test]
fn invalid_choices_are_rejected_with_the_valid_range() {
    let host = Fake::machine(4, 1, 1).read("0-2");
    let plan_error = |cores, shards| plan_shards(&host, cores, shards).expect_err("impossible");
    assert_eq!(plan_error(None, Some(0)), "shards must be 1 to 256, not 0");
    assert_eq!(plan_error(None, Some(SHARDS_MAX + 1)), "shards must be 1 to 256, not 257");
    assert!(plan_error(Some(CpuSet::default()), None).starts_with("cores is empty"));
    let text = plan_error(CpuSet::parse("1-4").ok(), None);
    assert!(text.contains("cores 3-4 cannot be used: the process may use 0-2"), "{text}");
}

#[test]
fn a_cpuset_partition_has_cpus_that_its_ancestors_lack() {
    for (kind, is_pinned) in [("root", false), ("isolated", true), ("isolated invalid", false)] {
        for (group, mask) in [("0::/cache", "4-6"), ("0::/cache/node", "4-6"), ("0::/cache", "")] {
            let host = Fake::machine(8, 1, 1)
                .file("proc/self/cgroup", group)
                .file("sys/fs/cgroup/cgroup.controllers", "cpuset cpu memory")
                .file("sys/fs/cgroup/cpuset.cpus.effective", "0-3,7")
                .file("sys/fs/cgroup/cache/cpuset.cpus.effective", "4-6")
                .file("sys/fs/cgroup/cache/cpuset.cpus.partition", kind)
                .read(mask);
            check(&host, "", None, (&[4, 5], 6, false));
            assert_eq!(plan(&host, "", None).pinned, is_pinned, "{kind} {group}");
        }
    }
}

#[test]
fn the_affinity_mask_overrides_contradicting_files() {
    check(&Fake::machine(2, 1, 1).read("5-6"), "", None, (&[5], 6, false));
    check(&Fake::empty().read("3"), "", None, (&[3], 3, true));
    let foreign_group = Fake::machine(8, 1, 1)
        .file("proc/self/cgroup", "0::/../cache")
        .file("sys/fs/cgroup/cgroup.controllers", "cpuset")
        .file("sys/fs/cgroup/cpuset.cpus.effective", "0-3");
    check(&foreign_group.read("4-5"), "", None, (&[4], 5, false));
}

#[test]
fn a_pod_without_a_limit_gets_shards_for_its_request() {
    let pod = |environment: &str, weight: &str| {
        let host = Fake::machine(64, 1, 1).file("sys/fs/cgroup/cgroup.controllers", "cpu");
        let host =
            host.file("sys/fs/cgroup/cpu.weight", weight).file("proc/self/environ", environment);
        let plan = plan(&host.read(""), "", None);
        (plan.shard_cpus.len(), plan.pinned)
    };
    // The request, its weights before and since runc 1.3.2, and the shards.
    for (request, weights, shards) in [
        ("100m", ["4", "17"], 1),
        ("500m", ["20", "59"], 1),
        ("1", ["39", "100"], 1),
        ("2", ["79", "174"], 1),
        ("3", ["118", "240"], 2),
        ("4", ["157", "303"], 3),
        ("8", ["313", "532"], 7),
        ("16", ["625", "942"], 15),
        ("32", ["1250", "1681"], 31),
    ] {
        for weight in weights {
            let found = pod("KUBERNETES_SERVICE_HOST=10.0.0.1", weight);
            assert_eq!(found, (shards, false), "request {request}, weight {weight}");
        }
    }
    assert_eq!(pod("HOME=/", "100"), (63, true), "the weight of a service is no request");
}
