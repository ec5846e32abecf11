//! One `velodrome` process, started and stopped by a test.

use std::net::SocketAddr;
use std::os::unix::process::ExitStatusExt;
use std::path::PathBuf;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::Arc;

use redis::Connection;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::process::{Pid, PidfdFlags, Signal, kill_process, pidfd_open};
use tempfile::TempDir;

use crate::binary::binary;
use crate::client::connect;
use crate::output::Output;
use crate::ports::free_port;
use crate::topology::Topology;
use crate::wait::TIMEOUT;

/// Number of ports to try, since another process may bind a free port first.
const PORT_ATTEMPTS_MAX: usize = 8;

/// The exit code and output of a process.
#[derive(Debug)]
pub struct ExitOutput {
    /// `None` if a signal killed the process.
    pub code: Option<i32>,
    /// All of its standard output.
    pub stdout: String,
    /// All of its standard error.
    pub stderr: String,
}

impl ExitOutput {
    /// Asserts exit code 1 and a single line on standard error that contains all `needles`.
    pub fn assert_startup_error(&self, needles: &[&str]) {
        self.assert_failed(1, needles);
    }

    /// Asserts exit code `code` and a single line on standard error that contains all `needles`.
    pub fn assert_failed(&self, code: i32, needles: &[&str]) {
        assert_eq!(self.code, Some(code), "{self:?}");
        assert_eq!(self.stderr.lines().count(), 1, "{self:?}");
        assert!(self.stderr.starts_with("velodrome: "), "{self:?}");
        for needle in needles {
            assert!(self.stderr.contains(needle), "{needle} is not in {self:?}");
        }
    }
}

/// A running node, its temporary directory and its output.
pub struct Node {
    child: Child,
    exited: Option<ExitStatus>,
    dir: TempDir,
    stdout: Arc<Output>,
    stderr: Arc<Output>,
    /// The RESP port; 0 for [`Node::spawn_with_args`].
    pub port: u16,
}

impl Node {
    /// Starts a node and waits until it is ready.
    pub fn start(topology: Topology, args: &[&str]) -> Node {
        Node::start_with(&binary, topology, args)
    }

    /// Starts a node on a given port, such as that of a stopped node, and waits until it is ready.
    pub fn start_on_port(topology: Topology, port: u16) -> Node {
        let node = Node::spawn(binary(), topology, &[], port);
        node.wait_for_log("is ready");
        node
    }

    /// Starts a node with a custom command, such as one that sets resource limits.
    pub fn start_with(command: &dyn Fn() -> Command, topology: Topology, args: &[&str]) -> Node {
        for _ in 0..PORT_ATTEMPTS_MAX {
            let mut node = Node::spawn(command(), topology, args, free_port());
            let Err(log) = node.stdout.wait_for("is ready") else { return node };
            let output = node.wait_with_output();
            let port_lost = output.stderr.contains(&node.port.to_string());
            assert!(port_lost, "the node failed to start: {output:?}\n{log}");
        }
        panic!("other processes bound every port that was tried");
    }

    /// Starts a node without waiting for it.
    pub fn spawn(mut command: Command, topology: Topology, args: &[&str], port: u16) -> Node {
        let dir = tempfile::tempdir().expect("a temporary directory");
        command
            .args(["--shards", &topology.shards.to_string(), "--driver", topology.driver])
            // However few CPUs there are, every shard serves clients, as on a large machine.
            .args(["--connection-shards", &topology.shards.to_string()])
            .args(["--resp-port", &port.to_string()])
            .arg("--unix-socket")
            .arg(dir.path().join("socket"))
            .args(["--log-format", "json"])
            .args(args);
        Node::launch(command, dir, port)
    }

    /// Runs the binary with only these arguments, without waiting for it.
    pub fn spawn_with_args(args: &[&str]) -> Node {
        let mut command = binary();
        command.args(args);
        Node::launch(command, tempfile::tempdir().expect("a temporary directory"), 0)
    }

    /// The same with only these variables, so that no port is disabled.
    pub fn spawn_with_env(args: &[String], env: &[(String, String)]) -> Node {
        let mut command = binary();
        command.args(args).env_clear().envs(env.iter().cloned());
        Node::capture(command, tempfile::tempdir().expect("a temporary directory"), 0)
    }

    fn launch(mut command: Command, dir: TempDir, port: u16) -> Node {
        // A test that needs one of these ports passes the flag, which overrides the variable.
        command
            .env_clear()
            .env("TMPDIR", dir.path())
            .env("VELODROME_HTTP_PORT", "0")
            .env("VELODROME_MEMCACHED_PORT", "0");
        Node::capture(command, dir, port)
    }

    fn capture(mut command: Command, dir: TempDir, port: u16) -> Node {
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.spawn().expect("the binary starts");
        let stdout = Output::collect(child.stdout.take().expect("piped"));
        let stderr = Output::collect(child.stderr.take().expect("piped"));
        Node { child, exited: None, dir, stdout, stderr, port }
    }

    /// The address for RESP clients.
    pub fn address(&self) -> SocketAddr {
        SocketAddr::from(([127, 0, 0, 1], self.port))
    }

    /// The address for RESP clients as a `redis://` URL.
    pub fn url(&self) -> String {
        format!("redis://{}", self.address())
    }

    /// The path of its Unix socket.
    pub fn unix_socket(&self) -> PathBuf {
        self.dir.path().join("socket")
    }

    /// Opens a RESP2 connection.
    pub fn connect(&self) -> Connection {
        connect(&self.url())
    }

    /// Opens a RESP3 connection.
    pub fn connect_resp3(&self) -> Connection {
        connect(&format!("{}/?protocol=resp3", self.url()))
    }

    /// Waits for the first line of the server log that contains `needle`.
    pub fn wait_for_log(&self, needle: &str) -> String {
        let found = self.stdout.wait_for(needle);
        found.unwrap_or_else(|log| panic!("{needle} is not in the server log:\n{log}"))
    }

    /// Sends the process a signal.
    pub fn signal(&self, signal: Signal) {
        kill_process(self.pid(), signal).expect("the node runs");
    }

    /// Waits for the process to exit and returns its exit code and output.
    pub fn wait_with_output(&mut self) -> ExitOutput {
        let code = self.wait_for_exit().code();
        ExitOutput { code, stdout: self.stdout.wait_for_eof(), stderr: self.stderr.wait_for_eof() }
    }

    /// Waits for the process to exit and returns the signal that killed it.
    pub fn killed_by(&mut self) -> Option<i32> {
        let signal = self.wait_for_exit().signal();
        // The test killed it on purpose, so `Drop` must not report a crash.
        self.exited = signal.map(|_| ExitStatus::from_raw(0)).or(self.exited);
        signal
    }

    /// Waits until the node is ready. Returns false if it exits first.
    pub fn is_ready(&self) -> bool {
        self.stdout.wait_for("is ready").is_ok()
    }

    /// A field of `/proc/PID/status` in bytes, such as `VmRSS` (current) or `VmHWM` (peak).
    pub fn memory_bytes(&self, field: &str) -> usize {
        let path = format!("/proc/{}/status", self.child.id());
        let status = std::fs::read_to_string(path).expect("the node runs");
        let line = status.lines().find(|line| line.starts_with(field)).expect("the field exists");
        line.split_whitespace().nth(1).unwrap().parse::<usize>().unwrap() * 1024
    }

    /// How many file descriptors the node has open.
    pub fn open_fd_count(&self) -> usize {
        let dir = format!("/proc/{}/fd", self.child.id());
        std::fs::read_dir(dir).expect("the node runs").count()
    }

    /// The IPv4 TCP ports on which the node listens.
    pub fn listening_ports(&self) -> Vec<u16> {
        let fds =
            std::fs::read_dir(format!("/proc/{}/fd", self.child.id())).expect("the node runs");
        let open: Vec<_> = fds.filter_map(|fd| std::fs::read_link(fd.ok()?.path()).ok()).collect();
        let port_of = |line: &str| {
            let fields: Vec<_> = line.split_whitespace().collect();
            let (address, state, inode) = (fields[1], fields[3], fields[9]);
            let is_own = state == "0A" && open.contains(&format!("socket:[{inode}]").into());
            u16::from_str_radix(address.split_once(':')?.1, 16).ok().filter(|_| is_own)
        };
        let sockets = std::fs::read_to_string("/proc/net/tcp").expect("the table of sockets");
        sockets.lines().skip(1).filter_map(port_of).collect()
    }

    /// The command line, as the process list shows it.
    pub fn command_line(&self) -> String {
        std::fs::read_to_string(format!("/proc/{}/cmdline", self.child.id()))
            .expect("the node runs")
    }

    fn pid(&self) -> Pid {
        Pid::from_child(&self.child)
    }

    fn wait_for_exit(&mut self) -> ExitStatus {
        if let Some(status) = self.exited {
            return status;
        }
        let process = pidfd_open(self.pid(), PidfdFlags::empty()).expect("a child of this process");
        let timeout = Timespec { tv_sec: TIMEOUT.as_secs() as i64, tv_nsec: 0 };
        let mut fds = [PollFd::new(&process, PollFlags::IN)];
        let count = poll(&mut fds, Some(&timeout)).expect("poll");
        assert_eq!(count, 1, "the node did not exit in time");
        let status = self.child.wait().expect("the process has exited");
        self.exited = Some(status);
        status
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        let status = match self.exited {
            Some(status) => Some(status),
            None => {
                let before = self.child.try_wait().ok().flatten();
                let _ = self.child.kill();
                let _ = self.child.wait();
                before
            }
        };
        // A Rust panic exits with 101.
        let crashed = status.is_some_and(|status| !matches!(status.code(), Some(0..=100)));
        if std::thread::panicking() || crashed {
            println!("the node printed:\n{}\n{}", self.stdout.snapshot(), self.stderr.snapshot());
        }
        let exit = status.map(|status| (status.code(), status.signal()));
        assert!(!crashed || std::thread::panicking(), "the node has crashed: {exit:?}");
    }
}
