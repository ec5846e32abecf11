//! Limits the bulk output that a turn copies into sockets, so that no turn takes long.

use crate::limits::{SEND_BYTES_PER_TURN_MAX, SEND_SMALL_BYTES_MAX};

/// What one turn may still send.
pub(crate) struct SendBudget {
    left_bytes: usize,
}

impl SendBudget {
    pub(crate) const FULL: Self = Self { left_bytes: SEND_BYTES_PER_TURN_MAX };

    /// The limit for the next send of a connection with `unsent_len` bytes of output. `None` if it must
    /// wait for the next turn.
    ///
    /// Output that fits into one turn is never split, and a small end is exempt like small output. A second
    /// send would wake the peer twice, and add a fifth to the cost of a 256 KiB reply.
    #[inline]
    pub(crate) fn bytes_max(&self, unsent_len: usize) -> Option<usize> {
        match unsent_len.saturating_sub(SEND_SMALL_BYTES_MAX) {
            bulk_len if bulk_len <= self.left_bytes => Some(self.left_bytes + SEND_SMALL_BYTES_MAX),
            ..=SEND_BYTES_PER_TURN_MAX => None,
            _ => (self.left_bytes > 0).then_some(self.left_bytes),
        }
    }

    /// Records a send of bulk output.
    pub(crate) fn spend(&mut self, len: usize) {
        self.left_bytes = self.left_bytes.saturating_sub(len);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// How many KiB one turn sends of each of these bulk outputs.
    fn sent_kib<const N: usize>(unsent_kib: [usize; N]) -> [usize; N] {
        let mut budget = SendBudget::FULL;
        unsent_kib.map(|kib| {
            let len = budget.bytes_max(kib << 10).map_or(0, |max| max.min(kib << 10));
            budget.spend(len);
            len >> 10
        })
    }

    #[test]
    fn output_that_fits_into_a_turn_is_sent_whole_or_waits() {
        assert_eq!(sent_kib([257, 257]), [257, 0]);
        assert_eq!(sent_kib([160, 160, 160]), [160, 160, 0]);
        assert_eq!(sent_kib([160, 300, 200]), [160, 0, 200]);
        assert_eq!(sent_kib([384, 129]), [384, 0]);
    }

    #[test]
    fn longer_output_gets_what_is_left() {
        assert_eq!(sent_kib([385, 4096]), [256, 0]);
        assert_eq!(sent_kib([160, 4096, 4096]), [160, 96, 0]);
    }

    #[test]
    fn small_output_never_waits() {
        assert_eq!(sent_kib([4096, 128, 1]), [256, 128, 1]);
    }
}
