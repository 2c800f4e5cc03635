//! SHARE_SCHEDULES: what brokers ask each other about schedules and their jobs.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use waybill_protocol::internal::schedules::JobTemplate;
use waybill_protocol::job::JobState;
use waybill_protocol::remoting::codes::{own, response};
use waybill_protocol::remoting::{Command, JsonBody};
use waybill_protocol::topic::perm;

use super::moves::{self, Page};
use super::targets::Target;
use super::{Queue, is_writable, jobs};
use crate::Broker;
use crate::core::OutgoingMessage;
use crate::error::BrokerError;
use crate::rows::schedule::Role;
use crate::server::send_once::planned::SentJob;
use crate::server::{HandlerResult, ok_json, peers};

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase", rename_all_fields = "camelCase")]
pub(super) enum PeerRequest {
    /// Returns a [`Place`] for each of these job queues.
    Locate { queues: Vec<String> },
    /// Returns the [`Target`] for a job queue that has its home at this broker.
    Describe { queue: String },
    /// Stores jobs whose order key belongs to this broker.
    Store { topic: String, queue_id: i32, jobs: Vec<WireJob> },
    /// See [`jobs::find`].
    Find { topic: String, ids: Vec<String>, withdraws: bool },
    /// Stores a part of the schedules that are moving here.
    Receive(Box<Page>),
    /// Ends a move. The sender no longer fires the schedules.
    Activate { queue: String, move_id: i64 },
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct PeerAnswer {
    pub(super) places: Vec<Place>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) target: Option<Target>,
    pub(super) sent: Vec<SentJob>,
    pub(super) states: BTreeMap<String, JobState>,
}

impl JsonBody for PeerRequest {}
impl JsonBody for PeerAnswer {}

/// What one broker is to a job queue.
#[derive(Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct Place {
    pub(super) broker: String,
    pub(super) is_writable: bool,
    /// The number of message queues that take jobs.
    pub(super) write_queues: i32,
    pub(super) role: Option<Role>,
    pub(super) is_changing_role: bool,
}

/// A job on its way to another broker.
#[derive(Serialize, Deserialize)]
pub(super) struct WireJob {
    /// Only its body is set.
    content: JobTemplate,
    properties: String,
}

impl From<OutgoingMessage> for WireJob {
    fn from(job: OutgoingMessage) -> Self {
        let mut content = JobTemplate::default();
        content.set_body(&job.body);
        Self { content, properties: job.properties }
    }
}

/// SHARE_SCHEDULES.
pub(in crate::server) async fn answer(broker: &Broker, command: &Command) -> HandlerResult {
    let mut answer = PeerAnswer::default();
    match command.json()? {
        PeerRequest::Locate { queues } => {
            answer.places = queues.iter().map(|name| place(broker, name)).collect();
            // A role counts only once a restart would find it.
            broker.core().state.store().barrier().await?;
        }
        PeerRequest::Describe { queue } => answer.target = Target::here(broker, &queue),
        PeerRequest::Store { topic, queue_id, jobs } => {
            let message = |WireJob { content, properties }| OutgoingMessage {
                flag: 0,
                body: content.bytes().unwrap_or_default(),
                properties,
            };
            let messages = jobs.into_iter().map(message).collect();
            answer.sent = jobs::store(broker, &topic, queue_id, messages).await?;
        }
        PeerRequest::Find { topic, ids, withdraws } => {
            answer.states = jobs::find_here(broker, &topic, ids, withdraws).await;
        }
        PeerRequest::Receive(page) => moves::receive(broker, *page).await?,
        PeerRequest::Activate { queue, move_id } => {
            moves::activate(broker, &queue, move_id).await?
        }
    }
    Ok(ok_json(&answer))
}

/// Returns what this broker is to a job queue.
pub(super) fn place(broker: &Broker, name: &str) -> Place {
    let mut place = Place {
        broker: broker.name().to_owned(),
        is_writable: is_writable(broker, name),
        ..Place::default()
    };
    if let Ok(queue) = Queue::open(broker, name) {
        if place.is_writable && queue.topic.config.perm & perm::WRITE != 0 {
            place.write_queues = queue.topic.config.write_queue_nums;
        }
        let index = queue.table.index();
        place.role.clone_from(&index.role);
        place.is_changing_role = index.is_changing_role;
    }
    place
}

/// Returns what the other brokers are to a job queue, and whether all have responded.
pub(super) async fn locate(broker: &Broker, queue: &str) -> (Vec<Place>, bool) {
    let request = PeerRequest::Locate { queues: vec![queue.into()] };
    let (answers, are_all) = ask_about(broker, queue, &request).await;
    (answers.into_iter().flat_map(|answer| answer.places).collect(), are_all)
}

/// Returns the answers of the other brokers, and whether all have responded.
pub(super) async fn ask(broker: &Broker, request: &PeerRequest) -> (Vec<PeerAnswer>, bool) {
    if !peers::has_any(broker) {
        return (Vec::new(), true);
    }
    Box::pin(peers::ask(broker, &Command::request(own::SHARE_SCHEDULES).with_json(request))).await
}

/// Like [`ask`], for the brokers of one job queue.
pub(super) async fn ask_about(
    broker: &Broker,
    queue: &str,
    request: &PeerRequest,
) -> (Vec<PeerAnswer>, bool) {
    if !peers::share(broker, queue) {
        return (Vec::new(), true);
    }
    let command = Command::request(own::SHARE_SCHEDULES).with_json(request);
    Box::pin(peers::ask_about(broker, queue, &command)).await
}

/// Returns the answer of one broker.
///
/// # Errors
/// [`BrokerError::NotFound`] if the cluster has no such broker.
pub(super) async fn call(
    broker: &Broker,
    name: &str,
    request: &PeerRequest,
) -> Result<PeerAnswer, BrokerError> {
    let failure = |reason: String| BrokerError::PeerUnavailable(format!("{name}: {reason}"));
    let command = Command::request(own::SHARE_SCHEDULES).with_json(request);
    let answer = Box::pin(peers::call(broker, name, &command)).await.map_err(failure)?;
    let answer = answer.ok_or_else(|| BrokerError::NotFound(format!("no broker is {name}")))?;
    if answer.code != response::SUCCESS {
        return Err(failure(answer.remark.unwrap_or_default()));
    }
    Ok(answer.json()?)
}
