//! The members that a sidecar lists in VOUCH_FOR_CLIENTS.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::remoting::{JsonBody, VouchRequest};

/// Ext field of the response: the version of the sidecar's list that the broker has, or 0.
///
/// A broker that ignores lists does not send it.
pub const MEMBERS_VERSION: &str = "membersVersion";
/// Ext field of the request: the milliseconds since the sidecar started.
pub const UPTIME_MS: &str = "uptimeMs";
/// Ext field of the response to LIST_LEASES for one client: the lease time at which the client
/// returned from an outage so long that it may have stopped retrying its acks.
pub const LONG_OUTAGE_END: &str = "longOutageEnd";
/// Ext field of the same response: the cancelled or timed-out jobs on which the client may still
/// be working, as a JSON list of topic, queue id, offset and pop time.
pub const REVOKED_JOBS: &str = "revokedJobs";
/// Ext field of the same response, as a JSON pair: the number of the group's members, and a hash
/// of each that has had such a job at this broker.
pub const REVOKED_MEMBERS: &str = "revokedMembers";
/// The longest time between two reports of a sidecar that has workers.
pub const HEARTBEAT_PERIOD_MS: i64 = 10_000;
/// The most members in one list.
pub const MEMBERS_MAX: usize = 40_000;
/// A member with more topics lists none, and is assumed to read all of its group's.
pub const TOPICS_MAX: usize = 16;

/// Whether a member can take a job. If sidecars disagree, the earliest variant applies.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum MemberState {
    /// It keeps failing, so a broker withholds jobs. No sidecar reports this state.
    BackingOff,
    /// It asks for jobs, and has a free slot.
    Receiving,
    /// It asks for jobs, but its sidecar withholds them to isolate a suspect.
    BesideSuspect,
    /// All its slots are busy.
    Full,
    /// It gets no new job, because its pod or its sidecar is stopping.
    Draining,
    /// It asks for no job. A state of a later release reads as this one.
    #[default]
    #[serde(other)]
    NotReceiving,
}

/// The part of a worker's concurrency that one group cannot use at present.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(default)]
pub struct SlotShare {
    /// The slots that are left for the group, including those of its running jobs. This field
    /// comes first, so that the least of two shares is the one that knows of more taken slots.
    pub left: u32,
    /// The slots of functions that have ignored their stop.
    pub stuck: u32,
    /// The slots of the jobs of the worker's other queues.
    pub elsewhere: u32,
}

/// One client in one group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct MemberReport {
    /// The client id.
    pub client: String,
    /// The consumer group.
    pub group: String,
    /// Its topics; empty if they are unknown or too many.
    pub topics: Vec<String>,
    /// Its slots, if they are limited.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub slots: Option<u32>,
    /// Whether `auto` has chosen that number.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_auto: bool,
    /// Whether it is a remoting consumer, whose pops and leases carry no client id.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_remoting: bool,
    /// Whether it has more than one job. Stated only if there are several brokers.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_several_jobs: bool,
    /// Present if some of its slots are stuck, or serve other groups.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub share: Option<SlotShare>,
    /// Its state.
    pub state: MemberState,
}

/// All members of one sidecar. It replaces that sidecar's previous list.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct MemberList {
    /// Changes with the content; 0 for the empty list.
    pub version: u64,
    /// The members.
    pub members: Vec<MemberReport>,
}

/// The whole body of VOUCH_FOR_CLIENTS.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct SidecarReport {
    /// The part that every release reads.
    #[serde(flatten)]
    pub liveness: VouchRequest,
    /// Absent if the broker has the current list.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub member_list: Option<MemberList>,
    /// For each client that is gone and may return: the age, in milliseconds, from which its jobs
    /// are known to have reached it.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub reached_ms: BTreeMap<String, u32>,
}

impl JsonBody for SidecarReport {}
