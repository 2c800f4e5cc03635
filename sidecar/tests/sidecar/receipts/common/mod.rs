//! Shared helpers: shorthand for the core, and handles as Waybill and Apache brokers issue them.
#![allow(dead_code, unreachable_pub)] // Each test file uses its own part.

use waybill_protocol::handle::{ReceiptHandle, TopicType};
use waybill_sidecar::receipts::{
    AckOutcome, Cause, ChangeError, ChangeOutcome, Holder, Mode, Policy, ReceivedLease,
    Registration, RenewalRule,
    core::{
        Batch, BatchItem, DropReason, Intent, Invisibility, Lookup, PendingOperation, ReceiptTable,
    },
};

pub const HOLDER: Holder<'static> = Holder { client: "client-a", group: "group", topic: "topic" };
pub const LEASE: i64 = 60_000;
pub const MINUTE: i64 = 60_000;

/// Returns a handle as a pop would. The broker's clock is unrelated to the sidecar's.
pub fn handle(offset: i64, pop_time: i64) -> ReceiptHandle {
    ReceiptHandle {
        start_offset: offset,
        pop_time,
        invisible_time: LEASE,
        revive_queue_id: 3,
        topic_type: TopicType::Normal,
        broker_name: "broker-a".to_owned(),
        queue_id: 0,
        offset,
        commit_log_offset: Some(offset * 1_000),
    }
}

/// Answers a change like Waybill: the pop time stays, and the duration counts from it.
pub fn extended(old: &ReceiptHandle, invisible_ms: i64) -> ReceiptHandle {
    ReceiptHandle { invisible_time: old.invisible_time + invisible_ms, ..old.clone() }
}

/// Answers a change like Apache: a new checkpoint invalidates the old handle.
pub fn moved(old: &ReceiptHandle, invisible_ms: i64) -> ReceiptHandle {
    ReceiptHandle {
        start_offset: old.offset,
        pop_time: old.pop_time + 50_000,
        invisible_time: invisible_ms,
        revive_queue_id: 5,
        ..old.clone()
    }
}

pub type Shape = fn(&ReceiptHandle, i64) -> ReceiptHandle;

/// Waybill's and Apache's ways of answering a change.
pub const SHAPES: [Shape; 2] = [extended, moved];

pub fn received(handle: ReceiptHandle, mode: Mode) -> ReceivedLease {
    ReceivedLease { message_id: format!("id-{}", handle.offset), handle, reconsume_times: 0, mode }
}

/// The core and a clock, with shorthand for common steps.
pub struct World {
    pub core: ReceiptTable,
    pub now: i64,
}

impl World {
    pub fn new() -> Self {
        Self::with(Policy::default())
    }

    pub fn with(policy: Policy) -> Self {
        Self { core: ReceiptTable::new(policy), now: 1_000_000 }
    }

    pub fn hold(&mut self, handle: &ReceiptHandle, mode: Mode) -> Registration {
        self.hold_for(HOLDER, handle, mode)
    }

    pub fn hold_for(
        &mut self,
        holder: Holder<'_>,
        handle: &ReceiptHandle,
        mode: Mode,
    ) -> Registration {
        self.core.register(
            self.now,
            holder,
            RenewalRule::Configured,
            &[received(handle.clone(), mode)],
        )
    }

    /// Advances the clock by `ms` without processing due entries.
    pub fn pass(&mut self, ms: i64) {
        self.now += ms;
    }

    /// All requests that can be sent now.
    pub fn batches(&mut self) -> Vec<Batch> {
        let now = self.now;
        std::iter::from_fn(|| self.core.next_batch(now)).collect()
    }

    /// The one item that is sent now.
    #[track_caller]
    pub fn only_item(&mut self) -> (Batch, BatchItem) {
        let mut batches = self.batches();
        assert_eq!(batches.iter().map(|batch| batch.items.len()).sum::<usize>(), 1, "{batches:?}");
        let batch = batches.remove(0);
        let item = batch.items[0].clone();
        (batch, item)
    }

    #[track_caller]
    pub fn nothing_sent(&mut self) {
        let batches = self.batches();
        assert!(batches.is_empty(), "{batches:?}");
    }

    pub fn settle(
        &mut self,
        batch: &Batch,
        item: &BatchItem,
        invisible_ms: i64,
        result: Result<ReceiptHandle, ChangeError>,
    ) -> Option<ReceiptHandle> {
        self.core.settle(
            self.now,
            item.request_id,
            item.cause,
            (batch.sent_at, invisible_ms),
            result,
        )
    }

    pub fn answer(
        &mut self,
        batch: &Batch,
        item: &BatchItem,
        invisible_ms: i64,
        result: Result<ReceiptHandle, ChangeError>,
    ) {
        self.settle(batch, item, invisible_ms, result);
        self.core.end_request(batch.lane);
    }

    /// Advances to the next item sent and returns it.
    #[track_caller]
    pub fn next_item(&mut self) -> (Batch, BatchItem) {
        for _ in 0..10 {
            let batches = self.batches();
            if let Some(batch) = batches.first() {
                assert_eq!((batches.len(), batch.items.len()), (1, 1), "{batches:?}");
                return (batch.clone(), batch.items[0].clone());
            }
            self.now =
                self.core.next_wake(self.now).expect("nothing will ever be sent").max(self.now + 1);
        }
        panic!("woken ten times for nothing");
    }

    pub fn begin(&mut self, handle: &ReceiptHandle, intent: Intent) -> Option<PendingOperation> {
        self.core.begin(HOLDER, Lookup::Handle(handle), intent)
    }

    #[track_caller]
    pub fn begin_ack(&mut self, handle: &ReceiptHandle) -> PendingOperation {
        self.begin(handle, Intent::Finish).expect("held")
    }

    pub fn end_ack(&mut self, begun: &PendingOperation, outcome: AckOutcome) {
        self.core.end_ack(self.now, begun.id, outcome);
    }

    pub fn end_change(
        &mut self,
        begun: &PendingOperation,
        invisible_ms: i64,
        outcome: ChangeOutcome,
    ) {
        self.core.end_change(self.now, begun.id, (self.now, invisible_ms), outcome);
    }

    pub fn newest(&self, handle: &ReceiptHandle) -> Option<ReceiptHandle> {
        self.core.newest(HOLDER, Lookup::Handle(handle))
    }

    pub fn tracked(&self) -> u64 {
        self.core.stats().tracked
    }

    pub fn dropped(&self, why: DropReason) -> u64 {
        self.core.counters().dropped(why)
    }

    /// Renews once against the given kind of broker and returns the newest handle.
    #[track_caller]
    pub fn renew(&mut self, shape: fn(&ReceiptHandle, i64) -> ReceiptHandle) -> ReceiptHandle {
        let (batch, item) = self.next_item();
        assert_eq!(item.cause, Cause::Renewal);
        let Invisibility::For(ms) = item.invisibility else { panic!("{item:?}") };
        let newest = shape(&item.handle, ms);
        self.answer(&batch, &item, ms, Ok(newest.clone()));
        newest
    }
}
