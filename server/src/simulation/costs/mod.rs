//! What crossing shards costs on a machine with many cores: wake-ups and message batches here,
//! and instructions in `instructions`.
//!
//! The results repeat exactly. `--nocapture` shows them.

mod instructions;
mod machine;
mod settings;

use rand::RngExt;
use rand::rngs::SmallRng;
use velodrome_config::FsyncPolicy;
use velodrome_sample::sample;

use self::machine::{Counts, Load, Machine};
use self::settings::Setting;
use super::node::key_on;

const KEYS: u32 = 20_000;
const WORKLOADS: [&str; 9] =
    ["get", "get-16", "set-16", "mget-10", "mget-100", "multi", "lock-16", "two-keys", "job"];

type Ceilings = [u64; WORKLOADS.len()];

const LOCK: &str = "if redis.call('get', KEYS[1]) == ARGV[1] then redis.call('del', KEYS[1]) end";
const TWO_KEYS: &str = "redis.call('incr', KEYS[1]) return redis.call('incr', KEYS[2])";
/// Enqueues and finishes a job, whose own key is not declared.
const JOB: &str = "local id = redis.call('incr', KEYS[1]) local job = ARGV[1] .. id \
    redis.call('hset', job, 'state', 'new') redis.call('rpush', KEYS[2], id) \
    redis.call('zadd', KEYS[3], 1, 'ready') redis.call('lpop', KEYS[2]) redis.call('del', job)";

#[derive(Clone, Copy, Debug)]
enum Popularity {
    Uniform,
    /// With an exponent of 1.2.
    Zipf,
}

impl Popularity {
    fn draw(self, rng: &mut SmallRng) -> u32 {
        match self {
            Self::Uniform => rng.random_range(0..KEYS),
            // Inverts the continuous distribution.
            Self::Zipf => rng.random_range(f64::from(KEYS).powf(-0.2)..1.0).powi(-5) as u32,
        }
    }
}

fn pipeline(workload: &str, popularity: Popularity, rng: &mut SmallRng) -> Vec<String> {
    let mut key = || popularity.draw(rng);
    let (name, count) = workload.rsplit_once('-').unwrap_or((workload, "1"));
    let each = 0..count.parse().unwrap_or(1);
    match name {
        "get" => each.map(|_| format!("GET k:{}", key())).collect(),
        "set" => each.map(|_| format!("SET k:{} v", key())).collect(),
        "mget" => vec![each.fold("MGET".to_owned(), |text, _| format!("{text} k:{}", key()))],
        "multi" => vec![format!("MULTI\r\nINCR a:{}\r\nINCR b:{}\r\nEXEC", key(), key())],
        "lock" => each.map(|_| format!("EVAL \"{LOCK}\" 1 lock:{} me", key())).collect(),
        "two" => vec![format!("EVAL \"{TWO_KEYS}\" 2 a:{} b:{}", key(), key())],
        _ => {
            let queue = format!("q{}", if name == "queue" { 0 } else { key() % 64 });
            vec![format!("EVAL \"{JOB}\" 3 {queue}:id {queue}:wait {queue}:marker {queue}:")]
        }
    }
}

/// A workload on a machine.
#[derive(Clone, Copy, Debug)]
struct Run {
    workload: &'static str,
    popularity: Popularity,
    shards: usize,
    clients: usize,
    pause_ns: u64,
    pipelines: u64,
    setting: Setting,
}

impl Run {
    /// One client, whose shard sleeps between its pipelines.
    fn light(workload: &'static str, shards: usize) -> Self {
        Self { clients: 1, pause_ns: 20_000, pipelines: 600, ..Self::saturated(workload, shards) }
    }

    /// Sixteen clients for each shard keep it busy.
    fn saturated(workload: &'static str, shards: usize) -> Self {
        Self {
            workload,
            popularity: Popularity::Uniform,
            shards,
            clients: 16 * shards,
            pause_ns: 50_000,
            pipelines: 50 * shards as u64,
            setting: Setting::Default,
        }
    }

    fn counts(self) -> Counts {
        self.warmed_up().run(self.pipelines)
    }

    /// Prints the result, and returns it if a hundred pipelines exceed one of these ceilings.
    fn excess(self, wake_ups: u64, batches: u64) -> Option<String> {
        let Self { workload, popularity, shards, clients, setting, .. } = self;
        let counts = self.counts();
        let result = format!(
            "{workload:9} {setting:?}, {popularity:?}, {shards} shards, {clients} clients: \
             {:.2} wake-ups and {:.2} batches a pipeline",
            counts.wake_ups as f64 / counts.pipelines as f64,
            counts.batches as f64 / counts.pipelines as f64,
        );
        println!("{result}");
        let (wake_ups, batches) = self.own_ceilings().unwrap_or((wake_ups, batches));
        let exceeds = 100 * counts.wake_ups > wake_ups * counts.pipelines
            || 100 * counts.batches > batches * counts.pipelines;
        exceeds.then(|| format!("{result}; ceilings for 100: {wake_ups} and {batches}"))
    }

    /// The ceilings of the runs in which a setting exceeds those of the defaults.
    fn own_ceilings(self) -> Option<(u64, u64)> {
        match (self.setting, self.workload) {
            // Shards ask each other for memory, by the clock and not by the request.
            (Setting::Full, "set-16" | "multi" | "two-keys" | "job") if self.clients == 1 => {
                Some((15, 15))
            }
            // Shards sleep while all their clients wait for an fsync.
            (Setting::Aof(FsyncPolicy::Always), "set-16") if self.clients > 1 => Some((15, 450)),
            // The transactions of tracking clients are not split, and take a second round.
            (Setting::Tracking, "multi") if self.clients > 1 => Some((40, 1050)),
            // A hot key's scripts reach the window of `shard/results.rs`, which takes further batches.
            (Setting::ExpiryEvents, "lock-16") if self.clients > 1 => Some((25, 750)),
            _ => None,
        }
    }

    /// The machine after it has run the pipelines once.
    fn warmed_up(self) -> Machine<impl Fn(&mut SmallRng) -> Vec<String>> {
        let Self { workload, popularity, shards, clients, pause_ns, pipelines, setting } = self;
        let pipeline = move |rng: &mut SmallRng| pipeline(workload, popularity, rng);
        let mut machine = Machine::with_setting(
            shards,
            Load { clients, pause_ns, lends: true, pipeline },
            setting,
        );
        machine.run(pipelines);
        machine
    }
}

#[test]
fn a_light_load_wakes_no_other_shard_and_sends_no_message() {
    assert_none(&light_excesses(Setting::Default));
}

#[test]
fn short_commands_of_every_route_run_in_borrowed_stores() {
    let setup = "SADD set 1 2 3; RPUSH list 1 2 3; XGROUP CREATE stream group $ MKSTREAM; XADD stream * f v";
    for request in [
        "XREADGROUP GROUP group consumer STREAMS stream >",
        "XREADGROUP GROUP group consumer BLOCK 0 STREAMS stream >",
        "XREAD STREAMS stream 0",
        "XINFO GROUPS stream",
        "OBJECT ENCODING set",
        "SINTERCARD 1 set",
        "LMPOP 1 list LEFT",
        "BLPOP other list 0",
        "BLMOVE list other LEFT RIGHT 0",
        "SORT list BY weight:* GET # GET data:* STORE other",
        "DBSIZE",
    ] {
        let requests = format!("{setup}; {request}; DEL set list stream other");
        let pipeline = |_: &mut SmallRng| requests.split("; ").map(str::to_owned).collect();
        let load = Load { clients: 1, pause_ns: 20_000, lends: true, pipeline };
        let mut machine = Machine::new(16, load);
        machine.run(5);
        let counts = machine.run(10);
        assert_eq!((counts.wake_ups, counts.batches), (0, 0), "{request}");
    }
}

/// The wake-ups and batches of one client, which writes to all shards before each question.
fn costs_of_question(question: &str, shards: usize) -> (u64, u64) {
    let pipeline = |rng: &mut SmallRng| {
        [pipeline("set-16", Popularity::Uniform, rng), vec![question.to_owned()]].concat()
    };
    let mut machine =
        Machine::new(shards, Load { clients: 1, pause_ns: 20_000, lends: true, pipeline });
    // The first loan of a store wakes its owner, which then ticks.
    machine.run(30);
    let counts = machine.run(10);
    (counts.wake_ups, counts.batches)
}

#[test]
fn a_question_about_the_node_wakes_no_idle_shard() {
    for question in [
        "INFO",
        "INFO everything",
        "INFO keyspace",
        "SLOWLOG LEN",
        "SLOWLOG GET",
        "SLOWLOG RESET",
        "COMMANDLOG LEN large-reply",
        "LATENCY LATEST",
        "LATENCY HISTORY command",
        "LATENCY HISTOGRAM",
        "LATENCY DOCTOR",
        "MEMORY STATS",
        "MEMORY DOCTOR",
        "PUBSUB NUMSUB news",
        "PUBSUB NUMPAT",
        "PUBSUB CHANNELS",
    ] {
        for shards in [4, 32] {
            assert_eq!(costs_of_question(question, shards), (0, 0), "{question}, {shards} shards");
        }
    }
}

#[test]
fn a_question_is_sent_only_to_shards_with_active_clients() {
    let pipeline = |_: &mut SmallRng| vec!["INFO".to_owned()];
    let mut machine =
        Machine::new(32, Load { clients: 2, pause_ns: 20_000, lends: true, pipeline });
    machine.run(10);
    // Each pipeline ends with a PING, which outdates its shard.
    let Counts { wake_ups, batches, .. } = machine.run(100);
    assert!(wake_ups <= 200 && batches <= 200, "{wake_ups} wake-ups, {batches} batches");
}

#[test]
fn writes_to_the_counter_that_all_shards_share_have_ceilings() {
    let ceilings = [("set-16", 4, 100), ("set-16", 16, 130), ("job", 4, 670), ("job", 16, 1900)];
    let excesses = ceilings.into_iter().filter_map(|(workload, shards, ceiling)| {
        let Counts { draws, pipelines, .. } = Run::saturated(workload, shards).counts();
        let draws = 100 * draws / pipelines;
        println!("{workload:9} {shards} shards: {draws} draws for 100 pipelines");
        (draws > ceiling).then(|| {
            format!("{workload}, {shards} shards: {draws} for 100 pipelines; ceiling {ceiling}")
        })
    });
    assert_none(&excesses.collect::<Vec<_>>());
}

/// Scripts that all competed for the stores would wake each other, and then fall back to coordinators.
#[test]
fn the_scripts_of_one_queue_take_one_round_trip_to_their_home() {
    let excess = |shards| Run::saturated("queue", shards).excess(20, 30);
    assert_none(&[8, 32].into_iter().filter_map(excess).collect::<Vec<_>>());
}

#[test]
fn two_saturated_shards_go_on_borrowing() {
    let run = |workload| Run { pipelines: 2000, ..Run::saturated(workload, 2) };
    let excess = |workload| run(workload).excess(10, 10);
    assert_none(&["get", "queue"].into_iter().filter_map(excess).collect::<Vec<_>>());
}

#[test]
fn a_read_by_message_takes_one_round_trip() {
    const SHARDS: usize = 16;
    let keys: Vec<_> = (0..SHARDS).map(|shard| key_on(SHARDS, shard, "k")).collect();
    let pipeline = |_: &mut SmallRng| vec![format!("MGET {}", keys.join(" "))];
    let load = Load { clients: 1, pause_ns: 20_000, lends: false, pipeline };
    let counts = Machine::new(SHARDS, load).run(10);
    // The client's shard answers itself without a batch.
    assert_eq!(counts.batches, 10 * (2 * SHARDS as u64 - 1));
}

#[test]
fn a_pipeline_by_message_does_not_wait_for_each_reply() {
    let [key, other] = [1, 2].map(|shard| key_on(4, shard, "k"));
    let batches = |request: &str, depth: usize| {
        let numbered = |number: usize| request.replace('#', &number.to_string());
        let pipeline = |_: &mut SmallRng| (0..depth).map(numbered).collect();
        let load = Load { clients: 1, pause_ns: 20_000, lends: false, pipeline };
        let mut machine = Machine::new(4, load);
        machine.run(1);
        machine.run(10).batches / 10
    };
    let exec = |a: &str, b: &str| format!("MULTI\r\nINCR {a}\r\nINCR {b}\r\nEXEC");
    assert_eq!(batches(&format!("EVAL \"{LOCK}\" 1 {key} me"), 16), 2);
    assert_eq!(batches(&exec(&key, &key), 16), 2);
    assert!(batches(&exec("a#", "b#"), 16) <= 4 * batches(&exec(&key, &other), 1));
}

/// The ceilings of a saturated machine, for a hundred pipelines of each workload.
struct Saturated {
    shards: usize,
    popularity: Popularity,
    wake_ups: Ceilings,
    batches: Ceilings,
}

const SIXTEEN_SHARDS: Saturated = Saturated {
    shards: 16,
    popularity: Popularity::Uniform,
    wake_ups: [20, 10, 10, 10, 10, 40, 10, 60, 30],
    batches: [190, 680, 680, 700, 950, 500, 680, 820, 2080],
};
const HOT_KEYS: Saturated = Saturated {
    shards: 16,
    popularity: Popularity::Zipf,
    wake_ups: [20, 10, 10, 10, 10, 40, 20, 40, 280],
    batches: [190, 660, 660, 700, 950, 650, 660, 1020, 2750],
};
const SIXTY_FOUR_SHARDS: Saturated = Saturated {
    shards: 64,
    popularity: Popularity::Uniform,
    wake_ups: [10, 10, 10, 10, 10, 10, 10, 10, 570],
    batches: [220, 1990, 1990, 1600, 2600, 450, 1990, 1100, 4500],
};

impl Saturated {
    /// The results that exceed their ceilings.
    fn excesses(&self, setting: Setting, workloads: &[&str]) -> Vec<String> {
        let Self { shards, popularity, wake_ups, batches } = *self;
        let excess = |(workload, (wake_ups, batches))| {
            let run = Run { popularity, setting, ..Run::saturated(workload, shards) };
            run.excess(wake_ups, batches)
        };
        let all = WORKLOADS.into_iter().zip(wake_ups.into_iter().zip(batches));
        all.filter(|(workload, _)| workloads.contains(workload)).filter_map(excess).collect()
    }
}

/// The results of light loads that have any wake-up or message.
fn light_excesses(setting: Setting) -> Vec<String> {
    let excesses = |(shards, popularity)| {
        WORKLOADS.into_iter().filter_map(move |workload| {
            Run { popularity, setting, ..Run::light(workload, shards) }.excess(0, 0)
        })
    };
    [(16, Popularity::Zipf), (64, Popularity::Uniform)].into_iter().flat_map(excesses).collect()
}

#[track_caller]
fn assert_none(excesses: &[String]) {
    assert!(excesses.is_empty(), "these ceilings are exceeded:\n{}", excesses.join("\n"));
}

#[test]
fn sixteen_saturated_shards_stay_within_their_ceilings() {
    assert_none(&SIXTEEN_SHARDS.excesses(Setting::Default, &WORKLOADS));
}

#[test]
fn hot_keys_stay_within_their_ceilings() {
    assert_none(&HOT_KEYS.excesses(Setting::Default, &WORKLOADS));
}

#[test]
fn sixty_four_saturated_shards_stay_within_their_ceilings() {
    assert_none(&SIXTY_FOUR_SHARDS.excesses(Setting::Default, &sample(WORKLOADS)));
}

#[test]
fn a_light_load_stays_within_its_ceilings_with_every_setting() {
    sample(Setting::OTHERS).into_iter().for_each(|setting| assert_none(&light_excesses(setting)));
}

#[test]
fn sixteen_shards_stay_within_their_ceilings_with_every_setting() {
    let excesses =
        |setting| [SIXTEEN_SHARDS, HOT_KEYS].map(|it| it.excesses(setting, &WORKLOADS)).concat();
    assert_none(&sample(Setting::OTHERS).into_iter().flat_map(excesses).collect::<Vec<_>>());
}

#[test]
#[ignore = "takes minutes"]
fn sixty_four_shards_stay_within_their_ceilings_with_every_setting() {
    assert_none(&Setting::OTHERS.map(|it| SIXTY_FOUR_SHARDS.excesses(it, &WORKLOADS)).concat());
}
