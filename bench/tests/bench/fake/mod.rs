//! A small RESP server with fault injection. Each connection has its own thread.

#![allow(dead_code, unreachable_pub, reason = "each test binary uses its part")]

use std::collections::HashMap;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use velodrome_protocol::resp::{
    ArgBuf, Args, Encoder, Parsed, Proto, RequestLimits, RequestParser,
};

/// The fault to inject.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    None,
    /// Every n-th read returns a wrong value.
    WrongValue(u64),
    /// Closes every connection after this many commands.
    Crash(u64),
    /// Stops replying after this many commands.
    Hang(u64),
    /// After this many commands, pauses once for this many milliseconds.
    Pause(u64, u64),
    /// Rejects writes with an OOM error.
    Full,
    /// Serves a connection only after `AUTH ann secret`.
    Locked,
    /// Replies to `CLUSTER SLOTS` that each of these ports serves half of the slots.
    Cluster([u16; 2]),
}

/// The server. Its threads end with their connections.
pub struct Fake {
    pub address: SocketAddr,
    pub accepted: Arc<AtomicU64>,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    commands: u64,
    reads: u64,
    data: HashMap<Vec<u8>, Vec<u8>>,
}

impl Fake {
    pub fn start(fault: Fault) -> Fake {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let fake = Fake {
            address: listener.local_addr().unwrap(),
            accepted: Arc::default(),
            state: Arc::default(),
        };
        let (accepted, state) = (fake.accepted.clone(), fake.state.clone());
        std::thread::spawn(move || {
            for stream in listener.incoming() {
                accepted.fetch_add(1, Ordering::Relaxed);
                let (stream, state) = (stream.unwrap(), state.clone());
                std::thread::spawn(move || serve(stream, fault, &state));
            }
        });
        fake
    }

    pub fn keys(&self) -> Vec<Vec<u8>> {
        self.state.lock().unwrap().data.keys().cloned().collect()
    }

    pub fn url(&self) -> String {
        self.address.to_string()
    }
}

fn serve(mut stream: TcpStream, fault: Fault, state: &Mutex<State>) {
    let (mut parser, mut args, limits) =
        (RequestParser::new(), ArgBuf::new(), RequestLimits::default());
    let (mut bytes, mut part) = (Vec::new(), vec![0; 64 << 10]);
    let mut is_admitted = fault != Fault::Locked;
    while let Ok(len @ 1..) = stream.read(&mut part) {
        bytes.extend_from_slice(&part[..len]);
        let (mut used, mut out) = (0, Vec::new());
        while let Parsed::Command { consumed } = parser.next(&bytes[used..], &mut args, &limits) {
            let mut state = state.lock().unwrap();
            state.commands += 1;
            match fault {
                Fault::Crash(after) if state.commands > after => return,
                Fault::Hang(after) if state.commands > after => {}
                Fault::Pause(after, ms) if state.commands == after => {
                    // All connections wait for the lock meanwhile.
                    std::thread::sleep(Duration::from_millis(ms));
                }
                _ => {}
            }
            if !is_admitted {
                let words = args.args(&bytes[used..]);
                is_admitted = words.iter().eq([&b"AUTH"[..], b"ann", b"secret"]);
                out.extend_from_slice(match words.get(0) {
                    b"AUTH" if is_admitted => b"+OK\r\n",
                    b"AUTH" => b"-WRONGPASS no\r\n",
                    _ => b"-NOAUTH no\r\n",
                });
            } else if !matches!(fault, Fault::Hang(after) if state.commands > after) {
                state.reply(
                    fault,
                    args.args(&bytes[used..]),
                    &mut Encoder::new(&mut out, Proto::Resp2),
                );
            }
            used += consumed;
            args.clear();
        }
        bytes.drain(..used);
        if stream.write_all(&out).is_err() {
            return;
        }
    }
}

impl State {
    fn reply(&mut self, fault: Fault, args: Args<'_>, out: &mut Encoder<'_>) {
        match args.get(0) {
            b"SET" if fault == Fault::Full => out.error("OOM out of memory"),
            b"CLUSTER" => {
                let Fault::Cluster(ports) = fault else {
                    return out.error("ERR cluster support disabled");
                };
                out.array(ports.len());
                for (half, port) in (0..).zip(ports) {
                    let (first, last) = (half * 8192, half * 8192 + 8191);
                    out.encoded(
                        format!("*3\r\n:{first}\r\n:{last}\r\n*2\r\n$0\r\n\r\n:{port}\r\n")
                            .as_bytes(),
                    );
                }
            }
            b"GET" => self.get(fault, args.get(1), out),
            b"SET" => {
                self.data.insert(args.get(1).to_vec(), args.get(2).to_vec());
                out.ok();
            }
            b"DEL" => out.integer(i64::from(self.data.remove(args.get(1)).is_some())),
            b"INCR" => {
                let value = self.data.entry(args.get(1).to_vec()).or_insert_with(|| b"0".to_vec());
                let next = std::str::from_utf8(value).unwrap().parse::<i64>().unwrap() + 1;
                *value = next.to_string().into_bytes();
                out.integer(next);
            }
            b"MGET" => {
                out.array(args.len() - 1);
                args.slice(1).iter().for_each(|key| self.get(fault, key, out));
            }
            b"MSET" => {
                for at in (1..args.len()).step_by(2) {
                    self.data.insert(args.get(at).to_vec(), args.get(at + 1).to_vec());
                }
                out.ok();
            }
            _ => out.error("ERR unknown command"),
        }
    }

    fn get(&mut self, fault: Fault, key: &[u8], out: &mut Encoder<'_>) {
        self.reads += 1;
        let is_wrong =
            matches!(fault, Fault::WrongValue(every) if self.reads.is_multiple_of(every));
        match self.data.get(key) {
            Some(value) if is_wrong => out.bulk(&vec![b'?'; value.len()]),
            Some(value) => out.bulk(value),
            None => out.null(),
        }
    }
}
