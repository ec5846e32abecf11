//! The shard counts and I/O drivers on which a test runs.

use std::io::Write;
use std::sync::OnceLock;

use velodrome_sample::sample;

/// The shard count and I/O driver of a node.
#[derive(Clone, Copy, Debug)]
pub struct Topology {
    /// The value of `--shards`.
    pub shards: usize,
    /// The value of `--driver`.
    pub driver: &'static str,
}

impl Topology {
    /// One shard on epoll, which every host supports.
    pub const DEFAULT: Topology = Topology { shards: 1, driver: "epoll" };
}

/// Runs each test on io_uring and on epoll, with one and with two shards.
#[macro_export]
macro_rules! on_every_topology {
    ($($test:ident,)+) => {
        $crate::on_every_topology! { io_uring, "io_uring", [2, 1], $($test,)+ }
        $crate::on_every_topology! { epoll, "epoll", [1, 2], $($test,)+ }
    };
    ($name:ident, $driver:literal, $shards:expr, $($test:ident,)+) => {
        mod $name {
            $(
                #[test]
                fn $test() {
                    $crate::run_on($driver, &$shards, super::$test);
                }
            )+
        }
    };
}

/// Runs a test with a [`sample`] of these shard counts. If the host forbids io_uring, the test is
/// skipped with a message.
pub fn run_on(driver: &'static str, shard_counts: &[usize], test: fn(Topology)) {
    if driver == "io_uring" && !io_uring_allowed() {
        return;
    }
    for &shards in sample(shard_counts) {
        println!("--shards {shards}");
        test(Topology { shards, driver });
    }
}

/// Whether the host allows io_uring. If not, it prints a message that the test scripts look for.
pub fn io_uring_allowed() -> bool {
    static PROBE_ERROR: OnceLock<Option<String>> = OnceLock::new();
    let probe_error = PROBE_ERROR.get_or_init(|| {
        let choice = velodrome_net::DriverChoice::IoUring;
        let config = velodrome_net::DriverConfig { choice, ..Default::default() };
        velodrome_net::Driver::new(config).err().map(|error| error.to_string())
    });
    let Some(error) = probe_error else { return true };
    let line = format!("skipped: io_uring refused: {error}");
    println!("{line}");
    if let Some(path) = std::env::var_os("VELODROME_SKIPS") {
        let file = std::fs::OpenOptions::new().create(true).append(true).open(path);
        writeln!(file.expect("the skip list opens"), "{line}").expect("the skip list is writable");
    }
    false
}
