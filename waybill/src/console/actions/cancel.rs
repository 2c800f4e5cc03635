//! The plan that cancels one job for one group.

use waybill_protocol::remoting::inspect::{Change, LeasesQuery};

use super::Plan;
use super::step::CommandLine;
use crate::commands::lease::table::printable;
use crate::console::access::Right;
use crate::console::problem::Problem;
use crate::console::visit::Visit;

pub(super) async fn plan(visit: &Visit) -> Result<Plan, Problem> {
    let (group, topic): (String, String) = (visit.required("group")?, visit.required("topic")?);
    let mut plan = Plan {
        title: "Cancel 1 job".to_owned(),
        destructive: true,
        back: visit.jobs_address(&group, &topic, visit.get("jobs")),
        ..Plan::default()
    };
    plan.require(visit, Right::change_jobs(&group, &topic))?;
    let broker = visit.broker(visit.get("broker"))?;
    let arguments =
        CommandLine::new("message cancel").option("topic", &topic).option("group", &group);
    // A delayed job has no offset yet.
    let id = visit.get("id");
    if !id.is_empty() && visit.get("offset").is_empty() {
        plan.effects.push(format!(
            "{group} will not receive the message {} of {topic}. Other groups still receive it.",
            printable(id)
        ));
        plan.steps.push(arguments.option("id", id).for_broker(visit, &broker)?);
        return Ok(plan);
    }
    let (queue, offset): (u32, u64) = (visit.required("queue")?, visit.required("offset")?);
    plan.effects.push(format!(
        "{group} will not receive the message at offset {offset} of {topic}, queue {queue}, \
         again. It does not become a dead letter, and other groups still receive it."
    ));
    let arguments = arguments.option("queue", queue).option("offset", offset);
    let message = (queue, offset);
    let change = Change::Cancel { group: group.clone(), topic: topic.clone(), message };
    let message = Some(message);
    let query =
        LeasesQuery { group, topic, message, running: true, max: 1, ..LeasesQuery::default() };
    for row in visit.ask_one(&broker, &query).await?.into_iter().flat_map(|page| page.leases) {
        plan.effects.push(format!(
            "{} is working on it. waybill work stops the job; other consumers are not told.",
            printable(&row.lease.holder)
        ));
    }
    plan.steps.push(arguments.for_broker(visit, &broker)?.making(change));
    Ok(plan)
}
