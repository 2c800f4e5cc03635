//! The bodies of SYNC_SESSIONS.
//!
//! The stream and the calls of a worker's session may reach different sidecars, so only the brokers
//! know all its jobs. A request may wait, and the broker then responds when it has news.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::message::java_hash;
use crate::remoting::{AdoptableLease, JsonBody};

/// The most sessions in one request.
pub const SESSIONS_MAX: usize = 1_000;
/// The longest wait of a request.
pub const WAIT_MS_MAX: u64 = 30_000;
/// The least time between two responses with ordinary news, such as a busy session's next jobs.
pub const NEWS_PERIOD_MS: u64 = 750;

/// Returns whether a client id is `HOST@RANDOM@session`, perhaps followed by an access key.
///
/// The id says so because it is all that a broker stores of a holder.
#[must_use]
pub fn is_session(client: &str) -> bool {
    let mut parts = client.split('@');
    parts.nth(1) != Some("http") && parts.next() == Some("session")
}

/// A worker with several queues has a session for each: `HOST@RANDOM`, this mark, and the queue.
pub const QUEUE_MARK: char = '+';

/// Returns the part of a client id that all sessions of one worker have in common.
#[must_use]
pub fn worker_of(client: &str) -> &str {
    let is_in_name = |worker: &str| worker.matches('@').count() == 1;
    match client.split_once(QUEUE_MARK) {
        Some((worker, _)) if is_in_name(worker) && is_session(client) => worker,
        _ => client,
    }
}

/// The sessions of one worker with several queues.
///
/// They also have one access key, so that no user can join another's worker by taking its name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Siblings<'a> {
    /// The part of their ids before the queue.
    prefix: &'a str,
    /// The part after the queue.
    suffix: &'a str,
}

impl<'a> Siblings<'a> {
    /// Returns `None` unless the client is such a session.
    #[must_use]
    pub fn of(client: &'a str) -> Option<Self> {
        let queue_start = worker_of(client).len() + QUEUE_MARK.len_utf8();
        let (prefix, rest) = client.split_at_checked(queue_start)?;
        let suffix = rest.get(rest.find('@')?..)?;
        Some(Self { prefix, suffix })
    }

    /// Returns whether a client is one of them.
    #[must_use]
    pub fn contains(self, client: &str) -> bool {
        Siblings::of(client).is_some_and(|other| other == self)
    }

    /// Returns their entries in a map by client id.
    pub fn among<V>(
        self,
        clients: &'a BTreeMap<Arc<str>, V>,
    ) -> impl Iterator<Item = (&'a Arc<str>, &'a V)> {
        clients
            .range::<str, _>((Bound::Included(self.prefix), Bound::Unbounded))
            .take_while(move |(client, _)| client.starts_with(self.prefix))
            .filter(move |(client, _)| self.contains(client))
    }
}

/// Returns a key that a client shares with its [`Siblings`], and with no other client.
#[must_use]
pub fn worker_key(client: &str) -> Cow<'_, str> {
    match Siblings::of(client) {
        Some(Siblings { prefix, suffix }) => Cow::Owned(format!("{prefix}{suffix}")),
        None => Cow::Borrowed(client),
    }
}

/// Hashes an attempt id; 0 stands for none. Collisions within one client are negligible.
#[must_use]
#[inline]
pub fn attempt_hash(attempt_id: Option<&str>) -> u32 {
    match attempt_id {
        None | Some("") => 0,
        Some(id) => java_hash(id).cast_unsigned().max(1),
    }
}

/// The request.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct SessionQuery {
    /// The sessions that the sidecar follows.
    pub sessions: Vec<KnownSession>,
    /// The longest wait for news, up to [`WAIT_MS_MAX`]. Brokers up to 0.4.0 respond at once.
    pub wait_ms: u64,
}

/// What a sidecar knows of a session.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct KnownSession {
    /// Its client id.
    pub client: String,
    /// Its consumer group.
    pub group: String,
    /// The version of the broker's last answer, or 0.
    pub version: u64,
    /// The number of jobs that it runs at once, if it has told this sidecar.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub concurrency: Option<u16>,
}

/// The response.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct SessionUpdates {
    /// The sessions that have changed.
    pub sessions: Vec<SessionState>,
    /// The time for which the broker had waited when it read them. Absent if it does not wait.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub waited_ms: Option<u64>,
}

/// The whole state of a session at one broker.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct SessionState {
    /// Its client id.
    pub client: String,
    /// Changes with the content.
    pub version: u64,
    /// The number of jobs that it runs at once, as any sidecar has said.
    pub concurrency: Option<u16>,
    /// Whether the broker takes it to be alive.
    pub is_connected: bool,
    /// Whether its group has jobs whose holder has died.
    pub has_suspects: bool,
    /// The time until its pod is killed, if that was announced.
    pub ends_in_ms: Option<i64>,
    /// Its running jobs.
    pub leases: Vec<SessionLease>,
    /// The jobs that were taken from it, and for which it has reported no outcome.
    pub stops: Vec<StoppedJob>,
}

/// A running job of a session.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct SessionLease {
    /// The lease.
    pub lease: AdoptableLease,
    /// The [`attempt_hash`] of its receive.
    pub attempt: u32,
    /// Whether any sidecar may renew it.
    pub is_adoptable: bool,
    /// The limit on the session's leases while it has this one, which is a suspect.
    pub leases_max: Option<usize>,
}

/// A delivery that a session must stop working on.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct StoppedJob {
    /// The topic.
    pub topic: String,
    /// Queue id, offset and pop time.
    pub delivery: (u32, u64, i64),
    /// Empty if the message is no longer stored.
    pub message_id: String,
    /// The reason.
    pub reason: StopReason,
}

/// The reason why a delivery has ended.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum StopReason {
    /// The job was cancelled.
    Cancelled,
    /// It has reached its job timeout or its stall timeout.
    Timeout,
    /// Any other reason, also that of a later release.
    #[default]
    #[serde(other)]
    Lost,
}

impl StopReason {
    /// Returns the name in JSON.
    #[must_use]
    pub fn word(self) -> &'static str {
        match self {
            Self::Cancelled => "cancelled",
            Self::Timeout => "timeout",
            Self::Lost => "lost",
        }
    }
}

impl JsonBody for SessionQuery {}
impl JsonBody for SessionUpdates {}
