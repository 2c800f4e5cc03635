//! The consumers whose groups have slots, and the guards through which calls use them.

use std::collections::HashMap;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher, Hash};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use prometheus_client::metrics::gauge::Gauge;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};
use waybill_protocol::handle::ReceiptHandle;
use waybill_protocol::remoting::{Opening, Slots};

use super::demand::{Demand, Grant, Intake, LeaseKey};
use super::member::{Member, Recount};
use super::window::DEFAULT_THREADS;
use crate::receipts::Holder;

/// The interval at which consumers that have left are forgotten.
const SWEEP_MS: i64 = 10_000;
/// Above this number of consumers, all those without a call in progress are forgotten.
const MEMBERS_MAX: usize = 200_000;

/// Hashes a value the same way on every call.
pub(crate) fn hash(value: impl Hash) -> u64 {
    BuildHasherDefault::<DefaultHasher>::default().hash_one(value)
}

impl LeaseKey {
    /// Returns the key of the delivery at (queue, offset, pop time).
    pub(crate) fn new(broker: &str, topic: &str, delivery: (i32, i64, i64)) -> Self {
        Self { broker: hash(broker), delivery: hash((topic, delivery)) }
    }

    pub(crate) fn of(topic: &str, handle: &ReceiptHandle) -> Self {
        Self::new(&handle.broker_name, topic, (handle.queue_id, handle.offset, handle.pop_time))
    }
}

/// A member with the wakeups of its polls.
struct SharedMember {
    started: Instant,
    state: Mutex<(Member, HashMap<u64, Arc<Notify>>)>,
}

impl SharedMember {
    /// Applies an event, and wakes the poll that can go on.
    fn with<R>(&self, event: impl FnOnce(&mut Member, i64) -> R) -> R {
        let (member, wakeups) = &mut *self.state.lock();
        let now = elapsed_ms(self.started);
        let result = event(member, now);
        if let Some(wakeup) = member.next_in_line(now).and_then(|(poll, _)| wakeups.get(&poll)) {
            wakeup.notify_one();
        }
        result
    }

    /// Makes every poll compute its timer again.
    fn wake_all(&self) {
        self.state.lock().1.values().for_each(|wakeup| wakeup.notify_one());
    }
}

#[derive(Default)]
struct Group {
    members: HashMap<Box<str>, Arc<SharedMember>>,
    /// The threads that a member has last proved to have.
    threads: Option<usize>,
}

#[derive(Default)]
struct Groups {
    by_name: HashMap<Box<str>, Group>,
    members: usize,
    swept_ms: i64,
}

/// The slots of all consumers of this sidecar.
pub(crate) struct SlotTable {
    started: Instant,
    /// Spares acks the lock while no group has slots.
    is_used: AtomicBool,
    groups: Mutex<Groups>,
    waiting: Gauge,
}

impl SlotTable {
    /// Creates a table that counts the polls without a free slot in `waiting`.
    pub(crate) fn new(waiting: Gauge) -> Self {
        Self {
            started: Instant::now(),
            is_used: AtomicBool::new(false),
            groups: Mutex::default(),
            waiting,
        }
    }

    /// Puts a poll in line for its consumer's slots.
    pub(crate) fn open(&self, holder: Holder<'_>, demand: Demand) -> SlotPoll {
        let member = self.find(holder.client, holder.group).unwrap_or_else(|| self.add(holder));
        let wakeup = Arc::new(Notify::new());
        let (id, threads) = {
            let (member, wakeups) = &mut *member.state.lock();
            let id = member.open(elapsed_ms(self.started), demand);
            wakeups.insert(id, Arc::clone(&wakeup));
            (id, member.proven_threads())
        };
        if threads.is_some()
            && let Some(group) = self.groups.lock().by_name.get_mut(holder.group)
        {
            group.threads = threads;
        }
        SlotPoll { member, id, intake: demand.intake, wakeup, waiting: self.waiting.clone() }
    }

    /// Returns the setting under which a consumer has last polled.
    pub(crate) fn setting(&self, client: &str, group: &str) -> Slots {
        self.find(client, group).map_or(Slots::Unlimited, |shared| shared.state.lock().0.setting())
    }

    /// Returns the numbers of a consumer's slots and leases.
    pub(crate) fn usage(&self, client: &str, group: &str) -> Option<(usize, usize)> {
        let shared = self.find(client, group)?;
        let (member, _) = &*shared.state.lock();
        Some((member.slots(elapsed_ms(self.started)), member.leases()))
    }

    /// Records that a consumer has connected, possibly after receiving through another sidecar.
    pub(crate) fn arrive(&self, client: &str, group: &str) {
        if let Some(shared) = self.find(client, group) {
            shared.with(|member, _| member.arrive());
            shared.wake_all();
        }
    }

    /// Records that a broker knows a higher epoch of a consumer than the one that a pop named.
    pub(crate) fn outbid(&self, client: &str, group: &str, epoch: u64) {
        if let Some(shared) = self.find(client, group) {
            shared.with(|member, _| member.outbid(epoch));
            shared.wake_all();
        }
    }

    /// Returns a guard for an ack or nack. The slot is free when it is dropped, whatever the
    /// result: the consumer has finished the job, and may never repeat the call.
    pub(crate) fn finishing(
        &self,
        holder: Holder<'_>,
        handle: &ReceiptHandle,
    ) -> Option<FinishGuard> {
        let member = self.find(holder.client, holder.group)?;
        let began_ms = elapsed_ms(self.started);
        Some(FinishGuard { member, key: LeaseKey::of(holder.topic, handle), began_ms })
    }

    /// Frees the slots of messages that did not reach the consumer.
    pub(crate) fn withdraw(&self, holder: Holder<'_>, handles: &[ReceiptHandle]) {
        if let Some(shared) = self.find(holder.client, holder.group) {
            let keys = handles.iter().map(|handle| LeaseKey::of(holder.topic, handle));
            shared.with(|member, _| keys.for_each(|key| member.withdraw(key)));
        }
    }

    /// Records that a consumer has asked for its lease to end in `invisible_ms`.
    pub(crate) fn extend(&self, holder: Holder<'_>, handle: &ReceiptHandle, invisible_ms: i64) {
        if let Some(shared) = self.find(holder.client, holder.group) {
            let key = LeaseKey::of(holder.topic, handle);
            shared.with(|member, now| member.extend(key, now.saturating_add(invisible_ms.max(1))));
            shared.wake_all();
        }
    }

    fn find(&self, client: &str, group: &str) -> Option<Arc<SharedMember>> {
        if !self.is_used.load(Ordering::Relaxed) {
            return None;
        }
        self.groups.lock().by_name.get(group)?.members.get(client).cloned()
    }

    fn add(&self, holder: Holder<'_>) -> Arc<SharedMember> {
        let (now, groups) = (elapsed_ms(self.started), &mut *self.groups.lock());
        if now - groups.swept_ms >= SWEEP_MS || groups.members >= MEMBERS_MAX {
            groups.sweep(now);
        }
        groups.members += 1;
        self.is_used.store(true, Ordering::Relaxed);
        let group = groups.by_name.entry(holder.group.into()).or_default();
        let member = Member::new(now, group.threads.unwrap_or(DEFAULT_THREADS));
        let shared = SharedMember { started: self.started, state: (member, HashMap::new()).into() };
        Arc::clone(group.members.entry(holder.client.into()).or_insert(Arc::new(shared)))
    }
}

impl Groups {
    fn sweep(&mut self, now: i64) {
        let is_full = self.members >= MEMBERS_MAX;
        self.by_name.retain(|_, group| {
            group.members.retain(|_, shared| {
                Arc::strong_count(shared) > 1
                    || !(is_full || shared.state.lock().0.is_outdated(now))
            });
            !group.members.is_empty()
        });
        self.members = self.by_name.values().map(|group| group.members.len()).sum();
        self.swept_ms = now;
    }
}

/// Frees a slot when dropped.
pub(crate) struct FinishGuard {
    member: Arc<SharedMember>,
    key: LeaseKey,
    began_ms: i64,
}

impl Drop for FinishGuard {
    fn drop(&mut self) {
        self.member.with(|member, now| {
            member.record_trip(now - self.began_ms);
            member.finish(now, self.key);
        });
    }
}

/// A poll of a consumer that has slots. Dropping it frees its reservation.
pub(crate) struct SlotPoll {
    member: Arc<SharedMember>,
    id: u64,
    intake: Intake,
    wakeup: Arc<Notify>,
    waiting: Gauge,
}

/// Counts a poll that waits for a slot.
struct WaitGuard<'a>(&'a Gauge);

impl Drop for WaitGuard<'_> {
    fn drop(&mut self) {
        self.0.dec();
    }
}

impl SlotPoll {
    /// Waits until `end` for slots and reserves them. `recount` must start a task that ends soon.
    ///
    /// The count of a consumer that has just arrived may take until `count_end`.
    pub(crate) async fn wait(
        &self,
        end: Instant,
        count_end: Instant,
        recount: impl Fn(PendingRecount),
    ) -> Option<Grant> {
        loop {
            if let Some(grant) = self.reserve() {
                return Some(grant);
            }
            self.waiting.inc();
            let _waiting = WaitGuard(&self.waiting);
            let (due, slots, wake_ms, least_bid, is_arriving) = self.member.with(|member, now| {
                let due = member.begin_recount(now);
                let (slots, wake_ms) = (member.slots(now), member.next_wake(now));
                (due, slots, wake_ms, member.least_bid(), member.is_arriving())
            });
            if let Some(due) = due {
                recount(PendingRecount {
                    member: Arc::clone(&self.member),
                    recount: due,
                    intake: self.intake,
                    slots,
                    least_bid,
                });
            }
            // Even a poll that must not wait for messages needs the count.
            if is_arriving {
                if Instant::now() >= count_end {
                    return None;
                }
                timeout_at(count_end, self.wakeup.notified()).await.ok()?;
                continue;
            }
            if Instant::now() >= end {
                return None;
            }
            let wake = wake_ms.map(|ms| Duration::from_millis(ms.unsigned_abs()));
            let until = wake.and_then(|wake| self.member.started.checked_add(wake));
            let _timer = timeout_at(until.unwrap_or(end).min(end), self.wakeup.notified()).await;
        }
    }

    /// Reserves slots if that needs no waiting, or returns the earlier reservation.
    pub(crate) fn reserve(&self) -> Option<Grant> {
        self.member.with(|member, now| member.reserve(now, self.id))
    }

    /// Frees the reservation while the poll waits for messages.
    pub(crate) fn watch(&self) {
        self.member.with(|member, _| member.watch(self.id));
    }

    /// Returns whether the reservation rests on an outdated count of the consumer's leases.
    pub(crate) fn is_outdated(&self) -> bool {
        self.member.state.lock().0.has_outdated_grant(self.id)
    }

    /// Returns the consumer's [load](Member::load).
    pub(crate) fn leases(&self) -> usize {
        self.member.state.lock().0.load()
    }

    /// Records what the broker of a pop has said about the consumer's group.
    pub(crate) fn set_opening(&self, opening: Opening) {
        self.member.state.lock().0.set_opening(opening);
    }

    /// Returns whether the consumer has polled more than one topic or broker.
    pub(crate) fn has_several_sources(&self) -> bool {
        self.member.state.lock().0.has_several_sources()
    }

    /// Turns the reservation into occupied slots. `invisible_ms` is for leases that nobody renews.
    pub(crate) fn deliver<'a>(
        self,
        topic: &str,
        handles: impl Iterator<Item = &'a ReceiptHandle>,
        invisible_ms: Option<i64>,
    ) {
        let keys: Vec<_> = handles.map(|handle| LeaseKey::of(topic, handle)).collect();
        self.member.with(|member, now| {
            member.deliver(now, self.id, &keys, invisible_ms.map(|ms| now.saturating_add(ms)));
        });
    }
}

impl Drop for SlotPoll {
    fn drop(&mut self) {
        self.member.state.lock().1.remove(&self.id);
        self.member.with(|member, now| member.close(now, self.id));
    }
}

/// The duty to compare a consumer's slots with its leases.
pub(crate) struct PendingRecount {
    member: Arc<SharedMember>,
    recount: Recount,
    pub(crate) intake: Intake,
    /// The consumer's number of slots.
    pub(crate) slots: usize,
    /// The lowest epoch that can win, if this count must stop the pops of other sidecars.
    pub(crate) least_bid: Option<u64>,
}

impl PendingRecount {
    /// Returns whether the consumer may have leases that came through another sidecar.
    pub(crate) fn is_arrival(&self) -> bool {
        self.recount.arrival.is_some()
    }

    /// Returns whether this sidecar will see the ack that frees the slot of a cancelled job.
    pub(crate) fn sees_acks(&self) -> bool {
        self.recount.arrival.is_none() && self.intake != Intake::OnDemand
    }

    /// Returns the unexpired leases that nobody renews, each with its remaining time.
    pub(crate) fn unrenewed_leases(&self) -> Vec<(LeaseKey, i64)> {
        self.member.with(|member, now| member.unrenewed_leases(now))
    }

    /// Applies the live leases, each with its remaining time, of the brokers that have answered.
    ///
    /// `epochs` has the bid, if there was one, and the highest epoch that the brokers knew.
    pub(crate) fn end(
        self,
        live: &[(LeaseKey, i64)],
        has_answered: impl Fn(u64) -> bool,
        epochs: Option<(u64, u64)>,
    ) {
        self.member.with(|member, now| {
            let live = live.iter().map(|(key, left_ms)| (*key, now.saturating_add(*left_ms)));
            member.end_recount(now, self.recount, &live.collect::<Vec<_>>(), has_answered);
            if let Some((bid, highest)) = epochs {
                member.end_bid(bid, highest);
            }
        });
        self.member.wake_all();
    }
}

fn elapsed_ms(started: Instant) -> i64 {
    i64::try_from(started.elapsed().as_millis()).unwrap_or(i64::MAX)
}
