//! The parameters of a run, drawn from its seed.

use crate::rng::Rng;

/// The groups of the push consumers and of the simple consumers.
pub const GROUPS: [&str; 2] = ["pushers", "simples"];
/// The groups' `consumeTimeoutMinute` of 1, in milliseconds.
pub const CONSUME_TIMEOUT_MS: i64 = 60_000;

/// The parameters of a run. Durations are in milliseconds, probabilities in thousandths.
///
/// The field names appear in the trace.
#[derive(Debug, Clone)]
pub struct Plan {
    /// Brokers.
    pub brokers: usize,
    /// Sidecars.
    pub sidecars: usize,
    /// Push consumers, whose leases the sidecar manages.
    pub push: usize,
    /// Simple consumers, which manage their own leases.
    pub simple: usize,
    /// Messages to send.
    pub messages: usize,
    /// Queues of the topic on each broker.
    pub queues: i32,
    /// Length of the period with faults.
    pub chaos_ms: i64,
    /// Maximum interval between faults, or 0 for no faults.
    pub fault_every_ms: i64,
    /// Longest delay of a message between sidecar and broker, in each direction.
    pub delay_ms: i64,
    /// Chance that such a message is lost.
    pub loss: i64,
    /// Longest time a sync takes.
    pub sync_ms: i64,
    /// `clientGoneAfter` of the brokers.
    pub gone_after_ms: i64,
    /// `enableGrpcChannelReceiptHandleRenew`.
    pub renew: bool,
    /// `enableBatchAck` and `enableBatchChangeInvisibleTime`.
    pub batch: bool,
    /// `defaultInvisibleTimeMills`.
    pub lease_ms: i64,
    /// Maximum time a consumer works on a message.
    pub work_ms: i64,
    /// Maximum deliveries per message.
    pub attempts: i32,
    /// Number of message groups, or 0 for unordered consumption.
    pub message_groups: i64,
    /// Whether brokers imitate Apache's: changes replace handles, and liveness is not tracked.
    pub moving: bool,
    /// Maximum interval between renewal switch changes or sidecar drains, or 0 for none.
    pub upkeep_every_ms: i64,
    /// Delayed and half messages to send.
    pub promises: usize,
    /// Extra bytes per message, so that a run spans several log segments.
    pub padding: usize,
    /// Whether disks are slow at times.
    pub slow_disks: bool,
}

impl Plan {
    /// Draws a plan.
    #[must_use]
    pub fn of(rng: &mut Rng) -> Self {
        let calm = rng.chance(150);
        Self {
            brokers: usize::try_from(*rng.pick(&[1, 1, 2])).unwrap_or(1),
            sidecars: usize::try_from(rng.within(1..=3)).unwrap_or(1),
            push: usize::try_from(rng.within(1..=3)).unwrap_or(1),
            simple: usize::try_from(rng.within(1..=2)).unwrap_or(1),
            messages: usize::try_from(rng.within(10..=40)).unwrap_or(10),
            queues: i32::try_from(rng.within(1..=3)).unwrap_or(1),
            chaos_ms: rng.within(15_000..=45_000),
            fault_every_ms: if calm { 0 } else { rng.within(2_000..=12_000) },
            delay_ms: *rng.pick(&[0, 2, 20, 150]),
            loss: if calm { 0 } else { *rng.pick(&[0, 0, 10, 50]) },
            sync_ms: *rng.pick(&[0, 2, 10, 100]),
            gone_after_ms: *rng.pick(&[4_000, 8_000]),
            renew: rng.chance(700),
            batch: rng.chance(600),
            lease_ms: rng.within(6_000..=12_000),
            work_ms: *rng.pick(&[500, 5_000, 25_000]),
            attempts: i32::try_from(rng.within(3..=8)).unwrap_or(3),
            message_groups: *rng.pick(&[0, 0, 1, 4]),
            moving: rng.chance(250),
            upkeep_every_ms: *rng.pick(&[0, 6_000, 15_000]),
            promises: usize::try_from(rng.within(0..=16)).unwrap_or(0),
            padding: *rng.pick(&[0, 3_000, 3_000]),
            slow_disks: false,
        }
    }
}
