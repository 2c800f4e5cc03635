//! Counts, lists and changes jobs through the endpoint, with the results of `waybill-admin`.

use serde::Deserialize;
use serde_json::{Map, Value};
use waybill_admin::jobs::{Counted, Listed, Tallied, Unavailable};
use waybill_protocol::internal::jobs::{ChangedJobs, JobAction, JobFilter};
use waybill_protocol::internal::tallies::{GROUPS_MAX, Grouping, JobGroup};
use waybill_protocol::job::{JobName, JobRecord, LIST_MAX};
use waybill_protocol::remoting::SelectedJobs;
use waybill_sidecar::http::wire::{ChangeAnswer, CountsAnswer, JobChange, UnavailableBroker};

use super::{Endpoint, offset_refusal, unavailable};
use crate::client::segment;
use crate::failure::Failure;
use crate::output;

#[derive(Deserialize)]
struct Page {
    jobs: Vec<JobRecord>,
    next: Option<String>,
    unavailable: Option<Vec<UnavailableBroker>>,
}

/// A group and a topic.
type Names<'a> = (&'a str, &'a str);

fn path((group, topic): Names<'_>, rest: &str) -> String {
    format!("topics/{}/groups/{}/{rest}", segment(topic), segment(group))
}

/// Returns the fields as further parameters of a query.
fn parameters(wanted: JobChange) -> String {
    let fields = serde_json::to_value(wanted).and_then(serde_json::from_value::<Map<_, _>>);
    let mut query = String::new();
    for (name, value) in fields.unwrap_or_default() {
        let text = if let Value::String(text) = value { text } else { value.to_string() };
        query += &format!("&{name}={}", segment(&text));
    }
    query
}

impl Endpoint<'_> {
    /// Counts the selected jobs. With `by`, also returns up to `max` groups of them.
    pub(crate) async fn count_jobs(
        self,
        names: Names<'_>,
        filter: &JobFilter,
        by: Option<Grouping>,
        max: usize,
    ) -> Result<Tallied, Failure> {
        let mut call = format!("counts?max={}", max.min(GROUPS_MAX));
        if let Some(by) = by {
            call += &format!("&by={}", by.word());
        }
        call += &parameters(JobChange::from(filter));
        let answer: CountsAnswer = self.get(&path(names, &call)).await?;
        let counted = Counted {
            counts: answer.counts.into(),
            approximate: answer.approximate == Some(true),
            unavailable: unavailable(answer.unavailable),
        };
        let groups = answer.groups.into_iter().flatten();
        let groups = groups.map(|group| JobGroup { name: group.name, counts: group.counts.into() });
        let has_more_groups = answer.more_groups == Some(true);
        Ok(Tallied { counted, groups: groups.collect(), has_more_groups })
    }

    /// Lists one page of the jobs in the filter's state.
    pub(crate) async fn list_jobs(
        self,
        names: Names<'_>,
        filter: &JobFilter,
        max: usize,
        cursor: Option<&str>,
    ) -> Result<Listed, Failure> {
        let wanted = JobChange { cursor: cursor.map(str::to_owned), ..JobChange::from(filter) };
        let call = format!("jobs?max={}{}", max.min(LIST_MAX), parameters(wanted));
        let page: Page = self.get(&path(names, &call)).await?;
        let jobs = page.jobs.into_iter().map(|job| (job.status.broker.clone(), job)).collect();
        Ok(Listed { jobs, next: page.next, unavailable: unavailable(page.unavailable) })
    }

    /// Changes all selected jobs. Also returns the brokers that may still have some.
    pub(crate) async fn change_jobs(
        self,
        names: Names<'_>,
        action: JobAction,
        filter: &JobFilter,
    ) -> Result<(ChangedJobs, Vec<Unavailable>), Failure> {
        if filter.selection.at.is_some() {
            return Err(offset_refusal());
        }
        let mut wanted = JobChange::from(filter);
        wanted.all = Some(wanted == JobChange::default());
        wanted.dry_run = Some(filter.selection.dry_run);
        let path = path(names, action.word());
        let mut total = ChangedJobs::default();
        loop {
            let page: ChangeAnswer = match self.post(&path, &wanted).await {
                Ok(page) => page,
                Err(failure) if filter.selection.dry_run || total.selected.jobs == 0 => {
                    return Err(failure);
                }
                Err(failure) => {
                    let done = output::counted(total.selected.jobs, "job", "jobs");
                    return Err(
                        failure.after(&format!("stopped after {done}, so repeat the command"))
                    );
                }
            };
            let refusals = page.refusals.into_iter().flatten();
            total.add(&ChangedJobs {
                selected: SelectedJobs {
                    jobs: page.jobs,
                    running: page.running.unwrap_or(0),
                    delayed: page.scheduled.unwrap_or(0),
                    examples: page.examples,
                    next: None,
                },
                refused: page.refused.unwrap_or(0),
                refusals: refusals.map(|refusal| (refusal.message_id, refusal.reason)).collect(),
                ..ChangedJobs::default()
            });
            if page.next.is_none() {
                return Ok((total, unavailable(page.unavailable)));
            }
            wanted.cursor = page.next;
        }
    }

    /// Cancels one job unless this is a dry run, and returns its status before.
    pub(crate) async fn cancel_job(
        self,
        names: Names<'_>,
        name: JobName<'_>,
        is_dry_run: bool,
    ) -> Result<JobRecord, Failure> {
        let job = match name {
            JobName::Id(id) => path(names, &format!("jobs/{}", segment(id))),
            JobName::Key(key) => path(names, &format!("keys/{}", segment(key))),
        };
        if is_dry_run {
            return self.get(&job).await;
        }
        self.post(&format!("{job}/cancel"), &Map::new()).await
    }
}
