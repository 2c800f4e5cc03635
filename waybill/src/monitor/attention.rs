//! Finds the conditions that need attention, and explains them. Pure.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use serde::Serialize;
use waybill_protocol::blocked::{Backlog, ReasonCount, Waiting};
use waybill_protocol::remoting::inspect::{SubscriptionSummary, Summary};

use super::figures::counted;
use super::members::Members;
use super::reading::{Reading, Sample};
use super::waiting::{count_text, failing_text, queue_count_text};

/// A disk is reported this many percent before retention starts to drop finished messages early.
const DISK_MARGIN_PERCENT: u64 = 5;
/// More topics than this are usually the work of a producer that puts an id into the name.
const MANY_TOPICS: usize = 10_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum Severity {
    Critical,
    Warning,
}

/// The view that helps with a notice.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Remedy {
    None,
    Group,
    Leases,
    FailingLeases,
    DeadLetters,
}

/// A condition that needs attention. Without a group or topic, it concerns a broker.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Notice {
    pub(crate) severity: Severity,
    pub(crate) title: String,
    pub(crate) reason: String,
    pub(crate) group: Option<String>,
    pub(crate) topic: Option<String>,
    /// A topic that may have been meant. It stands apart, since not every user may see it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) nearest_topic: Option<String>,
    #[serde(skip)]
    pub(crate) remedy: Remedy,
    /// Whether the notice names a user, which only administrators may see.
    #[serde(skip)]
    pub(crate) names_user: bool,
    /// The title and the reason in the console, if the group is a job queue.
    #[serde(skip)]
    pub(super) queue_texts: Option<(String, String)>,
}

impl Notice {
    pub(super) fn new(severity: Severity, title: String, reason: impl Into<String>) -> Self {
        Self {
            severity,
            title,
            reason: reason.into(),
            group: None,
            topic: None,
            nearest_topic: None,
            remedy: Remedy::None,
            names_user: false,
            queue_texts: None,
        }
    }

    /// Adds the texts for a job queue. The title follows the queue's name.
    pub(super) fn or_in_queue(self, title: &str, reason: impl Into<String>) -> Self {
        let queue = self.group.as_deref().unwrap_or_default();
        Self { queue_texts: Some((format!("{queue} {title}"), reason.into())), ..self }
    }

    /// Returns the title and the reason as the console shows them.
    pub(crate) fn texts(&self) -> (&str, &str) {
        match &self.queue_texts {
            Some((title, reason)) => (title, reason),
            None => (&self.title, &self.reason),
        }
    }
}

fn check_hosting(sample: &Sample, notices: &mut Vec<Notice>) {
    let name = &sample.summary.broker_name;
    if let Some(host) = &sample.hosted_by {
        let reason = "The broker's usual process is down or no longer owns the log; see waybill \
                      broker list.";
        notices.push(Notice::new(Severity::Warning, format!("{name} is hosted by {host}"), reason));
    }
    if let Some(loss) = &sample.loss {
        let title = format!("{name} has lost its log");
        notices.push(Notice::new(Severity::Critical, title, format!("Cause: {loss}.")));
    }
    if sample.is_stalled {
        let title = format!("{name} cannot write to its object store");
        let reason = "Sends, receives and acks fail until it can. The broker's log has the cause.";
        notices.push(Notice::new(Severity::Critical, title, reason));
    }
}

pub(super) fn notices(
    readings: &[Reading],
    backlogs: &BTreeMap<String, Backlog>,
    busy_groups: &BTreeMap<String, Members>,
) -> Vec<Notice> {
    let mut notices: Vec<_> = busy_groups.iter().filter_map(check_hoarding).collect();
    notices.extend(busy_groups.iter().filter_map(check_guessed_slots));
    notices.extend(backlogs.iter().filter_map(check_failing_workers));
    let mut subscriptions: BTreeMap<_, Vec<_>> = BTreeMap::new();
    let mut dead_letters: BTreeMap<_, u64> = BTreeMap::new();
    let (mut names, mut paused) = (HashMap::new(), BTreeSet::new());
    for Reading { address, sample } in readings {
        let summary = match sample {
            Ok(sample) => {
                check_hosting(sample, &mut notices);
                &sample.summary
            }
            Err(error) => {
                let mut reason = format!("Its figures are missing; retrying. Cause: {error}.");
                if let Some(advice) = crate::credentials::advice(&reason) {
                    reason = format!("{reason} Start this program with {advice}.");
                }
                notices.push(Notice::new(
                    Severity::Critical,
                    format!("Broker {address} does not answer"),
                    reason,
                ));
                continue;
            }
        };
        check_broker(summary, &mut notices);
        if let Some(other) = names.insert(&summary.broker_name, address) {
            let title = format!("{other} and {address} are both named {}", summary.broker_name);
            let reason = "Clients tell brokers apart by name: give each its own brokerName.";
            notices.push(Notice::new(Severity::Critical, title, reason));
        }
        paused.extend(summary.groups.iter().filter(|group| group.paused).map(|group| &group.group));
        for group in &summary.groups {
            *dead_letters.entry(&group.group).or_default() += group.dead_letters;
            for row in &group.topics {
                subscriptions.entry((&group.group, &row.counts.topic)).or_default().push(row);
            }
        }
    }
    check_clients(readings, &mut notices);
    check_bounds(readings, &mut notices);
    check_holds(readings, &mut notices);
    for ((group, topic), rows) in subscriptions {
        let waiting = backlogs.get(group).and_then(|backlog| backlog.topics.get(topic));
        let reasons = waiting.map(Waiting::reasons).unwrap_or_default();
        check_subscription(group, topic, &rows, reasons, &mut notices);
    }
    for group in paused {
        let reason = format!("To resume it: waybill group resume '{group}'");
        let notice = Notice::new(Severity::Warning, format!("{group} is paused"), reason);
        let notice = Notice { group: Some(group.clone()), remedy: Remedy::Group, ..notice };
        let reason = format!("To resume it: waybill queue resume '{group}'");
        notices.push(notice.or_in_queue("is paused", reason));
    }
    for (group, count) in dead_letters.into_iter().filter(|(_, count)| *count > 0) {
        let title = format!("{group} has {}", counted(count, "dead letter"));
        let notice = Notice::new(
            Severity::Warning,
            title,
            "Jobs have failed or expired. Fix the cause, then redrive.",
        );
        let notice = Notice { group: Some(group.clone()), remedy: Remedy::DeadLetters, ..notice };
        let title = format!("has {}", counted(count, "failed or expired job"));
        notices.push(notice.or_in_queue(&title, "Fix the cause, then redrive."));
    }
    notices
}

/// Reports each topic at its bound once, with the brokers on which it refuses sends.
fn check_bounds(readings: &[Reading], notices: &mut Vec<Notice>) {
    let mut full: BTreeMap<&String, Vec<&Summary>> = BTreeMap::new();
    for sample in readings.iter().flat_map(|reading| &reading.sample) {
        for topic in &sample.summary.bounded_topics {
            full.entry(topic).or_default().push(&sample.summary);
        }
    }
    for (topic, summaries) in full {
        let brokers = Vec::from_iter(summaries.iter().map(|summary| summary.broker_name.as_str()));
        let title = format!("{topic} is full on {}", brokers.join(", "));
        let reason = "It refuses sends at its bound on unfinished jobs, or at the administrator's \
                      ceiling on all that it keeps. Let its workers catch up, cancel or dismiss \
                      jobs, or raise that limit.";
        // The page of a job queue shows the notices of its group.
        let mut groups = summaries.iter().flat_map(|summary| &summary.groups);
        let group = groups.find(|row| row.group == *topic).map(|row| row.group.clone());
        let remedy = if group.is_some() { Remedy::Group } else { Remedy::None };
        let notice = Notice::new(Severity::Warning, title, reason);
        notices.push(Notice { group, topic: Some(topic.clone()), remedy, ..notice });
    }
}

/// A hold has no end of its own, so it is easily forgotten after an incident.
fn check_holds(readings: &[Reading], notices: &mut Vec<Notice>) {
    let mut holds: BTreeMap<&String, usize> = BTreeMap::new();
    for sample in readings.iter().flat_map(|reading| &reading.sample) {
        for row in sample.summary.groups.iter().filter(|row| row.held_tenants > 0) {
            let most = holds.entry(&row.group).or_default();
            *most = row.held_tenants.max(*most);
        }
    }
    for (group, tenants) in holds {
        let title = format!("{group} holds {}", counted(tenants as u64, "tenant"));
        let reason = format!("To release one: waybill queue resume '{group}' --tenant TENANT");
        let notice = Notice::new(Severity::Warning, title, reason);
        notices.push(Notice { group: Some(group.clone()), remedy: Remedy::Group, ..notice });
    }
}

fn check_guessed_slots((group, members): (&String, &Members)) -> Option<Notice> {
    let advice = members.slots_advice.clone().filter(|_| !members.by_id.is_empty())?;
    let notice = Notice::new(Severity::Warning, format!("{group} guesses its slots"), advice);
    Some(Notice { group: Some(group.clone()), remedy: Remedy::Group, ..notice })
}

fn check_failing_workers((group, backlog): (&String, &Backlog)) -> Option<Notice> {
    let (client, jobs) = backlog.failing.iter().max_by_key(|(_, jobs)| **jobs)?;
    let title = format!("{group} has {}", counted(backlog.failing.len() as u64, "failing worker"));
    let notice = Notice::new(Severity::Warning, title, failing_text(client, *jobs));
    Some(Notice { group: Some(group.clone()), remedy: Remedy::Group, ..notice })
}

fn check_hoarding((group, members): (&String, &Members)) -> Option<Notice> {
    let title = format!("{group} has idle members beside a busy one");
    let notice = Notice::new(Severity::Warning, title, members.hoarding(group)?);
    Some(Notice { group: Some(group.clone()), remedy: Remedy::Group, ..notice })
}

/// Reports each mistake of a client once, although every broker knows of it.
fn check_clients(readings: &[Reading], notices: &mut Vec<Notice>) {
    let (mut wrong_keys, mut shared_ids) = (BTreeSet::new(), BTreeSet::new());
    for sample in readings.iter().filter_map(|reading| reading.sample.as_ref().ok()) {
        wrong_keys.extend(&sample.summary.wrong_keys_at_sidecars);
        shared_ids.extend(&sample.summary.shared_client_ids);
    }
    for (user, sidecar) in wrong_keys {
        notices.push(wrong_key(&format!("The sidecar on {sidecar}"), user));
    }
    for (group, id) in shared_ids {
        let title = format!("{group} has several consumers with the client id {id}");
        let reason = "Unless one has just reconnected, they get the same messages. Give each an \
                      instanceName of its own.";
        let notice = Notice::new(Severity::Warning, title, reason);
        notices.push(Notice { group: Some(group.clone()), remedy: Remedy::Group, ..notice });
    }
}

fn wrong_key(server: &str, user: &str) -> Notice {
    let title = format!("{server} rejects a wrong secret key of user {user}");
    let reason = "Correct the key in the client, which may only report a missing route.";
    Notice { names_user: true, ..Notice::new(Severity::Warning, title, reason) }
}

fn check_broker(summary: &Summary, notices: &mut Vec<Notice>) {
    let (name, limit) = (&summary.broker_name, summary.disk_max_percent);
    if let Some(problem) = &summary.store_problem {
        notices.push(Notice::new(
            Severity::Critical,
            format!("{name} rejects messages"),
            format!("Cause: {problem}."),
        ));
    } else if let Some(used) =
        summary.disk_percent.filter(|used| used + DISK_MARGIN_PERCENT >= limit)
    {
        let reason = match limit {
            100 => "A full disk rejects messages.".to_owned(),
            _ => format!("Above {limit} %, finished messages go early, or sends are refused."),
        };
        notices.push(Notice::new(
            Severity::Warning,
            format!("The disk of {name} is {used} % full"),
            reason,
        ));
    }
    for topic in &summary.refusing_topics {
        let title = format!("{topic} refuses sends on {name}");
        let holder = summary.space_holders.iter().find(|(held, ..)| held == topic);
        let reason = match holder {
            Some((.., remedy)) => format!("The broker lacks space; {remedy}"),
            None => "The broker lacks space.".to_owned(),
        };
        let notice = Notice::new(Severity::Critical, title, reason);
        notices.push(Notice { topic: Some(topic.clone()), ..notice });
    }
    notices.extend(summary.wrong_key_users.iter().map(|user| wrong_key(name, user)));
    if summary.topics.len() > MANY_TOPICS {
        let title = format!("{name} has {}", counted(summary.topics.len() as u64, "topic"));
        let reason =
            "Each costs memory. If a producer creates them by mistake, set autoCreateTopicMax.";
        notices.push(Notice::new(Severity::Warning, title, reason));
    }
    if summary.truncated {
        let title = format!("{name} has too many topics or groups for one sample");
        notices.push(Notice::new(
            Severity::Warning,
            title,
            "The totals omit those that come last in alphabetical order.",
        ));
    }
}

/// `rows` has one entry per broker.
fn check_subscription(
    group: &str,
    topic: &str,
    rows: &[&SubscriptionSummary],
    reasons: &[ReasonCount],
    notices: &mut Vec<Notice>,
) {
    let sum = |count: fn(&SubscriptionSummary) -> u64| {
        Some(rows.iter().map(|row| count(row)).sum()).filter(|sum: &u64| *sum > 0)
    };
    let messages = |count| format!("{} of {topic}", counted(count, "message"));
    let jobs = |count| counted(count, "job");
    let notice = |severity, remedy, title: &str, reason: String| Notice {
        group: Some(group.to_owned()),
        topic: Some(topic.to_owned()),
        remedy,
        ..Notice::new(severity, format!("{group} {title}"), reason)
    };
    for waiting in reasons {
        if let Some(title) = waiting.reason.alarm() {
            let remedy = if waiting.reason.needs_worker() { Remedy::Group } else { Remedy::Leases };
            let reason = format!("In {topic}, {}", count_text(waiting, group));
            let notice = notice(Severity::Critical, remedy, title, reason);
            let title = waiting.reason.queue_alarm().unwrap_or(title);
            notices.push(notice.or_in_queue(title, queue_count_text(waiting, group)));
        }
    }
    if let Some(count) = sum(|row| row.failing) {
        let reason = format!("{} reached a third attempt without an ack.", messages(count));
        let notice = notice(Severity::Warning, Remedy::FailingLeases, "keeps failing", reason);
        let reason = format!("{} reached a third attempt.", jobs(count));
        notices.push(notice.or_in_queue("keeps failing", reason));
    }
    if let Some(count) = sum(|row| row.ending_soon) {
        let reason = format!("{} used 90 % of the lease time without a renewal.", messages(count));
        let notice =
            notice(Severity::Warning, Remedy::Leases, "has leases that expire soon", reason);
        let reason =
            format!("{} will soon go to another worker, for lack of a heartbeat.", jobs(count));
        notices.push(notice.or_in_queue("has jobs without a heartbeat", reason));
    }
    if sum(|row| row.counts.differing_filters.len() as u64).is_some() {
        let reason = format!("A message of {topic} that one member skips is skipped for all.");
        let title = "has members with different filters";
        notices.push(notice(Severity::Warning, Remedy::Group, title, reason));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_topic_that_refuses_sends_is_critical() {
        let (broker_name, refusing_topics) = ("a".to_owned(), vec!["jobs".to_owned()]);
        let mut notices = Vec::new();
        let space_holders = vec![("jobs".into(), "g".into(), "delete the group g".into())];
        let summary = Summary { broker_name, refusing_topics, space_holders, ..Summary::default() };
        check_broker(&summary, &mut notices);
        let [notice] = &notices[..] else { panic!("{notices:?}") };
        assert_eq!(notice.title, "jobs refuses sends on a");
        assert_eq!(notice.reason, "The broker lacks space; delete the group g");
        assert_eq!((notice.severity, notice.topic.as_deref()), (Severity::Critical, Some("jobs")));
    }
}
