//! The calls about many jobs: their statuses, lists, counts and changes.

use std::collections::HashSet;

use futures::future::join_all;
use serde_json::Value;
use waybill_admin::jobs::{Changed, Listed, Tallied, Unavailable};
use waybill_protocol::internal::jobs::{IDS_MAX, JobAction, JobFilter};
use waybill_protocol::internal::tallies::{GROUPS_MAX, Grouping, TallyQuery};
use waybill_protocol::job::{JobName, JobState, LIST_MAX};
use waybill_protocol::remoting::JobSelection;

use super::audit;
use super::body::parse;
use super::call::Call;
use super::errors::{Failure, Reply, json};
use super::jobs::{includes_message, take_message, to_wire, wait};
use super::routes::decode;
use super::waits::displaceable;
use super::wire::{
    ChangeAnswer, CountsAnswer, Job, JobChange, JobIds, JobList, JobStatuses, Refusal,
    UnavailableBroker,
};
use crate::messaging::{Finding, Problem, StatusOptions, Subscription};

const LIST_DEFAULT: u64 = 50;
/// The most bytes of all ids of one call. Even with escapes, they fit into a request to a broker.
const IDS_BYTES_MAX: usize = 512 * 1024;
const CONDITION_BYTES_MAX: usize = 16 * 1024;
const MESSAGES_AT_ONCE: usize = 4;
/// A page gets no further message once it has this many bytes of bodies.
const MESSAGES_BYTES_MAX: usize = 4 * 1024 * 1024;

pub(super) async fn statuses(call: &Call<'_>) -> Reply {
    let JobIds { mut ids, wait_ms, results } = parse(&call.body)?;
    let bytes: usize = ids.iter().map(String::len).sum();
    if !(1..=IDS_MAX).contains(&ids.len()) || bytes > IDS_BYTES_MAX {
        return Err(Failure::invalid(format!(
            "ids must have 1 to {IDS_MAX} entries, with at most {IDS_BYTES_MAX} bytes in all"
        )));
    }
    if ids.iter().any(String::is_empty) {
        return Err(Problem::MessageIdBlank.into());
    }
    let mut seen = HashSet::new();
    ids.retain(move |id| seen.insert(id.clone()));
    let (caller, group, topic) = (call.caller(), call.group()?, call.topic()?);
    let of = Subscription { group: &group, topic: &topic };
    let wait = wait(wait_ms)?;
    let asking = Box::pin(call.core.job_statuses(&caller, of, &ids, results.unwrap_or(true), wait));
    let found = displaceable(call, !wait.is_zero(), asking).await?;
    let (topic, is_hidden) =
        (decode(call.target.topic)?, !call.core.shows_details(&caller, &group));
    let mut answer =
        JobStatuses { unavailable: missing(found.unavailable), ..JobStatuses::default() };
    for (id, finding) in ids.into_iter().zip(found.each) {
        match finding {
            Finding::Job(job) => answer.jobs.push(to_wire(*job, &topic, is_hidden)),
            Finding::NotFound => answer.not_found.push(id),
            Finding::Pending => answer.pending.push(id),
        }
    }
    Ok(json(&answer))
}

pub(super) async fn counts(call: &Call<'_>) -> Reply {
    let mut query = call.query()?;
    let max = query.remove("max").as_ref().and_then(Value::as_u64).unwrap_or(LIST_DEFAULT);
    let Some(max) = usize::try_from(max).ok().filter(|max| (1..=GROUPS_MAX).contains(max)) else {
        return Err(Failure::invalid(format!("max must be from 1 to {GROUPS_MAX}")));
    };
    let by = query.remove("by").as_ref().and_then(Value::as_str).map(grouping).transpose()?;
    let wanted: JobChange = serde_json::from_value(query.into()).map_err(|_| Problem::Defect)?;
    let query = TallyQuery { filter: filter(&wanted)?, by, max };
    let (group, topic) = (call.group()?, call.topic()?);
    let of = Subscription { group: &group, topic: &topic };
    let Tallied { counted, groups, has_more_groups } =
        call.core.count_job_states(&call.caller(), of, query).await?;
    Ok(json(&CountsAnswer {
        counts: counted.counts.into(),
        groups: by.map(|_| groups.into_iter().map(Into::into).collect()),
        more_groups: has_more_groups.then_some(true),
        approximate: counted.approximate.then_some(true),
        unavailable: missing(counted.unavailable),
    }))
}

fn grouping(word: &str) -> Result<Grouping, Failure> {
    Grouping::of_word(word).ok_or_else(|| {
        Failure::invalid(format!(
            "by must be one of {}",
            Grouping::ALL.map(Grouping::word).join(", ")
        ))
    })
}

pub(super) async fn list(call: &Call<'_>) -> Reply {
    let mut query = call.query()?;
    let max = query.remove("max").as_ref().and_then(Value::as_u64).unwrap_or(LIST_DEFAULT);
    let Some(max) = usize::try_from(max).ok().filter(|max| (1..=LIST_MAX).contains(max)) else {
        return Err(Failure::invalid(format!("max must be from 1 to {LIST_MAX}")));
    };
    let with_messages = includes_message(query.remove("include").as_ref())?;
    // The other parameters are those that a change takes too.
    let wanted: JobChange = serde_json::from_value(query.into()).map_err(|_| Problem::Defect)?;
    state(wanted.state.as_deref().unwrap_or_default())?;
    let (filter, cursor) = (filter(&wanted)?, wanted.cursor.as_deref());
    let (group, topic) = (call.group()?, call.topic()?);
    let of = Subscription { group: &group, topic: &topic };
    let Listed { jobs, next, unavailable } =
        call.core.list_jobs(&call.caller(), of, &filter, max, cursor).await?;
    let topic = decode(call.target.topic)?;
    let mut jobs: Vec<_> = jobs.into_iter().map(|(_, job)| to_wire(job, &topic, false)).collect();
    if with_messages {
        Box::pin(add_messages(call, of, &mut jobs)).await;
    }
    Ok(json(&JobList { jobs, next, unavailable: missing(unavailable) }))
}

/// Gives listed jobs their messages, as far as they fit and can be read now.
async fn add_messages(call: &Call<'_>, of: Subscription<'_>, jobs: &mut [Job]) {
    let caller = call.caller();
    let options = StatusOptions { with_message: true, ..StatusOptions::default() };
    let mut bytes = 0;
    for part in jobs.chunks_mut(MESSAGES_AT_ONCE) {
        let mut calls = Vec::with_capacity(part.len());
        for job in part.iter() {
            calls.push(call.core.job_status(&caller, of, JobName::Id(&job.message_id), options));
        }
        let records = join_all(calls).await;
        for (job, record) in part.iter_mut().zip(records) {
            job.message = record.ok().and_then(|mut record| take_message(call, &mut record));
            let sent = job.message.as_ref();
            let body = sent.and_then(|sent| sent.body.as_ref().or(sent.body_base64.as_ref()));
            bytes += body.map_or(0, String::len);
            if bytes >= MESSAGES_BYTES_MAX {
                return;
            }
        }
    }
}

pub(super) async fn change(call: &Call<'_>, action: JobAction) -> Reply {
    let wanted: JobChange = parse(&call.body)?;
    if action == JobAction::Redrive && wanted.sql.is_some() {
        return Err(Failure::invalid("a redrive takes no sql; select the jobs by other fields"));
    }
    let has_condition = conditions(&wanted).iter().any(|(_, text)| text.is_some())
        || wanted.no_tenant == Some(true)
        || wanted.since.is_some()
        || wanted.until.is_some();
    if has_condition == wanted.all.unwrap_or(false) {
        return Err(Failure::invalid(
            "select the jobs by id, key, tag, tenant, error, cause, since, until or state, or \
             else with all: true",
        ));
    }
    let (filter, cursor) = (filter(&wanted)?, wanted.cursor.as_deref());
    let (group, topic) = (call.group()?, call.topic()?);
    let of = Subscription { group: &group, topic: &topic };
    let changing =
        async { Ok(call.core.change_jobs(&call.caller(), of, action, &filter, cursor).await?) };
    let Changed { total, next, unavailable } =
        audit::record(call, changing, |_| !filter.selection.dry_run).await?;
    let refusals =
        total.refusals.into_iter().map(|(message_id, reason)| Refusal { message_id, reason });
    Ok(json(&ChangeAnswer {
        jobs: total.selected.jobs,
        running: Some(total.selected.running).filter(|jobs| *jobs > 0),
        scheduled: Some(total.selected.delayed).filter(|jobs| *jobs > 0),
        examples: total.selected.examples,
        refused: (total.refused > 0).then_some(total.refused),
        refusals: (total.refused > 0).then(|| refusals.collect()),
        next,
        unavailable: missing(unavailable),
    }))
}

fn conditions(wanted: &JobChange) -> [(&'static str, &Option<String>); 8] {
    let JobChange { id, key, tag, tenant, error, cause, state, sql, .. } = wanted;
    [
        ("id", id),
        ("key", key),
        ("tag", tag),
        ("tenant", tenant),
        ("error", error),
        ("cause", cause),
        ("state", state),
        ("sql", sql),
    ]
}

fn filter(wanted: &JobChange) -> Result<JobFilter, Failure> {
    // An unset variable must not select every job.
    for (name, text) in conditions(wanted) {
        if text.as_ref().is_some_and(|text| !(1..=CONDITION_BYTES_MAX).contains(&text.len())) {
            let advice = format!("{name} must have 1 to {CONDITION_BYTES_MAX} bytes");
            return Err(Failure::invalid(advice));
        }
    }
    let JobChange { id, key, tag, mut tenant, error, cause, sql, .. } = wanted.clone();
    if wanted.no_tenant == Some(true) && tenant.replace(String::new()).is_some() {
        return Err(Failure::invalid("tenant and noTenant exclude each other"));
    }
    let time_ms = |time: u64| i64::try_from(time).unwrap_or(i64::MAX);
    let dry_run = wanted.dry_run.unwrap_or(false);
    let selection =
        JobSelection { id, key, tenant, tags: tag, sql, dry_run, ..JobSelection::default() };
    Ok(JobFilter {
        selection,
        state: wanted.state.as_deref().map(state).transpose()?,
        error,
        reader: None,
        cause,
        since_ms: wanted.since.map(time_ms),
        until_ms: wanted.until.map(time_ms),
    })
}

fn state(word: &str) -> Result<JobState, Failure> {
    let listed = || JobState::ALL.into_iter().filter(|state| *state != JobState::Finished);
    listed().find(|state| state.word() == word).ok_or_else(|| {
        let words = Vec::from_iter(listed().map(JobState::word));
        Failure::invalid(format!("state must be one of {}", words.join(", ")))
    })
}

pub(super) fn missing(brokers: Vec<Unavailable>) -> Option<Vec<UnavailableBroker>> {
    (!brokers.is_empty()).then(|| brokers.into_iter().map(Into::into).collect())
}
