//! Starts the servers that are measured: on loopback, pinned to cores, without persistence.

pub(crate) mod port;
pub mod process;
pub mod tls;

use std::fs::{self, File};
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use clap::{Args, ValueEnum};
use rustix::process::{Pid, Signal, kill_process};
use rustix::thread::{CpuSet, sched_setaffinity};
use tempfile::TempDir;

use crate::limits::{MEMCACHED_MEMORY_MIB, OUTPUT_TAIL_LEN_MAX, REPLY_WAIT_MAX, START_WAIT_MAX};
use crate::protocol::{Protocol, encode_words};
use crate::server::port::ReservedPort;
use crate::server::tls::{Certificate, TlsClient};
use crate::signals;

/// Polling interval while waiting for a server.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The CPU cores that a benchmark uses.
#[derive(Args, Clone, Copy, Debug)]
pub struct Cores {
    /// CPU core for the servers
    #[arg(long, default_value_t = 0)]
    pub server_core: usize,
    /// CPU core for the load generator, and for the second shard if there is one
    #[arg(long, default_value_t = 1)]
    pub load_core: usize,
}

impl Cores {
    /// Pins the calling thread to the load generator's core.
    pub(crate) fn pin_to_load_core(&self) -> Result<()> {
        pin_to(self.load_core).context("cannot run on --load-core")
    }
}

/// Pins the calling thread.
pub(crate) fn pin_to(core: usize) -> rustix::io::Result<()> {
    let mut only = CpuSet::new();
    only.set(core);
    sched_setaffinity(None, &only)
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Kind {
    #[value(skip)]
    Velodrome,
    Redis,
    Valkey,
    Memcached,
    Dragonfly,
    Pogocache,
}

impl Kind {
    /// The usual name of the program.
    pub fn program(self) -> &'static str {
        match self {
            Kind::Velodrome => "target/release/velodrome",
            Kind::Redis => "redis-server",
            Kind::Valkey => "valkey-server",
            Kind::Memcached => "memcached",
            Kind::Dragonfly => "dragonfly",
            Kind::Pogocache => "pogocache",
        }
    }

    /// The name in flags and reports.
    pub fn name(self) -> String {
        format!("{self:?}").to_lowercase()
    }

    pub fn is_installed(self) -> bool {
        let mut command = Command::new(self.program());
        command.arg("--version").stdout(Stdio::null()).stderr(Stdio::null());
        command.status().is_ok_and(|status| status.success())
    }

    /// The server's native protocol.
    fn protocol(self) -> Protocol {
        if self == Kind::Memcached { Protocol::MemcachedText } else { Protocol::Resp }
    }

    /// The command line that runs this server on loopback without persistence. Redis and Valkey get
    /// one thread; the others get one per core.
    fn flags(self, protocol: Protocol, port: u16, cores: &str) -> String {
        let threads = cores.split(',').count();
        match self {
            Kind::Velodrome => {
                let is_resp = protocol == Protocol::Resp;
                let (resp, memcached) = if is_resp { (port, 0) } else { (0, port) };
                format!(
                    "--bind 127.0.0.1 --resp-port {resp} --memcached-port {memcached} \
                     --shards {threads}"
                )
            }
            // `--save` takes the empty argument after the last space.
            Kind::Redis | Kind::Valkey => {
                format!("--bind 127.0.0.1 --port {port} --appendonly no --save ")
            }
            Kind::Memcached => {
                format!(
                    "-l 127.0.0.1 -p {port} -t {threads} -m {MEMCACHED_MEMORY_MIB} -c 20000 -u root"
                )
            }
            Kind::Dragonfly => {
                format!("--bind 127.0.0.1 --port {port} --proactor_threads {threads} --dbfilename=")
            }
            Kind::Pogocache => {
                format!("-h 127.0.0.1 -p {port} --threads {threads} --maxconns 10000")
            }
        }
    }
}

/// A running server. Dropping it kills the process.
pub struct Server {
    pub name: String,
    address: SocketAddr,
    protocol: Protocol,
    /// Set if the address uses TLS.
    tls: Option<TlsClient>,
    child: Child,
    /// Contains the server's output and its files.
    dir: TempDir,
    /// The servers that replicate this one. They end with it.
    pub replicas: Vec<Server>,
}

impl Server {
    /// Starts `program` on `cores`, with one shard per core if it has shards, and waits until it
    /// listens.
    ///
    /// # Errors
    /// If it does not start. The error contains the end of its output.
    pub fn start(
        name: &str,
        kind: Kind,
        program: &Path,
        cores: &[usize],
        extra_flags: &[String],
    ) -> Result<Server> {
        Server::start_with_protocol(kind.protocol(), name, kind, program, cores, extra_flags)
    }

    /// Like [`Server::start`], for a server that is benchmarked over `protocol`.
    ///
    /// # Errors
    /// Those of [`Server::start`].
    pub fn start_with_protocol(
        protocol: Protocol,
        name: &str,
        kind: Kind,
        program: &Path,
        cores: &[usize],
        extra_flags: &[String],
    ) -> Result<Server> {
        let port = ReservedPort::new()?;
        let address = port.address();
        let dir = TempDir::with_prefix("velodrome-bench-")?;
        let output = File::create(dir.path().join("output"))?;
        let cores: Vec<String> = cores.iter().map(usize::to_string).collect();
        let cores = cores.join(",");
        // The server runs in another directory, where a relative path would not work.
        let is_path = program.components().count() > 1;
        let found = if is_path { fs::canonicalize(program) } else { Ok(program.to_owned()) };
        let found = found.with_context(|| format!("cannot find {}", program.display()))?;
        let child = Command::new("taskset")
            .args(["-c", &cores])
            .arg(found)
            .args(kind.flags(protocol, address.port(), &cores).split(' '))
            .args(extra_flags)
            // Pin the shards and disable HTTP. A benchmark can override both by flags.
            .env("VELODROME_CORES", &cores)
            .env("VELODROME_HTTP_PORT", "0")
            .current_dir(dir.path())
            .stdin(Stdio::null())
            .stderr(output.try_clone()?)
            .stdout(output)
            .spawn()
            .context("cannot run taskset; install util-linux")?;
        let (name, replicas) = (name.to_owned(), Vec::new());
        let mut server = Server { name, address, protocol, tls: None, child, dir, replicas };
        server.wait()?;
        Ok(server)
    }

    /// Like [`Server::start`], for a server that is benchmarked over RESP with TLS.
    ///
    /// # Errors
    /// Those of [`Server::start`].
    pub fn start_with_tls(
        certificate: &Certificate,
        name: &str,
        kind: Kind,
        program: &Path,
        cores: &[usize],
        extra_flags: &[String],
    ) -> Result<Server> {
        ensure!(
            matches!(kind, Kind::Velodrome | Kind::Redis | Kind::Valkey),
            "{name} cannot be benchmarked with --tls"
        );
        let port = ReservedPort::new()?;
        let address = port.address();
        let flags = [extra_flags, &certificate.flags(address.port())].concat();
        let mut server = Server::start(name, kind, program, cores, &flags)?;
        (server.address, server.tls) = (address, Some(certificate.client()));
        server.wait()?;
        Ok(server)
    }

    /// Waits until the server accepts connections. If it exits or times out, fails with its output.
    fn wait(&mut self) -> Result<()> {
        let deadline = Instant::now() + START_WAIT_MAX;
        while TcpStream::connect(self.address).is_err() {
            let exit_status = self.child.try_wait()?;
            if exit_status.is_some() || Instant::now() > deadline {
                let output = fs::read(self.dir.path().join("output")).unwrap_or_default();
                let tail = &output[output.len().saturating_sub(OUTPUT_TAIL_LEN_MAX)..];
                bail!("{} did not start:\n{}", self.name, String::from_utf8_lossy(tail));
            }
            std::thread::sleep(POLL_INTERVAL);
        }
        Ok(())
    }

    pub fn address(&self) -> SocketAddr {
        self.address
    }

    pub fn protocol(&self) -> Protocol {
        self.protocol
    }

    pub fn tls(&self) -> Option<TlsClient> {
        self.tls.clone()
    }

    /// Stops all its threads until [`Server::resume`].
    ///
    /// # Errors
    /// If the process is gone.
    pub fn suspend(&self) -> Result<()> {
        Ok(kill_process(Pid::from_child(&self.child), Signal::STOP)?)
    }

    /// # Errors
    /// If the process is gone.
    pub fn resume(&self) -> Result<()> {
        Ok(kill_process(Pid::from_child(&self.child), Signal::CONT)?)
    }

    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Its process and those of its replicas.
    pub fn pids(&self) -> Vec<u32> {
        [self].into_iter().chain(&self.replicas).map(Server::pid).collect()
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        // The server has no data to save, so it can be killed.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Polls until `is_done`, or fails on a signal. Returns `false` if that takes longer than `wait_max`.
pub(crate) fn poll_until(
    wait_max: Duration,
    mut is_done: impl FnMut() -> Result<bool>,
) -> Result<bool> {
    let started = Instant::now();
    while !is_done()? {
        signals::check()?;
        if started.elapsed() >= wait_max {
            return Ok(false);
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    Ok(true)
}

/// Sends one command whose reply is a simple or bulk string.
///
/// # Errors
/// On an error reply or a timeout.
pub fn query(node: SocketAddr, words: &[&[u8]]) -> Result<String> {
    let mut stream = TcpStream::connect(node)?;
    stream.set_read_timeout(Some(REPLY_WAIT_MAX))?;
    stream.write_all(&encode_words(words))?;
    let (mut reader, mut line) = (BufReader::new(stream), String::new());
    reader.read_line(&mut line)?;
    ensure!(line.starts_with(['+', '$']), "the node replied {line:?}");
    let Some(len) = line.strip_prefix('$') else { return Ok(line) };
    let mut text = vec![0; len.trim_end().parse()?];
    reader.read_exact(&mut text)?;
    Ok(String::from_utf8(text)?)
}

/// A numeric field of one section of `INFO`.
pub(crate) fn info_number(server: &Server, section: &str, field: &str) -> Result<f64> {
    let info = query(server.address(), &[b"INFO", section.as_bytes()])?;
    let value = info.lines().find_map(|line| line.strip_prefix(field)?.strip_prefix(':'));
    Ok(value.with_context(|| format!("INFO has no {field}"))?.parse()?)
}

/// The server's `used_memory`: items plus index. RSS would also include the replication backlog.
pub(crate) fn used_bytes(server: &Server) -> Result<f64> {
    info_number(server, "memory", "used_memory")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn multi_threaded_servers_get_one_thread_per_core() {
        for (kind, expected) in [
            (Kind::Velodrome, "--shards 3"),
            (Kind::Memcached, "-t 3 "),
            (Kind::Dragonfly, "--proactor_threads 3 "),
            (Kind::Pogocache, "--threads 3 "),
        ] {
            let flags = kind.flags(kind.protocol(), 7000, "0,2,4");
            assert!(flags.contains(expected), "{flags}");
        }
    }

    #[test]
    fn reports_a_missing_program_and_an_early_exit() {
        let start_error = |program: &str| {
            let started = Server::start("it", Kind::Redis, Path::new(program), &[0], &[]);
            format!("{:#}", started.err().unwrap())
        };
        assert!(start_error("/nonexistent/x").contains("cannot find /nonexistent/x"));
        assert!(start_error("nonexistent").contains("it did not start:\ntaskset: "));
    }
}
