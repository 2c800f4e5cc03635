//! The auditor: observes the traffic of brokers and clients, and reports violated guarantees.
//!
//! It knows nothing of the internals of broker or sidecar. [`wire`] follows remoting commands,
//! [`lease`] tracks each message per group, and [`client`] checks what clients see. The other
//! modules check one subject each.

mod attempts;
pub mod client;
mod clocks;
pub mod lease;
mod limits;
mod maintenance;
mod occupancy;
mod order;
mod outages;
mod reasons;
mod reports;
pub(crate) mod requests;
mod slots;
mod timeliness;
pub mod wire;

use std::collections::{BTreeMap, BTreeSet};

use crate::plan::Plan;
use client::ActiveLease;
use clocks::BrokerClock;
use lease::{Delivery, MessageHistory};
use maintenance::MaintenanceState;
use order::Order;
pub use reasons::ReasonSample;
use reports::Reports;
use timeliness::PendingReceive;
pub use timeliness::TICK_MS;

/// A promise to consumers. Its name precedes each violation; `tests/sim/README.md` has the details.
#[derive(Debug, Clone, Copy)]
pub enum Promise {
    /// A silent connection is replaced.
    Connections,
    /// No response takes a handle away, and a nack takes effect.
    Handles,
    /// A living consumer keeps its messages.
    Leases,
    /// An outage of a broker or a clean stop costs no attempt, and repeats no finished job.
    Outages,
    /// Reports about a client reach each broker, one at a time.
    Liveness,
    /// A harmful message costs no other message an attempt.
    Bystanders,
    /// A dead letter exists within two seconds of the last failure.
    DeadLetters,
    /// A waiting consumer gets an available message within a second, unless it is at a limit.
    Latency,
    /// A failed message gets all its attempts, and its message group waits for it.
    Retries,
    /// A restart or takeover is invisible to consumers that pull.
    Restarts,
    /// Downtime does not count against retention.
    Retention,
    /// A consumer has no more messages than slots.
    Slots,
    /// A group has no more leases than its limit, and no more deliveries than its rate.
    Limits,
    /// No message is delivered while one of a higher priority waits, on any broker.
    Priorities,
    /// A tenant stays within its limit, and gets no further message while one without any waits.
    Fairness,
    /// A job that waits beside a free consumer has a reason, and the reason is true.
    Reasons,
}

/// Returns the name of a message: its body without the padding.
#[must_use]
pub fn message_name(body: &[u8]) -> String {
    String::from_utf8_lossy(body.split(|byte| *byte == b' ').next().unwrap_or(body)).into_owned()
}

/// The location that identifies a message.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct MessageLocation {
    /// The broker that has it.
    pub broker: String,
    /// Its topic.
    pub topic: String,
    /// Its queue.
    pub queue: i32,
    /// Its offset.
    pub offset: i64,
}

impl std::fmt::Display for MessageLocation {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}/{}/{}/{}", self.broker, self.topic, self.queue, self.offset)
    }
}

/// A broker's view of which clients are alive.
#[derive(Debug, Default)]
struct BrokerLiveness {
    /// Each client's last activity, by the broker's clock.
    heard: BTreeMap<String, i64>,
    /// Clients that may have counted as lost, and the true time until which they did.
    silences: Vec<(String, i64)>,
    /// For each client, when each sidecar last vouched for it since startup, by the broker's clock.
    vouchers: BTreeMap<String, BTreeMap<String, i64>>,
    /// For each client, the true time until which a connection towards it was known to be closed.
    cut_off: BTreeMap<String, i64>,
    /// The clients that a sidecar has reported as gone.
    reported: BTreeSet<String>,
}

impl BrokerLiveness {
    /// Records a client's activity at the broker's time `clock` and the true time `now`.
    fn heard(&mut self, client: &str, clock: i64, now: i64, gone_after: i64) {
        if let Some(until) = self.cut_off.get_mut(client) {
            *until = now.min(*until);
        }
        let before = self.heard.insert(client.to_owned(), clock);
        if before.is_some_and(|before| before + gone_after <= clock) {
            self.silences.push((client.to_owned(), now));
        }
    }

    /// A sidecar vouches for a client.
    fn vouched(&mut self, sidecar: &str, client: &str, clock: i64) {
        self.vouchers.entry(client.to_owned()).or_default().insert(sidecar.to_owned(), clock);
    }

    /// A sidecar reports a client as gone. Unless another sidecar vouches for it, the next sweep
    /// may release its leases.
    fn said_gone(
        &mut self,
        sidecar: &str,
        client: &str,
        (clock, now): (i64, i64),
        gone_after: i64,
    ) {
        let vouchers = self.vouchers.entry(client.to_owned()).or_default();
        vouchers.remove(sidecar);
        self.reported.insert(client.to_owned());
        if !vouchers.values().any(|vouched| vouched + gone_after > clock) {
            self.cut_off.insert(client.to_owned(), i64::MAX);
            self.silences.push((client.to_owned(), now + SWEPT_WITHIN_MS));
        }
    }

    /// Returns the broker time from which it may release a lease of `holder` that was live at the
    /// true time `since`.
    fn returned(&self, holder: &str, since: i64, gone_after: i64) -> i64 {
        if self.silences.iter().any(|(client, until)| client == holder && *until >= since) {
            return i64::MIN;
        }
        self.heard.get(holder).map_or(i64::MAX, |heard| heard + gone_after)
    }
}

/// A broker sweeps once a second, and releasing takes some more time.
const SWEPT_WITHIN_MS: i64 = 3_000;

/// Longer than any run.
const NEVER_MS: i64 = 1 << 40;

/// The period during which a fault has effects.
#[derive(Debug)]
struct FaultWindow {
    since: i64,
    until: i64,
    /// The affected nodes. A link is named by both of its ends.
    hit: Vec<String>,
    /// Whether the fault excuses the loss of a lease, and not only failed requests.
    ends_leases: bool,
}

impl FaultWindow {
    fn affects(&self, since: i64, parties: &[&str]) -> bool {
        self.until >= since && self.hit.iter().all(|hit| parties.contains(&hit.as_str()))
    }
}

/// The auditor.
#[derive(Debug)]
pub struct Audit {
    /// Milliseconds since the beginning of the run.
    pub now: i64,
    /// A logical clock that orders events.
    step: u64,
    plan: Plan,
    /// Longer than any run if brokers do not track client liveness.
    gone_after_ms: i64,
    clocks: BTreeMap<String, BrokerClock>,
    /// The true time at which a broker confirmed each send.
    stored_at: BTreeMap<MessageLocation, i64>,
    /// Messages that reached a broker, which may have stored them without confirming it.
    unconfirmed_messages: u64,
    /// The receive of each consumer that waits.
    receives: BTreeMap<String, PendingReceive>,
    /// The messages that each client has tried to nack.
    failed_jobs: BTreeMap<String, BTreeSet<MessageLocation>>,
    /// The true time until which a disk is or was slow.
    slow_until: i64,
    /// The true time until which a sidecar may wait for a long poll that the network dropped.
    lost_poll_until: i64,
    /// Keeps an overdue event from being reported at every tick.
    reported_overdue: BTreeSet<String>,
    order: Order,
    reports: Reports,
    choices: Vec<limits::Choice>,
    spans: Vec<occupancy::LeaseSpan>,
    maintenance: MaintenanceState,
    brokers: BTreeMap<String, BrokerLiveness>,
    bodies: BTreeMap<MessageLocation, String>,
    /// Bodies of the messages whose send was confirmed.
    sent: BTreeSet<String>,
    histories: BTreeMap<(MessageLocation, String), MessageHistory>,
    /// The true time at which each dead letter was found, by group and body.
    dead: BTreeMap<(String, String), i64>,
    fault_windows: Vec<FaultWindow>,
    /// The true times at which consumers stopped cleanly.
    stops: Vec<i64>,
    active: BTreeMap<(MessageLocation, String), ActiveLease>,
    /// Findings such as a confirmed ack of a stale delivery. Each is a violation unless the message
    /// turns out to be dead-lettered, after deliveries whose responses never left the broker.
    suspicions: Vec<(MessageLocation, String, String)>,
    /// Violated guarantees.
    violations: Vec<String>,
    /// Event counts, by name.
    counted: BTreeMap<&'static str, u64>,
}

impl Audit {
    /// Creates the auditor for a run.
    #[must_use]
    pub fn new(plan: &Plan) -> Self {
        Self {
            now: 0,
            step: 0,
            plan: plan.clone(),
            gone_after_ms: if plan.moving || plan.sidecars == 0 {
                NEVER_MS
            } else {
                plan.gone_after_ms
            },
            clocks: BTreeMap::new(),
            stored_at: BTreeMap::new(),
            unconfirmed_messages: 0,
            receives: BTreeMap::new(),
            failed_jobs: BTreeMap::new(),
            slow_until: i64::MIN,
            lost_poll_until: i64::MIN,
            reported_overdue: BTreeSet::new(),
            order: Order::default(),
            reports: Reports::default(),
            choices: Vec::new(),
            spans: Vec::new(),
            maintenance: MaintenanceState::default(),
            brokers: BTreeMap::new(),
            bodies: BTreeMap::new(),
            sent: BTreeSet::new(),
            histories: BTreeMap::new(),
            dead: BTreeMap::new(),
            fault_windows: Vec::new(),
            stops: Vec::new(),
            active: BTreeMap::new(),
            suspicions: Vec::new(),
            violations: Vec::new(),
            counted: BTreeMap::new(),
        }
    }

    /// Returns the violations so far.
    #[must_use]
    pub fn violations(&self) -> &[String] {
        &self.violations
    }

    /// Records a violation.
    pub fn violation(&mut self, what: String) {
        self.violations.push(format!("at {} ms: {what}", self.now));
    }

    /// Records the violation of a promise.
    pub fn broken(&mut self, promise: Promise, what: String) {
        self.violation(format!("{promise:?}: {what}"));
    }

    /// Counts an event.
    pub fn note(&mut self, what: &'static str) {
        *self.counted.entry(what).or_default() += 1;
    }

    /// Formats the event counts as one line of `name=count` pairs.
    #[must_use]
    pub fn counts(&self) -> String {
        self.counted
            .iter()
            .map(|(what, times)| format!("{what}={times}"))
            .collect::<Vec<_>>()
            .join(" ")
    }

    fn next_step(&mut self) -> u64 {
        self.step += 1;
        self.step
    }

    /// Records a confirmed send.
    pub fn sent(&mut self, body: &str) {
        self.note("sent");
        self.sent.insert(body.to_owned());
    }

    /// Records a broker's start at its time `clock`.
    pub fn broker_started(&mut self, broker: &str, clock: i64) {
        self.check_lease_time(broker, clock, true);
        let liveness = self.brokers.entry(broker.to_owned()).or_default();
        liveness.vouchers.clear();
        // A restart resets every client's timeout.
        for heard in liveness.heard.values_mut() {
            *heard = clock;
        }
    }

    /// Records that a broker was killed at its time `clock`. Pending requests may or may not have
    /// taken effect, but cannot do so later.
    pub fn broker_killed(&mut self, broker: &str, clock: i64) {
        let step = self.next_step();
        let (now, gone_after) = (self.now, self.gone_after_ms);
        let liveness = self.brokers.entry(broker.to_owned()).or_default();
        for client in liveness.heard.keys().cloned().collect::<Vec<_>>() {
            liveness.heard(&client, clock, now, gone_after);
        }
        for ((location, _), history) in &mut self.histories {
            if location.broker == broker {
                history.close_pending(step);
            }
        }
    }

    /// Records that a broker saw a sidecar's connection close, perhaps that of any client.
    pub fn connection_closed(&mut self, broker: &str) {
        let liveness = self.brokers.entry(broker.to_owned()).or_default();
        liveness.cut_off.extend(liveness.vouchers.keys().map(|client| (client.clone(), i64::MAX)));
    }

    /// Records a fault that affects the nodes `hit` for the next `for_ms`.
    pub fn record_fault(&mut self, hit: &[&str], for_ms: i64) {
        self.record_window(hit, for_ms, true);
    }

    /// Records a fault that makes requests fail for the next `for_ms`, but must cost no lease.
    pub fn record_interruption(&mut self, hit: &[&str], for_ms: i64) {
        self.record_window(hit, for_ms, false);
    }

    fn record_window(&mut self, hit: &[&str], for_ms: i64, ends_leases: bool) {
        let hit = hit.iter().map(|name| (*name).to_owned()).collect();
        self.fault_windows.push(FaultWindow {
            since: self.now,
            until: self.now + for_ms,
            hit,
            ends_leases,
        });
    }

    /// Whether a fault has affected the path between `parties` since `since`.
    fn excused(&self, since: i64, parties: &[&str]) -> bool {
        self.fault_windows.iter().any(|window| window.affects(since, parties))
    }

    /// Whether a broker may have released a lease by its time `clock`, because of a lost holder.
    fn may_be_released(&self, broker: &str, delivery: &Delivery, clock: i64) -> bool {
        self.brokers.get(broker).zip(delivery.holder.as_ref()).is_some_and(|(liveness, holder)| {
            liveness.returned(holder, delivery.alive, self.gone_after_ms) <= clock
        })
    }

    /// Whether a broker may have attributed the end of a lease to the death of its holder.
    fn may_count_as_death(&self, broker: &str, delivery: &Delivery) -> bool {
        let liveness = self.brokers.get(broker);
        let cut_off = delivery.holder.as_ref().and_then(|holder| liveness?.cut_off.get(holder));
        delivery.holder_died
            || cut_off.is_some_and(|until| *until >= delivery.alive)
            || self.may_be_released(
                broker,
                delivery,
                self.latest_end(broker, delivery).min(self.lease_time(broker)),
            )
    }

    /// Returns the latest delivery of each message that a group has certainly not finished.
    fn open_deliveries(&self) -> impl Iterator<Item = (&MessageLocation, &String, &Delivery)> {
        self.histories
            .iter()
            .filter(|((location, group), history)| {
                !history.is_done() && !self.is_dead(location, group)
            })
            .filter_map(|((location, group), history)| {
                Some((location, group, history.last.as_ref()?))
            })
    }

    fn location_of(&self, name: &str) -> Option<&MessageLocation> {
        self.bodies.iter().find(|(_, body)| *body == name).map(|(location, _)| location)
    }

    /// Resolves the suspicions, now that all dead letters are known.
    pub fn conclude(&mut self) {
        for (location, group, wrong) in std::mem::take(&mut self.suspicions) {
            if !self.is_dead(&location, &group) {
                self.violations.push(wrong);
            }
        }
    }

    /// Describes the sent messages that are not known to be finished.
    #[must_use]
    pub fn unfinished(&self, groups: &[&str]) -> Vec<String> {
        let locations: BTreeMap<&str, &MessageLocation> =
            self.bodies.iter().map(|(location, body)| (body.as_str(), location)).collect();
        let mut unfinished = Vec::new();
        for body in &self.sent {
            for group in groups {
                let done = self.dead.contains_key(&((*group).to_owned(), body.clone()))
                    || locations.get(body.as_str()).is_some_and(|location| {
                        self.histories
                            .get(&((*location).clone(), (*group).to_owned()))
                            .is_some_and(MessageHistory::is_done)
                    });
                if !done {
                    let location = locations
                        .get(body.as_str())
                        .map_or("never seen".to_owned(), ToString::to_string);
                    unfinished.push(format!("{body} ({location}) for {group}"));
                }
            }
        }
        unfinished
    }
}
