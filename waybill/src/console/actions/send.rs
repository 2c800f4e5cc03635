//! The plan that sends a message.
//!
//! `waybill message send` goes through a sidecar. The console knows only brokers, so it applies a
//! sidecar's rules itself.

use std::sync::Arc;

use waybill_admin::messages;
use waybill_ops::clock;
use waybill_protocol::deduplication::Deduplication;
use waybill_protocol::message::properties;
use waybill_protocol::remoting::inspect::{Change, TopicDetail};
use waybill_protocol::topic::perm;
use waybill_sidecar::messaging::direct;

use super::Plan;
use super::step::{CommandLine, Operation};
use crate::broker::Broker;
use crate::commands::message::{Command, SendArgs, client};
use crate::console::access::Right;
use crate::console::pages::topic::fetch;
use crate::console::problem::Problem;
use crate::console::visit::{Answers, Visit, link};
use crate::failure::Failure;
use crate::monitor::counted;

pub(super) async fn plan(visit: &Visit) -> Result<Plan, Problem> {
    let topic: String = visit.required("topic")?;
    let back = match visit.viewer.reads_topic(&topic) && visit.get("delay").is_empty() {
        true => link("/messages", &[("topic", &topic)]),
        false => link("/topic", &[("topic", &topic)]),
    };
    let mut plan = Plan { title: "Send 1 message".to_owned(), back, ..Plan::default() };
    plan.require(visit, Right::send(&topic))?;
    if topic.starts_with('%') {
        return Err(Problem::invalid("Only the broker fills retry and dead-letter topics."));
    }
    let parts = fetch(visit, &topic).await?;
    let (broker, detail, queue) = choose_queue(visit, &parts)?;
    let mut step = arguments(visit, &topic)?.parse(broker)?;
    let Operation::Message(Command::Client(client::Command::Send(args))) = &step.operation else {
        return Err(Problem::invalid("There is no such action."));
    };
    let attributes = Some(&detail.config.attributes);
    let message = direct::outgoing(args.single().into(), attributes).map_err(Problem::invalid)?;
    let when = match visit.get("delay") {
        "" => "at once".to_owned(),
        delay => format!("after {delay}"),
    };
    let (body_bytes, readers) = (message.body.len(), counted(detail.groups.len() as u64, "group"));
    let size = counted(body_bytes as u64, "byte");
    plan.effects = vec![
        format!("1 message of {size} will enter {topic} on {} {when}.", broker.address),
        format!("{readers} will receive it, subject to filters."),
    ];
    if Deduplication::of(&detail.config.attributes).is_some() {
        plan.effects
            .push("The broker drops the message if it is a duplicate of a recent one.".to_owned());
    }
    step.queue = queue;
    plan.steps.push(step.making(Change::Send {
        topic,
        properties: message.properties,
        body_bytes,
    }));
    Ok(plan)
}

fn arguments(visit: &Visit, topic: &str) -> Result<CommandLine, Problem> {
    // Browsers send every line break as CR LF.
    let body = visit.untrimmed("body").replace("\r\n", "\n");
    if body.is_empty() {
        return Err(Problem::invalid("The body is empty."));
    }
    let mut line = CommandLine::new("message send").option("topic", topic);
    for name in ["tag", "message-group", "delay", "priority"] {
        line = line.option(name, visit.get(name));
    }
    line = visit.get("keys").split_whitespace().fold(line, |line, key| line.option("key", key));
    let properties = visit.get("properties").lines().map(str::trim);
    line = properties.fold(line, |line, property| line.option("property", property));
    let endpoint = visit.state.endpoint.as_deref().unwrap_or_default();
    Ok(line.option("endpoint", endpoint).option("body", body))
}

/// Picks a write queue as a sidecar does, so that a message group keeps its order.
fn choose_queue<'a>(
    visit: &Visit,
    parts: &'a Answers<TopicDetail>,
) -> Result<(&'a Arc<Broker>, &'a TopicDetail, i32), Problem> {
    let name = |broker: &Broker| visit.snapshot.broker(&broker.address)?.name.clone();
    let mut writable: Vec<_> =
        parts.iter().filter(|(_, detail)| detail.config.perm & perm::WRITE != 0).collect();
    writable.sort_by_cached_key(|(broker, _)| name(broker));
    let mut queues = Vec::new();
    for (broker, detail) in writable {
        queues.extend((0..detail.config.write_queue_nums).map(|queue| (broker, detail, queue)));
    }
    let index = match visit.get("message-group") {
        "" => rand::random_range(0..queues.len().max(1)),
        _ if !visit.gaps.lock().is_empty() => {
            return Err(Problem::unavailable(
                "All brokers must respond before a message with a message group can be sent.",
            ));
        }
        group => direct::queue_index(group, queues.len()),
    };
    queues.get(index).copied().ok_or_else(|| Problem::invalid("The topic has no writable queue."))
}

/// Sends the message to a queue of the broker, and returns the report.
pub(super) async fn run(args: &SendArgs, broker: &Broker, queue: i32) -> Result<String, Failure> {
    let message = args.single();
    let topic = message.topic.clone().unwrap_or_default().name;
    let message = direct::outgoing(message.into(), None).map_err(Failure::failed)?;
    let id = properties::get(&message.properties, properties::UNIQ_KEY).unwrap_or_default();
    let report = format!("sent {id} to {topic}");
    let body = message.body.to_vec();
    let send = messages::send(&topic, queue, clock::now_ms(), message.properties, body);
    if broker.ask(send).await? {
        Ok(report)
    } else {
        Ok(format!("not stored: it is a repeat within the deduplication window of {topic}"))
    }
}
