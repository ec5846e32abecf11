//! Fairness: bulk data is sent and received within a budget per turn, so that no turn takes too
//! long.
//!
//! Small output does not wait behind bulk output, and the driver makes progress without further
//! events.

use std::io::{Read, Write};
use std::sync::{Arc, mpsc};
use std::thread;

use crate::rig::{Rig, for_each_backend, pattern};
use velodrome_net::{DriverChoice, Event, Wait, mono_ns};

/// Maximum bytes sent per turn.
const SEND_BUDGET_BYTES: usize = 256 << 10;
/// Maximum bytes received per turn. A turn may exceed it by up to a block.
const RECEIVE_BUDGET_BYTES: usize = 512 << 10;
/// Additional bytes per socket from a send that waited for it to become writable.
const BLOCKING_SEND_BYTES: usize = 128 << 10;

#[test]
fn a_turn_limits_bulk_output_and_sends_all_small_output() {
    for_each_backend(|choice| {
        let mut rig = Rig::new(choice);
        let value = Arc::new(pattern(4 << 20, 7));
        let pairs: Vec<_> = (0..5).map(|_| rig.pair()).collect();
        let (short, long) = pairs.split_last().unwrap();
        let readers: Vec<_> = long
            .iter()
            .map(|(client, conn)| {
                let (mut client, expected) = (client.try_clone().unwrap(), value.clone());
                assert!(rig.driver.send_shared(*conn, value.clone()));
                thread::spawn(move || {
                    let mut got = vec![0; expected.len()];
                    client.read_exact(&mut got).unwrap();
                    assert!(got == **expected);
                })
            })
            .collect();
        let sent = |rig: &Rig| -> Vec<usize> {
            long.iter().map(|(_, conn)| rig.driver.sent_total(*conn) as usize).collect()
        };
        let mut before = sent(&rig);
        while before.iter().sum::<usize>() < long.len() * value.len() {
            rig.driver.output(short.1).unwrap().extend_from_slice(b"short");
            turn_without_timeout(&mut rig);
            let now = sent(&rig);
            let moved = now.iter().sum::<usize>() - before.iter().sum::<usize>();
            let bound = SEND_BUDGET_BYTES + long.len() * BLOCKING_SEND_BYTES;
            assert!(moved <= bound, "{moved} bytes in one turn");
            assert_eq!(rig.driver.unsent_bytes(short.1), 0, "small output is not delayed");
            before = now;
        }
        readers.into_iter().for_each(|reader| reader.join().unwrap());
    });
}

#[test]
fn the_rest_of_a_partial_send_follows_once_the_socket_is_writable() {
    for_each_backend(|choice| {
        let mut rig = Rig::new(choice);
        let value = pattern(100 << 10, 3);
        let (mut client, conn) = rig.pair_with_window(4 << 10);
        let (expected, (full, filled)) = (value.clone(), mpsc::channel());
        let reader = thread::spawn(move || {
            let mut got = vec![0; expected.len()];
            for values in filled {
                for _ in 0..values {
                    client.read_exact(&mut got).unwrap();
                    assert!(got == expected);
                }
            }
        });
        for _ in 0..4 {
            let mut values = 0;
            while rig.driver.unsent_bytes(conn) == 0 {
                rig.driver.output(conn).unwrap().extend_from_slice(&value);
                values += 1;
                match choice {
                    // io_uring cannot know in advance whether a send will be partial, so it wakes
                    // up to check.
                    DriverChoice::IoUring => turn_without_timeout(&mut rig),
                    _ => rig.turn(Wait::Now).clear(),
                }
            }
            full.send(values).unwrap();
            while rig.driver.unsent_bytes(conn) > 0 {
                turn_without_timeout(&mut rig);
            }
        }
        drop(full);
        reader.join().unwrap();
    });
}

/// Runs a turn that must return before its timeout.
fn turn_without_timeout(rig: &mut Rig) {
    let until = mono_ns() + 30_000_000_000;
    rig.turn(Wait::Until(Some(until)));
    assert!(mono_ns() < until, "the driver makes progress without other events");
}

#[test]
fn a_throttled_turn_receives_within_its_budget() {
    for_each_backend(|choice| {
        let mut rig = Rig::new(choice);
        rig.echo = false;
        rig.driver.throttle_receives(true);
        let sent = pattern(4 << 20, 9);
        let writers: Vec<_> = (0..3)
            .map(|_| {
                let ((mut client, _), sent) = (rig.pair(), sent.clone());
                thread::spawn(move || {
                    client.write_all(&sent).unwrap();
                    client
                })
            })
            .collect();
        let received = |rig: &Rig| rig.seen.values().map(|seen| seen.received).sum::<usize>();
        let mut before = received(&rig);
        while before < writers.len() * sent.len() {
            rig.turn(Wait::Until(Some(mono_ns() + 20_000_000)));
            let now = received(&rig);
            assert!(now - before <= RECEIVE_BUDGET_BYTES, "{} bytes in one turn", now - before);
            before = now;
        }
        writers.into_iter().for_each(|writer| drop(writer.join().unwrap()));
    });
}

#[test]
fn long_input_is_read_directly_within_the_budget_of_a_turn() {
    for_each_backend(|choice| {
        let mut rig = Rig::new(choice);
        rig.echo = false;
        let sent = pattern(16 << 20, 11);
        let (mut clients, conns): (Vec<_>, Vec<_>) = (0..3).map(|_| rig.pair()).unzip();
        clients.iter().for_each(|client| client.set_nonblocking(true).unwrap());
        let (mut written, mut read_len) = ([0; 3], 0);
        let received = |rig: &Rig| rig.seen.values().map(|seen| seen.received).sum::<usize>();
        while received(&rig) < clients.len() * sent.len() {
            conns.iter().for_each(|conn| rig.driver.expect_long_input(*conn));
            for (client, written) in clients.iter_mut().zip(&mut written) {
                *written += client.write(&sent[*written..]).unwrap_or_default();
            }
            let before = received(&rig);
            for event in rig.turn(Wait::Until(Some(mono_ns() + 20_000_000))) {
                let Event::Readable { conn, len } = event else { panic!("{event:?}") };
                let mut bytes = vec![0; len];
                assert_eq!(rig.driver.read(conn, &mut bytes), len);
                assert!(sent[rig.seen[&conn].received..].starts_with(&bytes));
                rig.seen(conn).received += len;
                read_len += len;
            }
            assert!(received(&rig) - before <= RECEIVE_BUDGET_BYTES + (8 << 10));
        }
        assert!(read_len > received(&rig) / 10 * 9, "{read_len} bytes were read directly");
        assert_eq!(rig.driver.read(conns[0], &mut [0; 1]), 0);
    });
}

#[test]
fn bulk_senders_do_not_starve_other_connections() {
    for_each_backend(|choice| {
        let mut rig = Rig::new(choice);
        rig.echo = false;
        rig.driver.throttle_receives(true);
        let mut long: Vec<_> = (0..3).map(|_| rig.pair().0).collect();
        let (mut short, conn) = rig.pair();
        long.iter().for_each(|client| client.set_nonblocking(true).unwrap());
        let bulk = pattern(1 << 20, 5);
        for expected_bytes in 1..=100 {
            short.write_all(b"x").unwrap();
            let turns = (1..=100).find(|_| {
                // Their sockets are always full.
                long.iter_mut().for_each(|client| while client.write(&bulk).is_ok() {});
                rig.turn(Wait::Until(Some(mono_ns() + 20_000_000)));
                rig.seen[&conn].received == expected_bytes
            });
            assert!(turns.is_some_and(|turns| turns <= 4), "received after {turns:?} turns");
        }
    });
}
