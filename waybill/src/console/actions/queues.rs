//! The plans that pause, resume or change a job queue, as `waybill queue` does on a whole cluster.

use waybill_admin::queues;
use waybill_protocol::internal::job_queue::{
    FIELDS, Field, Kind, Parts, Settings, check_managed_change, held_tenants, is_queue_group,
};
use waybill_protocol::remoting::SubscriptionGroupConfig;
use waybill_protocol::remoting::inspect::{Change, GroupDetail, GroupQuery};

use super::Plan;
use super::step::{CommandLine, Operation};
use crate::commands::lease::table::printable;
use crate::console::access::Right;
use crate::console::job_source::JobSource;
use crate::console::problem::Problem;
use crate::console::visit::{Answers, Visit, decode, link};
use crate::monitor::counted;

/// The value of an option that resets its setting.
const DEFAULT: &str = "default";

/// Returns the settings that can change after a queue's creation, with their values as typed.
pub(in crate::console) fn editable_settings(
    group: &SubscriptionGroupConfig,
) -> Vec<(&'static Field, String)> {
    let values = Settings::of(group).to_map();
    let mut settings = Vec::new();
    for field in FIELDS.iter().filter(|field| field.kind != Kind::Switch) {
        let value = values.get(field.name).map(|value| field.typed(value));
        settings.push((field, value.unwrap_or_default()));
    }
    settings
}

/// Returns the group of a job queue at each broker that has it.
fn configs(parts: &Answers<GroupDetail>) -> Vec<&SubscriptionGroupConfig> {
    let configs = parts.iter().filter_map(|(_, detail)| detail.config.as_ref());
    configs.filter(|config| is_queue_group(&config.attributes)).collect()
}

/// Returns whether a group is a job queue that one command can change at all brokers.
///
/// Older brokers pass nothing on. While one of them is away, a pause reaches the others one by one.
pub(super) async fn is_changed_at_once(visit: &Visit, group: &str) -> Result<bool, Problem> {
    if group.is_empty() || !visit.viewer.manages_queue(group) {
        return Ok(false);
    }
    let parts = visit.ask(&GroupQuery { group: group.to_owned() }).await?;
    if configs(&parts).is_empty() {
        return Ok(false);
    }
    let queue = find(visit, group).await?;
    Ok(visit.gaps.lock().is_empty() || queue.pass_settings_on() || queue.home().is_some())
}

async fn find(visit: &Visit, name: &str) -> Result<Parts, Problem> {
    let request = queues::find(name).command();
    let answers: Answers<Parts> = decode(visit.call_all(&|_| request.clone()).await?)?;
    Ok(Parts::join(&Vec::from_iter(answers.into_iter().map(|(_, parts)| parts))))
}

async fn begin(
    visit: &Visit,
    title: String,
    name: &str,
) -> Result<(Plan, Answers<GroupDetail>), Problem> {
    let back = link("/queue", &[("queue", name)]);
    let mut plan = Plan { title, back, is_for_cluster: true, ..Plan::default() };
    plan.require(visit, Right::manage_queue(name))?;
    if visit.viewer.is_administrator() {
        // The step will not be held to the limits of a manager.
        plan.require(visit, Right::administer())?;
    }
    let parts = visit.ask(&GroupQuery { group: name.to_owned() }).await?;
    if configs(&parts).is_empty() {
        return Err(visit.missing("job queue", name));
    }
    Ok((plan, parts))
}

pub(super) async fn pause_or_resume(
    visit: &Visit,
    name: &str,
    action: &str,
) -> Result<Plan, Problem> {
    let pauses = action == "pause";
    let title = format!("{} {name}", if pauses { "Pause" } else { "Resume" });
    let (mut plan, parts) = begin(visit, title, name).await?;
    if configs(&parts).iter().any(|config| config.consume_enable == pauses) {
        let line = CommandLine::new(&format!("queue {action}")).operand(name);
        plan.steps.push(line.for_cluster(visit, &parts)?);
    }
    let counts = JobSource::new(visit, name, name).counts().await.unwrap_or_default().counts;
    let waiting = counted(counts.waiting, "waiting job");
    plan.effects = if pauses {
        vec![
            format!("{name} will start no jobs: {waiting} and all new ones will wait."),
            format!("{} will go on.", counted(counts.running, "running job")),
        ]
    } else {
        vec![format!("{name} will start jobs again, {waiting} among them.")]
    };
    Ok(plan)
}

/// Plans `hold` or `unhold` for one tenant.
pub(super) async fn hold_or_release(visit: &Visit, action: &str) -> Result<Plan, Problem> {
    let name: String = visit.required("queue")?;
    let tenant = visit.untrimmed("tenant");
    // Without this option, the command would pause the whole queue.
    if tenant.is_empty() {
        return Err(Problem::invalid("The field \"tenant\" is missing."));
    }
    let holds = action == "hold";
    let shown = printable(tenant);
    let title = format!("{} {shown}", if holds { "Hold" } else { "Release" });
    let (mut plan, parts) = begin(visit, title, &name).await?;
    plan.back = link("/tenants", &[("queue", &name)]);
    let differs = |config: &&SubscriptionGroupConfig| {
        held_tenants(&config.attributes).any(|held| held == tenant) != holds
    };
    if configs(&parts).iter().any(differs) {
        let line = CommandLine::new(if holds { "queue pause" } else { "queue resume" });
        plan.steps.push(line.operand(&name).option("tenant", tenant).for_cluster(visit, &parts)?);
    }
    plan.effects.push(if holds {
        format!("{name} will start no jobs of {shown}. Its running jobs will go on.")
    } else {
        format!("{name} will start jobs of {shown} again.")
    });
    Ok(plan)
}

/// Changes the settings that the request names. An empty value stands for the default.
pub(super) async fn change(visit: &Visit) -> Result<Plan, Problem> {
    let name: String = visit.required("queue")?;
    let (mut plan, parts) = begin(visit, format!("Change the settings of {name}"), &name).await?;
    let queue = find(visit, &name).await?;
    let config = queue.group.as_ref().ok_or_else(|| visit.missing("job queue", &name))?;
    let mut line = CommandLine::new("queue update").operand(&name);
    for (field, value) in editable_settings(config) {
        let wanted = visit.get(field.option);
        if visit.has(field.option) && wanted != value {
            let [new, old] =
                [wanted, &value].map(|text| if text.is_empty() { DEFAULT } else { text });
            line = line.option(field.option, new);
            plan.effects.push(format!("{}: {new} (was {old}).", field.label));
        }
    }
    if plan.effects.is_empty() {
        return Ok(plan);
    }
    let step = line.for_cluster(visit, &parts)?;
    let mut wanted = config.clone();
    if let Operation::Queue(command) = &step.operation
        && let Some(settings) = command.new_settings()
    {
        settings.apply(&mut wanted).map_err(Problem::invalid)?;
    }
    if !visit.viewer.is_administrator() {
        check_managed_change(config, &wanted, &queue.ceilings).map_err(Problem::forbidden)?;
    }
    let warnings = queue.ceilings.warnings(&wanted);
    plan.effects.extend(warnings.iter().map(|warning| format!("Warning: {warning}.")));
    plan.steps.push(step.making(Change::Group(Box::new(wanted))));
    Ok(plan)
}
