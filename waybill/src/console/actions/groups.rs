//! The plans that pause, resume or change a group.

use std::collections::BTreeSet;

use waybill_admin::queues;
use waybill_protocol::internal::job_queue::check_managed_change;
use waybill_protocol::remoting::inspect::{Change, GroupDetail, GroupQuery};

use super::step::{CommandLine, Operation};
use super::{Plan, count};
use crate::commands::group::{self, Command};
use crate::console::access::Right;
use crate::console::pages::group::is_paused;
use crate::console::pages::group_settings::fields;
use crate::console::problem::Problem;
use crate::console::visit::{Answers, Visit, link};
use crate::monitor::counted;

async fn begin(visit: &Visit, verb: &str) -> Result<(Plan, String, Answers<GroupDetail>), Problem> {
    let name: String = visit.required("group")?;
    let back = link("/group", &[("group", &name)]);
    let mut plan = Plan { title: format!("{verb} {name}"), back, ..Plan::default() };
    if plan.require(visit, Right::manage_queue(&name)).is_err() {
        plan.require(visit, Right::administer())?;
    }
    let parts = visit.ask(&GroupQuery { group: name.clone() }).await?;
    if visit.viewer.is_administrator() || !parts.iter().all(|(_, part)| visit.viewer.manages(part))
    {
        plan.require(visit, Right::administer())?;
    }
    parts.first().ok_or_else(|| visit.missing("group", &name))?;
    Ok((plan, name, parts))
}

/// Plans `pause` or `resume` on the brokers where the group is in the other state.
pub(super) async fn pause_or_resume(visit: &Visit, action: &str) -> Result<Plan, Problem> {
    if super::queues::is_changed_at_once(visit, visit.get("group")).await? {
        return super::queues::pause_or_resume(visit, visit.get("group"), action).await;
    }
    let pauses = action == "pause";
    let (mut plan, name, parts) = begin(visit, if pauses { "Pause" } else { "Resume" }).await?;
    plan.back = visit.jobs_address(&name, "", "");
    for (broker, detail) in &parts {
        // An older broker does not tell the state.
        if detail.config.is_none() || is_paused(detail) != pauses {
            let line = CommandLine::new(&format!("group {action}")).operand(&name);
            plan.steps.push(line.for_broker(visit, broker)?);
        }
    }
    let counts = count(visit, Some(&name), None).await?;
    let topics = counts.iter().flat_map(|(_, all)| &all.groups).flat_map(|group| &group.topics);
    let (lag, leases) =
        topics.fold((0, 0), |(lag, leases), it| (lag + it.lag, leases + it.in_flight));
    let waiting = counted(lag.saturating_sub(leases), "unfinished message");
    plan.effects = match pauses {
        true => vec![
            format!("{name} will receive nothing: {waiting} and all new ones will wait."),
            format!("{} will go on, and can be acknowledged.", counted(leases, "lease")),
            "They fill the log meanwhile, unless their topic drops them.".to_owned(),
        ],
        false => vec![format!("{name} will receive messages again, {waiting} among them.")],
    };
    if pauses
        && let Some((broker, detail)) = parts.first()
        && let Some(config) = &detail.config
    {
        let warning = group::Change::pause_warning(broker, config).await;
        plan.effects.extend(warning.map(|text| format!("Warning: {text}.")));
    }
    Ok(plan)
}

/// Changes the settings that the request names. An empty value stands for the default.
pub(super) async fn change(visit: &Visit) -> Result<Plan, Problem> {
    if visit.has("queue") {
        return super::queues::change(visit).await;
    }
    let (mut plan, name, parts) = begin(visit, "Change the settings of").await?;
    let mut warnings = BTreeSet::new();
    for (broker, detail) in &parts {
        let mut line = CommandLine::new("group create --update").operand(&name);
        let mut changes = Vec::new();
        for field in fields(detail).iter().filter(|field| visit.has(field.option)) {
            let wanted =
                Some(visit.get(field.option)).filter(|text| !["", field.default].contains(text));
            if wanted != field.value.as_deref() {
                line = line.option(field.option, wanted.unwrap_or(field.default));
                let [to, was] =
                    [wanted, field.value.as_deref()].map(|it| it.unwrap_or(field.absent));
                changes.push(format!("On {}, {}: {to} (was {was}).", broker.address, field.label));
            }
        }
        if changes.is_empty() {
            continue;
        }
        let step = line.for_broker(visit, broker)?;
        let change = match (&step.operation, &detail.config) {
            (Operation::Group(Command::Create(args)), Some(config)) => {
                let wanted = group::Change::Create(args).wanted(Some(config));
                if !visit.viewer.is_administrator() {
                    let ceilings = broker.ask(queues::find(&name)).await?.ceilings;
                    check_managed_change(config, &wanted, &ceilings).map_err(Problem::forbidden)?;
                }
                warnings.extend(group::Change::Create(args).warnings(&wanted));
                Change::Group(Box::new(wanted))
            }
            _older => Change::State,
        };
        plan.steps.push(step.making(change));
        plan.effects.extend(changes);
    }
    plan.effects.extend(warnings.into_iter().map(|warning| format!("Warning: {warning}.")));
    plan.effects.push("Consumers keep the messages that they have.".to_owned());
    Ok(plan)
}
