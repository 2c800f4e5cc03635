//! Asks the brokers why jobs wait, as `waybill group describe` does.

use std::sync::Arc;

use waybill_protocol::blocked::{Backlog, Explanation, Waiting};
use waybill_protocol::remoting::Command;
use waybill_protocol::remoting::codes::{own, response};

use crate::audit::ReasonSample;
use crate::broker::BrokerNode;
use crate::known_bugs::alter_reasons;
use crate::plan::TOPIC;
use crate::sim::Sim;

/// The interval between samples. Each is judged at its end, when the auditor has seen the responses
/// to the sends and pops that were being committed.
const SAMPLE_MS: i64 = 700;

/// Shows the auditor the reasons of a group until it is dropped.
pub(crate) async fn sample_reasons(
    sim: Arc<Sim>,
    brokers: Vec<Arc<BrokerNode>>,
    group: &'static str,
) {
    let mut deliverable_since = None;
    loop {
        let waiting = explain(&sim, &brokers, group).await;
        // Beside a consumer that waits, `not_receiving` is no reason.
        let unexplained = |waiting: &Waiting| waiting.deliverable + waiting.count("not_receiving");
        if waiting.as_ref().is_some_and(|waiting| unexplained(waiting) > 0) {
            deliverable_since.get_or_insert(sim.now());
        } else {
            deliverable_since = None;
        }
        sim.sleep(SAMPLE_MS).await;
        if let Some(waiting) = waiting {
            sim.audit().check_reasons(&ReasonSample { group, waiting, deliverable_since });
        }
    }
}

/// Returns `None` unless every broker answers.
pub(crate) async fn backlog(brokers: &[Arc<BrokerNode>], group: &str) -> Option<Backlog> {
    let mut query = Explanation::request(Command::request(own::COUNT_MESSAGES));
    query.ext.set("consumerGroup", group);
    let mut parts = Vec::new();
    for broker in brokers {
        let answer = broker.call_unaudited(query.clone()).await?;
        if answer.code != response::SUCCESS {
            return None;
        }
        let mut explanation = Explanation::of(&answer).unwrap_or_default();
        parts.push(explanation.groups.remove(group).unwrap_or_default());
    }
    Some(Backlog::over_brokers(&parts))
}

async fn explain(sim: &Sim, brokers: &[Arc<BrokerNode>], group: &str) -> Option<Waiting> {
    let waiting = backlog(brokers, group).await?.topics.remove(TOPIC).unwrap_or_default();
    let waiting = alter_reasons(sim.bug, waiting);
    if waiting.total() > 0 {
        let reasons: Vec<_> = waiting
            .reasons()
            .iter()
            .map(|it| format!("{}={}", it.reason.label(), it.count))
            .collect();
        sim.log(group, format_args!("deliverable={} {}", waiting.deliverable, reasons.join(" ")));
    }
    Some(waiting)
}
