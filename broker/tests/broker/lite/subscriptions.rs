//! Shared and exclusive subscriptions, start positions and quotas.

use std::sync::Arc;

use parking_lot::Mutex;
use waybill_broker::{Channel, Peer};

use super::*;

const EXCLUSIVE: (&str, &str) = ("lite.sub.model", "Exclusive");

#[tokio::test]
async fn shared_members_take_turns_and_a_removed_name_keeps_its_position() {
    let rig = rig(&[]).await;
    subscribe(&rig, "c", &["a"]).await;
    subscribe(&rig, "d", &["a"]).await;
    send(&rig, "a0 a1 a2").await;
    let first = pop(&rig, "c", 1).await;
    assert_eq!(ids(&pop(&rig, "d", 1).await), "");
    ack(&rig, &first).await;
    let second = pop(&rig, "d", 1).await;
    assert_eq!(ids(&second), "a1");
    rig.ok(change("c", LiteAction::PartialRemove, &["a"], None)).await;
    rig.ok(change("d", LiteAction::CompleteRemove, &[], None)).await;
    ack(&rig, &second).await;
    let rig = rig.reopen();
    assert_eq!(drain(&rig, "c").await + &drain(&rig, "d").await, "");
    rig.ok(change("c", LiteAction::CompleteAdd, &["a", "in valid"], None)).await;
    assert_eq!(drain(&rig, "c").await, "a2");
}

#[tokio::test]
async fn an_exclusive_subscriber_evicts_the_former_one_until_that_adds_the_name_again() {
    let notices = Arc::new(Mutex::new(Vec::new()));
    let sink = Arc::clone(&notices);
    let peer = Peer::local_with(Channel::new(move |notice: Command| {
        let field = |name| notice.ext.get(name).unwrap().to_owned();
        sink.lock().push(format!("{} {} {}", notice.code, field("clientId"), field("liteTopic")));
        true
    }));
    let rig = Rig { peer, ..rig(&[EXCLUSIVE]).await };
    subscribe(&rig, "old", &["a"]).await;
    send(&rig, "a0 a1").await;
    let leased = pop(&rig, "old", 1).await;
    subscribe(&rig, "new", &["a"]).await;
    assert_eq!(*notices.lock(), ["200073 old a"]);
    assert_eq!(drain(&rig, "new").await, "", "the lease stays with its holder");
    ack(&rig, &leased).await;
    let rig = rig.reopen();
    rig.ok(change("old", LiteAction::CompleteAdd, &["a"], None)).await;
    assert_eq!(notices.lock().len(), 2, "a client that missed the notice gets another");
    assert_eq!(drain(&rig, "old").await, "");
    assert_eq!(drain(&rig, "new").await, "a1");
    subscribe(&rig, "old", &["a"]).await;
    send(&rig, "a2").await;
    assert_eq!(drain(&rig, "new").await, "");
    assert_eq!(drain(&rig, "old").await, "a2");
}

#[tokio::test]
async fn a_group_can_start_over_at_an_eviction_or_after_unsubscribing() {
    let rewinds = [
        EXCLUSIVE,
        ("lite.sub.reset.offset.exclusive", "true"),
        ("lite.sub.reset.offset.unsubscribe", "true"),
    ];
    let rig = rig(&rewinds).await;
    subscribe(&rig, "old", &["a"]).await;
    send(&rig, "a0 a1").await;
    ack(&rig, &pop(&rig, "old", 1).await).await;
    let void = pop(&rig, "old", 1).await;
    subscribe(&rig, "new", &["a"]).await;
    let again = pop(&rig, "new", 32).await;
    assert_eq!(ids(&again), "a0 a1");
    assert_eq!(rig.ack("g", "p", &void[0].handle).await, response::NO_MESSAGE);
    ack(&rig, &again).await;
    rig.ok(change("new", LiteAction::PartialRemove, &["a"], None)).await;
    subscribe(&rig, "new", &["a"]).await;
    assert_eq!(drain(&rig, "new").await, "a0 a1");
}

#[tokio::test]
async fn a_subscription_starts_where_its_option_says() {
    let rig = rig(&[]).await;
    send(&rig, "a0 b0 a1").await;
    rig.clock.advance(1_000);
    let later = rig.clock_now();
    send(&rig, "b1 a2 a3").await;
    for (start, wanted) in [
        (LiteStart::TailN(1), "a3"),
        (LiteStart::Policy(0), ""),
        (LiteStart::Policy(1), "a0 a1 a2 a3"),
        (LiteStart::Offset(1), "a1 a2 a3"),
        (LiteStart::Offset(9), ""),
        (LiteStart::TailN(2), "a2 a3"),
        (LiteStart::TailN(9), "a0 a1 a2 a3"),
        (LiteStart::Timestamp(later), "a2 a3"),
        (LiteStart::Timestamp(later + 1), ""),
    ] {
        rig.ok(change("c", LiteAction::PartialAdd, &["a"], Some(start))).await;
        assert_eq!(drain(&rig, "c").await, wanted, "{start:?}");
    }
    rig.ok(change("c", LiteAction::PartialAdd, &["b"], Some(LiteStart::Policy(2)))).await;
    let rig = rig.reopen();
    send(&rig, "b2").await;
    let got = pop(&rig, "c", 32).await;
    assert_eq!((ids(&got).as_str(), lite_offset(&got[0])), ("b2", "2"));
    let negative = change("c", LiteAction::PartialAdd, &["a"], Some(LiteStart::Offset(-1)));
    assert_eq!(rig.call(negative).await.code, response::INVALID_PARAMETER);
}

#[tokio::test]
async fn a_tool_resets_a_group_in_one_lite_topic() {
    let rig = rig(&[]).await;
    subscribe(&rig, "c", &["a", "b"]).await;
    send(&rig, "a0 b0").await;
    rig.clock.advance(1_000);
    let later = format!("timestamp={}", rig.clock_now());
    send(&rig, "a1 a2").await;
    drain(&rig, "c").await;
    let call = async |rig: &Rig, code, fields: &str| {
        let mut command = Command::request(code);
        let fields =
            format!("topic=%LMQ%$p$a group=g consumerGroup=g isForce=true timestamp=0 {fields}");
        for (name, value) in fields.split(' ').filter_map(|field| field.split_once('=')) {
            command.ext.set(name, value);
        }
        rig.call(command).await
    };
    let (reset, commit) = (request::INVOKE_BROKER_TO_RESET_OFFSET, request::UPDATE_CONSUMER_OFFSET);
    for (code, fields, wanted) in [
        (commit, "queueId=0 commitOffset=2", "a2"),
        (reset, "queueId=0 offset=0", "a0 a1 a2"),
        (reset, later.as_str(), "a1 a2"),
        (reset, "timestamp=-1", ""),
    ] {
        assert_eq!(call(&rig, code, fields).await.code, response::SUCCESS, "{fields}");
        assert_eq!(drain(&rig, "c").await, wanted, "{fields}");
    }
    let found =
        call(&rig, request::SEARCH_OFFSET_BY_TIMESTAMP, &format!("queueId=0 {later}")).await;
    assert_eq!(found.ext.get("offset"), Some("1"));
    assert_eq!(call(&rig, reset, "queueId=1").await.code, response::INVALID_PARAMETER);
    assert_eq!(call(&rig, reset, "topic=%LMQ%$p$none").await.code, response::QUERY_NOT_FOUND);
    assert_eq!(call(&rig, reset, "queueId=0 offset=1").await.code, response::SUCCESS);
    assert_eq!(drain(&rig.reopen(), "c").await, "a1 a2");
}

#[tokio::test]
async fn quotas_limit_lite_topics_and_subscriptions() {
    let rig = Rig::with(|config| {
        (config.enable_lmq_quota, config.max_lmq_consume_queue_num) = (true, 2);
        config.max_lite_subscription_count = 3;
    });
    let rig = prepared(rig, "", &[("lite.sub.client.quota", "2")]).await;
    send(&rig, "a0 b0").await;
    let rig = rig.reopen();
    assert_eq!(rig.call(send_command("x", "x0")).await.code, response::LMQ_QUOTA_EXCEEDED);
    send(&rig, "a1").await;
    subscribe(&rig, "c", &["a", "b"]).await;
    subscribe(&rig, "c", &["a"]).await;
    subscribe(&rig, "d", &["x"]).await;
    for (client, action, names) in [
        ("c", LiteAction::PartialAdd, &["x"][..]),
        ("c", LiteAction::CompleteAdd, &["a", "b", "x"]),
        ("d", LiteAction::PartialAdd, &["y"]),
    ] {
        let code = rig.call(change(client, action, names, None)).await.code;
        assert_eq!(code, response::LITE_SUBSCRIPTION_QUOTA_EXCEEDED);
    }
    assert_eq!(drain(&rig, "c").await, "a0 a1 b0");
}

#[tokio::test]
async fn a_list_of_names_that_a_subscription_has_overtaken_does_not_end_it() {
    let rig = rig(&[]).await;
    subscribe(&rig, "c", &["a"]).await;
    rig.ok(change("c", LiteAction::CompleteAdd, &[], None)).await;
    send(&rig, "a0").await;
    assert_eq!(drain(&rig, "c").await, "a0");
    rig.clock.advance(30_000);
    rig.ok(change("c", LiteAction::CompleteAdd, &[], None)).await;
    send(&rig, "a1").await;
    assert_eq!(drain(&rig, "c").await, "");
}
