//! Checks and repairs the store in a directory. The store knows numbers; this adds the names.

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::Path;

use waybill_broker::rows::aftermath::{Aftermath, SkippedBacklog};
use waybill_broker::rows::topic::TopicInfo;
use waybill_protocol::message::StoredMessage;
use waybill_protocol::remoting::TopicConfig;
use waybill_protocol::topic::MessageType;
use waybill_store::{
    Additions, Inspection, Keyspace, ParkedMessage, QueueKey, StoreError, UnknownLoss,
};

use super::RepairOptions;
use super::report::{Loss, Problem, Repair, Report};
use crate::commands::backup::progress::ProgressPrinter;
use crate::failure::Failure;
use crate::output::{self, Format, counted, quote};
use crate::timestamp;

pub(super) fn check(dir: &Path, format: Format) -> Result<(), Failure> {
    Volume::read(dir, format)?.report().finish_check(format)
}

pub(super) fn repair(dir: &Path, options: RepairOptions, format: Format) -> Result<(), Failure> {
    if !options.dry_run
        && let Some(originals) = waybill_store::finish_repair(dir).map_err(failure)?
    {
        let originals = originals.display();
        let note = format!("finished an interrupted repair; the replaced data is in {originals}");
        output::progress(format, &note);
    }
    let volume = Volume::read(dir, format)?;
    let report = volume.report();
    if !report.begin_repair(options, format)? {
        return Ok(());
    }
    report.finish_repair(&volume.repair(format)?, format)
}

/// A store that has been read, and may be damaged.
pub(super) struct Volume<'a> {
    dir: &'a Path,
    inspection: Inspection,
    topics: Topics,
    aftermath: Aftermath,
}

impl<'a> Volume<'a> {
    pub(super) fn read(dir: &'a Path, format: Format) -> Result<Self, Failure> {
        let mut progress = ProgressPrinter::new(format);
        let mut progress = |done, total| progress.report("reading", done, total);
        let inspection = Inspection::of(dir, &mut progress).map_err(failure)?;
        let topics = Topics::of(&inspection);
        let aftermath = Aftermath::of(&inspection, |id| topics.is_lite(id)).map_err(failure)?;
        Ok(Self { dir, inspection, topics, aftermath })
    }

    pub(super) fn report(&self) -> Report {
        report(self.dir, &self.inspection, &self.topics, &self.aftermath.skipped)
    }

    pub(super) fn repair(self, format: Format) -> Result<Repair, Failure> {
        let (Self { inspection, topics, aftermath, .. }, mut progress) =
            (self, ProgressPrinter::new(format));
        let mut progress = |done, total| {
            progress.report("repairing", done, total);
            if done == total {
                output::progress(format, "building the index …");
            }
        };
        let mut additions = topics.additions();
        additions.rows.extend(aftermath.rows);
        let repaired = inspection.repair(&additions, &mut progress).map_err(failure)?;
        let skipped = repaired.skipped.iter().map(|(queue, offsets)| {
            format!("{}: new messages start at offset {}", topics.queue(*queue), offsets.end)
        });
        let originals = repaired.originals.display().to_string();
        Ok(Repair { originals, notes: skipped.collect() })
    }
}

pub(super) fn failure(error: StoreError) -> Failure {
    let failure = Failure::failed(error.to_string());
    match error {
        StoreError::Locked(_) => failure.hint("stopping the broker first"),
        _ => failure,
    }
}

/// The topics of a damaged store.
struct Topics {
    by_id: BTreeMap<u32, TopicInfo>,
    /// The topics whose rows are lost, and whose names their messages have told.
    recreated: Vec<u32>,
}

impl Topics {
    fn of(inspection: &Inspection) -> Self {
        let rows = inspection.topic_rows().map(|(_, row)| serde_json::from_slice::<TopicInfo>(row));
        let by_id = rows.flatten().map(|topic| (topic.id, topic)).collect();
        let mut topics = Self { by_id, recreated: Vec::new() };
        if inspection.findings().unknown.is_none() {
            return topics;
        }
        // Of two topics with one name, the newer has replaced the older.
        for id in inspection.topics_with_payloads().rev() {
            if !topics.by_id.contains_key(&id)
                && let Some(topic) = recreate(inspection, id)
                && topics.by_id.values().all(|it| it.config.topic_name != topic.config.topic_name)
            {
                topics.by_id.insert(id, topic);
                topics.recreated.push(id);
            }
        }
        topics
    }

    fn name(&self, id: u32) -> String {
        let name = self.by_id.get(&id).map(|topic| topic.config.topic_name.clone());
        name.unwrap_or_else(|| format!("number {id}"))
    }

    fn is_lite(&self, id: u32) -> bool {
        let topic = self.by_id.get(&id);
        topic.is_some_and(|topic| MessageType::of(&topic.config.attributes) == MessageType::Lite)
    }

    fn queue(&self, queue: QueueKey) -> String {
        format!("topic {}, queue {}", self.name(queue.topic), queue.queue)
    }

    fn additions(&self) -> Additions {
        let queues = self.by_id.values().flat_map(|TopicInfo { id, config, .. }| {
            let count = u32::try_from(config.read_queue_nums.max(config.write_queue_nums));
            (0..count.unwrap_or(0)).map(|queue| QueueKey { topic: *id, queue })
        });
        let rows = self.recreated.iter().filter_map(|id| {
            let topic = self.by_id.get(id)?;
            let name = topic.config.topic_name.clone().into_bytes();
            Some((Keyspace::Topic, name, serde_json::to_vec(topic).ok()?))
        });
        Additions { queues: queues.collect(), rows: rows.collect() }
    }
}

/// Returns default settings under which the messages of a topic stay readable.
fn recreate(inspection: &Inspection, id: u32) -> Option<TopicInfo> {
    let message = StoredMessage::decode(&mut inspection.sample(id)?).ok()?;
    let used = inspection.queues().filter(|queue| queue.topic == id).map(|queue| queue.queue);
    let queues = i32::try_from(used.max().unwrap_or(0)).ok()?.max(message.queue_id) + 1;
    let config = TopicConfig {
        topic_name: message.topic,
        read_queue_nums: queues,
        write_queue_nums: queues,
        ..TopicConfig::default()
    };
    Some(TopicInfo { id, created_ms: 0, id_salts: BTreeMap::new(), config })
}

fn report(
    dir: &Path,
    inspection: &Inspection,
    topics: &Topics,
    skipped: &[SkippedBacklog],
) -> Report {
    let findings = inspection.findings();
    let problems = findings.problems.iter().map(|problem| Problem {
        file: problem.file.display().to_string(),
        description: problem.description.clone(),
    });
    let queued =
        findings.lost_offsets.iter().map(|(queue, lost)| queued_loss(topics, *queue, lost));
    let settings = topics.recreated.iter().map(|id| Loss {
        description: format!("topic {}: its settings; it gets the defaults", topics.name(*id)),
        topic: Some(topics.name(*id)),
        ..Loss::default()
    });
    let losses = queued.chain(parked_losses(topics, &findings.lost_parked)).chain(settings);
    let losses = losses.chain(skipped.iter().map(|backlog| skipped_loss(topics, backlog)));
    Report {
        target: dir.display().to_string(),
        bytes: findings.bytes,
        problems: problems.collect(),
        losses: losses.chain(findings.unknown.map(unknown_loss)).collect(),
    }
}

fn queued_loss(topics: &Topics, queue: QueueKey, offsets: &Range<u64>) -> Loss {
    let (first, last, messages) = (offsets.start, offsets.end - 1, offsets.end - offsets.start);
    let which = match messages {
        1 => format!("the message at offset {first}"),
        _ => format!("{messages} messages at offsets {first} to {last}"),
    };
    Loss {
        description: format!("{}: {which}", topics.queue(queue)),
        messages: Some(messages),
        topic: Some(topics.name(queue.topic)),
        queue: Some(queue.queue),
        first_offset: Some(first),
        last_offset: Some(last),
    }
}

fn skipped_loss(topics: &Topics, backlog: &SkippedBacklog) -> Loss {
    let SkippedBacklog { group, queue, offsets, messages_max } = backlog;
    let (topic, first, last) = (topics.name(queue.topic), offsets.start, offsets.end - 1);
    let description = format!(
        "{}: the backlog of group {group}, up to {} at offsets {first} to {last}. They are intact, \
         but may count as done; waybill group reset --group {} --topic {} --queue {} \
         --to earliest delivers them, and finished ones again",
        topics.queue(*queue),
        counted(*messages_max, "message", "messages"),
        quote(group),
        quote(&topic),
        queue.queue
    );
    Loss {
        description,
        messages: Some(*messages_max),
        topic: Some(topic),
        queue: Some(queue.queue),
        first_offset: Some(first),
        last_offset: Some(last),
    }
}

fn parked_losses(topics: &Topics, rows: &[(Keyspace, ParkedMessage)]) -> Vec<Loss> {
    let mut times: BTreeMap<_, Vec<i64>> = BTreeMap::new();
    for (keyspace, row) in rows {
        times.entry((row.queue.topic, *keyspace)).or_default().push(row.store_time_ms);
    }
    let losses = times.into_iter().map(|((topic, keyspace), times)| {
        let kind = if keyspace == Keyspace::Half { "half" } else { "delayed" };
        let (topic, messages) = (topics.name(topic), times.len() as u64);
        let count = counted(messages, &format!("{kind} message"), &format!("{kind} messages"));
        let [first, last] = [times.iter().min(), times.iter().max()]
            .map(|ms| timestamp::text(ms.copied().unwrap_or(0)));
        Loss {
            description: format!("topic {topic}: {count}, sent from {first} to {last}"),
            messages: Some(messages),
            topic: Some(topic),
            ..Loss::default()
        }
    });
    losses.collect()
}

fn unknown_loss(UnknownLoss { messages_max, after_ms }: UnknownLoss) -> Loss {
    let when = after_ms.map_or("before the oldest message".to_owned(), |ms| {
        format!("after {}", timestamp::text(ms))
    });
    let description = format!(
        "changes made {when}, of which no index has a copy: up to {} in all, or settings, \
         acknowledgements and leases. Acknowledged messages may come again. A message whose lease \
         is lost may count as done, and a group whose position is lost starts like a new one; \
         waybill group reset delivers their messages again. A job may also have lost its \
         checkpoint or its result, and a cancelled one without a result may run, so cancel it again",
        counted(messages_max, "message", "messages")
    );
    Loss { description, ..Loss::default() }
}
