//! Counts, lists and changes the jobs on all brokers, for HTTP, the commands and the console.

use std::collections::BTreeMap;

use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine as _};
use futures::future::{BoxFuture, join_all};
use serde::Serialize;
use serde::de::DeserializeOwned;
use waybill_protocol::internal::job_queue::IS_ONLY_BROKER;
use waybill_protocol::internal::jobs::{
    ChangedJobs, JobAction, JobCounts, JobFilter, ListCursor, PageQuery,
};
use waybill_protocol::job::{JobRecord, JobState, LIST_MAX};
use waybill_protocol::remoting::codes::response;
use waybill_protocol::remoting::{Command, SelectionCursor};

use super::merge::merge;
use crate::{Error, Request};

/// The most requests to each broker for one page of a list.
const LIST_ROUNDS_MAX: usize = 8;
/// The most requests to each broker for one call of [`Jobs::change`].
const CHANGE_ROUNDS_MAX: usize = 64;

/// A program's connections to the brokers.
pub trait Brokers: Sync {
    /// Returns the names of all brokers, including those that are down. Cursors contain them.
    fn names(&self) -> Vec<String>;

    /// Returns a broker's response, or the reason why there is none.
    fn call<'a>(
        &'a self,
        name: &'a str,
        request: Command,
    ) -> BoxFuture<'a, Result<Command, String>>;
}

/// A broker whose jobs are missing from a result.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, thiserror::Error)]
#[error("{broker}: {message}")]
pub struct Unavailable {
    /// Its name.
    pub broker: String,
    /// The reason.
    pub message: String,
}

impl Unavailable {
    /// Describes a broker that does not know the request.
    fn too_old(broker: String) -> Self {
        Self { broker, message: "the broker is too old for this request; upgrade it".to_owned() }
    }
}

/// The reason why no broker has contributed to a result.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum JobsError {
    /// The cursor is malformed, or is that of another state or action.
    #[error("the cursor is not from this kind of request; start again without it")]
    Cursor,
    /// A broker has rejected the request.
    #[error(transparent)]
    Broker(Error),
    /// No broker that may have jobs has responded.
    #[error("{0}")]
    Unavailable(String),
}

/// The result of [`Jobs::counts`].
#[derive(Debug, Clone, Default)]
pub struct Counted {
    /// The sums over the brokers.
    pub counts: JobCounts,
    /// Whether a broker has estimated a count.
    pub approximate: bool,
    /// The brokers that were not counted.
    pub unavailable: Vec<Unavailable>,
}

/// The result of [`Jobs::list`].
#[derive(Debug, Clone, Default)]
pub struct Listed {
    /// The jobs, each with the name of its broker in [`Brokers`].
    pub jobs: Vec<(String, JobRecord)>,
    /// The cursor of the next page, if there may be one.
    pub next: Option<String>,
    /// The brokers whose jobs are missing.
    pub unavailable: Vec<Unavailable>,
}

/// The result of [`Jobs::change`].
#[derive(Debug, Clone, Default)]
pub struct Changed {
    /// The sum over the brokers.
    pub total: ChangedJobs,
    /// The cursor with which to go on, if jobs remain to be examined.
    pub next: Option<String>,
    /// The brokers that may still have selected jobs.
    pub unavailable: Vec<Unavailable>,
}

/// The jobs of one group on one topic.
#[derive(Clone, Copy)]
pub struct Jobs<'a> {
    /// The brokers.
    pub brokers: &'a dyn Brokers,
    /// The consumer group.
    pub group: &'a str,
    /// The topic.
    pub topic: &'a str,
}

impl Jobs<'_> {
    /// Counts the jobs by state.
    ///
    /// # Errors
    /// No broker has counted.
    pub async fn counts(self) -> Result<Counted, JobsError> {
        let mut survey = Survey::new(self.brokers);
        let pages = survey.ask(|_| super::count(self.group, self.topic)).await;
        let mut counted = Counted { unavailable: survey.finish()?, ..Counted::default() };
        for (_, page) in pages {
            counted.counts.add(&page.counts);
            counted.approximate |= page.approximate;
        }
        Ok(counted)
    }

    /// Lists one page of the jobs in the filter's state. A search may leave the page short.
    ///
    /// # Errors
    /// The cursor is invalid, or no broker has listed its jobs.
    pub async fn list(
        self,
        filter: &JobFilter,
        max: usize,
        cursor: Option<&str>,
    ) -> Result<Listed, JobsError> {
        let (kind, max) = (filter.state.map_or("", JobState::word), max.clamp(1, LIST_MAX));
        let mut cursors: BTreeMap<String, ListCursor> = decode(kind, cursor)?;
        let mut survey = Survey::new(self.brokers);
        let (mut jobs, mut next) = (Vec::new(), None);
        for _round in 0..LIST_ROUNDS_MAX {
            let rest = max - jobs.len();
            let request = |broker: &str| {
                let from = cursors.get(broker).cloned().unwrap_or_default();
                let query = PageQuery { filter: filter.clone(), max: rest, from };
                super::page(self.group, self.topic, &query)
            };
            let pages = survey.ask(request).await;
            let (found, has_more) = merge(pages, &mut cursors, rest);
            jobs.extend(found);
            next = has_more.then(|| encode(kind, &cursors));
            if !has_more || jobs.len() == max {
                break;
            }
        }
        Ok(Listed { jobs, next, unavailable: survey.finish()? })
    }

    /// Durably changes the selected jobs, as far as the bound on one call allows.
    ///
    /// # Errors
    /// The cursor is invalid, or no broker has accepted the request.
    pub async fn change(
        self,
        action: JobAction,
        filter: &JobFilter,
        cursor: Option<&str>,
    ) -> Result<Changed, JobsError> {
        // A broker that is done has `None`, and one that has not begun has no entry.
        let mut cursors: BTreeMap<String, Option<SelectionCursor>> = decode(action.word(), cursor)?;
        let (mut survey, mut total) = (Survey::new(self.brokers), ChangedJobs::default());
        for round in 0..=CHANGE_ROUNDS_MAX {
            survey.open.retain(|broker| cursors.get(broker).is_none_or(Option::is_some));
            if survey.open.is_empty() || round == CHANGE_ROUNDS_MAX {
                break;
            }
            let request = |broker: &str| {
                let mut filter = filter.clone();
                filter.selection.from = cursors.get(broker).cloned().flatten();
                super::change(self.group, self.topic, action, &filter)
            };
            let pages = survey.ask(request).await;
            let has_drain = pages.iter().any(|(_, page)| page.is_draining);
            for (broker, page) in pages {
                total.add(&page);
                if has_drain && !page.is_draining {
                    // Jobs may still arrive there, so its walk begins anew in the next round.
                    cursors.remove(&broker);
                } else {
                    cursors.insert(broker, page.selected.next);
                }
            }
        }
        let next = (!survey.open.is_empty()).then(|| encode(action.word(), &cursors));
        Ok(Changed { total, next, unavailable: survey.finish()? })
    }
}

/// Rounds of requests to all brokers. A broker that has failed is not asked again.
pub(super) struct Survey<'a> {
    brokers: &'a dyn Brokers,
    open: Vec<String>,
    has_result: bool,
    unavailable: Vec<Unavailable>,
    rejection: Option<Error>,
    /// The response of a broker that lacks the topic or the group, and so has no jobs.
    absence: Option<Error>,
}

impl<'a> Survey<'a> {
    pub(super) fn new(brokers: &'a dyn Brokers) -> Self {
        let (open, unavailable) = (brokers.names(), Vec::new());
        Self { brokers, open, has_result: false, unavailable, rejection: None, absence: None }
    }

    pub(super) async fn ask<T>(
        &mut self,
        request: impl Fn(&str) -> Request<T>,
    ) -> Vec<(String, T)> {
        const ABSENT: [i32; 2] =
            [response::TOPIC_NOT_EXIST, response::SUBSCRIPTION_GROUP_NOT_EXIST];
        let (brokers, mut calls) = (self.brokers, Vec::new());
        for broker in std::mem::take(&mut self.open) {
            let request = request(&broker);
            calls.push(async move {
                let answer = brokers.call(&broker, request.command()).await;
                let is_only = answer.as_ref().is_ok_and(is_from_only_broker);
                (broker, is_only, answer.map(|answer| request.read(answer)))
            });
        }
        let mut answers = join_all(calls).await;
        // The home of a job queue has all its jobs, so no other broker is missed.
        if answers.iter().any(|(_, is_only, _)| *is_only) {
            answers.retain(|(_, is_only, _)| *is_only);
        }
        let mut results = Vec::new();
        for (broker, _, answer) in answers {
            match answer {
                Ok(Ok(result)) => {
                    self.has_result = true;
                    self.open.push(broker.clone());
                    results.push((broker, result));
                }
                Ok(Err(error @ Error::Refused { code, .. })) if ABSENT.contains(&code) => {
                    self.absence = Some(error);
                }
                Ok(Err(error)) => {
                    self.unavailable.push(match &error {
                        Error::Refused { code: response::REQUEST_CODE_NOT_SUPPORTED, .. } => {
                            Unavailable::too_old(broker)
                        }
                        other => Unavailable { broker, message: other.to_string() },
                    });
                    self.rejection = Some(error);
                }
                Err(message) => self.unavailable.push(Unavailable { broker, message }),
            }
        }
        results
    }

    /// Returns the brokers that have failed, unless all have.
    pub(super) fn finish(self) -> Result<Vec<Unavailable>, JobsError> {
        let failures = Vec::from_iter(self.unavailable.iter().map(Unavailable::to_string));
        match self.rejection.or(self.absence.filter(|_| failures.is_empty())) {
            _ if self.has_result => Ok(self.unavailable),
            Some(error) => Err(JobsError::Broker(error)),
            None if failures.is_empty() => Ok(Vec::new()),
            None => Err(JobsError::Unavailable(failures.join("; "))),
        }
    }
}

fn is_from_only_broker(answer: &Command) -> bool {
    answer.ext.get(IS_ONLY_BROKER).is_some()
}

fn encode<T: Serialize>(kind: &str, cursors: &T) -> String {
    BASE64_URL_SAFE_NO_PAD.encode(serde_json::to_vec(&(kind, cursors)).unwrap_or_default())
}

fn decode<T: DeserializeOwned + Default>(kind: &str, text: Option<&str>) -> Result<T, JobsError> {
    let Some(text) = text else { return Ok(T::default()) };
    let json = BASE64_URL_SAFE_NO_PAD.decode(text).map_err(|_| JobsError::Cursor)?;
    match serde_json::from_slice::<(String, T)>(&json) {
        Ok((own, cursors)) if own == kind => Ok(cursors),
        _ => Err(JobsError::Cursor),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};

    use futures::FutureExt;

    use super::*;

    struct HalfUpgraded;

    impl Brokers for HalfUpgraded {
        fn names(&self) -> Vec<String> {
            vec!["new".to_owned(), "old".to_owned()]
        }

        fn call<'a>(
            &'a self,
            name: &'a str,
            _request: Command,
        ) -> BoxFuture<'a, Result<Command, String>> {
            let code = if name == "old" {
                response::REQUEST_CODE_NOT_SUPPORTED
            } else {
                response::SUCCESS
            };
            Box::pin(async move { Ok(Command::response(code, "").with_body("{}")) })
        }
    }

    #[test]
    fn an_older_broker_is_named_with_the_remedy() {
        let jobs = Jobs { brokers: &HalfUpgraded, group: "q", topic: "q" };
        let counted = jobs.counts().now_or_never().expect("no wait").expect("counts");
        assert_eq!(counted.unavailable, [Unavailable::too_old("old".to_owned())]);
    }

    /// Knows only the requests of the last release, and would ignore newer conditions in them.
    struct Released;

    impl Brokers for Released {
        fn names(&self) -> Vec<String> {
            vec!["old".to_owned()]
        }

        fn call<'a>(
            &'a self,
            _name: &'a str,
            request: Command,
        ) -> BoxFuture<'a, Result<Command, String>> {
            use waybill_protocol::remoting::codes::own;
            let known = [own::BROWSE_JOBS, own::CHANGE_JOBS, own::CANCEL_JOBS, own::RETRY_JOBS];
            let code = if known.contains(&request.code) {
                response::SUCCESS
            } else {
                response::REQUEST_CODE_NOT_SUPPORTED
            };
            Box::pin(async move { Ok(Command::response(code, "").with_body("{}")) })
        }
    }

    #[test]
    fn an_older_broker_gets_no_condition_that_it_would_ignore() {
        let jobs = Jobs { brokers: &Released, group: "q", topic: "q" };
        let plain = JobFilter::default;
        for (filter, is_known) in [
            (plain(), true),
            (JobFilter { cause: Some("down".to_owned()), ..plain() }, false),
            (JobFilter { since_ms: Some(1), ..plain() }, false),
            (JobFilter { until_ms: Some(1), ..plain() }, false),
        ] {
            for action in [JobAction::Cancel, JobAction::Retry, JobAction::Run, JobAction::Redrive]
            {
                let changed = jobs.change(action, &filter, None).now_or_never().expect("no wait");
                assert_eq!(changed.is_ok(), is_known, "{action:?} {filter:?}");
            }
            let listed = jobs.list(&filter, 1, None).now_or_never().expect("no wait");
            assert_eq!(listed.is_ok(), is_known, "{filter:?}");
        }
    }

    /// The source moves its only job just after the target's first answer.
    #[derive(Default)]
    struct ScalingDown {
        has_moved: AtomicBool,
    }

    impl Brokers for ScalingDown {
        fn names(&self) -> Vec<String> {
            vec!["target".to_owned(), "source".to_owned()]
        }

        fn call<'a>(
            &'a self,
            name: &'a str,
            _request: Command,
        ) -> BoxFuture<'a, Result<Command, String>> {
            let mut page = ChangedJobs { is_draining: name == "source", ..ChangedJobs::default() };
            if !page.is_draining && self.has_moved.swap(true, Ordering::Relaxed) {
                page.selected.jobs = 1;
            }
            Box::pin(async move { Ok(Command::response(response::SUCCESS, "").with_json(&page)) })
        }
    }

    #[test]
    fn a_cancel_reaches_a_job_that_moves_to_a_broker_which_has_answered() {
        let brokers = ScalingDown::default();
        let jobs = Jobs { brokers: &brokers, group: "q", topic: "q" };
        let filter = JobFilter::default();
        let cancel = jobs.change(JobAction::Cancel, &filter, None);
        let changed = cancel.now_or_never().expect("no wait").expect("a result");
        assert_eq!((changed.total.selected.jobs, changed.next), (1, None));
    }
}
