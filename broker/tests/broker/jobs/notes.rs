//! Checkpoints and cancellations last as long as their jobs, and no longer.

use waybill_store::{Batch, Keyspace};

use super::*;

async fn rows(rig: &Rig) -> usize {
    let store = rig.broker.core().state.store().clone();
    store.barrier().await.unwrap();
    store.scan(Keyspace::Meta, b"note/").unwrap().len()
}

#[tokio::test]
async fn the_last_checkpoint_follows_its_job_and_a_stale_worker_cannot_replace_it() {
    let rig = rig(&[], &["job"]).await;
    let first = next(&rig).await;
    for frame in ["frame 1", "frame 2\né"] {
        report(&rig, &first, checkpoint(frame)).await;
    }
    rig.broker.apply_topic_retention().await.unwrap();
    let rig = rig.reopen();
    rig.clock.advance(5 * MINUTE);
    let second = next(&rig).await;
    assert_eq!(property(&second, CHECKPOINT), Some("frame 2\né"));
    assert_eq!(try_report(&rig, &first, checkpoint("stale")).await.code, response::NO_MESSAGE);
    rig.group("other").await;
    assert_eq!(property(&rig.pop("other", "t", 1, MINUTE).await[0], CHECKPOINT), None);
    report(&rig, &second, Report { outcome: JobOutcome::Fail, ..checkpoint("frame 3") }).await;
    assert_eq!(rows(&rig).await, 0);
    rig.ok(command(own::REDRIVE_DEAD_LETTERS, &[])).await;
    let redriven = next(&rig).await;
    assert_eq!(property(&redriven, CHECKPOINT), Some("frame 3"));
    report(&rig, &redriven, Report { outcome: RETRY_NOW, ..checkpoint("") }).await;
    let last = next(&rig).await;
    assert_eq!(property(&last, CHECKPOINT), None);
    rig.ack("g", "t", &last.handle).await;
    assert_eq!(rows(&rig).await, 0);
    rig.ok(send("sent-on", &[(CHECKPOINT, "frame 3")])).await;
    assert_eq!(property(&next(&rig).await, CHECKPOINT), None);
}

#[tokio::test]
async fn a_cancellation_outlasts_restart_and_reset_and_a_checkpoint_does_not() {
    let rig = rig(&[], &["cancelled", "job"]).await;
    rig.ok(cancel("cancelled")).await;
    let rig = rig.reopen();
    rig.broker.apply_topic_retention().await.unwrap();
    assert_eq!(status(&rig, "cancelled").await.state, JobState::Cancelled);
    for _ in 0..2 {
        let got = next(&rig).await;
        assert_eq!((got.id().as_str(), property(&got, CHECKPOINT)), ("job", None));
        report(&rig, &got, checkpoint("half")).await;
        reset(&rig, ResetTo::Offset(0)).await;
    }
    rig.ok(command(own::PURGE_TOPIC, &[])).await;
    rig.broker.apply_topic_retention().await.unwrap();
    assert_eq!(rows(&rig).await, 0);
}

#[tokio::test]
async fn the_cancellations_of_an_older_store_hold_and_crowd_out_no_other_group() {
    let rig = rig(&[], &["cancelled", "job", "last"]).await;
    rig.group("crowd").await;
    let core = rig.broker.core();
    let catalog = core.state.catalog();
    let ids = [catalog.group("crowd").unwrap().id, catalog.topic("t").unwrap().id, 0];
    let prefix = [b"note/", ids.map(u32::to_be_bytes).as_flattened()].concat();
    let mut batch = Batch::new();
    for offset in (0..=100_000_u64).filter(|offset| *offset != 1) {
        let key = [&prefix[..], &offset.to_be_bytes()].concat();
        batch.put(Keyspace::Meta, &key, br#"{"cancelledMs":1}"#);
    }
    core.state.store().submit(batch).await.unwrap();
    drop(core);
    let rig = rig.reopen();
    rig.ok(cancel("cancelled")).await;
    let error = Some("no luck".to_owned());
    report(&rig, &next(&rig).await, Report { error: error.clone(), ..Report::default() }).await;
    assert_eq!(status(&rig, "job").await.error, error);
    rig.broker.apply_topic_retention().await.unwrap();
    reset(&rig, ResetTo::Offset(0)).await;
    assert_eq!(rig.drain_ids("g", "t").await, ["job", "last"]);
    assert_eq!(rig.drain_ids("crowd", "t").await, ["job"]);
}
