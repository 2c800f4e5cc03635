//! Plays every short sequence of events for one worker and its job, for each kind of worker.
//!
//! [`Promise`] is `docs/failures.md` in numbers: the time for which the job must stay with its
//! worker, and the time after which any other worker must get it.

use serde_json::{Value, json};
use waybill_broker::Peer;
use waybill_net::remoting::server::Handler as _;
use waybill_protocol::internal::members::UPTIME_MS;
use waybill_protocol::job::{JobName, JobState, JobStatus, status_request};
use waybill_protocol::remoting::codes::{own, request, response};
use waybill_protocol::remoting::{
    CHANGED_BY, ChangeInvisibleTimeRequestHeader, ChangedBy, Command, ConfirmedDeliveries,
    HOLDER_DIED_WITH, Handover, NAMED_BY_CLIENT, PopMessageRequestHeader, UNRENEWED,
};

use super::outages::restart;
use crate::support::{Got, Rig};

const LEASE_S: i64 = 60;
/// Longer than any sequence.
const CONSUME_TIMEOUT_S: i64 = 900;
const GONE_AFTER_S: i64 = 30;
/// A sidecar sends two heartbeats in this time, and adopts a lease with either.
const ADOPTION_S: i64 = 20;
/// Each sequence leaves a topic behind, which slows the later ones down.
const SEQUENCES_PER_BROKER: usize = 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Session,
    Work,
    Grpc,
    /// A gRPC push consumer with renewal off.
    Unrenewed,
    Polling,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Event {
    /// One of two sidecars reports the worker alive, and the lease is renewed or extended.
    Heartbeat(usize),
    /// That sidecar loses the worker, and releases its job unless the other one has the worker.
    Loss(usize),
    /// The first sidecar's connection to the broker breaks.
    Break,
    /// The worker asks for a further job.
    Receive,
    /// Another worker of the first sidecar is heard of.
    Neighbour,
    Seconds(i64),
    /// The broker is down for 20 s.
    Restart,
}

const EVENTS: [Event; 10] = [
    Event::Heartbeat(0),
    Event::Heartbeat(1),
    Event::Loss(0),
    Event::Loss(1),
    Event::Break,
    Event::Receive,
    Event::Neighbour,
    Event::Seconds(18),
    Event::Seconds(40),
    Event::Restart,
];

/// All times are seconds from now.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Promise {
    kind: Kind,
    kept_s: i64,
    freed_s: i64,
    /// The time for which the last heartbeat of each sidecar still counts.
    vouched_s: [i64; 2],
    is_lost: bool,
    /// Nothing was heard of the worker since a restart.
    is_awaited: bool,
}

impl Promise {
    fn new(kind: Kind) -> Self {
        let mut promise = Self {
            kind,
            kept_s: 0,
            freed_s: 0,
            vouched_s: [0; 2],
            is_lost: false,
            is_awaited: false,
        };
        promise.apply(Event::Heartbeat(0));
        promise
    }

    /// The time for which a worker keeps its job without any sign of life.
    fn patience_s(&self) -> i64 {
        match self.kind {
            Kind::Polling => LEASE_S,
            Kind::Unrenewed => CONSUME_TIMEOUT_S,
            Kind::Session | Kind::Work | Kind::Grpc => GONE_AFTER_S,
        }
    }

    fn allows(&self, event: Event) -> bool {
        match event {
            Event::Loss(sidecar) => self.kind != Kind::Polling && self.vouched_s[sidecar] > 0,
            Event::Break => self.vouched_s[0] > 0,
            // Its outage ended with the restart, so it has let its lease expire.
            Event::Heartbeat(_) | Event::Receive
                if self.kind == Kind::Polling && self.is_awaited =>
            {
                self.kept_s > 0
            }
            // A job that goes back has the time that was left, which this model does not track.
            Event::Heartbeat(_) | Event::Receive if self.kind == Kind::Unrenewed => !self.is_lost,
            // Between the two times, the worker might get its own job as a new delivery.
            Event::Receive => self.kept_s > 0 || self.freed_s == 0,
            _ => true,
        }
    }

    fn apply(&mut self, event: Event) {
        match event {
            Event::Heartbeat(sidecar) => {
                // Nothing extends an unrenewed lease, so it is only known to outlast the sequence.
                self.kept_s = self.patience_s();
                self.freed_s = self.patience_s();
                self.vouched_s[sidecar] = GONE_AFTER_S;
                self.is_lost = false;
                self.is_awaited = false;
            }
            Event::Loss(sidecar) => {
                self.vouched_s[sidecar] = 0;
                if self.vouched_s == [0; 2] {
                    self.kept_s = 0;
                    self.freed_s = 0;
                    self.is_lost = true;
                }
                self.apply(Event::Seconds(1));
            }
            // Sidecars go on polling for a dead session.
            Event::Receive if self.is_lost && self.kind == Kind::Session => {}
            Event::Receive => {
                if self.freed_s == 0 {
                    self.kept_s = if self.kind == Kind::Polling { 1 } else { ADOPTION_S };
                }
                self.freed_s = self.freed_s.max(self.patience_s());
                self.is_lost = false;
                self.is_awaited = false;
            }
            Event::Break | Event::Neighbour => {}
            Event::Seconds(seconds) => {
                let [first_s, second_s] = &mut self.vouched_s;
                for left_s in [&mut self.kept_s, &mut self.freed_s, first_s, second_s] {
                    *left_s = (*left_s - seconds).max(0);
                }
            }
            Event::Restart => {
                self.is_awaited = true;
                self.vouched_s = [0; 2];
                if self.freed_s > 0 {
                    // A lease that was about to expire has a grace period.
                    self.freed_s = self.freed_s.max(self.patience_s()) + 1;
                }
            }
        }
    }
}

/// Adds all sequences that continue `path` by `depth` events.
fn extend(promise: &Promise, path: &mut Vec<Event>, depth: usize, all: &mut Vec<Vec<Event>>) {
    if depth == 0 {
        all.push(path.clone());
        return;
    }
    for event in EVENTS.into_iter().filter(|event| promise.allows(*event)) {
        let mut next = promise.clone();
        next.apply(event);
        // These events concern a worker that is away, and would only multiply the others.
        let is_idle = matches!(event, Event::Neighbour | Event::Heartbeat(0))
            && promise.kept_s == promise.patience_s();
        if !is_idle {
            path.push(event);
            extend(&next, path, depth - 1, all);
            path.pop();
        }
    }
}

fn peer(sidecar: usize) -> Peer {
    Peer { connection: sidecar as u64 + 1, ..Peer::local() }
}

/// One worker and its job. Topic, group, job, host and sidecars are named after the sequence.
struct Player {
    rig: Rig,
    kind: Kind,
    name: String,
    job: Option<Got>,
}

impl Player {
    async fn new(rig: Rig, kind: Kind, name: String) -> Self {
        rig.topic(&name, 1).await;
        rig.group(&name).await;
        rig.send(&name, &name).await;
        let mut player = Self { rig, kind, name, job: None };
        let job = player.receive(&player.worker()).await.unwrap();
        let body = ConfirmedDeliveries {
            group: player.name.clone(),
            topic: player.name.clone(),
            deliveries: vec![(0, 0, job.handle.pop_time)],
        };
        if kind != Kind::Unrenewed {
            player.rig.ok(Command::request(own::CONFIRM_DELIVERIES).with_json(&body)).await;
        }
        player.job = Some(job);
        player.report(0, json!({ "alive": [player.worker(), player.neighbour()] })).await;
        player
    }

    fn worker(&self) -> String {
        let suffix = match self.kind {
            Kind::Session => "1@session",
            Kind::Work => "waybill-work@1",
            Kind::Grpc | Kind::Unrenewed => "1@0",
            Kind::Polling => "http",
        };
        format!("{}@{suffix}", self.name)
    }

    fn neighbour(&self) -> String {
        format!("{}@2@0", self.name)
    }

    async fn report(&self, sidecar: usize, mut body: Value) -> Handover {
        body["sidecarId"] = format!("{}-{sidecar}", self.name).into();
        let command = Command::request(own::VOUCH_FOR_CLIENTS).with_body(body.to_string());
        let answer = self.rig.broker.handle_boxed(&peer(sidecar), command).await;
        answer.unwrap().json().unwrap()
    }

    async fn receive(&self, client: &str) -> Option<Got> {
        let is_unrenewed = self.kind == Kind::Unrenewed;
        let lease_s = if is_unrenewed { CONSUME_TIMEOUT_S } else { LEASE_S };
        let header = PopMessageRequestHeader {
            client_id: Some(client.to_owned()),
            ..self.rig.pop_command(&self.name, &self.name, 1, lease_s * 1_000)
        };
        let mut pop = Command::request(request::POP_MESSAGE).with_header(&header);
        pop.ext.set_number(UPTIME_MS, 0);
        pop.ext.set(NAMED_BY_CLIENT, (self.kind == Kind::Polling).to_string());
        pop.ext.set(UNRENEWED, is_unrenewed.to_string());
        let answer = self.rig.call(pop).await;
        if answer.code == response::POLLING_TIMEOUT { None } else { self.rig.got(&answer).pop() }
    }

    fn change(&self, by: ChangedBy, seconds: i64) -> Command {
        let header = ChangeInvisibleTimeRequestHeader {
            consumer_group: self.name.clone(),
            topic: self.name.clone(),
            extra_info: self.job.as_ref().unwrap().handle.to_string(),
            invisible_time: seconds * 1_000,
            ..Default::default()
        };
        let mut command =
            Command::request(request::CHANGE_MESSAGE_INVISIBLETIME).with_header(&header);
        command.ext.set(CHANGED_BY, by.word().unwrap());
        command
    }

    async fn pass(&self, seconds: i64) {
        for _ in 0..seconds {
            self.rig.clock.advance(1_000);
            self.rig.broker.release_lost_clients().await.unwrap();
        }
    }

    async fn play(mut self, event: Event) -> Self {
        let worker = self.worker();
        match event {
            Event::Heartbeat(sidecar) => {
                self.report(sidecar, json!({ "alive": [worker] })).await;
                let is_polling = self.kind == Kind::Polling;
                let by = if is_polling { ChangedBy::Extension } else { ChangedBy::Renewal };
                if self.kind != Kind::Unrenewed {
                    self.rig.call(self.change(by, LEASE_S)).await;
                }
            }
            Event::Loss(sidecar) => {
                let body = json!({ "gone": [&worker], "reachedMs": { &worker: 0 } });
                if self.report(sidecar, body).await.answer.elsewhere.is_empty() {
                    let mut release = self.change(ChangedBy::Return, 1);
                    release.ext.set_number(HOLDER_DIED_WITH, 1);
                    self.rig.call(release).await;
                }
                self.pass(1).await;
            }
            Event::Break => self.rig.broker.on_close(&peer(0), true),
            Event::Receive => drop(self.receive(&worker).await),
            Event::Neighbour => drop(self.report(0, json!({ "alive": [self.neighbour()] })).await),
            Event::Seconds(seconds) => self.pass(seconds).await,
            Event::Restart => self.rig = restart(self.rig, true, 20_000),
        }
        self
    }

    /// Returns the promise that the job's status breaks.
    async fn broken(&self, promise: &Promise) -> Option<&'static str> {
        let request = status_request(&self.name, &self.name, JobName::Id(&self.name), 0);
        let status: JobStatus = self.rig.ok(request).await.json().unwrap();
        let is_running = status.state == JobState::Running;
        if promise.kept_s > 0 && !is_running {
            Some("the worker does not have its job")
        } else if is_running && status.attempts != 1 {
            Some("the job has begun again")
        } else if promise.freed_s == 0 && is_running {
            Some("the job is not released")
        } else {
            None
        }
    }

    /// Returns the promise that a new worker finds broken.
    async fn broken_for_rival(&self, promise: &Promise) -> Option<&'static str> {
        match self.receive(&format!("{}@3@0", self.name)).await {
            Some(_) if promise.kept_s > 0 => Some("a new worker takes the job"),
            None if promise.freed_s == 0 => Some("a new worker does not get the job"),
            _ => None,
        }
    }
}

async fn walk(kind: Kind, depth: usize) {
    let mut sequences = Vec::new();
    extend(&Promise::new(kind), &mut Vec::new(), depth, &mut sequences);
    let mut found = Vec::new();
    for part in sequences.chunks(SEQUENCES_PER_BROKER) {
        let mut rig = Rig::new();
        for (number, events) in part.iter().enumerate() {
            let mut player = Player::new(rig, kind, format!("s{number}")).await;
            let mut promise = Promise::new(kind);
            for (played, event) in (1..).zip(events) {
                player = player.play(*event).await;
                promise.apply(*event);
                let mut broken = player.broken(&promise).await;
                if broken.is_none() && played == depth {
                    broken = player.broken_for_rival(&promise).await;
                }
                if let Some(broken) = broken {
                    found.push(format!("{kind:?}, {:?}: {broken}", &events[..played]));
                    break;
                }
            }
            rig = player.rig;
        }
    }
    found.dedup();
    assert!(found.is_empty(), "{} of {}:\n{}", found.len(), sequences.len(), found.join("\n"));
}

const KINDS: [Kind; 5] = [Kind::Session, Kind::Work, Kind::Grpc, Kind::Unrenewed, Kind::Polling];

#[tokio::test]
async fn every_sequence_of_two_events_keeps_the_promises() {
    for kind in KINDS {
        walk(kind, 2).await;
    }
}

#[tokio::test]
#[ignore = "takes half a minute; make soak runs it"]
async fn every_sequence_of_three_events_keeps_the_promises() {
    for kind in KINDS {
        walk(kind, 3).await;
    }
}

#[tokio::test]
#[ignore = "takes minutes; make soak runs it"]
async fn every_sequence_of_four_events_keeps_the_promises() {
    for kind in KINDS {
        walk(kind, 4).await;
    }
}
