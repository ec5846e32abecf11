//! A protection that is configured is in force: from every source of settings, on a new node, a
//! restarted one and a restarted cluster, and through every port that is open.

use std::fs;
use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpStream};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;

use rustls::SupportedProtocolVersion;
use rustls::version::{TLS12, TLS13};
use tempfile::TempDir;
use velodrome_launcher::{Node, TIMEOUT, eventually, free_port};

use crate::tls::TestCa;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Protection {
    /// With the permissions of the Unix socket.
    Password,
    AclFile,
    /// With only TLS 1.3.
    ClientCertificates,
    CertificateUser,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Source {
    Flags,
    Variables,
    Toml,
    Json,
    JsonSections,
    RedisConf,
    FlagsAfterRedisConf,
    /// That file has no protective settings of its own.
    VariablesBesideMemcachedConf,
}

const PROTECTIONS: [Protection; 4] = [
    Protection::Password,
    Protection::AclFile,
    Protection::ClientCertificates,
    Protection::CertificateUser,
];

const SOURCES: [Source; 8] = [
    Source::Flags,
    Source::Variables,
    Source::Toml,
    Source::Json,
    Source::JsonSections,
    Source::RedisConf,
    Source::FlagsAfterRedisConf,
    Source::VariablesBesideMemcachedConf,
];

#[test]
fn protections_are_in_force_on_a_new_node() {
    for_each_protection(|protection| {
        for source in SOURCES {
            Deployment::new(1).check(protection, source, "");
        }
    });
}

#[test]
fn protections_are_in_force_on_a_restarted_node() {
    for_each_protection(|protection| check_restarts(protection, 1));
}

#[test]
fn protections_are_in_force_on_a_restarted_cluster() {
    for_each_protection(|protection| check_restarts(protection, 3));
}

/// The rows mostly wait for nodes to start, so they run at the same time.
fn for_each_protection(check: impl Fn(Protection) + Sync) {
    let check = &check;
    std::thread::scope(|scope| {
        for protection in PROTECTIONS {
            scope.spawn(move || check(protection));
        }
    });
}

/// Starts without protection, and then restarts with each source, which also changes the password.
fn check_restarts(protection: Protection, count: usize) {
    let deployment = Deployment::new(count);
    let open = deployment.start(Source::Flags, &|member| member.plain_ports());
    deployment.wait_until_served(&open, Client::default());
    drop(open);
    let mut previous = String::new();
    for source in SOURCES {
        previous = deployment.check(protection, source, &previous);
    }
}

type Settings = Vec<(&'static str, String)>;

/// A standalone node or a cluster, with the directories and ports that outlast a restart.
struct Deployment {
    ca: TestCa,
    members: Vec<Member>,
}

impl Deployment {
    fn new(count: usize) -> Self {
        let ca = TestCa::new();
        ca.sign("viewer");
        let member = |_| Member {
            dir: tempfile::tempdir().unwrap(),
            peer_port: free_port(),
            ports: std::array::from_fn(|_| free_port()),
        };
        Self { ca, members: (0..count).map(member).collect() }
    }

    /// Starts with a protection, and tries every port as the owner and as others. Returns the password.
    fn check(&self, protection: Protection, source: Source, previous: &str) -> String {
        let password = format!("password-of-{source:?}");
        let nodes = self.start(source, &|member| self.settings(member, protection, &password));
        let nobody = Client::default();
        let certified = Client { certificate: Some("node"), ..nobody };
        let (owner, others) = match protection {
            Protection::Password | Protection::AclFile => (
                Client { password: &password, ..nobody },
                vec![nobody, Client { password: previous, ..nobody }],
            ),
            Protection::ClientCertificates => {
                (certified, vec![nobody, Client { version: &TLS12, ..certified }])
            }
            Protection::CertificateUser => {
                (certified, vec![nobody, Client { certificate: Some("viewer"), ..nobody }])
            }
        };
        self.wait_until_served(&nodes, owner);
        let what = format!("{protection:?} from {source:?}");
        for (node, member) in nodes.iter().zip(&self.members) {
            let ports = node.listening_ports();
            assert!(member.ports[..3].iter().all(|it| ports.contains(it)), "{what}: {ports:?}");
            for port in ports.into_iter().filter(|port| *port != member.peer_port) {
                for other in &others {
                    assert!(!other.reads(&self.ca, port), "{what}: {other:?} reads through {port}");
                }
            }
            assert!(!node.command_line().contains(&password), "{what}: in the process list");
            if protection == Protection::Password {
                let socket = member.path("socket");
                assert_eq!(fs::metadata(&socket).unwrap().permissions().mode() & 0o777, 0o660);
                let reads = |client: &Client<'_>| {
                    has_value(UnixStream::connect(&socket).unwrap(), &client.requests()[0])
                };
                assert!(reads(&owner) && !others.iter().any(reads), "{what}: the Unix socket");
            }
        }
        password
    }

    fn settings(&self, member: &Member, protection: Protection, password: &str) -> Settings {
        let path = |path: PathBuf| path.display().to_string();
        let acl_file = |line: String| {
            fs::write(member.path("users.acl"), line).unwrap();
            ("aclfile", path(member.path("users.acl")))
        };
        let [resp, memcached, http, fourth, _] = member.ports.map(|port| port.to_string());
        let tls = || {
            vec![
                ("resp-port", "0".to_owned()),
                ("tls-port", resp.clone()),
                ("memcached-tls-port", memcached.clone()),
                ("http-tls-port", http.clone()),
                ("http-port", fourth.clone()),
                ("cluster-port", "0".to_owned()),
                ("tls-cert-file", path(self.ca.path("node.pem"))),
                ("tls-key-file", path(self.ca.path("node.key"))),
                ("tls-ca-cert-file", path(self.ca.path("ca.pem"))),
            ]
        };
        let (usual, own) = match protection {
            Protection::Password => (
                member.plain_ports(),
                vec![
                    ("requirepass", password.to_owned()),
                    ("unixsocket", path(member.path("socket"))),
                    ("unixsocketperm", "660".to_owned()),
                ],
            ),
            Protection::AclFile => (
                member.plain_ports(),
                vec![acl_file(format!("user default on >{password} ~* &* +@all\n"))],
            ),
            Protection::ClientCertificates => {
                (tls(), vec![("tls-protocols", "TLSv1.3".to_owned())])
            }
            Protection::CertificateUser => (
                tls(),
                vec![
                    ("tls-auth-clients-user", "CN".to_owned()),
                    acl_file("user viewer on ~other +@all\n".to_owned()),
                ],
            ),
        };
        [usual, own].concat()
    }

    fn start(&self, source: Source, settings: &dyn Fn(&Member) -> Settings) -> Vec<Node> {
        let peers: Vec<_> =
            self.members.iter().map(|it| format!("127.0.0.1:{}", it.peer_port)).collect();
        let spawn = |member: &Member| {
            let mut settings = settings(member);
            // In a redis.conf this name has another meaning.
            let cluster_port = settings.extract_if(.., |it| it.0 == "cluster-port").next().unwrap();
            let (mut args, mut env) = member.deliver(source, &settings);
            args.extend(["--shards=1", "--max-memory=32mb", "--driver=epoll"].map(str::to_owned));
            args.push(format!("--data-dir={}", member.path("data").display()));
            args.push(format!("--cluster-port={}", cluster_port.1));
            if peers.len() > 1 {
                args.extend(["--appendonly".to_owned(), format!("--peers={}", peers.join(","))]);
                args.push(format!("--peer-port={}", member.peer_port));
                args.push(format!("--node-id=n{}", member.peer_port));
                env.push(("VELODROME_CLUSTER_SECRET".into(), "0123456789abcdef".into()));
            }
            Node::spawn_with_env(&args, &env)
        };
        self.members.iter().map(spawn).collect()
    }

    /// Waits until `client` reads the key from every node in all three protocols, which shows that a
    /// failure to read it is the protection's doing.
    fn wait_until_served(&self, nodes: &[Node], client: Client<'_>) {
        nodes.iter().for_each(|node| drop(node.wait_for_log("is ready")));
        let write = format!("AUTH \"{}\"\r\nSET k {VALUE}\r\nGET k\r\nQUIT\r\n", client.password);
        eventually("the key is written", || {
            client.gets(&self.ca, self.members[0].ports[0], &write)
        });
        for member in &self.members {
            for (port, request) in member.ports.into_iter().zip(client.requests()) {
                eventually(&request, || client.gets(&self.ca, port, &request));
            }
        }
    }
}

struct Member {
    dir: TempDir,
    peer_port: u16,
    /// For RESP, memcached and HTTP, and two more.
    ports: [u16; 5],
}

impl Member {
    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn plain_ports(&self) -> Settings {
        let names = ["resp-port", "memcached-port", "http-port", "sentinel-port", "cluster-port"];
        names.into_iter().zip(self.ports.map(|port| port.to_string())).collect()
    }

    /// The arguments and variables that give a node these settings from a source.
    fn deliver(&self, source: Source, settings: &Settings) -> (Vec<String>, Vec<(String, String)>) {
        let file = |name: &str, text: &str| {
            fs::write(self.path(name), text).unwrap();
            vec![self.path(name).display().to_string()]
        };
        let joined = |line: fn(&str, &str) -> String, separator| {
            settings
                .iter()
                .map(|(name, value)| line(name, value))
                .collect::<Vec<_>>()
                .join(separator)
        };
        let members = joined(|name, value| format!("{name:?}: {value:?}"), ",");
        let flags = settings.iter().flat_map(|(name, value)| [format!("--{name}"), value.clone()]);
        let variable = |name: &str| format!("VELODROME_{}", name.replace('-', "_").to_uppercase());
        let env = settings.iter().map(|(name, value)| (variable(name), value.clone()));
        let args = match source {
            Source::Flags => flags.collect(),
            Source::Variables => return (Vec::new(), env.collect()),
            Source::Toml => {
                file("a.toml", &joined(|name, value| format!("{name} = {value:?}"), "\n"))
            }
            Source::Json => file("a.json", &format!("{{{members}}}")),
            Source::JsonSections => file("a.json", &format!("{{\"server\": {{{members}}}}}")),
            Source::RedisConf => {
                file("redis.conf", &joined(|name, value| format!("{name} {value:?}"), "\n"))
            }
            Source::FlagsAfterRedisConf => {
                file("redis.conf", "hz 10").into_iter().chain(flags).collect()
            }
            Source::VariablesBesideMemcachedConf => {
                return (file("memcached.conf", "-d"), env.collect());
            }
        };
        (args, Vec::new())
    }
}

/// The value of the key `k`. No request for that key contains it, so no error can echo it.
const VALUE: &str = "protected";

#[derive(Clone, Copy, Debug)]
struct Client<'a> {
    /// Empty for none.
    password: &'a str,
    certificate: Option<&'a str>,
    version: &'static SupportedProtocolVersion,
}

impl Default for Client<'_> {
    fn default() -> Self {
        Self { password: "", certificate: None, version: &TLS13 }
    }
}

impl Client<'_> {
    /// Whether it gets the value through a port, in any protocol.
    fn reads(&self, ca: &TestCa, port: u16) -> bool {
        self.requests().iter().any(|request| self.gets(ca, port, request))
    }

    /// Requests for the key in RESP, memcached's protocol and HTTP. Each makes any port close.
    fn requests(&self) -> [String; 3] {
        let (password, len) = (self.password, "default ".len() + self.password.len());
        let logins = [
            format!("AUTH {password}\r\n"),
            format!("set login 0 0 {len}\r\ndefault {password}\r\n"),
            format!("Authorization: Bearer {password}\r\n"),
        ];
        let [resp, memcached, http] = if password.is_empty() { Default::default() } else { logins };
        let http = format!("GET /redis/get/k HTTP/1.0\r\nHost: localhost\r\n{http}\r\n");
        [resp + "GET k\r\n", memcached + "get k\r\n", http].map(|request| request + "quit\r\n")
    }

    /// Whether the reply has the value: in plaintext or, if the port rejects that with an alert or
    /// without a word, over TLS.
    fn gets(&self, ca: &TestCa, port: u16, request: &str) -> bool {
        let stream = TcpStream::connect(("127.0.0.1", port)).unwrap();
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        // Before a login, memcached's `quit` is refused too.
        let reply = exchange(stream, request, |stream| stream.shutdown(Shutdown::Write));
        if reply.starts_with(|first: char| first.is_ascii_graphic()) {
            return reply.contains(VALUE);
        }
        let stream = ca.try_stream(port, &[self.version], self.certificate);
        stream.is_ok_and(|stream| has_value(stream, request))
    }
}

fn has_value(stream: impl Read + Write, request: &str) -> bool {
    exchange(stream, request, |_| Ok(())).contains(VALUE)
}

/// Everything that arrives until the node closes or resets the connection.
fn exchange<S: Read + Write>(
    mut stream: S,
    request: &str,
    end: fn(&S) -> io::Result<()>,
) -> String {
    let mut reply = Vec::new();
    let sent = stream.write_all(request.as_bytes()).and_then(|()| end(&stream));
    let _ = sent.and_then(|()| stream.read_to_end(&mut reply));
    String::from_utf8_lossy(&reply).into_owned()
}
