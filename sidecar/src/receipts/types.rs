//! Types shared by the receipt manager and its callers.

use waybill_protocol::handle::ReceiptHandle;

/// Whether `enableGrpcChannelReceiptHandleRenew` applies to a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum RenewalRule {
    /// It does, unless the group overrides it.
    Configured,
    /// The leases are always renewed, as those of remoting clients and sessions are.
    Always,
}

/// A lease's renewal mode. It is fixed at the pop, even if the settings change later.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Mode {
    /// A short lease that is renewed while the client has the message.
    Renew,
    /// One long lease, which is extended only for the job's time in the client's buffer. It is
    /// released if the client leaves.
    Keep,
    /// Like [`Mode::Keep`], but this sidecar does not release it.
    Passive,
}

/// The holder of a lease. The topic is the one the client requested, never a retry topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Holder<'a> {
    /// The client id.
    pub client: &'a str,
    /// The consumer group.
    pub group: &'a str,
    /// The topic.
    pub topic: &'a str,
}

/// A popped message that is about to be delivered.
#[derive(Clone, Debug)]
pub struct ReceivedLease {
    /// The handle that the broker issued.
    pub handle: ReceiptHandle,
    /// The message id the client sees.
    pub message_id: String,
    /// The number of earlier deliveries, which selects the backoff when renewal ends.
    pub reconsume_times: i32,
    /// The mode chosen by [`initial_lease`](super::initial_lease).
    pub mode: Mode,
}

/// A lease that another sidecar delivered with renewal off, and that this one does not adopt.
#[derive(Clone, Debug)]
pub struct InheritedLease {
    /// The topic.
    pub topic: String,
    /// A handle of the delivery, whose invisible time is the length of the lease.
    pub handle: ReceiptHandle,
    /// The number of earlier deliveries.
    pub reconsume_times: i32,
    /// The time until its deadline.
    pub left_ms: i64,
}

/// The result of one `register` call.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Registration {
    /// The number of its messages that are now tracked.
    pub tracked: usize,
    /// Indexes of the messages not tracked because of a limit, which the metrics count. They may
    /// still be delivered, but their leases are not renewed.
    pub refused: Vec<usize>,
    /// The client is lost or the sidecar is releasing everything, so the messages are being
    /// released and must not be delivered.
    pub client_gone: bool,
}

/// The outcome of an ack or of a forward to the dead-letter topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AckOutcome {
    /// The broker applied it, and the handle is dropped.
    Done,
    /// The broker reported INVALID_RECEIPT_HANDLE, and the handle is dropped.
    Gone,
    /// The ack did not reach the broker, or its result is unknown. The manager retries it, because
    /// not every client does.
    Pending,
    /// Any other failure. The handle stays and is renewed, so that the client can retry.
    Failed,
}

/// The outcome of a change of the invisible duration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ChangeOutcome {
    /// The client extended the lease. Renewal continues from the new handle's deadline.
    Extended(ReceiptHandle),
    /// The client nacked the message, so it is no longer renewed or released. Old handles resolve
    /// to the new one until its deadline.
    Relinquished(ReceiptHandle),
    /// The broker reported the handle as invalid, and it is dropped.
    Gone,
    /// A nack failed or has an unknown result. Renewal stops, and the manager retries the nack
    /// until it succeeds or the lease expires.
    NackPending,
    /// Any other failure. The handle is unchanged.
    Failed,
}

/// The treatment of open leases when the sidecar stops.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DrainPolicy {
    /// Release them, so that other consumers get the messages at once.
    Release,
    /// Let them expire. Until then, clients may ack through another sidecar.
    LeaveToLease,
}

/// The result of a drain.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DrainReport {
    /// Leases released.
    pub returned: u64,
    /// Leases still tracked: unfinished acks, failed releases and leases left to expire.
    pub left: u64,
}

/// The manager's current counts, named after their metrics.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Stats {
    /// All tracked handles.
    pub tracked: u64,
    /// Handles in [`Mode::Keep`] or [`Mode::Passive`].
    pub kept: u64,
    /// Handles whose renewal failed permanently.
    pub gave_up: u64,
    /// Handles in backoff, remembered only for late acks.
    pub let_go: u64,
    /// Handles that are due and wait for request capacity.
    pub due: u64,
    /// Handles in requests in flight.
    pub in_flight: u64,
    /// Handles being released, whether queued or in flight.
    pub returning: u64,
    /// Clients that have leases or were lost recently.
    pub clients: u64,
}

/// The messages of one pop, before the client gets them.
#[derive(Clone, Copy, Debug)]
pub struct Offer<'a> {
    /// The broker that leased them.
    pub broker: &'a str,
    /// Their number.
    pub messages: usize,
    /// The broker's limit on the client's total leases, if suspects are involved.
    pub leases_max: Option<usize>,
}
