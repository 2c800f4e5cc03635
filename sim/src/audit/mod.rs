//! The auditor: observes the traffic of brokers and clients, and reports violated guarantees.
//!
//! It knows nothing of the internals of broker or sidecar. [`wire`] decodes remoting commands,
//! [`lease`] tracks each message per group, [`client`] checks what clients see, `order` checks
//! message groups, and `maintenance` covers configuration changes and drains.

pub mod client;
pub mod lease;
mod maintenance;
mod order;
pub mod wire;

use std::collections::{BTreeMap, BTreeSet};

use crate::plan::Plan;
use client::ActiveLease;
use lease::MessageHistory;
use maintenance::MaintenanceState;
use order::Order;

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
}

impl BrokerLiveness {
    /// Records a client's activity at the broker's time `clock` and the true time `now`.
    fn heard(&mut self, client: &str, clock: i64, now: i64, gone_after: i64) {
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
        if !vouchers.values().any(|vouched| vouched + gone_after > clock) {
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
    until: i64,
    /// The affected nodes. A link is named by both of its ends.
    hit: Vec<String>,
}

/// The auditor.
#[derive(Debug)]
pub struct Audit {
    /// Milliseconds since the beginning of the run.
    pub now: i64,
    /// A logical clock that orders events.
    step: u64,
    attempts: i32,
    /// Longer than any run if brokers do not track client liveness.
    gone_after_ms: i64,
    lease_ms: i64,
    /// Whether changes replace handles, so that a client depends on its sidecar's record of them.
    moving: bool,
    order: Order,
    maintenance: MaintenanceState,
    brokers: BTreeMap<String, BrokerLiveness>,
    bodies: BTreeMap<MessageLocation, String>,
    /// Bodies of the messages whose send was confirmed.
    sent: BTreeSet<String>,
    histories: BTreeMap<(MessageLocation, String), MessageHistory>,
    /// Bodies in the dead-letter topic of each group.
    dead: BTreeSet<(String, String)>,
    fault_windows: Vec<FaultWindow>,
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
            attempts: plan.attempts,
            gone_after_ms: if plan.moving { NEVER_MS } else { plan.gone_after_ms },
            lease_ms: plan.lease_ms,
            moving: plan.moving,
            order: Order::default(),
            maintenance: MaintenanceState::default(),
            brokers: BTreeMap::new(),
            bodies: BTreeMap::new(),
            sent: BTreeSet::new(),
            histories: BTreeMap::new(),
            dead: BTreeSet::new(),
            fault_windows: Vec::new(),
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

    /// Records a fault that affects the nodes `hit` for the next `for_ms`.
    pub fn record_fault(&mut self, hit: &[&str], for_ms: i64) {
        let hit = hit.iter().map(|name| (*name).to_owned()).collect();
        self.fault_windows.push(FaultWindow { until: self.now + for_ms, hit });
    }

    /// Whether a fault has affected the path between `parties` since `since`.
    fn excused(&self, since: i64, parties: &[&str]) -> bool {
        self.fault_windows.iter().any(|trouble| {
            trouble.until >= since && trouble.hit.iter().all(|hit| parties.contains(&hit.as_str()))
        })
    }

    /// A message was found in a dead-letter topic.
    pub fn dead_letter(&mut self, group: &str, body: &str) {
        self.note("dead_letters");
        self.dead.insert((group.to_owned(), body.to_owned()));
    }

    /// Resolves the suspicions, now that all dead letters are known.
    pub fn conclude(&mut self) {
        for (location, group, wrong) in std::mem::take(&mut self.suspicions) {
            let dead = self
                .bodies
                .get(&location)
                .is_some_and(|body| self.dead.contains(&(group, body.clone())));
            if !dead {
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
                let done = self.dead.contains(&((*group).to_owned(), body.clone()))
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
