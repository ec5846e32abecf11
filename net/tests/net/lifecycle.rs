//! Connection lifecycle: refused connects, half-closed streams, resets, and peers that never read.

use std::io::{ErrorKind, Read, Write};
use std::net::{Shutdown, SocketAddr};
use std::thread;
use std::time::Duration;

use crate::rig::{Rig, driver, for_each_backend, pattern};
use socket2::{Domain, SockRef, Socket, Type};
use velodrome_net::{Address, CloseReason, DriverChoice, Event, Limits, Wait, mono_ns};

#[test]
fn connects_and_exchanges_data() {
    for_each_backend(|choice| {
        let mut rig = Rig::new(choice);
        let conn = rig.driver.connect(&Address::Tcp(rig.addr)).unwrap();
        rig.driver.output(conn).expect("output is accepted before the connect").extend(b"hello");
        let mut connected = false;
        let mut got: Vec<u8> = Vec::new();
        while got.len() < 5 {
            rig.driver.poll(Wait::Until(Some(mono_ns() + 1_000_000_000))).unwrap();
            while let Some(event) = rig.driver.next_event() {
                match event {
                    Event::Accepted { socket, .. } => {
                        rig.driver.adopt(socket).unwrap();
                    }
                    Event::Connected { conn: which } => {
                        assert_eq!(which, conn);
                        connected = true;
                    }
                    Event::Received { conn: to, bytes } if to == conn => got.extend(&*bytes),
                    Event::Received { conn: to, bytes } => {
                        rig.driver.output(to).unwrap().extend(&*bytes);
                    }
                    other => panic!("{other:?}"),
                }
            }
        }
        assert!(connected);
        assert_eq!(got, b"hello");
    });
}

#[test]
fn a_refused_connect_is_reported_and_invalidates_its_id() {
    for_each_backend(|choice| {
        let mut rig = Rig::new(choice);
        // It does not listen, and keeps other tests from its port.
        let closed = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
        closed.bind(&SocketAddr::from(([127, 0, 0, 1], 0)).into()).unwrap();
        let address = closed.local_addr().unwrap().as_socket().unwrap();
        let conn = rig.driver.connect(&Address::Tcp(address)).unwrap();
        let mut events = Vec::new();
        while events.is_empty() {
            events = rig.turn(Wait::Until(Some(mono_ns() + 1_000_000_000)));
        }
        match &events[..] {
            [Event::ConnectFailed { conn: which, error }] => {
                assert_eq!(*which, conn);
                assert_eq!(error.kind(), ErrorKind::ConnectionRefused);
            }
            other => panic!("{other:?}"),
        }
        assert!(rig.driver.output(conn).is_none());
        assert_eq!(rig.driver.connections(), 0);
    });
}

#[test]
fn a_missing_unix_socket_fails_to_connect() {
    for_each_backend(|choice| {
        let mut rig = Rig::new(choice);
        rig.driver.connect(&Address::Unix("/nonexistent/socket".into())).unwrap();
        let mut events = Vec::new();
        while events.is_empty() {
            events = rig.turn(Wait::Until(Some(mono_ns() + 1_000_000_000)));
        }
        assert!(matches!(events[..], [Event::ConnectFailed { .. }]), "{events:?}");
    });
}

#[test]
fn a_half_closed_peer_still_gets_its_reply() {
    for_each_backend(|choice| {
        let mut rig = Rig::new(choice);
        let (mut client, conn) = rig.pair();
        client.write_all(b"last words").unwrap();
        client.shutdown(Shutdown::Write).unwrap();
        rig.until("it is closed", |rig| rig.closed == 1);
        let mut got = Vec::new();
        client.read_to_end(&mut got).unwrap();
        assert_eq!(got, b"last words");
        assert_eq!(rig.seen[&conn].peer_closed, [CloseReason::End]);
    });
}

#[test]
fn a_reset_is_reported_once_whatever_is_in_flight() {
    for_each_backend(|choice| {
        let mut rig = Rig::new(choice);
        let (client, conn) = rig.pair();
        rig.driver.output(conn).unwrap().resize(8 << 20, 1);
        rig.turn(Wait::Now);
        SockRef::from(&client).set_linger(Some(Duration::ZERO)).unwrap();
        drop(client);
        rig.until("the reset is seen", |rig| !rig.seen[&conn].peer_closed.is_empty());
        assert!(matches!(rig.seen[&conn].peer_closed[..], [CloseReason::Failed(_)]));
        rig.until("it is closed", |rig| rig.closed == 1);
        assert_eq!(rig.driver.connections(), 0);
    });
}

#[test]
fn a_peer_that_never_reads_is_bounded_and_can_be_aborted() {
    for_each_backend(|choice| {
        let mut rig = Rig::new(choice);
        let (mut client, conn) = rig.pair();
        let before = rig.driver.output_bytes();
        for _ in 0..32 {
            rig.driver.output(conn).unwrap().extend_from_slice(&[7; 1 << 20]);
            rig.turn(Wait::Now);
        }
        let (unsent, sent) = (rig.driver.unsent_bytes(conn), rig.driver.sent_total(conn));
        assert!(unsent > 16 << 20, "{unsent} unsent");
        assert_eq!(unsent as u64 + sent, 32 << 20);
        assert!(rig.driver.output_bytes() >= before + unsent);
        rig.driver.abort(conn);
        assert!(rig.driver.output(conn).is_none());
        rig.until("it is gone", |rig| rig.closed == 1);
        assert_eq!(rig.driver.output_bytes(), before);
        let error = loop {
            match client.read(&mut [0; 1 << 16]) {
                Ok(0) => panic!("an orderly end instead of a reset"),
                Ok(_) => {}
                Err(error) => break error,
            }
        };
        assert_eq!(error.kind(), ErrorKind::ConnectionReset);
    });
}

#[test]
fn close_sends_everything_first() {
    for_each_backend(|choice| {
        let mut rig = Rig::new(choice);
        let (mut client, conn) = rig.pair();
        let bytes = pattern(6 << 20, 3);
        rig.driver.output(conn).unwrap().extend_from_slice(&bytes);
        rig.driver.close(conn);
        assert!(rig.driver.output(conn).is_none(), "no output after close");
        let reading = thread::spawn(move || {
            let mut got = Vec::new();
            client.read_to_end(&mut got).unwrap();
            got
        });
        rig.until("it is closed", |rig| rig.closed == 1);
        assert!(reading.join().unwrap() == bytes);
    });
}

#[test]
fn close_waits_no_longer_than_the_linger_timeout() {
    for_each_backend(|choice| {
        let limits = Limits { linger_ms: 50, ..Limits::default() };
        let mut rig = Rig::with_limits(choice, limits);
        let (_client, conn) = rig.pair();
        rig.driver.output(conn).unwrap().resize(32 << 20, 1);
        let start = mono_ns();
        rig.driver.close(conn);
        rig.until("it is closed", |rig| rig.closed == 1);
        assert!(mono_ns() - start >= 50_000_000);
    });
}

#[test]
fn a_connection_aborted_while_connecting_reports_closed() {
    for_each_backend(|choice| {
        let mut rig = Rig::new(choice);
        // Addresses reserved for documentation never respond.
        let conn = rig.driver.connect(&Address::Tcp("192.0.2.1:9".parse().unwrap())).unwrap();
        let failed = rig.turn(Wait::Now);
        if !failed.is_empty() {
            return println!("this host refuses at once: {failed:?}");
        }
        rig.driver.abort(conn);
        rig.until("it is closed", |rig| rig.closed == 1);
        assert_eq!(rig.driver.connections(), 0);
    });
}

#[test]
fn a_paused_connection_is_not_read() {
    for_each_backend(|choice| {
        let mut rig = Rig::new(choice);
        let (mut client, conn) = rig.pair();
        rig.driver.pause(conn);
        rig.turn(Wait::Now);
        let bytes = pattern(16 << 20, 4);
        let expected = bytes.clone();
        let mut writer = client.try_clone().unwrap();
        let writing = thread::spawn(move || writer.write_all(&bytes).unwrap());
        let until = mono_ns() + 30_000_000;
        while mono_ns() < until {
            rig.turn(Wait::Until(Some(until)));
        }
        assert_eq!(rig.seen[&conn].received, 0);
        // Pausing and resuming at once must neither lose nor duplicate the receive.
        for _ in 0..3 {
            rig.driver.resume(conn);
            rig.driver.pause(conn);
        }
        rig.driver.resume(conn);
        let reading = thread::spawn(move || {
            let mut got = vec![0; expected.len()];
            client.read_exact(&mut got).unwrap();
            assert!(got == expected);
            client
        });
        rig.until("all is received", |rig| rig.seen[&conn].received == 16 << 20);
        writing.join().unwrap();
        rig.until("all is echoed", |rig| rig.driver.unsent_bytes(conn) == 0);
        drop(reading.join().unwrap());
        rig.until("it is closed", |rig| rig.closed == 1);
    });
}

#[test]
fn connections_beyond_the_limit_are_rejected() {
    for_each_backend(|choice| {
        let limits = Limits { connections_max: 1, ..Limits::default() };
        let mut rig = Rig::with_limits(choice, limits);
        let (_client, _conn) = rig.pair();
        let error = rig.driver.connect(&Address::Tcp(rig.addr)).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::QuotaExceeded);
    });
}

#[test]
fn notify_when_sent_always_reports() {
    for_each_backend(|choice| {
        let mut rig = Rig::new(choice);
        let (_client, conn) = rig.pair();
        rig.driver.notify_when_sent(conn);
        rig.until("Sent is reported", |rig| rig.seen[&conn].sent == 1);
        rig.driver.output(conn).unwrap().extend(b"x");
        rig.turn(Wait::Now);
        assert_eq!(rig.seen[&conn].sent, 1, "small output is not worth a report");
    });
}

#[test]
fn stops_listening() {
    for_each_backend(|choice| {
        let mut rig = Rig::new(choice);
        let (_client, conn) = rig.pair();
        rig.driver.stop_listening();
        rig.turn(Wait::Now);
        rig.turn(Wait::Now);
        let error = std::net::TcpStream::connect(rig.addr).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::ConnectionRefused);
        assert!(rig.driver.output(conn).is_some(), "connections stay");
    });
}

#[test]
fn dropping_a_busy_driver_releases_everything() {
    for_each_backend(|choice: DriverChoice| {
        let mut rig = Rig::new(choice);
        let (mut client, conn) = rig.pair();
        rig.driver.output(conn).unwrap().resize(32 << 20, 1);
        rig.turn(Wait::Now);
        drop(rig);
        let mut got = Vec::new();
        // The stream may end or be reset, but it must not hang.
        let _ = client.read_to_end(&mut got);
        assert!(got.len() < 32 << 20);
        assert!(driver(choice, Limits::default()).is_ok());
    });
}
