//! Chooses and leases the messages of one lite pop.

use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::Notify;
use waybill_protocol::lite::LiteGroup;

use crate::core::ledger::{
    HolderLoad, LITE_QUEUE, LeaseTerms, LeasedBatch, Ledger, Source, Verdict,
};
use crate::core::receive::Receiver;
use crate::core::state::candidates::{LogCandidates, ResolvedPop};
use crate::core::state::group_topic::max_attempts;
use crate::core::state::lite::group::Standing;
use crate::core::state::lite::group_state::{LiteState, is_blocked};
use crate::core::state::lite::heads::name_of;
use crate::core::state::lite::readers::{Client, Name};
use crate::core::state::queues::queues;
use crate::core::state::record::record_changes;
use crate::error::BrokerError;
use crate::rows::lite::{Cursor, Position};
use waybill_store::{Admit, Batch, Commit, Entry, StoreError};

/// Lite topics examined before a pop yields its locks.
const NAMES_MAX: usize = 64;

/// A request for messages of lite topics.
#[derive(Clone, Copy)]
pub(in crate::core) struct LiteDemand<'a> {
    pub(in crate::core) client: &'a str,
    /// Whether to read all lite topics, and not only those that the client subscribes to.
    pub(in crate::core) reads_all: bool,
    /// The most messages to lease. With 0, only [`Choice::has_work`] is set.
    pub(in crate::core) max: usize,
    /// The most new leases that the group's limits allow.
    pub(in crate::core) allowance: usize,
    pub(in crate::core) bytes_max: usize,
    /// See [`crate::core::receive::pop::Pop::slot_epoch`].
    pub(in crate::core) slot_epoch: Option<u64>,
    /// The holder is filled in here.
    pub(in crate::core) terms: LeaseTerms,
}

/// The outcome of one attempt.
#[derive(Default)]
pub(in crate::core) struct Choice {
    pub(in crate::core) leased: LeasedBatch,
    /// The leased messages, each with its offset in its lite topic.
    pub(in crate::core) messages: Vec<(u64, Entry, Bytes)>,
    pub(in crate::core) has_work: bool,
    /// Whether a limit keeps work from the client, so that any ack may help.
    pub(in crate::core) is_held_back: bool,
    /// Whether names remain to be examined.
    pub(in crate::core) scans_on: bool,
    /// The position of a body to fetch before the next attempt.
    pub(in crate::core) away: Option<u64>,
    pub(in crate::core) next_deadline_ms: Option<i64>,
    /// The submitted batch, and the number with which to settle its positions.
    pub(in crate::core) commit: Option<(Commit, u64)>,
}

/// The state of an attempt in progress. It changes the ledger only at the end.
struct Scan<'a> {
    receiver: &'a Receiver,
    resolved: &'a ResolvedPop,
    ledger: &'a Ledger,
    state: &'a mut LiteState,
    source: LogCandidates<'a>,
    now: i64,
    max_attempts: u32,
    /// The number of messages that the request and the limits allow.
    allowed: usize,
    load: HolderLoad,
    /// Live rows that an earlier try of this receive has leased.
    repeated: Vec<u64>,
    /// Open rows whose messages are gone or no longer match the filter.
    void: Vec<u64>,
    batch: Batch,
    choice: Choice,
}

/// The state of a name after a visit.
enum Visit {
    /// It has nothing now, or its batch is watched.
    Done,
    /// It has more to examine.
    Unfinished,
    /// It has work that this attempt cannot take.
    Later,
}

impl Receiver {
    /// Records a member's request, and returns the signal of its new work.
    pub(in crate::core) fn join_lite_group(
        &self,
        resolved: &ResolvedPop,
        client: &str,
    ) -> Result<Arc<Notify>, BrokerError> {
        crate::core::state::lite::check_bound(&resolved.group, &resolved.topic)?;
        let mut state = self.state.open_lite(&resolved.group, &resolved.group_topic);
        let client = self.admit_member(&mut state, client)?;
        Ok(Arc::clone(&state.contacts.entry(client).or_default().wakeup))
    }

    /// Records a sign of life. Returns the client id, shared with the group's state.
    pub(in crate::core) fn admit_member(
        &self,
        state: &mut LiteState,
        client: &str,
    ) -> Result<Client, BrokerError> {
        let (members, max) =
            (&state.readers.members, self.state.config.load().max_lite_subscription_count);
        let client = match members.get_key_value(client) {
            Some((known, _)) => Client::clone(known),
            None if !(1..=255).contains(&client.len()) => {
                return Err(BrokerError::InvalidParameter("clientId needs 1 to 255 bytes".into()));
            }
            None if members.len() >= max => {
                return Err(BrokerError::LiteSubscriptionQuota(format!(
                    "a lite group may have {max} members; raise maxLiteSubscriptionCount"
                )));
            }
            None => client.into(),
        };
        state.readers.touch(&client, self.state.now());
        Ok(client)
    }

    /// Returns whether a pop of this client may find messages.
    pub(in crate::core) async fn offers_lite(
        &self,
        resolved: &ResolvedPop,
        client: &str,
    ) -> Result<bool, BrokerError> {
        let terms =
            LeaseTerms { invisible_ms: 1, holder: 0, attempt: 0, named: false, uncounted: false };
        let (allowance, bytes_max) = (usize::MAX, 0);
        let demand = LiteDemand {
            client,
            reads_all: false,
            max: 0,
            allowance,
            bytes_max,
            slot_epoch: None,
            terms,
        };
        let choice = self.choose_lite(resolved, demand)?;
        if let Some((commit, writes)) = choice.commit {
            commit.await?;
            resolved.group_topic.lite_state().settle(writes);
        }
        Ok(choice.has_work || choice.scans_on)
    }

    /// Leases the next batches of the client's lite topics, and submits the leases.
    pub(in crate::core) fn choose_lite(
        &self,
        resolved: &ResolvedPop,
        demand: LiteDemand<'_>,
    ) -> Result<Choice, BrokerError> {
        let ResolvedPop { group, topic, group_topic, .. } = resolved;
        self.state.store.admit(Admit::State)?;
        self.state.announce_lite(topic.id);
        let elsewhere = self.state.load_elsewhere(group_topic, Some(demand.client));
        let deleted = || BrokerError::TopicNotFound(topic.config.topic_name.clone());
        let mut ledger = group_topic.open_ledger().ok_or_else(deleted)?;
        // Checked under the ledger's lock, so that a count of leases sees this pop or stops it.
        if let Some(epoch) = demand.slot_epoch {
            self.limits.epochs.check(&group.config.group_name, demand.client, epoch)?;
        }
        let mut state = self.state.open_lite(group, group_topic);
        let max_attempts = max_attempts(group);
        let now = state.refresh(&mut ledger, self.state.now(), max_attempts);
        let reads_all = demand.reads_all || LiteGroup::of(&group.config.attributes).is_wildcard;
        let reader = (!reads_all).then_some(demand.client);
        if reads_all && let Err(error) = self.state.sweep_lite(group_topic, &mut state, &ledger) {
            state.wake(group_topic);
            return Err(error);
        }
        let mut batch = Batch::new();
        let holder = self.state.holders.number(demand.client, &mut batch);
        let terms = LeaseTerms { holder, ..demand.terms };
        let repeated = ledger.lost_in_transit(now, &terms);
        let capacity = self.in_flight_max().saturating_mul(queues(topic) as usize);
        let capacity = capacity.saturating_sub(ledger.lite_in_flight()).min(demand.allowance);
        let load = match ledger.has_suspects() || elsewhere.max < usize::MAX {
            true if repeated.is_empty() => elsewhere.and(ledger.load_of(now, holder, max_attempts)),
            _ => HolderLoad::ANY,
        };
        let mut scan = Scan {
            receiver: self,
            resolved,
            ledger: &ledger,
            state: &mut state,
            source: LogCandidates::new(&self.state, resolved, demand.bytes_max),
            now,
            max_attempts,
            allowed: capacity.max(repeated.len()).min(demand.max.max(1)),
            load,
            repeated,
            void: Vec::new(),
            batch,
            choice: Choice::default(),
        };
        let scanned = scan.run(reader, demand.max == 0);
        let Scan { mut choice, mut batch, void, load, .. } = scan;
        let offsets: Vec<u64> = choice.messages.iter().map(|(_, entry, _)| entry.offset).collect();
        let mut changes = Vec::new();
        ledger.discard(void, &mut changes);
        choice.leased = ledger.lease_chosen(now, &terms, &offsets, &mut changes);
        choice.leased.leases_max = Some(load.max).filter(|max| *max < usize::MAX);
        let queued = state.readers.ready(reader).map_or(0, |ready| ready.len());
        let sweeps_on = reads_all && state.readers.sweep_from().is_some();
        choice.leased.rest = queued as u64 + u64::from(sweeps_on);
        choice.scans_on |= sweeps_on && !choice.is_held_back;
        choice.next_deadline_ms = ledger.next_deadline(now, LITE_QUEUE..LITE_QUEUE + 1);
        if let Some(member) = state.readers.members.get_mut(demand.client) {
            member.received_ms = member.received_ms.max((!offsets.is_empty()).then_some(now));
        }
        record_changes(&mut batch, group.id, topic.id, &changes);
        self.settle.note_last_attempts(group_topic, &changes);
        choice.commit =
            (!batch.is_empty()).then(|| (self.state.store.submit(batch), state.writes()));
        state.wake(group_topic);
        match scanned {
            Err(error) if offsets.is_empty() => Err(error),
            _ => Ok(choice),
        }
    }
}

impl Scan<'_> {
    /// Visits the queue of `reader`, or that of all names.
    fn run(&mut self, reader: Option<&str>, only_looks: bool) -> Result<(), BrokerError> {
        for offset in self.repeated.iter().rev() {
            let name = self.state.open.get(offset).map(|batch| Name::clone(&batch.name));
            if let Some((name, ready)) = name.zip(self.state.readers.ready(reader)) {
                ready.push_front(&name);
            }
        }
        // Names go back only at the end, so that none is visited twice before its leases exist.
        let (mut later, mut unfinished, mut result) = (Vec::new(), Vec::new(), Ok(()));
        for visited in 1..=NAMES_MAX {
            let Some(name) = self.state.readers.ready(reader).and_then(|ready| ready.pop()) else {
                break;
            };
            match self.visit(&name, only_looks) {
                Ok(Visit::Done) => {}
                Ok(Visit::Unfinished) => unfinished.push(name),
                Ok(Visit::Later) => later.push(name),
                Err(error) => {
                    later.push(name);
                    result = Err(error);
                }
            }
            self.choice.away = self.choice.away.or(self.source.away());
            if !later.is_empty() || self.choice.messages.len() >= self.allowed.max(1) {
                break;
            }
            self.choice.scans_on |= visited == NAMES_MAX;
        }
        self.choice.scans_on |= !unfinished.is_empty();
        if let Some(ready) = self.state.readers.ready(reader) {
            unfinished.iter().for_each(|name| _ = ready.push(name));
            // At the front, a suspect keeps a loaded client from other work until it fits.
            later.iter().for_each(|name| ready.push_front(name));
        }
        result
    }

    fn visit(&mut self, name: &Name, only_looks: bool) -> Result<Visit, BrokerError> {
        let at = &*self.resolved.group_topic;
        let Some(standing) = self.receiver.state.standing(at, self.state, name)? else {
            return Ok(Visit::Done);
        };
        let open = standing.open(self.ledger);
        let others: Vec<_> =
            open.iter().copied().filter(|it| !self.repeated.contains(it)).collect();
        if !open.is_empty() {
            self.state.watch(name, open.clone(), standing.has_unread());
        }
        if is_blocked(self.ledger, &others, self.now, self.max_attempts)
            || open.is_empty() && !standing.has_unread()
        {
            return Ok(Visit::Done);
        }
        if self.free(open.first().copied()) == 0 {
            self.choice.is_held_back = true;
            return Ok(Visit::Later);
        }
        if only_looks {
            self.choice.has_work = true;
            return Ok(Visit::Later);
        }
        if !open.is_empty() {
            return Ok(self.take_again(&standing));
        }
        match self.take_unread(name, standing) {
            Err(StoreError::Away(position)) => {
                self.choice.away = Some(position);
                Ok(Visit::Later)
            }
            visit => Ok(visit?),
        }
    }

    /// Returns the number of messages that may still be taken, if the next is this open row.
    fn free(&self, offset: Option<u64>) -> usize {
        let limit =
            offset.map_or(usize::MAX, |at| self.ledger.load_limit_at(at, self.max_attempts));
        let by_load = self.load.max.min(limit).saturating_sub(self.load.leased);
        self.allowed.min(by_load).saturating_sub(self.choice.messages.len())
    }

    /// Redelivers the unfinished messages of the latest batch, from the first on.
    fn take_again(&mut self, standing: &Standing) -> Visit {
        let before = self.choice.messages.len();
        for at in &standing.position.batch {
            let Some(lease) = self.ledger.get(LITE_QUEUE, at.parent) else { continue };
            if self.free(Some(at.parent)) == 0 {
                break;
            }
            let verdict = self.source.examine(LITE_QUEUE, at.parent);
            if verdict == Verdict::Stop {
                break;
            }
            let Some((entry, payload)) = self.source.take(LITE_QUEUE, at.parent) else {
                self.void.push(at.parent);
                self.choice.scans_on = true;
                continue;
            };
            self.source.failed(self.now, LITE_QUEUE, at.parent, lease);
            let limit = self.ledger.load_limit_at(at.parent, self.max_attempts);
            self.load.max = self.load.max.min(limit);
            self.choice.messages.push((at.offset, entry, payload));
        }
        if self.choice.messages.len() > before { Visit::Done } else { Visit::Later }
    }

    /// Takes a new batch, and moves the position behind it.
    fn take_unread(&mut self, name: &Name, standing: Standing) -> Result<Visit, StoreError> {
        let (Standing { head, position, .. }, topic) = (standing, self.resolved.topic.id);
        let mut next = self.receiver.state.retained_from(topic, name, &head, position.next)?;
        let range = next.parent..head.end().parent;
        let (entries, mut resume) =
            self.receiver.state.lite_entries(topic, name, range, self.free(None))?;
        let (mut batch, mut is_stopped) = (Vec::new(), false);
        for entry in entries {
            if self.source.examine(LITE_QUEUE, entry.offset) == Verdict::Stop {
                (resume, is_stopped) = (entry.offset, true);
                break;
            }
            match self.source.take(LITE_QUEUE, entry.offset) {
                Some((_, payload)) if name_of(&payload) != Some(&**name) => continue,
                Some((entry, payload)) => {
                    batch.push(Cursor { parent: entry.offset, offset: next.offset });
                    self.choice.messages.push((next.offset, entry, payload));
                }
                None => {}
            }
            next.offset += 1;
        }
        let has_more = resume <= head.last;
        let next = if has_more { Cursor { parent: resume, ..next } } else { head.end() };
        let visit = match (batch.is_empty() && has_more, is_stopped) {
            (true, true) => Visit::Later,
            (true, false) => Visit::Unfinished,
            (false, _) => Visit::Done,
        };
        self.state.watch(name, batch.iter().map(|at| at.parent).collect(), has_more);
        if next != position.next {
            let position = Position { first: head.first, next, batch };
            self.state.put(&self.resolved.group_topic, name, position, &mut self.batch);
        }
        Ok(visit)
    }
}
