//! Latency as clients feel it: from a request's arrival until its reply can be sent.
//!
//! The client's shard measures the requests that are sampled for their execution time, so no route
//! has to know of it, and other requests pay nothing. A transaction counts once, with its `EXEC`.

use velodrome_metrics::Metrics;
use velodrome_metrics::command_times::TimingSample;
use velodrome_metrics::delays::Cause;
use velodrome_protocol::command::{Spec, flags, traits};
use velodrome_protocol::resp::Args;

use crate::durability::aof::Backpressure;
use crate::mail::waiting::Reason;
use crate::session::Session;
use crate::session::timed::TimedRequest;
use crate::shard::Shard;
use crate::shard::env::Env;
use crate::shard::store::Store;

/// The disk is blamed for a wait of up to this many of its recent writes. A request may wait for the
/// write in progress, and then for its own.
const WRITES_PER_WAIT_MAX: u128 = 3;

impl Shard {
    /// Measures a sampled request that has run until `now_ns`, or goes on elsewhere.
    #[inline]
    pub(crate) fn time_request(
        &mut self,
        session: &mut Session,
        (spec, args): (&'static Spec, Args<'_>),
        (TimingSample { began_ns, weight }, now_ns): (TimingSample, u64),
    ) {
        record_ended(&mut self.env, &self.store, session);
        // A throttled client is meant to wait.
        if session.queued().is_some() || session.profile().throttle.is_some() {
            return;
        }
        let arrived_ns = self.env.metrics.command_times.since_ns.min(began_ns);
        let mut request = TimedRequest {
            spec,
            weight,
            reply_index: session.replies().next_index().wrapping_sub(1),
            arrived_ns,
            began_ns,
            ran_ns: now_ns,
            ended_ns: now_ns,
            causes: [session.timed_mut().stall_since(arrived_ns), Cause::Queue],
        };
        if session.replies().is_empty() {
            return record(&mut self.env, &self.store, &session.timed_mut().excuse(request));
        }
        if self.env.metrics.runs_elsewhere && waits_on_purpose(spec, args) {
            request.weight = 0;
        }
        request.causes[1] = cause_of_reply(&self.env, session);
        session.timed_mut().push(request);
    }

    /// Records the sampled requests of all connections whose replies have been sent.
    pub(super) fn record_latencies(&mut self, taken: Option<&mut Session>) {
        for session in self.worker.sessions_mut().chain(taken) {
            record_ended(&mut self.env, &self.store, session);
            session.timed_mut().shrink();
        }
    }

    /// Records the requests of a closed connection. Its client has waited for them until now.
    pub(super) fn record_last_latencies(&mut self, session: &mut Session) {
        let now_ns = self.env.metrics.poll_times.latest.at_ns;
        session.timed_mut().end(|_| true, || now_ns);
        record_ended(&mut self.env, &self.store, session);
    }
}

/// Notes why a connection's requests cannot begin.
#[cold]
pub(super) fn note_stall(env: &Env, store: &Store, session: &mut Session) {
    let cause = match session.parked_for() {
        Some(Reason::Restriction) if store.aof_backpressure() == Backpressure::Delay => Cause::Disk,
        Some(Reason::Restriction) => Cause::Pause,
        Some(Reason::LargeWrites | Reason::Messages) => Cause::Replicas,
        Some(Reason::Primary) => Cause::Primary,
        Some(Reason::ReplyMemory(_) | Reason::Shards) => Cause::Queue,
        None => cause_of_reply(env, session),
    };
    session.timed_mut().note_stall(cause, env.metrics.poll_times.latest.since_ns);
}

/// Whether the client has asked a command to wait: for an element, or for replicas.
fn waits_on_purpose(spec: &Spec, args: Args<'_>) -> bool {
    spec.has(traits::AWAITS_ACKNOWLEDGEMENTS)
        || spec.flags.contains(flags::BLOCKING)
            && spec.decode(args).is_ok_and(|command| command.block_ms().is_some())
}

/// What a connection's last reply waits for, unless that turns out to be the disk.
fn cause_of_reply(env: &Env, session: &Session) -> Cause {
    let Some(shard) = session.replies().awaited_shard().filter(|_| env.routes.is_clustered())
    else {
        return Cause::Queue;
    };
    let is_read = session.last_command().is_some_and(|it| it.flags.contains(flags::READONLY));
    if !env.routes.is_local(shard) || !env.routes.has_own_slots() {
        Cause::Primary
    } else if is_read && shard != env.id {
        Cause::Queue
    } else {
        Cause::Replicas
    }
}

#[inline]
fn record_ended(env: &mut Env, store: &Store, session: &mut Session) {
    while let Some(request) = session.timed_mut().pop_ended() {
        record(env, store, &request);
    }
}

#[inline]
fn record(env: &mut Env, store: &Store, request: &TimedRequest) {
    let total_ns = request.ended_ns.saturating_sub(request.arrived_ns);
    if env.metrics.command_times.add_request(request.spec, total_ns, request.weight)
        && total_ns / 1000 > env.config.alerts.p99_us
    {
        record_delays(&mut env.metrics, store, request);
    }
}

/// Divides the time of a slow request among its causes.
#[cold]
fn record_delays(metrics: &mut Metrics, store: &Store, request: &TimedRequest) {
    let TimedRequest { arrived_ns, began_ns, ran_ns, ended_ns, causes, weight, .. } = *request;
    let before_ns = began_ns.saturating_sub(arrived_ns);
    let after_ns = ended_ns.saturating_sub(ran_ns);
    // A reply waits for the disk and for replicas at once, so only the disk's own times tell which was last.
    let disk_ns = store.aof().map_or(0, |aof| aof.recent_delay().as_nanos());
    let blame_disk = |cause, wait_ns: u64| match cause {
        Cause::Queue | Cause::Replicas if disk_ns * WRITES_PER_WAIT_MAX > u128::from(wait_ns) => {
            Cause::Disk
        }
        cause => cause,
    };
    let after = blame_disk(causes[1], after_ns);
    // Behind other requests that waited as this one did, it may have waited for many writes.
    let before = match causes {
        [Cause::Replicas, Cause::Replicas] => after,
        [before, _] => blame_disk(before, before_ns),
    };
    for (cause, ns) in [
        (before, before_ns),
        (Cause::Execution, ran_ns.saturating_sub(began_ns)),
        (after, after_ns),
    ] {
        metrics.command_times.delays.add(cause, ns / 1000 * u64::from(weight));
    }
}
