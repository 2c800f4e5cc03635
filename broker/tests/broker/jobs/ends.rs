//! What is said of an end is true, also without results, and the job keeps its past.

use waybill_broker::core::{DeliveryRef, Effect, Obstacle, Refusal};
use waybill_protocol::internal::sessions::StopReason;
use waybill_protocol::job::{ERROR_BYTES_MAX, SKIPPED, UNKNOWN};
use waybill_protocol::remoting::{HOLDER_DIED_WITH, HOLDER_WORKS_ON};
use waybill_store::Keyspace;

use super::*;
use crate::transfer::scale_down;

fn retry(error: &str) -> Report {
    Report { outcome: RETRY_NOW, ..failure(error) }
}

#[tokio::test]
async fn without_results_a_failure_outlasts_its_dead_letter_but_not_a_replay() {
    let rig = rig(&[], &["purged", "replayed"]).await;
    report(&rig, &next(&rig).await, failure("declined")).await;
    purge(&rig, "%DLQ%g").await;
    report(&rig, &next(&rig).await, failure("a bug")).await;
    reset(&rig, ResetTo::Offset(1)).await;
    assert_eq!(rig.drain_in_order("g", "t").await, ["replayed"]);
    let rig = rig.reopen();
    let JobStatus { state, error, .. } = status(&rig, "purged").await;
    assert_eq!((state, error.as_deref()), (JobState::Failed, Some("declined")));
    assert_eq!(status(&rig, "replayed").await.state, JobState::Finished);
    purge(&rig, "t").await;
    let store = rig.broker.core().state.store().clone();
    store.barrier().await.unwrap();
    assert!(store.scan(Keyspace::Meta, b"end/").unwrap().is_empty());
}

#[tokio::test]
async fn a_job_counts_as_skipped_only_if_that_was_recorded() {
    let rig = rig(&[RESULTS], &["unrecorded"]).await;
    let mut off = group("g", &[]);
    off.attributes.insert(RESULTS.key.into(), "false".into());
    rig.group_with(off).await;
    rig.drain_in_order("g", "t").await;
    rig.clock.advance(1);
    rig.group_with(group("g", &[RESULTS])).await;
    rig.send_tagged("t", "filtered", "pdf").await;
    let rig = filter_all(rig).await;
    let rig = rig.reopen();
    assert_eq!(record(&rig, "unrecorded").await.cause.unwrap(), UNKNOWN);
    assert_eq!(record(&rig, "filtered").await.cause.unwrap(), SKIPPED);
    rig.send("t", "committed").await;
    rig.broker.core().receive.commit_offset("g", "t", 0, 3).unwrap();
    assert_eq!(record(&rig, "committed").await.cause.unwrap(), UNKNOWN);
}

#[tokio::test]
async fn a_plain_ack_withdraws_the_dead_letter_of_a_time_out_or_a_death_and_raises_no_error() {
    for (switches, done) in [(&[RESULTS][..], JobState::Succeeded), (&[], JobState::Finished)] {
        let rig = rig(switches, &["lapsed", "died", "nacked"]).await;
        rig.group_with(SubscriptionGroupConfig { retry_max_times: 0, ..group("g", switches) })
            .await;
        let got = rig.pop("g", "t", 3, MINUTE).await;
        release(&rig, &got[1], &[(HOLDER_DIED_WITH, "1")]).await;
        release(&rig, &got[2], &[("changedBy", "client")]).await;
        pass(&rig, 2 * MINUTE).await;
        assert!(status(&rig, "lapsed").await.error.unwrap().contains("expired after 60 s"));
        let rig = rig.reopen();
        for (got, state) in got.iter().zip([done, done, JobState::Failed]) {
            assert_eq!(rig.ack("g", "t", &got.handle).await, response::SUCCESS);
            assert_eq!(status(&rig, &got.id()).await.state, state);
        }
        rig.redrive("g").await;
        assert_eq!(rig.drain_ids("g", "t").await, ["nacked"]);
    }
}

#[tokio::test]
async fn a_job_behind_its_message_group_is_cancelled_at_once_and_once() {
    let rig = rig(&[RESULTS], &[]).await;
    let ordered =
        SubscriptionGroupConfig { consume_message_orderly: true, ..group("g", &[RESULTS]) };
    rig.group_with(ordered).await;
    for id in ["first", "second", "third"] {
        rig.send_in_group("t", id, "customer").await;
    }
    let first = next(&rig).await;
    assert!(rig.pop("g", "t", 1, MINUTE).await.is_empty());
    assert_eq!(list(&rig, JobState::Waiting, 9).await.jobs.len(), 2);
    for _repetition in 0..2 {
        rig.ok(cancel("second")).await;
        assert_eq!(status(&rig, "second").await.state, JobState::Cancelled);
    }
    assert_eq!(new_results(&rig).await, ["second cancelled"]);
    assert!(rig.pop("g", "t", 1, MINUTE).await.is_empty());
    rig.ack("g", "t", &first.handle).await;
    assert_eq!(rig.drain_in_order("g", "t").await, ["third"]);
}

#[tokio::test]
async fn the_last_attempts_outlast_a_scale_down_and_a_success() {
    let rig = rig(&[], &["job"]).await;
    let patient = SubscriptionGroupConfig { retry_max_times: 9, ..group("g", &[RESULTS]) };
    rig.group_with(patient.clone()).await;
    for error in ["forgotten", "refused", &format!("start {} end", "é".repeat(9_000))] {
        report(&rig, &next(&rig).await, retry(error)).await;
    }
    let long = status(&rig, "job").await.error.unwrap();
    assert!(long.starts_with("start") && long.ends_with("end") && long.len() <= ERROR_BYTES_MAX);
    next(&rig).await;
    rig.clock.advance(MINUTE);
    let slow = next(&rig).await;
    release(&rig, &slow, &[(HOLDER_WORKS_ON, "true")]).await;
    report(&rig, &slow, Report { outcome: JobOutcome::Continue, ..failure("stopped") }).await;
    let rig = scale_down(rig, patient).await.reopen();
    rig.broker.apply_topic_retention().await.unwrap();
    assert!(status(&rig, "job").await.error.unwrap().starts_with("stopped\nthe job timeout"));
    report(&rig, &next(&rig).await, success("42")).await;
    let history = record(&rig, "job").await.history;
    let ends = ["refused", "é end", "--consume-timeout", "--job-timeout", "no error"];
    assert_eq!(history.len(), ends.len());
    for (attempt, end) in history.iter().zip(ends) {
        assert!(attempt.error.as_deref().unwrap_or("no error").ends_with(end), "{attempt:?}");
        assert!(attempt.worker.is_some() && attempt.ended_at >= Some(attempt.started_at));
    }
}

#[tokio::test]
async fn a_result_has_the_context_of_its_job_but_not_its_deadline() {
    let rig = rig(&[RESULTS], &[]).await;
    let sent =
        [("tenant", "acme"), ("TAGS", "pdf"), ("WAYBILL_DEADLINE", "1"), ("__SHARDINGKEY", "a")];
    rig.ok(send("job", &sent)).await;
    rig.drain_in_order("g", "t").await;
    rig.group("next-step").await;
    let result = rig.pop("next-step", "%RESULT%g", 1, MINUTE).await.remove(0);
    let found = sent.map(|(name, _)| property(&result, name));
    assert_eq!(found, [Some("acme"), Some("succeeded"), None, None]);
    assert_eq!(property(&result, results::JOB_TAG), Some("pdf"));
}

#[tokio::test]
async fn without_results_a_reported_success_overtakes_a_redelivery_and_its_dead_letter() {
    for is_dead in [false, true] {
        let rig = rig(&[], &["job"]).await;
        let first = next(&rig).await;
        pass(&rig, MINUTE).await;
        let second = next(&rig).await;
        assert_eq!(rig.ack("g", "t", &first.handle).await, response::NO_MESSAGE);
        pass(&rig, if is_dead { MINUTE } else { 0 }).await;
        let rig = rig.reopen();
        for _repetition in 0..2 {
            report(&rig, &first, JobOutcome::Succeed.into()).await;
        }
        assert_eq!(try_report(&rig, &second, failure("late")).await.code, response::NO_MESSAGE);
        assert_eq!(rig.ack("g", "t", &second.handle).await, response::SUCCESS);
        assert_eq!(status(&rig, "job").await.state, JobState::Finished);
        assert!(rig.redrive("g").await.moved.is_empty());
    }
}

#[tokio::test]
async fn an_ack_that_is_too_late_has_the_reason_of_a_stop() {
    let rig = rig(&[RESULTS], &["cancelled", "timed-out", "lost"]).await;
    let first = rig.pop("g", "t", 3, MINUTE).await;
    rig.ok(cancel("cancelled")).await;
    release(&rig, &first[1], &[(HOLDER_WORKS_ON, "true")]).await;
    pass(&rig, MINUTE).await;
    for _job in 0..2 {
        report(&rig, &next(&rig).await, failure("hopeless")).await;
    }
    let reasons = [StopReason::Cancelled, StopReason::Timeout, StopReason::Lost];
    for (got, reason) in first.iter().zip(reasons) {
        let offset = got.handle.offset.cast_unsigned();
        let delivery = DeliveryRef { queue: 0, offset, pop_time_ms: got.handle.pop_time };
        let effects = rig.broker.core().settle.ack("g", "t", &[delivery]).await.unwrap();
        assert_eq!(effects[0], Effect::TooLate(Refusal { obstacle: Obstacle::EndOfJob, reason }));
    }
}
