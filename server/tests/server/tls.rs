//! Tests TLS for clients, the command-line tools and cluster links: authentication and certificate
//! rotation.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::SystemTime;

use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair, SanType};
use redis::{ClientTlsConfig, Connection, TlsCertificates};
use rustix::process::Signal;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::version::{TLS12, TLS13};
use rustls::{
    ClientConfig, ClientConnection, RootCertStore, StreamOwned, SupportedProtocolVersion,
};
use tempfile::TempDir;
use velodrome_launcher::{
    LocalCluster, Node, TIMEOUT, Topology, binary, eventually, free_port, on_every_topology,
    send_command,
};

/// Made by `openssl x509 -req` without an extension file.
const VERSION_1_CERTIFICATE: &str = "\
-----BEGIN CERTIFICATE-----
MIIBGDCBvwIUITVvpCTEd77tiRzVGZ4nmmKHALswCgYIKoZIzj0EAwIwDjEMMAoG
A1UEAwwDb2xkMCAXDTI2MTIzMDIxMjAxMFoYDzIxMjYxMjA2MjEyMDEwWjAOMQww
CgYDVQQDDANvbGQwWTATBgcqhkjOPQIBBggqhkjOPQMBBwNCAAQSS1Jj6QnexS3d
eostFwiAyua4osmLPAiWpzva8ShybsPZb/5JZMNZQ67bjNFXNHPMN/OvXsUA9wqd
P82qU9EsMAoGCCqGSM49BAMCA0gAMEUCIBLdD2iXBtZeogKsLmvlxcPdr4wLgDvM
E0HQlFoK0cKkAiEArmgCkpw2llniYj8GSGG3nqbJ/wQFKz7TUUYbD7fZMBo=
-----END CERTIFICATE-----
";

/// A certificate authority, and a directory with its certificate (`ca.pem`) and those that it has
/// signed.
pub(crate) struct TestCa {
    dir: TempDir,
    issuer: Issuer<'static, KeyPair>,
    pem: String,
}

impl TestCa {
    /// Also signs a certificate `node` for this machine.
    pub(crate) fn new() -> Self {
        let mut params = CertificateParams::new(Vec::new()).unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let key = KeyPair::generate().unwrap();
        let pem = params.self_signed(&key).unwrap().pem();
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("ca.pem"), &pem).unwrap();
        let ca = Self { dir, issuer: Issuer::new(params, key), pem };
        ca.sign("node");
        ca
    }

    /// Writes `NAME.pem` and `NAME.key`, and returns the certificate. Its common name is `NAME`, and
    /// it has the URI `spiffe://test/NAME`.
    pub(crate) fn sign(&self, name: &str) -> CertificateDer<'static> {
        let names = ["localhost".to_owned(), "127.0.0.1".to_owned()];
        let key = KeyPair::generate().unwrap();
        let mut params = CertificateParams::new(names).unwrap();
        params.distinguished_name.push(DnType::CommonName, name);
        let uri = format!("spiffe://test/{name}").try_into().unwrap();
        params.subject_alt_names.push(SanType::URI(uri));
        let certificate = params.signed_by(&key, &self.issuer).unwrap();
        std::fs::write(self.path(&format!("{name}.key")), key.serialize_pem()).unwrap();
        std::fs::write(self.path(&format!("{name}.pem")), certificate.pem()).unwrap();
        certificate.der().clone()
    }

    /// Replaces a certificate's files in place, keeping their mtime. Returns the certificate and
    /// that mtime.
    fn sign_keeping_mtime(&self, name: &str) -> (CertificateDer<'static>, SystemTime) {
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

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// The flags for a node that uses the certificate `node`.
    fn flags(&self) -> Vec<String> {
        let path = |name: &str| self.path(name).display().to_string();
        ["--tls-cert-file".into(), path("node.pem"), "--tls-key-file".into(), path("node.key")]
            .into()
    }

    /// Starts a node with a TLS port and additional flags.
    fn start(&self, topology: Topology, more: &[&str]) -> (Node, u16) {
        let port = free_port();
        let flags = [self.flags(), vec!["--tls-port".into(), port.to_string()]].concat();
        let flags =
            flags.iter().map(String::as_str).chain(more.iter().copied()).collect::<Vec<_>>();
        (Node::start(topology, &flags), port)
    }

    /// A redis-rs client that presents the certificate `client_cert`, if given.
    fn client(&self, port: u16, client_cert: Option<&str>) -> redis::Client {
        let read = |name: String| std::fs::read(self.path(&name)).unwrap();
        let client_tls = client_cert.map(|client_cert| ClientTlsConfig {
            client_cert: read(format!("{client_cert}.pem")),
            client_key: read(format!("{client_cert}.key")),
        });
        let certificates = TlsCertificates { client_tls, root_cert: Some(self.pem.clone().into()) };
        redis::Client::build_with_tls(format!("rediss://localhost:{port}/"), certificates).unwrap()
    }

    fn connect(&self, port: u16) -> Connection {
        let connection = self.client(port, None).get_connection_with_timeout(TIMEOUT).unwrap();
        connection.set_read_timeout(Some(TIMEOUT)).unwrap();
        connection
    }

    /// A raw TLS connection.
    fn stream(&self, port: u16) -> StreamOwned<ClientConnection, TcpStream> {
        self.try_stream(port, rustls::DEFAULT_VERSIONS, None).unwrap()
    }

    /// The same with these versions, and with the certificate `client_cert`, if given.
    #[expect(deprecated, reason = "ring has no post-quantum algorithms")]
    pub(crate) fn try_stream(
        &self,
        port: u16,
        versions: &[&'static SupportedProtocolVersion],
        client_cert: Option<&str>,
    ) -> std::io::Result<StreamOwned<ClientConnection, TcpStream>> {
        let mut roots = RootCertStore::empty();
        roots.add(CertificateDer::from_pem_slice(self.pem.as_bytes()).unwrap()).unwrap();
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let config = ClientConfig::builder_with_provider(provider);
        let config = config.with_protocol_versions(versions).unwrap().with_root_certificates(roots);
        let config = Arc::new(match client_cert {
            None => config.with_no_client_auth(),
            Some(name) => {
                let own = CertificateDer::from_pem_file(self.path(&format!("{name}.pem"))).unwrap();
                let key = PrivateKeyDer::from_pem_file(self.path(&format!("{name}.key"))).unwrap();
                config.with_client_auth_cert(vec![own], key).unwrap()
            }
        });
        let name = ServerName::try_from("localhost").unwrap();
        let stream = TcpStream::connect(("127.0.0.1", port)).unwrap();
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        let mut stream = StreamOwned::new(ClientConnection::new(config, name).unwrap(), stream);
        stream.conn.complete_io(&mut stream.sock)?;
        Ok(stream)
    }

    /// The certificate that the node presents to a new client.
    fn served_certificate(&self, port: u16) -> CertificateDer<'static> {
        self.stream(port).conn.peer_certificates().unwrap()[0].clone().into_owned()
    }
}

/// Sends a request, and returns the first line of the reply.
fn first_line(mut stream: impl Read + Write, request: &str) -> String {
    stream.write_all(request.as_bytes()).unwrap();
    BufReader::new(stream).lines().next().unwrap().unwrap()
}

fn http_get(path: &str) -> String {
    format!("GET {path} HTTP/1.1\r\nHost: localhost\r\n\r\n")
}

on_every_topology! { redis_clients_are_served, a_certificate_logs_its_user_in_on_every_port, }

fn redis_clients_are_served(topology: Topology) {
    let ca = TestCa::new();
    let (node, port) = ca.start(topology, &[]);
    let mut client = ca.connect(port);
    assert_eq!(send_command(&mut client, "SET greeting hello"), "+OK");
    assert_eq!(
        send_command(&mut node.connect(), "GET greeting"),
        "\"hello\"",
        "both ports have the same keys"
    );
    assert_eq!(
        send_command(&mut client, "CONFIG GET tls-port"),
        format!("[\"tls-port\" \"{port}\"]")
    );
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
    let ca = TestCa::new();
    let (memcached, http) = (free_port(), free_port());
    let (memcached_text, http_text) = (memcached.to_string(), http.to_string());
    let more = ["--memcached-tls-port", &memcached_text, "--http-tls-port", &http_text];
    let (_node, _) = ca.start(Topology::DEFAULT, &[&more[..], &["--requirepass", "p"]].concat());
    let mut stream = BufReader::new(ca.stream(memcached));
    stream.get_mut().write_all(b"version\r\n").unwrap();
    let mut line = String::new();
    stream.read_line(&mut line).unwrap();
    assert!(line.starts_with("VERSION") || line.starts_with("CLIENT_ERROR"), "{line}");

    let mut stream = ca.stream(http);
    let body = r#"{"key":"p"}"#;
    let head = "POST /session HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n";
    write!(stream, "{head}Content-Type: application/json\r\nContent-Length: 11\r\n\r\n{body}")
        .unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    let cookie = response.lines().find(|line| line.starts_with("set-cookie:")).expect(&response);
    assert!(cookie.contains("__Host-") && cookie.contains("; Secure"), "{cookie}");
    let cookie = cookie.trim_start_matches("set-cookie: ").split(';').next().unwrap();
    let mut stream = ca.stream(http);
    let head = "GET /cluster/info HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n";
    write!(stream, "{head}Cookie: {cookie}\r\n\r\n").unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    assert!(response.starts_with("HTTP/1.1 200 "), "{response}");
    assert!(response.contains(&format!("\"url\":\"https://127.0.0.1:{http}\"")), "{response}");
}

#[test]
fn a_certificate_is_replaced_without_a_failed_request() {
    let ca = TestCa::new();
    let old = CertificateDer::from_pem_file(ca.path("node.pem")).unwrap();
    let (node, port) = ca.start(Topology { shards: 2, driver: "epoll" }, &[]);
    let (stop, requests) = (AtomicBool::new(false), AtomicUsize::new(0));
    std::thread::scope(|scope| {
        // Some clients keep their connection; others reconnect for every request.
        for keeps_connection in [true, true, false, false] {
            let (ca, stop, requests) = (&ca, &stop, &requests);
            scope.spawn(move || {
                let mut client = ca.connect(port);
                while !stop.load(Ordering::Relaxed) {
                    if !keeps_connection {
                        client = ca.connect(port);
                    }
                    redis::cmd("INCR").arg("n").exec(&mut client).expect("no request fails");
                    requests.fetch_add(1, Ordering::Relaxed);
                }
            });
        }
        let stop_guard = StopOnDrop(&stop);
        assert_eq!(ca.served_certificate(port), old);
        let new = ca.sign("node");
        eventually("new clients see the new certificate", || ca.served_certificate(port) == new);
        // Copying a file may preserve its mtime, and certificates often have the same length.
        let (new, time) = ca.sign_keeping_mtime("node");
        eventually("a change of the content alone is enough", || {
            ca.served_certificate(port) == new
        });
        assert_eq!(ca.modified("node"), time);
        std::fs::write(ca.path("node.pem"), "nonsense").unwrap();
        node.wait_for_log("the previous certificate stays in use");
        assert_eq!(ca.served_certificate(port), new);
        let other = ca.sign("other");
        let mut client = ca.connect(port);
        let set = |client: &mut Connection, certificate: &str| {
            let (certificate, key) = (ca.path(certificate), ca.path("other.key"));
            let (certificate, key) = (certificate.display(), key.display());
            send_command(
                client,
                &format!("CONFIG SET tls-cert-file {certificate} tls-key-file {key}"),
            )
        };
        let rejection = set(&mut client, "missing.pem");
        assert!(
            rejection.contains("tls-cert-file") && rejection.contains("No such file"),
            "{rejection}"
        );
        assert_eq!(ca.served_certificate(port), new);
        assert_eq!(set(&mut client, "other.pem"), "+OK");
        assert_eq!(ca.served_certificate(port), other);
        drop(stop_guard);
    });
    let count: usize = redis::cmd("GET").arg("n").query(&mut node.connect()).unwrap();
    assert_eq!(count, requests.into_inner());
    assert!(count > 100);
}

/// Stops the client threads of a test, even if it panics.
struct StopOnDrop<'a>(&'a AtomicBool);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

#[test]
fn client_certificates_can_be_required() {
    let ca = TestCa::new();
    ca.sign("client");
    let mut untrusted_ca = TestCa::new();
    untrusted_ca.sign("client");
    // They trust the node, but the node does not trust them.
    untrusted_ca.pem = ca.pem.clone();
    let trusted = ca.path("ca.pem").display().to_string();
    let (node, port) = ca.start(Topology::DEFAULT, &["--tls-ca-cert-file", &trusted]);
    let is_accepted = |issuer_ca: &TestCa, own: Option<&str>| {
        let connection = issuer_ca.client(port, own).get_connection_with_timeout(TIMEOUT);
        connection.is_ok_and(|mut it| redis::cmd("PING").exec(&mut it).is_ok())
    };
    assert!(is_accepted(&ca, Some("client")));
    assert!(!is_accepted(&ca, None));
    assert!(!is_accepted(&untrusted_ca, Some("client")));
    assert_eq!(send_command(&mut node.connect(), "CONFIG SET tls-auth-clients optional"), "+OK");
    assert!(is_accepted(&ca, None));
    assert!(!is_accepted(&untrusted_ca, Some("client")));
}

fn a_certificate_logs_its_user_in_on_every_port(topology: Topology) {
    let ca = TestCa::new();
    let (memcached, https) = (free_port(), free_port());
    let flags = [
        format!("--tls-ca-cert-file={}", ca.path("ca.pem").display()),
        format!("--memcached-tls-port={memcached}"),
        format!("--http-tls-port={https}"),
        "--tls-auth-clients-user=CN".to_owned(),
    ];
    let (node, port) = ca.start(topology, &flags.each_ref().map(String::as_str));
    let mut admin = node.connect();
    let mut run = |command: &str| assert_eq!(send_command(&mut admin, command), "+OK");
    ["viewer", "former", "stranger"].into_iter().for_each(|name| drop(ca.sign(name)));
    run("ACL SETUSER viewer on ~* +@read");
    run("ACL SETUSER former off ~* +@all");
    let check = |name: &str, expected: [&str; 3]| {
        let requests = [
            (port, "SET k v\r\n"),
            (memcached, "set k 0 0 1\r\nv\r\n"),
            (https, &http_get("/redis/set/k/v")),
        ];
        for ((port, request), start) in requests.into_iter().zip(expected) {
            let stream = ca.try_stream(port, rustls::DEFAULT_VERSIONS, Some(name)).unwrap();
            let reply = first_line(stream, request);
            assert!(reply.starts_with(start), "{name}: {request}: {reply}");
        }
    };
    let allowed = ["+OK", "STORED", "HTTP/1.1 200"];
    let unknown = ["-NOAUTH", "CLIENT_ERROR", "HTTP/1.1 401"];
    check("viewer", ["-NOPERM", "CLIENT_ERROR", "HTTP/1.1 400"]);
    check("former", unknown);
    check("stranger", allowed);
    let mut viewer = ca.try_stream(port, &[&TLS12], Some("viewer")).unwrap();
    assert_eq!(first_line(&mut viewer, "RESET\r\n"), "+RESET");
    assert!(first_line(&mut viewer, "SET k v\r\n").starts_with("-NOPERM"));
    run("CONFIG SET requirepass secret");
    check("stranger", unknown);
    run("ACL SETUSER spiffe://test/stranger on ~* +@all");
    run("CONFIG SET tls-auth-clients-user URI");
    check("stranger", allowed);
    check("viewer", unknown);
}

#[test]
fn only_the_configured_versions_are_accepted() {
    let (ca, https) = (TestCa::new(), free_port());
    let flags = ["--tls-protocols=TLSv1.3", &format!("--http-tls-port={https}")];
    let (node, port) = ca.start(Topology::DEFAULT, &flags);
    let accepted = |port| [&TLS12, &TLS13].map(|it| ca.try_stream(port, &[it], None).is_ok());
    assert_eq!([port, https].map(accepted), [[false, true]; 2]);
    assert_eq!(send_command(&mut node.connect(), "CONFIG SET tls-protocols TLSv1.2"), "+OK");
    assert_eq!([port, https].map(accepted), [[true, false]; 2]);
}

#[test]
fn the_plaintext_http_port_can_serve_only_probes_and_metrics() {
    let (ca, http, https) = (TestCa::new(), free_port(), free_port());
    let flags = [
        "--http-probes-only=yes",
        &format!("--http-port={http}"),
        &format!("--http-tls-port={https}"),
    ];
    let _node = ca.start(Topology::DEFAULT, &flags);
    for (path, status) in [
        ("/health", "200"),
        ("/metrics", "200"),
        ("/keys", "403"),
        ("/redis/dbsize", "403"),
        ("/ui/", "403"),
        ("/metrics/../keys", "403"),
    ] {
        let reply = first_line(TcpStream::connect(("127.0.0.1", http)).unwrap(), &http_get(path));
        assert!(reply.contains(status), "{path}: {reply}");
    }
    assert_eq!(first_line(ca.stream(https), &http_get("/keys")), "HTTP/1.1 200 OK");
}

#[test]
fn files_may_have_a_byte_order_mark_and_crlf() {
    let ca = TestCa::new();
    for path in ["node.pem", "node.key"].map(|name| ca.path(name)) {
        let text = std::fs::read_to_string(&path).unwrap().replace('\n', "\r\n");
        std::fs::write(path, format!("\u{feff}{text}")).unwrap();
    }
    let (_node, port) = ca.start(Topology::DEFAULT, &[]);
    assert_eq!(send_command(&mut ca.connect(port), "PING"), "+PONG");
}

#[test]
#[expect(deprecated, reason = "ring has no post-quantum algorithms")]
fn version_1_certificates_are_rejected_with_cause_and_cure() {
    let ca = TestCa::new();
    std::fs::write(ca.path("old.pem"), VERSION_1_CERTIFICATE).unwrap();
    let [old, key, trusted] =
        ["old.pem", "node.key", "ca.pem"].map(|name| ca.path(name).display().to_string());
    let flags = ["--tls-cert-file", &old, "--tls-key-file", &key];
    let mut node = Node::spawn(binary(), Topology::DEFAULT, &flags, free_port());
    node.wait_with_output().assert_startup_error(&["old.pem", "version 3", "-extfile"]);

    let (mut node, port) = ca.start(Topology::DEFAULT, &["--tls-ca-cert-file", &trusted]);
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_slice(ca.pem.as_bytes()).unwrap()).unwrap();
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let builder =
        ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
    let builder = builder.unwrap().with_root_certificates(roots);
    let key = PrivateKeyDer::from_pem_file(key).unwrap();
    let key = builder.crypto_provider().key_provider.load_private_key(key).unwrap();
    let own = CertifiedKey::new(vec![CertificateDer::from_pem_file(old).unwrap()], key);
    let config = Arc::new(builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(own))));
    for _ in 0..2 {
        let name = ServerName::try_from("localhost").unwrap();
        let session = ClientConnection::new(config.clone(), name).unwrap();
        let socket = TcpStream::connect(("127.0.0.1", port)).unwrap();
        socket.set_read_timeout(Some(TIMEOUT)).unwrap();
        assert!(StreamOwned::new(session, socket).read(&mut [0]).is_err());
    }
    node.signal(Signal::TERM);
    let log = node.wait_with_output().stdout;
    assert!(log.contains("CN=old") && log.contains("version 3 is required"), "{log}");
}

#[test]
fn operators_reach_a_node_over_tls() {
    let ca = TestCa::new();
    let (_node, port) = ca.start(Topology::DEFAULT, &[]);
    let (address, trusted) = (format!("localhost:{port}"), ca.path("ca.pem"));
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
    let path = |name: &str| ca.path(name).display().to_string();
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
    let ca = TestCa::new();
    let assert_rejected = |flags: &[&str], part: &str| {
        let mut node = Node::spawn(binary(), Topology::DEFAULT, flags, free_port());
        node.wait_with_output().assert_startup_error(&[part]);
    };
    let (certificate, key) = (ca.path("node.pem"), ca.path("ca.pem"));
    let (certificate, key) = (certificate.to_str().unwrap(), key.to_str().unwrap());
    assert_rejected(&["--tls-port", "1"], "tls-cert-file and tls-key-file");
    assert_rejected(
        &["--tls-cert-file", certificate, "--tls-key-file", key],
        "expected a private key",
    );
    let other = TestCa::new();
    let other = other.path("node.key");
    assert_rejected(
        &["--tls-cert-file", certificate, "--tls-key-file", other.to_str().unwrap()],
        "tls-cert-file",
    );
    let own = ca.path("node.key");
    let files = ["--tls-cert-file", certificate, "--tls-key-file", own.to_str().unwrap()];
    assert_rejected(&[&files[..], &["--tls-auth-clients", "yes"]].concat(), "tls-ca-cert-file");
}

#[test]
fn cluster_links_work_over_tls() {
    let ca = TestCa::new();
    let trusted = ca.path("ca.pem").display().to_string();
    let flags = ["--driver", "epoll", "--tls-cluster", "yes", "--tls-ca-cert-file", &trusted];
    let own = ca.flags();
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
    assert_eq!(cluster.parent.wait_with_output().code, Some(0));
}
