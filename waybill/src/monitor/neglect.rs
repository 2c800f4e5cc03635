//! Notices about jobs that nobody works on: unread and missing topics, stalls and losses. Pure.

use std::collections::{BTreeMap, BTreeSet};

use waybill_ops::config::nearest;
use waybill_protocol::blocked::{Backlog, Blocked, RecentLoss, UnreadTopic};

use super::attention::{Notice, Remedy, Severity};
use super::figures::{counted, span};
use super::reading::{Reading, Sample};
use super::waiting::{count_text, missing_text, queue_count_text, reason_text};
use crate::commands::topic::is_system;

/// The time that workers get to start, or to ask again, before their absence is reported.
const PATIENCE_MS: u64 = 30_000;
/// The notices that get a suggestion, since each compares its name with all others.
const SUGGESTIONS_MAX: usize = 8;

/// The sums of one group over its topics and brokers.
#[derive(Default)]
struct Activity {
    lag: u64,
    in_flight: u64,
    oldest_ms: u64,
}

pub(super) fn notices(readings: &[Reading], backlogs: &BTreeMap<String, Backlog>) -> Vec<Notice> {
    let samples: Vec<&Sample> = readings.iter().flat_map(|reading| &reading.sample).collect();
    let mut groups: BTreeMap<&str, Activity> = BTreeMap::new();
    let mut read = BTreeSet::new();
    for group in samples.iter().flat_map(|sample| &sample.summary.groups) {
        for counts in group.topics.iter().map(|row| &row.counts) {
            let sum = groups.entry(&group.group).or_default();
            sum.lag += counts.lag;
            sum.in_flight += counts.in_flight;
            sum.oldest_ms = sum.oldest_ms.max(counts.oldest_ms);
            read.insert(counts.topic.as_str());
        }
    }
    let mut notices = missing_topics(&samples, backlogs, &read);
    notices.extend(unread_topics(&samples, &read));
    notices.extend(losses(&samples, &groups));
    for (group, activity) in &groups {
        if let Some(backlog) = backlogs.get(*group) {
            check_stall(group, activity, backlog, &mut notices);
        }
    }
    notices
}

fn of_group(severity: Severity, group: &str, topic: &str, title: &str, reason: String) -> Notice {
    Notice {
        group: Some(group.to_owned()),
        topic: Some(topic.to_owned()),
        remedy: Remedy::Group,
        ..Notice::new(severity, format!("{group} {title}"), reason)
    }
}

fn missing_topics(
    samples: &[&Sample],
    backlogs: &BTreeMap<String, Backlog>,
    read: &BTreeSet<&str>,
) -> Vec<Notice> {
    let written = samples.iter().flat_map(|sample| &sample.summary.topics);
    let known: BTreeSet<&str> =
        written.map(|(name, ..)| &**name).chain(read.iter().copied()).collect();
    let mut notices = Vec::new();
    for (group, backlog) in backlogs {
        for topic in backlog.missing_topics.iter().filter(|it| !known.contains(it.as_str())) {
            let title = "waits on a topic that does not exist";
            let mut notice = of_group(Severity::Warning, group, topic, title, missing_text(topic));
            if notices.len() < SUGGESTIONS_MAX {
                notice.nearest_topic = nearest(topic, known.iter().copied()).map(str::to_owned);
            }
            notices.push(notice);
        }
    }
    notices
}

fn unread_topics(samples: &[&Sample], read: &BTreeSet<&str>) -> Vec<Notice> {
    let mut sums: BTreeMap<&str, UnreadTopic> = BTreeMap::new();
    for unread in samples.iter().flat_map(|sample| &sample.explanation.unread) {
        let sum = sums.entry(&unread.topic).or_default();
        sum.messages += unread.messages;
        sum.oldest_ms = sum.oldest_ms.max(unread.oldest_ms);
    }
    let mut notices = Vec::new();
    for (topic, sum) in sums {
        if sum.oldest_ms < PATIENCE_MS || read.contains(topic) || is_system(topic) {
            continue;
        }
        let title = format!("{topic} has {}", counted(sum.messages, "unread message"));
        let age = span(sum.oldest_ms.cast_signed());
        let reason =
            format!("The oldest has waited {age}: {}", reason_text(&Blocked::NoGroup, None));
        let mut notice = Notice::new(Severity::Warning, title, reason);
        notice.topic = Some(topic.to_owned());
        if notices.len() < SUGGESTIONS_MAX {
            notice.nearest_topic = nearest(topic, read.iter().copied()).map(str::to_owned);
        }
        notices.push(notice);
    }
    notices
}

fn losses(samples: &[&Sample], groups: &BTreeMap<&str, Activity>) -> Vec<Notice> {
    let mut sums: BTreeMap<(&str, &str), RecentLoss> = BTreeMap::new();
    for loss in samples.iter().flat_map(|sample| &sample.explanation.losses) {
        let sum = sums.entry((&loss.group, &loss.topic)).or_default();
        sum.dropped += loss.dropped;
        // One death shows on each broker that the worker had jobs from.
        sum.deaths = sum.deaths.max(loss.deaths);
    }
    let mut notices = Vec::new();
    for ((group, topic), RecentLoss { dropped, deaths, .. }) in sums {
        if dropped > 0 {
            let reason = format!(
                "Retention has dropped {} of {topic} unfinished. To prevent that: \
                 waybill topic update '{topic}' --unfinished keep",
                counted(dropped, "message")
            );
            notices.push(of_group(Severity::Critical, group, topic, "has lost messages", reason));
        }
        if deaths > 1 && groups.get(group).is_some_and(|activity| activity.lag > 0) {
            let reason = format!(
                "Since the last success, workers have died {deaths} times with jobs of {topic}. \
                 See their logs and their memory limit."
            );
            notices.push(of_group(Severity::Warning, group, topic, "keeps losing workers", reason));
        }
    }
    notices
}

/// Reports the reasons that are no alarm by themselves, but that no running job will end.
fn check_stall(group: &str, activity: &Activity, backlog: &Backlog, notices: &mut Vec<Notice>) {
    let is_idle = activity.in_flight == 0 && activity.oldest_ms >= PATIENCE_MS;
    for (topic, waiting) in &backlog.topics {
        for jobs in waiting.reasons() {
            if matches!(jobs.reason, Blocked::NotReadable | Blocked::MoveBlocked { .. })
                || (jobs.reason == Blocked::NotReceiving && is_idle)
            {
                let reason = format!("In {topic}, {}", count_text(jobs, group));
                let notice = of_group(Severity::Warning, group, topic, "starts no jobs", reason);
                notices.push(notice.or_in_queue("starts no jobs", queue_count_text(jobs, group)));
            }
        }
    }
}
