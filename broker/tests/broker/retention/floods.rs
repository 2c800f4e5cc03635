//! The topic that fills the log pays, without any setting.

use waybill_protocol::internal::unfinished::DEPTH;

use super::pins::{refusing_topics, set_attributes};
use super::small_disk::Site;
use super::*;

/// Each of the topics `t`, `second` and `small` keeps its jobs for the group `g`.
async fn shared_log() -> Rig {
    let rig = Rig::with(|config| {
        small(config);
        config.log_bytes_max = 4 * SEGMENT;
    });
    rig.group("g").await;
    for topic in ["t", "second", "small"] {
        set_attributes(&rig, topic, KEEP).await;
        rig.pop("g", topic, 1, HOUR).await;
    }
    dropped(&rig).await;
    rig
}

#[tokio::test]
async fn the_largest_topic_is_refused_first() {
    let rig = shared_log().await;
    let (first, _) = flood(&rig, &message("t", BODY, &[])).await;
    rig.send("small", "before a pass").await;
    dropped(&rig).await;
    assert_eq!(refusing_topics(&rig).await, serde_json::json!(["t"]));
    assert_eq!(
        metric(&rig, "waybill_topic_full{topic=\"t\",limit=\"log\",consumer_group=\"g\"}"),
        1
    );
    let (second, reason) = flood(&rig, &message("second", BODY, &[])).await;
    assert!((5..first / 2).contains(&second) && reason.contains("topic second"), "{second}");
    let (children, _) = flood(&rig, &message("t", BODY, &[(DEPTH, "1")])).await;
    assert!((1..5).contains(&children), "{children}");
    let rig = rig.reopen();
    rig.send("small", "after a restart").await;
    assert_eq!(rig.drain_ids("g", "small").await.len(), 2);
}

#[tokio::test]
async fn a_full_log_refuses_a_producers_retries_and_dead_letters_but_not_a_consumers() {
    for topic in ["%RETRY%g", "%DLQ%g"] {
        let rig = shared_log().await;
        rig.topic(topic, 1).await;
        let (sent, reason) = flood(&rig, &message(topic, BODY, &[])).await;
        assert!(sent > 0 && reason.contains(topic), "{sent} sent: {reason}");
        rig.ok(message(topic, BODY, &[(properties::RETRY_TOPIC, "t")])).await;
    }
}

#[tokio::test]
async fn a_cancelled_flood_gives_its_space_back_without_a_worker() {
    for delay in [&[][..], &LATER[..]] {
        let rig = shared_log().await;
        let (sent, _) = flood(&rig, &message("t", BODY, delay)).await;
        assert_eq!(dropped(&rig).await, 0);
        cancel_all(&rig).await;
        rig.broker.core().settle.expire_jobs().await.unwrap();
        let report = rig.broker.truncate_log().await.unwrap();
        assert!(report.dropped > 0 && report.moved == 0, "{sent} sent: {report:?}");
        rig.send("t", "new").await;
        rig.clock.advance(21 * HOUR);
        rig.broker.deliver_due().await.unwrap();
        assert_eq!(rig.drain_ids("g", "t").await, ["new"]);
    }
}

#[tokio::test]
async fn finished_jobs_behind_a_flood_never_fill_the_disk() {
    if objects::is_on() {
        return;
    }
    let site = Site::new(56, 75).await;
    set_attributes(&site.rig, "fair", KEEP).await;
    let mut flooded = 0;
    while let sent @ 1.. = site.burst("fair", 20, &[]).await {
        flooded += sent;
        site.settle().await;
    }
    // These are more than the disk has left.
    for round in 0..30 {
        assert_eq!(site.burst("kept", 10, &[]).await, 10, "round {round}");
        assert_eq!(site.consume("kept").await, 10);
        site.settle().await;
    }
    assert_eq!(counts(&site.rig, "fair").lag, flooded as u64);
}
