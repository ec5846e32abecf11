//! Limits the bytes sent per turn (event-loop iteration), so that large replies do not delay other clients.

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
    /// The last `SEND_SMALL_BYTES_MAX` of the output are exempt. If the rest fits into a full budget, it waits
    /// for one instead of being split: a second send adds up to a fifth to the CPU time of a 256 KiB reply.
    #[inline]
    pub(crate) fn bytes_max(&self, unsent_len: usize) -> Option<usize> {
        match unsent_len.saturating_sub(SEND_SMALL_BYTES_MAX) {
            bulk_len if bulk_len <= self.left_bytes => Some(self.left_bytes + SEND_SMALL_BYTES_MAX),
            ..=SEND_BYTES_PER_TURN_MAX => None,
            _ => (self.left_bytes > 0).then_some(self.left_bytes),
        }
    }

    /// Records a send from output longer than `SEND_SMALL_BYTES_MAX`.
    pub(crate) fn spend(&mut self, len: usize) {
        self.left_bytes = self.left_bytes.saturating_sub(len);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// How many KiB one turn sends of each of these outputs. `None` for one that waits.
    fn sent_kib<const N: usize>(unsent_kib: [usize; N]) -> [Option<usize>; N] {
        let mut budget = SendBudget::FULL;
        unsent_kib.map(|kib| {
            let len = budget.bytes_max(kib << 10)?.min(kib << 10);
            budget.spend(len);
            Some(len >> 10)
        })
    }

    #[test]
    fn output_that_fits_into_a_turn_is_sent_whole_or_waits() {
        assert_eq!(sent_kib([257, 257]), [Some(257), None]);
        assert_eq!(sent_kib([160, 160, 160]), [Some(160), Some(160), None]);
        assert_eq!(sent_kib([160, 300, 200]), [Some(160), None, Some(200)]);
        assert_eq!(sent_kib([384, 129]), [Some(384), None]);
    }

    #[test]
    fn longer_output_gets_what_is_left() {
        assert_eq!(sent_kib([385, 4096]), [Some(256), None]);
        assert_eq!(sent_kib([160, 4096, 4096]), [Some(160), Some(96), None]);
    }

    #[test]
    fn small_output_never_waits() {
        assert_eq!(sent_kib([4096, 128, 1]), [Some(256), Some(128), Some(1)]);
    }
}
