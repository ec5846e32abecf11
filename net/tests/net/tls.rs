//! TLS connections with real clients: data transfer, handshake and shutdown.

use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;
use std::sync::Arc;
use std::thread;

use crate::rig::{Rig, client, for_each_backend, pattern};
use rustls::pki_types::{PrivateKeyDer, ServerName};
use rustls::{ClientConfig, ClientConnection, RootCertStore, ServerConfig, StreamOwned};
use velodrome_net::{CloseReason, Limits, Wait, mono_ns};

type Client = StreamOwned<ClientConnection, TcpStream>;

#[expect(deprecated, reason = "ring has no post-quantum algorithms")]
fn provider() -> Arc<rustls::crypto::CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}

/// A server configuration, and a client configuration that trusts it.
fn configs() -> (Arc<ServerConfig>, Arc<ClientConfig>) {
    let generated = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
    let certificate = generated.cert.der().clone();
    let key = PrivateKeyDer::try_from(generated.signing_key.serialize_der()).unwrap();
    let provider = provider();
    let server = ServerConfig::builder_with_provider(provider.clone());
    let server = server.with_safe_default_protocol_versions().unwrap().with_no_client_auth();
    let server = server.with_single_cert(vec![certificate.clone()], key).unwrap();
    let mut roots = RootCertStore::empty();
    roots.add(certificate).unwrap();
    let client = ClientConfig::builder_with_provider(provider);
    let client = client.with_safe_default_protocol_versions().unwrap();
    let client = client.with_root_certificates(roots).with_no_client_auth();
    (Arc::new(server), Arc::new(client))
}

fn session(config: &Arc<ClientConfig>) -> ClientConnection {
    let name = ServerName::try_from("localhost").unwrap();
    ClientConnection::new(config.clone(), name).unwrap()
}

/// A rig with TLS, and a function that connects to it.
fn rig(
    choice: velodrome_net::DriverChoice,
    limits: Limits,
) -> (Rig, impl Fn() -> Client + Clone + Send) {
    let (server, config) = configs();
    let mut rig = Rig::with_limits(choice, limits);
    rig.tls = Some(server);
    let addr = rig.addr;
    (rig, move || StreamOwned::new(session(&config), client(addr)))
}

#[test]
fn echoes_for_many_clients() {
    for_each_backend(|choice| {
        for (clients, len, piece) in
            [(1, 5, 5), (3, 2000, 1), (30, 300_000, 5000), (2, 8 << 20, 1 << 20)]
        {
            println!("{choice:?}: {clients} clients, {len} bytes in pieces of {piece}");
            let (mut rig, connect) = rig(choice, Limits::default());
            let threads = (0..clients).map(|seed| {
                let connect = connect.clone();
                thread::spawn(move || {
                    let (mut client, sent) = (connect(), pattern(len, seed));
                    sent.chunks(piece).for_each(|piece| client.write_all(piece).unwrap());
                    let mut got = vec![0; len];
                    client.read_exact(&mut got).unwrap();
                    assert!(got == sent);
                })
            });
            let threads: Vec<_> = threads.collect();
            rig.until("every client is done", |rig| rig.closed == clients as usize);
            threads.into_iter().for_each(|thread| thread.join().unwrap());
            assert_eq!(rig.driver.connections(), 0);
        }
    });
}

#[test]
fn few_receive_blocks_are_enough() {
    for_each_backend(|choice| {
        let limits = Limits { receive_blocks: 2, receive_block_bytes: 4096, ..Limits::default() };
        let (mut rig, connect) = rig(choice, limits);
        let client_thread = thread::spawn(move || {
            let (mut client, sent) = (connect(), pattern(1 << 20, 1));
            client.write_all(&sent).unwrap();
            let mut got = vec![0; sent.len()];
            client.read_exact(&mut got).unwrap();
            assert!(got == sent);
        });
        rig.until("the client is done", |rig| rig.closed == 1);
        client_thread.join().unwrap();
    });
}

#[test]
fn large_values_are_encrypted_incrementally_and_in_order() {
    for_each_backend(|choice| {
        let (mut rig, connect) = rig(choice, Limits::default());
        let (sent_tx, sent_rx) = std::sync::mpsc::channel();
        let (expected_tx, expected_rx) = std::sync::mpsc::channel::<Vec<u8>>();
        let reading = thread::spawn(move || {
            let mut client = connect();
            client.write_all(b"hello").unwrap();
            sent_tx.send(()).unwrap();
            let expected = expected_rx.recv().unwrap();
            let mut got = Vec::new();
            // This fails without a `close_notify`.
            client.read_to_end(&mut got).unwrap();
            assert!(got == expected);
        });
        rig.echo = false;
        rig.until("the greeting is received", |rig| {
            rig.seen.values().any(|seen| seen.received == 5)
        });
        sent_rx.recv().unwrap();
        let conn = rig.conns[0];
        let value: Arc<Vec<u8>> = Arc::new(pattern(3 << 20, 2));
        let mut expected = Vec::new();
        for round in 0..20_u8 {
            let header = vec![round; usize::from(round)];
            rig.driver.output(conn).unwrap().extend_from_slice(&header);
            assert!(rig.driver.send_shared(conn, value.clone()));
            expected.extend_from_slice(&header);
            expected.extend_from_slice(&value);
        }
        let owned = pattern(1 << 20, 3);
        expected.extend_from_slice(&owned);
        assert!(rig.driver.send_bytes(conn, owned));
        rig.driver.output(conn).unwrap().extend_from_slice(b"end");
        expected.extend_from_slice(b"end");
        // The client is not reading yet, so at most one chunk is encrypted ahead.
        for _ in 0..200 {
            rig.turn(Wait::Now);
            let copied = rig.driver.output_bytes();
            assert!(
                copied < (1 << 20) + (256 << 10),
                "{copied} bytes are buffered for a slow reader"
            );
        }
        rig.driver.close(conn);
        expected_tx.send(expected).unwrap();
        rig.until("it is closed", |rig| rig.closed == 1);
        reading.join().unwrap();
        assert_eq!(Arc::strong_count(&value), 1);
    });
}

#[test]
fn both_sides_send_close_notify() {
    for_each_backend(|choice| {
        let (mut rig, connect) = rig(choice, Limits::default());
        let client_thread = thread::spawn(move || {
            let mut client = connect();
            client.write_all(b"last words").unwrap();
            client.conn.send_close_notify();
            client.flush().unwrap();
            let mut got = Vec::new();
            client.read_to_end(&mut got).unwrap();
            assert_eq!(got, b"last words");
        });
        rig.until("it is closed", |rig| rig.closed == 1);
        client_thread.join().unwrap();
        assert_eq!(rig.seen[&rig.conns[0]].peer_closed, [CloseReason::End]);
    });
}

#[test]
fn a_stream_may_end_without_close_notify() {
    for_each_backend(|choice| {
        let (mut rig, connect) = rig(choice, Limits::default());
        let client_thread = thread::spawn(move || {
            let mut client = connect();
            client.write_all(b"last words").unwrap();
            client.sock.shutdown(std::net::Shutdown::Write).unwrap();
            let mut got = [0; 10];
            client.read_exact(&mut got).unwrap();
            assert_eq!(&got, b"last words");
        });
        rig.until("it is closed", |rig| rig.closed == 1);
        client_thread.join().unwrap();
        assert_eq!(rig.seen[&rig.conns[0]].received, 10);
    });
}

#[test]
fn forged_bytes_end_the_stream() {
    for_each_backend(|choice| {
        let (mut rig, connect) = rig(choice, Limits::default());
        let client_thread = thread::spawn(move || {
            let mut client = connect();
            let mut got = [0; 9];
            client.write_all(b"authentic").unwrap();
            client.read_exact(&mut got).unwrap();
            client.conn.writer().write_all(b"authentic, forged").unwrap();
            let mut record = Vec::new();
            client.conn.write_tls(&mut record).unwrap();
            *record.last_mut().unwrap() ^= 1;
            client.sock.write_all(&record).unwrap();
            let alert = client.read(&mut got).unwrap_err();
            assert_eq!(alert.kind(), ErrorKind::InvalidData, "{alert}");
        });
        rig.until("it is closed", |rig| rig.closed == 1);
        client_thread.join().unwrap();
        let seen = &rig.seen[&rig.conns[0]];
        assert_eq!((seen.received, &seen.peer_closed[..]), (9, &[CloseReason::End][..]));
    });
}

#[test]
fn plaintext_is_rejected_and_never_sent() {
    for_each_backend(|choice| {
        let (mut rig, _) = rig(choice, Limits::default());
        for plain in [&b"PING\r\n"[..], &[b'x'; 100_000]] {
            let (mut client, conn) = rig.pair();
            rig.driver.output(conn).unwrap().extend_from_slice(b"secret");
            rig.driver.send_bytes(conn, b"secret".to_vec());
            let plain = plain.to_vec();
            let client_thread = thread::spawn(move || {
                // The driver may close before it has everything.
                let _ = client.write_all(&plain);
                let mut got = Vec::new();
                let _ = client.read_to_end(&mut got);
                got
            });
            rig.until("it is closed", |rig| rig.seen[&conn].closed == 1);
            let got = client_thread.join().unwrap();
            assert!(got.len() < 10, "an alert at most, not {got:?}");
            assert_eq!(rig.seen[&conn].received, 0);
        }
    });
}

#[test]
fn a_stalled_handshake_times_out() {
    for_each_backend(|choice| {
        let limits = Limits { handshake_ms: 50, ..Limits::default() };
        let (mut rig, _) = rig(choice, limits);
        let mut hello = Vec::new();
        session(&configs().1).write_tls(&mut hello).unwrap();
        for len in [0, 3, hello.len() / 2, hello.len()] {
            let (mut client, conn) = rig.pair();
            client.write_all(&hello[..len]).unwrap();
            rig.until("it times out", |rig| rig.seen[&conn].closed == 1);
            assert!(matches!(rig.seen[&conn].peer_closed[..], [CloseReason::Failed(_)]), "{len}");
        }
        assert_eq!(rig.driver.connections(), 0);
    });
}

#[test]
fn a_burst_of_handshakes_is_answered_one_per_turn() {
    for_each_backend(|choice| {
        let (mut rig, connect) = rig(choice, Limits::default());
        let mut clients: Vec<_> = (0..50).map(|_| connect()).collect();
        for client in &mut clients {
            client.conn.write_tls(&mut client.sock).unwrap();
        }
        let answered =
            |rig: &Rig| rig.conns.iter().filter(|conn| rig.driver.sent_total(**conn) > 0).count();
        let mut before = 0;
        while before < clients.len() {
            rig.turn(Wait::Until(Some(mono_ns() + 20_000_000)));
            let now = answered(&rig);
            assert!(now <= before + 1, "{} at once", now - before);
            before = now;
        }
        let client_thread = thread::spawn(move || {
            for client in &mut clients {
                client.write_all(b"x").unwrap();
                client.read_exact(&mut [0]).unwrap();
            }
        });
        rig.until("all were served", |rig| rig.closed == 50);
        client_thread.join().unwrap();
    });
}
