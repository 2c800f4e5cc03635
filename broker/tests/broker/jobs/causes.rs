//! Jobs that no worker knows, and jobs that get stuck.

use waybill_protocol::internal::jobs::{HandleAnswers, HandleReport, HandleReports, NackCause};

use super::*;

const SNOOZE: JobOutcome = JobOutcome::Snooze { delay_ms: Some(0) };

async fn nack(rig: &Rig, got: &Got, outcome: JobOutcome, cause: NackCause) {
    let entries = vec![HandleReport {
        queue_id: got.handle.queue_id.cast_unsigned(),
        offset: got.handle.offset.cast_unsigned(),
        pop_time: got.handle.pop_time,
        handle_ms: None,
        report: Report { error: Some("the worker's words".to_owned()), ..outcome.into() },
        cause,
    }];
    let request = command(own::REPORT_JOBS, &[]).with_json(&HandleReports { entries });
    let answer = rig.ok(request).await.json::<HandleAnswers>().unwrap().entries.remove(0).report;
    assert_eq!(answer.code, response::SUCCESS, "{}", answer.remark);
}

async fn leave_to_others(rig: &Rig) -> JobRecord {
    nack(rig, &next(rig).await, SNOOZE, NackCause::Unknown).await;
    record(rig, "a").await
}

#[tokio::test]
async fn a_job_fails_when_no_worker_has_known_it_for_ten_minutes() {
    let rig = rig(&[RESULTS], &["a"]).await;
    let since = leave_to_others(&rig).await.unknown_since;
    assert_eq!(since, Some(rig.clock_now()));
    rig.clock.advance(9 * MINUTE);
    assert_eq!(leave_to_others(&rig).await.unknown_since, since);

    // A worker that knows the job makes the time begin anew.
    report(&rig, &next(&rig).await, SNOOZE.into()).await;
    assert_eq!(record(&rig, "a").await.unknown_since, None);
    rig.clock.advance(2 * MINUTE);
    assert!(!leave_to_others(&rig).await.status.state.has_ended());

    let rig = rig.reopen();
    rig.clock.advance(10 * MINUTE);
    let failed = leave_to_others(&rig).await.status;
    assert_eq!((failed.state, failed.attempts), (JobState::Failed, 1));
    let error = failed.error.unwrap();
    assert!(error.starts_with("the worker's words; no worker has known it"), "{error}");

    rig.ok(command(own::REDRIVE_DEAD_LETTERS, &[])).await;
    assert!(!leave_to_others(&rig).await.status.state.has_ended());
}

/// Returns a rig whose job `a` has had three deliveries, of which the last one runs.
async fn hung_twice() -> (Rig, Vec<Got>) {
    let rig = rig(&[], &["a"]).await;
    rig.group_with(SubscriptionGroupConfig { retry_max_times: 16, ..group("g", &[RESULTS]) }).await;
    let mut deliveries = Vec::new();
    for _ in 0..3 {
        rig.clock.advance(MINUTE);
        deliveries.push(next(&rig).await);
    }
    (rig, deliveries)
}

#[tokio::test]
async fn a_job_is_poison_when_a_second_delivery_is_stuck() {
    let (rig, deliveries) = hung_twice().await;
    for _repetition in 0..2 {
        nack(&rig, &deliveries[0], RETRY_NOW, NackCause::Stuck).await;
        assert_eq!(status(&rig, "a").await.state, JobState::Running);
    }
    let rig = rig.reopen();
    nack(&rig, &deliveries[1], RETRY_NOW, NackCause::Stuck).await;
    let failed = status(&rig, "a").await;
    assert_eq!((failed.state, failed.attempts), (JobState::Failed, 3));
    assert!(failed.error.unwrap().contains("poison job"));
    assert!(rig.pop("g", "t", 1, MINUTE).await.is_empty());
}

#[tokio::test]
async fn any_delivery_of_a_stuck_job_can_still_succeed() {
    for (stuck, winner) in [(1, 0), (2, 0), (2, 1), (2, 2)] {
        let (rig, deliveries) = hung_twice().await;
        for got in &deliveries[..stuck] {
            nack(&rig, got, RETRY_NOW, NackCause::Stuck).await;
        }
        report(&rig, &deliveries[winner], success("at last")).await;
        assert_eq!(status(&rig, "a").await.result.unwrap(), "at last", "{stuck} {winner}");
    }
}
