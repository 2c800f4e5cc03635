//! Keeps the brokers of a topic in step for receives that do not compare them before each pop.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::timeout;
use waybill_schedule::{Backlogs, OlderBacklog};

use crate::backend::receive::loads::ClusterView;
use crate::backend::{PopRequest, PopResult, PopStatus, PoppedMessage};
use crate::messaging::Messaging;
use crate::slots::hash;

/// A [`RecentMap`] keeps at least this many entries, and at most twice as many.
const ENTRIES_KEPT: usize = 16_384;
/// The time that a receive may spend on other brokers than its own.
const DETOUR_TIMEOUT: Duration = Duration::from_secs(1);

/// Values by hash, of which those are forgotten that were not written for longest.
#[derive(Default)]
struct RecentMap<V> {
    newer: HashMap<u64, V>,
    older: HashMap<u64, V>,
}

impl<V: Default> RecentMap<V> {
    fn get(&self, key: u64) -> Option<&V> {
        self.newer.get(&key).or_else(|| self.older.get(&key))
    }

    fn entry(&mut self, key: u64) -> &mut V {
        if self.newer.len() >= ENTRIES_KEPT {
            self.older = std::mem::take(&mut self.newer);
        }
        self.newer.entry(key).or_insert_with(|| self.older.remove(&key).unwrap_or_default())
    }
}

/// The backlogs of all readers of topics that have several brokers.
#[derive(Default)]
pub(crate) struct BacklogTable {
    readers: Mutex<RecentMap<Backlogs>>,
    /// The broker that has served a receive in place of its own, by client and attempt id.
    detours: Mutex<RecentMap<String>>,
}

/// One reader's view of a topic's brokers.
#[derive(Clone, Copy)]
pub(super) struct AgeOrder<'a> {
    core: &'a Messaging,
    key: u64,
}

impl<'a> AgeOrder<'a> {
    /// `reader` is a group, or a consumer that chooses its brokers itself.
    pub(super) fn new(core: &'a Messaging, reader: &str, topic: &str) -> Self {
        Self { core, key: hash((reader, topic)) }
    }

    pub(super) fn with<R>(self, event: impl FnOnce(&mut Backlogs) -> R) -> R {
        event(self.core.backlogs.readers.lock().entry(self.key))
    }

    pub(super) fn older_than(self, broker: &str) -> Option<OlderBacklog> {
        self.with(|backlogs| backlogs.older_than(self.core.clock.steady_ms(), broker))
    }

    /// Records the messages of a pop, after which its broker had about `rest` more.
    pub(super) fn record(self, messages: &[PoppedMessage], rest: u64) {
        let Some(first) = messages.first() else { return };
        let new = messages.iter().filter(|it| it.message.reconsume_times == 0);
        let arrival_ms = new.map(|it| it.message.store_timestamp).max();
        let now = self.core.clock.steady_ms();
        self.with(|backlogs| backlogs.deliver(now, &first.handle.broker_name, arrival_ms, rest));
    }

    /// Returns the jobs that go before the new ones of `broker`, or `None` if it may deliver those.
    ///
    /// `request` must not wait. Failures are left to the pops that are meant for their broker.
    pub(super) async fn pop_older(
        self,
        broker: &str,
        request: &Arc<PopRequest>,
    ) -> Option<PopResult> {
        let detours = &self.core.backlogs.detours;
        let attempt = request.attempt_id.as_ref().map(|id| hash((&request.client_id, id)));
        // Only that broker has the messages which the client has missed.
        let earlier = attempt.and_then(|attempt| detours.lock().get(attempt).cloned());
        if let Some(earlier) = earlier
            && let Some(popped) = self.pop(&earlier, request, None).await
        {
            return Some(popped);
        }
        let behind = ClusterView::default().before(self.older_than(broker)?.cutoff());
        if let Some(retries) = self.pop(broker, request, Some(behind)).await {
            return Some(retries);
        }
        while let Some(older) = self.older_than(broker) {
            let answer = timeout(DETOUR_TIMEOUT, self.pop(&older.broker, request, None)).await;
            if let Ok(Some(popped)) = answer {
                if let Some(attempt) = attempt {
                    *detours.lock().entry(attempt) = older.broker;
                }
                return Some(popped);
            }
            self.with(|backlogs| backlogs.end_backlog(&older.broker));
            if answer.is_err() {
                break;
            }
        }
        None
    }

    async fn pop(
        self,
        broker: &str,
        request: &Arc<PopRequest>,
        cluster: Option<ClusterView>,
    ) -> Option<PopResult> {
        let popped = self.core.messages.pop_at_once(broker, request, cluster).await.ok()?;
        self.record(&popped.messages, popped.rest);
        // The refusal of a draining consumer says nothing about the backlog of the others.
        matches!(popped.status, PopStatus::Found | PopStatus::Draining).then_some(popped)
    }
}
