//! Plans that redrive or dismiss dead letters: one, the ticked ones, or all of a group.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use waybill_admin::messages::{self, Redrive};
use waybill_ops::access::Operation;
use waybill_protocol::names::{DLQ_PREFIX, dlq_topic};
use waybill_protocol::remoting::inspect::Change;

use super::step::CommandLine;
use super::{Plan, count};
use crate::broker::Broker;
use crate::commands::lease::table::printable;
use crate::console::access::Right;
use crate::console::pages::message;
use crate::console::problem::Problem;
use crate::console::visit::{Visit, link};
use crate::console::widgets::{ROWS, message_address};
use crate::monitor::{counted, exact};

/// Requests per broker with which a preview tries a redrive, if no rights depend on the rest.
const TRIALS_MAX: usize = 64;

/// The dead letters on one broker that a request names.
struct Selection {
    broker: Arc<Broker>,
    /// Empty for the oldest `count`.
    ids: Vec<String>,
    count: u64,
}

impl Selection {
    fn arguments(&self, command: &str, group: &str) -> CommandLine {
        let line = CommandLine::new(command).option("group", group);
        self.ids.iter().fold(line, |line, id| line.option("id", id)).option("max", self.count)
    }
}

/// Checks the rights on a group's dead letters, and returns the group with those to act on.
async fn select(visit: &Visit, plan: &mut Plan) -> Result<(String, Vec<Selection>), Problem> {
    if visit.get("action").ends_with("-one") {
        return select_one(visit, plan).await;
    }
    let group: String = visit.required("group")?;
    plan.back = link("/messages", &[("topic", &dlq_topic(&group))]);
    plan.require(visit, Right::new(Operation::Dismiss, &group, ""))?;
    let ticked = BTreeSet::from_iter(visit.all("letter"));
    if ticked.len() > ROWS || (ticked.is_empty() && visit.has("ticked")) {
        return Err(Problem::invalid(format!("Tick 1 to {ROWS} dead letters.")));
    }
    let mut selections = Vec::new();
    if ticked.is_empty() {
        for (broker, counts) in count(visit, Some(&group), None).await? {
            let count = counts.groups.iter().map(|group| group.dead_letters).sum();
            selections.extend((count > 0).then(|| Selection { broker, ids: Vec::new(), count }));
        }
    }
    let mut by_broker: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for letter in ticked {
        let (address, id) =
            letter.split_once(',').filter(|(_, id)| !id.is_empty()).ok_or_else(|| {
                Problem::invalid("The selection is damaged. Tick the dead letters again.")
            })?;
        by_broker.entry(address).or_default().push(id.to_owned());
    }
    for (address, ids) in by_broker {
        let count = ids.len() as u64;
        selections.push(Selection { broker: visit.broker(address)?, ids, count });
    }
    Ok((group, selections))
}

async fn select_one(visit: &Visit, plan: &mut Plan) -> Result<(String, Vec<Selection>), Problem> {
    let (broker, history) = message::fetch(visit).await?;
    let letter = &history.message.description;
    let group = letter.topic.strip_prefix(DLQ_PREFIX).filter(|_| !letter.message_id.is_empty());
    let group = group.ok_or_else(|| {
        Problem::invalid("A dead letter without an id cannot be selected individually.")
    })?;
    plan.back = message_address(&broker.address, &letter.topic, letter.position);
    plan.require(visit, Right::new(Operation::Dismiss, group, ""))?;
    let is_open = !history.message.redriven && !history.message.dismissed;
    let selection =
        is_open.then(|| Selection { broker, ids: vec![letter.message_id.clone()], count: 1 });
    Ok((group.to_owned(), selection.into_iter().collect()))
}

pub(super) async fn redrive(visit: &Visit) -> Result<Plan, Problem> {
    let mut plan = Plan::default();
    let (group, selections) = select(visit, &mut plan).await?;
    let mut trial = Trial::default();
    // Only the group receives the copies, so a consumer's right on their topics is enough.
    let is_administrator = visit.viewer.is_administrator();
    let trials = if is_administrator { TRIALS_MAX } else { usize::MAX };
    for mut selection in selections {
        trial.narrow(&group, &mut selection, trials).await?;
        if selection.count > 0 {
            let line = selection.arguments("message redrive", &group);
            plan.steps.push(line.for_broker(visit, &selection.broker)?.making(Change::Append));
        }
    }
    if is_administrator {
        plan.require(visit, Right::administer())?;
    }
    for (topic, count) in &trial.destinations {
        plan.require(visit, Right::new(Operation::Redrive, &group, topic))?;
        let letters = counted(*count, "dead letter");
        plan.effects.push(format!("{letters} will return to {topic}, with a fresh attempt count."));
    }
    if trial.untried > 0 {
        let more = exact(trial.untried);
        plan.effects.push(format!(
            "{more} more were not examined. They are redriven too, if their topics accept them."
        ));
    }
    plan.effects.push(format!(
        "Only {group} receives the copies. Other groups count them as lag until their next receive."
    ));
    for (reason, count) in &trial.refusals {
        let letters = counted(*count, "dead letter");
        plan.warnings.push(format!("{letters} cannot be redriven: {}.", printable(reason)));
    }
    let total = trial.destinations.values().sum::<u64>() + trial.untried;
    Ok(Plan { title: format!("Redrive {}", counted(total, "dead letter")), ..plan })
}

/// The outcome of redrives that moved nothing.
#[derive(Default)]
struct Trial {
    /// Dead letters by the topic to which they would return.
    destinations: BTreeMap<String, u64>,
    /// Dead letters by the reason for which they would stay.
    refusals: BTreeMap<String, u64>,
    untried: u64,
}

impl Trial {
    /// Reduces a selection to the dead letters that can return.
    async fn narrow(
        &mut self,
        group: &str,
        selection: &mut Selection,
        requests_max: usize,
    ) -> Result<(), Problem> {
        let (mut from, mut ids, mut moved, mut refused) = (Some((0, 0)), BTreeSet::new(), 0, 0);
        let is_all = selection.ids.is_empty();
        let requests = if is_all { requests_max } else { usize::MAX };
        for _ in 0..requests {
            let Some(at) = from.filter(|_| moved < selection.count) else { break };
            let (wanted, max) = (selection.ids.clone(), Some(selection.count - moved));
            let trial = Redrive { group, from: at, ids: wanted, max, dry_run: true, end: None };
            let page = selection.broker.ask(messages::redrive(trial)).await?;
            from = page.next.filter(|next| *next > at);
            for letter in page.moved {
                moved += 1;
                *self.destinations.entry(letter.topic).or_default() += 1;
                ids.extend((!is_all).then_some(letter.message_id));
            }
            for letter in page.refused {
                refused += 1;
                *self.refusals.entry(letter.refused.unwrap_or_default()).or_default() += 1;
            }
        }
        let untried = if is_all && from.is_some() {
            selection.count.saturating_sub(moved + refused)
        } else {
            0
        };
        self.untried += untried;
        (selection.ids, selection.count) = (ids.into_iter().collect(), moved + untried);
        Ok(())
    }
}

pub(super) async fn dismiss(visit: &Visit) -> Result<Plan, Problem> {
    let mut plan = Plan { destructive: true, ..Plan::default() };
    let (group, selections) = select(visit, &mut plan).await?;
    let mut total = 0;
    for mut selection in selections {
        if !selection.ids.is_empty() {
            keep_open(&group, &mut selection).await?;
        }
        if selection.count > 0 {
            let line = selection.arguments("message dismiss", &group);
            plan.steps.push(line.for_broker(visit, &selection.broker)?);
            total += selection.count;
        }
    }
    let letters = counted(total, "dead letter");
    plan.effects = vec![
        format!("{letters} of {group} will no longer count, and can never be redriven."),
        "A dismissed dead letter stays readable until retention drops it.".to_owned(),
    ];
    Ok(Plan { title: format!("Dismiss {letters}"), ..plan })
}

/// Reduces a selection to the dead letters that nobody has dealt with since they were ticked.
async fn keep_open(group: &str, selection: &mut Selection) -> Result<(), Problem> {
    let (mut from, mut found) = (Some((0, 0)), Vec::new());
    while let Some(at) = from.filter(|_| (found.len() as u64) < selection.count) {
        let wanted = Redrive { group, from: at, ids: selection.ids.clone(), ..Redrive::default() };
        let page = selection.broker.ask(messages::dead_letters(wanted)).await?;
        from = page.next.filter(|next| *next > at);
        found.extend(page.letters.into_iter().map(|letter| letter.message_id));
    }
    selection.count = selection.count.min(found.len() as u64);
    selection.ids.retain(|id| found.contains(id));
    Ok(())
}
