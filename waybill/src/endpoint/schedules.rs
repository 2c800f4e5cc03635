//! Makes the requests about schedules through the endpoint.

use http::Method;
use serde_json::Map;
use waybill_protocol::internal::schedules::{
    Declared, Definition, Expected, LastJob, Schedule, ScheduleAnswer, ScheduleRequest,
};
use waybill_sidecar::http::{from_message, to_message, wire};

use super::Endpoint;
use crate::client::segment;
use crate::failure::Failure;

impl Endpoint<'_> {
    /// Returns what a broker would answer to the request.
    pub(crate) async fn ask_schedules(
        self,
        queue: &str,
        request: &ScheduleRequest,
    ) -> Result<ScheduleAnswer, Failure> {
        let all = format!("queues/{}/schedules", segment(queue));
        let one = |name: &str, rest: &str| format!("{all}/{}{rest}", segment(name));
        let mut answer = ScheduleAnswer::default();
        let changed: wire::ChangedSchedule = match request {
            ScheduleRequest::List { after, max } => {
                let cursor = after.as_deref().map(|name| format!("&cursor={}", segment(name)));
                let path = format!("{all}?max={max}{}", cursor.unwrap_or_default());
                let page: wire::ScheduleList = self.get(&path).await?;
                answer.schedules =
                    page.schedules.into_iter().map(read).collect::<Result<_, _>>()?;
                answer.next = page.next;
                return Ok(answer);
            }
            ScheduleRequest::Run { name, id } => {
                let run = wire::ScheduleRun { message_id: Some(id.clone()) };
                let sent: wire::SendAnswer = self.post(&one(name, "/run"), &run).await?;
                answer.changed = sent.repeat != Some(true);
                answer.job_id = sent.message_id;
                return Ok(answer);
            }
            ScheduleRequest::Delete { name, force } => {
                let path = one(name, &format!("?force={force}"));
                let deletion: wire::ScheduleDeletion =
                    self.call(Method::DELETE, &path, &Map::new()).await?;
                answer.changed = deletion.deleted;
                return Ok(answer);
            }
            ScheduleRequest::Get { name } => self.get(&one(name, "")).await?,
            ScheduleRequest::Put { schedule, expected } => {
                let query = match expected {
                    Expected::Any => "",
                    Expected::Absent => "?exists=false",
                    Expected::Present => "?exists=true",
                };
                self.call(Method::PUT, &one(&schedule.name, query), &settings(schedule)).await?
            }
            ScheduleRequest::Pause { name, paused } => {
                self.post(&one(name, if *paused { "/pause" } else { "/resume" }), &Map::new())
                    .await?
            }
            ScheduleRequest::Declare(_) => return Err(Failure::usage("only workers declare")),
        };
        answer.changed = changed.unchanged != Some(true);
        answer.schedules.push(read(changed.schedule)?);
        Ok(answer)
    }
}

fn settings(Declared { definition, paused, .. }: &Declared) -> wire::ScheduleSettings {
    let Definition { cron, timezone, overlap, missed, job, .. } = definition.clone();
    wire::ScheduleSettings {
        cron,
        timezone: Some(timezone),
        overlap: Some(overlap),
        missed: Some(missed),
        paused: *paused,
        job: Some(to_message(job)),
    }
}

fn read(schedule: wire::Schedule) -> Result<Schedule, Failure> {
    let wire::Schedule {
        name, cron, timezone, overlap, missed, owner, paused, next, error, ..
    } = schedule;
    let job = from_message(schedule.job.unwrap_or_default())
        .map_err(|why| Failure::failed(format!("the job of {name} cannot be read: {why}")))?;
    let definition = Definition { cron, timezone, overlap, missed, job, target: schedule.sends_to };
    let last_job = schedule
        .last_job
        .map(|wire::ScheduledJob { message_id, tick, state }| LastJob { message_id, tick, state });
    Ok(Schedule { name, definition, owner, paused, next, last_job, error })
}
