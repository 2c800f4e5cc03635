//! Successes and skips last as long as their messages, in a few rows.

use waybill_protocol::group_settings::FAIRNESS_KEY;
use waybill_protocol::job::SKIPPED;
use waybill_protocol::remoting::removal::Purged;
use waybill_store::Keyspace;

use super::*;

async fn rows(rig: &Rig) -> usize {
    let store = rig.broker.core().state.store().clone();
    store.barrier().await.unwrap();
    store.scan(Keyspace::Meta, b"mark/").unwrap().len()
}

#[tokio::test]
async fn neighbours_with_one_end_share_a_row_that_a_replay_splits_and_a_purge_removes() {
    let rig = rig(&[RESULTS], &[]).await;
    for id in 0..1_200 {
        rig.send("t", &id.to_string()).await;
    }
    reset(&rig, ResetTo::Offset(600)).await;
    while let got @ [_, ..] = &rig.pop("g", "t", 32, MINUTE).await[..] {
        rig.ok(reports(got.iter().rev().map(|it| (it, success(""))))).await;
    }
    assert_eq!(rows(&rig).await, 4);
    for (offset, outcome) in [(255, success("")), (896, failure("no"))] {
        reset(&rig, ResetTo::Offset(offset)).await;
        report(&rig, &next(&rig).await, outcome).await;
    }
    reset(&rig, ResetTo::Latest).await;
    purge(&rig, "%RESULT%g").await;
    let rig = rig.reopen();
    for id in 0..1_200 {
        let end = match id {
            896 => "failed",
            255 | 600.. => "succeeded",
            _ => SKIPPED,
        };
        assert_eq!(end_in(&rig, "t", &id.to_string()).await, end, "{id}");
    }
    purge(&rig, "t").await;
    assert_eq!(rows(&rig).await, 0);
}

#[tokio::test]
async fn a_purge_removes_what_its_dry_run_has_counted_though_the_clock_has_gone_back() {
    let rig = rig(&[], &["counted", "second"]).await;
    rig.clock.step(-120 * MINUTE);
    let preview = rig.ok(command(own::PURGE_TOPIC, &[("dryRun", "true")])).await;
    assert_eq!(preview.json::<Purged>().unwrap().ends, [2]);
    rig.send("t", "later").await;
    let purged = rig.ok(command(own::PURGE_TOPIC, &[("ends", "2")])).await;
    assert_eq!(purged.json::<Purged>().unwrap().messages, 2);
    assert_eq!(rig.drain_ids("g", "t").await, ["later"]);
}

#[tokio::test]
async fn a_skipped_job_keeps_its_attempts() {
    let rig = rig(&[RESULTS], &["job"]).await;
    report(&rig, &next(&rig).await, Report { outcome: RETRY_NOW, ..failure("once") }).await;
    reset(&rig, ResetTo::Latest).await;
    let JobRecord { cause, history, .. } = record(&rig, "job").await;
    assert_eq!((cause.as_deref(), history[0].error.as_deref()), (Some(SKIPPED), Some("once")));
}

#[tokio::test]
async fn a_group_without_results_marks_only_its_skips() {
    let rig = rig(&[], &["done", "reset", "filtered"]).await;
    report(&rig, &next(&rig).await, JobOutcome::Succeed.into()).await;
    assert_eq!(rows(&rig).await, 0);
    reset(&rig, ResetTo::Offset(2)).await;
    let rig = filter_all(rig).await;
    assert_eq!(record(&rig, "done").await.cause, None);
    for id in ["reset", "filtered"] {
        assert_eq!(record(&rig, id).await.cause.unwrap(), SKIPPED);
    }
}

#[tokio::test]
async fn a_reset_skips_the_backlog_of_a_tenant_but_not_the_successes_among_it() {
    let rig = rig(&[RESULTS], &[]).await;
    let mut fair = group("g", &[RESULTS]);
    fair.attributes.insert(FAIRNESS_KEY.key.into(), "tenant".into());
    rig.group_with(fair).await;
    for id in ["a0", "a1", "b0", "a2"] {
        rig.ok(send(id, &[("tenant", &id[..1])])).await;
    }
    let got = [next(&rig).await, next(&rig).await];
    report(&rig, got.iter().find(|it| it.id() == "b0").unwrap(), success("")).await;
    reset(&rig, ResetTo::Latest).await;
    purge(&rig, "%RESULT%g").await;
    for (id, end) in [("a0", SKIPPED), ("a1", SKIPPED), ("b0", "succeeded"), ("a2", SKIPPED)] {
        assert_eq!(end_in(&rig, "t", id).await, end, "{id}");
    }
}

#[tokio::test]
async fn a_reset_spares_the_acknowledged_jobs_among_a_backlog_without_results_too() {
    let rig = rig(&[], &[]).await;
    let mut fair = group("g", &[]);
    fair.attributes.insert(FAIRNESS_KEY.key.into(), "tenant".into());
    rig.group_with(fair).await;
    for id in ["a0", "a1", "b0", "a2"] {
        rig.ok(send(id, &[("tenant", &id[..1])])).await;
    }
    let got = [next(&rig).await, next(&rig).await];
    let done = got.iter().find(|job| job.id() == "b0").unwrap();
    report(&rig, done, JobOutcome::Succeed.into()).await;
    reset(&rig, ResetTo::Latest).await;
    assert_eq!(record(&rig, "b0").await.cause, None);
    for id in ["a0", "a1", "a2"] {
        assert_eq!(end_in(&rig, "t", id).await, SKIPPED, "{id}");
    }
}

#[tokio::test]
async fn every_end_outlasts_the_truncation_from_which_another_group_keeps_its_message() {
    let rig = crate::durability::repair::small_rig();
    rig.dropping_topic("t").await;
    rig.group_with(group("g", &[RESULTS])).await;
    let ends = ["succeeded", "failed", "cancelled", SKIPPED];
    for id in ends {
        rig.send("t", id).await;
    }
    report(&rig, &next(&rig).await, success("42")).await;
    report(&rig, &next(&rig).await, failure("no")).await;
    rig.ok(cancel("cancelled")).await;
    rig.dropping_topic("noise").await;
    for _ in 0..12 {
        rig.ok(Rig::send_command("noise", "noise", None, &"x".repeat(200_000))).await;
    }
    rig.clock.advance(73 * 60 * MINUTE);
    rig.group("slow").await;
    assert_eq!(rig.pop("slow", "t", 4, MINUTE).await.len(), 4);
    assert_eq!(rig.broker.truncate_log().await.unwrap().moved, 5, "and the dead letter");
    rig.broker.apply_topic_retention().await.unwrap();
    let rig = rig.reopen();
    assert_eq!(status(&rig, "succeeded").await.result, None);
    for id in ends {
        assert_eq!(end_in(&rig, "t", id).await, id);
    }
}
