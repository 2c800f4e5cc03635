//! Lists, counts and changes by tenant, function, cause and time, with and without the index.

use std::collections::BTreeMap;

use serde_json::json;
use waybill_protocol::internal::jobs::{ChangedJobs, JobCounts, JobFilter, JobPage, PageQuery};
use waybill_protocol::internal::tallies::{GROUPS_MAX, Grouping, Tally, TallyQuery};
use waybill_protocol::job::{JobOutcome, JobState, Report};
use waybill_protocol::remoting::codes::{own, response};
use waybill_protocol::remoting::{Command, JobSelection};

use super::job_queue::job_queue;
use super::{HOUR, send};
use crate::jobs::{command, reports};
use crate::support::Rig;

const TENANTS: [&str; 3] = ["ann", "bob", ""];
const FUNCTIONS: [&str; 2] = ["mail", "bill"];
/// Errors, each of which gets a number, and their causes.
const ERRORS: [(&str, &str); 2] = [("no order ", "no order #"), ("KeyError: ", "KeyError: #")];

/// What the test knows of a job.
#[derive(Debug, Clone)]
struct Job {
    tenant: &'static str,
    function: &'static str,
    state: JobState,
    cause: Option<&'static str>,
    time_ms: i64,
}

impl Job {
    fn meets(&self, filter: &JobFilter) -> bool {
        filter.state.is_none_or(|state| state == self.state)
            && filter.selection.tenant.as_deref().is_none_or(|tenant| tenant == self.tenant)
            && filter.selection.tags.as_deref().is_none_or(|tags| tags.contains(self.function))
            && filter.cause.as_deref().is_none_or(|cause| Some(cause) == self.cause)
            && filter.since_ms.is_none_or(|since_ms| since_ms <= self.time_ms)
            && filter.until_ms.is_none_or(|until_ms| self.time_ms < until_ms)
    }
}

pub(super) fn request(code: i32, action: &str) -> Command {
    command(code, &[("consumerGroup", "t"), ("action", action)])
}

async fn tally(rig: &Rig, filter: &JobFilter, by: Option<Grouping>) -> Tally {
    let query = TallyQuery { filter: filter.clone(), by, max: GROUPS_MAX };
    rig.ok(request(own::TALLY_JOBS, "").with_json(&query)).await.json().unwrap()
}

async fn page(rig: &Rig, query: &PageQuery) -> JobPage {
    rig.ok(request(own::SEARCH_JOBS, "").with_json(query)).await.json().unwrap()
}

/// Returns the id and the tenant of each job on all pages, sorted.
async fn list(rig: &Rig, filter: &JobFilter) -> Vec<(String, String)> {
    let mut query = PageQuery { filter: filter.clone(), max: 7, ..PageQuery::default() };
    let mut jobs = Vec::new();
    loop {
        let page = page(rig, &query).await;
        for listed in page.jobs {
            jobs.push((listed.job.status.message_id, listed.job.tenant.unwrap_or_default()));
        }
        if page.reached.is_none() {
            jobs.sort();
            return jobs;
        }
        query.from = page.next;
    }
}

async fn count_changes(rig: &Rig, action: &str, filter: &JobFilter) -> u64 {
    let mut filter = filter.clone();
    filter.selection.dry_run = true;
    let mut jobs = 0;
    loop {
        let change = request(own::CHANGE_FOUND_JOBS, action).with_json(&filter);
        let page: ChangedJobs = rig.ok(change).await.json().unwrap();
        jobs += page.selected.jobs;
        filter.selection.from = page.selected.next;
        if filter.selection.from.is_none() {
            return jobs;
        }
    }
}

/// Sends jobs in rounds a second apart, and leaves some in each state.
async fn fill(rig: &Rig) -> BTreeMap<String, Job> {
    let mut seed = 7_u64;
    let mut pick = |count: usize| {
        seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (seed >> 33) as usize % count
    };
    let mut jobs = BTreeMap::new();
    for round in 0..4 {
        rig.clock.advance(1_000);
        let time_ms = rig.clock_now();
        for number in 0..40 {
            let id = format!("{round}-{number:02}");
            let tenant = TENANTS[pick(3)];
            let function = FUNCTIONS[pick(2)];
            let mut properties = vec![("TAGS", function)];
            if !tenant.is_empty() {
                properties.push(("tenant", tenant));
            }
            let state = if pick(8) == 0 { JobState::Scheduled } else { JobState::Waiting };
            if state == JobState::Scheduled {
                properties.push(super::DELAYED);
            }
            send(rig, &id, &properties).await;
            jobs.insert(id, Job { tenant, function, state, cause: None, time_ms });
        }
        for got in rig.pop("t", "t", 25, HOUR).await {
            let job = jobs.get_mut(&got.id()).unwrap();
            let (error, cause) = ERRORS[pick(2)];
            let (state, outcome) = match pick(5) {
                0 => (JobState::Succeeded, JobOutcome::Succeed),
                1 => (JobState::Retrying, JobOutcome::Retry { delay_ms: Some(HOUR) }),
                2 => {
                    job.state = JobState::Running;
                    continue;
                }
                _ => (JobState::Failed, JobOutcome::Fail),
            };
            job.state = state;
            job.cause = if state == JobState::Succeeded { None } else { Some(cause) };
            if state.has_ended() {
                job.time_ms = time_ms;
            }
            let error = job.cause.map(|_| format!("{error}{}\n  at line", pick(1_000)));
            let mut report = reports([(&got, Report { error, ..outcome.into() })]);
            report.ext.set("consumerGroup", "t");
            rig.ok(report).await;
        }
        let waiting = jobs.iter_mut().find(|(_, job)| job.state == JobState::Waiting);
        let (id, job) = waiting.unwrap();
        rig.ok(command(own::CANCEL_MESSAGE, &[("consumerGroup", "t"), ("messageId", id)])).await;
        job.state = JobState::Cancelled;
        job.time_ms = time_ms;
    }
    jobs
}

fn filters(start_ms: i64) -> Vec<JobFilter> {
    let of = |tenant: Option<&str>, tags: Option<&str>| JobFilter {
        selection: JobSelection {
            tenant: tenant.map(str::to_owned),
            tags: tags.map(str::to_owned),
            ..JobSelection::default()
        },
        ..JobFilter::default()
    };
    let cause = Some(ERRORS[0].1.to_owned());
    let since_ms = Some(start_ms + 2_000);
    let until_ms = Some(start_ms + 4_000);
    vec![
        of(None, None),
        of(Some("ann"), None),
        of(Some("nobody"), None),
        of(None, Some("bill")),
        of(Some("bob"), Some("mail || bill")),
        JobFilter { cause: cause.clone(), ..of(None, None) },
        JobFilter { since_ms, ..of(None, None) },
        JobFilter { until_ms, ..of(None, Some("mail")) },
        JobFilter { cause, since_ms, until_ms, ..of(Some("bob"), Some("bill")) },
    ]
}

async fn check(rig: &Rig, jobs: &BTreeMap<String, Job>, filter: &JobFilter) {
    let selected = Vec::from_iter(jobs.iter().filter(|(_, job)| job.meets(filter)));
    for by in Grouping::ALL {
        let mut expected = BTreeMap::<String, JobCounts>::new();
        for (_, job) in &selected {
            let name = match by {
                Grouping::Function => Some(job.function),
                Grouping::Tenant => Some(job.tenant),
                Grouping::Cause => job.cause,
            };
            if let Some(name) = name {
                expected.entry(name.to_owned()).or_default().add_one(job.state);
            }
        }
        let tally = tally(rig, filter, Some(by)).await;
        assert!(!tally.approximate && !tally.has_more_groups);
        let groups =
            BTreeMap::from_iter(tally.groups.into_iter().map(|group| (group.name, group.counts)));
        assert_eq!(groups, expected, "by {by:?}, {filter:?}");
    }
    let mut counts = JobCounts::default();
    selected.iter().for_each(|(_, job)| counts.add_one(job.state));
    assert_eq!(tally(rig, filter, None).await.counts, counts, "{filter:?}");
    for state in JobState::ALL.into_iter().filter(|state| *state != JobState::Finished) {
        let filter = JobFilter { state: Some(state), ..filter.clone() };
        let own = selected.iter().filter(|(_, job)| job.state == state);
        let expected = Vec::from_iter(own.map(|(id, job)| ((*id).clone(), job.tenant.to_owned())));
        assert_eq!(list(rig, &filter).await, expected, "{filter:?}");
        assert_eq!(tally(rig, &filter, None).await.counts.total(), counts.of(state), "{filter:?}");
    }
    let unfinished = counts.scheduled + counts.waiting + counts.running + counts.retrying;
    for (action, expected) in [
        ("cancel", unfinished),
        ("retry", counts.retrying),
        ("run", counts.scheduled),
        ("redrive", counts.failed),
    ] {
        assert_eq!(count_changes(rig, action, filter).await, expected, "{action} {filter:?}");
    }
}

#[tokio::test]
async fn lists_counts_and_changes_select_the_same_jobs_whatever_the_index_has() {
    let mut rig = job_queue(json!({})).await;
    let start_ms = rig.clock_now();
    let jobs = fill(&rig).await;
    for stage in ["as stored", "without the index", "indexed", "restarted"] {
        match stage {
            // An older version has left its jobs like this.
            "without the index" => {
                let state = &rig.broker.core().state;
                for topic in state.catalog().topics() {
                    let cause = waybill_protocol::internal::facets::CAUSE;
                    for name in ["TAGS", "tenant", waybill_protocol::job::results::JOB_TAG, cause] {
                        state.store().forget_property(topic.id, name);
                    }
                }
            }
            "indexed" => rig.broker.index_stored_jobs().await.unwrap(),
            "restarted" => rig = rig.reopen(),
            _ => {}
        }
        println!("{stage}");
        for filter in filters(start_ms) {
            check(&rig, &jobs, &filter).await;
        }
    }
}

#[tokio::test]
async fn a_rare_job_is_on_the_first_page_behind_more_jobs_than_a_page_reads() {
    let rig = job_queue(json!({})).await;
    let rare = [("TAGS", "bill"), ("tenant", "rare")];
    let usual = [("TAGS", "mail"), ("tenant", "usual")];
    let ids = Vec::from_iter((0..2_200).map(|number| number.to_string()));
    futures::future::join_all(ids.iter().map(|id| send(&rig, id, &usual))).await;
    send(&rig, "needle", &rare).await;
    rig.broker.index_stored_jobs().await.unwrap();
    let first_page =
        async |state, tenant: Option<&str>, tags: Option<&str>, cause: Option<&str>| {
            let tenant = tenant.map(str::to_owned);
            let selection =
                JobSelection { tenant, tags: tags.map(str::to_owned), ..Default::default() };
            let cause = cause.map(str::to_owned);
            let filter = JobFilter { selection, state: Some(state), cause, ..JobFilter::default() };
            let page = page(&rig, &PageQuery { filter, max: 50, ..PageQuery::default() }).await;
            assert_eq!(page.reached, None, "{state:?}");
            assert_eq!(
                Vec::from_iter(page.jobs.iter().map(|listed| &listed.job.status.message_id)),
                ["needle"]
            );
        };
    first_page(JobState::Waiting, Some("rare"), None, None).await;
    first_page(JobState::Waiting, None, Some("bill"), None).await;

    // Its tenant's fair share brings the rare job forward, so it is among the oldest failures.
    while let jobs @ [_, ..] = rig.pop("t", "t", 32, HOUR).await.as_slice() {
        let mut report = reports(jobs.iter().map(|got| {
            let error = if got.id() == "needle" { "no card" } else { "down" };
            (got, Report { error: Some(error.to_owned()), ..JobOutcome::Fail.into() })
        }));
        report.ext.set("consumerGroup", "t");
        rig.ok(report).await;
    }
    first_page(JobState::Failed, Some("rare"), None, None).await;
    first_page(JobState::Failed, None, Some("bill"), None).await;
    first_page(JobState::Failed, None, None, Some("no card")).await;
}

#[tokio::test]
async fn an_expired_job_has_its_own_cause_and_is_no_failure() {
    let rig = job_queue(json!({"expireAfterMs": 1_000})).await;
    send(&rig, "late", &[("TAGS", "mail")]).await;
    rig.clock.advance(2_000);
    rig.pop("t", "t", 1, HOUR).await;
    rig.broker.core().settle.expire_jobs().await.unwrap();
    let groups = tally(&rig, &JobFilter::default(), Some(Grouping::Cause)).await.groups;
    let [group] = groups.as_slice() else { panic!("{groups:?}") };
    assert_eq!(group.counts, JobCounts { expired: 1, ..JobCounts::default() });
    let filter = JobFilter { cause: Some(group.name.clone()), ..JobFilter::default() };
    assert_eq!(count_changes(&rig, "redrive", &filter).await, 1);
    assert_eq!(list(&rig, &JobFilter { state: Some(JobState::Expired), ..filter }).await.len(), 1);
}

#[tokio::test]
async fn a_range_of_time_that_ends_before_it_begins_is_rejected() {
    let rig = job_queue(json!({})).await;
    let filter = JobFilter { since_ms: Some(2), until_ms: Some(1), ..JobFilter::default() };
    let answer = rig.call(request(own::CHANGE_FOUND_JOBS, "cancel").with_json(&filter)).await;
    assert_eq!(answer.code, response::INVALID_PARAMETER, "{:?}", answer.remark);
}
