//! Reads the states of children at all brokers, because an id names none.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio_util::sync::CancellationToken;
use waybill_protocol::internal::jobs::{Statuses, StatusesQuery};
use waybill_protocol::job::{JobRecord, JobState, JobStatus};
use waybill_protocol::remoting::Command;
use waybill_protocol::remoting::codes::{own, response};

use crate::core::Core;
use crate::core::manage::joins::{Child, ChildFinding};
use crate::core::state::joins::{JoinKey, kind_of};
use crate::error::BrokerError;
use crate::rows::join::EndKind;
use crate::server::peers;
use crate::{Broker, limits};

/// The most children of one question.
pub(super) const CHILDREN_AT_ONCE: usize = 256;

/// What it means that no broker has a child, or its result.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Absence {
    IsLoss,
    /// Just after a start, the list of brokers may be outdated.
    IsIgnored,
}

/// The answers of the brokers about one child.
#[derive(Default)]
struct Answers {
    ends: Vec<JobRecord>,
    /// It is unfinished, or was left out of a response for its size.
    is_pending: bool,
}

impl Answers {
    fn has_succeeded(&self) -> bool {
        self.ends.iter().any(|end| kind_of(end) == EndKind::Success)
    }

    fn finding(mut self, id: &str, are_all: bool) -> ChildFinding {
        if self.has_succeeded() {
            self.ends.retain(|end| kind_of(end) == EndKind::Success);
        } else if self.is_pending {
            return ChildFinding::Unfinished;
        }
        // Of equal ends the last is chosen, and a drained broker keeps only the bare end.
        self.ends.sort_by_key(|end| (end.status.result.is_some(), end.status.attempts));
        match JobRecord::choose(&self.ends) {
            Some(end) if are_all || end.status.ended_at.is_some() => {
                ChildFinding::Ended(Box::new(end))
            }
            None if are_all => {
                let message_id = id.to_owned();
                let lost =
                    JobStatus { state: JobState::Finished, message_id, ..JobStatus::default() };
                ChildFinding::Ended(Box::new(lost.into()))
            }
            _ => ChildFinding::Unknown,
        }
    }
}

/// Reads all children of some joins that are not known as successes.
pub(super) async fn read_joins(broker: &Broker, core: &Core, keys: &[JoinKey], absence: Absence) {
    let mut children = Vec::new();
    for key in keys {
        let mut from = 0;
        loop {
            let more = core.manage.open_children(key, from, CHILDREN_AT_ONCE - children.len());
            let Some(last) = more.last() else { break };
            from = last.index + 1;
            children.extend(more);
            if children.len() == CHILDREN_AT_ONCE {
                read(broker, core, std::mem::take(&mut children), absence).await;
            }
        }
    }
    read(broker, core, children, absence).await;
}

/// Reads children, and stores their ends. Returns the joins of those that have ended.
pub(super) async fn read(
    broker: &Broker,
    core: &Core,
    mut children: Vec<Child>,
    absence: Absence,
) -> BTreeSet<JoinKey> {
    children.sort_by(|one, other| one.queue.cmp(&other.queue));
    let mut changed = BTreeSet::new();
    for of_queue in children.chunk_by(|one, other| one.queue == other.queue) {
        for some in of_queue.chunks(CHILDREN_AT_ONCE) {
            if let Err(error) = read_some(broker, core, some.to_vec(), absence, &mut changed).await
            {
                tracing::debug!(%error, "cannot store the ends of a join's children, retrying");
                some.iter().for_each(|child| core.manage.doubt_join(&child.join));
            }
            tokio::task::yield_now().await;
        }
    }
    changed
}

/// Asks about children of one queue until a round brings no news, since responses have a size limit.
async fn read_some(
    broker: &Broker,
    core: &Core,
    mut open: Vec<Child>,
    absence: Absence,
    changed: &mut BTreeSet<JoinKey>,
) -> Result<(), BrokerError> {
    let mut missed = BTreeSet::new();
    while !open.is_empty() {
        let (answers, are_all) = ask(broker, core, &open).await;
        let mut ends = Vec::new();
        let mut others = Vec::new();
        let mut is_first_miss = false;
        for (child, answers) in open.into_iter().zip(answers) {
            let finding = answers.finding(&child.id, are_all);
            let ChildFinding::Ended(end) = &finding else {
                others.push((child, finding));
                continue;
            };
            let is_missing = kind_of(end) == EndKind::Lost;
            if is_missing && (absence == Absence::IsIgnored || !child.was_sent) {
                continue;
            }
            // A transfer between the answers of two brokers hides a job from both.
            if is_missing && missed.insert(child.id.clone()) {
                is_first_miss = true;
                others.push((child, ChildFinding::Unknown));
            } else {
                changed.insert(child.join.clone());
                ends.push((child, finding));
            }
        }
        if ends.is_empty() && !is_first_miss {
            return core.manage.record_findings(others).await;
        }
        core.manage.record_findings(ends).await?;
        open = others.into_iter().map(|(child, _)| child).collect();
    }
    Ok(())
}

/// Returns whether a job has the id of any of these children. A silent broker may leave that open.
pub(super) async fn has_any_job(broker: &Broker, core: &Core, children: &[Child]) -> Option<bool> {
    let (answers, are_all) = ask(broker, core, children).await;
    let is_found = answers.iter().any(|about| about.is_pending || !about.ends.is_empty());
    if is_found || are_all { Some(is_found) } else { None }
}

/// Returns the answers for each child, and whether all brokers have answered.
async fn ask(broker: &Broker, core: &Core, children: &[Child]) -> (Vec<Answers>, bool) {
    let mut answers = Vec::from_iter(children.iter().map(|_| Answers::default()));
    let queue = children.first().map_or("", |child| &child.queue);
    let ids = children.iter().map(|child| child.id.clone()).collect();
    let mut query =
        StatusesQuery { ids, only_ends: true, with_results: true, ..StatusesQuery::default() };
    let mut asked = Vec::from_iter(0..children.len());
    let never = CancellationToken::new();
    let mut are_all = true;
    match core.inspect.job_statuses((queue, queue), &query, (Duration::ZERO, None), &never).await {
        Ok(own) => add(&mut answers, &asked, own),
        Err(BrokerError::TopicNotFound(_)) => {}
        Err(_) => are_all = false,
    }
    // No other broker can know better about a child that has succeeded here.
    asked.retain(|at| answers.get(*at).is_some_and(|own| !own.has_succeeded()));
    if asked.is_empty() || !peers::share(broker, queue) {
        return (answers, are_all);
    }
    query.ids = asked.iter().filter_map(|at| Some(children.get(*at)?.id.clone())).collect();
    let mut request = Command::request(own::JOB_STATUSES).with_json(&query);
    request.ext.set("consumerGroup", queue);
    request.ext.set("topic", queue);
    let read = |answer: &Command| match answer.code {
        response::SUCCESS => answer.json().ok(),
        response::TOPIC_NOT_EXIST => Some(Statuses::default()),
        _ => None,
    };
    let (others, are_others_all) =
        peers::ask_about_with(broker, queue, &request, limits::CLUSTER_CALL_TIMEOUT, read).await;
    others.into_iter().for_each(|statuses| add(&mut answers, &asked, statuses));
    (answers, are_all && are_others_all)
}

/// Adds one broker's response. `asked` has the index in `answers` of each id of its request.
fn add(answers: &mut [Answers], asked: &[usize], Statuses { jobs, pending }: Statuses) {
    for (index, end) in jobs {
        if let Some(about) = asked.get(index).and_then(|at| answers.get_mut(*at)) {
            about.ends.push(end);
        }
    }
    for index in pending {
        if let Some(about) = asked.get(index).and_then(|at| answers.get_mut(*at)) {
            about.is_pending = true;
        }
    }
}
