//! The plans that create, change, pause, resume, run and delete a schedule.

use super::Plan;
use super::queues::survey;
use super::step::CommandLine;
use crate::console::access::Right;
use crate::console::problem::Problem;
use crate::console::visit::{Visit, link};

pub(super) async fn plan(visit: &Visit) -> Result<Plan, Problem> {
    let queue: String = visit.required("queue")?;
    let name: String = visit.required("name")?;
    let times = format!("at each time of {} in {}", visit.get("cron"), visit.get("timezone"));
    let (command, title, effect) = match visit.get("verb") {
        "create" => ("schedule create", "Create", format!("{queue} will get a job {times}.")),
        "update" => ("schedule update", "Change", format!("{queue} will get its job {times}.")),
        "pause" => ("schedule pause", "Pause", "Its planned times will pass without a job.".into()),
        "resume" => {
            ("schedule resume", "Resume", "It will send jobs from its next time on.".into())
        }
        "run" => {
            ("schedule run", "Run", "It will send one job now. Its planned times stay.".into())
        }
        "delete" => {
            ("schedule delete", "Delete", "It will send no more jobs. Earlier ones stay.".into())
        }
        _other => return Err(Problem::invalid("There is no such action.")),
    };
    let mut plan = Plan {
        title: format!("{title} the schedule {name}"),
        effects: vec![effect],
        destructive: visit.get("verb") == "delete",
        is_for_cluster: true,
        back: link("/schedules", &[("queue", &queue)]),
        ..Plan::default()
    };
    plan.require(visit, Right::send(&queue))?;
    let mut line = CommandLine::new(command).operand(&name).option("queue", &queue);
    if matches!(visit.get("verb"), "create" | "update") {
        for option in ["cron", "timezone", "overlap", "missed"] {
            line = line.option(option, visit.get(option));
        }
        // Browsers send every line break as CR LF.
        let body = visit.untrimmed("body").replace("\r\n", "\n");
        line = line.option_or_empty("tag", visit.get("tag")).option("body", body);
    }
    // Any broker passes the request on to the one that has the schedules. The command tries one
    // after the other, so it would only lose time at those that are silent now.
    let answers = survey(visit, &queue).await?;
    let cluster = Vec::from_iter(answers.into_iter().map(|(broker, _)| broker));
    let first = cluster.first().ok_or_else(|| Problem::unavailable("No broker responds."))?;
    let mut step = line.judged_by(visit, first)?;
    step.cluster = cluster;
    plan.steps.push(step);
    Ok(plan)
}
