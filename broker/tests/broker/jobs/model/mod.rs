//! A seeded model of the whole life of jobs, in a group with results and two attempts.
//!
//! After each operation, it compares the answer, every status and the new results. An end must
//! stay while its message is stored, unless a worker or an administrator replaces it.
//! `WAYBILL_MODEL_SEED` runs one seed.
//!
//! `walk` tries every short life of a single job instead, and `rules` says what it expects.
//! `joins` draws the lives of parents and their children.

pub(crate) mod joins;
mod rules;
mod walk;

use proptest::prelude::Rng as _;
use proptest::test_runner::{RngAlgorithm, TestRng};
use waybill_broker::BrokerConfig;
use waybill_protocol::expiry::DEADLINE;
use waybill_protocol::group_settings::ON_EXPIRY;
use waybill_protocol::job::SKIPPED;
use waybill_protocol::remoting::{HOLDER_DIED_WITH, HOLDER_WORKS_ON, JobSelection};

use super::*;
use crate::transfer::scale_down;
use JobState::{
    Cancelled, Expired, Failed, Finished, Retrying, Running, Scheduled, Succeeded, Waiting,
};

const STEPS: usize = 100;
const ATTEMPTS: u32 = 2;
const HOUR: i64 = 60 * MINUTE;

fn workers() -> SubscriptionGroupConfig {
    let mut group = group("g", &[RESULTS]);
    group.attributes.insert(ON_EXPIRY.key.into(), "drop".into());
    group
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Worker {
    Leased,
    /// Its lease is gone, and its success still counts.
    Late,
    /// Its outcome was accepted, and may be repeated.
    Said(JobOutcome),
    /// The job has ended without it.
    TooLate,
}

#[derive(Default)]
struct Job {
    id: String,
    /// `Finished` stands for skipped.
    state: JobState,
    /// The offset of its message, while that is stored.
    offset: Option<u64>,
    used_attempts: u32,
    workers: Vec<(Got, Worker)>,
    /// The newest stored result, and whether a redrive has followed it.
    result: Option<(JobState, String)>,
    is_result_outdated: bool,
    /// The last end of its message, which stands if a replay is skipped.
    last_end: Option<JobState>,
    letters: usize,
    has_dismissed_letter: bool,
    is_delayed: bool,
}

impl Job {
    fn replace_workers(&mut self, from: &[Worker], to: Worker) {
        self.workers.iter_mut().filter(|(_, it)| from.contains(it)).for_each(|(_, it)| *it = to);
    }

    fn dismiss_workers(&mut self) {
        self.replace_workers(&[Worker::Leased, Worker::Late], Worker::TooLate);
    }

    /// Ends the job, and returns the line of its result.
    fn end(&mut self, state: JobState, body: &str) -> String {
        (self.state, self.result) = (state, Some((state, body.to_owned())));
        (self.is_result_outdated, self.last_end) = (false, Some(state));
        self.letters += usize::from(state == Failed);
        format!("{} {} {body}", self.id, state.word()).trim().to_owned()
    }

    fn use_attempt(&mut self) -> Option<String> {
        self.replace_workers(&[Worker::Leased], Worker::Late);
        (self.state, self.used_attempts) = (Waiting, self.used_attempts + 1);
        (self.used_attempts == ATTEMPTS).then(|| self.end(Failed, ""))
    }

    fn skip(&mut self) {
        self.state = Finished;
        self.dismiss_workers();
        self.workers.retain(|(_, it)| *it == Worker::TooLate);
    }

    fn begin_again(&mut self) {
        (self.state, self.used_attempts) = (Waiting, 0);
        self.workers.clear();
    }
}

struct World {
    rng: TestRng,
    jobs: Vec<Job>,
    /// The results that the next step has yet to receive.
    results: Vec<String>,
    next_offset: u64,
    /// A reset goes no further back, so that no job has two unfinished messages.
    first_replayable: u64,
}

impl World {
    fn below(&mut self, end: usize) -> usize {
        self.rng.next_u32() as usize % end.max(1)
    }

    fn job(&mut self, id: &str) -> &mut Job {
        self.jobs.iter_mut().find(|job| job.id == id).unwrap()
    }

    fn enqueue(&mut self, id: &str) {
        self.next_offset += 1;
        let offset = Some(self.next_offset - 1);
        let job = self.job(id);
        (job.offset, job.is_delayed) = (offset, false);
        if job.state != Cancelled {
            job.begin_again();
            job.last_end = None;
        }
    }

    async fn step(&mut self, rig: Rig) -> Rig {
        let draw = self.below(122);
        println!("draw {draw}");
        match draw {
            0..14 => {
                let id = self.send(&rig, &[]).await;
                self.enqueue(&id);
            }
            14..42 => self.receive(&rig).await,
            42..66 => self.report(&rig).await,
            66..74 => self.lose_worker(&rig).await,
            74..82 => self.lapse(&rig).await,
            82..85 => self.cancel(&rig).await,
            85..89 => self.reset(&rig).await,
            89..92 => self.redrive(&rig).await,
            92..96 => self.purge(&rig).await,
            96..98 => return rig.reopen(),
            98..101 => return self.outage(rig),
            101..104 => self.retain(&rig).await,
            104..106 => return self.filter(rig).await,
            106..109 => {
                let id = self.send(&rig, &[("TIMER_DELAY_MS", "300000")]).await;
                let job = self.job(&id);
                (job.state, job.is_delayed) = (Scheduled, true);
            }
            109..111 => self.expire(&rig).await,
            111..113 => self.dismiss(&rig).await,
            113..116 => self.go_on(&rig).await,
            116..118 => {
                rig.ok(command(own::RETRY_JOBS, &[]).with_json(&JobSelection::default())).await;
                self.end_delays();
            }
            118..120 => self.cancel_drain(&rig).await,
            _ => return self.scale_down(rig).await,
        }
        rig
    }

    async fn send(&mut self, rig: &Rig, more: &[(&str, &str)]) -> String {
        let id = format!("job-{}", self.jobs.len());
        let key = format!("key-{id}");
        rig.ok(send(&id, &[&[(properties::KEYS, key.as_str())], more].concat())).await;
        self.jobs.push(Job { id: id.clone(), ..Job::default() });
        id
    }

    fn end_delays(&mut self) {
        self.jobs.iter_mut().filter(|job| job.state == Retrying).for_each(|it| it.state = Waiting);
    }

    /// The broker is away for longer than any lease lasts.
    fn outage(&mut self, rig: Rig) -> Rig {
        rig.broker.close();
        rig.clock.advance(HOUR);
        self.end_delays();
        let (config, Rig { broker, clock, dir, peer }) = (rig.broker.config().clone(), rig);
        drop(broker);
        Rig { broker: crate::support::objects::open(config, &clock, |_| {}), clock, dir, peer }
    }

    async fn filter(&mut self, rig: Rig) -> Rig {
        let rig = filter_all(rig).await;
        self.jobs.iter_mut().filter(|job| job.state == Waiting).for_each(Job::skip);
        rig
    }

    async fn expire(&mut self, rig: &Rig) {
        // Behind a backlog, the job would end at some later receive.
        if self.jobs.iter().any(|job| job.state == Waiting) {
            return;
        }
        let id = self.send(rig, &[(DEADLINE, &rig.clock_now().to_string())]).await;
        self.enqueue(&id);
        self.first_replayable = self.next_offset;
        let result = self.job(&id).end(Expired, "");
        self.results.push(result);
        self.receive(rig).await;
    }

    async fn dismiss(&mut self, rig: &Rig) {
        rig.ok(command(own::DISMISS_DEAD_LETTERS, &[])).await;
        for job in &mut self.jobs {
            job.has_dismissed_letter |= std::mem::take(&mut job.letters) > 0;
            if job.state == Failed {
                job.dismiss_workers();
            }
        }
    }

    /// Extends a lease with a checkpoint.
    async fn go_on(&mut self, rig: &Rig) {
        let Some((job, at)) = self.choose(|it| it != Worker::Late) else { return };
        let (got, worker) = &self.jobs[job].workers[at];
        let outcome = JobOutcome::Extend { invisible_ms: MINUTE };
        let code = try_report(rig, got, Report { outcome, ..checkpoint("half") }).await.code;
        assert_eq!(code == response::SUCCESS, *worker == Worker::Leased);
    }

    /// Begins a scale-down, and scales up again.
    async fn cancel_drain(&mut self, rig: &Rig) {
        let config = rig.broker.config().clone();
        let read_only_brokers = vec![config.broker_name.clone()];
        rig.broker.reconfigure(&BrokerConfig { read_only_brokers, ..config.clone() }).unwrap();
        self.compare(rig).await;
        rig.broker.reconfigure(&config).unwrap();
    }

    async fn receive(&mut self, rig: &Rig) {
        // Each worker has one job, so that suspects wait for nobody.
        let mut pop = rig.pop_command("g", "t", 1, MINUTE);
        pop.client_id = Some(format!("worker-{}", rig.clock_now()));
        let answer = rig.pop_raw(pop).await;
        if self.jobs.iter().all(|job| job.state != Waiting) {
            return assert_eq!(answer.code, response::POLLING_TIMEOUT);
        }
        let got = rig.got(&answer).remove(0);
        let job = self.job(&got.id());
        assert_eq!((job.state, job.used_attempts + 1), (Waiting, got.attempt().cast_unsigned()));
        job.state = Running;
        job.workers.push((got, Worker::Leased));
    }

    /// Returns the indexes of a job and of one of its workers.
    fn choose(&mut self, is_wanted: impl Fn(Worker) -> bool) -> Option<(usize, usize)> {
        let mut all = Vec::new();
        for (at, job) in self.jobs.iter().enumerate() {
            all.extend(
                (0..job.workers.len())
                    .filter(|it| is_wanted(job.workers[*it].1))
                    .map(|it| (at, it)),
            );
        }
        all.get(self.below(all.len())).copied()
    }

    async fn report(&mut self, rig: &Rig) {
        use JobOutcome::{Fail, Snooze, Succeed};
        let may_be_over = self.below(3) == 0;
        let chosen = self.choose(|it| may_be_over || matches!(it, Worker::Leased | Worker::Late));
        let Some((job, at)) = chosen else { return };
        let delay_ms = Some([0, 5 * MINUTE][self.below(2)]);
        let is_plain = self.below(3) == 0;
        let drawn = [Succeed, Fail, RETRY_NOW, Snooze { delay_ms }][self.below(4)];
        let job = &mut self.jobs[job];
        let (got, worker) = job.workers[at].clone();
        let outcome = match worker {
            Worker::Leased | Worker::TooLate => drawn,
            Worker::Late => Succeed,
            Worker::Said(outcome) => outcome,
        };
        println!("{} is {:?}, and a worker that is {worker:?} says {outcome:?}", job.id, job.state);
        let body = if is_plain { String::new() } else { got.handle.pop_time.to_string() };
        if is_plain && outcome == Succeed {
            assert_eq!(rig.ack("g", "t", &got.handle).await, response::SUCCESS);
        }
        let said = if outcome == Succeed { success(&body) } else { outcome.into() };
        let code = if worker == Worker::TooLate { response::NO_MESSAGE } else { response::SUCCESS };
        assert_eq!(try_report(rig, &got, said).await.code, code);
        if matches!(worker, Worker::Said(_) | Worker::TooLate) {
            return;
        }
        job.workers[at].1 = Worker::Said(outcome);
        match outcome {
            Succeed | Fail => {
                job.letters -= usize::from(job.state == Failed);
                job.dismiss_workers();
                let (state, body) =
                    if outcome == Fail { (Failed, "") } else { (Succeeded, &*body) };
                self.results.push(job.end(state, body));
            }
            Snooze { delay_ms: Some(0) } => job.state = Waiting,
            Snooze { .. } => job.state = Retrying,
            _ => self.results.extend(job.use_attempt()),
        }
    }

    async fn lose_worker(&mut self, rig: &Rig) {
        let Some((job, at)) = self.choose(|it| it == Worker::Leased) else { return };
        let cause = [(HOLDER_DIED_WITH, "1"), (HOLDER_WORKS_ON, "true")][self.below(2)];
        release(rig, &self.jobs[job].workers[at].0, &[cause]).await;
        self.results.extend(self.jobs[job].use_attempt());
    }

    async fn lapse(&mut self, rig: &Rig) {
        pass(rig, 10 * MINUTE).await;
        let running = self.jobs.iter_mut().filter(|job| job.state == Running);
        self.results.extend(running.filter_map(Job::use_attempt));
        self.end_delays();
        rig.broker.deliver_due().await.unwrap();
        let due = self.jobs.iter().filter(|job| job.is_delayed).map(|job| job.id.clone());
        Vec::from_iter(due).iter().for_each(|id| self.enqueue(id));
    }

    async fn cancel(&mut self, rig: &Rig) {
        let at = self.below(self.jobs.len());
        let Some(job) = self.jobs.get_mut(at) else { return };
        let is_accepted = rig.call(cancel(&job.id)).await.code == response::SUCCESS;
        if !job.state.has_ended() {
            self.results.push(job.end(Cancelled, ""));
            job.workers.iter_mut().for_each(|(_, it)| *it = Worker::TooLate);
        }
        assert_eq!(is_accepted, job.state == Cancelled && (job.offset.is_some() || job.is_delayed));
    }

    async fn reset(&mut self, rig: &Rig) {
        let to = self.next_offset.saturating_sub(self.below(3) as u64).max(self.first_replayable);
        reset(rig, ResetTo::Offset(to)).await;
        for job in self.jobs.iter_mut().filter(|job| job.state != Cancelled && !job.is_delayed) {
            if job.offset >= Some(to) {
                job.begin_again();
            } else if !job.state.has_ended() {
                job.skip();
            }
        }
    }

    async fn redrive(&mut self, rig: &Rig) {
        // The letter of a job that was replayed meanwhile would give it a twin.
        if self.jobs.iter().any(|job| job.letters > usize::from(job.state == Failed)) {
            return;
        }
        self.first_replayable = self.next_offset;
        for letter in rig.redrive("g").await.moved {
            let job = self.job(&letter.message_id);
            job.letters -= 1;
            job.is_result_outdated |= job.state != Cancelled;
            for (got, _) in job.workers.iter().filter(|(_, it)| *it == Worker::Late) {
                assert_eq!(try_report(rig, got, success("late")).await.code, response::NO_MESSAGE);
            }
            self.enqueue(&letter.message_id);
        }
        assert!(self.jobs.iter().all(|job| job.letters == 0));
    }

    async fn purge(&mut self, rig: &Rig) {
        let topic = ["t", "%DLQ%g", "%RESULT%g"][self.below(3)];
        println!("purge {topic}");
        purge(rig, topic).await;
        self.forget(topic);
    }

    /// Lets all messages of one topic outlive its retention time.
    async fn retain(&mut self, rig: &Rig) {
        self.lapse(rig).await;
        self.compare(rig).await;
        let topic = ["t", "%DLQ%g", "%RESULT%g"][self.below(3)];
        println!("retention of {topic}");
        let core = rig.broker.core();
        let Some(before) = core.state.catalog().topic(topic) else { return };
        let mut brief = before.config.clone();
        brief.attributes.insert("reserve.time".into(), "1".into());
        for config in [brief, before.config.clone()] {
            core.manage.put_topic(topic, |_| Ok(config)).await.unwrap();
            rig.clock.advance(2 * HOUR);
            rig.broker.apply_topic_retention().await.unwrap();
        }
        self.forget(topic);
    }

    fn forget(&mut self, topic: &str) {
        for job in &mut self.jobs {
            match topic {
                "t" if job.is_delayed => {}
                "t" => {
                    self.first_replayable = self.next_offset;
                    (job.offset, job.workers) = (None, Vec::new());
                    job.state = if job.state.has_ended() { job.state } else { Finished };
                }
                "%DLQ%g" => {
                    (job.letters, job.has_dismissed_letter) = (0, false);
                    if job.state == Failed {
                        job.dismiss_workers();
                    }
                }
                _ => {
                    job.result = None;
                    // Only the result names the delivery that has succeeded.
                    job.workers.retain(|(_, it)| job.state != Succeeded || *it != Worker::TooLate);
                }
            }
        }
    }

    async fn scale_down(&mut self, rig: Rig) -> Rig {
        self.lapse(&rig).await;
        self.compare(&rig).await;
        let mut moving = Vec::new();
        for job in &mut self.jobs {
            (job.workers, job.has_dismissed_letter) = (Vec::new(), false);
            moving.extend(
                job.offset.take().filter(|_| job.state == Waiting).map(|it| (it, job.id.clone())),
            );
        }
        moving.sort();
        (self.next_offset, self.first_replayable) = (0, 0);
        moving.iter().for_each(|(_, id)| self.enqueue(id));
        scale_down(rig, workers()).await
    }

    async fn compare(&mut self, rig: &Rig) {
        pass(rig, 5).await;
        let mut found = new_results(rig).await;
        found.sort();
        self.results.sort();
        assert_eq!(found, std::mem::take(&mut self.results));
        let by_key = self.below(2) == 0;
        for job in &self.jobs {
            let key = format!("key-{}", job.id);
            let name = if by_key { JobName::Key(&key) } else { JobName::Id(&job.id) };
            let answer = rig.call(status_request("g", "t", name, 0)).await;
            let found = (answer.code != response::QUERY_NOT_FOUND).then(|| {
                let JobRecord { status, cause, .. } = answer.json().unwrap();
                let result = String::from_utf8(status.result.unwrap_or_default().into());
                (status.state, cause.unwrap_or(result.unwrap()))
            });
            let plain = |state| Some((state, String::new()));
            let wanted = match job.state {
                Waiting | Running | Retrying => plain(job.state),
                _ if job.is_delayed => plain(job.state),
                _ if job.offset.is_none() => job
                    .result
                    .clone()
                    .or(plain(Failed).filter(|_| job.letters > 0 || job.has_dismissed_letter)),
                _ if job.result.is_some() && !job.is_result_outdated => job.result.clone(),
                _ => job.last_end.map_or(Some((Failed, SKIPPED.to_owned())), plain),
            };
            assert_eq!(found, wanted, "{name:?}");
        }
    }
}

fn run(seeds: std::ops::Range<u64>) {
    let only = std::env::var("WAYBILL_MODEL_SEED").ok().map(|seed| seed.parse().unwrap());
    for seed in only.map_or(seeds, |seed: u64| seed..seed + 1) {
        println!("WAYBILL_MODEL_SEED={seed}");
        let mut world = World {
            rng: TestRng::from_seed(RngAlgorithm::ChaCha, &seed.to_le_bytes().repeat(4)),
            jobs: Vec::new(),
            results: Vec::new(),
            next_offset: 0,
            first_replayable: 0,
        };
        // The listeners of its scale-downs end with the runtime.
        tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(
            async {
                let mut rig = rig(&[RESULTS], &[]).await;
                rig.group_with(workers()).await;
                for _ in 0..STEPS {
                    rig = world.step(rig).await;
                    world.compare(&rig).await;
                }
            },
        );
    }
}

#[test]
fn every_answer_status_and_result_is_that_of_the_model() {
    run(0..12);
}

#[test]
#[ignore = "takes minutes; make soak runs it"]
fn many_more_seeds() {
    // A seed mostly waits for its store. A panic names its thread, and so the seed.
    for seeds in Vec::from_iter(12..500).chunks(8) {
        std::thread::scope(|scope| {
            for &seed in seeds {
                let thread = std::thread::Builder::new().name(format!("seed {seed}"));
                thread.spawn_scoped(scope, move || run(seed..seed + 1)).unwrap();
            }
        });
    }
}
