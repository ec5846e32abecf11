//! The addresses on which clients reach the node.

use std::fs::{self, Permissions};
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::os::fd::OwnedFd;
use std::os::unix::fs::PermissionsExt;
use std::time::Duration;

use velodrome_config::{Config, rules};
use velodrome_net::{BindError, bind_tcp, bind_unix};

use crate::limits::{ADDRESS_RETRY_MS, ADDRESS_WAIT_MS_MAX, LISTEN_BACKLOG, PORTS_TRIED_MAX};
use crate::mail::batch::Scope;
use crate::mail::listener_kind::{ListenerKind, Service};

pub(crate) struct Listener {
    pub(crate) name: String,
    pub(crate) socket: OwnedFd,
    pub(crate) kind: ListenerKind,
}

/// Everything that clients connect to.
pub(crate) struct Listeners {
    /// Indexed by shard. Shard 0 accepts connections for all, except on the per-core ports.
    pub(crate) shards: Vec<Vec<Listener>>,
    /// The sockets for HTTP, and which of them are for TLS.
    pub(crate) http: Vec<(OwnedFd, bool)>,
}

/// Binds all configured addresses, or none. If a port is in use and `may_change_port` allows it for that
/// setting, the next free port is used and written to `config`.
pub(crate) fn bind(
    config: &mut Config,
    may_change_port: &dyn Fn(&str) -> bool,
    shards: usize,
) -> Result<Listeners, String> {
    let fixed =
        [config.resp_port, config.tls_port, config.memcached_port, config.memcached_tls_port];
    if fixed.iter().all(|port| *port == 0) && config.unix_socket.is_none() {
        return Err(
            "nothing to listen on: give --resp-port, --tls-port or --memcached-port a port, or \
                    --unix-socket a path"
                .into(),
        );
    }
    let redis = Service::Redis(Scope::Cluster);
    let cluster = Service::Redis(Scope::Node);
    let memcached = Service::Memcached;
    let mut retry_ms = ADDRESS_WAIT_MS_MAX;
    let mut bind_movable = |config: &mut Config, setting: &str, port: PortOf, ports: Ports<'_>| {
        bind_with_fallback(config, setting, port, may_change_port(setting), &mut retry_ms, ports)
    };
    // Cluster-aware clients may share the ordinary RESP port.
    let has_cluster_port =
        |config: &Config| config.is_clustered() && config.cluster_port() != config.resp_port;
    let mut listeners = bind_movable(config, "resp-port", |it| &mut it.resp_port, &|config| {
        let mut ports = vec![Port::plain(config.resp_port, "--resp-port", redis)];
        if has_cluster_port(config) && config.cluster_client_port.is_none() {
            ports.push(Port::plain(config.cluster_port(), "--resp-port plus 10000", cluster));
        }
        ports
    })?;
    listeners.extend(bind_movable(
        config,
        "memcached-port",
        |it| &mut it.memcached_port,
        &|config| vec![Port::plain(config.memcached_port, "--memcached-port", memcached)],
    )?);
    // HTTP connections are not served by a shard.
    let mut http = bind_movable(config, "http-port", |it| &mut it.http_port, &|config| {
        vec![Port::plain(config.http_port, "--http-port", redis)]
    })?;
    http.extend(listen(config, &[Port::tls(config.http_tls_port, "--http-tls-port", redis)])?);
    let http = http.into_iter().map(|it| (it.socket, it.kind.is_encrypted)).collect();
    let mut others = vec![
        Port::tls(config.tls_port, "--tls-port", redis),
        Port::tls(config.memcached_tls_port, "--memcached-tls-port", memcached),
        Port::plain(config.sentinel_port, "--sentinel-port", Service::Sentinel),
        Port::tls(config.sentinel_tls_port, "--sentinel-tls-port", Service::Sentinel),
    ];
    if has_cluster_port(config) && config.cluster_client_port.is_some() {
        others.push(Port::plain(config.cluster_port(), "--cluster-port", cluster));
    }
    if config.is_clustered() && config.cluster_tls_port() != config.tls_port {
        others.push(Port::tls(config.cluster_tls_port(), "--tls-port plus 10000", cluster));
    }
    listeners.extend(listen(config, &others)?);
    if let Some(path) = &config.unix_socket {
        let socket = bind_unix(path, LISTEN_BACKLOG, "--unix-socket");
        let socket = socket.map_err(|error| error.to_string())?;
        fs::set_permissions(path, Permissions::from_mode(config.unix_socket_mode))
            .map_err(|error| format!("--unix-socket-mode: {}: {error}", path.display()))?;
        let kind = ListenerKind { service: redis, is_encrypted: false };
        listeners.push(Listener { name: path.display().to_string(), socket, kind });
    }
    let mut all = vec![listeners];
    all.resize_with(shards, Vec::new);
    for (port, shard_listeners) in config.core_ports(shards).into_iter().zip(&mut all) {
        let port = Port::plain(port, "--core-ports", Service::Redis(Scope::Core));
        shard_listeners.extend(listen(config, &[port])?);
    }
    Ok(Listeners { shards: all, http })
}

/// A port to listen on.
#[derive(Clone, Copy)]
struct Port {
    number: u16,
    /// The flag that sets it, for error messages.
    flag: &'static str,
    kind: ListenerKind,
}

impl Port {
    fn plain(number: u16, flag: &'static str, service: Service) -> Self {
        Self { number, flag, kind: ListenerKind { service, is_encrypted: false } }
    }

    fn tls(number: u16, flag: &'static str, service: Service) -> Self {
        Self { number, flag, kind: ListenerKind { service, is_encrypted: true } }
    }
}

/// Selects a port setting that has a default.
type PortOf = fn(&mut Config) -> &mut u16;
/// Computes the ports to bind from the current configuration.
type Ports<'a> = &'a dyn Fn(&Config) -> Vec<Port>;

/// Binds a set of ports, incrementing one setting while they are in use. Only the first conflict is
/// retried.
fn bind_with_fallback(
    config: &mut Config,
    setting: &str,
    port_of: PortOf,
    may_change_port: bool,
    retry_ms: &mut u64,
    ports: Ports<'_>,
) -> Result<Vec<Listener>, String> {
    let configured_port = *port_of(config);
    for _ in 0..PORTS_TRIED_MAX {
        let bound = listen_within(config, &ports(config), *retry_ms);
        let port = port_of(config);
        if !may_change_port || !matches!(bound, Err(BindError::AddressInUse(_))) {
            if *port != configured_port {
                tracing::warn!("port {configured_port} is in use: --{setting} is {port} instead");
            }
            return bound.map_err(|error| error.to_string());
        }
        *retry_ms = 0;
        *port += 1;
        while rules::duplicate_port(config).is_some() {
            *port_of(config) += 1;
        }
    }
    Err(format!(
        "the {PORTS_TRIED_MAX} ports starting at {configured_port} are in use: choose one with --{setting}"
    ))
}

fn listen(config: &Config, ports: &[Port]) -> Result<Vec<Listener>, String> {
    listen_within(config, ports, ADDRESS_WAIT_MS_MAX).map_err(|error| error.to_string())
}

/// Binds ports on all addresses, except for those that are 0.
fn listen_within(
    config: &Config,
    ports: &[Port],
    retry_ms: u64,
) -> Result<Vec<Listener>, BindError> {
    let mut listeners = Vec::new();
    for &Port { number: port, flag, kind } in ports.iter().filter(|port| port.number != 0) {
        for address in config.addresses_of(port) {
            let address = SocketAddr::new(address, port);
            let socket = bind_with_retry(address, flag, retry_ms)?;
            listeners.push(Listener { name: address.to_string(), socket, kind });
        }
    }
    Ok(listeners)
}

/// Binds an address, and retries briefly because a node that was just killed may still occupy it.
fn bind_with_retry(address: SocketAddr, flag: &str, retry_ms: u64) -> Result<OwnedFd, BindError> {
    for _ in 0..retry_ms / ADDRESS_RETRY_MS {
        match bind_tcp(address, LISTEN_BACKLOG, flag) {
            Err(BindError::AddressInUse(_)) => {
                std::thread::sleep(Duration::from_millis(ADDRESS_RETRY_MS));
            }
            bound => return bound,
        }
    }
    bind_tcp(address, LISTEN_BACKLOG, flag)
}

/// Drops `::`, `::1` and the like if this host lacks that address family, as long as other
/// addresses remain.
pub(crate) fn drop_unavailable(bind: &mut Vec<IpAddr>) {
    let is_available = |ip: &IpAddr| {
        !(ip.is_unspecified() || ip.is_loopback()) || UdpSocket::bind((*ip, 0)).is_ok()
    };
    let (available, missing): (Vec<IpAddr>, Vec<IpAddr>) =
        bind.iter().partition(|ip| is_available(ip));
    if !missing.is_empty() && !available.is_empty() {
        tracing::warn!(
            "{missing:?} is not available on this host: listening only on {available:?}"
        );
        *bind = available;
    }
}

/// Formats the addresses for the server log.
pub(crate) fn describe(config: &Config) -> String {
    let ports = [
        ("", config.resp_port, ""),
        ("rediss://", config.tls_port, ""),
        ("memcached://", config.memcached_port, ""),
        ("memcached+tls://", config.memcached_tls_port, ""),
        ("redis+sentinel://", config.sentinel_port, ""),
        ("rediss+sentinel://", config.sentinel_tls_port, ""),
        ("http://", config.http_port, "/"),
        ("https://", config.http_tls_port, "/"),
    ];
    let tcp = ports.iter().filter(|(_, port, _)| *port != 0).flat_map(|(scheme, port, end)| {
        let addresses = config.addresses_of(*port).into_iter().map(|ip| SocketAddr::new(ip, *port));
        addresses.map(move |address| format!("{scheme}{address}{end}"))
    });
    let unix = config.unix_socket.iter().map(|path| path.display().to_string());
    tcp.chain(unix).collect::<Vec<_>>().join(", ")
}
