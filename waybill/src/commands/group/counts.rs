//! A group's message counts, for `waybill group describe`.

use std::collections::BTreeMap;

use serde::Serialize;
use waybill_admin::groups;
use waybill_ops::config::nearest;
use waybill_protocol::blocked::{Backlog, Blocked, Waiting};
use waybill_protocol::remoting::SubscriptionGroupConfig;
use waybill_protocol::remoting::admin::{GroupCounts, TopicCounts};

use crate::broker::Broker;
use crate::failure::Failure;
use crate::monitor::{count_text, failing_text, missing_text, nearest_text, span};
use crate::output;

/// The part of a group's counts that is printed.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Counts {
    dead_letters: u64,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    differing_topics: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    bypassed: Vec<String>,
    topics: Vec<TopicCounts>,
    /// The jobs that are not running, by topic.
    waiting: BTreeMap<String, Waiting>,
    /// The topics that members wait on although they do not exist, each with the nearest name.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    missing_topics: BTreeMap<String, Option<String>>,
    /// The workers that keep failing, each with its number of failed jobs in a row.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    failing_workers: BTreeMap<String, u32>,
    /// One for each broker.
    #[serde(skip)]
    backlogs: Vec<Backlog>,
}

impl Counts {
    /// Adds the counts of another broker.
    pub(super) fn plus(mut self, other: Self) -> Self {
        self.dead_letters += other.dead_letters;
        unite(&mut self.differing_topics, other.differing_topics);
        unite(&mut self.bypassed, other.bypassed);
        self.backlogs.extend(other.backlogs);
        let all = Backlog::over_brokers(&self.backlogs);
        (self.waiting, self.failing_workers) = (all.topics, all.failing);
        for (topic, nearest) in other.missing_topics {
            let known = self.missing_topics.entry(topic).or_default();
            *known = known.take().or(nearest);
        }
        self.missing_topics.retain(|topic, _| !self.waiting.contains_key(topic));
        for more in other.topics {
            let Some(sum) = self.topics.iter_mut().find(|it| it.topic == more.topic) else {
                self.topics.push(more);
                continue;
            };
            sum.lag += more.lag;
            sum.ready += more.ready;
            sum.in_flight += more.in_flight;
            sum.waiting_retry += more.waiting_retry;
            sum.blocked += more.blocked;
            sum.limited += more.limited;
            sum.delayed += more.delayed;
            sum.oldest_ms = sum.oldest_ms.max(more.oldest_ms);
            unite(&mut sum.differing_filters, more.differing_filters);
        }
        self
    }

    pub(super) fn text(&self, group: &str) -> String {
        let rows = self.topics.iter().map(|counts| {
            let numbers = [
                counts.lag,
                counts.ready,
                counts.in_flight,
                counts.waiting_retry,
                counts.blocked,
                counts.delayed,
            ];
            let [lag, ready, in_flight, waiting, blocked, delayed] =
                numbers.map(|number| number.to_string());
            let oldest =
                if counts.lag == 0 { "-".into() } else { span(counts.oldest_ms.cast_signed()) };
            [counts.topic.clone(), lag, ready, in_flight, waiting, blocked, delayed, oldest]
        });
        let heading =
            ["TOPIC", "LAG", "READY", "IN FLIGHT", "WAITING RETRY", "BLOCKED", "DELAYED", "OLDEST"];
        let topics = match self.topics.is_empty() {
            true => "the group reads no topic yet\n".to_owned(),
            false => output::table(heading, rows),
        };
        let differing =
            self.topics.iter().filter(|counts| !counts.differing_filters.is_empty()).map(
                |counts| {
                    let filters = counts.differing_filters.join(", ");
                    format!("\nmembers use different filters on {}: {filters}\n", counts.topic)
                },
            );
        let lists = match self.differing_topics.as_slice() {
            [] => String::new(),
            lists => format!(
                "\nmembers subscribe to different topics, so some topics get fewer consumers: {}\n",
                lists.join(" / ")
            ),
        };
        let mut reasons = String::new();
        for (topic, waiting) in &self.waiting {
            for jobs in waiting.reasons() {
                reasons += &format!("\nin {topic}, {}\n", count_text(jobs, group));
            }
        }
        let in_flight: u64 = self.topics.iter().map(|counts| counts.in_flight).sum();
        let mut all = self.waiting.values().flat_map(|waiting| waiting.reasons());
        if all.any(|it| matches!(it.reason, Blocked::Slots { busy } if u64::from(busy) > in_flight))
        {
            reasons += "\nmore slots are busy than jobs run: a cancelled or timed-out job keeps \
                        its slot until it stops. If this lasts, restart the workers whose JOBS are \
                        below their SLOTS.\n";
        }
        for (client, jobs) in &self.failing_workers {
            reasons += &format!("\n{}\n", failing_text(client, *jobs));
        }
        for (topic, nearest) in &self.missing_topics {
            let advice = missing_text(topic) + &nearest_text(nearest.as_deref());
            reasons += &format!("\na member waits on a topic that does not exist. {advice}\n");
        }
        let bypassed = self.bypassed.iter();
        let bypassed =
            bypassed.map(|key| format!("\n{key} has no effect on consumers that pull\n"));
        let notes = differing.chain(bypassed).collect::<String>();
        format!("dead letters: {}\n\n{topics}{reasons}{notes}{lists}", self.dead_letters)
    }
}

fn unite(all: &mut Vec<String>, more: Vec<String>) {
    all.extend(more);
    all.sort();
    all.dedup();
}

impl Broker {
    /// Returns a group's message counts, or `None` if the broker does not support counting.
    pub(super) async fn counts(
        &self,
        group: &SubscriptionGroupConfig,
    ) -> Result<Option<Counts>, Failure> {
        let request = groups::counts(Some(&group.group_name), None).if_supported();
        let (answer, mut explanation) = self.ask_why(request).await?;
        let Some(counts) = answer.and_then(|answer| answer.groups.into_iter().next()) else {
            return Ok(None);
        };
        let GroupCounts { dead_letters, differing_topics, bypassed, topics, members, .. } = counts;
        let backlog = match explanation.groups.remove(&group.group_name) {
            Some(backlog) => backlog,
            None => Backlog::from_counts(&topics, members > 0, !group.consume_enable),
        };
        let waiting = Backlog::over_brokers(std::slice::from_ref(&backlog)).topics;
        let mut missing_topics = BTreeMap::new();
        if !backlog.missing_topics.is_empty() {
            // A user who may not list the topics gets no suggestion.
            let known = self.topics().await.unwrap_or_default();
            for topic in &backlog.missing_topics {
                let names = known.iter().map(|config| config.topic_name.as_str());
                missing_topics.insert(topic.clone(), nearest(topic, names).map(str::to_owned));
            }
        }
        Ok(Some(Counts {
            dead_letters,
            differing_topics,
            bypassed,
            topics,
            waiting,
            missing_topics,
            failing_workers: backlog.failing.clone(),
            backlogs: vec![backlog],
        }))
    }
}
