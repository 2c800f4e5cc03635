//! Merges the summaries of all brokers into figures. Pure.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use serde::Serialize;
use waybill_protocol::blocked::Backlog;
use waybill_protocol::names::DLQ_PREFIX;

use super::attention::{self, Notice};
use super::figures::{Figures, Metric, Subject};
use super::members::Members;
use super::queue_commands::in_queue_commands;
use super::reading::{Reading, Sample, backlogs};

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct BrokerStatus {
    pub(crate) address: String,
    pub(crate) name: Option<String>,
    pub(crate) disk_percent: Option<u64>,
    pub(crate) error: Option<String>,
}

/// The state of all brokers at one time.
#[derive(Debug, Default)]
pub(crate) struct Snapshot {
    /// Unix milliseconds.
    pub(crate) at: i64,
    pub(crate) brokers: Vec<BrokerStatus>,
    /// Whether every broker that answered also answered the time before.
    pub(super) has_rates: bool,
    /// Whether a broker omitted topics or groups.
    truncated: bool,
    pub(super) figures: BTreeMap<Subject, Figures>,
    pub(crate) members: HashMap<String, usize>,
    /// The members of the groups that have leases.
    pub(crate) busy_groups: BTreeMap<String, Members>,
    /// The waiting jobs of each group.
    pub(crate) backlogs: BTreeMap<String, Backlog>,
    /// The most severe notice comes first.
    pub(crate) notices: Vec<Notice>,
    /// Topics with messages or readers, by falling lag and rate.
    pub(crate) topics: Vec<String>,
    /// Groups, by falling lag and rate.
    pub(crate) groups: Vec<String>,
    pub(crate) job_queues: BTreeSet<String>,
}

impl Snapshot {
    pub(super) fn new(at: i64, readings: &[Reading], previous: &[Reading]) -> Self {
        let mut snapshot = Self { at, has_rates: true, ..Self::default() };
        for reading in readings {
            let summary = reading.sample.as_ref().ok().map(|sample| &sample.summary);
            snapshot.brokers.push(BrokerStatus {
                address: reading.address.clone(),
                name: summary.map(|summary| summary.broker_name.clone()),
                disk_percent: summary.and_then(|summary| summary.disk_percent),
                error: reading.sample.as_ref().err().cloned(),
            });
            if let Ok(sample) = &reading.sample {
                let before = previous.iter().find(|before| before.address == reading.address);
                let before = before.and_then(|before| before.sample.as_ref().ok());
                snapshot.has_rates &= before.is_some();
                snapshot.truncated |= sample.summary.truncated;
                snapshot.job_queues.extend(sample.job_queues.iter().cloned());
                snapshot.add_broker(sample, before.unwrap_or(sample));
            }
        }
        snapshot.backlogs = backlogs(readings);
        snapshot.notices = attention::notices(readings, &snapshot.backlogs, &snapshot.busy_groups);
        for notice in &mut snapshot.notices {
            if notice.group.as_ref().is_some_and(|group| snapshot.job_queues.contains(group)) {
                notice.title = notice.title.replace(" members", " workers");
            }
        }
        snapshot.notices.extend(super::neglect::notices(readings, &snapshot.backlogs));
        for notice in &mut snapshot.notices {
            // The group of a job queue may also read other topics.
            let is_of_queue = notice.group.as_ref().is_some_and(|group| {
                snapshot.job_queues.contains(group)
                    && notice.topic.as_ref().is_none_or(|topic| topic == group)
            });
            if is_of_queue {
                notice.reason = in_queue_commands(std::mem::take(&mut notice.reason));
            } else {
                notice.queue_texts = None;
            }
        }
        snapshot.notices.sort_by_key(|notice| notice.severity);
        snapshot.rank();
        snapshot
    }

    fn add_broker(&mut self, now: &Sample, before: &Sample) {
        let seconds = now.at.saturating_sub(before.at).as_secs_f64().max(0.001);
        // A counter that fell was restarted, with its broker or its topic.
        let rate = |now: u64, before: Option<&u64>| {
            now.saturating_sub(before.copied().unwrap_or(0)) as f64 / seconds
        };
        let queued: HashMap<_, _> =
            before.summary.topics.iter().map(|(name, queued, _)| (name, *queued)).collect();
        let mut delivered = HashMap::new();
        for group in &before.summary.groups {
            delivered.extend(
                group.topics.iter().map(|row| ((&group.group, &row.counts.topic), row.delivered)),
            );
        }
        let mut arrivals = HashMap::new();
        for (name, count, delayed) in &now.summary.topics {
            let values =
                [(Metric::In, rate(*count, queued.get(name))), (Metric::Delayed, *delayed as f64)];
            self.add(Subject::All, &values);
            self.add(Subject::Topic(name.clone()), &values);
            arrivals.insert(name, values);
        }
        for summary in &now.summary.groups {
            let group = &summary.group;
            // The same clients poll every broker.
            let members = self.members.entry(group.clone()).or_default();
            *members = summary.members.max(*members);
            if let Some(detail) = &summary.detail {
                self.busy_groups.entry(group.clone()).or_default().add(detail);
            }
            for subject in [Subject::All, Subject::Group(group.clone())] {
                self.add(subject, &[(Metric::DeadLetters, summary.dead_letters as f64)]);
            }
            for row in &summary.topics {
                let (counts, topic) = (&row.counts, &row.counts.topic);
                let values = [
                    (Metric::Out, rate(row.delivered, delivered.get(&(group, topic)))),
                    (Metric::Lag, counts.lag as f64),
                    (Metric::Ready, counts.ready as f64),
                    (Metric::InFlight, counts.in_flight as f64),
                    (
                        Metric::Waiting,
                        (counts.ready + counts.waiting_retry + counts.blocked + counts.limited)
                            as f64,
                    ),
                ];
                self.add(Subject::All, &values);
                self.add(Subject::Topic(topic.clone()), &values);
                let values: Vec<_> = values
                    .iter()
                    .chain(arrivals.get(topic).into_iter().flatten())
                    .copied()
                    .collect();
                self.add(Subject::Group(group.clone()), &values);
                self.add(Subject::Subscription(group.clone(), topic.clone()), &values);
                for &(queue, lag) in &row.queue_lags {
                    let broker = now.summary.broker_name.clone();
                    let subject = Subject::Queue {
                        group: group.clone(),
                        topic: topic.clone(),
                        broker,
                        queue,
                    };
                    self.add(subject, &[(Metric::Lag, lag as f64)]);
                }
            }
        }
    }

    fn add(&mut self, subject: Subject, values: &[(Metric, f64)]) {
        let figures = self.figures.entry(subject).or_default();
        values.iter().for_each(|&(metric, value)| figures[metric] += value);
    }

    fn rank(&mut self) {
        let mut ranked: Vec<_> = self.figures.iter().collect();
        // By order of magnitude, so that rows do not change places with every sample.
        let magnitude = |value: f64| (value.ceil() as u64).checked_ilog10();
        ranked.sort_by_cached_key(|(_, figures)| {
            std::cmp::Reverse([Metric::Lag, Metric::In].map(|metric| magnitude(figures[metric])))
        });
        for (subject, _) in ranked {
            match subject {
                Subject::Topic(name) if !name.starts_with(DLQ_PREFIX) => {
                    self.topics.push(name.clone())
                }
                Subject::Group(name) => self.groups.push(name.clone()),
                _other => {}
            }
        }
    }

    /// Returns `None` before the first sample, and for a broker's second address.
    pub(crate) fn broker(&self, address: &str) -> Option<&BrokerStatus> {
        self.brokers.iter().find(|broker| broker.address == address)
    }

    /// Whether at least one broker answered.
    pub(crate) fn has_answers(&self) -> bool {
        self.brokers.iter().any(|broker| broker.error.is_none())
    }

    /// Whether every broker answered.
    pub(crate) fn is_complete(&self) -> bool {
        self.has_answers() && self.brokers.iter().all(|broker| broker.error.is_none())
    }

    /// Returns a current value, or `None` if it is unknown.
    pub(crate) fn value(&self, subject: &Subject, metric: Metric) -> Option<f64> {
        if metric.is_rate() && !self.has_rates {
            return None;
        }
        let value = self.figures.get(subject).map(|figures| figures[metric]);
        value.or((self.is_complete() && !self.truncated).then_some(0.0))
    }

    /// Returns every (group, topic) in which the group reads the topic.
    pub(crate) fn subscriptions(&self) -> impl Iterator<Item = (&String, &String)> {
        let first = Subject::Subscription(String::new(), String::new());
        self.figures.range(first..).map_while(|(subject, _)| match subject {
            Subject::Subscription(group, topic) => Some((group, topic)),
            _other => None,
        })
    }
}
