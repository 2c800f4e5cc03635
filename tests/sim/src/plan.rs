//! The parameters of a run, drawn from its seed.

use std::ops::RangeInclusive;

use waybill_protocol::remoting::Slots;
use waybill_protocol::remoting::turns::GroupLimits;

use crate::rng::Rng;

/// The topic of ordinary messages.
pub const TOPIC: &str = "t";
/// The topic of delayed messages and of transactions.
pub const PARKED_TOPIC: &str = "promised";
/// The longest retry delay of the consumer groups.
pub const RETRY_DELAY_MAX_MS: i64 = 2_000;
/// `renewMaxTimeMillis`. A message lost on its way to a live client is renewed for this long.
pub const RENEW_MAX_MS: i64 = 40_000;
/// The groups of the push consumers and of the simple consumers.
pub const GROUPS: [&str; 2] = ["pushers", "simples"];
/// The groups' `consumeTimeoutMinute` of 1, in milliseconds.
pub const CONSUME_TIMEOUT_MS: i64 = 60_000;
/// The attempts that a group has by default.
pub const DEFAULT_ATTEMPTS: i32 = 17;

/// The kind of trouble in a run.
///
/// Faults excuse much, so some guarantees show only in runs that have one kind of trouble.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Scenario {
    /// Faults of all kinds, or none.
    Mixed,
    /// Connections to brokers die silently, under the default timeouts. No lease may be lost.
    HalfOpen,
    /// Push consumers have one worker, so messages wait for longer than the limit on work.
    Buffers,
    /// Simple consumers choose long invisible durations and then freeze. A push consumer moves.
    Freezes,
    /// One message kills every consumer that works on it.
    Lethal,
    /// One message exceeds the consumers' gRPC limit.
    Oversized,
    /// Consumers fail most messages and pause their polling, and brokers may be unreachable.
    Failures,
    /// Sidecars are killed and restarted during work that outlasts its lease.
    Restarts,
    /// Consumers move, die, or return as their departure is reported. A broker falls silent.
    Reports,
    /// Brokers are away for longer than a lease, and push consumers stop cleanly. No job fails.
    Outages,
}

impl Scenario {
    /// Nine seeds in eighteen have one of the special scenarios.
    fn of(seed: u64) -> Self {
        match seed % 18 {
            0 => Self::HalfOpen,
            3 => Self::Buffers,
            6 => Self::Freezes,
            8 => Self::Reports,
            9 => Self::Lethal,
            12 => Self::Oversized,
            14 => Self::Outages,
            15 => Self::Failures,
            16 => Self::Restarts,
            _ => Self::Mixed,
        }
    }
}

/// The parameters of a run. Durations are in milliseconds, probabilities in thousandths.
///
/// The field names appear in the trace.
#[derive(Debug, Clone)]
pub struct Plan {
    /// The kind of trouble.
    pub scenario: Scenario,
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
    /// Whether wall clocks are set forward and back.
    pub clock_steps: bool,
    /// Whether the run ends with days of downtime.
    pub downtime: bool,
    /// Whether all messages are sent at the start, before any consumer polls.
    pub backlog: bool,
    /// The name of the lethal or oversized message. If there is one, no other message fails.
    pub culprit: Option<String>,
    /// `renewAheadTimeMillis`.
    pub renew_ahead_ms: i64,
    /// The longest lease that a renewal gives.
    pub renewal_ms: i64,
    /// The invisible durations that simple consumers choose.
    pub invisible_ms: RangeInclusive<i64>,
    /// The slots of both consumer groups.
    pub slots: Slots,
    /// Their limits and fair shares.
    pub limits: GroupLimits,
    /// Whether the messages have priorities.
    pub has_levels: bool,
}

/// The levels of a topic with priorities.
const LEVELS: i32 = 3;

fn number_of(name: &str) -> i32 {
    name.trim_start_matches('m').parse().unwrap_or(0)
}

/// Returns the priority of a message, if the plan has levels.
#[must_use]
pub fn level_of(name: &str) -> i32 {
    number_of(name) % LEVELS
}

/// Returns the value of a message's fairness key.
#[must_use]
pub fn tenant_of(name: &str) -> &'static str {
    if number_of(name) % 7 == 6 { "quiet" } else { "noisy" }
}

impl Plan {
    /// Draws a plan.
    #[must_use]
    pub fn of(seed: u64, rng: &mut Rng) -> Self {
        let plan = Self::of_scenario(seed, rng);
        let slots = match seed % 5 {
            // Apache's brokers have no such attribute.
            _ if plan.moving => Slots::Unlimited,
            2 => Slots::Exact([1, 2, 5][(seed / 5 % 7 % 3) as usize]),
            _ if seed.is_multiple_of(7) => Slots::Unlimited,
            _ => Slots::Auto,
        };
        Self { slots, ..plan }
    }

    /// Gives some mixed plans limits, priorities or fair shares, and a backlog to choose from.
    #[must_use]
    pub fn with_limits(self, seed: u64) -> Self {
        let none = GroupLimits::default();
        let fair = GroupLimits { is_fair: true, max_key_leases: Some(2), ..none };
        let (limits, has_levels) = match seed % 25 {
            _ if self.moving || self.scenario != Scenario::Mixed => return self,
            1 => (GroupLimits { max_leases: Some(3), ..none }, false),
            8 => (GroupLimits { max_rate: Some(1), ..none }, false),
            2 | 13 => (none, true),
            7 => (GroupLimits { max_key_leases: None, ..fair }, false),
            11 => (fair, false),
            19 => (GroupLimits { max_leases: Some(3), ..fair }, true),
            _ => return self,
        };
        let is_ordered = !has_levels && !limits.is_fair;
        let plan = Self {
            limits,
            has_levels,
            queues: if has_levels { LEVELS } else { self.queues },
            message_groups: if is_ordered { self.message_groups } else { 0 },
            backlog: seed / 25 % 3 < 2,
            ..self
        };
        if seed / 25 % 3 != 1 {
            return plan;
        }
        // A fault excuses the order between brokers, so some plans have none.
        let brokers = plan.brokers.max(2);
        Self { brokers, fault_every_ms: 0, loss: 0, upkeep_every_ms: 0, slow_disks: false, ..plan }
    }

    /// Returns whether the groups have limits, priorities or fair shares.
    #[must_use]
    pub fn chooses(&self) -> bool {
        self.has_levels || self.limits != GroupLimits::default()
    }

    fn of_scenario(seed: u64, rng: &mut Rng) -> Self {
        let (scenario, mixed) = (Scenario::of(seed), Self::mixed(rng));
        let calm = Self {
            scenario,
            fault_every_ms: 0,
            loss: 0,
            moving: false,
            upkeep_every_ms: 0,
            promises: 0,
            slow_disks: false,
            ..mixed.clone()
        };
        match scenario {
            Scenario::Mixed => mixed,
            Scenario::HalfOpen | Scenario::Restarts => Self {
                chaos_ms: 60_000,
                gone_after_ms: 30_000,
                renew: true,
                lease_ms: 21_000,
                renew_ahead_ms: 10_000,
                renewal_ms: 21_000,
                work_ms: 35_000,
                ..calm
            },
            Scenario::Outages => Self {
                sidecars: 1,
                chaos_ms: 100_000,
                gone_after_ms: 30_000,
                renew: true,
                lease_ms: 8_000,
                renew_ahead_ms: 4_000,
                renewal_ms: 8_000,
                work_ms: 30_000,
                attempts: *rng.pick(&[1, 3]),
                ..calm
            },
            Scenario::Reports => Self {
                brokers: 2,
                sidecars: 2,
                push: 3,
                messages: 50,
                message_groups: 0,
                chaos_ms: 60_000,
                delay_ms: 150,
                gone_after_ms: 30_000,
                renew: true,
                lease_ms: 21_000,
                renew_ahead_ms: 10_000,
                renewal_ms: 21_000,
                work_ms: 25_000,
                ..calm
            },
            Scenario::Buffers => {
                Self { chaos_ms: 70_000, backlog: true, renew: true, work_ms: 25_000, ..calm }
            }
            Scenario::Freezes => Self {
                sidecars: 3,
                push: 1,
                work_ms: 25_000,
                invisible_ms: 150_000..=180_000,
                ..calm
            },
            Scenario::Lethal | Scenario::Oversized => Self {
                messages: 50,
                backlog: true,
                culprit: Some(format!("m{}", rng.within(0..=49))),
                attempts: *rng.pick(&[3, 4, 6, DEFAULT_ATTEMPTS]),
                work_ms: 500,
                lease_ms: 30_000,
                invisible_ms: 40_000..=60_000,
                ..calm
            },
            Scenario::Failures => Self {
                fault_every_ms: *rng.pick(&[0, 20_000]),
                attempts: *rng.pick(&[1, 2, 3]),
                work_ms: 5_000,
                ..calm
            },
        }
    }

    /// Draws a plan for a mix or a script. Leases outlast their faults, so no job may run twice.
    pub(crate) fn quiet(seed: u64, rng: &mut Rng) -> Self {
        Self {
            scenario: Scenario::Outages,
            delay_ms: 3,
            sync_ms: 5,
            loss: 0,
            moving: false,
            renew: true,
            gone_after_ms: 60_000,
            lease_ms: 60_000,
            renewal_ms: 60_000,
            ..Self::of(seed, rng)
        }
    }

    /// Draws a plan for two brokers on one log. Delay and loss concern the object store.
    pub(crate) fn on_objects(rng: &mut Rng) -> Self {
        Self {
            messages: 48,
            fault_every_ms: rng.within(3_000..=12_000),
            delay_ms: *rng.pick(&[2, 15, 80]),
            loss: *rng.pick(&[0, 5, 20, 50]),
            work_ms: *rng.pick(&[500, 4_000]),
            attempts: *rng.pick(&[2, 3, DEFAULT_ATTEMPTS]),
            sidecars: 0,
            ..Self::mixed(rng)
        }
    }

    fn mixed(rng: &mut Rng) -> Self {
        let calm = rng.chance(150);
        Self {
            scenario: Scenario::Mixed,
            brokers: usize::try_from(*rng.pick(&[1, 1, 2, 3])).unwrap_or(1),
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
            slow_disks: rng.chance(250),
            clock_steps: rng.chance(400),
            downtime: rng.chance(250),
            backlog: false,
            culprit: None,
            renew_ahead_ms: 3_000,
            renewal_ms: 15_000,
            invisible_ms: 2_000..=12_000,
            slots: Slots::Unlimited,
            limits: GroupLimits::default(),
            has_levels: false,
        }
    }
}
