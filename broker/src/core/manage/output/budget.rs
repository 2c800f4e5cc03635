//! Decides how much of a write is kept. Pure.

use waybill_protocol::internal::output::{DELIVERY_BYTES_MAX, TAIL_BYTES_MAX};

/// What a delivery keeps once half of the share is taken. Jobs that write without end then leave
/// the other half to those that write a few lines.
const SCARCE_DELIVERY_BYTES: u64 = 64 * 1024;
/// All tails of a delivery may take this much, because a write whose response is lost is repeated.
const ALL_TAILS_BYTES: u64 = 4 * TAIL_BYTES_MAX;
/// Whatever the others have, the queues may divide this part of the space evenly.
const FLOOR_DIVISOR: u64 = 8;
const NO_SPACE: &str = "the output of the queue's unfinished and failed jobs fills its share of \
    the broker; dismiss failed jobs, write less, or grow the volume or logBytesMax";

/// Returns the share of a queue: half of the space that the others leave, which have `others`.
///
/// So no number of queues that write without end can take the space of a quiet one.
pub(super) fn share(space: u64, others: u64, queues: u64) -> u64 {
    (space.saturating_sub(others) / 2).max(space / FLOOR_DIVISOR / queues.max(1))
}

/// The space of one queue for the output of its unfinished and failed jobs, in bytes.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Budget {
    pub(super) share: u64,
    pub(super) stored: u64,
}

impl Budget {
    /// Returns the start of `text` that is kept, and the reason if that is not all of it.
    pub(super) fn admit(self, from: u64, text: &str) -> (&str, Option<String>) {
        let is_scarce = self.stored > self.share / 2;
        let limit = if is_scarce { SCARCE_DELIVERY_BYTES } else { DELIVERY_BYTES_MAX };
        let of_delivery = limit.saturating_sub(from);
        let of_queue = self.free_bytes();
        let kept = start_of(text, of_delivery.min(of_queue));
        if kept.len() == text.len() {
            return (kept, None);
        }
        let reason = if is_scarce || of_queue < of_delivery {
            NO_SPACE.to_owned()
        } else {
            format!("an attempt keeps {limit} bytes of output; write less, or store it elsewhere")
        };
        (kept, Some(reason))
    }

    /// Like [`Self::admit`] for the end of a tail. Earlier tails have taken `used` bytes.
    pub(super) fn admit_tail(self, used: u64, text: &str) -> (&str, Option<String>) {
        let of_delivery = TAIL_BYTES_MAX.min(ALL_TAILS_BYTES.saturating_sub(used));
        let kept = end_of(text, of_delivery.min(self.free_bytes()));
        if kept.len() == text.len() {
            return (kept, None);
        }
        if self.free_bytes() < of_delivery {
            return (kept, Some(NO_SPACE.to_owned()));
        }
        (kept, Some(format!("an attempt keeps one tail of {TAIL_BYTES_MAX} bytes")))
    }

    fn free_bytes(self) -> u64 {
        self.share.saturating_sub(self.stored)
    }
}

/// Returns the whole characters among the first `bytes` of a text.
pub(super) fn start_of(text: &str, bytes: u64) -> &str {
    let most = usize::try_from(bytes).unwrap_or(usize::MAX).min(text.len());
    (0..=most).rev().find_map(|end| text.get(..end)).unwrap_or_default()
}

/// Returns the whole characters among the last `bytes` of a text.
fn end_of(text: &str, bytes: u64) -> &str {
    let least = text.len().saturating_sub(usize::try_from(bytes).unwrap_or(usize::MAX));
    (least..=text.len()).find_map(|start| text.get(start..)).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    const AMPLE: Budget = Budget { share: 1 << 30, stored: 0 };

    #[test]
    fn the_limit_of_a_delivery_cuts_no_character() {
        assert_eq!(AMPLE.admit(DELIVERY_BYTES_MAX - 3, "aé"), ("aé", None));
        let (kept, refusal) = AMPLE.admit(DELIVERY_BYTES_MAX - 2, "aé");
        assert_eq!(kept, "a");
        assert!(refusal.is_some());
        assert_eq!(AMPLE.admit(u64::MAX, "a").0, "");
    }

    #[test]
    fn a_flood_leaves_space_for_short_output() {
        let half_full = Budget { stored: AMPLE.share / 2 + 1, ..AMPLE };
        assert_eq!(half_full.admit(SCARCE_DELIVERY_BYTES, "more").0, "");
        assert_eq!(half_full.admit(0, "a line"), ("a line", None));
    }

    #[test]
    fn a_tail_keeps_its_end_within_the_space_of_delivery_and_queue() {
        assert_eq!(AMPLE.admit_tail(ALL_TAILS_BYTES - 2, "aéb").0, "b");
        assert_eq!(Budget { share: 3, ..AMPLE }.admit_tail(0, "aéb").0, "éb");
    }

    #[test]
    fn floods_leave_a_share_to_every_queue() {
        let space = 1 << 30;
        let taken = (0..100).fold(0, |taken, _| taken + share(space, taken, 101));
        assert!(taken <= space + space / FLOOR_DIVISOR);
        assert!(share(space, taken, 101) > 1 << 20);
    }
}
