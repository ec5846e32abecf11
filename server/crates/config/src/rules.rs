//! Validation across settings. Each rule returns an error message, or `None` if it is satisfied.

use std::net::IpAddr;

use velodrome_engine::Codec;

use super::{CertificateUser, ClientCertificates, CompressionChoice, Config, kept};

/// How long a node may take to acknowledge a health check. The check interval must be longer.
pub const HEALTH_REPLY_MS_MAX: u64 = 100;

/// What a line that was written for another server needs of the whole configuration, so that ignoring
/// it leaves nothing unprotected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Requirement {
    Password,
    TlsPort,
    ClientCertificates,
    ClusterTls,
    Announce,
    /// In a cluster, this is the error.
    Standalone(&'static str),
    /// No setting can meet it, and this is the error.
    Unsupported(&'static str),
}

impl Requirement {
    /// What to do, unless `config` meets it.
    pub(crate) fn violation(self, config: &Config) -> Option<&'static str> {
        let is_standalone = !config.is_clustered();
        let (is_met, advice) = match self {
            Self::Password => (
                config.requirepass.is_some() || config.acl_file.is_some(),
                "this asks for authentication, but there is no password: set requirepass, or define \
                 users in an aclfile",
            ),
            Self::TlsPort => (
                config.has_tls_port(),
                "this asks for TLS, but no port has it: set tls-port or http-tls-port, with \
                 tls-cert-file and tls-key-file, and set the plaintext ports to 0",
            ),
            Self::ClientCertificates => (
                config.requires_client_certificates(),
                "this asks for client certificates, but no port requires them: set tls-port or \
                 http-tls-port, and tls-ca-cert-file",
            ),
            Self::ClusterTls => (
                is_standalone || config.tls_cluster,
                "traffic between nodes would not be encrypted: set tls-cluster to yes",
            ),
            Self::Announce => (
                is_standalone || config.announce.is_some(),
                "clients would be given another address: set announce to HOST or HOST:PORT",
            ),
            Self::Standalone(advice) => (is_standalone, advice),
            Self::Unsupported(advice) => (false, advice),
        };
        (!is_met).then_some(advice)
    }
}

/// Binding a non-loopback address requires a password or `--insecure`.
pub fn exposed_without_password(
    bind: &[IpAddr],
    has_password: bool,
    insecure: bool,
) -> Option<String> {
    if has_password || insecure {
        return None;
    }
    let open = bind.iter().find(|address| !address.to_canonical().is_loopback())?;
    Some(format!(
        "bind: {open} is reachable from other hosts and there is no password: set requirepass, or \
         pass --insecure if the network is trusted"
    ))
}

/// A cluster node that is reachable from other hosts requires a cluster secret.
pub fn missing_cluster_secret(config: &Config) -> Option<String> {
    let open = config.bind.iter().find(|address| !address.to_canonical().is_loopback())?;
    (config.is_clustered() && config.cluster_secret.is_none()).then(|| {
        format!(
            "cluster-secret: {open} is reachable from other hosts, so the nodes need a shared \
             secret: generate one with `openssl rand -hex 32` and set it on every node with \
             VELODROME_CLUSTER_SECRET or --cluster-secret-file"
        )
    })
}

/// `peers` (bootstrap a cluster) and `join` (join an existing one) are mutually exclusive.
pub fn both_peers_and_join(config: &Config) -> Option<String> {
    (!config.peers.is_empty() && !config.join.is_empty()).then(|| {
        "peers and join are both set: use peers to bootstrap a new cluster, or join for an \
         existing one"
            .into()
    })
}

/// Peer addresses must be distinct, so nodes that share a host need explicit ports. Otherwise each
/// would mistake the others for itself and form a single-node cluster.
pub fn duplicate_peer(config: &Config) -> Option<String> {
    let peers = config.peer_addresses();
    let duplicate = (1..peers.len()).find(|&index| peers[..index].contains(&peers[index]))?;
    Some(format!(
        "peers: {} is listed twice: give each node's peer-port, such as \
         VELODROME_PEERS=localhost:7946,localhost:7947. The port in a URL is the HTTP port, and \
         distinguishes nodes only on this host",
        peers[duplicate]
    ))
}

/// The health check interval must exceed the time that each check waits for its acknowledgement.
pub fn health_interval_too_short(config: &Config) -> Option<String> {
    let interval_ms = config.health_check_interval_ms;
    (config.is_clustered() && interval_ms <= HEALTH_REPLY_MS_MAX).then(|| {
        format!(
            "health-check-interval: {interval_ms} is too short: the unit is milliseconds, and a \
             reply may take up to {HEALTH_REPLY_MS_MAX} ms. The default is 300; write 1s for one \
             second"
        )
    })
}

/// No two listeners may share a port.
pub fn duplicate_port(config: &Config) -> Option<String> {
    let ports = [
        ("resp-port", config.resp_port),
        ("memcached-port", config.memcached_port),
        ("http-port", config.http_port),
        ("tls-port", config.tls_port),
        ("memcached-tls-port", config.memcached_tls_port),
        ("http-tls-port", config.http_tls_port),
        ("sentinel-port", config.sentinel_port),
        ("sentinel-tls-port", config.sentinel_tls_port),
        ("peer-port", if config.is_clustered() { config.peer_port() } else { 0 }),
    ];
    let (other, name, port) = ports.iter().enumerate().find_map(|(index, &(name, port))| {
        let (other, _) = ports[..index].iter().find(|it| it.1 == port && port != 0)?;
        Some((*other, name, port))
    })?;
    let hint = match (other, name) {
        ("resp-port", "http-port") => {
            ". --port and PORT set the HTTP port; the port for Redis clients is --resp-port"
        }
        _ => "",
    };
    Some(format!("{other} and {name} are both {port}: expected different ports{hint}"))
}

/// At least one listener must be enabled.
pub fn no_listener(config: &Config) -> Option<String> {
    let plain = [config.resp_port, config.memcached_port, config.http_port];
    (plain == [0; 3] && !config.has_tls_port() && config.unix_socket.is_none())
        .then(|| "every port is 0 and unix-socket is not set: enable at least one".to_string())
}

/// A Sentinel sends its clients to a Redis port of the kind that they have used. This rule also makes
/// `sentinel-tls-port` require a certificate.
pub fn sentinel_without_redis_port(config: &Config) -> Option<String> {
    let (sentinel, redis) = if config.sentinel_port != 0 && config.client_port() == 0 {
        ("sentinel-port", "resp-port")
    } else if config.sentinel_tls_port != 0 && config.tls_port == 0 {
        ("sentinel-tls-port", "tls-port")
    } else {
        return None;
    };
    Some(format!("{sentinel}: its clients need a port for data too: set {redis}"))
}

/// TLS requires a certificate and its key; verifying peers or clients also requires CA
/// certificates.
pub fn missing_certificate(config: &Config) -> Option<String> {
    let files = &config.tls;
    let is_on = config.tls_cluster || config.has_tls_port();
    let has_none = files.certificate.is_none() && files.key.is_none();
    if (files.certificate.is_none() || files.key.is_none()) && (is_on || !has_none) {
        return Some(
            "TLS needs a certificate and its key: set tls-cert-file and tls-key-file".into(),
        );
    }
    let verifies_peers =
        config.tls_cluster || files.client_certificates() != ClientCertificates::No;
    (verifies_peers && files.ca_certificates.is_none()).then(|| {
        "tls-auth-clients and tls-cluster require CA certificates: set tls-ca-cert-file".into()
    })
}

/// A rule for client certificates protects nothing without a TLS port.
fn client_certificates_without_tls_port(config: &Config) -> Option<String> {
    let tls = &config.tls;
    let is_required =
        tls.auth_clients == Some(ClientCertificates::Yes) && tls.ca_certificates.is_some();
    let advice = Requirement::TlsPort.violation(config).filter(|_| is_required)?;
    Some(format!("tls-auth-clients: {advice}"))
}

/// Clients can be logged in by their certificates only if they are asked for them.
pub(crate) fn certificate_user_without_certificates(config: &Config) -> Option<String> {
    let asks = config.has_tls_port() && config.tls.client_certificates() != ClientCertificates::No;
    (config.tls.auth_clients_user != CertificateUser::Off && !asks).then(|| {
        "tls-auth-clients-user: no client is asked for a certificate: set tls-port and \
         tls-ca-cert-file, and tls-auth-clients to yes or optional"
            .into()
    })
}

/// The codec must support the configured compression level.
pub fn invalid_compression_level(config: &Config) -> Option<String> {
    let level = config.compression_level?;
    let levels = match config.compression {
        CompressionChoice::Zstd | CompressionChoice::Dictionary => Codec::ZSTD_LEVELS,
        CompressionChoice::Gzip => Codec::GZIP_LEVELS,
        CompressionChoice::None | CompressionChoice::Lz4 => return None,
    };
    let (name, min, max) = (config.compression.name(), levels.start(), levels.end());
    (!levels.contains(&level)).then(|| {
        format!("compression-level: {name} has no level {level}: expected {min} to {max} or auto")
    })
}

pub(crate) fn missing_colocated_database(config: &Config) -> Option<String> {
    kept::missing_database("colocate-databases", config.colocate_databases, config.databases)
}

/// The append-only log and snapshots require a data directory.
pub fn missing_data_dir(config: &Config) -> Option<String> {
    let name = if config.appendonly { "appendonly" } else { "save" };
    let is_missing = config.data_dir.is_none() && (config.appendonly || !config.save.0.is_empty());
    is_missing.then(|| format!("{name}: persistence needs a directory: set data-dir"))
}

/// One message for each rule that `config` violates.
pub fn violations(config: &Config) -> Vec<String> {
    // Whether the ACL file sets a password is checked when that file is loaded.
    let password = config.requirepass.is_some() || config.acl_file.is_some();
    let rules = [
        exposed_without_password(&config.bind, password, config.insecure),
        missing_cluster_secret(config),
        both_peers_and_join(config),
        duplicate_peer(config),
        health_interval_too_short(config),
        duplicate_port(config),
        no_listener(config),
        sentinel_without_redis_port(config),
        missing_certificate(config),
        client_certificates_without_tls_port(config),
        certificate_user_without_certificates(config),
        invalid_compression_level(config),
        kept::invalid_databases(config),
        crate::reserves::invalid_databases(config),
        (config.memcached_database >= config.databases)
            .then(|| "memcached-database: there is no such database: raise databases".into()),
        missing_colocated_database(config),
        kept::limit_above_max_memory(config),
        kept::limit_without_unit(config),
        missing_data_dir(config),
    ];
    rules.into_iter().flatten().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_loopback_is_allowed_without_a_password() {
        let cases = [
            ("127.0.0.1", false, false, true),
            ("127.9.9.9", false, false, true),
            ("::1", false, false, true),
            ("::ffff:127.0.0.1", false, false, true),
            ("0.0.0.0", false, false, false),
            ("::", false, false, false),
            ("10.0.0.1", false, false, false),
            ("10.0.0.1", true, false, true),
            ("10.0.0.1", false, true, true),
        ];
        for (address, password, insecure, allowed) in cases {
            let address: IpAddr = address.parse().unwrap();
            assert_eq!(
                exposed_without_password(&[address], password, insecure).is_none(),
                allowed,
                "{address}"
            );
        }
        let mixed = ["127.0.0.1".parse().unwrap(), "10.0.0.1".parse().unwrap()];
        assert!(exposed_without_password(&mixed, false, false).unwrap().contains("10.0.0.1"));
    }

    #[test]
    fn a_multi_host_cluster_requires_a_secret() {
        let bind = vec!["10.0.0.1".parse().unwrap()];
        let mut config = Config { bind, insecure: true, ..Config::default() };
        assert_eq!(violations(&config), Vec::<String>::new());
        config.peers =
            vec![super::super::Address { host: "a".into(), port: None, http_port: None }];
        let error = violations(&config).join("");
        assert!(error.contains("VELODROME_CLUSTER_SECRET"), "{error}");
        config.cluster_secret = Some("a secret of some length".into());
        assert_eq!(violations(&config), Vec::<String>::new());
        config.health_check_interval_ms = 1;
        assert!(violations(&config).join("").contains("milliseconds"));
        config.join = config.peers.clone();
        assert!(both_peers_and_join(&config).is_some());
    }

    #[test]
    fn duplicate_peers_are_rejected() {
        let violations = |peers: &str| {
            let peers = super::super::address::parse_peers(peers).unwrap();
            duplicate_peer(&Config { peers, ..Config::default() })
        };
        assert!(violations("http://a:3001,http://b:3001,a:7947").is_none());
        for peers in ["http://a:3001,http://b:3001,http://a:3002", "a,a:7946"] {
            assert!(
                violations(peers).unwrap().contains("peers: a:7946 is listed twice"),
                "{peers}"
            );
        }
    }

    #[test]
    fn the_compression_level_must_suit_the_codec() {
        use CompressionChoice::{Gzip, Lz4, Zstd};
        for (compression, level, valid) in [
            (Gzip, Some(9), true),
            (Gzip, Some(10), false),
            (Zstd, Some(19), true),
            (Zstd, Some(20), false),
            (Zstd, None, true),
            (Lz4, Some(30), true),
        ] {
            let config = Config { compression, compression_level: level, ..Config::default() };
            let violations = violations(&config).join("");
            assert_eq!(violations.is_empty(), valid, "{compression:?} {level:?} {violations}");
            assert!(valid || violations.contains("expected 1 to"), "{violations}");
        }
    }

    #[test]
    fn ports_must_differ_and_one_listener_must_be_enabled() {
        let mut config = Config::default();
        assert_eq!(violations(&config), Vec::<String>::new());
        config.http_port = config.resp_port;
        assert!(duplicate_port(&config).unwrap().contains("resp-port and http-port are both 6379"));
        config.resp_port = 0;
        config.memcached_port = 0;
        config.http_port = 0;
        assert!(duplicate_port(&config).is_none());
        assert!(no_listener(&config).is_some());
        config.unix_socket = Some("/run/velodrome.sock".into());
        assert!(no_listener(&config).is_none());
    }
}
