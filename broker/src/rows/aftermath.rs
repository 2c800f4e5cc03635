//! What the rows that a damaged log has lost mean for its intact messages. Pure.
//!
//! Most rows stand for one message at most, and the store counts those. Two kinds stand for many:
//!
//! - A lite topic's row can be derived from its messages.
//! - A lane cannot: a group's position has passed its messages, just as it passes finished and
//!   filtered ones. They are counted, so that the operator can decide on a reset.
//!
//! A cancellation is derived from its result, or the job would run after its end.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use waybill_protocol::group_settings::FAIRNESS_KEY;
use waybill_protocol::message::{StoredMessage, peek_properties, properties};
use waybill_store::{Inspection, Keyspace, QueueKey, Replayed, StoreError};

use super::cancellations::Cancellations;
use super::group::{self, GroupInfo};
use super::lane::{Lane, LaneRow, read_lane};
use super::lease::read_progress;
use super::lite::{self, Head};

/// In the order in which an index shows them: a queue's leases are judged by its position.
const KEYSPACES: [Keyspace; 6] = [
    Keyspace::Group,
    Keyspace::Progress,
    Keyspace::Lease,
    Keyspace::Lane,
    Keyspace::Lite,
    Keyspace::Meta,
];

/// Intact messages of a queue that a group may take for finished.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SkippedBacklog {
    /// The group's name.
    pub group: String,
    /// The queue.
    pub queue: QueueKey,
    /// The offsets among which the messages are.
    pub offsets: Range<u64>,
    /// Their highest possible number.
    pub messages_max: u64,
}

/// The consequences of lost rows.
#[derive(Debug, Default)]
pub struct Aftermath {
    /// The messages that a repair cannot get delivered.
    pub skipped: Vec<SkippedBacklog>,
    /// The rows that a repair must write, as keyspace, key and value.
    pub rows: Vec<(Keyspace, Vec<u8>, Vec<u8>)>,
}

impl Aftermath {
    /// Reads the damaged log once more, if it may have lost rows. Blocks.
    ///
    /// `is_lite` tells by its id whether a topic is the parent of lite topics.
    ///
    /// # Errors
    /// The store is unreadable.
    pub fn of(inspection: &Inspection, is_lite: impl Fn(u32) -> bool) -> Result<Self, StoreError> {
        let mut replay = Replay::default();
        inspection.replay(&KEYSPACES, &mut |step| match step {
            Replayed::Row(keyspace, key, value) => _ = replay.set_row(keyspace, key, value),
            Replayed::Message(queue, offset, payload) if is_lite(queue.topic) => {
                replay.extend_lite_topic(queue.topic, offset, payload);
            }
            Replayed::Message(.., payload) => _ = replay.cancellations.note_message(payload),
            Replayed::Gap => replay.gaps += 1,
            Replayed::Truncated => replay.is_truncated = true,
        })?;
        let mut skipped = Vec::new();
        for info in replay.groups.values() {
            let of_group = [info.id, 0, 0]..=[info.id, u32::MAX, u32::MAX];
            for (&[_, topic, queue], reader) in replay.readers.range(of_group) {
                let queue = QueueKey { topic, queue };
                skipped.extend(reader.skipped(info, queue, inspection.first_offset(queue)));
            }
        }
        let derived = replay.heads.into_iter().filter(|(_, (_, is_derived))| *is_derived);
        let rows = derived.map(|(key, (head, _))| (Keyspace::Lite, key, head.value()));
        let cancelled = replay.cancellations.lost(&Vec::from_iter(replay.groups.values()));
        let cancelled = cancelled.into_iter().map(|(key, value)| (Keyspace::Meta, key, value));
        let rows = rows.chain(cancelled).collect();
        Ok(Self { skipped, rows })
    }
}

#[derive(Debug, Default)]
struct Replay {
    /// The number of gaps so far.
    gaps: u64,
    is_truncated: bool,
    groups: BTreeMap<Vec<u8>, GroupInfo>,
    /// By group, topic and queue.
    readers: BTreeMap<[u32; 3], Reader>,
    /// The lite topics by key, and whether they have messages that their row lacks.
    heads: BTreeMap<Vec<u8>, (Head, bool)>,
    cancellations: Cancellations,
}

impl Replay {
    /// Returns `None` for an unreadable row, which the broker reports when it starts.
    fn set_row(&mut self, keyspace: Keyspace, key: &[u8], value: Option<&[u8]>) -> Option<()> {
        match (keyspace, value) {
            (Keyspace::Group, Some(value)) => {
                self.groups.insert(key.to_vec(), group::read(key, value).ok()?);
            }
            (Keyspace::Meta, _) => self.cancellations.note_row(key, value),
            (Keyspace::Group, None) => _ = self.groups.remove(key),
            (Keyspace::Lite, _) if key.first() != Some(&lite::HEAD) => {}
            (Keyspace::Lite, Some(value)) => {
                self.heads.insert(key.to_vec(), (Head::read(value)?, false));
            }
            (Keyspace::Lite, None) => _ = self.heads.remove(key),
            (Keyspace::Progress, None) => _ = self.readers.remove(&reader_of(key)?),
            (Keyspace::Progress, Some(value)) => {
                let next = read_progress(key, value).ok()?.progress.next;
                let reader = self.readers.entry(reader_of(key)?).or_default();
                let is_first = reader.next.is_none();
                let is_certain = reader.gaps == self.gaps && !(is_first && self.is_truncated);
                reader.advance(next, is_certain);
                reader.gaps = self.gaps;
            }
            (Keyspace::Lease, _) => {
                let offset = u64::from_be_bytes(*key.last_chunk()?);
                self.readers.entry(reader_of(key)?).or_default().note_lease(offset);
            }
            (Keyspace::Lane, _) => {
                let row = value.and_then(|value| read_lane(key, value).ok()).map(|(_, row)| row);
                self.readers.entry(reader_of(key)?).or_default().set_lane(key, row);
            }
            _ => {}
        }
        Some(())
    }

    /// A lite topic's row precedes its messages, so it normally has them already.
    fn extend_lite_topic(&mut self, topic: u32, offset: u64, payload: &[u8]) -> Option<()> {
        let name = properties::get(peek_properties(payload).ok()?, properties::LITE_TOPIC)?;
        let key = lite::head_key(topic, name);
        let old = self.heads.get(&key).copied();
        let (first, last, count) = match old {
            None => (offset, offset, 1),
            Some((old, _)) if offset > old.last => (old.first, offset, old.count + 1),
            // Copies of old messages can follow newer ones.
            Some((old, true)) if offset < old.first => (offset, old.last, old.count + 1),
            Some(_) => return None,
        };
        let message = StoredMessage::decode(&mut bytes::Bytes::copy_from_slice(payload)).ok()?;
        let last_ms = message.store_timestamp.max(old.map_or(0, |(old, _)| old.last_ms));
        self.heads.insert(key, (Head { first, last, count, last_ms }, true));
        Some(())
    }
}

/// Returns group, topic and queue, with which the keys of a ledger's rows begin.
fn reader_of(key: &[u8]) -> Option<[u32; 3]> {
    Some(key.as_chunks().0.first_chunk()?.map(u32::from_be_bytes))
}

/// A group in one queue.
#[derive(Debug, Default)]
struct Reader {
    next: Option<u64>,
    /// The number of gaps before its last position.
    gaps: u64,
    /// The offsets that the position has passed next to a gap, in order.
    doubtful: Vec<Range<u64>>,
    /// The offsets that had a lease, as far as they are doubtful or not passed yet.
    leased: BTreeSet<u64>,
    lanes: BTreeMap<Vec<u8>, Lane>,
    /// Lanes are void without the row of their property.
    has_property: bool,
    has_used_lanes: bool,
}

impl Reader {
    fn advance(&mut self, next: u64, is_certain: bool) {
        let before = self.next.replace(next).unwrap_or(0);
        if next < before {
            // A reset delivers the rest again.
            self.doubtful.retain_mut(|range| {
                range.end = range.end.min(next);
                !range.is_empty()
            });
            self.leased.split_off(&next);
        } else if is_certain {
            let mut later = self.leased.split_off(&before);
            self.leased.extend(later.split_off(&next));
        } else if let Some(last) = self.doubtful.last_mut().filter(|last| last.end == before) {
            last.end = next;
        } else if next > before {
            self.doubtful.push(before..next);
        }
    }

    fn note_lease(&mut self, offset: u64) {
        let is_ahead = self.next.is_none_or(|next| offset >= next);
        if is_ahead || self.doubtful.iter().any(|range| range.contains(&offset)) {
            self.leased.insert(offset);
        }
    }

    fn set_lane(&mut self, key: &[u8], row: Option<LaneRow>) {
        self.has_used_lanes = true;
        match row {
            Some(LaneRow::Property(_)) => self.has_property = true,
            Some(LaneRow::Lane(_, lane)) => _ = self.lanes.insert(key.to_vec(), lane),
            None if key.len() == size_of::<[u32; 3]>() => self.has_property = false,
            None => _ = self.lanes.remove(key),
        }
    }

    /// Counts the passed messages from `min` on that neither had a lease nor wait in a lane.
    fn skipped(&self, group: &GroupInfo, queue: QueueKey, min: u64) -> Option<SkippedBacklog> {
        let config = &group.config;
        let may_have_lanes = self.has_used_lanes
            || config.consume_message_orderly
            || FAIRNESS_KEY.text(&config.attributes).is_some();
        let next = self.next.filter(|_| may_have_lanes)?;
        let mut parts: Vec<(Range<u64>, u64)> = Vec::new();
        for range in &self.doubtful {
            let range = range.start.max(min).min(range.end)..range.end;
            let is_within = |lane: &&Lane| range.contains(&lane.from) && range.contains(&lane.last);
            let in_lanes: u64 = self.lanes.values().filter(is_within).map(|lane| lane.count).sum();
            let known = in_lanes + self.leased.range(range.clone()).count() as u64;
            parts.push((range.clone(), (range.end - range.start).saturating_sub(known)));
        }
        if !self.has_property {
            // The broker reads the messages again that lie after the group's position.
            let void = self.lanes.values().filter(|lane| lane.from < next && lane.last >= min);
            parts.extend(void.map(|lane| (lane.from.max(min)..lane.last + 1, lane.count)));
        }
        parts.retain(|(_, messages)| *messages > 0);
        let start = parts.iter().map(|(range, _)| range.start).min()?;
        let end = parts.iter().map(|(range, _)| range.end).max()?;
        let messages_max = parts.iter().map(|(_, messages)| messages).sum::<u64>().min(end - start);
        let group = config.group_name.clone();
        Some(SkippedBacklog { group, queue, offsets: start..end, messages_max })
    }
}
