//! The plans that manage a job queue, as `waybill queue` does on a whole cluster.

use http::StatusCode;
use waybill_admin::queues::{self, QueueError, Queues};
use waybill_protocol::internal::job_queue::{
    Definition, FIELDS, Field, Kind, Parts, Settings, check_managed_change, check_name,
    held_tenants, is_queue_group,
};
use waybill_protocol::remoting::SubscriptionGroupConfig;
use waybill_protocol::remoting::inspect::{Change, GroupDetail, GroupQuery};

use super::Plan;
use super::step::{CommandLine, Operation};
use crate::commands::lease::table::printable;
use crate::commands::queue::setting_rows;
use crate::console::access::Right;
use crate::console::job_source::JobSource;
use crate::console::problem::Problem;
use crate::console::visit::{Answers, Visit, decode, link};
use crate::monitor::counted;

/// The value of an option that resets its setting.
const DEFAULT: &str = "default";

/// Returns the settings that can change after a queue's creation.
pub(in crate::console) fn editable_fields() -> impl Iterator<Item = &'static Field> {
    FIELDS.iter().filter(|field| field.kind != Kind::Switch)
}

/// Returns the settings that can change after a queue's creation, with their values as typed.
pub(in crate::console) fn editable_settings(
    group: &SubscriptionGroupConfig,
) -> Vec<(&'static Field, String)> {
    let values = Settings::of(group).to_map();
    let mut settings = Vec::new();
    for field in editable_fields() {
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

/// Returns the brokers that respond now, each with what it has under the name.
pub(super) async fn survey(visit: &Visit, name: &str) -> Result<Answers<Parts>, Problem> {
    let request = queues::find(name).command();
    decode(visit.call_all(&|_| request.clone()).await?)
}

fn join(answers: &Answers<Parts>) -> Parts {
    Parts::join(&Vec::from_iter(answers.iter().map(|(_, parts)| parts.clone())))
}

async fn find(visit: &Visit, name: &str) -> Result<Parts, Problem> {
    Ok(join(&survey(visit, name).await?))
}

/// Returns a plan without steps, if the viewer may manage the queue.
fn admit(visit: &Visit, title: String, name: &str) -> Result<Plan, Problem> {
    let back = link("/queue", &[("queue", name)]);
    let mut plan = Plan { title, back, is_for_cluster: true, ..Plan::default() };
    plan.require(visit, Right::manage_queue(name))?;
    if visit.viewer.is_administrator() {
        // The step will not be held to the limits of a manager.
        plan.require(visit, Right::administer())?;
    }
    Ok(plan)
}

async fn begin(
    visit: &Visit,
    title: String,
    name: &str,
) -> Result<(Plan, Answers<GroupDetail>), Problem> {
    let plan = admit(visit, title, name)?;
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

/// Creates a queue with the settings that the request names.
pub(super) async fn create(visit: &Visit) -> Result<Plan, Problem> {
    let name: String = visit.required("queue")?;
    check_name(&name).map_err(Problem::invalid)?;
    let mut plan = admit(visit, format!("Create {name}"), &name)?;
    let answers = survey(visit, &name).await?;
    for (broker, parts) in &answers {
        parts.check(&broker.address).map_err(Problem::invalid)?;
    }
    let found = join(&answers);
    if found.home().is_some() || answers.iter().all(|(_, parts)| parts.definition().is_some()) {
        return Err(Problem::invalid(format!(
            "The job queue {name} exists already. Change it on its page."
        )));
    }
    if !found.awaits_home() && !visit.gaps.lock().is_empty() {
        return Err(Problem::unavailable("A new job queue needs all brokers."));
    }
    let (responding, _) =
        answers.first().ok_or_else(|| Problem::unavailable("No broker responds."))?;
    let is_ordered = visit.get("ordered") == "on";
    let command = if is_ordered { "queue create --ordered" } else { "queue create" };
    let mut line = CommandLine::new(command).operand(&name);
    for field in editable_fields() {
        line = line.option(field.option, visit.get(field.option));
    }
    let step = line.judged_by(visit, responding)?;
    plan.effects.push(format!("{name} will take jobs at once."));
    if let Operation::Queue(command) = &step.operation
        && let Some(settings) = command.new_settings()
    {
        let wanted = Definition::new(&name, settings).map_err(Problem::invalid)?;
        let rows = setting_rows(&wanted.group);
        plan.effects.extend(rows.iter().map(|(label, value)| format!("{label}: {value}.")));
        let warnings = found.ceilings.warnings(&wanted.group);
        plan.effects.extend(warnings.iter().map(|warning| format!("Warning: {warning}.")));
    }
    plan.steps.push(step);
    Ok(Plan { back: "/queues".to_owned(), ..plan })
}

pub(super) async fn delete(visit: &Visit) -> Result<Plan, Problem> {
    let name: String = visit.required("queue")?;
    let (mut plan, parts) = begin(visit, format!("Delete {name}"), &name).await?;
    let source = JobSource::new(visit, &name, &name);
    let is_for_manager = !visit.viewer.is_administrator();
    let cluster = Queues { brokers: &source, is_cluster: true, is_for_manager };
    let counts = match cluster.plan_deletion(&name).await {
        Ok(deletion) => deletion.counts,
        Err(QueueError::Silent { .. }) => {
            return Err(Problem::unavailable("A deletion needs all brokers of the job queue."));
        }
        Err(error) => return Err(Problem::new(StatusCode::CONFLICT, error.to_string())),
    };
    let unfinished = counts.scheduled + counts.waiting + counts.running + counts.retrying;
    plan.effects = vec![
        format!(
            "{}, {}, and all results and schedules will be deleted. This cannot be undone.",
            counted(unfinished, "unfinished job"),
            counted(counts.failed + counts.expired, "failed or expired job"),
        ),
        "Stop its workers and senders first, or they may create it again.".to_owned(),
    ];
    plan.steps.push(CommandLine::new("queue delete").operand(&name).for_cluster(visit, &parts)?);
    Ok(Plan { destructive: true, back: "/queues".to_owned(), ..plan })
}
