//! Plays every short sequence of events for one job on a broker, with and without results.
//!
//! A request that changes nothing does not lengthen a sequence. All such requests of all workers
//! are made after each event instead. Answers, status, dead letters and results must be those of
//! `rules`.

use waybill_protocol::internal::members::UPTIME_MS;
use waybill_protocol::remoting::{ConfirmedDeliveries, NAMED_BY_CLIENT, VouchBody};

use super::rules::{Event, Job, Request};
use super::*;

const LEASE_MS: i64 = 12_000;
/// Longer than the leases of all events in one sequence.
const DEADLINE_MS: i64 = 3 * HOUR;
/// Each sequence leaves topics behind, which slow the later ones down.
const SEQUENCES_PER_BROKER: usize = 40;

/// The walks begin in the first attempt, and in the last one while the first worker is still busy.
const STARTS: [&[Event]; 2] =
    [&[Event::Receive], &[Event::Receive, Event::LeaseExpiry, Event::Receive]];

struct Sequence {
    keeps_results: bool,
    events: Vec<Event>,
    /// The number of events at its start after which another sequence has made all requests.
    shared: usize,
}

/// Adds all sequences that continue `path` by up to `depth` events.
fn extend(job: &Job, path: &mut Vec<Event>, depth: usize, all: &mut Vec<Sequence>) {
    let mut is_last = true;
    if depth > 0 {
        for event in job.events() {
            let mut next = job.clone();
            next.apply(event);
            if next != *job {
                is_last = false;
                path.push(event);
                extend(&next, path, depth - 1, all);
                path.pop();
            }
        }
    }
    if is_last {
        let earlier = all.last().map_or(&[][..], |sequence| &sequence.events);
        let shared = earlier.iter().zip(&*path).take_while(|(one, other)| one == other).count();
        all.push(Sequence { keeps_results: job.keeps_results, events: path.clone(), shared });
    }
}

fn sequences(depth: usize) -> Vec<Sequence> {
    let mut all = Vec::new();
    for keeps_results in [false, true] {
        for start in STARTS {
            let mut job = Job::new(keeps_results);
            for event in start {
                job.apply(*event);
            }
            let mut own = Vec::new();
            extend(&job, &mut start.to_vec(), depth, &mut own);
            all.extend(own);
        }
    }
    all
}

/// One job, whose topic and group have its name.
struct Player<'a> {
    rig: &'a Rig,
    name: String,
    config: SubscriptionGroupConfig,
    deliveries: Vec<Got>,
}

impl<'a> Player<'a> {
    async fn new(rig: &'a Rig, name: String, keeps_results: bool) -> Self {
        let config = group(&name, if keeps_results { &[RESULTS] } else { &[] });
        rig.topic(&name, 1).await;
        rig.group_with(config.clone()).await;
        let deadline = (rig.clock_now() + DEADLINE_MS).to_string();
        let command = send(&name, &[(DEADLINE, &deadline)]);
        let mut header = SendMessageRequestHeader::decode_v2(&command.ext).unwrap();
        header.topic.clone_from(&name);
        let request = Command::request(request::SEND_MESSAGE_V2).with_header(&header);
        rig.ok(request.with_body(command.body)).await;
        Self { rig, name, config, deliveries: Vec::new() }
    }

    async fn call(&self, mut command: Command) -> Command {
        command.ext.set("consumerGroup", &self.name);
        command.ext.set("topic", &self.name);
        self.rig.ok(command).await
    }

    /// Returns `false` for a request that is refused.
    async fn play(&mut self, event: Event) -> bool {
        let rig = self.rig;
        let name = self.name.clone();
        match event {
            Event::Request(worker, request) => return self.request(worker, request).await,
            Event::Receive => return self.receive().await,
            Event::LeaseExpiry => pass(rig, 10 * MINUTE).await,
            Event::JobTimeout => {
                let fields =
                    [("consumerGroup", &*name), ("topic", &*name), (HOLDER_WORKS_ON, "true")];
                release(rig, self.deliveries.last().unwrap(), &fields).await;
            }
            Event::Outage => {
                rig.broker.release_lost_clients().await.unwrap();
                self.vouch("old", self.deliveries.len() - 1).await;
                for _second in 0..100 {
                    rig.clock.advance(1_000);
                    rig.broker.release_lost_clients().await.unwrap();
                    pass(rig, 0).await;
                }
            }
            Event::Return(worker) => self.vouch("new", worker).await,
            Event::Cancel => drop(self.call(cancel(&name)).await),
            Event::Skip => {
                let to = ResetTo::Offset(self.end_offset(&name).await);
                let reset = Reset { group: name.clone(), topic: name, queue: None, to };
                rig.broker.core().manage.reset(&reset).await.unwrap();
            }
            Event::Deadline { has_letter } => {
                let action = if has_letter { "dead-letter" } else { "drop" };
                self.config.attributes.insert(ON_EXPIRY.key.into(), action.into());
                rig.group_with(self.config.clone()).await;
                rig.clock.advance(DEADLINE_MS);
                return !self.receive().await;
            }
            Event::Redrive => return rig.redrive(&name).await.moved.len() == 1,
            Event::Dismiss => drop(self.call(command(own::DISMISS_DEAD_LETTERS, &[])).await),
            Event::DropLetters => purge(rig, &format!("%DLQ%{name}")).await,
            Event::DropResults => purge(rig, &results::topic(&name)).await,
            Event::DropMessage => purge(rig, &name).await,
        }
        true
    }

    fn worker_id(&self, worker: usize) -> String {
        format!("{}-worker-{worker}", self.name)
    }

    /// Receives as a sidecar does for a new worker. Returns whether there was a job.
    async fn receive(&mut self) -> bool {
        let mut header = self.rig.pop_command(&self.name, &self.name, 1, LEASE_MS);
        header.client_id = Some(self.worker_id(self.deliveries.len()));
        let mut pop = Command::request(request::POP_MESSAGE).with_header(&header);
        pop.ext.set_number(UPTIME_MS, 0_i64);
        pop.ext.set(NAMED_BY_CLIENT, "false");
        let answer = self.rig.call(pop).await;
        if answer.code == response::POLLING_TIMEOUT {
            return false;
        }
        let got = self.rig.got(&answer).remove(0);
        let body = ConfirmedDeliveries {
            group: self.name.clone(),
            topic: self.name.clone(),
            deliveries: vec![(0, got.handle.offset.cast_unsigned(), got.handle.pop_time)],
        };
        self.rig.ok(Command::request(own::CONFIRM_DELIVERIES).with_json(&body)).await;
        self.deliveries.push(got);
        true
    }

    async fn vouch(&self, sidecar: &str, worker: usize) {
        let sidecar_id = format!("{}-{sidecar}", self.name);
        let alive = vec![self.worker_id(worker)];
        let body = VouchBody { sidecar_id, alive, ..VouchBody::default() };
        self.rig.ok(Command::request(own::VOUCH_FOR_CLIENTS).with_json(&body)).await;
    }

    async fn request(&self, worker: usize, request: Request) -> bool {
        let got = &self.deliveries[worker];
        let report = match request {
            Request::Ack => None,
            Request::Succeed => Some(JobOutcome::Succeed.into()),
            Request::Fail => Some(failure("hopeless")),
            Request::Retry => Some(RETRY_NOW.into()),
            Request::Snooze => Some(JobOutcome::Snooze { delay_ms: Some(0) }.into()),
            Request::Checkpoint => Some(checkpoint("half")),
        };
        let code = match report {
            Some(report) => codes(&self.call(reports([(got, report)])).await)[0],
            None => self.rig.ack(&self.name, &self.name, &got.handle).await,
        };
        assert!([response::SUCCESS, response::NO_MESSAGE].contains(&code), "code {code}");
        code == response::SUCCESS
    }

    async fn end_offset(&self, topic: &str) -> u64 {
        let request = command(request::GET_MAX_OFFSET, &[("topic", topic), ("queueId", "0")]);
        self.rig.ok(request).await.ext.get("offset").unwrap().parse().unwrap()
    }

    async fn compare(&self, job: &Job) -> Result<(), String> {
        pass(self.rig, 5).await;
        let name = &self.name;
        let answer = self.rig.call(status_request(name, name, JobName::Id(name), 0)).await;
        let mut state = None;
        if answer.code != response::QUERY_NOT_FOUND {
            state = Some(answer.json::<JobStatus>().unwrap().state);
        }
        expect("state", state, job.state())?;
        let letters = self.rig.broker.core().inspect.dead_letters(name);
        expect("open dead letters", letters, job.open_letters())?;
        if job.keeps_results {
            expect("results", self.end_offset(&results::topic(name)).await, job.results)?;
        }
        Ok(())
    }

    /// Plays one event on the broker and on the model, and then each request that changes nothing.
    async fn step(&mut self, job: &mut Job, event: Event, is_new: bool) -> Result<(), String> {
        expect("accepted", self.play(event).await, job.apply(event))?;
        self.compare(job).await?;
        if !is_new {
            return Ok(());
        }
        for request in job.events() {
            let mut next = job.clone();
            let is_accepted = next.apply(request);
            if next == *job {
                expect(&format!("{request:?} accepted"), self.play(request).await, is_accepted)?;
            }
        }
        self.compare(job).await.map_err(|error| format!("after idle requests, {error}"))
    }
}

fn expect<T: PartialEq + std::fmt::Debug>(
    subject: &str,
    found: T,
    wanted: T,
) -> Result<(), String> {
    if found == wanted {
        return Ok(());
    }
    Err(format!("{subject}: {found:?}, expected {wanted:?}"))
}

/// Returns the first difference from the model in each sequence.
async fn differences(sequences: &[Sequence]) -> Vec<String> {
    let rig = Rig::with(|config| config.client_gone_after = 30_000);
    let mut found = Vec::new();
    for (number, Sequence { keeps_results, events, shared }) in sequences.iter().enumerate() {
        let mut player = Player::new(&rig, format!("job{number}"), *keeps_results).await;
        let mut job = Job::new(*keeps_results);
        for (index, event) in events.iter().enumerate() {
            if let Err(error) = player.step(&mut job, *event, index >= *shared).await {
                found.push(format!("results {keeps_results}, {:?}: {error}", &events[..=index]));
                break;
            }
        }
    }
    found
}

fn walk(depth: usize) {
    let sequences = sequences(depth);
    println!("{} sequences", sequences.len());
    let parts = parking_lot::Mutex::new(sequences.chunks(SEQUENCES_PER_BROKER));
    let found = parking_lot::Mutex::new(Vec::new());
    let next_part = || parts.lock().next();
    // A sequence mostly waits for its store.
    std::thread::scope(|scope| {
        for _thread in 0..4 {
            scope.spawn(|| {
                while let Some(part) = next_part() {
                    let runtime =
                        tokio::runtime::Builder::new_current_thread().enable_all().build();
                    let own = runtime.unwrap().block_on(differences(part));
                    found.lock().extend(own);
                }
            });
        }
    });
    let mut found = found.into_inner();
    found.sort_by_key(|line| (line.len(), line.clone()));
    found.dedup();
    let shortest = found[..found.len().min(60)].join("\n");
    assert!(found.is_empty(), "{} differences, the shortest first:\n{shortest}", found.len());
}

#[test]
fn every_sequence_of_three_events_follows_the_manual() {
    walk(3);
}

#[test]
#[ignore = "takes minutes; make soak runs it"]
fn every_sequence_of_five_events_follows_the_manual() {
    walk(5);
}
