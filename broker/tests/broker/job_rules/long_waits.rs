//! A snooze or a retry's delay of up to a year, also while its job changes brokers.

use serde_json::json;
use waybill_protocol::internal::jobs::ChangedJobs;
use waybill_protocol::job::{CHECKPOINT, JobOutcome, JobState, Progress, Report};
use waybill_protocol::message::properties::SHARDING_KEY;
use waybill_protocol::remoting::JobSelection;
use waybill_protocol::remoting::codes::response;

use super::job_queue::{create, delay_ms, end_next, job_queue, next, record};
use super::*;
use crate::jobs::reports;
use crate::transfer::Pair;

const YEAR: i64 = 366 * 24 * HOUR;
const SNOOZE: JobOutcome = JobOutcome::Snooze { delay_ms: Some(YEAR) };
const RETRY: JobOutcome = JobOutcome::Retry { delay_ms: Some(YEAR) };

async fn pair(settings: serde_json::Value) -> Pair {
    let pair = Pair::with_source(job_queue(settings.clone()).await).await;
    create(&pair.target, settings).await;
    pair
}

/// Returns brokers with the job queue "t", whose job "a" waits at the source for a retry.
pub(crate) async fn pair_with_retry(delay_ms: i64) -> Pair {
    let pair = pair(json!({})).await;
    send(&pair.source, "a", &[]).await;
    end_next(&pair.source, JobOutcome::Retry { delay_ms: Some(delay_ms) }).await;
    pair
}

/// An order key has one message queue, which the sender chooses.
async fn send_in_order(rig: &Rig, id: &str, key: &str) {
    let mut send = Rig::send_command("t", id, None, id);
    send.ext.set("e", "0");
    send.ext.set("i", properties::encode([("UNIQ_KEY", id), (SHARDING_KEY, key)]).unwrap());
    rig.ok(send).await;
}

#[tokio::test]
async fn a_job_moves_at_once_and_keeps_its_delay_its_attempts_and_its_note() {
    let pair = pair(json!({})).await;
    let progress = Progress { fraction: Some(0.5), text: String::new() };
    send(&pair.source, "snoozed", &[]).await;
    send(&pair.source, "failed", &[("WAYBILL_RETRIES", "1")]).await;
    let checkpoint = Some("half".to_owned());
    end_next(&pair.source, Report { checkpoint, progress: Some(progress), ..SNOOZE.into() }).await;
    end_next(&pair.source, Report { error: Some("broken".into()), ..RETRY.into() }).await;
    send(&pair.source, "waiting", &[]).await;
    // The target has a backlog of the same tenant, both sorted and unread.
    for id in ["own-1", "own-2", "own-3"] {
        send(&pair.target, id, &[]).await;
    }
    end_next(&pair.target, JobOutcome::Succeed).await;
    send(&pair.target, "own-4", &[]).await;
    pair.source.clock.advance(HOUR);
    assert_eq!(pair.transfer().await, 3);
    assert!(pair.is_drained());

    let mut target = pair.target;
    for _restart in 0..2 {
        let snoozed = record(&target, "snoozed").await;
        assert!(snoozed.snoozed && snoozed.status.progress.is_some(), "{snoozed:?}");
        let failed = record(&target, "failed").await.status;
        assert_eq!((failed.state, failed.error.as_deref()), (JobState::Retrying, Some("broken")));
        assert_eq!(delay_ms(&target, "failed").await, YEAR - HOUR);
        target = target.reopen();
    }
    let mut waiting = target.drain_in_order("t", "t").await;
    waiting.sort();
    assert_eq!(waiting, ["own-2", "own-3", "own-4", "waiting"]);
    target.clock.advance(YEAR - HOUR - 1);
    assert!(next(&target).await.is_none());
    target.clock.advance(1);
    let snoozed = next(&target).await.unwrap();
    assert_eq!((snoozed.id().as_str(), snoozed.attempt()), ("snoozed", 1));
    assert_eq!(properties::get(&snoozed.message.properties, CHECKPOINT), Some("half"));
    assert_eq!(end_next(&target, RETRY).await, ("failed".to_owned(), 2));
    assert!(next(&target).await.is_none());
    assert_eq!(record(&target, "failed").await.status.state, JobState::Failed);
}

#[tokio::test]
async fn the_later_jobs_of_an_order_key_wait_for_one_that_has_moved() {
    let pair = pair(json!({ "ordered": true })).await;
    for (id, key) in [("a1", "a"), ("b1", "b"), ("a2", "a"), ("a3", "a"), ("c1", "c")] {
        send_in_order(&pair.source, id, key).await;
    }
    assert_eq!(end_next(&pair.source, SNOOZE).await.0, "a1");
    assert_eq!(end_next(&pair.source, SNOOZE).await.0, "b1");
    send_in_order(&pair.target, "d1", "d").await;
    assert_eq!(pair.transfer().await, 5);
    assert!(pair.is_drained());
    let mut free = pair.target.drain_in_order("t", "t").await;
    free.sort();
    assert_eq!(free, ["c1", "d1"]);
    pair.target.clock.advance(YEAR);
    let mut order = pair.target.drain_in_order("t", "t").await;
    assert_eq!(order.len(), 4);
    order.retain(|id| id != "b1");
    assert_eq!(order, ["a1", "a2", "a3"]);
}

#[tokio::test]
async fn the_snoozed_batch_of_an_order_key_moves_at_once() {
    let pair = pair(json!({ "ordered": true })).await;
    for id in ["a1", "a2"] {
        send_in_order(&pair.source, id, "a").await;
    }
    let batch = pair.source.pop("t", "t", 2, HOUR).await;
    assert_eq!(batch.len(), 2);
    let mut request = reports([(&batch[0], SNOOZE.into()), (&batch[1], SNOOZE.into())]);
    request.ext.set("consumerGroup", "t");
    pair.source.ok(request).await;
    assert_eq!((pair.transfer().await, pair.is_drained()), (2, true));
    assert!(next(&pair.target).await.is_none());
    pair.target.clock.advance(YEAR + MINUTE);
    assert_eq!(pair.target.drain_in_order("t", "t").await, ["a1", "a2"]);
}

#[tokio::test]
async fn an_interrupted_transfer_ends_no_delay() {
    let pair = pair(json!({})).await;
    send(&pair.source, "a", &[]).await;
    end_next(&pair.source, SNOOZE).await;
    let pair = pair.crash_during_a_shipment().await;
    for rig in [&pair.source, &pair.target] {
        rig.clock.advance(YEAR - HOUR);
        assert!(next(rig).await.is_none());
    }
}

#[tokio::test]
async fn a_sweep_drops_no_job_whose_arrival_is_not_yet_committed() {
    for _round in 0..5 {
        let pair = pair(json!({ "expireAfterMs": HOUR })).await;
        send(&pair.source, "a", &[]).await;
        end_next(&pair.source, SNOOZE).await;
        let sweeps = async {
            loop {
                pair.target.broker.core().settle.expire_jobs().await.unwrap();
                tokio::task::yield_now().await;
            }
        };
        tokio::select! {
            moved = pair.transfer() => assert_eq!(moved, 1),
            () = sweeps => {}
        }
        assert!(record(&pair.target, "a").await.snoozed);
    }
}

fn about_t(code: i32, fields: &[(&str, &str)]) -> Command {
    let mut request = crate::jobs::command(code, fields);
    request.ext.set("consumerGroup", "t");
    request
}

#[tokio::test]
async fn a_cancel_is_refused_while_it_would_miss_the_copy() {
    for is_snoozed in [true, false] {
        let pair = pair(json!({})).await;
        send(&pair.source, "a", &[]).await;
        if is_snoozed {
            end_next(&pair.source, SNOOZE).await;
        }
        let request = about_t(own::CANCEL_MESSAGE, &[("messageId", "a")]);
        let answer = pair.during_a_shipment(pair.source.call(request.clone())).await;
        assert_eq!(answer.code, response::SYSTEM_BUSY, "{is_snoozed}");
        let answer = pair.source.call(request.clone()).await;
        assert_eq!(answer.code, response::SYSTEM_BUSY, "the shipment is in doubt");
        pair.transfer().await;
        pair.target.ok(request).await;
        for rig in [&pair.source, &pair.target] {
            rig.clock.advance(YEAR + MINUTE);
            assert!(next(rig).await.is_none());
        }
    }
}

#[tokio::test]
async fn a_cancel_of_many_jobs_waits_for_a_shipment() {
    let pair = pair(json!({})).await;
    pair.deny_receipts();
    send(&pair.source, "a", &[]).await;
    let mut cancel = Box::pin(async {
        let mut selection = JobSelection::default();
        let mut cancelled = 0;
        loop {
            let answer = pair.source.ok(about_t(own::CANCEL_JOBS, &[]).with_json(&selection)).await;
            let page = answer.json::<ChangedJobs>().unwrap().selected;
            cancelled += page.jobs;
            selection.from = page.next;
            if selection.from.is_none() {
                return cancelled;
            }
        }
    });
    let start = async {
        tokio::time::timeout(std::time::Duration::from_millis(100), &mut cancel).await.ok()
    };
    assert_eq!(pair.during_a_shipment(start).await, None);
    // Such a target can never confirm the shipment, so the job is the old broker's again.
    assert_eq!(cancel.await, 1);
}

#[tokio::test]
async fn a_retry_is_refused_while_it_would_miss_the_copy() {
    let pair = pair(json!({})).await;
    send(&pair.source, "a", &[]).await;
    end_next(&pair.source, RETRY).await;
    let request = about_t(own::RETRY_JOBS, &[]).with_json(&JobSelection::default());
    let answer = pair.during_a_shipment(pair.source.call(request)).await;
    assert_eq!(answer.code, response::SYSTEM_BUSY);
    assert_eq!(delay_ms(&pair.source, "a").await, YEAR);
}

#[tokio::test]
async fn a_job_does_not_expire_at_its_old_broker_while_its_copy_is_on_the_way() {
    let pair = pair(json!({ "expireAfterMs": HOUR })).await;
    send(&pair.source, "a", &[]).await;
    end_next(&pair.source, RETRY).await;
    let sweep = async |rig: &Rig| {
        rig.clock.advance(HOUR);
        rig.broker.core().settle.expire_jobs().await.unwrap()
    };
    assert_eq!(pair.during_a_shipment(sweep(&pair.source)).await, 0);
    assert_eq!(sweep(&pair.target).await, 1);
    assert_eq!(sweep(&pair.source).await, 0, "the shipment is in doubt");
    assert_eq!(pair.transfer().await, 0);
    assert!(pair.is_drained());
}

#[tokio::test]
async fn a_draining_broker_tells_a_cancel_that_jobs_may_have_moved() {
    let pair = pair(json!({})).await;
    send(&pair.source, "a", &[]).await;
    assert_eq!(pair.transfer().await, 1);
    let is_told = async |rig: &Rig, dry_run: bool| {
        let selection = JobSelection { dry_run, ..JobSelection::default() };
        let answer = rig.ok(about_t(own::CANCEL_JOBS, &[]).with_json(&selection)).await;
        answer.json::<ChangedJobs>().unwrap().is_draining
    };
    assert!(is_told(&pair.source, false).await);
    assert!(!is_told(&pair.source, true).await, "a second walk would count jobs twice");
    assert!(!is_told(&pair.target, false).await);
}
