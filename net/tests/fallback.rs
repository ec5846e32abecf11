//! The driver falls back to epoll on hosts that block io_uring, and reports why.
//!
//! A seccomp filter cannot be removed, so each case re-executes this program as a child process,
//! selected by an environment variable.

#![allow(unsafe_code)]

#[path = "net/rig/mod.rs"]
mod rig;

use std::io::{Read, Write};
use std::process::Command;
use std::thread;

use rig::{Rig, client, driver};
use velodrome_net::{DriverChoice, DriverError, DriverKind, Limits};

const CASE: &str = "VELODROME_TEST_REFUSED";

fn main() {
    match std::env::var(CASE).as_deref() {
        Ok("setup") => child(&[libc::SYS_io_uring_setup]),
        Ok("enter") => child(&[libc::SYS_io_uring_enter]),
        Ok("register") => child(&[libc::SYS_io_uring_register]),
        Ok("all") => child(&[
            libc::SYS_io_uring_setup,
            libc::SYS_io_uring_enter,
            libc::SYS_io_uring_register,
        ]),
        _ => parent(),
    }
}

fn parent() {
    for case in ["setup", "enter", "register", "all"] {
        let child = Command::new(std::env::current_exe().unwrap()).env(CASE, case).status();
        assert!(child.unwrap().success(), "refusing {case} breaks the fallback");
    }
    println!("fallback: 4 cases passed");
}

fn child(denied: &[libc::c_long]) {
    deny_syscalls(denied);
    let Err(DriverError::IoUringRefused(reason)) = driver(DriverChoice::IoUring, Limits::default())
    else {
        panic!("io_uring ran although it is refused");
    };
    for call in ["io_uring_setup", "io_uring_enter", "io_uring_register"] {
        assert!(reason.contains(call), "{reason}");
    }
    let auto = driver(DriverChoice::Auto, Limits::default()).unwrap();
    assert_eq!(auto.kind(), DriverKind::Epoll);
    assert_eq!(auto.fallback_reason(), Some(&*reason));
    let mut rig = Rig::new(DriverChoice::Auto);
    let addr = rig.addr;
    let client_thread = thread::spawn(move || {
        let mut client = client(addr);
        client.write_all(b"still here").unwrap();
        let mut got = [0; 10];
        client.read_exact(&mut got).unwrap();
        assert_eq!(&got, b"still here");
    });
    rig.until("the client disconnects", |rig| rig.closed == 1);
    client_thread.join().unwrap();
}

/// Installs a seccomp filter that fails these system calls with `EPERM`, as container runtimes do.
fn deny_syscalls(calls: &[libc::c_long]) {
    const NUMBER_OFFSET: u32 = 0;
    let instruction =
        |code: u32, jt: u8, jf: u8, k: u32| libc::sock_filter { code: code as u16, jt, jf, k };
    let load = libc::BPF_LD | libc::BPF_W | libc::BPF_ABS;
    let mut program = vec![instruction(load, 0, 0, NUMBER_OFFSET)];
    for (at, call) in calls.iter().enumerate() {
        let jump_to_deny = (calls.len() - at) as u8;
        let equal = libc::BPF_JMP | libc::BPF_JEQ | libc::BPF_K;
        program.push(instruction(equal, jump_to_deny, 0, *call as u32));
    }
    let ret = libc::BPF_RET | libc::BPF_K;
    program.push(instruction(ret, 0, 0, libc::SECCOMP_RET_ALLOW));
    program.push(instruction(ret, 0, 0, libc::SECCOMP_RET_ERRNO | libc::EPERM as u32));
    let filter = libc::sock_fprog { len: program.len() as u16, filter: program.as_mut_ptr() };
    // SAFETY: plain system calls; the filter program lives until they return.
    unsafe {
        assert_eq!(libc::prctl(libc::PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0), 0);
        let mode = libc::SECCOMP_MODE_FILTER as libc::c_ulong;
        assert_eq!(libc::prctl(libc::PR_SET_SECCOMP, mode, &filter as *const libc::sock_fprog), 0);
    }
}
