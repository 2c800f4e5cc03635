//! Types shared by the batcher and its users.

use std::sync::Arc;

use prometheus_client::encoding::EncodeLabelValue;
use waybill_protocol::handle::TopicType;

/// The operation to perform on a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, EncodeLabelValue)]
pub enum LeaseAction {
    /// End the lease because the message is processed.
    Ack,
    /// Move the lease's deadline.
    Change,
}

/// The origin of an ack or lease change. Variant names appear as metric labels.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, EncodeLabelValue)]
pub enum Initiator {
    /// The client acked or nacked the message.
    Client,
    /// The sidecar renews a lease that is due.
    Renewal,
    /// The lease is released because the client is lost or the sidecar is stopping.
    Disconnect,
    /// The lease is released because the response to a receive could not be written.
    Undelivered,
    /// The popped message does not match the filter, or its receive was cancelled.
    Filter,
    /// A simple consumer extends its lease.
    Extension,
    /// The lease is ended because the work on its message takes too long.
    WorkLimit,
}

impl Initiator {
    /// All variants in discriminant order.
    pub const ALL: [Self; 7] = [
        Self::Client,
        Self::Renewal,
        Self::Disconnect,
        Self::Undelivered,
        Self::Filter,
        Self::Extension,
        Self::WorkLimit,
    ];
}

/// The scope of one request: one action on one group's leases in one real topic.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Target {
    /// The operation.
    pub kind: LeaseAction,
    /// The consumer group.
    pub group: Arc<str>,
    /// The topic that the client asked for.
    pub topic: Arc<str>,
    /// Whether the messages are stored in that topic or in one of its retry topics.
    pub topic_type: TopicType,
}

/// The form in which leases are sent to a broker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SendMode {
    /// One request per lease.
    Singly,
    /// Many leases per request.
    Batches {
        /// The maximum number of entries; at least 1.
        entries: usize,
        /// The maximum body size, which a single entry may exceed.
        bytes: usize,
    },
}

/// The send modes and limits for a broker. Fetched at every step, so changes take effect at once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Plan {
    /// The send mode of acks.
    pub acks: SendMode,
    /// The send mode of changes.
    pub changes: SendMode,
    /// The maximum number of single requests in flight; at least 1.
    pub singly: usize,
    /// The maximum number of batches in flight per target; at least 1.
    pub batches_per_target: usize,
    /// The maximum number of batches in flight over all targets.
    pub batches: usize,
}

impl Plan {
    pub(super) fn sending(&self, kind: LeaseAction) -> SendMode {
        match kind {
            LeaseAction::Ack => self.acks,
            LeaseAction::Change => self.changes,
        }
    }
}
