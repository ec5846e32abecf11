//! The HTTP listener: accepts connections, terminates TLS, and enforces connection limits and timeouts.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::OwnedFd;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use axum::Router;
use axum::http::header::CONNECTION;
use axum::middleware::from_fn_with_state;
use futures_util::future::OptionFuture;
use hyper::body::{Body, Incoming};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use socket2::SockRef;
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Handle;
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;
use tokio_util::either::Either;
use tokio_util::task::TaskTracker;
use tower::ServiceExt;

use crate::body::{BodyPermit, SMALL_BODY_BYTES_MAX};
use crate::pool::IDLE_TIMEOUT;
use crate::problem::Problem;
use crate::{AppState, guard, router, stopped};

/// Connections beyond `--maxclients` that are being told so. Further ones are closed at once.
const REFUSALS_MAX: usize = 32;
/// The next thread gets connections once those before it have this many more. Fewer threads share more pipelines.
const CONNECTIONS_PER_STEP: usize = 16;
/// Timeout for reading request headers, which is also the idle timeout.
const HEADER_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a client may leave a response unread.
const SEND_TIMEOUT: Duration = Duration::from_secs(30);
const HEADERS_MAX: usize = 100;
const HEAD_BYTES_MAX: usize = 64 << 10;
/// Backoff after a failed accept, usually caused by running out of file descriptors.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);
/// How long in-flight requests may take to finish at shutdown.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);

/// A request's client.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Peer {
    pub(crate) address: IpAddr,
    pub(crate) is_encrypted: bool,
}

/// An HTTP thread, as the listener sees it.
pub(crate) struct Thread {
    pub(crate) app: AppState,
    pub(crate) runtime: Handle,
    /// Built for the thread's first connection.
    router: OnceLock<Router>,
    connections: TaskTracker,
}

impl Thread {
    pub(crate) fn new(app: AppState, runtime: Handle) -> Self {
        Self { app, runtime, router: OnceLock::new(), connections: TaskTracker::new() }
    }

    /// Runs until the node stops, and then drains in-flight requests.
    pub(crate) async fn run(&self) {
        while timeout(IDLE_TIMEOUT, stopped(self.app.stop.clone())).await.is_err() {
            self.app.gateway.pool().close_idle();
        }
        self.connections.close();
        if timeout(DRAIN_TIMEOUT, self.connections.wait()).await.is_err() {
            tracing::info!("HTTP requests were still in flight at shutdown");
        }
    }
}

/// Makes the first thread accept a socket's connections for all, until the node stops.
pub(crate) fn listen(
    threads: &[Arc<Thread>],
    socket: OwnedFd,
    is_encrypted: bool,
) -> io::Result<()> {
    let Thread { app, runtime, .. } = &*threads[0];
    let (socket, _context) = (std::net::TcpListener::from(socket), runtime.enter());
    socket.set_nonblocking(true)?;
    let accepting = accept(threads.to_vec(), TcpListener::from_std(socket)?, is_encrypted);
    let stopped = stopped(app.stop.clone());
    runtime.spawn(async {
        tokio::select! {
            () = accepting => {}
            () = stopped => {}
        }
    });
    Ok(())
}

async fn accept(threads: Vec<Arc<Thread>>, socket: TcpListener, is_encrypted: bool) {
    let first = &threads[0];
    let refusal = Router::new().fallback(async || {
        let problem = Problem::unavailable("Too many HTTP connections: raise --maxclients");
        ([(CONNECTION, "close")], problem)
    });
    let refusal = refusal.layer(from_fn_with_state(first.app.clone(), guard::wrap_request));
    loop {
        let (stream, address) = match socket.accept().await {
            Ok(accepted) => accepted,
            Err(error) => {
                tracing::warn!(%error, "cannot accept an HTTP connection; retrying");
                tokio::time::sleep(ACCEPT_BACKOFF).await;
                continue;
            }
        };
        let load = |it: &&Arc<Thread>| it.connections.len() / CONNECTIONS_PER_STEP;
        let thread = threads.iter().min_by_key(load).unwrap_or(first);
        let count: usize = threads.iter().map(|it| it.connections.len()).sum();
        let router = match count.checked_sub(first.app.backend.config().maxclients) {
            None => thread.router.get_or_init(|| router(&thread.app)),
            Some(..REFUSALS_MAX) => &refusal,
            Some(_) => continue,
        };
        let server = Server { app: thread.app.clone(), router: router.clone(), is_encrypted };
        // A socket belongs to the runtime that has registered it.
        let stream = match Arc::ptr_eq(thread, first) {
            true => Ok(stream),
            false => stream.into_std().and_then(|stream| {
                let _context = thread.runtime.enter();
                TcpStream::from_std(stream)
            }),
        };
        match stream {
            Ok(stream) => {
                drop(thread.connections.spawn_on(server.serve(stream, address), &thread.runtime))
            }
            Err(error) => tracing::warn!(%error, "cannot serve an HTTP connection"),
        }
    }
}

/// Serves one connection.
struct Server {
    app: AppState,
    router: Router,
    is_encrypted: bool,
}

/// A plain TCP or TLS stream.
type Stream = Either<TcpStream, TlsStream<TcpStream>>;

impl Server {
    async fn serve(self, stream: TcpStream, address: SocketAddr) {
        let ends = [address, stream.local_addr().unwrap_or(address)];
        let stream = match self.encrypt(stream).await {
            Ok(stream) => stream,
            Err(error) => {
                return tracing::debug!(%error, %address, "TLS handshake failed on the HTTPS port");
            }
        };
        let Self { app, router, is_encrypted } = &self;
        let certificate = match &stream {
            Either::Left(_) => None,
            Either::Right(stream) => stream.get_ref().1.peer_certificates().and_then(<[_]>::first),
        };
        let client = match app.backend.certificates().user_names(certificate.map(|it| &**it)) {
            Ok(names) => app.backend.http_clients().add(ends, names, app.clock.now_ms()),
            Err(error) => return tracing::warn!(%address, "{error}"),
        };
        let peer = Peer { address: address.ip().to_canonical(), is_encrypted: *is_encrypted };
        let service = service_fn(move |mut request: hyper::Request<Incoming>| {
            request.extensions_mut().insert(peer);
            request.extensions_mut().insert(client.clone());
            let len_max = request.body().size_hint().upper();
            let may_be_large = len_max.is_none_or(|len| len > SMALL_BODY_BYTES_MAX as u64);
            async move {
                let permit = may_be_large.then(|| BodyPermit::acquire(&app.bodies));
                let permit = OptionFuture::from(permit).await;
                if let Some(permit) = &permit {
                    request.extensions_mut().insert(permit.clone());
                }
                router.clone().oneshot(request).await
            }
        });
        let mut http = http1::Builder::new();
        http.timer(TokioTimer::new())
            .header_read_timeout(HEADER_TIMEOUT)
            .max_headers(HEADERS_MAX)
            .max_buf_size(HEAD_BYTES_MAX);
        let mut connection = std::pin::pin!(http.serve_connection(TokioIo::new(stream), service));
        let result = tokio::select! {
            result = &mut connection => result,
            () = stopped(app.stop.clone()) => {
                connection.as_mut().graceful_shutdown();
                connection.await
            }
        };
        app.backend.http_clients().remove(ends);
        if let Err(error) = result {
            tracing::debug!(%error, %address, "an HTTP connection failed");
        }
    }

    async fn encrypt(&self, stream: TcpStream) -> io::Result<Stream> {
        // These socket options are best effort.
        let _ = stream.set_nodelay(true);
        let _ = SockRef::from(&stream).set_tcp_user_timeout(Some(SEND_TIMEOUT));
        if !self.is_encrypted {
            return Ok(Either::Left(stream));
        }
        let config = self.app.backend.certificates().identity().map_err(io::Error::other)?.http;
        let accepted = timeout(HEADER_TIMEOUT, TlsAcceptor::from(config).accept(stream)).await?;
        accepted.map(Either::Right)
    }
}
