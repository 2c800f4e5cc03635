//! `--from`: copies unconsumed messages and dead letters from a running broker, and moves groups.
//!
//! Positions only move forwards, so a group may consume on either broker while the import repeats.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use futures::future::join_all;
use waybill_admin::Request;
use waybill_admin::messages::{self, Redrive};
use waybill_admin::offsets::{self, ByQueue};
use waybill_protocol::names::{DLQ_PREFIX, RETRY_PREFIX, dlq_topic};
use waybill_protocol::remoting::TopicConfig;
use waybill_protocol::remoting::codes::response;

use super::leftovers::Leftover;
use super::mirror::{Mirror, Queue};
use super::plan::Plan;
use super::source::{Offsets, SourceData};
use super::{Args, EntryKind, ImportOutcome, ImportResult};
use crate::broker::Broker;
use crate::failure::Failure;
use crate::output::{self, Format, counted};

/// Queues that are copied side by side, which is the client's limit of requests in flight.
const QUEUES_AT_ONCE: usize = 8;

/// Reports the positions of consumerOffset.json in an import without `--from`.
pub(super) fn left_out(plan: &Plan) -> Option<ImportOutcome> {
    let groups: BTreeSet<_> = plan.positions.values().flat_map(BTreeMap::keys).collect();
    let name = format!("of {}", counted(groups.len() as u64, "group", "groups"));
    let reason = "offsets refer to messages on the old broker; --from HOST:PORT copies both";
    let remarks = vec![reason.to_owned()];
    (!groups.is_empty())
        .then(|| ImportOutcome::new(EntryKind::Positions, &name, ImportResult::LeftOut, remarks))
}

/// Takes the topics and the groups from the broker, unless a file has supplied them.
pub(super) async fn read_catalog(source: &Broker, found: &mut SourceData) -> Result<(), Failure> {
    // Always requested, so that a wrong address stops the import before anything changes.
    let topics = source.topics().await.map_err(|error| {
        let advice = crate::credentials::advice(error.message());
        error.hint(advice.unwrap_or("check --from: it takes a broker, not a name server"))
    })?;
    if found.topics.is_empty() {
        found.topics.extend(topics.into_iter().map(|one| (one.topic_name.clone(), one)));
    }
    if found.groups.is_empty() {
        let groups = source.groups().await?;
        found.groups.extend(groups.into_iter().map(|one| (one.group_name.clone(), one)));
    }
    // At Waybill's broker, namespaces have kept the names apart.
    if !source.is_waybill().await? {
        found.mark_imported();
    }
    Ok(())
}

pub(super) async fn import(
    source: &Broker,
    args: &Args,
    plan: &Plan,
    format: Format,
) -> Result<Vec<ImportOutcome>, Failure> {
    let target = &args.address.broker();
    let transfer = Transfer { source, target, dry_run: args.dry_run, format };
    let (mut positions, mut outcomes) = (plan.positions.clone(), Vec::new());
    let imported: BTreeSet<_> = plan.groups.iter().map(|(group, _)| &group.group_name).collect();
    // Positions are read before messages, so that none lies beyond the copied messages.
    for &group in &imported {
        for (queue, row) in table(source, offsets::of_group(group, None)).await? {
            if queue.topic.starts_with(RETRY_PREFIX) && row.broker_offset > row.consumer_offset {
                let retries = counted(row.broker_offset - row.consumer_offset, "retry", "retries");
                let reason = format!("{group} must finish {retries} at {}", source.address);
                outcomes.push(Leftover::Retries.outcome(args, &queue.topic, reason));
            }
            // The broker's position replaces that of its file, which lags by seconds.
            let offsets = positions.entry(queue.topic).or_default().entry(group.clone());
            offsets.or_default().insert(queue.queue_id, row.consumer_offset);
        }
    }
    for topic in &plan.skipped_topics {
        let groups = positions.remove(topic).unwrap_or_default();
        let reason = match count_unconsumed(source, topic, &groups).await {
            Ok(0) => continue,
            Ok(count) => {
                let messages = counted(count, "unconsumed message", "unconsumed messages");
                format!("the topic is left out, but has {messages} at {}", source.address)
            }
            Err(error) => format!("cannot count its messages: {}", error.message()),
        };
        outcomes.push(Leftover::SkippedTopics.outcome(args, topic, reason));
    }
    for group in &plan.skipped_groups {
        let reason = match count_unfinished(source, group, plan).await {
            Ok(0) => continue,
            Ok(count) => {
                let messages = counted(count, "unfinished message", "unfinished messages");
                format!("the group is left out, but has {messages} at {}", source.address)
            }
            Err(error) => format!("cannot count its messages: {}", error.message()),
        };
        outcomes.push(Leftover::SkippedGroups.outcome(args, group, reason));
    }
    let mut topics: Vec<_> =
        plan.topics.iter().map(|(topic, _)| topic.topic_name.clone()).collect();
    for &group in &imported {
        let topic = dlq_topic(group);
        match transfer.prepare_dead_letters(group, args).await {
            Ok(false) => {}
            Ok(true) => topics.push(topic),
            Err(error) if error.is_refusal() => {
                outcomes.push(Leftover::DeadLetters.outcome(args, &topic, error.message().into()));
            }
            Err(error) => return Err(error.hint("the same command again to continue")),
        }
    }
    for topic in &topics {
        let groups = positions.remove(topic).unwrap_or_default();
        let (mirrors, copied) = match transfer.copy_topic(topic, &groups).await {
            Ok((mirrors, copied)) => (mirrors, Ok(copied)),
            Err(failure) => (Vec::new(), Err(failure)),
        };
        outcomes.push(outcome(EntryKind::Messages, topic, copied)?);
        for (group, offsets) in &groups {
            if imported.contains(group) && !mirrors.is_empty() {
                let moved = transfer.move_group(topic, group, offsets, &mirrors).await;
                outcomes.push(outcome(EntryKind::Positions, &format!("{topic}@{group}"), moved)?);
            }
        }
    }
    Ok(outcomes)
}

/// Reports a step with its change, if any. An unreachable broker stops the import.
fn outcome(
    kind: EntryKind,
    name: &str,
    change: Result<Option<String>, Failure>,
) -> Result<ImportOutcome, Failure> {
    let (result, remarks) = match change {
        Ok(None) => (ImportResult::Unchanged, Vec::new()),
        Ok(Some(change)) => (ImportResult::Updated, vec![change]),
        Err(error) if error.is_refusal() => (ImportResult::Failed, vec![error.message().into()]),
        Err(error) => return Err(error.hint("the same command again to continue")),
    };
    Ok(ImportOutcome::new(kind, name, result, remarks))
}

struct Transfer<'a> {
    source: &'a Broker,
    target: &'a Broker,
    dry_run: bool,
    format: Format,
}

impl Transfer<'_> {
    /// Returns whether a group has dead letters to copy, and creates the topic for them.
    async fn prepare_dead_letters(&self, group: &str, args: &Args) -> Result<bool, Failure> {
        let topic = dlq_topic(group);
        let queues = bounds(self.source, &topic).await?;
        let stored: i64 = queues.values().map(|offsets| offsets.end - offsets.start).sum();
        let open = if stored > 0 && self.source.is_waybill().await? {
            self.count_open_letters(group).await?
        } else {
            stored
        };
        if open == 0 {
            return Ok(false);
        }
        let letters = counted(open, "dead letter", "dead letters");
        let address = &self.source.address;
        if args.leave.contains(&Leftover::DeadLetters) {
            return Err(Failure::failed(format!("{address} keeps {letters}")));
        }
        // A copy has no marks, so it would offer a job for a redrive that has had one.
        if open < stored {
            return Err(Failure::failed(format!(
                "{address} has {letters} among redriven or dismissed ones; redrive or dismiss all"
            )));
        }
        if !self.dry_run && bounds(self.target, &topic).await?.is_empty() {
            let count = i32::try_from(queues.len()).unwrap_or(1);
            let config = TopicConfig {
                topic_name: topic,
                read_queue_nums: count,
                write_queue_nums: count,
                ..TopicConfig::default()
            };
            self.target.put_topic(None, &config).await?;
        }
        Ok(true)
    }

    /// Counts the dead letters at Waybill's broker that were neither redriven nor dismissed.
    async fn count_open_letters(&self, group: &str) -> Result<i64, Failure> {
        let mut selection = Redrive { group, ..Redrive::default() };
        let mut count = 0;
        loop {
            let page = self.source.ask(messages::dead_letters(selection.clone())).await?;
            count += page.letters.len();
            if !selection.advance(page.end, page.next, page.letters.len()) {
                return Ok(i64::try_from(count).unwrap_or(i64::MAX));
            }
        }
    }

    /// Copies a topic if all its queues can be aligned. Returns them, and a note on the change.
    async fn copy_topic<'a>(
        &'a self,
        topic: &'a str,
        groups: &BTreeMap<String, Offsets>,
    ) -> Result<(Vec<Mirror<'a>>, Option<String>), Failure> {
        let (mut existing, mut mirrors) = (bounds(self.target, topic).await?, Vec::new());
        for (id, offsets) in bounds(self.source, topic).await? {
            if offsets.is_empty() {
                continue;
            }
            let source = Queue { broker: self.source, topic, id, offsets };
            let offsets =
                existing.remove(&id).or(self.dry_run.then_some(0..0)).ok_or_else(|| {
                    let address = &self.target.address;
                    Failure::failed(format!("{address} has no readable queue {id}; try --update"))
                })?;
            let target = Queue { broker: self.target, topic, id, offsets };
            let slowest = groups.values().map(|one| one.get(&id).copied().unwrap_or(0)).min();
            // A dead letter is unfinished even if a group has read it.
            let slowest = if topic.starts_with(DLQ_PREFIX) { None } else { slowest };
            mirrors.push(Mirror::align(source, target, slowest.unwrap_or(0)).await?);
        }
        let count: i64 = mirrors.iter().map(Mirror::missing).map(|one| one.end - one.start).sum();
        let messages = counted(count, "message", "messages");
        if count > 0 && !self.dry_run {
            output::progress(self.format, &format!("{topic}: copying {messages} …"));
            for part in mirrors.chunks(QUEUES_AT_ONCE) {
                let copies: Vec<_> = part.iter().map(|mirror| mirror.copy(self.format)).collect();
                join_all(copies).await.into_iter().collect::<Result<(), _>>()?;
            }
        }
        Ok((mirrors, (count > 0).then_some(messages)))
    }

    /// Commits the group's offsets where the target is behind. Returns a note on the change.
    async fn move_group(
        &self,
        topic: &str,
        group: &str,
        offsets: &Offsets,
        mirrors: &[Mirror<'_>],
    ) -> Result<Option<String>, Failure> {
        let rows = table(self.target, offsets::of_group(group, Some(topic))).await?;
        let current: Offsets =
            rows.iter().map(|(queue, row)| (queue.queue_id, row.consumer_offset)).collect();
        let mut commits = Vec::new();
        for Mirror { source, target, shift } in mirrors {
            let offset = offsets.get(&source.id).copied().unwrap_or(0);
            let wanted = offset.clamp(source.offsets.start, source.offsets.end) - shift;
            if current.get(&source.id).is_some_and(|current| *current >= wanted) {
                continue;
            }
            if wanted < target.offsets.start {
                return Err(Failure::failed(format!(
                    "the group is behind the first copy in queue {}; let it catch up at {}",
                    source.id, self.source.address
                )));
            }
            commits.push((source.id, wanted));
        }
        if !self.dry_run {
            for &(queue, offset) in &commits {
                self.target.ask(offsets::commit(group, topic, queue, offset)).await?;
            }
        }
        Ok((!commits.is_empty()).then(|| counted(commits.len() as u64, "queue", "queues")))
    }
}

/// Counts the messages of a topic from its slowest group on, or all if it has no group.
async fn count_unconsumed(
    broker: &Broker,
    topic: &str,
    groups: &BTreeMap<String, Offsets>,
) -> Result<i64, Failure> {
    let mut count: i64 = 0;
    for (id, offsets) in bounds(broker, topic).await? {
        let slowest = groups.values().map(|one| one.get(&id).copied().unwrap_or(0)).min();
        let first = slowest.unwrap_or(0).max(offsets.start);
        count = count.saturating_add(offsets.end.saturating_sub(first).max(0));
    }
    Ok(count)
}

/// Counts the backlog of a group, its retries and its dead letters.
async fn count_unfinished(broker: &Broker, group: &str, plan: &Plan) -> Result<i64, Failure> {
    let mut by_topic: BTreeMap<String, Offsets> = BTreeMap::new();
    for (topic, groups) in &plan.positions {
        if let Some(offsets) = groups.get(group) {
            by_topic.insert(topic.clone(), offsets.clone());
        }
    }
    for (queue, row) in table(broker, offsets::of_group(group, None)).await? {
        by_topic.entry(queue.topic).or_default().insert(queue.queue_id, row.consumer_offset);
    }
    // A dead letter is unfinished even if the group has read it.
    by_topic.insert(dlq_topic(group), Offsets::new());
    let mut count: i64 = 0;
    for (topic, offsets) in by_topic {
        let groups = BTreeMap::from([(group.to_owned(), offsets)]);
        count = count.saturating_add(count_unconsumed(broker, &topic, &groups).await?);
    }
    Ok(count)
}

/// Returns the offsets of each queue of a topic.
async fn bounds(broker: &Broker, topic: &str) -> Result<BTreeMap<i32, Range<i64>>, Failure> {
    // The last copy of an interrupted import may still wait for the disk.
    let rows = table(broker, offsets::of_topic(topic, true)).await?;
    Ok(rows.iter().map(|(queue, row)| (queue.queue_id, row.min_offset..row.max_offset)).collect())
}

/// Requests a table of queues, which is empty for a missing topic or group.
pub(super) async fn table<T: 'static>(
    broker: &Broker,
    request: Request<ByQueue<T>>,
) -> Result<ByQueue<T>, Failure> {
    let missing = &[response::TOPIC_NOT_EXIST, response::SUBSCRIPTION_GROUP_NOT_EXIST];
    Ok(broker.ask(request.unless(missing)).await?.unwrap_or_default())
}
