//! `velodrome local`: runs a development cluster on this machine.
//!
//! The nodes are child processes bound to loopback. They terminate with this process, even if it is
//! killed.

use std::fs::{self, File};
use std::io::ErrorKind;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, TcpListener, UdpSocket};
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use clap::Parser;
use rustix::process::{Pid, Signal, kill_process};
use signal_hook::consts::{SIGCHLD, SIGHUP, SIGINT, SIGTERM, SIGUSR1};
use signal_hook::iterator::Signals;
use velodrome_tuning::Host;

use crate::connection::{Connection, RequestError, connect_tcp, password};
use crate::{Failure, PARENT_PID_VAR, print};

const PORT_DEFAULT: u16 = 6379;
const NODES_MAX: i64 = 16;
/// How long the nodes may take to form a cluster.
const START_TIMEOUT: Duration = Duration::from_secs(30);
/// How long the nodes may take to stop before they are killed.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);
/// Polling interval while the nodes start or stop.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Lines of the server log to print when a node fails.
const LOG_LINES_SHOWN: usize = 5;

#[derive(Parser)]
#[command(
    about = "Start a development cluster on this machine. Ctrl-C stops all its nodes",
    after_help = "Each node has --max-memory 256mb unless you set it, and its own subdirectory of a \
                  --data-dir. SIGUSR1 restarts the nodes that have exited.\n\n\
                  Example:\n  velodrome local --nodes 5 -- --replicas 2 --max-memory 1gb"
)]
pub(crate) struct Local {
    /// Number of nodes
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=NODES_MAX))]
    nodes: u16,
    /// RESP port of the first node. With the default, the others need the following ports;
    /// otherwise they take the next free ones
    #[arg(long = "resp-port", alias = "port", value_name = "PORT", default_value_t = PORT_DEFAULT, value_parser = clap::value_parser!(u16).range(1..))]
    port: u16,
    /// Print the nodes as JSON once they are ready
    #[arg(long)]
    json: bool,
    /// Flags passed to every node
    #[arg(last = true, value_name = "FLAGS")]
    flags: Vec<String>,
}

struct Node {
    name: String,
    port: u16,
    http: u16,
    log_path: PathBuf,
    command: Command,
    /// `None` while the node is not running.
    process: Option<Child>,
}

/// The running nodes. Dropping this stops them.
struct Nodes(Vec<Node>);

pub(crate) fn run(local: &Local) -> Result<String, Failure> {
    let signals = Signals::new([SIGINT, SIGTERM, SIGHUP, SIGCHLD, SIGUSR1]);
    let mut signals = signals.map_err(|error| format!("signals: {error}"))?;
    // The manual's examples name the default ports of all nodes.
    require_free(local.port, if local.port == PORT_DEFAULT { local.nodes } else { 1 })?;
    let log_dir = std::env::temp_dir().join(format!("velodrome-local-{}", std::process::id()));
    fs::create_dir(&log_dir).map_err(|error| format!("{}: {error}", log_dir.display()))?;
    let all_ok = supervise(start(local, &log_dir)?, &log_dir, &mut signals, local.json)?;
    if all_ok {
        let _ = fs::remove_dir_all(&log_dir);
    } else {
        eprintln!("The logs are still in {}", log_dir.display());
    }
    Ok(String::new())
}

/// Waits for the cluster to form, then for a signal, and stops the nodes. Returns whether none
/// had failed.
fn supervise(
    mut nodes: Nodes,
    log_dir: &Path,
    signals: &mut Signals,
    json: bool,
) -> Result<bool, String> {
    let deadline = Instant::now() + START_TIMEOUT;
    while !nodes.are_ready() {
        if let Some(failed) = nodes.reap_exited().first() {
            return Err(failed.clone());
        }
        if signals.pending().any(|signal| !matches!(signal, SIGCHLD | SIGUSR1)) {
            return Ok(true);
        }
        if Instant::now() > deadline {
            let (log_dir, after_s) = (log_dir.display(), START_TIMEOUT.as_secs());
            return Err(format!(
                "the cluster did not form within {after_s} s: see the server logs in {log_dir}"
            ));
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    print(&if json { nodes.json(log_dir) } else { nodes.banner(log_dir) });
    let mut all_ok = true;
    for signal in signals.forever().take_while(|signal| matches!(*signal, SIGCHLD | SIGUSR1)) {
        for failed in nodes.reap_exited() {
            all_ok = false;
            eprintln!("{failed}");
        }
        if signal == SIGUSR1 {
            nodes.restart_exited();
        }
        if nodes.0.iter().all(|node| node.process.is_none()) {
            return Err("all nodes have exited".into());
        }
        if nodes.0.iter().any(|node| node.process.is_none()) {
            eprintln!("To restart the nodes that have exited: kill -USR1 {}", std::process::id());
        }
    }
    Ok(all_ok)
}

/// Spawns the node processes on free loopback ports, with their server logs in `log_dir`.
fn start(local: &Local, log_dir: &Path) -> Result<Nodes, String> {
    let (count, mut nodes) = (usize::from(local.nodes), Nodes(Vec::new()));
    let program = std::env::current_exe()
        .map_err(|error| format!("cannot locate this executable: {error}"))?;
    let clients = free_ports(local.port, count)?;
    // Derive the peer ports from the RESP port, so that clusters started concurrently do not race for
    // them.
    let peers = free_ports(local.port.checked_add(7946 - 6379).unwrap_or(7946), count)?;
    let (http, memcached) = (free_ports(8080, count)?, free_ports(11211, count)?);
    let all_peers: Vec<String> = peers.iter().map(|port| format!("127.0.0.1:{port}")).collect();
    let cpus: Vec<usize> = Host::read_current().allowed().iter().collect();
    for index in 0..count {
        let name = format!("node-{}", index + 1);
        let log_path = log_dir.join(format!("{name}.log"));
        let failed = |error| format!("{}: {error}", log_path.display());
        let output = File::create(&log_path).map_err(failed)?;
        let errors = output.try_clone().map_err(failed)?;
        let mut command = Command::new(&program);
        // Flags override environment variables, so the user's flags take precedence.
        let settings = [
            ("BIND", "127.0.0.1".to_owned()),
            ("NODE_ID", name.clone()),
            ("PEERS", if count > 1 { all_peers.join(",") } else { String::new() }),
            ("PEER_PORT", peers[index].to_string()),
            ("RESP_PORT", clients[index].to_string()),
            ("HTTP_PORT", http[index].to_string()),
            ("MEMCACHED_PORT", memcached[index].to_string()),
            ("CORES", cpus_for_node(&cpus, index, count)),
            ("MAX_MEMORY", "256mb".to_owned()),
            ("LOG_FORMAT", "pretty".to_owned()),
        ];
        command.envs(settings.map(|(name, value)| (format!("VELODROME_{name}"), value)));
        command.env(PARENT_PID_VAR, std::process::id().to_string());
        match count {
            1 => command.args(&local.flags),
            _ => command.args(with_own_data_dir(&local.flags, &name)),
        };
        command.stdin(Stdio::null()).stdout(output).stderr(errors);
        // In its own process group, a node misses Ctrl-C; this process then stops it gracefully.
        command.process_group(0);
        let (port, http) = (clients[index], http[index]);
        let mut node = Node { name, port, http, log_path, command, process: None };
        node.spawn()?;
        nodes.0.push(node);
    }
    Ok(nodes)
}

/// The flags, with the node's name appended to the data directory, which nodes cannot share.
fn with_own_data_dir(flags: &[String], name: &str) -> Vec<String> {
    let names_dir = |flag: &str| matches!(flag, "--data-dir" | "--dir");
    let rewrite = |(at, flag): (usize, &String)| {
        let dir = match flag.split_once('=') {
            Some((option, dir)) if names_dir(option) => dir,
            _ if at > 0 && names_dir(&flags[at - 1]) && !flag.starts_with('-') => flag,
            _ => "",
        };
        if dir.is_empty() { flag.clone() } else { format!("{flag}/{name}") }
    };
    flags.iter().enumerate().map(rewrite).collect()
}

/// The nodes must not move aside for another server, which would then receive the commands that are meant for them.
fn require_free(first: u16, count: u16) -> Result<(), String> {
    // `localhost` may resolve to either.
    let hosts: [IpAddr; 2] = [Ipv4Addr::LOCALHOST.into(), Ipv6Addr::LOCALHOST.into()];
    let is_taken = |port: &u16| {
        let errors = hosts.map(|host| TcpListener::bind((host, *port)).err());
        errors.iter().flatten().any(|error| error.kind() == ErrorKind::AddrInUse)
    };
    match (first..=first + (count - 1)).find(is_taken) {
        None => Ok(()),
        Some(port) => Err(format!(
            "port {port} is in use, perhaps by a Redis server or another node, so no node was started. Stop that \
             server, or pass --resp-port PORT and give that port to every client, as in redis-cli -p PORT"
        )),
    }
}

/// Returns `count` free ports, starting at `first`. A node also binds its RESP port + 10000.
fn free_ports(first: u16, count: usize) -> Result<Vec<u16>, String> {
    let is_free = |port: &u16| {
        let address = (Ipv4Addr::LOCALHOST, *port);
        let above = (Ipv4Addr::LOCALHOST, port.checked_add(10_000).unwrap_or(0));
        TcpListener::bind(address).is_ok()
            && UdpSocket::bind(address).is_ok()
            && TcpListener::bind(above).is_ok()
    };
    let ports: Vec<u16> = (first..=u16::MAX).filter(is_free).take(count).collect();
    if ports.len() < count {
        return Err(format!("too few free ports from {first} upwards: found {}", ports.len()));
    }
    Ok(ports)
}

/// A node's CPU list, such as `0,1`: an equal share, or one shared CPU if there are more nodes than
/// CPUs.
fn cpus_for_node(cpus: &[usize], index: usize, count: usize) -> String {
    if cpus.is_empty() {
        return "auto".into();
    }
    let share = match cpus.len() / count {
        0 => &cpus[index % cpus.len()..][..1],
        share => &cpus[index * share..][..share],
    };
    share.iter().map(usize::to_string).collect::<Vec<_>>().join(",")
}

impl Node {
    /// Starts the process, and returns its ID.
    fn spawn(&mut self) -> Result<u32, String> {
        match self.command.spawn() {
            Ok(process) => Ok(self.process.insert(process).id()),
            Err(error) => Err(format!("{}: {error}", self.command.get_program().display())),
        }
    }

    fn pid(&self) -> Option<u32> {
        self.process.as_ref().map(Child::id)
    }

    /// The message about its exit, with the end of its server log if that can name the cause.
    fn describe_exit(&self, status: ExitStatus) -> String {
        let (name, path) = (&self.name, self.log_path.display());
        if status.signal() == Some(Signal::KILL.as_raw()) {
            return format!("{name} exited ({status}).");
        }
        let server_log = fs::read_to_string(&self.log_path).unwrap_or_default();
        let lines: Vec<&str> = server_log.lines().collect();
        let last = &lines[lines.len().saturating_sub(LOG_LINES_SHOWN)..];
        format!("{name} exited ({status}):\n{}\n{path}", last.join("\n"))
    }

    fn info(&self) -> Result<String, RequestError> {
        let mut connection = Connection::open(&format!("127.0.0.1:{}", self.port), None)?;
        if let Some(password) = password() {
            connection.call(&["AUTH", &password])?;
        }
        // On the ordinary port, only a cluster client finds the cluster.
        connection.call(&["READONLY"])?;
        connection.call(&["CLUSTER", "INFO"])
    }

    /// A line with the dashboard URL; empty if the flags disabled HTTP.
    fn dashboard(&self) -> String {
        let address = format!("127.0.0.1:{}", self.http);
        connect_tcp(&address).map_or(String::new(), |_| format!("  http://{address}/\n"))
    }
}

impl Nodes {
    /// Whether every node sees a complete cluster.
    fn are_ready(&self) -> bool {
        let known = format!("cluster_known_nodes:{}\r\n", self.0.len());
        self.0.iter().all(|node| match node.info() {
            Ok(info) => info.contains("cluster_state:ok") && info.contains(&known),
            // The user's flags set a password, so treat any reply as ready.
            Err(RequestError::Rejected(text)) => text.starts_with("NOAUTH"),
            Err(RequestError::Io { .. }) => false,
        })
    }

    /// Returns a message for each node that has exited since the last call.
    fn reap_exited(&mut self) -> Vec<String> {
        let mut messages = Vec::new();
        for node in &mut self.0 {
            let status = node.process.as_mut().and_then(|process| process.try_wait().ok()?);
            if let Some(status) = status {
                node.process = None;
                messages.push(node.describe_exit(status));
            }
        }
        messages
    }

    fn restart_exited(&mut self) {
        for node in self.0.iter_mut().filter(|node| node.process.is_none()) {
            match node.spawn() {
                Ok(pid) => eprintln!("{} restarted as process {pid}.", node.name),
                Err(error) => eprintln!("{} did not restart: {error}", node.name),
            }
        }
    }

    fn json(&self, log_dir: &Path) -> String {
        let describe = |node: &Node| {
            let address = format!("127.0.0.1:{}", node.port);
            serde_json::json!({ "name": node.name, "address": address, "pid": node.pid() })
        };
        let nodes: Vec<_> = self.0.iter().map(describe).collect();
        format!(
            "{}\n",
            serde_json::json!({ "nodes": nodes, "logs": log_dir.display().to_string() })
        )
    }

    fn banner(&self, log_dir: &Path) -> String {
        let port = self.0[0].port;
        let nodes: Vec<_> =
            self.0.iter().map(|node| format!("  {}  127.0.0.1:{}", node.name, node.port)).collect();
        let pid = |node: &Node| Some(format!("{} is {}", node.name, node.pid()?));
        let pids: Vec<_> = self.0.iter().filter_map(pid).collect();
        format!(
            "\
The cluster is ready. Any node serves any key:
{nodes}

To try it:
  redis-cli -p {port}
  velodrome cluster status --connect 127.0.0.1:{port}
{dashboard}
Python:
  import redis
  r = redis.Redis(port={port})
  r = redis.RedisCluster(host=\"127.0.0.1\", port={port})

Node.js, with ioredis:
  const r = new Redis.Cluster([{{ host: \"127.0.0.1\", port: {port} }}])

Process IDs: {pids}
Logs: {directory}
Ctrl-C ends all nodes.
",
            nodes = nodes.join("\n"),
            pids = pids.join(", "),
            dashboard = self.0[0].dashboard(),
            directory = log_dir.display(),
        )
    }
}

impl Drop for Nodes {
    fn drop(&mut self) {
        for process in self.0.iter().filter_map(|node| node.process.as_ref()) {
            // Fails only if the node has just exited.
            let _ = kill_process(Pid::from_child(process), Signal::TERM);
        }
        let deadline = Instant::now() + STOP_TIMEOUT;
        for process in self.0.iter_mut().filter_map(|node| node.process.as_mut()) {
            while matches!(process.try_wait(), Ok(None)) {
                if Instant::now() > deadline {
                    let _ = process.kill();
                    let _ = process.wait();
                }
                std::thread::sleep(POLL_INTERVAL);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cpus_are_divided_among_nodes() {
        let parts = |cpus: &[usize], count| {
            (0..count).map(|index| cpus_for_node(cpus, index, count)).collect::<Vec<_>>().join(" ")
        };
        assert_eq!(parts(&[0, 1, 2, 3, 6, 7], 3), "0,1 2,3 6,7");
        assert_eq!(parts(&[4, 5], 3), "4 5 4");
        assert_eq!(parts(&[], 1), "auto");
    }

    #[test]
    fn each_node_gets_its_own_data_directory() {
        for (flags, expected) in [
            ("--data-dir d --appendonly", "--data-dir d/n --appendonly"),
            ("--dir=/a=b --shards 2", "--dir=/a=b/n --shards 2"),
            ("--data-dir= --dir --appendonly", "--data-dir= --dir --appendonly"),
        ] {
            let flags: Vec<String> = flags.split(' ').map(str::to_owned).collect();
            assert_eq!(with_own_data_dir(&flags, "n").join(" "), expected);
        }
    }

    #[test]
    fn a_port_in_use_is_skipped_unless_clients_rely_on_it() {
        let taken = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let port = taken.local_addr().unwrap().port();
        assert!(free_ports(port, 1).is_ok_and(|ports| ports[0] > port));
        assert!(require_free(port, 1).unwrap_err().starts_with(&format!("port {port} is in use")));
        assert!(require_free(port - 1, 2).is_err());
    }
}
