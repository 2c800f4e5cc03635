//! A topic refuses sends at its bound on unfinished jobs.

use futures::future::join_all;
use waybill_protocol::internal::unfinished::DEPTH;

use super::pins::set_attributes;
use super::*;

async fn bounded(attributes: &str) -> Rig {
    let rig = rig();
    set_attributes(&rig, "t", attributes).await;
    rig.group("g").await;
    rig
}

async fn finish(rig: &Rig, group: &str, count: usize) {
    for _ in 0..count {
        let got = rig.pop(group, "t", 1, HOUR).await.remove(0);
        assert_eq!(rig.ack(group, "t", &got.handle).await, response::SUCCESS);
    }
}

#[tokio::test]
async fn waiting_running_and_delayed_jobs_count_until_the_slowest_group_has_ended_them() {
    let (rig, job) = (bounded("+waybill.max.unfinished=6").await, message("t", 1, &[]));
    rig.ok(message("t", 1, &LATER)).await;
    let answers = join_all((0..20).map(|_| rig.call(job.clone()))).await;
    let sent = answers.iter().filter(|it| it.code == response::SUCCESS).count();
    let (more, reason) = flood(&rig, &job).await;
    assert_eq!(sent + more, 5);
    assert!(reason.contains("topic t has reached its bound of 6 unfinished jobs"), "{reason}");
    rig.pop("g", "t", 2, HOUR).await;
    let rig = rig.reopen();
    assert_eq!(flood(&rig, &job).await.0, 0);
    dropped(&rig).await;
    assert_eq!(metric(&rig, "waybill_topic_unfinished_messages{topic=\"t\"}"), 6);
    assert_eq!(
        metric(&rig, "waybill_topic_full{topic=\"t\",limit=\"jobs\",consumer_group=\"\"}"),
        1
    );
    finish(&rig, "g", 2).await;
    assert_eq!(flood(&rig, &job).await.0, 2);
    cancel_all(&rig).await;
    assert_eq!(flood(&rig, &job).await.0, 6);
    rig.group("slow").await;
    finish(&rig, "slow", 1).await;
    finish(&rig, "g", 6).await;
    assert_eq!(flood(&rig, &job).await.0, 0);
}

#[tokio::test]
async fn the_end_of_a_job_frees_its_own_bytes() {
    let rig = bounded("+waybill.max.unfinished.bytes=250000").await;
    let large = message("t", BODY, &[]);
    rig.send("t", "small").await;
    rig.ok(message("t", BODY, &LATER)).await;
    assert_eq!(flood(&rig, &large).await.0, 2);
    for freed in [0, 1] {
        finish(&rig, "g", 1).await;
        assert_eq!(flood(&rig, &large).await.0, freed);
    }
}

#[tokio::test]
async fn the_default_applies_unless_a_topic_has_its_own_bound() {
    let rig = Rig::with(|config| config.topic_unfinished_max = 2);
    for (topic, attributes, expected) in [
        ("plain", "", 2),
        ("own", "+waybill.max.unfinished=3", 3),
        ("free", "+waybill.max.unfinished=0", 5),
    ] {
        set_attributes(&rig, topic, attributes).await;
        for _ in 0..5 {
            rig.call(message(topic, 1, &[])).await;
        }
        assert_eq!(bounds(&rig, topic).await.1, expected, "{topic}");
    }
}

#[tokio::test]
async fn running_jobs_of_each_depth_have_headroom_even_above_a_lowered_bound() {
    let rig = bounded("").await;
    for _ in 0..20 {
        rig.ok(message("t", 10_000, &[])).await;
    }
    set_attributes(&rig, "t", "+waybill.max.unfinished.bytes=120000").await;
    let children =
        async |depth: &str| flood(&rig, &message("t", 10_000, &[(DEPTH, depth)])).await.0;
    for (depth, expected) in [("0", 0), ("deep", 0), ("1", 2), ("2", 2), ("8", 2), ("9", 0)] {
        assert_eq!(children(depth).await, expected, "{depth}");
    }
    finish(&rig, "g", 6).await;
    assert_eq!((children("0").await, children("1").await), (0, 2));
}
