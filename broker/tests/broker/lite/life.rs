//! Expiry, retention, deletion, drains, and what tools show.

use serde_json::json;
use waybill_store::Keyspace;

use super::*;

const MINUTE_MS: i64 = 60_000;

/// Lets time pass while the broker runs and "c" stays subscribed to `names`.
async fn pass(rig: &Rig, minutes: i64, names: &[&str]) {
    rig.clock.advance(minutes * MINUTE_MS);
    rig.ok(change("c", LiteAction::CompleteAdd, names, None)).await;
    rig.broker.apply_topic_retention().await.unwrap();
}

#[tokio::test]
async fn an_idle_lite_topic_expires_unless_a_reader_has_not_finished_it() {
    let rig = prepared(Rig::new(), "+lite.topic.expiration=10", &[]).await;
    // Finished, half read by a member that left, never read, and unread by its subscriber.
    send(&rig, "a0 b0 b1 n0 s0").await;
    subscribe(&rig, "c", &["a", "b"]).await;
    ack(&rig, &pop(&rig, "c", 2).await).await;
    pass(&rig, 9, &["s"]).await;
    send(&rig, "y0").await;
    assert_eq!(count(&rig).await, 5);
    pass(&rig, 2, &["s"]).await;
    assert_eq!(count(&rig).await, 3);
    let rig = rig.reopen();
    send(&rig, "a1").await;
    subscribe(&rig, "c", &["a", "b", "n"]).await;
    let got = pop(&rig, "c", 32).await;
    assert_eq!(ids(&got), "s0 a1 b1");
    assert_eq!(lite_offset(&got[1]), "0", "an expired name starts anew");
    ack(&rig, &got).await;
    pass(&rig, 11, &[]).await;
    assert_eq!(count(&rig).await, 0);
    assert_eq!(
        rig.broker.core().state.store().scan(Keyspace::Lite, &[]).unwrap().len(),
        1,
        "the count"
    );
}

#[tokio::test]
async fn retention_shortens_a_lite_topic_and_ends_it_with_its_last_message() {
    let rig = prepared(Rig::new(), "+reserve.time=1", &[]).await;
    send(&rig, "a0 b0 a1").await;
    pass(&rig, 40, &[]).await;
    send(&rig, "a2 a3").await;
    pass(&rig, 40, &["a", "b"]).await;
    assert_eq!((count(&rig).await, lag(&rig)), (1, 2));
    let got = pop(&rig, "c", 32).await;
    assert_eq!((ids(&got).as_str(), lite_offset(&got[0])), ("a2 a3", "2"));
}

#[tokio::test]
async fn a_parent_keeps_unread_names_behind_one_that_was_read() {
    let small = crate::durability::repair::small_rig();
    let rig = prepared(small, "+lite.topic.expiration=10000", &[]).await;
    let truncate = async |rig: &Rig, names: &[&str]| {
        crate::retention::next_round(rig).await;
        pass(rig, 0, names).await;
    };
    send(&rig, "c0 a0 a1 n0 c1").await;
    subscribe(&rig, "c", &["c"]).await;
    assert_eq!(drain(&rig, "c").await, "c0 c1");
    truncate(&rig, &["a", "c"]).await;
    let rig = rig.reopen();
    assert_eq!(drain(&rig, "c").await, "a0 a1");
    truncate(&rig, &[]).await;
    assert_eq!(count(&rig).await, 2, "nobody has read n, and c follows it");
    // The expiry of n names its loss.
    truncate(&rig, &[]).await;
    assert_eq!(crate::retention::next_round(&rig).await.moved, 0);
}

#[tokio::test]
async fn silent_members_and_deleted_groups_and_topics_leave_no_rows() {
    let rig = rig(&[]).await;
    let rows = || rig.broker.core().state.store().scan(Keyspace::Lite, &[]).unwrap().len();
    send(&rig, "a0").await;
    subscribe(&rig, "silent", &["a"]).await;
    assert_eq!((drain(&rig, "silent").await.as_str(), rows()), ("a0", 4));
    pass(&rig, 4, &[]).await;
    assert_eq!(rows(), 3);
    rig.broker.core().manage.delete_group("g").await.unwrap();
    rig.broker.apply_topic_retention().await.unwrap();
    assert_eq!(rows(), 2);
    rig.broker.core().manage.delete_topic("p").await.unwrap();
    rig.broker.apply_topic_retention().await.unwrap();
    assert_eq!(rows(), 0);
}

#[tokio::test]
async fn mqadmin_sees_parents_lite_topics_clients_and_groups() {
    use_every_request().await;
}

pub(crate) async fn use_every_request() {
    let rig = prepared(Rig::new(), "+lite.topic.expiration=30", &[]).await;
    let began = rig.clock_now();
    send(&rig, "a0 a1 b0").await;
    rig.clock.advance(5);
    send(&rig, "b1 b2").await;
    subscribe(&rig, "c", &["a", "b"]).await;
    ack(&rig, &pop(&rig, "c", 1).await).await;

    let broker = tool(&rig, request::GET_BROKER_LITE_INFO, &[]).await;
    assert_eq!(count(&rig).await, 2);
    assert_eq!(
        (&broker["currentLmqNum"], &broker["liteSubscriptionCount"]),
        (&json!(2), &json!(2))
    );
    assert_eq!(broker["topicMeta"], json!({"p": 30}));
    assert_eq!(broker["groupMeta"], json!({"p": ["g"]}));
    let topic = tool(&rig, request::GET_LITE_TOPIC_INFO, &[("liteTopic", "a")]).await;
    assert_eq!(topic["subscriber"], json!([{"clientId": "c", "group": "g"}]));
    let offsets = json!({"minOffset": 0, "maxOffset": 2, "lastUpdateTimestamp": began});
    assert_eq!(topic["topicOffset"], offsets);
    let fields = [("clientId", "c"), ("maxCount", "1")];
    let client = tool(&rig, request::GET_LITE_CLIENT_INFO, &fields).await;
    assert_eq!((&client["liteTopicCount"], &client["liteTopicSet"]), (&json!(2), &json!(["a"])));
    tool(&rig, request::TRIGGER_LITE_DISPATCH, &[]).await;
    let group = tool(&rig, request::GET_LITE_GROUP_INFO, &[("topK", "1")]).await;
    assert_eq!(
        (&group["totalLagCount"], &group["earliestUnconsumedTimestamp"]),
        (&json!(4), &json!(began))
    );
    assert_eq!(group["lagCountTopK"][0]["liteTopic"], "b");
    assert_eq!(group["lagCountTopK"].as_array().unwrap().len(), 1);
    let one = tool(&rig, request::GET_LITE_GROUP_INFO, &[("liteTopic", "a")]).await;
    assert_eq!(one["liteTopicOffsetWrapper"]["consumerOffset"], 1);
}

#[tokio::test]
async fn a_purge_frees_a_lite_topic_whose_message_is_leased() {
    let rig = rig(&[]).await;
    send(&rig, "a0 a1 b0").await;
    subscribe(&rig, "c", &["a", "b"]).await;
    let leased = pop(&rig, "c", 1).await;
    let purged = tool(&rig, own::PURGE_TOPIC, &[]).await;
    assert_eq!((&purged["messages"], &purged["leased"], lag(&rig)), (&json!(3), &json!(1), 0));
    assert_eq!(purged["unfinished"], json!({"g": 3}));
    send(&rig, "a2").await;
    assert_eq!(drain(&rig, "c").await, "a2");
    ack(&rig, &leased).await;
}

#[tokio::test]
async fn a_later_start_and_an_expiry_skip_the_jobs_of_their_lite_topic() {
    let rig =
        prepared(Rig::new(), "+lite.topic.expiration=10", &[("waybill.results", "true")]).await;
    send(&rig, "a0 n0 a1").await;
    rig.ok(change("c", LiteAction::PartialAdd, &["a"], Some(LiteStart::Offset(1)))).await;
    assert_eq!(drain(&rig, "c").await, "a1");
    assert_eq!(crate::jobs::end_in(&rig, "p", "n0").await, "waiting");
    pass(&rig, 11, &[]).await;
    let rig = rig.reopen();
    for (id, end) in [("a0", "skipped"), ("n0", "skipped"), ("a1", "succeeded")] {
        assert_eq!(crate::jobs::end_in(&rig, "p", id).await, end);
    }
}
