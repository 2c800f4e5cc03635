//! The brokers' summaries for `waybill top`, reduced to what the caller may see.

use std::collections::{BTreeMap, BTreeSet};

use futures::future::join_all;
use waybill_admin::jobs::Brokers as _;
use waybill_admin::{Error, views};
use waybill_protocol::blocked::Explanation;
use waybill_protocol::internal::job_queue::{JOB_QUEUES, queue_of};
use waybill_protocol::names::RETRY_PREFIX;
use waybill_protocol::remoting::Command;
use waybill_protocol::remoting::codes::response;
use waybill_protocol::remoting::inspect::{COST_MICROS, Summary, SummaryQuery};

use super::{Caller, Messaging, Problem};
use crate::access::Operation;

/// One broker's figures.
pub(crate) struct Figures {
    pub(crate) summary: Summary,
    pub(crate) explanation: Explanation,
    /// The ext fields of its response.
    pub(crate) fields: BTreeMap<String, String>,
}

/// The result of asking one broker.
pub(crate) struct BrokerFigures {
    pub(crate) address: String,
    pub(crate) figures: Result<Figures, String>,
}

impl Messaging {
    /// Returns each broker's figures about the names that begin with `prefix`.
    pub(crate) async fn overview(
        &self,
        caller: &Caller,
        prefix: &str,
    ) -> Result<Vec<BrokerFigures>, Problem> {
        let _permit = caller.admit_call()?;
        let brokers = self.messages.all_brokers("").await?;
        let names = brokers.names();
        let request = Explanation::request(views::view(&SummaryQuery {}));
        let mut calls = Vec::new();
        for name in &names {
            calls.push(brokers.call(name, request.clone()));
        }
        let answers = join_all(calls).await;
        let mut all = Vec::new();
        for (name, answer) in names.iter().zip(answers) {
            let mut figures = answer.and_then(|answer| read(&answer));
            if let Ok(figures) = &mut figures {
                self.keep_visible_names(caller, prefix, figures);
                if !self.permits(caller, Operation::Monitor, "", "") {
                    hide_broker(figures);
                }
            }
            let address = brokers.address(name).unwrap_or(name).to_owned();
            all.push(BrokerFigures { address, figures });
        }
        Ok(all)
    }

    /// Keeps what `group describe` and `topic describe` show to the same user.
    fn keep_visible_names(&self, caller: &Caller, prefix: &str, figures: &mut Figures) {
        let Figures { summary, explanation, fields } = figures;
        let sees_topic = |topic: &str| {
            queue_of(topic).starts_with(prefix)
                && self.permits(caller, Operation::SeeTopic, "", topic)
        };
        let reads = |group: &str, topic: &str| {
            topic.starts_with(RETRY_PREFIX)
                || self.permits(caller, Operation::ReadJobs, group, topic)
        };
        summary.groups.retain(|group| {
            group.group.starts_with(prefix)
                && self.permits(caller, Operation::SeeGroup, &group.group, "")
                && group.topics.iter().all(|row| reads(&group.group, &row.counts.topic))
        });
        let groups = BTreeSet::from_iter(summary.groups.iter().map(|group| group.group.clone()));
        summary.topics.retain(|(topic, ..)| sees_topic(topic));
        summary.refusing_topics.retain(|topic| sees_topic(topic));
        summary.space_holders.retain(|(topic, group, _)| {
            sees_topic(topic) && (group.is_empty() || groups.contains(group))
        });
        summary.bounded_topics.retain(|topic| sees_topic(topic));
        summary.shared_client_ids.retain(|(group, _)| groups.contains(group));
        explanation.groups.retain(|group, _| groups.contains(group));
        explanation.unread.retain(|unread| sees_topic(&unread.topic));
        explanation.losses.retain(|loss| groups.contains(&loss.group) && sees_topic(&loss.topic));
        if let Some(queues) = fields.get_mut(JOB_QUEUES) {
            let visible = queues.split_whitespace().filter(|queue| sees_topic(queue));
            *queues = Vec::from_iter(visible).join(" ");
        }
    }
}

fn read(answer: &Command) -> Result<Figures, String> {
    if answer.code != response::SUCCESS {
        return Err(Error::refusal(answer).to_string());
    }
    Ok(Figures {
        summary: answer.json().map_err(|error| error.to_string())?,
        explanation: Explanation::of(answer).unwrap_or_default(),
        fields: answer
            .ext
            .iter()
            .map(|(name, value)| (name.to_owned(), value.to_owned()))
            .collect(),
    })
}

/// Keeps only the parts that are named here, so that a later field is hidden until it is added.
fn hide_broker(Figures { summary, explanation, fields }: &mut Figures) {
    let all = std::mem::take(summary);
    *summary = Summary {
        broker_name: all.broker_name,
        instance: all.instance,
        refusing_topics: all.refusing_topics,
        space_holders: all.space_holders,
        bounded_topics: all.bounded_topics,
        shared_client_ids: all.shared_client_ids,
        topics: all.topics,
        groups: all.groups,
        truncated: all.truncated,
        ..Summary::default()
    };
    let all = std::mem::take(explanation);
    explanation.groups = all.groups;
    explanation.unread = all.unread;
    explanation.losses = all.losses;
    fields.retain(|name, _| [JOB_QUEUES, COST_MICROS].contains(&name.as_str()));
}
