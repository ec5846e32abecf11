//! The HTTP listener: accepts connections, terminates TLS, and enforces connection limits and timeouts.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::OwnedFd;
use std::sync::Arc;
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
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;
use tokio_util::either::Either;
use tokio_util::task::TaskTracker;
use tower::ServiceExt;

use crate::problem::Problem;
use crate::{AppState, guard, stopped};

/// Requests that may hold a body in memory. Further ones wait before theirs is read.
const BODIES_MAX: usize = 1024;
/// Connections beyond `--maxclients` that are being told so. Further ones are closed at once.
const REFUSALS_MAX: usize = 32;
/// Timeout for reading request headers, which is also the idle timeout.
const HEADER_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a client may leave a response unread.
const SEND_TIMEOUT: Duration = Duration::from_secs(30);
const HEADERS_MAX: usize = 100;
const HEAD_BYTES_MAX: usize = 64 << 10;
/// Backoff after a failed accept, usually caused by running out of file descriptors.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);
/// How long in-flight requests may take to finish at shutdown.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(3);

/// A request's client.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Peer {
    pub(crate) address: IpAddr,
    pub(crate) is_encrypted: bool,
}

/// The user names in the certificate of a request's client, if there are any.
#[derive(Clone, Debug)]
pub(crate) struct CertificateNames(pub(crate) Arc<[String]>);

/// Serves these sockets, each paired with whether it uses TLS, until the node stops. Then drains
/// in-flight requests.
pub(crate) async fn serve(
    app: &AppState,
    sockets: Vec<(OwnedFd, bool)>,
    router: Router,
) -> io::Result<()> {
    let (connections, bodies) = (TaskTracker::new(), Arc::new(Semaphore::new(BODIES_MAX)));
    let mut accepting = JoinSet::new();
    for (socket, is_encrypted) in sockets {
        let socket = std::net::TcpListener::from(socket);
        socket.set_nonblocking(true)?;
        let socket = TcpListener::from_std(socket)?;
        let server = Server {
            app: app.clone(),
            router: router.clone(),
            bodies: bodies.clone(),
            is_encrypted,
        };
        accepting.spawn(server.accept(socket, connections.clone()));
    }
    stopped(app.stop.clone()).await;
    accepting.shutdown().await;
    connections.close();
    if timeout(DRAIN_TIMEOUT, connections.wait()).await.is_err() {
        tracing::info!("HTTP requests were still in flight at shutdown");
    }
    Ok(())
}

/// Serves the connections of one listening socket.
#[derive(Clone)]
struct Server {
    app: AppState,
    router: Router,
    bodies: Arc<Semaphore>,
    is_encrypted: bool,
}

/// A plain TCP or TLS stream.
type Stream = Either<TcpStream, TlsStream<TcpStream>>;

impl Server {
    async fn accept(self, socket: TcpListener, connections: TaskTracker) {
        let refusal = Router::new().fallback(async || {
            let problem = Problem::unavailable("Too many HTTP connections: raise --maxclients");
            ([(CONNECTION, "close")], problem)
        });
        let refusal = refusal.layer(from_fn_with_state(self.app.clone(), guard::wrap_request));
        loop {
            match socket.accept().await {
                Ok((stream, address)) => {
                    let router =
                        match connections.len().checked_sub(self.app.backend.config().maxclients) {
                            None => self.router.clone(),
                            Some(..REFUSALS_MAX) => refusal.clone(),
                            Some(_) => continue,
                        };
                    connections.spawn(Self { router, ..self.clone() }.serve(stream, address));
                }
                Err(error) => {
                    tracing::warn!(%error, "cannot accept an HTTP connection; retrying");
                    tokio::time::sleep(ACCEPT_BACKOFF).await;
                }
            }
        }
    }

    /// Serves the requests on one connection.
    async fn serve(self, stream: TcpStream, address: SocketAddr) {
        let stream = match self.encrypt(stream).await {
            Ok(stream) => stream,
            Err(error) => {
                return tracing::debug!(%error, %address, "TLS handshake failed on the HTTPS port");
            }
        };
        let Self { app, router, bodies, is_encrypted } = self;
        let certificate = match &stream {
            Either::Left(_) => None,
            Either::Right(stream) => stream.get_ref().1.peer_certificates().and_then(<[_]>::first),
        };
        let names = match app.backend.certificates().user_names(certificate.map(|it| &**it)) {
            Ok(names) => CertificateNames(names.into()),
            Err(error) => return tracing::warn!(%address, "{error}"),
        };
        let peer = Peer { address: address.ip().to_canonical(), is_encrypted };
        let service = service_fn(move |mut request: hyper::Request<Incoming>| {
            request.extensions_mut().insert(peer);
            request.extensions_mut().insert(names.clone());
            let (router, bodies) =
                (router.clone(), (!request.body().is_end_stream()).then(|| bodies.clone()));
            async move {
                let _permit = OptionFuture::from(bodies.map(Semaphore::acquire_owned)).await;
                router.oneshot(request).await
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
