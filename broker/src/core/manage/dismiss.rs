//! Lists the dead letters that await a decision, and dismisses those that need no redrive.

use std::collections::BTreeMap;

use bytes::Bytes;
use tracing::info;
use waybill_protocol::job::shorten_error;
use waybill_protocol::message::{StoredMessage, properties};
use waybill_protocol::names::dlq_topic;
use waybill_protocol::remoting::removal::{DeadLetter, DeadLetterPage};

use super::Manager;
use super::redrive::Redrive;
use crate::core::inspect::job_filter::Conditions;
use crate::core::settle::origin;
use crate::core::state::positions::Match;
use crate::error::BrokerError;
use crate::limits;
use crate::rows::topic::TopicInfo;
use waybill_store::{Admit, Batch, QueueKey};

/// The length to which ids, keys and causes are cut, which bounds a page.
const TEXT_CHARS_MAX: usize = 1_024;
/// The marks that one request skips in a queue without reading its entries.
const SKIPPED_MAX: u64 = 65_536;

impl Manager {
    /// Durably dismisses the selected dead letters, up to the limits of one request. A dry run
    /// lists them.
    ///
    /// # Errors
    /// [`BrokerError::GroupNotFound`], or the store cannot be read or written.
    pub(crate) async fn dismiss(&self, selection: &Redrive) -> Result<DeadLetterPage, BrokerError> {
        let group = self.state.group(&selection.group)?;
        let mut wanted = None;
        if let Some((topic, filter)) = &selection.jobs {
            self.state.topic(topic)?;
            wanted = Some((topic.as_str(), Conditions::new(filter, &group)?));
        }
        let end = Some(self.letters_end(&selection.group));
        let mut page = DeadLetterPage { end, ..DeadLetterPage::default() };
        let Some(dead) = self.state.catalog.topic(&dlq_topic(&selection.group)) else {
            return Ok(page);
        };
        page.next = self.find_letters(selection, wanted.as_ref(), &dead, &mut page.letters).await?;
        if selection.dry_run || page.letters.is_empty() {
            return Ok(page);
        }
        self.state.store.admit(Admit::State)?;
        let commit = {
            let key = |queue| QueueKey { topic: dead.id, queue };
            let mut marks = self.state.redrive_marks.edit();
            // A redrive or a late ack may have come first.
            page.letters.retain(|letter| !marks.has(key(letter.queue_id), letter.offset));
            let mut by_queue: BTreeMap<u32, Vec<u64>> = BTreeMap::new();
            for letter in &page.letters {
                by_queue.entry(letter.queue_id).or_default().push(letter.offset);
            }
            let mut batch = Batch::new();
            for (queue, offsets) in by_queue {
                marks.dismiss(
                    key(queue),
                    self.state.store.bounds(key(queue)).0,
                    &offsets,
                    &mut batch,
                );
            }
            self.state.store.submit(batch)
        };
        commit.await?;
        info!(group = selection.group, messages = page.letters.len(), "dismissed dead letters");
        Ok(page)
    }

    /// Skips dead letters that were dealt with, so that a list soon gets past a large redrive.
    fn skip_marked(&self, key: QueueKey, from: u64) -> u64 {
        self.state.redrive_marks.first_open(key, from..from.saturating_add(SKIPPED_MAX))
    }

    /// Collects the selected dead letters. Returns the position at which a limit ended the scan.
    async fn find_letters(
        &self,
        selection: &Redrive,
        wanted: Option<&(&str, Conditions<'_>)>,
        dead: &TopicInfo,
        letters: &mut Vec<DeadLetter>,
    ) -> Result<Option<(u32, u64)>, BrokerError> {
        let queues = dead.config.read_queue_nums.max(dead.config.write_queue_nums);
        let (mut scanned, mut bytes) = (0, 0);
        for queue in selection.from.0..u32::try_from(queues).unwrap_or(0) {
            let key = QueueKey { topic: dead.id, queue };
            let from = if queue == selection.from.0 { selection.from.1 } else { 0 };
            let mut at = self.skip_marked(key, from.max(self.state.store.bounds(key).0));
            while let entries @ [_, ..] =
                self.state.store.entries(key, at, limits::REDRIVE_SCAN_MAX)?.as_slice()
            {
                for entry in entries {
                    if letters.len() >= selection.max
                        || scanned >= limits::REDRIVE_SCAN_MAX
                        || bytes >= limits::REDRIVE_BYTES_MAX
                    {
                        return Ok(Some((queue, entry.offset)));
                    }
                    (at, scanned) = (entry.offset + 1, scanned + 1);
                    let is_late = selection.is_too_young(queue, entry.offset);
                    let is_timely =
                        wanted.is_none_or(|(_, jobs)| jobs.matches_time(entry.store_time_ms));
                    if is_late || !is_timely || self.state.redrive_marks.has(key, entry.offset) {
                        continue;
                    }
                    let payload = self.state.search_body(entry.position, &mut bytes).await?;
                    bytes += payload.as_ref().map_or(0, Bytes::len);
                    if let Some((topic, conditions)) = wanted {
                        let payload = payload.clone().unwrap_or_default();
                        let found = Match { queue, entry: *entry, payload };
                        let job = self.inspect.letter_status(&selection.group, &found);
                        if !job.is_some_and(|job| {
                            job.topic == *topic
                                && conditions.matches_status(&job, &found.payload, properties::TAGS)
                        }) {
                            continue;
                        }
                    }
                    let letter = describe(payload, &selection.group);
                    if selection.ids.is_empty() || selection.ids.contains(&letter.message_id) {
                        let (offset, died_at) = (entry.offset, entry.store_time_ms);
                        let (queue_id, position) = (queue, entry.position);
                        letters.push(DeadLetter { queue_id, offset, position, died_at, ..letter });
                    }
                }
            }
        }
        Ok(None)
    }
}

/// Reads a dead letter. A damaged one is described too, so that it can be dismissed.
fn describe(payload: Option<Bytes>, group: &str) -> DeadLetter {
    let Some(message) = payload.and_then(|mut it| StoredMessage::decode(&mut it).ok()) else {
        return DeadLetter { cause: "the dead letter is damaged".into(), ..DeadLetter::default() };
    };
    let property = |name: &str| -> Option<String> {
        Some(properties::get(&message.properties, name)?.chars().take(TEXT_CHARS_MAX).collect())
    };
    let deaths = property(properties::HOLDER_DEATHS)
        .map(|deaths| format!("consumers that died with it: {deaths}"));
    let error = properties::get(&message.properties, properties::LAST_ERROR);
    let error = error.map(|error| shorten_error(error, TEXT_CHARS_MAX));
    let causes = [property(waybill_protocol::job::CAUSE), error, deaths];
    let causes: Vec<String> = causes.into_iter().flatten().collect();
    // A dead letter counts its last attempt too, unless an earlier version wrote it.
    let lacks_last = property(properties::ORIGIN_MESSAGE_ID).is_none();
    let keys = property(properties::KEYS).unwrap_or_default();
    DeadLetter {
        message_id: property(properties::UNIQ_KEY).unwrap_or_default(),
        topic: origin::of_dead_letter(&message.properties, group).unwrap_or_default(),
        attempts: (message.reconsume_times.unsigned_abs() + u32::from(lacks_last)).max(1),
        keys: keys.split_whitespace().map(str::to_owned).collect(),
        cause: if causes.is_empty() { "no attempts left".into() } else { causes.join("; ") },
        ..DeadLetter::default()
    }
}
