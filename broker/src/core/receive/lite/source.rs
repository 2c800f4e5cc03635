//! The work source of a lite group: its names that may have work, each from its position on.

use std::ops::Range;

use waybill_protocol::lite::LiteGroup;
use waybill_protocol::message::properties::LITE_TOPIC;
use waybill_store::{Batch, StoreError};

use crate::core::ledger::{
    Candidate, LITE_QUEUE, Lease, Ledger, MessageRef, Picker, Refusal, Verdict, WorkSource,
};
use crate::core::state::State;
use crate::core::state::candidates::ResolvedPop;
use crate::core::state::group_topic::max_attempts;
use crate::core::state::lite::group::LiteProgress;
use crate::core::state::lite::group_state::{LiteState, is_blocked};
use crate::core::state::lite::readers::{Name, Subscription};
use crate::error::BrokerError;
use crate::rows::lite::{Cursor, Position};

/// Lite topics examined before a pick yields its locks.
const NAMES_MAX: usize = 64;
/// Due retries that a pick looks through for its own, while no new message may begin.
const RETRIES_MAX: usize = 1_024;

/// The lite topics that one pick reads.
pub(in crate::core::receive) struct LiteSource<'a> {
    state: &'a State,
    resolved: &'a ResolvedPop,
    lite: &'a mut LiteState,
    /// Receives the positions that move.
    rows: &'a mut Batch,
    client: Option<&'a str>,
    /// The member whose subscriptions are read; `None` reads all names.
    subscriber: Option<&'a str>,
    now_ms: i64,
    outcome: LiteOutcome,
}

/// The part of a pick's outcome that the ledger does not know.
#[derive(Default)]
pub(in crate::core::receive) struct LiteOutcome {
    /// The offset of each leased message in its lite topic.
    pub(in crate::core::receive) offsets: Vec<u64>,
    /// The position of a body that the index needs.
    pub(in crate::core::receive) away: Option<u64>,
    pub(in crate::core::receive) failure: Option<BrokerError>,
}

/// The state of a name after a visit.
#[derive(PartialEq, Eq)]
enum Visit {
    /// It has nothing now, or its batch is watched.
    Done,
    /// It has more to examine.
    Unfinished,
    /// It has work that this pick cannot take, and neither can it take that of other names.
    Later,
}

impl<'a> LiteSource<'a> {
    /// Reads all lite topics, including those whose batches have ended or expired by now.
    pub(in crate::core::receive) fn open(
        state: &'a State,
        resolved: &'a ResolvedPop,
        lite: &'a mut LiteState,
        ledger: &mut Ledger,
        rows: &'a mut Batch,
    ) -> Self {
        let now_ms = lite.refresh(ledger, state.now(), max_attempts(&resolved.group));
        let outcome = LiteOutcome::default();
        Self { state, resolved, lite, rows, client: None, subscriber: None, now_ms, outcome }
    }

    /// Reads only the names of one member, unless the group reads all.
    pub(in crate::core::receive) fn read_for(&mut self, client: &'a str) {
        self.client = Some(client);
        if !LiteGroup::of(&self.resolved.group.config.attributes).is_wildcard {
            self.subscriber = Some(client);
        }
    }

    /// Wakes the members for which names have become ready.
    pub(in crate::core::receive) fn close(self) -> LiteOutcome {
        if !self.outcome.offsets.is_empty()
            && let Some(member) = self.client.and_then(|id| self.lite.readers.members.get_mut(id))
        {
            member.received_ms = member.received_ms.max(Some(self.now_ms));
        }
        self.lite.wake(&self.resolved.group_topic);
        self.outcome
    }

    fn sweeps_on(&self) -> bool {
        self.subscriber.is_none() && self.lite.readers.sweep_from().is_some()
    }

    fn is_blocked(&self, ledger: &Ledger, offsets: &[u64]) -> bool {
        is_blocked(ledger, offsets, self.now_ms, max_attempts(&self.resolved.group))
    }

    fn fail(&mut self, picker: &mut Picker<'_>, failure: BrokerError) -> Visit {
        self.outcome.failure = Some(failure);
        picker.stop();
        Visit::Later
    }

    /// Offers the next batch of a name. Live rows block it, unless they are `repeated`.
    fn visit(
        &mut self,
        ledger: &mut Ledger,
        picker: &mut Picker<'_>,
        name: &Name,
        repeated: &[MessageRef],
    ) -> Visit {
        let standing = match self.state.standing(&self.resolved.group_topic, self.lite, name) {
            Ok(Some(standing)) => standing,
            Ok(None) => return Visit::Done,
            Err(failure) => return self.fail(picker, failure),
        };
        let mut open = standing.open(ledger);
        if !open.is_empty() {
            self.lite.watch(name, open.clone(), standing.has_unread());
            open.retain(|offset| !repeated.iter().any(|row| row.offset == *offset));
            if self.is_blocked(ledger, &open) {
                return Visit::Done;
            }
            return self.offer_open(ledger, picker, &standing);
        }
        if !standing.has_unread() {
            return Visit::Done;
        }
        match self.offer_unread(ledger, picker, name, standing) {
            Ok(visit) => visit,
            Err(StoreError::Away(position)) => {
                self.outcome.away = Some(position);
                Visit::Later
            }
            Err(failure) => self.fail(picker, failure.into()),
        }
    }

    /// Lets due retries pass the names whose new messages wait for those very retries.
    fn offer_retry_backlog(&mut self, ledger: &mut Ledger, picker: &mut Picker<'_>) {
        let queue = ledger.lite_queue();
        if !picker.has_retry_backlog(queue) {
            return;
        }
        for (_, offset) in queue.due_retries(None).take(RETRIES_MAX).collect::<Vec<_>>() {
            let known = self.lite.open.get(&offset).map(|batch| Name::clone(&batch.name));
            let Some(name) = known.or_else(|| name_at(picker, offset).map(Name::from)) else {
                return;
            };
            let subscribes =
                |client| self.lite.readers.state(client, &name) == Subscription::Active;
            if self.subscriber.is_none_or(subscribes) {
                self.visit(ledger, picker, &name, &[]);
            }
            if !picker.wants_more() {
                return;
            }
        }
    }

    /// Offers the unfinished messages of the latest batch, from the first on.
    fn offer_open(
        &mut self,
        ledger: &mut Ledger,
        picker: &mut Picker<'_>,
        standing: &LiteProgress,
    ) -> Visit {
        let queue = ledger.lite_queue();
        let granted_before = picker.granted();
        for cursor in &standing.position.batch {
            let Some(lease) = queue.get(cursor.parent).copied() else { continue };
            let granted = picker.granted();
            let offered = if lease.is_live(self.now_ms) {
                picker.offer_repeated(LITE_QUEUE, queue, cursor.parent)
            } else {
                picker.offer_row(LITE_QUEUE, queue, cursor.parent)
            };
            match offered {
                Ok(()) if picker.granted() > granted => self.outcome.offsets.push(cursor.offset),
                // The message is gone or filtered, and the next pick finds the name free.
                Ok(()) if queue.get(cursor.parent).is_none() => picker.scan_on(),
                Ok(()) => break,
                Err(_) if granted > granted_before => break,
                // Every pick looks at the suspects, so this one need not keep other names waiting.
                Err(Refusal::Message) if lease.is_suspect() => break,
                Err(_) => return Visit::Later,
            }
        }
        Visit::Done
    }

    /// Offers a new batch, and moves the position behind it.
    fn offer_unread(
        &mut self,
        ledger: &mut Ledger,
        picker: &mut Picker<'_>,
        name: &Name,
        LiteProgress { head, position, .. }: LiteProgress,
    ) -> Result<Visit, StoreError> {
        let queue = ledger.lite_queue();
        // Asked before the index is searched, and again for each message.
        if picker.admit(queue, Candidate::UnreadLite).is_err() {
            return Ok(Visit::Later);
        }
        let topic = self.resolved.topic.id;
        let mut next = self.state.retained_from(topic, name, &head, position.next)?;
        let range = next.parent..head.end().parent;
        let (entries, searched) = self.state.lite_entries(topic, name, range, picker.wanted())?;
        let mut batch = Vec::new();
        let mut stopped_at = None;
        for entry in entries {
            let parent = entry.offset;
            let Ok(permit) = picker.admit(queue, Candidate::UnreadLite) else {
                stopped_at = Some(parent);
                break;
            };
            match picker.examine(LITE_QUEUE, parent) {
                Verdict::Stop | Verdict::Left => {
                    stopped_at = Some(parent);
                    break;
                }
                Verdict::Filtered | Verdict::Gone => {}
                // The index knows only the hashes of names.
                Verdict::Deliver if name_at(picker, parent).as_deref() != Some(name) => {
                    picker.reader.discard(LITE_QUEUE, parent);
                    continue;
                }
                Verdict::Deliver => {
                    let before = queue.get(parent).copied().unwrap_or(Lease::DEFERRED);
                    picker.lease(permit, LITE_QUEUE, queue, parent, &before);
                    queue.pass(parent);
                    batch.push(Cursor { parent, offset: next.offset });
                    self.outcome.offsets.push(next.offset);
                }
            }
            next.offset += 1;
        }
        let resume = stopped_at.unwrap_or(searched);
        let has_more = resume <= head.last;
        let next = if has_more { Cursor { parent: resume, ..next } } else { head.end() };
        let visit = if !batch.is_empty() || !has_more {
            Visit::Done
        } else if stopped_at.is_some() {
            Visit::Later
        } else {
            Visit::Unfinished
        };
        self.lite.watch(name, batch.iter().map(|cursor| cursor.parent).collect(), has_more);
        if next != position.next {
            let position = Position { first: head.first, next, batch };
            self.lite.put(&self.resolved.group_topic, name, position, self.rows);
        }
        Ok(visit)
    }
}

impl WorkSource for LiteSource<'_> {
    fn repeat(&mut self, ledger: &mut Ledger, picker: &mut Picker<'_>, rows: &[MessageRef]) {
        let mut names = Vec::new();
        for row in rows {
            // After a restart, only the message knows its name.
            let Some(name) = name_at(picker, row.offset).map(Name::from) else { return };
            if !names.contains(&name) {
                self.visit(ledger, picker, &name, rows);
                names.push(name);
            }
        }
    }

    fn prepare(&mut self, ledger: &mut Ledger, picker: &mut Picker<'_>) {
        if self.subscriber.is_none()
            && let Err(failure) =
                self.state.sweep_lite(&self.resolved.group_topic, self.lite, ledger)
        {
            self.fail(picker, failure);
        }
    }

    fn reads(&self, ledger: &Ledger, row: MessageRef) -> bool {
        let Some(batch) = self.lite.open.get(&row.offset) else { return false };
        let subscribes =
            |client| self.lite.readers.state(client, &batch.name) == Subscription::Active;
        self.subscriber.is_none_or(subscribes) && !self.is_blocked(ledger, &batch.offsets)
    }

    fn offer_suspect(
        &mut self,
        ledger: &mut Ledger,
        picker: &mut Picker<'_>,
        row: MessageRef,
    ) -> Result<(), Refusal> {
        let suspect = *ledger.get(LITE_QUEUE, row.offset).ok_or(Refusal::Message)?;
        picker.check(ledger.lite_queue(), Candidate::Row(&suspect))?;
        let batch = self.lite.open.get(&row.offset).ok_or(Refusal::Message)?;
        let name = Name::clone(&batch.name);
        match self.visit(ledger, picker, &name, &[]) {
            Visit::Done | Visit::Unfinished => Ok(()),
            Visit::Later => Err(Refusal::Queue),
        }
    }

    fn offer(&mut self, ledger: &mut Ledger, picker: &mut Picker<'_>, _queues: Range<u32>) {
        for _ in 0..NAMES_MAX {
            if !picker.wants_more() {
                return;
            }
            let ready = self.lite.readers.ready(self.subscriber);
            let Some(name) = ready.and_then(|ready| ready.pop()) else {
                if self.sweeps_on() {
                    picker.scan_on();
                }
                return;
            };
            let visit = self.visit(ledger, picker, &name, &[]);
            let Some(ready) = self.lite.readers.ready(self.subscriber) else { return };
            match visit {
                Visit::Done => {}
                Visit::Unfinished => _ = ready.push(&name),
                Visit::Later => {
                    ready.push_front(&name);
                    return self.offer_retry_backlog(ledger, picker);
                }
            }
        }
        picker.scan_on();
    }

    fn rest(&mut self, _ledger: &Ledger, _picker: &Picker<'_>) -> u64 {
        let names = self.lite.readers.ready(self.subscriber).map_or(0, |ready| ready.len());
        names as u64 + u64::from(self.sweeps_on())
    }
}

fn name_at(picker: &mut Picker<'_>, parent: u64) -> Option<String> {
    picker.reader.property(LITE_QUEUE, parent, LITE_TOPIC)
}
