//! The ports that are open by default, where nobody has asked for them.
//!
//! An operator who comes from Redis or memcached protects that server's port, with a firewall, the
//! permissions of a Unix socket or client certificates. Our other ports serve the same keys, so unless
//! a setting names them, they are closed or stay on loopback.

use std::net::{IpAddr, Ipv4Addr};

use super::Config;
use super::args::Arguments;
use super::error::Origin;
use super::load::{Loaded, Server};
use super::settings;

/// The ports that are enabled by default.
const DEFAULT_PORTS: [&str; 3] = ["resp-port", "memcached-port", "http-port"];

/// The ports that listen only on loopback, because no setting names them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LoopbackPorts {
    /// `resp-port`, and the cluster port that is derived from it.
    pub resp: bool,
    /// `memcached-port`.
    pub memcached: bool,
    /// `http-port`.
    pub http: bool,
}

/// Restricts the ports that are still at their defaults once all sources are applied.
pub(crate) fn restrict_unnamed(loaded: &mut Loaded, arguments: &Arguments) {
    let closed_by = port_zero(loaded, arguments.has_port_zero);
    let server = loaded.replaces.or(arguments.has_memcached_address.then_some(Server::Memcached));
    let config = &loaded.config;
    let is_mutual = config.requires_client_certificates();
    let has_plain_resp = config.resp_port != 0;
    let has_protected_resp = config.unix_socket.is_some() || config.tls_port != 0;
    let is_exposed = config.bind != loopback_of(&config.bind);
    let is_unasked = |name| match server {
        _ if is_mutual && !has_plain_resp => true,
        Some(Server::Redis) => name != "resp-port",
        Some(Server::Memcached) => name != "memcached-port",
        None => false,
    };
    let mut on_loopback = [false; 3];
    for (name, is_on_loopback) in DEFAULT_PORTS.into_iter().zip(&mut on_loopback) {
        if loaded.origins[name] != Origin::Default {
            continue;
        }
        let mut close = |origin, cause| {
            loaded.apply(settings::named(name), "0", origin);
            let notice =
                format!("{name} is disabled because {cause}: set it explicitly to enable it");
            loaded.notices.push(notice);
        };
        if let Some(origin) = &closed_by {
            close(origin.clone(), "port 0 disables TCP");
        } else if is_unasked(name) && is_mutual && name != "http-port" {
            // HTTP stays for health checks, without keys.
            close(Origin::Default, "it would bypass client certificates");
        } else if is_unasked(name) {
            *is_on_loopback = true;
            if is_exposed {
                let notice = format!("{name} is on loopback only: set it explicitly to use bind");
                loaded.notices.push(notice);
            }
        } else if loaded.replaces.is_some() {
            // Its clients expect it, so unlike our defaults it must not move aside if it is in use.
            loaded.origins.insert(name, Origin::DefaultOf(loaded.file.clone()));
        }
    }
    let [resp, memcached, http] = on_loopback;
    let config = &mut loaded.config;
    config.loopback_ports = LoopbackPorts { resp, memcached, http };
    if is_mutual && config.resp_port == 0 && config.port_per_core && config.core_port.is_none() {
        let problem = "port-per-core: its ports have no TLS, and would bypass client certificates: \
                       remove it, or name them with core-ports";
        loaded.problems.push(problem.into());
    }
    let is_memcached_unnamed =
        matches!(loaded.origins["memcached-port"], Origin::Default | Origin::DefaultOf(_));
    if config.memcached_user.is_some()
        && is_exposed
        && config.memcached_port != 0
        && !memcached
        && is_memcached_unnamed
    {
        let problem = "memcached-user: other hosts could use the memcached port without a password: set \
                       memcached-port explicitly if that is intended";
        loaded.problems.push(problem.into());
    }
    let has_probes_only = config.http_port != 0 && config.http_port_serves_only_probes();
    if has_probes_only {
        let notice = "http-port serves only health checks and metrics: the API needs http-tls-port";
        loaded.notices.push(notice.into());
    }
    let http_port = if has_probes_only { 0 } else { config.http_port };
    for (name, port) in [("memcached-port", config.memcached_port), ("http-port", http_port)] {
        let is_unnamed = port != 0 && loaded.origins[name] == Origin::Default;
        if is_unnamed && !has_plain_resp && has_protected_resp {
            let warning = format!("resp-port is 0, but {name} is open: disable it with --{name} 0");
            loaded.warnings.push(warning);
        }
    }
}

/// The origin of a `port 0` that disables TCP, as in Redis and memcached. Our own `--resp-port 0`
/// disables only that port, and `--port 0` only HTTP, unless a Unix socket or a TLS port is configured.
fn port_zero(loaded: &Loaded, has_flag: bool) -> Option<Origin> {
    let Config { resp_port, tls_port, memcached_tls_port, ref unix_socket, .. } = loaded.config;
    let has_socket_or_tls = unix_socket.is_some() || tls_port != 0 || memcached_tls_port != 0;
    let flag = || Some(Origin::Flag("port".into()));
    match &loaded.origins["resp-port"] {
        file @ Origin::File { key, .. } if key == "port" && resp_port == 0 => Some(file.clone()),
        Origin::Default if has_flag && has_socket_or_tls => flag(),
        Origin::Flag(_) if has_flag && resp_port == 0 => flag(),
        _ => None,
    }
}

/// The loopback addresses in `bind`, with 127.0.0.1 in place of any others. A container that can bind
/// `::` may well lack `::1`.
pub(crate) fn loopback_of(bind: &[IpAddr]) -> Vec<IpAddr> {
    let mut addresses = Vec::new();
    for &ip in bind {
        let ip = if ip.to_canonical().is_loopback() { ip } else { Ipv4Addr::LOCALHOST.into() };
        if !addresses.contains(&ip) {
            addresses.push(ip);
        }
    }
    addresses
}

/// Why CONFIG SET cannot require client certificates: ports are restricted only at the start.
pub(crate) fn bypass_until_restart(before: &Config, next: &Config) -> Option<&'static str> {
    let LoopbackPorts { resp, memcached, .. } = next.loopback_ports;
    let has_bypass = resp
        || next.memcached_port != 0 && (memcached || next.resp_port == 0)
        || next.http_port != 0
            && next.http_port_serves_only_probes() != before.http_port_serves_only_probes();
    (has_bypass && next.requires_client_certificates() && !before.requires_client_certificates())
        .then_some(
            "plaintext ports would still serve keys without a certificate: restart the node with \
             this setting",
        )
}
