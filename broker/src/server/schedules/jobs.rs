//! Stores, finds and cancels the jobs of schedules, at whichever broker they belong to.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::time::Duration;

use futures::future::join_all;
use tokio_util::sync::CancellationToken;
use waybill_protocol::internal::consistent_hash::bucket_of;
use waybill_protocol::internal::job_queue::UNIQUE_KEY;
use waybill_protocol::internal::jobs::StatusesQuery;
use waybill_protocol::internal::schedules::{Definition, JobTemplate, Overlap, RefusalKind};
use waybill_protocol::job::JobState;
use waybill_protocol::message::java_hash;

use super::peer::{self, PeerRequest};
use super::{Queue, Rejection};
use crate::Broker;
use crate::core::schedules::rooms;
use crate::core::{JobSelector, MessageSelector, OutgoingMessage, Send};
use crate::error::BrokerError;
use crate::rows::schedule::RoomRow;
use crate::server::peers;
use crate::server::send_once::planned::{self, SentJob};

/// All that the jobs of one send have in common.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Destination {
    topic: String,
    priority: Option<i32>,
    /// A unique key may have to wait for another broker, and must not hold up other jobs.
    has_unique_key: bool,
    /// The broker and the message queue of an order key, or the home of the topic.
    place: Option<(String, i32)>,
}

/// Finds the destinations of jobs. It asks the other brokers once for each ordered queue.
#[derive(Default)]
pub(super) struct Router(BTreeMap<String, Result<Vec<(String, i32)>, BrokerError>>);

impl Router {
    pub(super) async fn route(
        &mut self,
        queue: &Queue<'_>,
        definition: &Definition,
    ) -> Result<Destination, BrokerError> {
        let topic = target(queue, definition).to_owned();
        let JobTemplate { priority, message_group, .. } = &definition.job;
        // The jobs may be for another queue than that of the schedule, with another home.
        let mut place = queue.core.state.other_home(&topic).map(|home| (home, -1));
        // An order key holds only among the jobs of one message queue, so choose as a sidecar does.
        if let Some(key) = message_group {
            let found = match self.0.entry(topic.clone()) {
                Entry::Occupied(known) => known.into_mut(),
                Entry::Vacant(new) => new.insert(write_queues(queue.broker, &topic).await),
            };
            let queues = found.as_ref().map_err(BrokerError::clone)?;
            place = queues.get(bucket_of(java_hash(key), queues.len().max(1))).cloned();
        }
        let has_unique_key = definition.overlap == Overlap::Skip
            || definition.job.properties.contains_key(UNIQUE_KEY);
        Ok(Destination { topic, priority: *priority, has_unique_key, place })
    }
}

/// Returns the job queue that gets the jobs of a schedule.
pub(super) fn target<'a>(queue: &'a Queue<'_>, definition: &'a Definition) -> &'a str {
    definition.target.as_deref().unwrap_or(queue.name())
}

/// Returns the dates of room that have earned a job its place, and that the store still lacks.
pub(super) fn unstored_rooms(queue: &Queue<'_>) -> RoomRow {
    let awaited = queue.table.index().rooms.awaited();
    let mut dates = RoomRow::new();
    for (target, stored_ms) in awaited {
        let name = if target.is_empty() { queue.name() } else { &target };
        let Some(seen_ms) = seen_room_ms(queue.broker, name) else { continue };
        let seen_ms = seen_ms.min(queue.date());
        if rooms::differ(seen_ms, stored_ms) {
            dates.insert(target, seen_ms);
        }
    }
    dates
}

/// Returns the latest date since the broker's start at which a worker had room for a job.
pub(super) fn seen_room_ms(broker: &Broker, target: &str) -> Option<i64> {
    let has_pullers = broker.clients().is_read(target, target);
    Some(broker.core().schedules.room_ms(target, has_pullers)).filter(|ms| *ms != i64::MIN)
}

/// Returns the writable message queues of a topic, sorted by broker.
async fn write_queues(broker: &Broker, topic: &str) -> Result<Vec<(String, i32)>, BrokerError> {
    let (mut places, are_all) = peer::locate(broker, topic).await;
    if !are_all {
        let reason = "a job with an order key needs every broker, but one does not respond";
        return Err(BrokerError::PeerUnavailable(reason.into()));
    }
    places.push(peer::place(broker, topic));
    places.sort_by(|one, other| one.broker.cmp(&other.broker));
    let mut queues = Vec::new();
    for place in places {
        queues.extend((0..place.write_queues).map(|number| (place.broker.clone(), number)));
    }
    Ok(queues)
}

/// Sends jobs of one schedule for a request.
pub(super) async fn send_all(
    queue: &Queue<'_>,
    definition: &Definition,
    jobs: Vec<OutgoingMessage>,
) -> Result<Vec<SentJob>, Rejection> {
    let destination = Router::default().route(queue, definition).await?;
    send(queue.broker, &destination, jobs).await.map_err(|error| match error {
        BrokerError::TopicFull(_) => Rejection::Refused(RefusalKind::QueueFull, error.to_string()),
        other => other.into(),
    })
}

/// Stores the jobs whose ids and unique keys are new, and returns a result for each job.
pub(super) async fn send(
    broker: &Broker,
    Destination { topic, place, .. }: &Destination,
    jobs: Vec<OutgoingMessage>,
) -> Result<Vec<SentJob>, BrokerError> {
    match place {
        Some((other, queue_id)) if other != broker.name() => {
            let jobs = jobs.into_iter().map(peer::WireJob::from).collect();
            let request = PeerRequest::Store { topic: topic.clone(), queue_id: *queue_id, jobs };
            Ok(peer::call(broker, other, &request).await?.sent)
        }
        _ => store(broker, topic, place.as_ref().map_or(-1, |(_, id)| *id), jobs).await,
    }
}

/// Like [`send`], at this broker. A negative `queue_id` stands for any.
pub(super) async fn store(
    broker: &Broker,
    topic: &str,
    queue_id: i32,
    messages: Vec<OutgoingMessage>,
) -> Result<Vec<SentJob>, BrokerError> {
    let queue = Queue::open(broker, topic)?;
    let send = Send {
        topic: topic.to_owned(),
        queue_id,
        default_queues: 0,
        sys_flag: 0,
        born_timestamp: queue.date(),
        born_host: broker.store_host(),
        reconsume_times: 0,
        messages,
    };
    Box::pin(planned::send(broker, &queue.topic, send)).await
}

/// Returns the states of the jobs that a broker knows. `withdraws` cancels those that have not
/// begun, and then only these are reported as cancelled.
pub(super) async fn find(
    broker: &Broker,
    topic: &str,
    mut ids: Vec<String>,
    withdraws: bool,
) -> BTreeMap<String, JobState> {
    let mut states = find_here(broker, topic, ids.clone(), withdraws).await;
    ids.retain(|id| !states.contains_key(id));
    if !ids.is_empty() && peers::share(broker, topic) {
        let request = PeerRequest::Find { topic: topic.to_owned(), ids, withdraws };
        let (answers, _are_all) = peer::ask_about(broker, topic, &request).await;
        states.extend(answers.into_iter().flat_map(|answer| answer.states));
    }
    states
}

/// Like [`find`], at this broker. A job that cannot be read or cancelled stays as it is.
pub(super) async fn find_here(
    broker: &Broker,
    topic: &str,
    ids: Vec<String>,
    withdraws: bool,
) -> BTreeMap<String, JobState> {
    let core = &broker.core();
    let query = StatusesQuery { ids, ..StatusesQuery::default() };
    let never = CancellationToken::new();
    let search = core.inspect.job_statuses((topic, topic), &query, (Duration::ZERO, None), &never);
    let found = Box::pin(search).await.unwrap_or_default().jobs;
    let results = found.into_iter().map(|(_, job)| async move {
        let status = job.status;
        if !withdraws {
            return (status.message_id, status.state);
        }
        let selector = JobSelector::Search(MessageSelector::Id(status.message_id.clone()));
        let is_new = status.state == JobState::Waiting && status.started_at.is_none();
        if is_new && core.manage.cancel_job(topic, topic, selector, false).await.is_ok() {
            return (status.message_id, JobState::Cancelled);
        }
        (status.message_id, JobState::Finished)
    });
    join_all(results).await.into_iter().collect()
}
