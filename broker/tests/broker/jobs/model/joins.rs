//! A seeded model of parents and their children, on a broker that runs its own tasks.
//!
//! After each operation, a parent must be snoozed with the right progress exactly while a child
//! is unfinished, and must read the results of its first run's children whatever was dropped.

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::json;
use tokio::task::JoinHandle;
use waybill_protocol::blocked::Blocked;
use waybill_protocol::internal::job_queue::{Definition, QueueRequest, Settings};
use waybill_protocol::internal::joins::{
    Condition, JoinAction, JoinPart, JoinRequest, JoinStage, JoinStep, JoinView, PARENT, Reading,
};
use waybill_protocol::remoting::SelectedJobs;
use waybill_store::Keyspace;

use super::*;
use crate::support::LIMIT;
use crate::transfer::Pair;

const PARENTS: &str = "parents";
const CHILDREN: &str = "children";

#[derive(Default)]
struct Parent {
    id: String,
    state: JobState,
    /// For each join so far, the state and the result of each child.
    joins: Vec<Vec<(JobState, String)>>,
    /// The time of each child's latest end.
    end_times: BTreeMap<String, i64>,
}

impl Parent {
    fn child_id(&self, join: usize, index: usize) -> String {
        format!("{}/{join}/{index}", self.id)
    }

    /// Returns the number of ended children in the last join, and that of all.
    fn progress(&self) -> (usize, usize) {
        let children = self.joins.last().map_or(&[][..], Vec::as_slice);
        (children.iter().filter(|(state, _)| state.has_ended()).count(), children.len())
    }
}

fn about(queue: &str, code: i32, fields: &[(&str, &str)]) -> Command {
    command(code, &[&[("consumerGroup", queue), ("topic", queue)], fields].concat())
}

async fn create_queues(rig: &Rig) {
    for name in [PARENTS, CHILDREN] {
        let definition = Definition::new(name, &Settings::default()).unwrap();
        let request = QueueRequest::Complete(Box::new(definition));
        rig.ok(Command::request(own::OPEN_JOB_QUEUE).with_json(&request)).await;
    }
}

async fn send_to(rig: &Rig, queue: &str, id: &str, more: &[(&str, &str)]) {
    let command = send(id, more);
    let mut header = SendMessageRequestHeader::decode_v2(&command.ext).unwrap();
    queue.clone_into(&mut header.topic);
    rig.ok(Command::request(request::SEND_MESSAGE_V2).with_header(&header).with_body(command.body))
        .await;
}

async fn act(rig: &Rig, got: &Got, action: JoinAction) -> Command {
    rig.call(join_request(got, action)).await
}

pub(crate) fn join_request(got: &Got, action: JoinAction) -> Command {
    let handle = &got.handle;
    let request = JoinRequest {
        reading: Reading::default(),
        queue_id: handle.queue_id.cast_unsigned(),
        offset: handle.offset.cast_unsigned(),
        pop_time: handle.pop_time,
        action,
    };
    about(&got.message.topic, own::JOIN_CHILDREN, &[]).with_json(&request)
}

async fn take_step(rig: &Rig, got: &Got, join: usize, step: JoinStep) -> JoinStage {
    let answer = act(rig, got, JoinAction::Step(join.to_string(), step)).await;
    assert_eq!(answer.code, response::SUCCESS, "{:?}", answer.remark);
    answer.json::<JoinView>().unwrap().stage
}

async fn wait(rig: &Rig, got: &Got, join: usize) -> i32 {
    let snooze = Box::new(JobOutcome::Snooze { delay_ms: None }.into());
    act(rig, got, JoinAction::Wait(Condition::Children(vec![join.to_string()]), snooze)).await.code
}

async fn settle(rig: &Rig, got: &Got, report: Report) {
    let mut request = reports([(got, report)]);
    request.ext.set("consumerGroup", &got.message.topic);
    request.ext.set("topic", &got.message.topic);
    assert_eq!(codes(&rig.ok(request).await), [response::SUCCESS]);
}

/// Waits until the state and the progress of a job are these.
async fn expect(rig: &Rig, (queue, id): (&str, &str), state: JobState, progress: Option<String>) {
    let deadline = tokio::time::Instant::now() + LIMIT;
    loop {
        let found: JobStatus =
            rig.ok(status_request(queue, queue, JobName::Id(id), 0)).await.json().unwrap();
        let text = match &found.progress {
            Some(progress) if found.state == Retrying => Some(progress.text.clone()),
            _ => None,
        };
        if (found.state, &text) == (state, &progress) {
            return assert_eq!(found.reason == Some(Blocked::Children), state == Retrying);
        }
        assert!(
            tokio::time::Instant::now() < deadline,
            "expected {state:?} {progress:?}: {found:?}"
        );
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
}

struct Family {
    rng: TestRng,
    parents: Vec<Parent>,
    tasks: JoinHandle<()>,
}

/// Waits until a row of some join has the end at this time.
async fn await_copy(rig: &Rig, ended_ms: i64) {
    let rows = || rig.broker.core().state.store().scan(Keyspace::Meta, b"join/").unwrap();
    let time = format!(",{ended_ms},");
    let copied = async {
        while !rows().iter().any(|(_, row)| String::from_utf8_lossy(row).contains(&time)) {
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    };
    assert!(tokio::time::timeout(LIMIT, copied).await.is_ok(), "{time} {:?}", rows());
}

impl Family {
    fn below(&mut self, end: usize) -> usize {
        self.rng.next_u32() as usize % end.max(1)
    }

    async fn step(&mut self, rig: Rig) -> Rig {
        let draw = self.below(100);
        println!("draw {draw}");
        match draw {
            0..10 => {
                let id = format!("parent-{}", self.rng.next_u32());
                send_to(&rig, PARENTS, &id, &[]).await;
                self.parents.push(Parent { id, ..Parent::default() });
            }
            10..40 => self.run_parent(&rig).await,
            40..72 => _ = self.end_child(&rig).await,
            72..75 => self.cancel(&rig).await,
            75..80 => self.redrive(&rig).await,
            80..84 => purge(&rig, &results::topic(CHILDREN)).await,
            84..88 => rig.broker.review_joins().await.unwrap(),
            88..90 => _ = rig.clock.advance(24 * HOUR),
            _ => return self.replace_broker(rig, draw).await,
        }
        rig
    }

    async fn replace_broker(&mut self, rig: Rig, draw: usize) -> Rig {
        self.tasks.abort();
        (&mut self.tasks).await.unwrap_err();
        let rig = if draw < 97 {
            // The hint of this end is lost.
            self.end_child(&rig).await;
            rig.reopen()
        } else {
            self.parents.retain(|parent| !matches!(parent.state, Succeeded | Cancelled));
            let target = scale_down(rig, workers()).await;
            create_queues(&target).await;
            target
        };
        self.tasks = tokio::spawn(rig.broker.clone().run_housekeeping());
        rig
    }

    async fn run_parent(&mut self, rig: &Rig) {
        let Some(got) = rig.pop(PARENTS, PARENTS, 1, MINUTE).await.pop() else {
            return assert!(self.parents.iter().all(|parent| parent.state != Waiting));
        };
        let next = self.below(5);
        let count = 1 + self.below(3);
        let parent = self.parents.iter_mut().find(|parent| parent.id == got.id()).unwrap();
        assert_eq!((parent.state, got.attempt()), (Waiting, 1));
        for (join, children) in parent.joins.iter().enumerate() {
            // A later run passes other calls.
            let begin = JoinStep::Begin { queue: PARENTS.to_owned(), count: 9, sent: 0 };
            take_step(rig, &got, join, begin).await;
            let stage = take_step(rig, &got, join, JoinStep::Read { from: 0 }).await;
            if children.iter().any(|(state, _)| !state.has_ended()) {
                assert!(matches!(stage, JoinStage::Ends), "{stage:?}");
                assert_eq!(wait(rig, &got, join).await, response::SUCCESS);
                parent.state = Retrying;
                return;
            }
            let JoinStage::Over { children: ends, next: None } = stage else { panic!("{stage:?}") };
            let outline = |end: JobRecord| {
                (
                    end.status.state,
                    String::from_utf8(end.status.result.unwrap_or_default().into()).unwrap(),
                )
            };
            assert_eq!(&Vec::from_iter(ends.into_iter().map(outline)), children);
        }
        if next < 2 && !parent.joins.is_empty() {
            let (outcome, state) =
                [(JobOutcome::Succeed, Succeeded), (JobOutcome::Fail, Failed)][next];
            parent.state = state;
            return settle(rig, &got, outcome.into()).await;
        }
        let join = parent.joins.len();
        assert_eq!(wait(rig, &got, join).await, response::INVALID_PARAMETER, "it would never end");
        let end = count as u32;
        take_step(
            rig,
            &got,
            join,
            JoinStep::Begin { queue: CHILDREN.to_owned(), count: end, sent: 0 },
        )
        .await;
        let calls = JoinPart::Calls { first: 0, end, calls: vec![json!({}); count] };
        let stage = take_step(rig, &got, join, JoinStep::Store(calls)).await;
        assert!(
            matches!(&stage, JoinStage::Sends { calls, .. } if calls.len() == count),
            "{stage:?}"
        );
        for index in 0..count {
            let name = format!("{PARENTS}/{}", parent.id);
            send_to(rig, CHILDREN, &parent.child_id(join, index), &[(PARENT, &name)]).await;
        }
        take_step(rig, &got, join, JoinStep::Sent { sent: end, obstacle: None }).await;
        parent.joins.push(vec![(Waiting, String::new()); count]);
        parent.state = Retrying;
        // Children may end before their parent snoozes.
        while next == 4 && self.end_child(rig).await {}
        for _repeat in 0..2 {
            assert_eq!(wait(rig, &got, join).await, response::SUCCESS);
        }
    }

    /// Returns whether there was a child to end.
    async fn end_child(&mut self, rig: &Rig) -> bool {
        let Some(got) = rig.pop(CHILDREN, CHILDREN, 1, MINUTE).await.pop() else { return false };
        let result = self.below(1_000).to_string();
        let (report, end) = match self.below(4) {
            0 => (failure("no"), (Failed, String::new())),
            _ => (success(&result), (Succeeded, result)),
        };
        settle(rig, &got, report).await;
        let id = got.id();
        let [parent, join, index] = id.split('/').collect::<Vec<_>>()[..] else { panic!("{id}") };
        // A redriven child may outlive its parent.
        if let Some(parent) = self.parents.iter_mut().find(|known| known.id == parent) {
            parent.joins[join.parse::<usize>().unwrap()][index.parse::<usize>().unwrap()] = end;
            parent.end_times.insert(id.to_string(), rig.clock_now());
            let (ended, count) = parent.progress();
            if parent.state == Retrying && ended == count {
                parent.state = Waiting;
            }
        }
        // The next end must have a later time.
        rig.clock.advance(1);
        true
    }

    async fn cancel(&mut self, rig: &Rig) {
        let at = self.below(self.parents.len());
        let Some(parent) = self.parents.get_mut(at).filter(|parent| !parent.state.has_ended())
        else {
            return;
        };
        rig.ok(about(PARENTS, own::CANCEL_MESSAGE, &[("messageId", &parent.id)])).await;
        parent.state = Cancelled;
        for (index, (state, _)) in parent.joins.last().into_iter().flatten().enumerate() {
            if !state.has_ended() {
                let id = parent.child_id(parent.joins.len() - 1, index);
                expect(rig, (CHILDREN, &id), Cancelled, None).await;
            }
        }
    }

    /// Lets the failed children end anew, and then redrives the failed parents.
    async fn redrive(&mut self, rig: &Rig) {
        while self.end_child(rig).await {}
        rig.redrive(CHILDREN).await;
        while self.end_child(rig).await {}
        rig.redrive(PARENTS).await;
        let failed = self.parents.iter_mut().filter(|parent| parent.state == Failed);
        failed.for_each(|parent| parent.state = Waiting);
        for _parent in 0..self.parents.len() {
            self.compare(rig).await;
            self.run_parent(rig).await;
        }
    }

    async fn compare(&self, rig: &Rig) {
        // The status of a parent that is due shows no copies, and a purge must not overtake them.
        for parent in &self.parents {
            if !matches!(parent.state, Succeeded | Cancelled) {
                for ended_ms in parent.end_times.values() {
                    await_copy(rig, *ended_ms).await;
                }
            }
        }
        for parent in self.parents.iter().filter(|parent| !parent.state.has_ended()) {
            let (ended, count) = parent.progress();
            let progress =
                if parent.state == Retrying { Some(format!("{ended} of {count}")) } else { None };
            expect(rig, (PARENTS, &parent.id), parent.state, progress).await;
        }
    }

    /// Ends all parents, which must leave no row behind.
    async fn finish(&mut self, rig: &Rig) {
        let mut selection = JobSelection::default();
        loop {
            let page = rig.ok(about(PARENTS, own::CANCEL_JOBS, &[]).with_json(&selection)).await;
            selection.from = page.json::<SelectedJobs>().unwrap().next;
            if selection.from.is_none() {
                break;
            }
        }
        rig.ok(about(PARENTS, own::DISMISS_DEAD_LETTERS, &[])).await;
        purge(rig, &format!("%DLQ%{PARENTS}")).await;
        rig.clock.advance(HOUR);
        let rows = || rig.broker.core().state.store().scan(Keyspace::Meta, b"join/").unwrap();
        let cleaned = async {
            while !rows().is_empty() {
                rig.broker.review_joins().await.unwrap();
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        };
        assert!(tokio::time::timeout(LIMIT, cleaned).await.is_ok(), "{:?}", rows());
    }
}

pub(crate) async fn live(seed: u64) {
    println!("seed {seed}");
    let mut rig = Rig::new();
    create_queues(&rig).await;
    let mut family = Family {
        rng: TestRng::from_seed(RngAlgorithm::ChaCha, &seed.to_le_bytes().repeat(4)),
        parents: Vec::new(),
        tasks: tokio::spawn(rig.broker.clone().run_housekeeping()),
    };
    for _ in 0..STEPS {
        rig = family.step(rig).await;
        family.compare(&rig).await;
    }
    family.finish(&rig).await;
    family.tasks.abort();
}

#[tokio::test]
async fn a_parent_wakes_exactly_when_its_children_have_ended() {
    for seed in 1..4 {
        Box::pin(live(seed)).await;
    }
}

#[tokio::test]
#[ignore = "takes minutes; make soak runs it"]
async fn many_more_families() {
    for seed in 4..200 {
        Box::pin(live(seed)).await;
    }
}

/// Runs a new parent up to the sends of its join `0`, which are not yet recorded.
async fn send_family(rig: &Rig, id: &str, count: u32) -> Got {
    send_to(rig, PARENTS, id, &[]).await;
    let got = rig.pop(PARENTS, PARENTS, 1, MINUTE).await.pop().unwrap();
    take_step(rig, &got, 0, JoinStep::Begin { queue: CHILDREN.to_owned(), count, sent: 0 }).await;
    let calls = JoinPart::Calls { first: 0, end: count, calls: vec![json!({}); count as usize] };
    take_step(rig, &got, 0, JoinStep::Store(calls)).await;
    let name = format!("{PARENTS}/{id}");
    for index in 0..count {
        send_to(rig, CHILDREN, &format!("{id}/0/{index}"), &[(PARENT, &name)]).await;
    }
    got
}

#[tokio::test]
async fn a_child_that_ends_unheard_before_its_send_is_recorded_wakes_its_parent() {
    let rig = Rig::new();
    create_queues(&rig).await;
    let parent = send_family(&rig, "root", 2).await;
    take_step(&rig, &parent, 0, JoinStep::Sent { sent: 1, obstacle: None }).await;
    for _ in 0..2 {
        let child = rig.pop(CHILDREN, CHILDREN, 1, MINUTE).await.pop().unwrap();
        settle(&rig, &child, success("done")).await;
    }
    // Both hints are lost, and the read after the start finds the first child.
    let rig = rig.reopen();
    let tasks = tokio::spawn(rig.broker.clone().run_housekeeping());
    let first_read = async {
        let look = JoinAction::Step("0".to_owned(), JoinStep::Read { from: 1 });
        while act(&rig, &parent, look.clone()).await.json::<JoinView>().unwrap().ended == 0 {
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    };
    tokio::time::timeout(LIMIT, first_read).await.unwrap();
    take_step(&rig, &parent, 0, JoinStep::Sent { sent: 2, obstacle: None }).await;
    assert_eq!(wait(&rig, &parent, 0).await, response::SUCCESS);
    expect(&rig, (PARENTS, "root"), Waiting, None).await;
    tasks.abort();
}

#[tokio::test]
async fn a_failed_child_that_is_redriven_and_then_purged_is_sent_again() {
    let rig = Rig::new();
    create_queues(&rig).await;
    let read = JoinStep::Read { from: 0 };
    let parent = send_family(&rig, "root", 1).await;
    take_step(&rig, &parent, 0, JoinStep::Sent { sent: 1, obstacle: None }).await;
    let child = rig.pop(CHILDREN, CHILDREN, 1, MINUTE).await.pop().unwrap();
    settle(&rig, &child, failure("no")).await;
    let stage = take_step(&rig, &parent, 0, read.clone()).await;
    assert!(matches!(stage, JoinStage::Over { .. }), "{stage:?}");
    rig.redrive(CHILDREN).await;
    let stage = take_step(&rig, &parent, 0, read.clone()).await;
    assert!(matches!(stage, JoinStage::Ends), "{stage:?}");
    purge(&rig, CHILDREN).await;
    purge(&rig, &results::topic(CHILDREN)).await;
    purge(&rig, &format!("%DLQ%{CHILDREN}")).await;
    let stage = take_step(&rig, &parent, 0, read.clone()).await;
    assert!(matches!(stage, JoinStage::Failed(_)), "{stage:?}");
    settle(&rig, &parent, failure("lost")).await;
    rig.redrive(PARENTS).await;
    let parent = rig.pop(PARENTS, PARENTS, 1, MINUTE).await.pop().unwrap();
    let stage = take_step(&rig, &parent, 0, read).await;
    assert!(matches!(&stage, JoinStage::Sends { calls, .. } if calls.len() == 1), "{stage:?}");
}

#[tokio::test]
async fn an_ended_join_gets_the_success_of_a_redriven_child_whose_hint_is_lost() {
    let rig = Rig::new();
    create_queues(&rig).await;
    let read = JoinStep::Read { from: 0 };
    let parent = send_family(&rig, "root", 1).await;
    take_step(&rig, &parent, 0, JoinStep::Sent { sent: 1, obstacle: None }).await;
    let child = rig.pop(CHILDREN, CHILDREN, 1, MINUTE).await.pop().unwrap();
    settle(&rig, &child, failure("no")).await;
    let stage = take_step(&rig, &parent, 0, read.clone()).await;
    assert!(matches!(stage, JoinStage::Over { .. }), "{stage:?}");
    settle(&rig, &parent, failure("its child has failed")).await;
    rig.clock.advance(1);
    rig.redrive(CHILDREN).await;
    let child = rig.pop(CHILDREN, CHILDREN, 1, MINUTE).await.pop().unwrap();
    settle(&rig, &child, success("done")).await;
    let ended_ms = rig.clock_now();
    let rig = rig.reopen();
    let tasks = tokio::spawn(rig.broker.clone().run_housekeeping());
    await_copy(&rig, ended_ms).await;
    purge(&rig, &results::topic(CHILDREN)).await;
    rig.redrive(PARENTS).await;
    let parent = rig.pop(PARENTS, PARENTS, 1, MINUTE).await.pop().unwrap();
    let stage = take_step(&rig, &parent, 0, read).await;
    let JoinStage::Over { children, .. } = stage else { panic!("{stage:?}") };
    assert_eq!(children[0].status.result.as_deref(), Some(&b"done"[..]));
    tasks.abort();
}

#[tokio::test]
async fn the_cancel_of_a_huge_join_takes_turns_with_other_cancels() {
    let rig = Rig::new();
    create_queues(&rig).await;
    let tasks = tokio::spawn(rig.broker.clone().run_housekeeping());
    send_to(&rig, PARENTS, "huge", &[]).await;
    let huge = rig.pop(PARENTS, PARENTS, 1, MINUTE).await.pop().unwrap();
    for join in 0..20 {
        let begin = JoinStep::Begin { queue: CHILDREN.to_owned(), count: 1_000_000, sent: 1 };
        take_step(&rig, &huge, join, begin).await;
    }
    send_to(&rig, CHILDREN, "huge/0/2500", &[(PARENT, "parents/huge")]).await;
    send_family(&rig, "small", 1).await;
    for (parent, child) in [("huge", "huge/0/2500"), ("small", "small/0/0")] {
        rig.ok(about(PARENTS, own::CANCEL_MESSAGE, &[("messageId", parent)])).await;
        expect(&rig, (CHILDREN, child), Cancelled, None).await;
    }
    tasks.abort();
}

#[tokio::test]
async fn a_checkpoint_on_another_topic_cancels_no_child_of_a_parent_with_the_same_id() {
    let rig = Rig::new();
    create_queues(&rig).await;
    let tasks = tokio::spawn(rig.broker.clone().run_housekeeping());
    send_family(&rig, "root", 1).await;
    rig.topic("t", 1).await;
    send_to(&rig, "t", "root", &[]).await;
    let namesake = rig.pop(PARENTS, "t", 1, MINUTE).await.pop().unwrap();
    let claim = json!({"$waybill": {"joins": {"0": {"queue": CHILDREN, "count": 1, "sent": 1}}}});
    let report = Report { checkpoint: Some(claim.to_string()), ..Report::default() };
    let mut request = reports([(&namesake, report)]);
    request.ext.set("consumerGroup", PARENTS);
    assert_eq!(codes(&rig.ok(request).await), [response::SUCCESS]);
    let fields = [("consumerGroup", PARENTS), ("topic", "t"), ("messageId", "root")];
    // A cancel returns once it has reached the children.
    rig.ok(command(own::CANCEL_MESSAGE, &fields)).await;
    expect(&rig, (CHILDREN, "root/0/0"), Waiting, None).await;
    tasks.abort();
}

#[tokio::test]
async fn parents_stay_beside_an_older_target_and_the_jobs_behind_them_move() {
    let rig = Rig::new();
    create_queues(&rig).await;
    for id in ["waiting", "due"] {
        send_to(&rig, PARENTS, id, &[]).await;
        let got = rig.pop(PARENTS, PARENTS, 1, MINUTE).await.pop().unwrap();
        let begin = JoinStep::Begin { queue: CHILDREN.to_owned(), count: 1, sent: 0 };
        take_step(&rig, &got, 0, begin).await;
        let calls = JoinPart::Calls { first: 0, end: 1, calls: vec![json!({})] };
        take_step(&rig, &got, 0, JoinStep::Store(calls)).await;
        let name = format!("{PARENTS}/{id}");
        send_to(&rig, CHILDREN, &format!("{id}/0/0"), &[(PARENT, &name)]).await;
        take_step(&rig, &got, 0, JoinStep::Sent { sent: 1, obstacle: None }).await;
        if id == "waiting" {
            assert_eq!(wait(&rig, &got, 0).await, response::SUCCESS);
        } else {
            settle(&rig, &got, JobOutcome::Retry { delay_ms: Some(0) }.into()).await;
        }
    }
    send_to(&rig, PARENTS, "behind", &[]).await;
    let pair = Pair::with_source(rig).await;
    pair.make_target_older();
    assert_eq!(pair.transfer().await, 3, "with the two children");
    for (rig, id) in [(&pair.source, "due"), (&pair.target, "behind")] {
        let jobs = rig.pop(PARENTS, PARENTS, 8, MINUTE).await;
        assert_eq!(Vec::from_iter(jobs.iter().map(Got::id)), [id]);
    }
}

#[tokio::test]
async fn a_parent_waits_on_after_a_scale_down_and_starts_only_at_its_childs_end() {
    let rig = Rig::new();
    create_queues(&rig).await;
    let parent = send_family(&rig, "root", 1).await;
    take_step(&rig, &parent, 0, JoinStep::Sent { sent: 1, obstacle: None }).await;
    assert_eq!(wait(&rig, &parent, 0).await, response::SUCCESS);
    let rig = scale_down(rig, workers()).await.reopen();
    create_queues(&rig).await;
    let tasks = tokio::spawn(rig.broker.clone().run_housekeeping());
    expect(&rig, (PARENTS, "root"), Retrying, Some("0 of 1".to_owned())).await;
    assert!(rig.pop(PARENTS, PARENTS, 1, MINUTE).await.is_empty());
    let child = rig.pop(CHILDREN, CHILDREN, 1, MINUTE).await.pop().unwrap();
    settle(&rig, &child, success("done")).await;
    expect(&rig, (PARENTS, "root"), Waiting, None).await;
    let parent = rig.pop(PARENTS, PARENTS, 1, MINUTE).await.pop().unwrap();
    assert_eq!(parent.attempt(), 1);
    let stage = take_step(&rig, &parent, 0, JoinStep::Read { from: 0 }).await;
    assert!(matches!(stage, JoinStage::Over { .. }), "{stage:?}");
    tasks.abort();
}

#[tokio::test]
async fn a_new_job_with_the_id_of_a_failed_parent_gets_children_of_its_own() {
    let rig = Rig::new();
    create_queues(&rig).await;
    let failed = send_family(&rig, "root", 1).await;
    take_step(&rig, &failed, 0, JoinStep::Sent { sent: 1, obstacle: None }).await;
    settle(&rig, &failed, JobOutcome::Fail.into()).await;
    send_to(&rig, PARENTS, "root", &[]).await;
    let got = rig.pop(PARENTS, PARENTS, 1, MINUTE).await.pop().unwrap();
    let begin = JoinStep::Begin { queue: CHILDREN.to_owned(), count: 1, sent: 0 };
    take_step(&rig, &got, 0, begin).await;
    let calls = JoinPart::Calls { first: 0, end: 1, calls: vec![json!({})] };
    take_step(&rig, &got, 0, JoinStep::Store(calls)).await;
    let read = || JoinAction::Step("0".to_owned(), JoinStep::Read { from: 0 });
    let view: JoinView = act(&rig, &got, read()).await.json().unwrap();
    assert!(view.prefix.starts_with("root/0~"), "{view:?}");
    let rig = rig.reopen();
    let again: JoinView = act(&rig, &got, read()).await.json().unwrap();
    assert_eq!(again.prefix, view.prefix);
}
