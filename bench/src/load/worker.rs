//! One load generator thread: an event loop and its connections.
//!
//! Each turn polls the kernel once, handles the events, and sends new requests. Replies arrive in
//! request order. Every request either gets a reply or is counted as failed.
//!
//! A client has one connection to each of the target's endpoints, and one pipeline for them all.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::Sender;

use anyhow::{Context, Result, bail, ensure};
use rustix::time::{ClockId, clock_gettime};
use velodrome_net::{ConnId, Driver, DriverConfig, DriverKind, Event, Limits, Wait, mono_ns};

use super::metrics::Tally;
use super::requests::{InFlight, Requests, Verdict};
use super::schedule::Schedule;
use super::target::Endpoint;
use super::{Plan, Stage, Target};
use crate::limits::{
    BACKLOG_WAIT_MAX, CONNECT_WAIT_MAX, CONNECTING_MAX, PRELOAD_BYTES_MAX, PRELOAD_PIPELINE_MAX,
    RECONNECT_PAUSE, REQUESTS_PER_POLL_MAX,
};
use crate::protocol::{Protocol, ProtocolParser, Reply};
use crate::server::pin_to;
use crate::workload::Workload;

/// Longest sleep before a thread checks whether it must stop.
const POLL_INTERVAL_NS: u64 = 50_000_000;
const SECOND_NS: u64 = 1_000_000_000;

pub(super) struct Worker<'a> {
    plan: &'a Plan,
    target: &'a Target,
    stage: Stage,
    number: u64,
    stop: &'a AtomicBool,
    driver: Driver,
    requests: Requests<'a>,
    endpoints: Vec<Endpoint>,
    clients: Vec<Client>,
    /// By client, then by endpoint.
    connections: Vec<Connection>,
    /// A request whose endpoint is not known yet.
    unrouted: Vec<u8>,
    /// Maps the driver's connection indices to positions in `connections`.
    index_by_conn_id: Vec<usize>,
    /// The schedule of an open loop.
    schedule: Option<Schedule>,
    /// Most requests in flight per client.
    pipeline: usize,
    /// Requests that may still be sent; zero until the stage begins.
    remaining: u64,
    sent: u64,
    until_ns: u64,
    now_ns: u64,
    last_reply_ns: u64,
    connecting: usize,
    open: usize,
    /// Requests in flight.
    outstanding: u64,
    /// Requests encoded since the last poll.
    unflushed: usize,
    /// The client that an open loop will use next.
    cursor: usize,
    tally: Tally,
}

/// The result of a thread.
pub(super) struct WorkerResult {
    /// Counts since the last full second.
    pub(super) tally: Tally,
    pub(super) last_reply_ns: u64,
    /// CPU time of the thread.
    pub(super) busy_ns: u64,
}

#[derive(Clone, Copy, Default)]
struct Client {
    /// How many of its connections are open. It sends only if all are.
    open: usize,
    in_flight: usize,
}

struct Connection {
    /// `None` while the connection is lost.
    id: Option<ConnId>,
    is_open: bool,
    parser: ProtocolParser,
    /// The buffered prefix of an incomplete reply.
    rest: Vec<u8>,
    in_flight: VecDeque<InFlight>,
    completed: u64,
}

impl Connection {
    fn new(protocol: Protocol) -> Connection {
        let (parser, rest, in_flight) = (protocol.parser(), Vec::new(), VecDeque::new());
        Connection { id: None, is_open: false, parser, rest, in_flight, completed: 0 }
    }
}

impl<'a> Worker<'a> {
    /// Opens this thread's share of the connections.
    pub(super) fn connect(
        plan: &'a Plan,
        target: &'a Target,
        stage: Stage,
        number: usize,
        stop: &'a AtomicBool,
    ) -> Result<Worker<'a>> {
        if let Some(core) = plan.cores.get(number % plan.cores.len().max(1)) {
            pin_to(*core).with_context(|| format!("cannot run on core {core}"))?;
        }
        let (clients, endpoints) =
            (share(plan.connections as u64, number, plan.threads) as usize, target.endpoints());
        let count = clients * endpoints.len();
        let limits = Limits { connections_max: count as u32 * 2 + 16, ..Limits::default() };
        // Waiting for more completions would add to the server's measured latency.
        let config = DriverConfig { limits, ..DriverConfig::default() };
        let generator = plan.workload.generator(number as u64, plan.threads as u64);
        let preload_pipeline = PRELOAD_BYTES_MAX / *plan.workload.size.end() as usize;
        let mut worker = Worker {
            plan,
            target,
            stage,
            number: number as u64,
            stop,
            driver: Driver::new(config)?,
            requests: Requests::new(&plan.workload, target.protocol, generator),
            endpoints,
            clients: vec![Client::default(); clients],
            unrouted: Vec::new(),
            connections: (0..count).map(|_| Connection::new(target.protocol)).collect(),
            index_by_conn_id: Vec::new(),
            schedule: None,
            pipeline: match stage {
                Stage::Preload => preload_pipeline.clamp(1, PRELOAD_PIPELINE_MAX),
                Stage::Measure { .. } => plan.pipeline,
            },
            remaining: 0,
            sent: 0,
            until_ns: u64::MAX,
            now_ns: mono_ns(),
            last_reply_ns: 0,
            connecting: 0,
            open: 0,
            outstanding: 0,
            unflushed: 0,
            cursor: 0,
            tally: Tally::default(),
        };
        worker.connect_all()?;
        Ok(worker)
    }

    /// Opens the connections, a few at a time. More would overflow the server's backlog.
    fn connect_all(&mut self) -> Result<()> {
        let (mut next, count) = (0, self.connections.len());
        let deadline_ns = self.now_ns + CONNECT_WAIT_MAX.as_nanos() as u64;
        while self.open < count {
            while self.connecting < CONNECTING_MAX && next < count {
                self.open_connection(next);
                next += 1;
            }
            self.turn()?;
            if let Some(first_error) = &self.tally.first_error {
                bail!(
                    "cannot reach the server: {first_error}; is it running, and are the address and the credentials correct?"
                );
            }
            let open = self.open;
            ensure!(self.now_ns < deadline_ns, "timed out with {open} of {count} connections open");
        }
        Ok(())
    }

    /// Runs the stage to its end, and reports the counts of every full second.
    pub(super) fn run(mut self, sender: &Sender<(usize, Tally)>) -> Result<WorkerResult> {
        let busy_before_ns = thread_cpu_ns();
        self.begin();
        if self.schedule.is_none() {
            for client in 0..self.clients.len() {
                self.send_batch(client);
                self.flush_if_many()?;
            }
        }
        let (mut second, mut ends_ns) = (0, self.now_ns + SECOND_NS);
        while !self.is_done() {
            self.turn()?;
            while self.now_ns >= ends_ns {
                // The receiver is gone if the stage was stopped.
                let _ = sender.send((second, std::mem::take(&mut self.tally)));
                (second, ends_ns) = (second + 1, ends_ns + SECOND_NS);
            }
        }
        if self.outstanding > 0 && !self.stop.load(Ordering::Relaxed) {
            self.tally.fail(self.outstanding, "the server stopped responding".to_owned());
        }
        self.count_unsent();
        let busy_ns = thread_cpu_ns() - busy_before_ns;
        Ok(WorkerResult { tally: self.tally, last_reply_ns: self.last_reply_ns, busy_ns })
    }

    /// Starts the stage: sets this thread's request quota, end time and open-loop schedule.
    fn begin(&mut self) {
        let (plan, threads) = (self.plan, self.plan.threads);
        self.now_ns = mono_ns();
        self.last_reply_ns = self.now_ns;
        let requests = match self.stage {
            Stage::Preload => Some(plan.workload.preload_count()),
            Stage::Measure { .. } => plan.requests,
        };
        self.remaining = requests.map_or(u64::MAX, |all| share(all, self.number as usize, threads));
        if requests.is_none() {
            self.until_ns = self.now_ns + (plan.duration * 1e9) as u64;
        }
        if let Stage::Measure { rate: Some(rate) } = self.stage {
            let rate = rate as f64 / threads as f64;
            self.schedule =
                Some(Schedule::new(self.now_ns, rate, plan.flush_interval, self.number));
        }
    }

    /// Polls the kernel, handles all events, then sends the requests that are due.
    fn turn(&mut self) -> Result<()> {
        self.poll(self.wait())?;
        while let Some(event) = self.driver.next_event() {
            self.handle_event(event);
            self.flush_if_many()?;
        }
        self.send_due()
    }

    /// Polls the kernel. The clock is read once per poll.
    fn poll(&mut self, wait: Wait) -> Result<()> {
        self.unflushed = 0;
        self.driver.poll(wait).context("the load generator's event loop failed")?;
        self.now_ns = mono_ns();
        Ok(())
    }

    /// Submits pending requests once enough have accumulated, so that the server is not left idle.
    fn flush_if_many(&mut self) -> Result<()> {
        if self.unflushed >= REQUESTS_PER_POLL_MAX { self.poll(Wait::Now) } else { Ok(()) }
    }

    /// How long the next poll may block without delaying an open-loop request.
    fn wait(&self) -> Wait {
        let latest_ns = self.now_ns + POLL_INTERVAL_NS;
        let Some(schedule) = self.schedule.as_ref().filter(|_| self.may_send()) else {
            return Wait::Until(Some(latest_ns));
        };
        // A sleep shorter than this would overshoot, so the loop spins instead.
        let spin_ns = match self.driver.kind() {
            // A client that batches sleeps until its next flush. Any overshoot counts as latency.
            DriverKind::IoUring if self.plan.flush_interval.is_some() => 0,
            DriverKind::IoUring => 150_000,
            DriverKind::Epoll => 2_000_000,
        };
        let send_ns = schedule.send_ns();
        if send_ns < self.now_ns + spin_ns {
            return Wait::Now;
        }
        Wait::Until(Some((send_ns - spin_ns).min(latest_ns)))
    }

    fn handle_event(&mut self, event: Event) {
        match event {
            Event::Received { conn, bytes } => match self.index_of(conn) {
                Some(index) if self.connections[index].is_open => self.received(index, &bytes),
                Some(index) => self.received_login_reply(index, conn, &bytes),
                None => {}
            },
            Event::Connected { conn } => {
                if let Some(index) = self.index_of(conn) {
                    match (&self.target.login, self.driver.output(conn)) {
                        (Some(login), Some(out)) => out.extend_from_slice(login),
                        _ => self.admitted(index),
                    }
                }
            }
            Event::ConnectFailed { conn, error } => {
                if let Some(index) = self.index_of(conn) {
                    self.connection_lost(index, format!("connecting failed: {error}"));
                }
            }
            Event::PeerClosed { conn, .. } => {
                if let Some(index) = self.index_of(conn) {
                    self.driver.abort(conn);
                    self.connection_lost(index, "the server closed a connection".to_owned());
                }
            }
            Event::Timer { token } => self.open_connection(token as usize),
            _ => {}
        }
    }

    #[inline]
    fn index_of(&self, conn: ConnId) -> Option<usize> {
        let index = *self.index_by_conn_id.get(conn.index())?;
        (self.connections[index].id == Some(conn)).then_some(index)
    }

    fn open_connection(&mut self, index: usize) {
        self.connecting += 1;
        let Endpoint { address, tls } = &self.endpoints[index % self.endpoints.len()];
        let connected = match tls {
            None => self.driver.connect(address),
            Some(tls) => (tls.new_session().map_err(std::io::Error::other))
                .and_then(|session| self.driver.connect_encrypted(address, session)),
        };
        match connected {
            Ok(id) => {
                self.connections[index].id = Some(id);
                self.index_by_conn_id.resize(self.index_by_conn_id.len().max(id.index() + 1), 0);
                self.index_by_conn_id[id.index()] = index;
            }
            Err(error) => self.connection_lost(index, format!("connecting failed: {error}")),
        }
    }

    fn admitted(&mut self, index: usize) {
        self.connections[index].is_open = true;
        self.connecting -= 1;
        self.open += 1;
        self.client_of(index).open += 1;
        self.send_batch(index / self.endpoints.len());
    }

    fn client_of(&mut self, index: usize) -> &mut Client {
        &mut self.clients[index / self.endpoints.len()]
    }

    /// Handles a part of the reply to AUTH.
    #[cold]
    fn received_login_reply(&mut self, index: usize, conn: ConnId, bytes: &[u8]) {
        let reply = &mut self.connections[index].rest;
        reply.extend_from_slice(bytes);
        if reply == b"+OK\r\n" {
            reply.clear();
            self.admitted(index);
        } else if reply.ends_with(b"\n") {
            let reason = format!("AUTH returned {}", reply[1..].trim_ascii().escape_ascii());
            self.driver.abort(conn);
            self.connection_lost(index, reason);
        }
    }

    /// Drops a lost connection and counts its in-flight requests as failed.
    fn connection_lost(&mut self, index: usize, reason: String) {
        let fresh = Connection::new(self.target.protocol);
        let connection_lost = std::mem::replace(&mut self.connections[index], fresh);
        match connection_lost.is_open {
            true => self.open -= 1,
            false => self.connecting -= 1,
        }
        let client = self.client_of(index);
        client.open -= usize::from(connection_lost.is_open);
        client.in_flight -= connection_lost.in_flight.len();
        let unanswered = connection_lost.in_flight.len() as u64;
        self.outstanding -= unanswered;
        self.tally.fail(unanswered.max(1), reason);
        if self.plan.reconnect {
            let pause_ns = RECONNECT_PAUSE.as_nanos() as u64;
            self.driver.set_timer(mono_ns() + pause_ns, index as u64);
        }
    }

    /// Closes and reopens a connection that has no requests in flight.
    fn reconnect(&mut self, index: usize) {
        let fresh = Connection::new(self.target.protocol);
        let old = std::mem::replace(&mut self.connections[index], fresh);
        self.open -= 1;
        self.client_of(index).open -= 1;
        self.driver.close(old.id.expect("a connection that received replies has an id"));
        self.open_connection(index);
    }

    /// Whether the stage has requests and time left, and was not stopped.
    fn may_send(&self) -> bool {
        if self.remaining == 0 || self.stop.load(Ordering::Relaxed) {
            return false;
        }
        match &self.schedule {
            // Requests that were due before the end are still sent after it, up to a limit.
            Some(schedule) => {
                let grace_ns = BACKLOG_WAIT_MAX.as_nanos() as u64;
                schedule.due_ns() < self.until_ns
                    && self.now_ns < self.until_ns.saturating_add(grace_ns)
            }
            None => self.now_ns < self.until_ns,
        }
    }

    fn is_done(&self) -> bool {
        let is_timed_out = || {
            let silence_ns = self.now_ns.saturating_sub(self.last_reply_ns);
            self.outstanding > 0 && silence_ns as f64 > self.plan.timeout * 1e9
        };
        let is_disconnected = self.outstanding == 0
            && self.connecting == 0
            && !self.plan.reconnect
            && self.clients.iter().all(|client| client.open < self.endpoints.len());
        self.stop.load(Ordering::Relaxed)
            || self.outstanding == 0 && !self.may_send()
            || is_disconnected
            || is_timed_out()
    }

    /// Closed loop: sends the next batch of a client that has no requests in flight.
    fn send_batch(&mut self, client: usize) {
        let Client { open, in_flight } = self.clients[client];
        if self.schedule.is_some() || open < self.endpoints.len() || in_flight > 0 {
            return;
        }
        if self.may_send() {
            let at_ns = mono_ns();
            (0..self.remaining.min(self.pipeline as u64))
                .for_each(|_| self.send_request(client, at_ns));
        }
    }

    /// Open loop: sends all requests that are due, as long as some client's pipeline is not full.
    fn send_due(&mut self) -> Result<()> {
        while let Some(due_ns) = self.due_ns() {
            let Some(client) = self.client_with_capacity() else { return Ok(()) };
            self.send_request(client, due_ns);
            self.schedule.as_mut().expect("a request was due, so there is a schedule").advance();
            if self.clients[client].in_flight == self.pipeline {
                self.cursor = client + 1;
            }
            self.flush_if_many()?;
        }
        self.cursor += 1;
        Ok(())
    }

    /// The due time of the next open-loop request, if it is to be sent now.
    fn due_ns(&self) -> Option<u64> {
        let schedule = self.schedule.as_ref()?;
        (schedule.send_ns() <= self.now_ns && self.may_send()).then(|| schedule.due_ns())
    }

    /// The next client, starting at the cursor, that may send more.
    fn client_with_capacity(&self) -> Option<usize> {
        let count = self.clients.len();
        (0..count).map(|step| (self.cursor + step) % count).find(|&client| {
            let Client { open, in_flight } = self.clients[client];
            open == self.endpoints.len() && in_flight < self.pipeline
        })
    }

    /// Counts the requests of an open loop that were due and will not be sent.
    fn count_unsent(&mut self) {
        let Some(schedule) = &mut self.schedule else { return };
        let end_ns = self.until_ns.min(self.now_ns);
        while schedule.due_ns() < end_ns && self.tally.unsent < self.remaining {
            schedule.advance();
            self.tally.unsent += 1;
        }
    }

    /// Encodes a client's next request. Its latency is measured from `at_ns`.
    #[inline]
    fn send_request(&mut self, client: usize, at_ns: u64) {
        let preload = matches!(self.stage, Stage::Preload)
            .then_some(self.sent * self.plan.threads as u64 + self.number);
        let (mut index, mut routed) = (client, None);
        if let Some(slots) = &self.target.slots {
            self.unrouted.clear();
            routed = Some(self.requests.encode_next(preload, at_ns, &mut self.unrouted));
            let count = self.endpoints.len();
            index =
                client * count + slots.route(&self.unrouted).unwrap_or(self.sent as usize % count);
        }
        let (connection, mut discarded) = (&mut self.connections[index], Vec::new());
        // A connection that the driver has aborted accepts no output. Its close event is still
        // pending.
        let out = connection.id.and_then(|id| self.driver.output(id)).unwrap_or(&mut discarded);
        let request = routed.inspect(|_| out.extend_from_slice(&self.unrouted));
        connection
            .in_flight
            .push_back(request.unwrap_or_else(|| self.requests.encode_next(preload, at_ns, out)));
        self.clients[client].in_flight += 1;
        self.sent += 1;
        self.remaining -= 1;
        self.outstanding += 1;
        self.unflushed += 1;
    }

    /// Handles every complete reply and buffers the remainder.
    #[inline]
    fn received(&mut self, index: usize, bytes: &[u8]) {
        let mut rest = std::mem::take(&mut self.connections[index].rest);
        let result = if rest.is_empty() {
            self.handle_replies(index, bytes).map(|used| rest.extend_from_slice(&bytes[used..]))
        } else {
            rest.extend_from_slice(bytes);
            self.handle_replies(index, &rest).map(|used| drop(rest.drain(..used)))
        };
        let connection = &mut self.connections[index];
        connection.rest = rest;
        if let Err(first_error) = result {
            self.driver.abort(connection.id.expect("a connection that received data has an id"));
            return self.connection_lost(index, first_error);
        }
        let is_due_for_reconnect =
            self.plan.reconnect_after.is_some_and(|after| connection.completed >= after);
        if connection.in_flight.is_empty() && is_due_for_reconnect {
            self.reconnect(index);
        } else {
            self.send_batch(index / self.endpoints.len());
        }
    }

    /// Handles all complete replies. Returns the bytes consumed, or an error for an invalid reply.
    #[inline]
    fn handle_replies(&mut self, index: usize, bytes: &[u8]) -> Result<usize, String> {
        let (connection, mut used) = (&mut self.connections[index], 0);
        let client = &mut self.clients[index / self.endpoints.len()];
        while used < bytes.len() {
            let request =
                connection.in_flight.front_mut().ok_or("received a reply without a request")?;
            let next = connection.parser.next(&bytes[used..], request.command);
            let Some((len, reply)) = next.map_err(|error| error.to_string())? else { break };
            used += len;
            self.last_reply_ns = self.now_ns;
            let verdict = self.requests.verify(*request, &reply);
            if verdict == Verdict::Wrong && request.verdict != Verdict::Wrong {
                if matches!(reply, Reply::Error(text) if text.starts_with(b"NOAUTH")) {
                    return Err("the server needs a password; see --password-file".to_owned());
                }
                let describe = || describe_failure(&self.plan.workload, *request, &reply);
                let reason = self.tally.first_error.take().unwrap_or_else(describe);
                self.tally.fail(1, reason);
            }
            (request.verdict, request.replies) =
                (request.verdict.max(verdict), request.replies - 1);
            if request.replies == 0 {
                self.tally.record(request.command, self.now_ns.saturating_sub(request.at_ns));
                self.tally.missing += u64::from(request.verdict == Verdict::Missing);
                connection.in_flight.pop_front();
                connection.completed += 1;
                client.in_flight -= 1;
                self.outstanding -= 1;
            }
        }
        Ok(used)
    }
}

fn describe_failure(workload: &Workload, request: InFlight, reply: &Reply<'_>) -> String {
    let description: String = match reply {
        Reply::Value(value) => {
            format!("{} bytes of an unexpected value; --preload rewrites every key", value.len())
        }
        Reply::Error(bytes) if bytes.starts_with(b"MOVED") => {
            format!(
                "{}; a cluster needs --cluster, and its slots must stay in place",
                bytes.escape_ascii()
            )
        }
        Reply::Error(bytes) => bytes[..bytes.len().min(80)].escape_ascii().to_string(),
        other => format!("{other:?}").chars().take(160).collect(),
    };
    format!("{} of key {} returned {description}", workload.name_of(request.command), request.key)
}

/// Thread `number`'s share of `total`.
fn share(total: u64, number: usize, threads: usize) -> u64 {
    let (threads, number) = (threads as u64, number as u64);
    total / threads + u64::from(number < total % threads)
}

fn thread_cpu_ns() -> u64 {
    let time = clock_gettime(ClockId::ThreadCPUTime);
    time.tv_sec as u64 * SECOND_NS + time.tv_nsec as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn thread_shares_add_up_to_the_total() {
        for (total, threads) in [(10, 3), (2, 3), (0, 1), (7, 7)] {
            let shares: Vec<u64> = (0..threads).map(|n| share(total, n, threads)).collect();
            assert_eq!(shares.iter().sum::<u64>(), total, "{shares:?}");
            assert!(shares.iter().max().unwrap() - shares.iter().min().unwrap() <= 1);
        }
    }
}
