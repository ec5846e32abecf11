//! Since when requests have waited.
//!
//! A shard sees a request when it looks for input, once a turn. The request arrived after the
//! previous look; when exactly, nobody knows. So a busy shard counts its wait from the previous look,
//! and never reports it shorter than it was. A shard that slept was woken by the request.

/// What a poll may take in any case before it counts as sleep.
const POLL_NS_MIN: u64 = 5_000;
/// After a long turn more requests are there to be received: a poll may take this much longer (1/16).
const TURN_SHARE: u64 = 16;

/// One look for input.
#[derive(Clone, Copy, Debug, Default)]
pub struct Look {
    at_ns: u64,
    /// Since when the requests that it found have waited.
    pub since_ns: u64,
}

/// When a shard looked for input.
#[derive(Debug, Default)]
pub struct Looks {
    /// The last time that the shard looked.
    pub latest: Look,
    /// End of the previous turn.
    ended_ns: u64,
    /// Processor time that a poll has lately taken, without sleep.
    poll_ns: u64,
    /// Turns since that was measured, and the time they took without their polls.
    turns: u64,
    turns_ns: u64,
    /// The thread's processor time at the last measurement.
    pub cpu_ns: u64,
}

impl Looks {
    /// A poll has ended and a turn begins.
    pub fn look(&mut self, now_ns: u64) {
        let polled_ns = now_ns.saturating_sub(self.ended_ns);
        let before_ns = self.latest.at_ns;
        let turn_ns = self.ended_ns.saturating_sub(before_ns);
        let slept = polled_ns > POLL_NS_MIN + 2 * self.poll_ns + turn_ns / TURN_SHARE;
        self.latest = Look { at_ns: now_ns, since_ns: if slept { now_ns } else { before_ns } };
    }

    /// The turn has ended.
    pub fn turn_ended(&mut self, now_ns: u64) {
        self.ended_ns = now_ns;
        self.turns += 1;
        self.turns_ns += now_ns.saturating_sub(self.latest.at_ns);
    }

    /// The thread has used `cpu_ns` of processor time so far, for turns and polls.
    pub fn measure(&mut self, cpu_ns: u64) {
        let polls_ns = cpu_ns.saturating_sub(self.cpu_ns).saturating_sub(self.turns_ns);
        self.poll_ns = polls_ns / self.turns.max(1);
        (self.cpu_ns, self.turns, self.turns_ns) = (cpu_ns, 0, 0);
    }
}

/// Since when the requests have waited that a connection has left from earlier turns.
///
/// One mark stands for many requests: all that came before it count as old as the first of them.
#[derive(Clone, Copy, Debug, Default)]
pub struct Leftover {
    since_ns: u64,
    /// Bytes that had arrived when the mark was set, and when that was.
    marked_bytes: usize,
    marked_ns: u64,
}

impl Leftover {
    /// A turn has run `done` bytes of the connection's requests and left `rest`, which may be none.
    pub fn left(&mut self, done: usize, rest: usize, look: Look) {
        if rest == 0 {
            *self = Self::default();
        } else if done < self.marked_bytes {
            self.marked_bytes -= done;
        } else {
            let is_first = self.marked_bytes == 0;
            self.since_ns = if is_first { look.since_ns } else { self.marked_ns };
            (self.marked_bytes, self.marked_ns) = (rest, look.at_ns);
        }
    }

    /// Since when the oldest request has waited.
    pub fn since_ns(&self, look: Look) -> u64 {
        if self.marked_bytes == 0 { look.since_ns } else { self.since_ns }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A shard whose polls take 10 µs of processor time and whose turns take 20 µs.
    fn busy() -> Looks {
        let mut looks = Looks::default();
        for turn in 1..=16 {
            looks.look(turn * 30_000);
            looks.turn_ended(turn * 30_000 + 20_000);
        }
        looks.measure(16 * 30_000);
        looks
    }

    #[test]
    fn requests_wait_since_the_previous_look_of_a_busy_shard() {
        let mut looks = busy();
        looks.look(510_000);
        assert_eq!(looks.latest.since_ns, 480_000);
        // A turn of 5 ms lets many requests wait, which take long to receive.
        looks.turn_ended(5_510_000);
        looks.look(5_800_000);
        assert_eq!(looks.latest.since_ns, 510_000);
    }

    #[test]
    fn a_request_that_wakes_a_shard_has_not_waited() {
        let mut looks = busy();
        looks.look(600_000);
        assert_eq!(looks.latest.since_ns, 600_000);
    }

    #[test]
    fn leftovers_wait_since_the_turn_in_which_they_arrived() {
        let (mut left, mut looks) = (Leftover::default(), busy());
        looks.look(510_000);
        assert_eq!(left.since_ns(looks.latest), 480_000);
        left.left(0, 100, looks.latest);
        looks.turn_ended(530_000);
        looks.look(540_000);
        // 50 bytes have arrived in this turn, and 60 have run.
        left.left(60, 90, looks.latest);
        assert_eq!(left.since_ns(looks.latest), 480_000);
        looks.turn_ended(560_000);
        looks.look(570_000);
        left.left(40, 50, looks.latest);
        assert_eq!(left.since_ns(looks.latest), 510_000, "they came after the mark");
        left.left(50, 0, looks.latest);
        assert_eq!(left.since_ns(looks.latest), looks.latest.since_ns);
    }
}
