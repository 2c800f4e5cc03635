//! A worker that fails different jobs in a row backs off, if another one could do them.

use serde_json::json;
use waybill_protocol::internal::schedules::{Declaration, Owner, ScheduleRequest};
use waybill_protocol::job::JobOutcome;
use waybill_protocol::remoting::codes::{own, request, response};
use waybill_protocol::remoting::{
    Command, NAMED_BY_CLIENT, NotificationRequestHeader, NotificationResponseHeader,
    PopMessageRequestHeader, SubscriptionGroupConfig,
};

use crate::jobs::{report, reports};
use crate::schedules::create_queue;
use crate::support::{Got, Rig};

const HOUR_MS: i64 = 3_600_000;

/// Returns a group with one retry, in which `sound` works on a job and `jobs` more wait.
async fn backlog(jobs: usize) -> Rig {
    backlog_in(group(1), jobs).await
}

fn group(retry_max_times: i32) -> SubscriptionGroupConfig {
    SubscriptionGroupConfig { group_name: "g".into(), retry_max_times, ..Default::default() }
}

async fn backlog_in(group: SubscriptionGroupConfig, jobs: usize) -> Rig {
    let rig = Rig::new();
    rig.topic("t", 1).await;
    rig.group_with(group).await;
    for number in 0..=jobs {
        rig.send("t", &number.to_string()).await;
    }
    assert_eq!(receive(&rig, "sound", 1).await.len(), 1);
    rig
}

fn pop(rig: &Rig, client: &str, max: i32) -> PopMessageRequestHeader {
    let client_id = Some(client.into());
    PopMessageRequestHeader { client_id, ..rig.pop_command("g", "t", max, HOUR_MS) }
}

async fn receive(rig: &Rig, client: &str, max: i32) -> Vec<Got> {
    let answer = rig.pop_raw(pop(rig, client, max)).await;
    if answer.code == response::POLLING_TIMEOUT { Vec::new() } else { rig.got(&answer) }
}

/// Receives up to `max` jobs, fails them after 100 ms, and returns their number.
async fn fail(rig: &Rig, client: &str, max: i32, delay_ms: i64) -> usize {
    fail_with(rig, client, max, Some(delay_ms)).await
}

async fn fail_with(rig: &Rig, client: &str, max: i32, delay_ms: Option<i64>) -> usize {
    let jobs = receive(rig, client, max).await;
    rig.clock.advance(100);
    for job in &jobs {
        report(rig, job, JobOutcome::Retry { delay_ms }.into()).await;
    }
    jobs.len()
}

#[tokio::test]
async fn pauses_grow_until_one_trial_succeeds() {
    let rig = backlog(40).await;
    assert_eq!(fail(&rig, "sick", 4, HOUR_MS).await, 4);
    assert_eq!(fail(&rig, "sick", 8, HOUR_MS).await, 8, "four may be chance");
    for pause_ms in [250, 1_000, 4_000, 16_000, 30_000, 30_000] {
        assert_eq!(fail(&rig, "sick", 8, HOUR_MS).await, 1);
        rig.clock.advance(pause_ms - 1);
        assert_eq!(receive(&rig, "sound", 1).await.len(), 1);
        assert!(receive(&rig, "sick", 8).await.is_empty(), "{pause_ms}");
        rig.clock.advance(1);
    }
    let trial = receive(&rig, "sick", 8).await;
    assert!(receive(&rig, "sick", 8).await.is_empty(), "one at a time");
    rig.ack("g", "t", &trial[0].handle).await;
    assert_eq!(receive(&rig, "sick", 8).await.len(), 8);
}

#[tokio::test]
async fn a_run_of_bad_jobs_slows_nobody_and_leaves_no_long_pause() {
    let rig = backlog(60).await;
    for client in ["other", "sound"].repeat(5) {
        assert_eq!(fail(&rig, client, 5, HOUR_MS).await, 5);
    }
    for client in ["sound", "other"] {
        rig.clock.advance(250);
        rig.ack("g", "t", &receive(&rig, client, 1).await[0].handle).await;
    }
}

#[tokio::test]
async fn a_worker_whose_peers_have_left_does_not_back_off() {
    let rig = backlog(20).await;
    fail(&rig, "sick", 5, HOUR_MS).await;
    assert_eq!(fail(&rig, "sick", 5, HOUR_MS).await, 1);
    rig.clock.advance(60_000);
    assert_eq!(fail(&rig, "sick", 5, HOUR_MS).await, 5);
}

#[tokio::test]
async fn a_poller_that_works_in_silence_is_a_sound_member() {
    let rig = backlog(20).await;
    let mut quiet = Command::request(request::POP_MESSAGE).with_header(&pop(&rig, "a@http", 1));
    quiet.ext.set(NAMED_BY_CLIENT, "true");
    rig.ok(quiet).await;
    rig.clock.advance(120_000);
    fail(&rig, "sick", 5, HOUR_MS).await;
    assert_eq!(fail(&rig, "sick", 5, HOUR_MS).await, 1);
}

/// Returns the jobs that a failing worker gets, once its busy peer `old` has had this notice.
async fn jobs_beside_old_worker(notice: Option<Command>) -> usize {
    let rig = Rig::new();
    rig.ok(create_queue(json!({}))).await;
    for number in 0..20 {
        rig.send("q", &number.to_string()).await;
    }
    let receive = async |client: &str, max| {
        let client_id = Some(client.into());
        let header =
            PopMessageRequestHeader { client_id, ..rig.pop_command("q", "q", max, HOUR_MS) };
        let mut command = Command::request(request::POP_MESSAGE).with_header(&header);
        command.ext.set(NAMED_BY_CLIENT, "true");
        rig.got(&rig.ok(command).await)
    };
    assert_eq!(receive("old@1", 1).await.len(), 1);
    let jobs = receive("new@1", 5).await;
    let failure = || JobOutcome::Retry { delay_ms: Some(HOUR_MS) }.into();
    let mut failures = reports(jobs.iter().map(|job| (job, failure())));
    failures.ext.set("consumerGroup", "q");
    failures.ext.set("topic", "q");
    rig.ok(failures).await;
    if let Some(notice) = notice {
        rig.ok(notice).await;
    }
    rig.clock.advance(100);
    receive("new@1", 5).await.len()
}

#[tokio::test]
async fn no_job_is_left_to_a_worker_that_drains() {
    assert_eq!(jobs_beside_old_worker(None).await, 1);

    let list = json!({ "group": "q", "workers": { "old": {} } });
    let from_operator = Command::request(own::DRAIN_WORKERS).with_body(list.to_string());
    assert_eq!(jobs_beside_old_worker(Some(from_operator)).await, 5);

    let from_worker = ScheduleRequest::Declare(Declaration {
        owner: Owner::Code,
        schedules: Vec::new(),
        is_start: false,
        tick: None,
        worker: Some("old@1".into()),
        is_leaving: true,
    });
    assert_eq!(jobs_beside_old_worker(Some(from_worker.command("q"))).await, 5);
}

#[tokio::test]
async fn jobs_that_fail_again_pause_nothing() {
    let rig = backlog(12).await;
    fail(&rig, "first", 12, 0).await;
    for _ in 0..2 {
        assert_eq!(fail(&rig, "second", 6, 0).await, 6);
    }
}

#[tokio::test]
async fn a_last_retry_is_left_to_a_sound_worker() {
    let rig = backlog(6).await;
    fail(&rig, "sick", 5, 0).await;
    assert_eq!(fail(&rig, "sick", 5, 0).await, 1);
    rig.clock.advance(30_000);
    assert!(receive(&rig, "sick", 8).await.is_empty());
    assert_eq!(receive(&rig, "sound", 8).await.len(), 6);
}

#[tokio::test]
async fn a_trial_can_be_received_again_and_a_long_one_frees_the_other_slots() {
    let rig = backlog(20).await;
    fail(&rig, "unlucky", 5, HOUR_MS).await;
    for _ in 0..2 {
        let attempt_id = Some("lost".into());
        let header = PopMessageRequestHeader { attempt_id, ..pop(&rig, "unlucky", 8) };
        let trial = rig.got(&rig.pop_raw(header).await);
        assert_eq!(trial.iter().map(Got::id).collect::<Vec<_>>(), ["6"]);
    }
    rig.clock.advance(10_000);
    assert!(receive(&rig, "unlucky", 8).await.is_empty());
    rig.clock.advance(1_000);
    assert_eq!(receive(&rig, "unlucky", 8).await.len(), 8);
}

#[tokio::test]
async fn after_one_failure_a_last_retry_waits_briefly_for_another_worker() {
    let rig = backlog(2).await;
    fail(&rig, "sick", 2, 1_000).await;
    rig.clock.advance(1_299);
    assert!(receive(&rig, "sick", 8).await.is_empty());
    assert_eq!(receive(&rig, "sound", 1).await.len(), 1);
    rig.clock.advance(1);
    assert_eq!(receive(&rig, "sick", 8).await.len(), 1);
}

#[tokio::test]
async fn a_worker_that_fails_slowly_backs_off_before_it_gets_a_last_retry() {
    let rig = backlog(6).await;
    for _ in 0..6 {
        assert_eq!(fail(&rig, "sick", 1, 0).await, 1);
        rig.clock.advance(2_000);
    }
    assert!(receive(&rig, "sick", 8).await.is_empty());
    assert_eq!(receive(&rig, "sound", 8).await.len(), 6);
}

#[tokio::test]
async fn a_last_retry_waits_only_for_a_worker_that_has_failed_fewer_jobs() {
    let rig = backlog(3).await;
    fail(&rig, "sound", 1, HOUR_MS).await;
    fail(&rig, "sick", 2, 0).await;
    assert!(receive(&rig, "sick", 8).await.is_empty());
    assert_eq!(receive(&rig, "sound", 8).await.len(), 2);
}

/// Lets `doubted` fail eight jobs, and then wait until the queue stands still.
async fn stand_still(rig: &Rig, delay_ms: i64) {
    assert_eq!(fail(rig, "doubted", 5, delay_ms).await, 5);
    for pause_ms in [0, 250, 1_000] {
        rig.clock.advance(pause_ms);
        assert_eq!(fail(rig, "doubted", 8, delay_ms).await, 1);
    }
    for wait_ms in [1_499, 1] {
        assert!(receive(rig, "doubted", 8).await.is_empty());
        rig.clock.advance(wait_ms);
    }
}

#[tokio::test]
async fn beside_a_busy_worker_first_attempts_go_on_and_retries_wait() {
    let attributes = [("waybill.fairness.key".into(), "tenant".into())].into();
    for group in [group(3), SubscriptionGroupConfig { attributes, ..group(3) }] {
        let rig = backlog_in(group, 30).await;
        // These retries are due from the standstill on.
        stand_still(&rig, 3_000).await;
        for expected in [8, 8, 6, 0] {
            let jobs = receive(&rig, "doubted", 8).await;
            assert_eq!(Vec::from_iter(jobs.iter().map(Got::attempt)), vec![1; expected]);
            for job in &jobs {
                report(&rig, job, JobOutcome::Retry { delay_ms: Some(0) }.into()).await;
            }
        }
        rig.clock.advance(3_000);
        assert_eq!(receive(&rig, "sound", 32).await.len(), 30);
    }
}

#[tokio::test]
async fn the_pause_applies_again_once_the_other_worker_receives() {
    let rig = backlog(30).await;
    stand_still(&rig, HOUR_MS).await;
    assert_eq!(fail(&rig, "doubted", 8, HOUR_MS).await, 8);
    assert_eq!(receive(&rig, "sound", 1).await.len(), 1);
    assert!(receive(&rig, "doubted", 8).await.is_empty());
}

#[tokio::test]
async fn a_failing_worker_learns_the_pace_of_the_other_one() {
    let rig = backlog(30).await;
    stand_still(&rig, HOUR_MS).await;
    rig.clock.advance(500);
    assert_eq!(receive(&rig, "sound", 1).await.len(), 1);
    // The other worker has come after 2 s, so it now gets 4 s. The pause ends in between.
    assert!(receive(&rig, "doubted", 8).await.is_empty());
    rig.clock.advance(1_900);
    assert!(receive(&rig, "doubted", 8).await.is_empty());
    rig.clock.advance(100);
    assert_eq!(fail(&rig, "doubted", 8, HOUR_MS).await, 1);
    rig.clock.advance(1_900);
    assert_eq!(receive(&rig, "doubted", 8).await.len(), 8);
}

#[tokio::test]
async fn without_retries_the_pauses_hold_and_grow_beside_a_busy_worker() {
    let rig = backlog_in(group(0), 30).await;
    stand_still(&rig, HOUR_MS).await;
    for rest_ms in [2_500, 16_000, 30_000] {
        assert!(receive(&rig, "doubted", 8).await.is_empty());
        rig.clock.advance(rest_ms - 1);
        assert!(receive(&rig, "doubted", 8).await.is_empty(), "{rest_ms}");
        rig.clock.advance(1);
        assert_eq!(fail(&rig, "doubted", 8, HOUR_MS).await, 1);
    }
}

/// Lets `doubted` fail the whole backlog: eight jobs within its pauses, and 22 in place of them.
async fn failed_backlog() -> Rig {
    let rig = backlog(30).await;
    stand_still(&rig, HOUR_MS).await;
    assert_eq!(fail_with(&rig, "doubted", 32, None).await, 22);
    rig
}

#[tokio::test]
async fn an_idle_worker_gets_the_jobs_that_a_pause_would_have_left_to_it() {
    let rig = failed_backlog().await;
    assert!(receive(&rig, "doubted", 32).await.is_empty());
    let jobs = receive(&rig, "sound", 20).await;
    assert_eq!(Vec::from_iter(jobs.iter().map(Got::attempt)), [1; 20]);
    assert_eq!(jobs[0].id(), "9");
    // A bad job fails there too, and then waits for its retry like any other.
    assert_eq!(fail(&rig, "sound", 32, HOUR_MS).await, 2);
    assert!(receive(&rig, "sound", 32).await.is_empty());
}

#[tokio::test]
async fn a_sidecars_watch_finds_such_a_job_and_the_failing_worker_leaves_it() {
    let rig = failed_backlog().await;
    let watch = NotificationRequestHeader {
        consumer_group: "g".into(),
        topic: "t".into(),
        queue_id: -1,
        ..Default::default()
    };
    let answer = rig.ok(Command::request(request::NOTIFICATION).with_header(&watch)).await;
    assert!(answer.header::<NotificationResponseHeader>().unwrap().has_msg);
    assert!(receive(&rig, "doubted", 32).await.is_empty());
    let rig = rig.reopen();
    assert_eq!(receive(&rig, "sound", 1).await[0].attempt(), 1);
}

#[tokio::test]
async fn after_a_success_of_the_doubted_worker_its_failures_keep_their_delay() {
    let rig = failed_backlog().await;
    rig.send("t", "good").await;
    rig.ack("g", "t", &receive(&rig, "doubted", 1).await[0].handle).await;
    for client in ["sound", "doubted"] {
        assert!(receive(&rig, client, 32).await.is_empty());
    }
}

#[tokio::test]
async fn a_delay_that_the_worker_has_named_stays() {
    let rig = backlog(30).await;
    stand_still(&rig, HOUR_MS).await;
    assert_eq!(fail(&rig, "doubted", 20, HOUR_MS).await, 20);
    assert_eq!(fail_with(&rig, "doubted", 32, None).await, 2);
    assert_eq!(receive(&rig, "sound", 32).await.len(), 2);
    assert!(receive(&rig, "sound", 32).await.is_empty());
}
