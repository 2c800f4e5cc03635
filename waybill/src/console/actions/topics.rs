//! Plans that create, change or delete a topic.

use waybill_admin::offsets;
use waybill_ops::clock;
use waybill_protocol::remoting::TopicConfig;
use waybill_protocol::remoting::inspect::{Change, TopicDetail, TopicQuery};

use super::step::{CommandLine, Operation, Step};
use super::{Plan, count};
use crate::broker::Broker;
use crate::commands::topic::{Command, settings};
use crate::console::access::Right;
use crate::console::pages::topic::{fetch, retention_hours, stored};
use crate::console::problem::Problem;
use crate::console::visit::{Visit, link};
use crate::monitor::counted;

/// The fields of the form, which are named after the command's options.
const FIELDS: [&str; 9] = [
    "type",
    "queues",
    "read-queues",
    "write-queues",
    "permission",
    "retention",
    "unfinished",
    "unique",
    "default-priority",
];

fn begin(visit: &Visit, verb: &str) -> Result<(Plan, String), Problem> {
    let name: String = visit.required("topic")?;
    let mut plan = Plan {
        title: format!("{verb} topic {name}"),
        back: "/topics".to_owned(),
        ..Plan::default()
    };
    plan.require(visit, Right::administer())?;
    Ok((plan, name))
}

fn arguments(visit: &Visit, command: &str, name: &str) -> CommandLine {
    FIELDS.iter().fold(CommandLine::new(command).operand(name), |arguments, field| {
        arguments.option(field, visit.get(field))
    })
}

fn wanted(step: &Step, existing: Option<&TopicConfig>) -> TopicConfig {
    match &step.operation {
        Operation::Topic(Command::Create(args)) => args.wanted(existing),
        _other => TopicConfig::default(),
    }
}

pub(super) async fn create(visit: &Visit) -> Result<Plan, Problem> {
    let (mut plan, name) = begin(visit, "Create")?;
    let existing = visit.ask(&TopicQuery { topic: name.clone() }).await?;
    for broker in &visit.brokers() {
        if existing.iter().all(|(owner, _)| owner.address != broker.address) {
            let step = arguments(visit, "topic create", &name).for_broker(visit, broker)?;
            let config = wanted(&step, None);
            plan.effects.push(format!("On {}: {}.", broker.address, settings(&config)));
            plan.steps.push(step.making(Change::Topic(config)));
        }
    }
    if plan.steps.is_empty() {
        return Err(Problem::invalid(format!(
            "The topic {name} exists already. Change it on its page."
        )));
    }
    Ok(plan)
}

pub(super) async fn change(visit: &Visit) -> Result<Plan, Problem> {
    let (mut plan, name) = begin(visit, "Change")?;
    plan.back = link("/topic", &[("topic", &name)]);
    for (broker, detail) in fetch(visit, &name).await? {
        let step = arguments(visit, "topic create --update", &name).for_broker(visit, &broker)?;
        let (old, new) = (&detail.config, wanted(&step, Some(&detail.config)));
        if settings(old) == settings(&new) {
            continue;
        }
        plan.steps.push(step.making(Change::Topic(new.clone())));
        plan.effects.push(format!(
            "On {}: {} (was {}).",
            broker.address,
            settings(&new),
            settings(old)
        ));
        if new.write_queue_nums != old.write_queue_nums {
            plan.effects.push(
                "New messages of a message group may go to another queue and overtake older ones."
                    .to_owned(),
            );
        }
        if new.read_queue_nums < old.read_queue_nums {
            let hidden =
                counted(stored(&detail, new.read_queue_nums.unsigned_abs() as usize), "message");
            plan.destructive = true;
            plan.effects.push(format!("{hidden} in the removed queues will be unreadable."));
        }
        let hours = retention_hours(&new, &detail);
        let is_stricter = hours < retention_hours(old, &detail) || old.keeps_unfinished();
        if is_stricter && !new.keeps_unfinished() {
            let dropped = counted(older_than(&broker, &detail, hours).await?, "message");
            plan.destructive = true;
            plan.effects
                .push(format!("{dropped} older than {hours}h will be dropped, finished or not."));
        }
    }
    Ok(plan)
}

async fn older_than(broker: &Broker, detail: &TopicDetail, hours: i64) -> Result<u64, Problem> {
    let mut count = 0;
    for &(queue, min, ..) in &detail.queues {
        let oldest_ms = clock::now_ms() - hours * 3_600_000;
        let search = offsets::at_time(&detail.config.topic_name, queue.cast_signed(), oldest_ms);
        let first_kept = broker.ask(search).await?;
        count += first_kept.unsigned_abs().saturating_sub(min);
    }
    Ok(count)
}

pub(super) async fn delete(visit: &Visit) -> Result<Plan, Problem> {
    let (mut plan, name) = begin(visit, "Delete")?;
    let parts = fetch(visit, &name).await?;
    for (broker, _) in &parts {
        plan.steps.push(CommandLine::new("topic delete").operand(&name).for_broker(visit, broker)?);
    }
    let counts = count(visit, None, Some(&name)).await?;
    let sum = |count: fn(&TopicDetail) -> u64, noun| {
        counted(parts.iter().map(|(_, detail)| count(detail)).sum(), noun)
    };
    plan.effects.push(format!(
        "{}, {} and {} will be deleted. This cannot be undone.",
        sum(|detail| stored(detail, 0), "stored message"),
        sum(|detail| detail.delayed, "delayed message"),
        sum(|detail| detail.half, "half message"),
    ));
    let readers =
        counts.iter().flat_map(|(_, counts)| &counts.groups).flat_map(|group| &group.topics);
    let (lag, leases) =
        readers.fold((0, 0), |(lag, leases), counts| (lag + counts.lag, leases + counts.in_flight));
    let least = if counts.iter().any(|(_, counts)| counts.truncated) { "at least " } else { "" };
    plan.effects.push(format!(
        "Its groups will lose {least}{} and {}.",
        counted(lag, "unfinished message"),
        counted(leases, "lease")
    ));
    Ok(Plan { destructive: true, ..plan })
}
