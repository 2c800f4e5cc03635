//! Runs the core under a lock, with one task per request in flight.

use std::{collections::BTreeSet, future::Future, sync::Arc};

use parking_lot::Mutex;
use tokio::{runtime::Handle, time::Instant};

use super::{
    core::{BatchQueue, Effect, Limits, QueuedLease, Slot},
    types::{Plan, Target},
};

/// The most entries for which room is kept between bursts.
const BURST_ENTRIES: usize = 128;

/// The reason an entry was not sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NotSent {
    /// The queue is full.
    Full,
    /// The entry timed out in the queue.
    Late,
}

/// Sends the requests that a [`Batcher`] forms.
pub(crate) trait BatchSender: Clone + Send + Sync + 'static {
    /// One lease operation and the destination of its result.
    type Entry: Send + 'static;

    /// Returns the batcher that queues the entries.
    fn batcher(&self) -> &Batcher<Self::Entry>;

    /// Returns the current plan for a broker. Called at every step, so it must be a cheap lookup.
    fn plan(&self, broker: &str) -> Plan;

    /// Groups new entries for the queue, in their order, and fails those that cannot be sent.
    fn runs(&self, entries: Vec<Self::Entry>) -> Vec<LeaseRun<Self::Entry>>;

    /// Sends entries in one request and completes each of them.
    ///
    /// Returns the entries to requeue if the request was rejected as a whole without effect.
    fn send(
        &self,
        broker: &Arc<str>,
        target: &Target,
        items: Vec<QueuedLease<Self::Entry>>,
    ) -> impl Future<Output = Vec<QueuedLease<Self::Entry>>> + Send;

    /// Fails an entry that was not sent.
    fn not_sent(&self, entry: Self::Entry, why: NotSent);

    /// Reports the current number of queued entries.
    fn waiting(&self, entries: usize);
}

/// Entries of one target at one broker, in their order.
pub(crate) struct LeaseRun<E> {
    pub(crate) broker: Arc<str>,
    pub(crate) target: Target,
    pub(crate) items: Vec<QueuedLease<E>>,
}

/// Queues entries and forms batches from them.
pub(crate) struct Batcher<E> {
    core: Mutex<BatchQueue<E>>,
    /// New entries, which the limits on calls bound. While there are any, a task is about to queue
    /// and send them.
    arrived: Mutex<Vec<E>>,
    started: Instant,
}

impl<E: Send + 'static> Batcher<E> {
    pub(crate) fn new(limits: Limits) -> Self {
        Self {
            core: Mutex::new(BatchQueue::new(limits)),
            arrived: Mutex::default(),
            started: Instant::now(),
        }
    }

    /// Returns the milliseconds since creation, the clock of [`QueuedLease::start_by`].
    pub(crate) fn now(&self) -> i64 {
        i64::try_from(self.started.elapsed().as_millis()).unwrap_or(i64::MAX)
    }

    /// Queues entries. Must be called within a tokio runtime.
    ///
    /// They are sorted and sent once the other runnable tasks have run. A burst of calls thus
    /// shares the look-ups as well as the request.
    pub(crate) fn enqueue<C: BatchSender<Entry = E>>(sender: &C, entries: impl Iterator<Item = E>) {
        let mut arrived = sender.batcher().arrived.lock();
        let was_empty = arrived.is_empty();
        arrived.extend(entries);
        let is_first = was_empty && !arrived.is_empty();
        drop(arrived);
        if is_first {
            tokio::spawn(send_arrived(sender.clone()));
        }
    }
}

async fn send_arrived<C: BatchSender>(sender: C) {
    tokio::task::yield_now().await;
    for broker in queue_arrived(&sender) {
        proceed(&sender, &Handle::current(), &broker, |_| {});
    }
}

/// Moves the new entries into the queue, and returns their brokers.
fn queue_arrived<C: BatchSender>(sender: &C) -> BTreeSet<Arc<str>> {
    let (batcher, mut brokers) = (sender.batcher(), BTreeSet::new());
    // The lock keeps the next burst from overtaking this one.
    let mut arrived = batcher.arrived.lock();
    // The next burst is likely to be as large, and growing would copy it repeatedly.
    let next = Vec::with_capacity(arrived.len().next_power_of_two().min(BURST_ENTRIES));
    for LeaseRun { broker, target, items } in sender.runs(std::mem::replace(&mut *arrived, next)) {
        let full = batcher.core.lock().push(&broker, &target, items);
        for item in full {
            sender.not_sent(item.value, NotSent::Full);
        }
        brokers.insert(broker);
    }
    brokers
}

fn apply_effects<C: BatchSender>(sender: &C, runtime: &Handle, effects: Vec<Effect<C::Entry>>) {
    for effect in effects {
        match effect {
            Effect::Send(slot, items) => {
                let in_flight = RequestGuard {
                    sender: sender.clone(),
                    runtime: runtime.clone(),
                    slot,
                    ended: false,
                };
                runtime.spawn(in_flight.run(items));
            }
            Effect::Late(entries) => {
                for entry in entries {
                    sender.not_sent(entry, NotSent::Late);
                }
            }
        }
    }
}

/// Applies an event to the core and sends the requests that it unblocks.
fn proceed<C: BatchSender>(
    sender: &C,
    runtime: &Handle,
    broker: &Arc<str>,
    event: impl FnOnce(&mut BatchQueue<C::Entry>),
) {
    let plan = sender.plan(broker);
    let effects = {
        let batcher = sender.batcher();
        let mut core = batcher.core.lock();
        event(&mut core);
        let effects = core.take(broker, batcher.now(), &plan);
        sender.waiting(core.waiting());
        effects
    };
    apply_effects(sender, runtime, effects);
}

/// Reports the end of a request exactly once, even if its task panics or is dropped.
struct RequestGuard<C: BatchSender> {
    sender: C,
    runtime: Handle,
    slot: Slot,
    ended: bool,
}

impl<C: BatchSender> RequestGuard<C> {
    async fn run(mut self, items: Vec<QueuedLease<C::Entry>>) {
        let again = self.sender.send(&self.slot.broker, &self.slot.target, items).await;
        self.ended = true;
        let slot = &self.slot;
        proceed(&self.sender, &self.runtime, &slot.broker, |core| {
            core.requeue(&slot.broker, &slot.target, again);
            core.end_request(slot);
        });
    }
}

impl<C: BatchSender> Drop for RequestGuard<C> {
    fn drop(&mut self) {
        if self.ended {
            return;
        }
        self.sender.batcher().core.lock().end_request(&self.slot);
        // Continue in a new task. A runtime that is shutting down drops tasks at once, so a direct
        // call would recurse into this destructor.
        let (sender, runtime, broker) =
            (self.sender.clone(), self.runtime.clone(), Arc::clone(&self.slot.broker));
        self.runtime.spawn(async move { proceed(&sender, &runtime, &broker, |_| {}) });
    }
}
