//! Plans that release or extend leases.

use std::collections::BTreeSet;

use waybill_protocol::remoting::inspect::{Change, LeasesQuery};

use super::Plan;
use super::step::CommandLine;
use crate::console::access::Right;
use crate::console::pages::leases::filters;
use crate::console::problem::Problem;
use crate::console::visit::{Visit, link};
use crate::console::widgets::ROWS;
use crate::monitor::{counted, span};
use crate::quantity;

/// Plans `release` or `extend` for the ticked leases or, without any, for all that match.
pub(super) async fn change(visit: &Visit, action: &str) -> Result<Plan, Problem> {
    let back = link("/leases", &["group", "topic", "client"].map(|name| (name, visit.get(name))));
    let mut plan = Plan { back, destructive: action == "release", ..Plan::default() };
    let by: String = if plan.destructive { String::new() } else { visit.required("by")? };
    let (mut live, mut waiting, mut last_attempts) = (0, 0, 0);
    let mut age = None;
    for (address, query) in selections(visit)? {
        if query.group.is_empty() || query.topic.is_empty() {
            plan.require(visit, Right::administer()).map_err(|_| {
                Problem::forbidden("Tick some leases, or filter by both group and topic.")
            })?;
        } else {
            plan.require(visit, Right::change_jobs(&query.group, &query.topic))?;
        }
        let pages = match address {
            None => visit.ask(&query).await?,
            Some(address) => {
                let broker = visit.broker(address)?;
                let page = visit.ask_one(&broker, &query).await?;
                vec![(broker, page.unwrap_or_default())]
            }
        };
        for (broker, page) in
            pages.iter().filter(|(_, page)| page.live > 0 || page.counted_at.is_some())
        {
            age = age.max(page.counted_at.map(|at| page.now - at));
            live += page.live;
            waiting += page.waiting;
            last_attempts += page.last_attempts;
            let step = arguments(action, &query).option("by", &by).for_broker(visit, broker)?;
            plan.steps.push(match quantity::duration(&by) {
                Ok(by) => {
                    let by_ms = i64::try_from(by.as_millis()).unwrap_or(i64::MAX);
                    step.making(Change::Extend { leases: query.clone(), by_ms })
                }
                Err(_release) => step,
            });
        }
    }
    let leases = counted(live, "lease");
    if plan.destructive {
        plan.title = format!("Release {leases}");
        let again = counted(live.saturating_sub(last_attempts), "message");
        plan.effects
            .push(format!("{again} will be redelivered, even if a worker is still running one."));
        let dead = counted(last_attempts, "message");
        plan.effects.push(format!("{dead} on the last attempt will be dead-lettered."));
    } else {
        plan.title = format!("Extend {leases}");
        plan.effects.push(format!("{leases} will expire {by} later."));
        plan.effects.push("A later renewal by a sidecar may shorten the extension.".to_owned());
    }
    if waiting > 0 {
        let waiting = counted(waiting, "released message");
        plan.effects.push(format!("This includes {waiting}, whose retry will move instead."));
    }
    if let Some(age) = age.map(|ms| span(ms + 999)) {
        plan.effects.push(format!("Many leases are changing: these numbers are up to {age} old."));
    }
    if visit.get("lease").is_empty() {
        plan.effects.push("Matching leases that begin before you confirm are included.".to_owned());
    }
    Ok(plan)
}

/// Returns the queries to act on, each with its broker unless it is for all.
fn selections(visit: &Visit) -> Result<Vec<(Option<&str>, LeasesQuery)>, Problem> {
    let ticked = BTreeSet::from_iter(visit.all("lease"));
    match ticked.len() {
        0 => Ok(vec![(None, filters(visit))]),
        1..=ROWS => ticked
            .into_iter()
            .map(parse_ticked)
            .collect::<Option<_>>()
            .ok_or_else(|| Problem::invalid("The selection is damaged. Tick the leases again.")),
        _ => Err(Problem::invalid(format!("Tick at most {ROWS} leases, or use a filter."))),
    }
}

fn parse_ticked(text: &str) -> Option<(Option<&str>, LeasesQuery)> {
    let [broker, group, topic, queue, offset, client] =
        text.splitn(6, ',').collect::<Vec<_>>().try_into().ok()?;
    // The holder is part of the query, so a message that has moved to another client is left alone.
    let [group, topic, client] = [group, topic, client].map(str::to_owned);
    let message = Some((queue.parse().ok()?, offset.parse().ok()?));
    Some((Some(broker), LeasesQuery { group, topic, client, message, ..LeasesQuery::default() }))
}

fn arguments(action: &str, query: &LeasesQuery) -> CommandLine {
    let LeasesQuery { group, topic, client, .. } = query;
    let all = if [group, topic, client].iter().all(|name| name.is_empty()) { " --all" } else { "" };
    let arguments = CommandLine::new(&format!("lease {action}{all}"))
        .option("group", group)
        .option("topic", topic)
        .option("client", client);
    match query.message {
        Some((queue, offset)) => arguments.option("queue", queue).option("offset", offset),
        None => arguments,
    }
}
