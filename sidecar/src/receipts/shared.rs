//! The locked core, its clock and the wakeups of its tasks.

use std::collections::HashMap;
use std::sync::atomic::AtomicBool;

use parking_lot::Mutex;
use tokio::{
    sync::{Notify, oneshot},
    time::Instant,
};
use waybill_protocol::handle::ReceiptHandle;

use super::{
    changer::ChangeError,
    core::{
        BatchItem, Id, Intent, Limits, Lookup, OutlivedLease, OverloadReport, PendingOperation,
        ReceiptTable, RenewalStep,
    },
    metrics::Metrics,
    policy::Policy,
    types::Holder,
};

struct State {
    core: ReceiptTable,
    /// Acks and changes that wait for the end of a request.
    waiters: HashMap<Id, Vec<oneshot::Sender<ReceiptHandle>>>,
    /// The driver's planned wake time. Only earlier work needs to wake it.
    asleep_until: i64,
}

/// Yields the newest handle when an operation may retry; `None` if it need not wait.
pub(super) type HandleWakeup = Option<oneshot::Receiver<ReceiptHandle>>;

impl State {
    fn add_waiter(&mut self, operation: PendingOperation) -> (PendingOperation, HandleWakeup) {
        let wait = operation.wait.then(|| {
            let (sender, receiver) = oneshot::channel();
            self.waiters.entry(operation.id).or_default().push(sender);
            receiver
        });
        (operation, wait)
    }

    /// Wakes a lease's waiters, which use `newest` if the lease is no longer tracked.
    ///
    /// Without a handle, dropping the senders wakes them.
    fn wake_waiters(&mut self, id: Id, newest: Option<&ReceiptHandle>) {
        for waiter in self.waiters.remove(&id).unwrap_or_default() {
            if let Some(newest) = newest {
                let _ = waiter.send(newest.clone());
            }
        }
    }
}

pub(super) struct Shared {
    state: Mutex<State>,
    started: Instant,
    /// Spares acks a lock until a lease with a chosen duration has been counted.
    pub(super) has_chosen: AtomicBool,
    /// Wakes the driver.
    pub(super) wake: Notify,
    /// Signals that handles were rejected or shed.
    pub(super) overload: Notify,
    /// Signals that leases exceeded the processing time limit.
    pub(super) outlived: Notify,
    /// Signals a change of state to a waiting drain.
    pub(super) progress: Notify,
    pub(super) metrics: Metrics,
}

impl Shared {
    pub(super) fn new(policy: Policy) -> Self {
        Self {
            state: Mutex::new(State {
                core: ReceiptTable::new(policy),
                waiters: HashMap::new(),
                asleep_until: i64::MAX,
            }),
            started: Instant::now(),
            has_chosen: AtomicBool::new(false),
            wake: Notify::new(),
            overload: Notify::new(),
            outlived: Notify::new(),
            progress: Notify::new(),
            metrics: Metrics::default(),
        }
    }

    /// Returns monotonic milliseconds since startup, so a wall clock step expires no lease.
    pub(super) fn now(&self) -> i64 {
        i64::try_from(self.started.elapsed().as_millis()).unwrap_or(i64::MAX)
    }

    /// Converts the core's time to an instant.
    pub(super) fn instant(&self, at: i64) -> Instant {
        self.started + std::time::Duration::from_millis(u64::try_from(at).unwrap_or(0))
    }

    /// Reads the core.
    pub(super) fn read<R>(&self, look: impl FnOnce(&ReceiptTable, i64) -> R) -> R {
        let state = self.state.lock();
        look(&state.core, self.now())
    }

    /// Applies an event to the core and wakes the driver if work is now due earlier.
    pub(super) fn with<R>(&self, event: impl FnOnce(&mut ReceiptTable, i64) -> R) -> R {
        let mut state = self.state.lock();
        let now = self.now();
        let result = event(&mut state.core, now);
        self.wake_driver(&mut state, now);
        result
    }

    /// Wakes the overload logger if there is a report.
    pub(super) fn notify_overload(&self) {
        if self.state.lock().core.has_overload_reports() {
            self.overload.notify_one();
        }
    }

    pub(super) fn take_overload_reports(&self) -> Vec<OverloadReport> {
        self.state.lock().core.take_overload_reports()
    }

    pub(super) fn take_outlived(&self) -> Vec<OutlivedLease> {
        self.state.lock().core.take_outlived()
    }

    fn wake_driver(&self, state: &mut State, now: i64) {
        if state.core.next_wake(now).is_some_and(|next| next < state.asleep_until) {
            // The driver counts as awake until its next step, so one wakeup is enough.
            state.asleep_until = i64::MIN;
            self.wake.notify_one();
        }
        self.progress.notify_waiters();
    }

    /// Begins an ack or change, with a [`HandleWakeup`] if it cannot proceed yet.
    pub(super) fn begin(
        &self,
        holder: Holder<'_>,
        handle: &ReceiptHandle,
        intent: Intent,
    ) -> Option<(PendingOperation, HandleWakeup)> {
        let mut state = self.state.lock();
        let operation = state.core.begin(holder, Lookup::Handle(handle), intent)?;
        Some(state.add_waiter(operation))
    }

    /// Retries a waiting operation. Returns `None` if the lease is no longer tracked.
    pub(super) fn resume(
        &self,
        id: Id,
        intent: Intent,
    ) -> Option<(PendingOperation, HandleWakeup)> {
        let mut state = self.state.lock();
        let operation = state.core.resume(id, intent)?;
        Some(state.add_waiter(operation))
    }

    /// Applies the end of an ack or change and wakes its waiters.
    pub(super) fn end(&self, id: Id, event: impl FnOnce(&mut ReceiptTable, i64)) {
        let mut state = self.state.lock();
        let now = self.now();
        event(&mut state.core, now);
        state.wake_waiters(id, None);
        self.wake_driver(&mut state, now);
    }

    /// Runs one step and returns it with the next wake time.
    pub(super) fn step(&self, limits: Limits<'_>) -> (RenewalStep, Option<i64>) {
        let mut state = self.state.lock();
        let now = self.now();
        let lag = state.core.lag(now);
        let step = state.core.step(now, limits);
        let next = state.core.next_wake(now);
        state.asleep_until =
            if matches!(step, RenewalStep::Idle) { next.unwrap_or(i64::MAX) } else { i64::MIN };
        drop(state);
        if let RenewalStep::Send(batch) = &step {
            self.metrics.batch(batch.items.len(), lag);
        }
        self.progress.notify_waiters();
        (step, next)
    }

    /// Applies the results of some items of a request.
    pub(super) fn settle(
        &self,
        sent_at: i64,
        results: impl Iterator<Item = (BatchItem, i64, Result<ReceiptHandle, ChangeError>)>,
    ) {
        let mut state = self.state.lock();
        let now = self.now();
        for (item, invisible_ms, result) in results {
            let newest = state.core.settle(
                now,
                item.request_id,
                item.cause,
                (sent_at, invisible_ms),
                result,
            );
            state.wake_waiters(item.request_id.id, newest.as_ref());
        }
        if state.core.has_outlived() {
            self.outlived.notify_one();
        }
        self.wake_driver(&mut state, now);
    }
}
