//! The driver survives running out of file descriptors, and leaks none.
//!
//! The tests change the process's limit and count its descriptors. So this program runs them one
//! after another in `main`.

#[path = "net/rig/mod.rs"]
mod rig;

use std::fs::File;
use std::io::Read;
use std::net::TcpStream;
use std::time::Duration;

use rig::{Rig, for_each_backend, open_descriptors};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use velodrome_net::{Event, Limits, Wait, mono_ns};

fn main() {
    for_each_backend(survives_descriptor_exhaustion);
    for_each_backend(leaks_nothing_over_many_connections);
    for_each_backend(serves_two_thousand);
    println!("descriptors: 3 tests passed");
}

fn set_limit(current: u64) -> u64 {
    let limit = getrlimit(Resource::Nofile);
    let next = Rlimit { current: Some(current), maximum: limit.maximum };
    setrlimit(Resource::Nofile, next).unwrap();
    limit.current.unwrap()
}

/// Opens files until no descriptor is left.
fn exhaust_descriptors() -> Vec<File> {
    std::iter::from_fn(|| File::open("/dev/null").ok()).collect()
}

/// When descriptors are exhausted, pending peers get an error and are dropped. Later ones are
/// served normally.
fn survives_descriptor_exhaustion(choice: velodrome_net::DriverChoice) {
    // This must precede the driver, because io_uring captures the limit when the accept is
    // submitted.
    let before = set_limit(200);
    let mut rig = Rig::new(choice);
    let mut kept: Vec<_> = (0..4).map(|_| rig.pair().0).collect();
    let clients: Vec<TcpStream> = (0..3).map(|_| rig.client()).collect();
    let fillers = exhaust_descriptors();
    let mut failures = 0;
    let deadline = mono_ns() + 20_000_000_000;
    while failures == 0 {
        assert!(mono_ns() < deadline, "the failure is never reported");
        for event in rig.turn(Wait::Until(Some(mono_ns() + 20_000_000))) {
            match event {
                Event::AcceptFailed { error } => {
                    assert_eq!(error.raw_os_error(), Some(libc::EMFILE));
                    failures += 1;
                }
                other => panic!("{other:?}"),
            }
        }
    }
    drop(fillers);
    for mut client in clients {
        client.set_read_timeout(Some(Duration::from_secs(20))).unwrap();
        let mut reply = String::new();
        client.read_to_string(&mut reply).unwrap();
        assert_eq!(reply, "-ERR max number of clients reached\r\n");
    }
    let (client, _) = rig.pair();
    kept.push(client);
    drop(kept);
    rig.until("all are closed", |rig| rig.closed == 5);
    set_limit(before);
    println!("{choice:?}: survived descriptor exhaustion");
}

fn leaks_nothing_over_many_connections(choice: velodrome_net::DriverChoice) {
    let mut rig = Rig::new(choice);
    drop(rig.pair());
    rig.until("the first is closed", |rig| rig.closed == 1);
    let before = open_descriptors();
    let rounds = 10_000 / 50;
    for round in 0..rounds {
        let clients: Vec<_> = (0..50).map(|_| rig.client()).collect();
        let adopted = 1 + (round + 1) * 50;
        rig.until("all are adopted", |rig| rig.conns.len() == adopted);
        if round % 3 == 0 {
            let conns = rig.conns.split_off(adopted - 50);
            conns.iter().for_each(|conn| rig.driver.abort(*conn));
            rig.conns.extend(conns);
        }
        drop(clients);
        rig.until("all are closed", |rig| rig.closed == adopted);
    }
    assert_eq!(open_descriptors(), before);
    assert_eq!(rig.driver.connections(), 0);
    drop(rig);
    println!("{choice:?}: no leak over {} connections", rounds * 50);
}

fn serves_two_thousand(choice: velodrome_net::DriverChoice) {
    use std::io::Write;
    let limits = Limits { receive_blocks: 4, receive_block_bytes: 16 << 10, ..Limits::default() };
    let mut rig = Rig::with_limits(choice, limits);
    let mut clients = Vec::new();
    while clients.len() < 2000 {
        clients.extend((0..100).map(|_| rig.client()));
        let count = clients.len();
        rig.until("they are adopted", |rig| rig.conns.len() == count);
    }
    let line = [b'x'; 500];
    clients.iter_mut().for_each(|client| client.write_all(&line).unwrap());
    rig.until("all bytes are received", |rig| {
        rig.seen.values().map(|seen| seen.received).sum::<usize>() == 2000 * line.len()
    });
    rig.turn(Wait::Now);
    let mut got = [0; 500];
    clients.iter_mut().for_each(|client| client.read_exact(&mut got).unwrap());
    drop(clients);
    rig.until("all are closed", |rig| rig.closed == 2000);
    println!("{choice:?}: served 2000");
}
