//! Message groups with equal hashes, in the rows that older versions stored.

use waybill_broker::core::ledger::{Ledger, MessageReader, Verdict};

use super::support::{PopArgs, Rows, Topic, World, offsets, refs};

/// One queue, whose messages are the names of their groups. All names have the same short hash.
struct Colliding {
    names: Vec<u64>,
    /// Without the wide hashes, a ledger writes the rows of an older version.
    has_wide_hashes: bool,
}

impl MessageReader for Colliding {
    fn bounds(&self, _queue: u32) -> (u64, u64) {
        (0, self.names.len() as u64)
    }

    fn start(&mut self, _queue: u32) -> u64 {
        0
    }

    fn examine(&mut self, _queue: u32, _offset: u64) -> Verdict {
        Verdict::Deliver
    }

    fn message_group(&mut self, _queue: u32, _offset: u64) -> Option<u32> {
        Some(77)
    }

    fn key(&mut self, _queue: u32, offset: u64, _property: &str) -> Option<u64> {
        self.has_wide_hashes.then(|| self.names[offset as usize] << 32)
    }
}

#[test]
fn names_that_shared_their_rows_keep_their_order_and_block_no_third() {
    let args = PopArgs { max: 1, ..World::new(Topic::with(&[0]), true).args };
    let mut topic = Colliding { names: vec![1, 2], has_wide_hashes: false };
    let (mut old, mut changes, mut rows) = (Ledger::new(true), Vec::new(), Rows::default());
    let mut leased = old.pick(&args.request(), &args.allowance(), &mut topic, &mut changes);
    assert!(
        old.pick(&args.request(), &args.allowance(), &mut topic, &mut changes).messages.is_empty()
    );
    rows.apply(&changes);

    let mut ledger = rows.restore(true);
    let mut topic = Colliding { names: vec![1, 2, 2, 1, 3], has_wide_hashes: true };
    assert_eq!(
        offsets(&ledger.pick(&args.request(), &args.allowance(), &mut topic, &mut changes)),
        [4]
    );
    for next in 1..=3 {
        assert!(
            ledger
                .pick(&args.request(), &args.allowance(), &mut topic, &mut changes)
                .messages
                .is_empty()
        );
        ledger.ack(args.now_ms, refs(&leased)[0], &mut changes);
        leased = ledger.pick(&args.request(), &args.allowance(), &mut topic, &mut changes);
        assert_eq!(offsets(&leased), [next]);
    }
}
