//! Receive low-water marks (`SO_RCVLOWAT`). With one, a large value wakes its shard once, instead of once
//! for every few segments.
//!
//! A mark hides the progress of a slow peer. So all marks are reset after a short time.

#![allow(unsafe_code)]

use std::collections::BTreeMap;
use std::os::fd::AsRawFd;

use crate::connections::{ConnId, Connections};
use crate::limits::LOW_WATER_MS_MAX;
use crate::timers::{Due, Timers, mono_ns};

/// The kernel's default mark.
const ANY_INPUT: usize = 1;

#[derive(Default)]
pub(crate) struct LowWaterMarks {
    raised: BTreeMap<ConnId, usize>,
    is_timer_set: bool,
}

impl LowWaterMarks {
    /// Makes a connection readable only once it has `len` bytes of input, or with `None` any.
    pub(crate) fn set(
        &mut self,
        (connections, timers): (&Connections, &mut Timers),
        conn: ConnId,
        len: Option<usize>,
    ) {
        let before = match len {
            Some(len) => self.raised.insert(conn, len),
            None => self.raised.remove(&conn),
        };
        if before != len {
            set_option(connections, conn, len.unwrap_or(ANY_INPUT));
        }
        if len.is_some() && !std::mem::replace(&mut self.is_timer_set, true) {
            timers.set(mono_ns() + LOW_WATER_MS_MAX * 1_000_000, Due::LowWater);
        }
    }

    /// Handles `Due::LowWater`. The kernel then reports the connections that have input.
    pub(crate) fn reset_all(&mut self, connections: &Connections) {
        let raised = std::mem::take(self).raised;
        raised.into_keys().for_each(|conn| set_option(connections, conn, ANY_INPUT));
    }
}

fn set_option(connections: &Connections, conn: ConnId, len: usize) {
    let Some(socket) = connections.get(conn).and_then(|it| it.socket.as_ref()) else { return };
    let len = libc::c_int::try_from(len).expect("a mark is at most one direct read");
    let (value, size) = ((&raw const len).cast(), size_of_val(&len) as libc::socklen_t);
    // SAFETY: `value` points to `size` bytes. A socket that refuses the option works without it.
    unsafe {
        libc::setsockopt(socket.as_raw_fd(), libc::SOL_SOCKET, libc::SO_RCVLOWAT, value, size)
    };
}
