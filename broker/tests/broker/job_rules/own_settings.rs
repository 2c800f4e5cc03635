//! A job's own retries, backoff and timeout, jitter, and a unique key that a start frees.

use std::collections::BTreeSet;

use serde_json::json;
use waybill_protocol::job::{JobOutcome, JobState, Report};
use waybill_protocol::remoting::PopMessageRequestHeader;
use waybill_protocol::remoting::codes::response;

use super::job_queue::{delay_ms, end_next, job_queue, next, record};
use super::*;
use crate::jobs::reports;

const RETRY: JobOutcome = JobOutcome::Retry { delay_ms: None };

/// Sends RocketMQ's change of a lease, as a sidecar marks it.
async fn change(rig: &Rig, got: &Got, by: &str, invisible_ms: i64) -> i32 {
    let [offset, queue, invisible] =
        [got.handle.offset, got.handle.queue_id.into(), invisible_ms].map(|n| n.to_string());
    let fields = [
        ("consumerGroup", "t"),
        ("extraInfo", &got.handle.to_string()),
        ("offset", &offset),
        ("queueId", &queue),
        ("invisibleTime", &invisible),
        ("changedBy", by),
    ];
    rig.call(command(request::CHANGE_MESSAGE_INVISIBLETIME, &fields)).await.code
}

#[tokio::test]
async fn a_job_keeps_its_own_retries_and_backoff_through_restarts_and_a_redrive() {
    for (of_queue, own) in [(0, 3), (5, 0), (5, 1)] {
        let mut rig = job_queue(json!({ "retries": of_queue })).await;
        let settings = [
            ("WAYBILL_RETRIES", &*own.to_string()),
            ("WAYBILL_RETRY_DELAY_MS", "1000"),
            ("WAYBILL_MAX_RETRY_DELAY_MS", "3000"),
        ];
        send(&rig, "a", &settings).await;
        for _life in 0..2 {
            for (attempt, expected_ms) in (1..=own).zip([1_000, 2_000, 3_000]) {
                assert_eq!(end_next(&rig, RETRY).await.1, attempt);
                assert_eq!(delay_ms(&rig, "a").await, expected_ms);
                rig = rig.reopen();
                rig.broker.core().settle.end_last_attempts().await.unwrap();
                rig.clock.advance(MINUTE);
            }
            assert_eq!(end_next(&rig, RETRY).await.1, own + 1);
            assert!(next(&rig).await.is_none());
            assert_eq!(record(&rig, "a").await.status.state, JobState::Failed);
            rig.redrive("t").await;
        }
    }
}

#[tokio::test]
async fn only_the_job_queue_heeds_them_and_only_valid_values() {
    let rig = job_queue(json!({ "retries": 1 })).await;
    rig.group_with(group("g", &[])).await;
    send(&rig, "a", &[("WAYBILL_RETRIES", "0"), ("WAYBILL_RETRY_DELAY_MS", "7")]).await;
    send(&rig, "b", &[("WAYBILL_RETRIES", "-1"), ("WAYBILL_RETRY_DELAY_MS", "soon")]).await;
    end_next(&rig, RETRY).await;
    end_next(&rig, RETRY).await;
    assert_eq!(delay_ms(&rig, "b").await, 5_000);
    assert_eq!(pop_one(&rig).await.id(), "a");
    rig.clock.advance(2 * HOUR);
    let again = rig.pop("g", "t", 2, HOUR).await;
    assert!(again.iter().any(|got| (got.id().as_str(), got.attempt()) == ("a", 2)));
}

#[tokio::test]
async fn the_nack_of_a_rocketmq_client_gets_the_own_backoff_and_the_jitter() {
    let rig = job_queue(json!({ "retryDelayMs": 100_000, "retryJitterPercent": 20 })).await;
    let mut delays = BTreeSet::new();
    let own = [("WAYBILL_RETRY_DELAY_MS", "7000"), ("WAYBILL_RETRY_JITTER_PERCENT", "0")];
    let usual = (0..20).map(|number| (format!("job-{number}"), &own[..0], 100_000));
    let special = [("own".to_owned(), &own[..], 100_000), ("chosen".to_owned(), &own[..0], 60_000)];
    for (id, settings, asked_ms) in usual.chain(special) {
        send(&rig, &id, settings).await;
        let got = next(&rig).await.unwrap();
        assert_eq!(change(&rig, &got, "client", asked_ms).await, response::SUCCESS);
        if id.starts_with("job") {
            delays.insert(delay_ms(&rig, &id).await);
        }
    }
    assert_eq!([delay_ms(&rig, "own").await, delay_ms(&rig, "chosen").await], [7_000, 60_000]);
    assert!(delays.len() > 15, "{delays:?}");
    assert!(delays.iter().all(|ms| (80_000..=100_000).contains(ms)), "{delays:?}");
}

async fn receive(rig: &Rig, client: &str) -> Option<Got> {
    let client_id = Some(client.into());
    let pop = PopMessageRequestHeader { client_id, ..rig.pop_command("t", "t", 1, HOUR) };
    let answer = rig.pop_raw(pop).await;
    if answer.code == response::POLLING_TIMEOUT { None } else { rig.got(&answer).pop() }
}

#[tokio::test]
async fn a_broken_worker_keeps_to_its_pauses_among_jobs_without_retries() {
    let rig = job_queue(json!({})).await;
    for number in 0..40 {
        send(&rig, &number.to_string(), &[("WAYBILL_RETRIES", "0")]).await;
    }
    receive(&rig, "sound").await.unwrap();
    let mut failed = 0;
    for _step in 0..100 {
        let job = receive(&rig, "broken").await;
        rig.clock.advance(100);
        if let Some(job) = job {
            let mut request = reports([(&job, RETRY.into())]);
            request.ext.set("consumerGroup", "t");
            rig.ok(request).await;
            failed += 1;
        }
    }
    assert!((5..15).contains(&failed), "{failed}");
}

/// Lets time pass, and returns whether the job still runs.
async fn runs_after(rig: &Rig, id: &str, seconds: u32) -> bool {
    for _second in 0..seconds {
        rig.clock.advance(1_000);
        rig.broker.core().settle.end_timed_out_attempts();
    }
    record(rig, id).await.status.state == JobState::Running
}

#[tokio::test]
async fn an_own_timeout_outlasts_a_restart_and_no_renewal_undoes_it() {
    let mut rig = job_queue(json!({ "retryDelayMs": HOUR })).await;
    send(&rig, "timed", &[("WAYBILL_JOB_TIMEOUT_MS", "60000")]).await;
    send(&rig, "plain", &[]).await;
    let timed = next(&rig).await.unwrap();
    next(&rig).await.unwrap();
    assert!(runs_after(&rig, "timed", 20).await);
    rig = rig.reopen();
    assert!(runs_after(&rig, "timed", 39).await);
    assert!(!runs_after(&rig, "timed", 25).await && runs_after(&rig, "plain", 0).await);
    assert_eq!(change(&rig, &timed, "renewal", MINUTE).await, response::NO_MESSAGE);
    let error = record(&rig, "timed").await.status.error.unwrap();
    assert!(error.contains("its sender chose"), "{error}");
    assert_eq!(rig.ack("t", "t", &timed.handle).await, response::SUCCESS);
    assert_eq!(record(&rig, "timed").await.status.state, JobState::Succeeded);
}

#[tokio::test]
async fn time_in_a_consumers_buffer_does_not_count() {
    let rig = job_queue(json!({})).await;
    send(&rig, "ahead", &[]).await;
    send(&rig, "timed", &[("WAYBILL_JOB_TIMEOUT_MS", "10000")]).await;
    let ahead = next(&rig).await.unwrap();
    rig.clock.advance(1);
    next(&rig).await.unwrap();
    assert!(runs_after(&rig, "timed", 8).await);
    rig.ack("t", "t", &ahead.handle).await;
    assert!(runs_after(&rig, "timed", 10).await);
    assert!(!runs_after(&rig, "timed", 1).await);
}

#[tokio::test]
async fn a_key_until_the_start_gives_one_more_run_for_all_sends_after_that() {
    let rig = job_queue(json!({})).await;
    let key = [("uniqueKey", "k"), ("WAYBILL_UNIQUE_UNTIL", "started")];
    assert!(send(&rig, "first", &key).await && !send(&rig, "early", &key).await);
    end_next(&rig, JobOutcome::Snooze { delay_ms: Some(HOUR) }).await;
    assert!(!send(&rig, "first", &key).await, "a retry of the send is still a repeat");
    assert!(send(&rig, "second", &key).await && !send(&rig, "late", &key).await);
    next(&rig).await.unwrap();
    assert!(send(&rig, "third", &key[..1]).await);
    next(&rig).await.unwrap();
    assert!(!send(&rig, "fourth", &key).await, "the job that has the key decides");
}

#[tokio::test]
async fn a_job_with_a_checkpoint_leaves_its_key_free_when_its_attempt_is_given_back() {
    let rig = job_queue(json!({})).await;
    let key = [("uniqueKey", "k"), ("WAYBILL_UNIQUE_UNTIL", "started")];
    assert!(send(&rig, "first", &key).await);
    let got = next(&rig).await.unwrap();
    let mut report =
        reports([(&got, Report { checkpoint: Some("half".into()), ..Report::default() })]);
    report.ext.set("consumerGroup", "t");
    rig.ok(report).await;
    let handle = got.handle.to_string();
    let offset = got.handle.offset.to_string();
    let queue = got.handle.queue_id.to_string();
    let fields = [
        ("consumerGroup", "t"),
        ("extraInfo", handle.as_str()),
        ("offset", &offset),
        ("queueId", &queue),
        ("invisibleTime", "0"),
        ("changedBy", "return"),
        ("suspend", "true"),
    ];
    rig.ok(command(request::CHANGE_MESSAGE_INVISIBLETIME, &fields)).await;
    assert!(send(&rig, "second", &key).await);
}
