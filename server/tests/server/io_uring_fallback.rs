//! Tests a host that forbids io_uring: the node reports it, falls back to epoll, and serves.
//!
//! A seccomp filter, installed between fork and exec, blocks the three system calls for the node
//! only, as container runtimes do by default.

#![allow(unsafe_code)]

use std::os::unix::process::CommandExt;
use std::process::Command;

use seccompiler::{BpfProgram, SeccompAction, SeccompFilter, TargetArch};
use velodrome_launcher::{Node, Topology, binary, free_port, info, send_command};

const CALLS: [(&str, i64); 3] =
    [("io_uring_setup", 425), ("io_uring_enter", 426), ("io_uring_register", 427)];
const EPERM: u32 = 1;
const ENOSYS: u32 = 38;

/// The binary, with these system calls failing with `error`.
fn binary_without_io_uring(error: u32) -> Command {
    let rules = CALLS.iter().map(|(_, number)| (*number, Vec::new())).collect();
    let arch = TargetArch::try_from(std::env::consts::ARCH).expect("a supported architecture");
    let (default_action, match_action) = (SeccompAction::Allow, SeccompAction::Errno(error));
    let filter = SeccompFilter::new(rules, default_action, match_action, arch).expect("a filter");
    let program = BpfProgram::try_from(filter).expect("a program");
    let mut command = binary();
    // SAFETY: between fork and exec the closure makes two system calls on a program that was built
    // before, and allocates nothing unless they fail.
    unsafe {
        command
            .pre_exec(move || seccompiler::apply_filter(&program).map_err(std::io::Error::other));
    }
    command
}

#[test]
fn the_node_falls_back_to_epoll() {
    for error in [EPERM, ENOSYS] {
        for shards in [1, 2] {
            let node = Node::start_with(
                &|| binary_without_io_uring(error),
                Topology { shards, driver: "auto" },
                &[],
            );
            let line = node.wait_for_log("epoll instead of io_uring");
            let mut client = node.connect();
            assert_eq!(send_command(&mut client, "MSET a 1 b 2 c 3 d 4"), "+OK");
            assert_eq!(send_command(&mut client, "MGET a b c d"), "[\"1\" \"2\" \"3\" \"4\"]");
            let server = info(&mut client, "server");
            assert_eq!(server["multiplexing_api"], "epoll");
            for text in [&line, &server["multiplexing_fallback"]] {
                assert_eq!(text.contains("on 2 of 2 shards"), shards == 2, "{text}");
            }
            for (call, _) in CALLS {
                assert!(line.contains(call), "{call} is not in {line}");
                let reason = &server["multiplexing_fallback"];
                assert!(reason.contains(call), "{call} is not in {reason}");
            }
        }
    }
}

#[test]
fn a_node_that_must_have_io_uring_does_not_start() {
    for shards in [1, 2] {
        let topology = Topology { shards, driver: "io_uring" };
        let mut node = Node::spawn(binary_without_io_uring(EPERM), topology, &[], free_port());
        let calls = CALLS.map(|(call, _)| call);
        node.wait_with_output().assert_startup_error(&calls);
    }
}

#[test]
fn node_configured_for_epoll_never_probes_io_uring() {
    let node = Node::start_with(
        &|| binary_without_io_uring(EPERM),
        Topology { shards: 2, driver: "epoll" },
        &[],
    );
    let server = info(&mut node.connect(), "server");
    assert_eq!(server["multiplexing_api"], "epoll");
    assert!(!server.contains_key("multiplexing_fallback"), "{server:?}");
}
