//! Bytes come back unchanged and in order, for any number of connections and however they are
//! split.

use std::io::{Read, Write};
use std::net::TcpListener;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use crate::rig::{Rig, client, for_each_backend, pattern};
use velodrome_net::{Address, Driver, DriverChoice, DriverConfig, Event, Limits, Wait, mono_ns};

fn echo(choice: DriverChoice, clients: usize, len: usize, piece: usize) {
    println!("{choice:?}: {clients} clients, {len} bytes in pieces of {piece}");
    echo_with(Rig::new(choice), clients, len, piece);
}

fn echo_with(mut rig: Rig, clients: usize, len: usize, piece: usize) {
    let addr = rig.addr;
    let threads: Vec<_> = (0..clients)
        .map(|seed| {
            thread::spawn(move || {
                let mut reader = client(addr);
                let mut writer = reader.try_clone().unwrap();
                let sent = pattern(len, seed as u64);
                let expected = sent.clone();
                let writing = thread::spawn(move || {
                    sent.chunks(piece).for_each(|piece| writer.write_all(piece).unwrap());
                    writer.shutdown(std::net::Shutdown::Write).unwrap();
                });
                let mut got = Vec::new();
                reader.read_to_end(&mut got).unwrap();
                writing.join().unwrap();
                assert!(got == expected, "echo differs: {} of {} bytes", got.len(), len);
            })
        })
        .collect();
    rig.until("every client is done", |rig| rig.closed == clients);
    threads.into_iter().for_each(|thread| thread.join().unwrap());
    assert_eq!(rig.driver.connections(), 0);
}

#[test]
fn echo_works_with_busy_polling() {
    for_each_backend(|choice| {
        let mut rig = Rig::new(choice);
        match rig.driver.enable_busy_poll(50) {
            Ok(()) => assert_eq!(choice, DriverChoice::IoUring),
            Err(error) if choice == DriverChoice::Epoll => {
                assert!(error.to_string().contains("net.core.busy_poll"), "{error}");
            }
            Err(error) => assert!(error.to_string().contains("Linux 6.9"), "{error}"),
        }
        echo_with(rig, 4, 10_000, 100);
    });
}

#[test]
fn one_small_message() {
    for_each_backend(|choice| echo(choice, 1, 5, 5));
}

#[test]
fn byte_by_byte() {
    for_each_backend(|choice| echo(choice, 3, 2000, 1));
}

#[test]
fn pipelines_of_many_clients() {
    for_each_backend(|choice| echo(choice, 50, 100_000, 1460));
}

#[test]
fn eight_mebibytes_both_ways() {
    for_each_backend(|choice| echo(choice, 2, 8 << 20, 1 << 20));
}

#[test]
fn request_response_without_pipelining() {
    for_each_backend(|choice| {
        let mut rig = Rig::new(choice);
        let addr = rig.addr;
        let pinging = thread::spawn(move || {
            let mut client = client(addr);
            let mut got = [0; 6];
            for _ in 0..500 {
                client.write_all(b"PING\r\n").unwrap();
                client.read_exact(&mut got).unwrap();
                assert_eq!(&got, b"PING\r\n");
            }
        });
        rig.until("the client disconnects", |rig| rig.closed == 1);
        pinging.join().unwrap();
    });
}

#[test]
fn few_receive_blocks_serve_many_senders() {
    for_each_backend(|choice| {
        let limits = Limits { receive_blocks: 2, receive_block_bytes: 4096, ..Limits::default() };
        echo_with(Rig::with_limits(choice, limits), 64, 60_000, 60_000);
    });
}

#[test]
fn echo_works_without_incremental_buffers() {
    for_each_backend(|choice| {
        for (receive_blocks, receive_block_bytes) in [(32, 128 << 10), (2, 4096)] {
            let limits = Limits { receive_blocks, receive_block_bytes, ..Limits::default() };
            let config = DriverConfig { choice, limits, whole_blocks: true, ..Default::default() };
            echo_with(Rig::with_driver(Driver::new(config).unwrap()), 20, 500_000, 5000);
        }
    });
}

#[test]
fn a_busy_driver_sleeps_when_the_load_ends() {
    for_each_backend(|choice| {
        let mut rig = Rig::new(choice);
        let mut clients: Vec<_> = (0..40).map(|_| rig.client()).collect();
        rig.until("all are adopted", |rig| rig.conns.len() == 40);
        for round in 1..50 {
            clients.iter_mut().for_each(|client| client.write_all(b"PING\r\n").unwrap());
            rig.until("all are received", |rig| {
                rig.seen.values().map(|seen| seen.received).sum::<usize>() == round * 40 * 6
            });
        }
        // Nothing happens except one wake-up at the end, so `turns` counts spurious ones.
        let waker = rig.driver.waker();
        let waking = thread::spawn(move || {
            thread::park_timeout(Duration::from_millis(100));
            waker.wake();
        });
        let mut turns = 0;
        while !rig.turn(Wait::Until(None)).iter().any(|event| matches!(event, Event::Mailbox)) {
            turns += 1;
        }
        waking.join().unwrap();
        assert!(turns <= 20, "{turns} turns although nothing happens any more");
    });
}

#[test]
fn shared_pieces_stay_in_order() {
    for_each_backend(|choice| {
        let mut rig = Rig::new(choice);
        let (mut client, conn) = rig.pair();
        let value: Arc<Vec<u8>> = Arc::new(pattern(300_000, 1));
        let mut expected = Vec::new();
        for round in 0..40_u8 {
            let header = vec![round; round as usize];
            rig.driver.output(conn).unwrap().extend_from_slice(&header);
            assert!(rig.driver.send_shared(conn, value.clone()));
            expected.extend_from_slice(&header);
            expected.extend_from_slice(&value);
        }
        rig.driver.output(conn).unwrap().extend_from_slice(b"end");
        expected.extend_from_slice(b"end");
        assert_eq!(rig.driver.unsent_shared_bytes(conn), 40 * value.len());
        let reading = thread::spawn(move || {
            let mut got = vec![0; expected.len()];
            client.read_exact(&mut got).unwrap();
            assert!(got == expected);
            client
        });
        rig.until("all is sent", |rig| {
            Arc::strong_count(&value) == 1 && rig.driver.unsent_bytes(conn) == 0
        });
        assert_eq!(rig.seen(conn).sent, 1, "one backlog, one report");
        reading.join().unwrap();
    });
}

#[test]
fn short_output_is_expedited_without_a_poll() {
    for_each_backend(|choice| {
        let mut rig = Rig::new(choice);
        let (mut client, conn) = rig.pair();
        rig.driver.output(conn).unwrap().extend_from_slice(b"first");
        rig.driver.expedite(conn);
        let mut got = [0; 5];
        client.read_exact(&mut got).unwrap();
        assert_eq!(&got, b"first");
        rig.driver.output(conn).unwrap().extend(pattern(20_000, 1));
        rig.driver.expedite(conn);
        assert_eq!((rig.driver.unsent_bytes(conn), rig.driver.sent_total(conn)), (20_000, 5));
    });
}

#[test]
fn a_full_socket_that_the_driver_has_connected_does_not_block_it() {
    for_each_backend(|choice| {
        let (mut rig, unread) = (Rig::new(choice), TcpListener::bind("127.0.0.1:0").unwrap());
        let conn = rig.driver.connect(&Address::Tcp(unread.local_addr().unwrap())).unwrap();
        rig.driver.output(conn).unwrap().push(0);
        rig.until("it is connected", |rig| rig.driver.sent_total(conn) == 1);
        let is_full = (0..10_000).any(|_| {
            rig.driver.output(conn).unwrap().extend_from_slice(&[0; 10_000]);
            rig.driver.expedite(conn);
            rig.driver.unsent_bytes(conn) > 0
        });
        assert!(is_full);
    });
}

#[test]
fn an_idle_driver_stays_asleep() {
    for_each_backend(|choice| {
        let mut rig = Rig::new(choice);
        let (_client, _conn) = rig.pair();
        rig.turn(Wait::Now);
        let until = mono_ns() + 100_000_000;
        let mut turns = 0;
        while mono_ns() < until {
            rig.turn(Wait::Until(Some(until)));
            turns += 1;
        }
        assert!(turns <= 3, "{turns} turns although nothing happened");
    });
}

#[test]
fn corked_output_is_sent_on_uncork_or_timeout() {
    for_each_backend(|choice| {
        let mut rig = Rig::new(choice);
        let (mut client, conn) = rig.pair();
        let start_ns = mono_ns();
        rig.driver.output(conn).unwrap().extend_from_slice(b"first ");
        rig.driver.cork(conn);
        rig.turn(Wait::Now);
        let unsent = rig.driver.unsent_bytes(conn);
        // On a loaded machine the cork may already have timed out.
        assert!(unsent == 6 || mono_ns() - start_ns > 50_000, "{unsent} bytes kept");
        rig.driver.output(conn).unwrap().extend_from_slice(b"second ");
        rig.driver.uncork(conn);
        rig.turn(Wait::Now);
        assert_eq!(rig.driver.unsent_bytes(conn), 0, "uncorked");
        rig.driver.output(conn).unwrap().extend_from_slice(b"third");
        rig.driver.cork(conn);
        // Nothing else happens, so the driver must wake by itself.
        rig.until("it is sent", |rig| rig.driver.unsent_bytes(conn) == 0);
        let mut got = [0; 18];
        client.read_exact(&mut got).unwrap();
        assert_eq!(&got, b"first second third");
    });
}
