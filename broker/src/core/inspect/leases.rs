//! Lists open leases.

use std::cmp::Ordering;

use waybill_protocol::internal::sessions::attempt_hash;
use waybill_protocol::remoting::admin::LeaseView;
use waybill_store::KeyHash;

use super::Inspector;
use crate::core::ledger::Lease;
use crate::error::BrokerError;

/// The longest time for which a revoked job keeps its slot, in case its ack is never seen.
const REVOKED_MS: i64 = 900_000;
/// So many members with a revoked job count as all of them, which bounds a response.
const REVOKED_MEMBERS_MAX: usize = 256;

/// Selects leases. A field that is `None` matches everything.
#[derive(Debug, Clone, Default)]
pub struct LeaseQuery {
    /// Consumer group.
    pub group: Option<String>,
    /// Topic.
    pub topic: Option<String>,
    /// Client id of the holder.
    pub client: Option<String>,
    /// Whether to leave out the leases that this client has released, which occupy no slot.
    pub skips_released: bool,
    /// Leaves out the leases of this receive, whose answer the client has missed.
    pub repeated_attempt: Option<String>,
    /// Queue id.
    pub queue: Option<u32>,
    /// Offset in the queue.
    pub offset: Option<u64>,
    /// Resume after this (group, topic, queue, offset). Groups and topics are sorted by name.
    pub after: Option<(String, String, u32, u64)>,
}

impl LeaseQuery {
    fn wants(&self, group: &str, topic: &str, queue: u32, offset: u64) -> bool {
        let is_behind = |after: &(String, String, u32, u64)| {
            (group, topic, queue, offset) > (after.0.as_str(), after.1.as_str(), after.2, after.3)
        };
        self.queue.is_none_or(|wanted| wanted == queue)
            && self.offset.is_none_or(|wanted| wanted == offset)
            && self.after.as_ref().is_none_or(is_behind)
    }
}

impl Inspector {
    /// Returns up to `max` open leases, in the order of [`LeaseQuery::after`].
    ///
    /// Scans every lease of the selected groups and topics, unless queue and offset name one.
    ///
    /// # Errors
    /// [`BrokerError::GroupNotFound`], [`BrokerError::TopicNotFound`].
    pub fn leases(&self, query: &LeaseQuery, max: usize) -> Result<Vec<LeaseView>, BrokerError> {
        let groups = match &query.group {
            Some(name) => vec![self.state.group(name)?],
            None => self.state.catalog.groups(),
        };
        let topics = match &query.topic {
            Some(name) => vec![self.state.topic(name)?],
            None => self.state.catalog.topics(),
        };
        let mut holders = Vec::new();
        if let Some(client) = &query.client {
            holders.extend(self.state.holders.numbers(&[client.as_str().into()]));
            if !query.skips_released {
                holders.extend(self.state.holders.on_loopback(client));
            }
            if holders.is_empty() {
                return Ok(Vec::new());
            }
        }
        let missed = attempt_hash(query.repeated_attempt.as_deref());
        let mut views = Vec::new();
        for (group, topic) in
            groups.iter().flat_map(|group| topics.iter().map(move |topic| (group, topic)))
        {
            let Some(group_topic) = self.state.find_group_topic(group.id, topic.id) else {
                continue;
            };
            let Some(mut ledger) = group_topic.open_ledger() else { continue };
            let (group, topic) = (&group.config, &topic.config);
            let wanted = |(queue, offset, lease): &(u32, u64, &Lease)| {
                !lease.is_deferred()
                    && (missed == 0 || missed != lease.attempt_id_hash)
                    && (holders.is_empty() || holders.contains(&lease.holder))
                    && query.wants(&group.group_name, &topic.topic_name, *queue, *offset)
            };
            let from = match &query.after {
                Some((last_group, last_topic, queue, offset)) => {
                    match (&group.group_name, &topic.topic_name).cmp(&(last_group, last_topic)) {
                        Ordering::Less => continue,
                        Ordering::Equal => (*queue, *offset),
                        Ordering::Greater => (0, 0),
                    }
                }
                None => (0, 0),
            };
            let rows: Box<dyn Iterator<Item = (u32, u64, &Lease)>> =
                match (query.queue.zip(query.offset), holders.first().copied()) {
                    (Some((queue, offset)), _) => Box::new(
                        ledger.get(queue, offset).map(|it| (queue, offset, it)).into_iter(),
                    ),
                    (None, Some(holder)) if query.skips_released => {
                        Box::new(ledger.of_holder(holder))
                    }
                    (None, _) => Box::new(ledger.iter_from(from)),
                };
            for (queue, offset, lease) in rows.filter(wanted).take(max - views.len()) {
                views.push(self.lease_view(
                    &group.group_name,
                    &topic.topic_name,
                    queue,
                    offset,
                    lease,
                ));
            }
            if views.len() >= max {
                break;
            }
        }
        Ok(views)
    }

    /// For a count of slots, returns the revoked deliveries on which the client may still work.
    ///
    /// A job in its buffer loses nothing unless another worker could fall idle first.
    pub(crate) fn revoked_at_work(&self, query: &LeaseQuery) -> Vec<(String, u32, u64, i64)> {
        let (state, now_ms) = (&*self.state, self.state.now());
        let group = query.group.as_ref().filter(|_| query.skips_released);
        let Some(group) = group.and_then(|name| state.catalog.group(name)) else {
            return Vec::new();
        };
        let holder = state.holders.find(query.client.as_deref());
        let mut revoked = state.journal.revoked_since(now_ms - REVOKED_MS, (group.id, holder));
        let client = query.client.as_deref().unwrap_or_default();
        let name = &group.config.group_name;
        if !revoked.is_empty() && !state.members.lock().has_other(now_ms, name, client) {
            revoked.clear();
        }
        let named = revoked.into_iter().filter_map(|(queue, offset, pop_time_ms)| {
            let topic = state.catalog.topic_by_id(queue.topic)?.config.topic_name.clone();
            Some((topic, queue.queue, offset, pop_time_ms))
        });
        named.collect()
    }

    /// For a count of slots, returns the number of members, and those that have had a job revoked.
    pub(crate) fn revoked_members(&self, query: &LeaseQuery) -> Option<(usize, Vec<u64>)> {
        let (state, name) = (&*self.state, query.group.as_ref().filter(|_| query.skips_released)?);
        let group = state.catalog.group(name)?;
        let holders = state.journal.revoked_holders(state.now() - REVOKED_MS, group.id);
        if holders.is_empty() {
            return None;
        }
        let members = state.members.lock().reported.id_hashes(name, REVOKED_MEMBERS_MAX);
        // Every member asks, so a large group is not searched. There, former members count too.
        let is_member = |hash: &u64| members.len() == REVOKED_MEMBERS_MAX || members.contains(hash);
        let ids = holders.into_iter().map(|holder| state.holders.name(holder).unwrap_or_default());
        let affected = ids.map(|id| KeyHash::of(&id).0).filter(is_member);
        Some((members.len(), affected.take(REVOKED_MEMBERS_MAX).collect()))
    }

    pub(super) fn lease_view(
        &self,
        group: &str,
        topic: &str,
        queue: u32,
        offset: u64,
        lease: &Lease,
    ) -> LeaseView {
        LeaseView {
            group: group.to_owned(),
            topic: topic.to_owned(),
            queue_id: queue,
            offset,
            holder: self
                .state
                .holders
                .name(lease.holder)
                .map(|name| name.to_string())
                .unwrap_or_default(),
            pop_time: lease.pop_time_ms,
            invisible_time: lease.invisible_ms,
            deadline: lease.deadline_ms(),
            attempts: lease.attempts,
            changes: lease.changes,
            renewals: lease.renewals,
            // A confirmation is stored like a renewal, but changes nothing.
            changed_by: lease.changed_by.word().filter(|_| lease.changes > 0).map(str::to_owned),
        }
    }
}
