//! The execution time of commands, and the latency of requests: from their arrival until their
//! replies can be sent.
//!
//! Timing every command would slow most of them by over 10 %, so only potentially slow commands are
//! always timed. Fast ones are sampled: a busy shard times the first call and then one in N, with
//! weight N. A shard times every call if it is lightly loaded, if the slow log threshold is very
//! low, or if the client has enabled CLIENT COST.

use std::sync::Arc;

use velodrome_protocol::command::{COMMANDS, SPEC_COUNT, Spec, find, find_full, flags, traits};
use velodrome_protocol::resp::Args;

use crate::buckets::Buckets;
use crate::delays::Delays;

/// Writing a value of at least this many bytes may take long, so it is always timed.
pub const HEAVY_VALUE_BYTES: usize = 16 << 10;

/// If the slow log's threshold is below this, every command is timed.
pub const TIME_ALL_BELOW_US: i64 = 1_000;

/// Target number of samples between two ticks; at a million commands per second that is one in 251.
///
/// Reading the clocks for every command would take 37 ns of a 400 ns GET.
pub const TIMED_PER_TICK: u64 = 400;

/// After this many samples, the period grows without waiting for a tick. A burst after a pause would
/// otherwise be timed in full.
const BURST_SAMPLES: u64 = 2 * TIMED_PER_TICK;

/// Sampling periods, chosen by load. They are prime, so that every position in a batch gets
/// sampled.
const PERIODS: [u32; 8] = [1, 3, 7, 17, 37, 79, 149, 251];

/// Commands that are fast if they have at most this many arguments, including the name.
const FAST_COMMANDS: [(u8, &str); 3] = [
    (
        8,
        "get set setex psetex setnx incr decr incrby decrby ping multi expire pexpire ttl pttl persist strlen type \
         del unlink exists touch getbit mcget mcset mctouch mccount mcdelete hget hset hsetnx hexists hdel \
         hincrby hstrlen hlen lpush rpush llen sadd sismember srem scard zadd zscore zincrby zrank zrem zcard",
    ),
    (5, "xadd xack xlen bf.add bf.exists"),
    (2, "mget lpop rpop spop zpopmin zpopmax"),
];

/// The commands of monitoring and backups that lack the flag `admin`. They ask all shards or nodes, or
/// come in long pipelines, so their latency says nothing about the application's.
const OPERATOR_COMMANDS: &str =
    "bigkeys cluster dumpitem export gauges hotkeys info keytree latency memory queues";

/// Whether a command such as `config|set` is one of operators, and not of applications.
pub fn is_for_operators(full_name: &str) -> bool {
    let family = full_name.split_once('|').map_or(full_name, |(family, _)| family);
    OPERATOR_COMMANDS.split(' ').any(|name| name == family)
        || find_full(full_name.as_bytes()).is_some_and(|it| it.flags.contains(flags::ADMIN))
}

#[derive(Debug, Default)]
struct Times {
    sum_ns: u64,
    latencies: Latencies,
}

/// Latency histograms, which are published for other threads.
#[derive(Clone, Copy, Debug, Default)]
pub struct Latencies {
    /// Execution time.
    pub executed: Buckets,
    /// From a request's arrival until its reply can be sent, on its client's shard.
    pub total: Buckets,
}

/// How long the commands of one shard take.
#[derive(Debug)]
pub struct CommandTimes {
    by_id: Vec<Option<Box<Times>>>,
    /// All commands together. `total` leaves out those of operators.
    pub latencies: Latencies,
    /// The sum of `latencies.total`.
    pub total_us: u64,
    /// What the slow ones of those requests have waited for.
    pub delays: Delays,
    /// [`is_for_operators`], by `Spec::id`.
    is_for_operators: Box<[bool]>,
    /// Total queue time.
    pub queued_ns: u64,
    /// The sampling period for fast commands.
    period: u32,
    until_sample: u32,
    /// Samples since the period was last chosen.
    samples: u64,
    /// The weight of the timed calls that [`CommandTimes::resample`] has passed over.
    skipped_weight: u32,
    /// The weighted number of timed calls since the last tick, wherever they were recorded.
    calls: u64,
    /// When the current requests started queueing.
    pub since_ns: u64,
    /// Their client, if it has enabled CLIENT COST.
    pub cost_client: Option<u64>,
    /// Whether every request is timed: permanently, and for the current requests.
    always_time_all: bool,
    time_all: bool,
    /// The maximum argument count at which a command is fast, by `Spec::id`.
    fast_args_max: Box<[u8]>,
    /// The same, but only for commands that have been timed once.
    sampled_args_max: Box<[u8]>,
    /// By `Spec::id`: a moving average of the time that a call takes.
    recent_ns: Box<[u32]>,
    /// The time by user, since it was last taken.
    by_user: Vec<(Arc<str>, u64)>,
}

impl Default for CommandTimes {
    fn default() -> Self {
        let mut fast_args_max = vec![0; SPEC_COUNT].into_boxed_slice();
        for (args_max, names) in FAST_COMMANDS {
            let specs = names.split(' ').filter_map(|name| find(name.as_bytes()));
            specs.for_each(|spec| fast_args_max[usize::from(spec.id)] = args_max);
        }
        let mut for_operators = vec![false; SPEC_COUNT].into_boxed_slice();
        for spec in COMMANDS.iter().flat_map(|it| std::iter::once(it).chain(it.subcommands)) {
            for_operators[usize::from(spec.id)] = is_for_operators(spec.full_name);
        }
        Self {
            total_us: 0,
            delays: Delays::default(),
            is_for_operators: for_operators,
            by_id: (0..SPEC_COUNT).map(|_| None).collect(),
            latencies: Latencies::default(),
            queued_ns: 0,
            period: PERIODS[0],
            until_sample: PERIODS[0],
            samples: 0,
            skipped_weight: 0,
            calls: 0,
            since_ns: 0,
            cost_client: None,
            always_time_all: false,
            time_all: false,
            fast_args_max,
            sampled_args_max: vec![0; SPEC_COUNT].into_boxed_slice(),
            recent_ns: vec![0; SPEC_COUNT].into_boxed_slice(),
            by_user: Vec::new(),
        }
    }
}

impl CommandTimes {
    /// Sets whether every command is timed, instead of a sample of the fast ones.
    pub fn set_time_all(&mut self, time_all: bool) {
        (self.always_time_all, self.time_all) = (time_all, time_all);
    }

    /// Adapts the sampling period to the number of commands since the last tick.
    pub fn tick(&mut self) {
        let target_period = std::mem::take(&mut self.calls) / TIMED_PER_TICK;
        self.choose_period(target_period);
    }

    fn choose_period(&mut self, period_min: u64) {
        let fits = |period: &u32| u64::from(*period) >= period_min;
        let period = PERIODS.into_iter().find(fits).unwrap_or(PERIODS[PERIODS.len() - 1]);
        self.samples = 0;
        if period != self.period {
            (self.period, self.until_sample) = (period, period);
        }
    }

    /// Starts a run of requests queued since `since_ns`. `cost_client` is their client if it has
    /// enabled CLIENT COST.
    #[inline]
    pub fn begin_run(&mut self, since_ns: u64, cost_client: Option<u64>) {
        (self.since_ns, self.cost_client) = (since_ns, cost_client);
        self.time_all = self.always_time_all | cost_client.is_some();
    }

    /// Times all requests of the current run.
    pub fn time_whole_run(&mut self) {
        self.time_all = true;
    }

    /// Whether a call takes little time, whatever the data.
    #[must_use]
    pub fn is_fast(&self, spec: &Spec, args: Args<'_>) -> bool {
        args.len() <= self.fast_args_max[usize::from(spec.id)].into()
    }

    /// The sampling weight of this call; 0 if it is not timed.
    #[inline]
    pub fn weight_of(&mut self, spec: &Spec, args: Args<'_>, request_len: usize) -> u32 {
        let id = usize::from(spec.id);
        let short = request_len <= HEAVY_VALUE_BYTES
            && args.len().max(1) <= self.sampled_args_max[id].into();
        if self.time_all || !short {
            self.sampled_args_max[id] = self.fast_args_max[id];
            self.calls += 1;
            return 1;
        }
        self.until_sample -= 1;
        if self.until_sample > 0 {
            return 0;
        }
        self.until_sample = self.period;
        self.calls += u64::from(self.period);
        self.period
    }

    /// Thins out the calls that are always timed to the sampling period, for statistics that need
    /// no more. Returns the weight of a call that stays.
    #[inline]
    pub fn resample(&mut self, timed: TimingSample) -> Option<u32> {
        let mut weight = timed.weight;
        if weight < self.period {
            self.skipped_weight += weight;
            weight = (self.skipped_weight >= self.period)
                .then(|| std::mem::take(&mut self.skipped_weight))?;
        }
        self.samples += 1;
        if self.samples == BURST_SAMPLES {
            self.choose_period(2 * u64::from(self.period));
        }
        Some(weight)
    }

    /// Records a command's queue time and execution time, as a sample that represents `weight`
    /// calls.
    pub fn add(&mut self, spec: &Spec, queued_ns: u64, took_ns: u64, weight: u32) {
        let (calls, took_us) = (u64::from(weight), (took_ns / 1000).max(1));
        self.queued_ns += queued_ns * calls;
        if !spec.has(traits::FOR_BACKUPS) {
            self.latencies.executed.add(took_us, calls);
        }
        let times = self.by_id[usize::from(spec.id)].get_or_insert_default();
        times.sum_ns += took_ns * calls;
        times.latencies.executed.add(took_us, calls);
        let recent_ns = &mut self.recent_ns[usize::from(spec.id)];
        *recent_ns = *recent_ns - *recent_ns / 4 + u32::try_from(took_ns).unwrap_or(u32::MAX) / 4;
    }

    /// Records the latency of a request, as a sample that represents `weight` requests. Returns whether
    /// it counts as an application's.
    #[inline]
    pub fn add_request(&mut self, spec: &Spec, total_ns: u64, weight: u32) -> bool {
        let (id, calls, us) = (usize::from(spec.id), u64::from(weight), (total_ns / 1000).max(1));
        self.by_id[id].get_or_insert_default().latencies.total.add(us, calls);
        if !self.is_for_operators[id] {
            self.latencies.total.add(us, calls);
            self.total_us += us * calls;
        }
        !self.is_for_operators[id]
    }

    /// How long the next call of a command is likely to take.
    #[inline]
    #[must_use]
    pub fn recent_ns(&self, spec: &Spec) -> u64 {
        self.recent_ns[usize::from(spec.id)].into()
    }

    /// Counts time for a user.
    pub fn charge(&mut self, user: &Arc<str>, ns: u64) {
        match self.by_user.iter_mut().find(|it| Arc::ptr_eq(&it.0, user)) {
            Some((_, sum_ns)) => *sum_ns += ns,
            None => self.by_user.push((user.clone(), ns)),
        }
    }

    /// Takes the time by user.
    pub fn take_by_user(&mut self) -> impl ExactSizeIterator<Item = (Arc<str>, u64)> {
        self.by_user.drain(..)
    }

    /// Resets all timings.
    pub fn reset(&mut self) {
        self.by_id.fill_with(|| None);
        self.latencies = Latencies::default();
        (self.queued_ns, self.total_us, self.delays) = Default::default();
        self.sampled_args_max.fill(0);
    }

    /// The total time of all calls of each command in microseconds, by `Spec::id`.
    pub fn sums_us(&self) -> impl Iterator<Item = u64> {
        self.by_id.iter().map(|it| it.as_ref().map_or(0, |it| it.sum_ns / 1000))
    }

    /// The latencies of each command, by `Spec::id`; `None` if it was not timed.
    pub fn latencies_by_id(&self) -> impl Iterator<Item = Option<&Latencies>> {
        self.by_id.iter().map(|times| times.as_ref().map(|times| &times.latencies))
    }
}

/// A command that is being timed.
#[derive(Clone, Copy, Debug)]
pub struct TimingSample {
    /// When it began.
    pub began_ns: u64,
    /// The sampling weight: how many calls this one represents.
    pub weight: u32,
}

#[cfg(test)]
mod tests {
    use super::*;

    const NONE: Args<'_> = Args::new(b"", &[]);

    #[test]
    fn a_busy_shard_samples_and_an_idle_one_times_every_call() {
        let mut times = CommandTimes::default();
        let (get, append) = (find(b"get").unwrap(), find(b"append").unwrap());
        let weigh = |times: &mut CommandTimes, spec| times.weight_of(spec, NONE, 5);
        assert_eq!([weigh(&mut times, get), weigh(&mut times, get)], [1, 1]);
        (0..251 * TIMED_PER_TICK).for_each(|_| _ = weigh(&mut times, get));
        times.tick();
        let weights: Vec<u32> = (0..2 * 251).map(|_| weigh(&mut times, get)).collect();
        assert_eq!(weights.iter().sum::<u32>(), 2 * 251);
        assert_eq!(weights.iter().filter(|weight| **weight > 0).count(), 2);
        assert_eq!([weigh(&mut times, append), weigh(&mut times, append)], [1, 1]);
        assert_eq!(times.weight_of(get, NONE, HEAVY_VALUE_BYTES + 1), 1);
        times.set_time_all(true);
        assert_eq!(weigh(&mut times, get), 1);
        times.set_time_all(false);
        assert_eq!(weigh(&mut times, get), 0);
        times.begin_run(0, Some(7));
        assert_eq!([weigh(&mut times, get), weigh(&mut times, get)], [1, 1], "CLIENT COST is on");
        times.begin_run(0, None);
        assert_eq!(weigh(&mut times, get), 0);
        times.reset();
        assert_eq!([weigh(&mut times, get), weigh(&mut times, get)], [1, 0]);
        (0..2).for_each(|_| times.tick());
        assert_eq!([weigh(&mut times, get), weigh(&mut times, get)], [1, 1]);
    }

    #[test]
    fn waiting_counts_only_towards_the_total_and_operators_not_at_all() {
        let (mut times, get) = (CommandTimes::default(), find(b"get").unwrap());
        times.add(get, 8_000, 2_000, 3);
        assert!(times.add_request(get, 10_000, 3));
        for name in OPERATOR_COMMANDS.split(' ').chain(["save"]) {
            assert!(!times.add_request(find(name.as_bytes()).expect(name), 10_000, 3));
        }
        assert_eq!((times.queued_ns, times.sums_us().sum::<u64>()), (24_000, 6));
        let Latencies { executed, total } = times.latencies;
        assert_eq!((executed.quantile_us(0.5), total.calls()), (2, 3));
        assert!((10..12).contains(&total.quantile_us(0.5)));
        times.reset();
        assert_eq!((times.sums_us().sum::<u64>(), times.latencies.total.calls()), (0, 0));
    }

    #[test]
    fn resampling_keeps_the_total_weight() {
        let mut times = CommandTimes { period: 7, ..CommandTimes::default() };
        let calls =
            [1; 21].into_iter().chain([7]).map(|weight| TimingSample { began_ns: 0, weight });
        assert!(calls.filter_map(|timed| times.resample(timed)).eq([7; 4]));
    }

    #[test]
    fn a_burst_is_sampled_before_the_next_tick() {
        let mut times = CommandTimes::default();
        let call = |_| times.resample(TimingSample { began_ns: 0, weight: 1 });
        let weights: Vec<u32> = (0..100_000).filter_map(call).collect();
        assert!(weights.len() < 5_000, "{}", weights.len());
        assert!((99_750..=100_000).contains(&weights.iter().sum::<u32>()));
    }
}
