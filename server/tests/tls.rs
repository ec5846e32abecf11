//! Tests TLS for clients, the command-line tools and cluster links: authentication and certificate
//! rotation.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::SystemTime;

use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair};
use redis::{ClientTlsConfig, Connection, TlsCertificates};
use rustix::process::Signal;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};
use tempfile::TempDir;
use velodrome_launcher::{
    DEADLINE, LocalCluster, Node, Shape, binary, eventually, free_port, on_every_topology, say,
};

/// A certificate authority, and a directory with its certificate (`ca.pem`) and those that it has
/// signed.
struct Authority {
    folder: TempDir,
    issuer: Issuer<'static, KeyPair>,
    pem: String,
}

impl Authority {
    /// Also signs a certificate `node` for this machine.
    fn new() -> Self {
        let mut params = CertificateParams::new(Vec::new()).unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let key = KeyPair::generate().unwrap();
        let pem = params.self_signed(&key).unwrap().pem();
        let folder = tempfile::tempdir().unwrap();
        std::fs::write(folder.path().join("ca.pem"), &pem).unwrap();
        let authority = Self { folder, issuer: Issuer::new(params, key), pem };
        authority.sign("node");
        authority
    }

    /// Writes `NAME.pem` and `NAME.key`, and returns the certificate.
    fn sign(&self, name: &str) -> CertificateDer<'static> {
        let names = ["localhost".to_owned(), "127.0.0.1".to_owned()];
        let key = KeyPair::generate().unwrap();
        let params = CertificateParams::new(names).unwrap();
        let certificate = params.signed_by(&key, &self.issuer).unwrap();
        std::fs::write(self.path(&format!("{name}.key")), key.serialize_pem()).unwrap();
        std::fs::write(self.path(&format!("{name}.pem")), certificate.pem()).unwrap();
        certificate.der().clone()
    }

    /// Replaces a certificate's files in place, keeping their mtime. Returns the certificate and
    /// that mtime.
    fn sign_as_if_unchanged(&self, name: &str) -> (CertificateDer<'static>, SystemTime) {
        let time = self.modified(name);
        let certificate = self.sign(name);
        for kind in ["pem", "key"] {
            let file =
                std::fs::File::options().append(true).open(self.path(&format!("{name}.{kind}")));
            file.unwrap().set_modified(time).unwrap();
        }
        (certificate, time)
    }

    fn modified(&self, name: &str) -> SystemTime {
        std::fs::metadata(self.path(&format!("{name}.pem"))).unwrap().modified().unwrap()
    }

    fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    /// The flags for a node that uses the certificate `node`.
    fn flags(&self) -> Vec<String> {
        let path = |name: &str| self.path(name).display().to_string();
        ["--tls-cert-file".into(), path("node.pem"), "--tls-key-file".into(), path("node.key")]
            .into()
    }

    /// Starts a node with a TLS port and additional flags.
    fn start(&self, shape: Shape, more: &[&str]) -> (Node, u16) {
        let port = free_port();
        let flags = [self.flags(), vec!["--tls-port".into(), port.to_string()]].concat();
        let flags =
            flags.iter().map(String::as_str).chain(more.iter().copied()).collect::<Vec<_>>();
        (Node::start(shape, &flags), port)
    }

    /// A redis-rs client that presents the certificate `client_cert`, if given.
    fn client(&self, port: u16, own: Option<&str>) -> redis::Client {
        let read = |name: String| std::fs::read(self.path(&name)).unwrap();
        let client_tls = own.map(|own| ClientTlsConfig {
            client_cert: read(format!("{own}.pem")),
            client_key: read(format!("{own}.key")),
        });
        let certificates = TlsCertificates { client_tls, root_cert: Some(self.pem.clone().into()) };
        redis::Client::build_with_tls(format!("rediss://localhost:{port}/"), certificates).unwrap()
    }

    fn connect(&self, port: u16) -> Connection {
        let connection = self.client(port, None).get_connection_with_timeout(DEADLINE).unwrap();
        connection.set_read_timeout(Some(DEADLINE)).unwrap();
        connection
    }

    /// A raw TLS connection.
    #[expect(deprecated, reason = "ring has no post-quantum algorithms")]
    fn stream(&self, port: u16) -> StreamOwned<ClientConnection, TcpStream> {
        let mut roots = RootCertStore::empty();
        roots.add(CertificateDer::from_pem_slice(self.pem.as_bytes()).unwrap()).unwrap();
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let config = ClientConfig::builder_with_provider(provider);
        let config = config.with_safe_default_protocol_versions().unwrap();
        let config = Arc::new(config.with_root_certificates(roots).with_no_client_auth());
        let name = ServerName::try_from("localhost").unwrap();
        let stream = TcpStream::connect(("127.0.0.1", port)).unwrap();
        stream.set_read_timeout(Some(DEADLINE)).unwrap();
        let mut stream = StreamOwned::new(ClientConnection::new(config, name).unwrap(), stream);
        stream.conn.complete_io(&mut stream.sock).unwrap();
        stream
    }

    /// The certificate that the node presents to a new client.
    fn shown(&self, port: u16) -> CertificateDer<'static> {
        self.stream(port).conn.peer_certificates().unwrap()[0].clone().into_owned()
    }
}

on_every_topology! { redis_clients_are_served, }

fn redis_clients_are_served(shape: Shape) {
    let authority = Authority::new();
    let (node, port) = authority.start(shape, &[]);
    let mut client = authority.connect(port);
    assert_eq!(say(&mut client, "SET greeting hello"), "+OK");
    assert_eq!(
        say(&mut node.connect(), "GET greeting"),
        "\"hello\"",
        "both ports have the same keys"
    );
    assert_eq!(say(&mut client, "CONFIG GET tls-port"), format!("[\"tls-port\" \"{port}\"]"));
    for len in [1, 20_000, 3 << 20, 40 << 20] {
        let value: Vec<u8> = (0..len).map(|at: usize| (at % 251) as u8).collect();
        for key in 0..4 {
            redis::cmd("SET").arg(key).arg(&value).exec(&mut client).unwrap();
            let got: Vec<u8> = redis::cmd("GET").arg(key).query(&mut client).unwrap();
            assert!(got == value, "{len} bytes");
        }
    }
    let mut pipeline = redis::pipe();
    (0..20_000).for_each(|i| _ = pipeline.cmd("SET").arg(i).arg(i).ignore().cmd("GET").arg(i));
    let numbers: Vec<usize> = pipeline.query(&mut client).unwrap();
    assert!(numbers.into_iter().eq(0..20_000));
}

#[test]
fn memcached_and_http_are_encrypted_too() {
    let authority = Authority::new();
    let (memcached, http) = (free_port(), free_port());
    let (memcached_text, http_text) = (memcached.to_string(), http.to_string());
    let more = ["--memcached-tls-port", &memcached_text, "--http-tls-port", &http_text];
    let (_node, _) = authority.start(Shape::PLAIN, &[&more[..], &["--requirepass", "p"]].concat());
    let mut stream = BufReader::new(authority.stream(memcached));
    stream.get_mut().write_all(b"version\r\n").unwrap();
    let mut line = String::new();
    stream.read_line(&mut line).unwrap();
    assert!(line.starts_with("VERSION") || line.starts_with("CLIENT_ERROR"), "{line}");

    let mut stream = authority.stream(http);
    let body = r#"{"key":"p"}"#;
    let head = "POST /session HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n";
    write!(stream, "{head}Content-Type: application/json\r\nContent-Length: 11\r\n\r\n{body}")
        .unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).unwrap();
    let cookie = answer.lines().find(|line| line.starts_with("set-cookie:")).expect(&answer);
    assert!(cookie.contains("__Host-") && cookie.contains("; Secure"), "{cookie}");
    let cookie = cookie.trim_start_matches("set-cookie: ").split(';').next().unwrap();
    let mut stream = authority.stream(http);
    let head = "GET /cluster/info HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n";
    write!(stream, "{head}Cookie: {cookie}\r\n\r\n").unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).unwrap();
    assert!(answer.starts_with("HTTP/1.1 200 "), "{answer}");
    assert!(answer.contains(&format!("\"url\":\"https://127.0.0.1:{http}\"")), "{answer}");
}

#[test]
fn a_certificate_is_replaced_without_a_failed_request() {
    let authority = Authority::new();
    let old = CertificateDer::from_pem_file(authority.path("node.pem")).unwrap();
    let (node, port) = authority.start(Shape { shards: 2, driver: "epoll" }, &[]);
    let (stop, requests) = (AtomicBool::new(false), AtomicUsize::new(0));
    std::thread::scope(|scope| {
        // Some clients keep their connection; others reconnect for every request.
        for stays in [true, true, false, false] {
            let (authority, stop, requests) = (&authority, &stop, &requests);
            scope.spawn(move || {
                let mut client = authority.connect(port);
                while !stop.load(Ordering::Relaxed) {
                    if !stays {
                        client = authority.connect(port);
                    }
                    redis::cmd("INCR").arg("n").exec(&mut client).expect("no request fails");
                    requests.fetch_add(1, Ordering::Relaxed);
                }
            });
        }
        let stopping = Stopping(&stop);
        assert_eq!(authority.shown(port), old);
        let new = authority.sign("node");
        eventually("new clients see the new certificate", || authority.shown(port) == new);
        // Copying a file may preserve its mtime, and certificates often have the same length.
        let (new, time) = authority.sign_as_if_unchanged("node");
        eventually("a change of the content alone is enough", || authority.shown(port) == new);
        assert_eq!(authority.modified("node"), time);
        std::fs::write(authority.path("node.pem"), "nonsense").unwrap();
        node.wait_for_log("the previous certificate stays in use");
        assert_eq!(authority.shown(port), new);
        let other = authority.sign("other");
        let mut client = authority.connect(port);
        let set = |client: &mut Connection, certificate: &str| {
            let (certificate, key) = (authority.path(certificate), authority.path("other.key"));
            let (certificate, key) = (certificate.display(), key.display());
            say(client, &format!("CONFIG SET tls-cert-file {certificate} tls-key-file {key}"))
        };
        let refusal = set(&mut client, "missing.pem");
        assert!(refusal.contains("tls-cert-file") && refusal.contains("No such file"), "{refusal}");
        assert_eq!(authority.shown(port), new);
        assert_eq!(set(&mut client, "other.pem"), "+OK");
        assert_eq!(authority.shown(port), other);
        drop(stopping);
    });
    let count: usize = redis::cmd("GET").arg("n").query(&mut node.connect()).unwrap();
    assert_eq!(count, requests.into_inner());
    assert!(count > 100);
}

/// Stops the client threads of a test, even if it panics.
struct Stopping<'a>(&'a AtomicBool);

impl Drop for Stopping<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

#[test]
fn client_certificates_can_be_required() {
    let authority = Authority::new();
    authority.sign("client");
    let mut stranger = Authority::new();
    stranger.sign("client");
    // They trust the node, but the node does not trust them.
    stranger.pem = authority.pem.clone();
    let trusted = authority.path("ca.pem").display().to_string();
    let (node, port) = authority.start(Shape::PLAIN, &["--tls-ca-cert-file", &trusted]);
    let gets_in = |who: &Authority, own: Option<&str>| {
        let connection = who.client(port, own).get_connection_with_timeout(DEADLINE);
        connection.is_ok_and(|mut it| redis::cmd("PING").exec(&mut it).is_ok())
    };
    assert!(gets_in(&authority, Some("client")));
    assert!(!gets_in(&authority, None));
    assert!(!gets_in(&stranger, Some("client")));
    assert_eq!(say(&mut node.connect(), "CONFIG SET tls-auth-clients optional"), "+OK");
    assert!(gets_in(&authority, None));
    assert!(!gets_in(&stranger, Some("client")));
}

#[test]
fn operators_reach_a_node_over_tls() {
    let authority = Authority::new();
    let (_node, port) = authority.start(Shape::PLAIN, &[]);
    let (address, trusted) = (format!("localhost:{port}"), authority.path("ca.pem"));
    let run = |more: &[&str]| {
        let output =
            binary().args(["top", "--once", "--json", "--connect", &address]).args(more).output();
        let output = output.unwrap();
        (output.status.code(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
    };
    let (code, text) = run(&["--tls", "--cacert", &trusted.display().to_string()]);
    assert_eq!(code, Some(0), "{text}");
    let (code, text) = run(&["--tls"]);
    assert!(code == Some(2) && text.contains("--cacert"), "{text}");
    assert_eq!(run(&[]).0, Some(2));
    // In the node's environment, its own settings are sufficient.
    let path = |name: &str| authority.path(name).display().to_string();
    let own = [
        ("VELODROME_RESP_PORT", "0".to_owned()),
        ("VELODROME_TLS_PORT", port.to_string()),
        ("VELODROME_TLS_CERT_FILE", path("node.pem")),
        ("VELODROME_TLS_KEY_FILE", path("node.key")),
    ];
    let output = binary().args(["cluster", "status"]).env_clear().envs(own).output().unwrap();
    assert_eq!(output.status.code(), Some(0), "{output:?}");
}

#[test]
fn incomplete_tls_settings_fail_startup() {
    let authority = Authority::new();
    let refused = |flags: &[&str], part: &str| {
        let mut node = Node::spawn(binary(), Shape::PLAIN, flags, free_port());
        node.ended().check_refused(&[part]);
    };
    let (certificate, key) = (authority.path("node.pem"), authority.path("ca.pem"));
    let (certificate, key) = (certificate.to_str().unwrap(), key.to_str().unwrap());
    refused(&["--tls-port", "1"], "tls-cert-file and tls-key-file");
    refused(&["--tls-cert-file", certificate, "--tls-key-file", key], "expected a private key");
    let other = Authority::new();
    let other = other.path("node.key");
    refused(
        &["--tls-cert-file", certificate, "--tls-key-file", other.to_str().unwrap()],
        "tls-cert-file",
    );
    let own = authority.path("node.key");
    let files = ["--tls-cert-file", certificate, "--tls-key-file", own.to_str().unwrap()];
    refused(&[&files[..], &["--tls-auth-clients", "yes"]].concat(), "tls-ca-cert-file");
}

#[test]
fn cluster_links_work_over_tls() {
    let authority = Authority::new();
    let trusted = authority.path("ca.pem").display().to_string();
    let flags = ["--driver", "epoll", "--tls-cluster", "yes", "--tls-ca-cert-file", &trusted];
    let own = authority.flags();
    let own: Vec<&str> = own.iter().map(String::as_str).collect();
    let mut cluster = LocalCluster::start(3, &[&flags[..], &own].concat());
    let mut clients = [0, 1, 2].map(|node| cluster.connect(node));
    // Larger than one encryption batch, yet small enough for slow machines.
    let value = "x".repeat(200_000);
    for key in 0..30 {
        redis::cmd("SET").arg(key).arg(&value).exec(&mut clients[key % 3]).unwrap();
        let got: String = redis::cmd("GET").arg(key).query(&mut clients[(key + 1) % 3]).unwrap();
        assert!(got == value);
    }
    cluster.parent.signal(Signal::INT);
    assert_eq!(cluster.parent.ended().code, Some(0));
}
