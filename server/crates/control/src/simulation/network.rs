//! Simulated TCP and UDP. A machine is known by its peer port.
//!
//! Each pair of machines has a queue of packets in each direction. A cut drops datagrams, and delays the
//! rest until it heals or the sender's time limit for unacknowledged bytes breaks the connection.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::os::fd::OwnedFd;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::sync::oneshot;

use super::Shared;
use crate::local::lock;
use crate::platform::{Datagrams, Listener, Pending, Socket};

const LATENCY_MS_MAX: u64 = 2;

/// A sending and a receiving machine.
type Route = (u16, u16);

#[derive(Default)]
pub(super) struct Network {
    listeners: BTreeMap<u16, UnboundedSender<Box<dyn Socket>>>,
    mailboxes: BTreeMap<u16, UnboundedSender<(Vec<u8>, SocketAddr)>>,
    /// Only routes with packets are here.
    queues: BTreeMap<Route, VecDeque<Queued>>,
    /// The streams that were closed in this step, by id. A crash drops its streams in any order.
    closing: BTreeMap<u64, Arc<Sending>>,
    cuts: BTreeSet<Route>,
    trace: DefaultHasher,
}

struct Queued {
    due_ms: u64,
    packet: Packet,
}

enum Packet {
    Datagram(Vec<u8>),
    Connect(oneshot::Sender<Box<dyn Socket>>),
    Bytes(Arc<Sending>, Vec<u8>),
    Close(Arc<Sending>),
}

/// The sending side of a stream. An empty chunk ends what a stream receives.
struct Sending {
    id: u64,
    shared: Arc<Shared>,
    route: Route,
    to_peer: UnboundedSender<Vec<u8>>,
    to_self: UnboundedSender<Vec<u8>>,
    unacknowledged_ms_max: AtomicU64,
    is_broken: AtomicBool,
}

impl Network {
    pub(super) fn cut(&mut self, from: u16, to: u16) {
        self.cuts.insert((from, to));
    }

    pub(super) fn heal(&mut self) {
        self.cuts.clear();
    }

    pub(super) fn trace(&self) -> u64 {
        self.trace.finish()
    }

    /// Whether a packet is about to arrive.
    pub(super) fn is_busy(&self) -> bool {
        !self.closing.is_empty() || self.queues.keys().any(|route| !stalls_tcp(&self.cuts, *route))
    }

    /// Removes the packets that arrive now.
    fn take_due(&mut self, now_ms: u64) -> Vec<(Route, Packet)> {
        let mut due = Vec::new();
        for (&route, queue) in &mut self.queues {
            if !stalls_tcp(&self.cuts, route) {
                while let Some(queued) = queue.pop_front_if(|it| it.due_ms <= now_ms) {
                    due.push((route, queued.packet));
                }
                continue;
            }
            for queued in std::mem::take(queue) {
                match &queued.packet {
                    Packet::Datagram(_) if self.cuts.contains(&route) => {}
                    Packet::Datagram(_) => due.push((route, queued.packet)),
                    Packet::Connect(requester) if requester.is_closed() => {}
                    Packet::Bytes(sending, _) if sending.has_timed_out(queued.due_ms, now_ms) => {}
                    Packet::Connect(_) | Packet::Bytes(..) | Packet::Close(_) => {
                        queue.push_back(queued);
                    }
                }
            }
        }
        self.queues.retain(|_, queue| !queue.is_empty());
        due
    }
}

fn stalls_tcp(cuts: &BTreeSet<Route>, (from, to): Route) -> bool {
    cuts.contains(&(from, to)) || cuts.contains(&(to, from))
}

fn send(shared: &Shared, route: Route, packet: Packet) {
    let due_ms = shared.now_ms() + shared.draw(1..LATENCY_MS_MAX + 1);
    let mut network = lock(&shared.network);
    (due_ms, route).hash(&mut network.trace);
    network.queues.entry(route).or_default().push_back(Queued { due_ms, packet });
}

/// Delivers the packets that are due. Those for a closed socket are dropped.
pub(super) fn deliver(shared: &Arc<Shared>) {
    let closing = std::mem::take(&mut lock(&shared.network).closing);
    closing.into_values().for_each(|it| send(shared, it.route, Packet::Close(it)));
    // A stream that is dropped locks the network.
    let due = lock(&shared.network).take_due(shared.now_ms());
    for ((from, to), packet) in due {
        match packet {
            Packet::Datagram(bytes) => {
                if let Some(mailbox) = lock(&shared.network).mailboxes.get(&to) {
                    _ = mailbox.send((bytes, address_of(from)));
                }
            }
            Packet::Connect(requester) => {
                let listener = lock(&shared.network).listeners.get(&to).cloned();
                if let Some(listener) = listener.filter(|it| !it.is_closed()) {
                    let (outbound, inbound) = Stream::pair(shared, (from, to));
                    _ = listener.send(Box::new(inbound));
                    _ = requester.send(Box::new(outbound));
                }
            }
            Packet::Bytes(sending, _) if sending.is_broken.load(Relaxed) => {}
            Packet::Bytes(sending, bytes) => _ = sending.to_peer.send(bytes),
            Packet::Close(sending) => _ = sending.to_peer.send(Vec::new()),
        }
    }
}

fn address_of(machine: u16) -> SocketAddr {
    (Ipv4Addr::LOCALHOST, machine).into()
}

pub(super) fn listen(shared: &Shared, address: SocketAddr) -> io::Result<Box<dyn Listener>> {
    let (port, mut network) = (address.port(), lock(&shared.network));
    if network.listeners.get(&port).is_some_and(|it| !it.is_closed()) {
        return Err(io::ErrorKind::AddrInUse.into());
    }
    let (sender, accepted) = unbounded_channel();
    network.listeners.insert(port, sender);
    Ok(Box::new(Backlog { port, accepted }))
}

struct Backlog {
    port: u16,
    accepted: UnboundedReceiver<Box<dyn Socket>>,
}

impl Listener for Backlog {
    fn port(&self) -> u16 {
        self.port
    }

    fn accept(&mut self) -> Pending<'_, Box<dyn Socket>> {
        Box::pin(async { Ok(self.accepted.recv().await.expect("the network keeps the sender")) })
    }
}

pub(super) async fn connect(
    shared: &Shared,
    machine: u16,
    to: SocketAddr,
) -> io::Result<Box<dyn Socket>> {
    let (requester, connected) = oneshot::channel();
    send(shared, (machine, to.port()), Packet::Connect(requester));
    connected.await.map_err(|_| io::ErrorKind::ConnectionRefused.into())
}

/// One end of a TCP connection.
struct Stream {
    sending: Arc<Sending>,
    chunks: UnboundedReceiver<Vec<u8>>,
    /// The latest chunk, and how much of it was read.
    chunk: Vec<u8>,
    read_len: usize,
    has_ended: bool,
}

impl Stream {
    fn pair(shared: &Arc<Shared>, (from, to): Route) -> (Stream, Stream) {
        let ((to_first, first), (to_second, second)) = (unbounded_channel(), unbounded_channel());
        let end = |route, chunks, to_self: &UnboundedSender<_>, to_peer: &UnboundedSender<_>| {
            let sending = Arc::new(Sending {
                id: shared.draw(0..u64::MAX),
                shared: shared.clone(),
                route,
                to_peer: to_peer.clone(),
                to_self: to_self.clone(),
                unacknowledged_ms_max: u64::MAX.into(),
                is_broken: false.into(),
            });
            Stream { sending, chunks, chunk: Vec::new(), read_len: 0, has_ended: false }
        };
        let outbound = end((from, to), first, &to_first, &to_second);
        (outbound, end((to, from), second, &to_second, &to_first))
    }

    /// The bytes that are there to be read. None at the end of the stream.
    fn poll_unread(&mut self, context: &mut Context<'_>) -> Poll<&[u8]> {
        if self.read_len == self.chunk.len() && !self.has_ended {
            self.chunk = ready!(self.chunks.poll_recv(context)).unwrap_or_default();
            (self.read_len, self.has_ended) = (0, self.chunk.is_empty());
        }
        Poll::Ready(&self.chunk[self.read_len..])
    }
}

impl Sending {
    /// Breaks the connection if bytes that were due at that time have waited for too long.
    fn has_timed_out(&self, due_ms: u64, now_ms: u64) -> bool {
        let is_late = now_ms.saturating_sub(due_ms) > self.unacknowledged_ms_max.load(Relaxed);
        if is_late && !self.is_broken.swap(true, Relaxed) {
            _ = self.to_self.send(Vec::new());
        }
        is_late
    }

    fn close(self: &Arc<Self>) {
        lock(&self.shared.network).closing.insert(self.id, self.clone());
    }
}

impl Drop for Stream {
    fn drop(&mut self) {
        self.sending.close();
    }
}

impl fmt::Debug for Stream {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_tuple("Stream").field(&self.sending.route).finish()
    }
}

impl AsyncRead for Stream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let unread = ready!(self.poll_unread(context));
        let len = unread.len().min(buffer.remaining());
        buffer.put_slice(&unread[..len]);
        self.read_len += len;
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Stream {
    fn poll_write(
        self: Pin<&mut Self>,
        _: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let sending = &self.sending;
        if sending.is_broken.load(Relaxed) {
            return Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
        }
        if !bytes.is_empty() {
            send(&sending.shared, sending.route, Packet::Bytes(sending.clone(), bytes.to_vec()));
        }
        Poll::Ready(Ok(bytes.len()))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.sending.close();
        Poll::Ready(Ok(()))
    }
}

impl Socket for Stream {
    fn local_address(&self) -> io::Result<SocketAddr> {
        Ok(address_of(self.sending.route.0))
    }

    fn peer_address(&self) -> io::Result<SocketAddr> {
        Ok(address_of(self.sending.route.1))
    }

    fn peek_byte(&mut self) -> BoxFuture<'_, Option<u8>> {
        Box::pin(std::future::poll_fn(|context| {
            self.poll_unread(context).map(|unread| unread.first().copied())
        }))
    }

    fn set_unacknowledged_max(&self, time: Duration) -> io::Result<()> {
        self.sending.unacknowledged_ms_max.store(time.as_millis() as u64, Relaxed);
        Ok(())
    }

    fn closer(&self) -> io::Result<Box<dyn FnOnce() + Send>> {
        let sending = self.sending.clone();
        Ok(Box::new(move || {
            _ = sending.to_self.send(Vec::new());
            sending.close();
        }))
    }

    fn into_fd(self: Box<Self>) -> io::Result<OwnedFd> {
        Err(io::ErrorKind::Unsupported.into())
    }
}

pub(super) fn bind(shared: &Arc<Shared>, address: SocketAddr) -> Box<dyn Datagrams> {
    let (sender, received) = unbounded_channel();
    lock(&shared.network).mailboxes.insert(address.port(), sender);
    Box::new(Mailbox { shared: shared.clone(), port: address.port(), received: received.into() })
}

struct Mailbox {
    shared: Arc<Shared>,
    port: u16,
    received: tokio::sync::Mutex<UnboundedReceiver<(Vec<u8>, SocketAddr)>>,
}

impl Datagrams for Mailbox {
    fn receive<'a>(&'a self, buffer: &'a mut [u8]) -> Pending<'a, (usize, SocketAddr)> {
        Box::pin(async {
            let received = self.received.lock().await.recv().await;
            let (datagram, from) = received.expect("the network keeps the sender");
            buffer[..datagram.len()].copy_from_slice(&datagram);
            Ok((datagram.len(), from))
        })
    }

    fn send(&self, datagram: &[u8], to: SocketAddr) {
        send(&self.shared, (self.port, to.port()), Packet::Datagram(datagram.to_vec()));
    }
}
