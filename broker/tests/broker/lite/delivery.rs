//! Order, leases, attempts and long polls.

use waybill_protocol::group_settings::FAIRNESS_KEY;
use waybill_protocol::lite::IS_LITE_CONSUMER;
use waybill_protocol::remoting::{
    ChangeInvisibleTimeRequestHeader, NotificationRequestHeader, NotificationResponseHeader,
};

use super::*;

#[tokio::test]
async fn a_member_gets_only_its_lite_topics_and_one_batch_of_each_at_a_time() {
    let rig = rig(&[]).await;
    send(&rig, "a0 b0 x0 a1 a2 b1").await;
    assert_eq!(ids(&pop(&rig, "c", 32).await), "");
    subscribe(&rig, "c", &["a", "b"]).await;
    assert_eq!(lag(&rig), 5);
    let first = pop(&rig, "c", 2).await;
    assert_eq!(ids(&first), "a0 a1");
    assert_eq!(first.iter().map(lite_offset).collect::<Vec<_>>(), ["0", "1"]);
    assert_eq!(drain(&rig, "c").await, "b0 b1", "a is blocked, b is not");
    ack(&rig, &first[1..]).await;
    assert_eq!((drain(&rig, "c").await.as_str(), lag(&rig)), ("", 2));
    ack(&rig, &first[..1]).await;
    assert_eq!((drain(&rig, "c").await.as_str(), lag(&rig)), ("a2", 0));
    rig.group("plain").await;
    assert_eq!(rig.drain_ids("plain", "p").await.len(), 6, "an ordinary group reads them all");
}

#[tokio::test]
async fn subscriptions_positions_leases_and_attempts_survive_restarts() {
    let rig = rig(&[]).await;
    subscribe(&rig, "c", &["a"]).await;
    send(&rig, "a0 a1 a2").await;
    ack(&rig, &pop(&rig, "c", 1).await).await;
    let leased = pop(&rig, "c", 1).await;
    let rig = rig.reopen();
    assert_eq!(ids(&pop(&rig, "c", 32).await), "", "the lease still blocks its lite topic");
    rig.change("g", "p", &leased[0].handle, 2 * LEASE_MS).await.unwrap();
    rig.clock.advance(LEASE_MS + 1);
    assert_eq!(ids(&pop(&rig, "c", 32).await), "");
    rig.clock.advance(LEASE_MS);
    let rig = rig.reopen();
    let again = pop(&rig, "c", 32).await;
    assert_eq!((ids(&again).as_str(), again[0].attempt()), ("a1", 2), "no successor joins a retry");
    assert_eq!(rig.ack("g", "p", &leased[0].handle).await, response::NO_MESSAGE);
    ack(&rig, &again).await;
    send(&rig, "a3").await;
    let rest = pop(&rig, "c", 32).await;
    assert_eq!((ids(&rest).as_str(), lite_offset(&rest[1])), ("a2 a3", "3"));
}

#[tokio::test]
async fn a_suspended_message_returns_as_the_same_attempt() {
    let rig = rig(&[]).await;
    subscribe(&rig, "c", &["a"]).await;
    send(&rig, "a0 a1").await;
    let handle = pop(&rig, "c", 1).await.remove(0).handle;
    let header = ChangeInvisibleTimeRequestHeader {
        consumer_group: "g".into(),
        topic: "p".into(),
        queue_id: handle.queue_id,
        extra_info: handle.to_string(),
        offset: handle.offset,
        invisible_time: 500,
        lite_topic: Some("a".into()),
        suspend: Some(true),
    };
    rig.ok(Command::request(request::CHANGE_MESSAGE_INVISIBLETIME).with_header(&header)).await;
    assert_eq!(ids(&pop(&rig, "c", 32).await), "");
    rig.clock.advance(500);
    let again = pop(&rig, "c", 32).await;
    assert_eq!((ids(&again).as_str(), again[0].attempt()), ("a0", 1));
}

#[tokio::test]
async fn a_repeated_receive_gets_the_same_messages() {
    let rig = rig(&[]).await;
    subscribe(&rig, "c", &["a", "b"]).await;
    send(&rig, "a0 a1 b0").await;
    let header =
        PopMessageRequestHeader { attempt_id: Some("x".into()), ..pop_header(&rig, "c", 2) };
    assert_eq!(ids(&pop_with(&rig, header.clone()).await), "a0 a1");
    let again = pop_with(&rig, header).await;
    assert_eq!((ids(&again).as_str(), again[0].attempt()), ("a0 a1", 1));
}

#[tokio::test]
async fn a_dead_letter_unblocks_its_lite_topic_and_a_redrive_appends_it_for_its_group() {
    let rig = rig(&[]).await;
    rig.group_with(SubscriptionGroupConfig { retry_max_times: 0, ..lite_group("g", &[]) }).await;
    subscribe(&rig, "c", &["a"]).await;
    send(&rig, "a0 a1").await;
    assert_eq!(ids(&pop(&rig, "c", 1).await), "a0");
    rig.clock.advance(LEASE_MS + 1_000);
    assert_eq!(ids(&pop(&rig, "c", 1).await), "");
    rig.broker.core().settle.end_last_attempts().await.unwrap();
    assert_eq!(drain(&rig, "c").await, "a1");
    assert_eq!(rig.redrive("g").await.moved.len(), 1);
    assert_eq!(drain(&rig, "c").await, "a0");
    rig.group_with(lite_group("other", &[("lite.sub.wildcard", "*")])).await;
    let other = pop_with(&rig, rig.pop_command("other", "p", 32, LEASE_MS)).await;
    assert_eq!(ids(&other), "a0 a1");
}

#[tokio::test]
async fn a_send_a_subscription_and_an_ack_wake_the_right_poll() {
    let rig = rig(&[]).await;
    subscribe(&rig, "idle", &["z"]).await;
    subscribe(&rig, "c", &["a"]).await;
    let work = async {
        rig.until_waiting("g", "p", 1).await;
        let after = async |what: std::pin::Pin<Box<dyn Future<Output = ()> + '_>>| {
            let cause = async {
                rig.until_waiting("g", "p", 2).await;
                what.await;
            };
            tokio::join!(poll(&rig, "c"), cause).0
        };
        let first = after(Box::pin(send(&rig, "a0"))).await;
        send(&rig, "a1 b0").await;
        assert_eq!(ids(&after(Box::pin(ack(&rig, &first))).await), "a1");
        assert_eq!(ids(&after(Box::pin(subscribe(&rig, "c", &["b"]))).await), "b0");
        send(&rig, "z0").await;
    };
    assert_eq!(ids(&tokio::join!(poll(&rig, "idle"), work).0), "z0");
}

#[tokio::test]
async fn a_notification_is_about_the_lite_topics_of_its_client() {
    let rig = rig(&[]).await;
    subscribe(&rig, "c", &["a", "empty"]).await;
    let ask = async |poll_time| {
        let mut command =
            Command::request(request::NOTIFICATION).with_header(&NotificationRequestHeader {
                consumer_group: "g".into(),
                topic: "p".into(),
                queue_id: -1,
                poll_time,
                ..Default::default()
            });
        command.ext.set(IS_LITE_CONSUMER, "true");
        command.ext.set("clientId", "c");
        rig.woken(command).await.header::<NotificationResponseHeader>().unwrap().has_msg
    };
    send(&rig, "b0").await;
    assert!(!ask(0).await);
    let later = async {
        rig.until_waiting("g", "p", 1).await;
        send(&rig, "a0").await;
    };
    assert!(tokio::join!(ask(POLL_MS), later).0);
    assert_eq!(drain(&rig, "c").await, "a0");
}

#[tokio::test]
async fn a_wildcard_group_reads_all_lite_topics_also_after_a_restart() {
    let rig = rig(&[("lite.sub.wildcard", "*")]).await;
    let sends = (0..300).map(|n| rig.ok(send_command(&format!("n{n}"), &format!("m{n}"))));
    futures::future::join_all(sends).await;
    let first = pop(&rig, "c", 5).await;
    ack(&rig, &first[1..]).await;
    let rig = rig.reopen();
    rig.clock.advance(LEASE_MS);
    let all = drain(&rig, "d").await;
    assert_eq!(all.split(' ').collect::<std::collections::HashSet<_>>().len(), 296);
    send(&rig, "a0").await;
    assert_eq!((lag(&rig), drain(&rig, "c").await.as_str()), (1, "a0"));
    let add = change("c", LiteAction::PartialAdd, &["a"], None);
    assert_eq!(rig.call(add).await.code, response::ILLEGAL_OPERATION);
}

#[tokio::test]
async fn requests_that_do_not_fit_lite_topics_are_rejected() {
    let rig = rig(&[]).await;
    for name in ["a b", "ä", &"x".repeat(65)] {
        assert_eq!(rig.call(send_command(name, "m")).await.code, response::MESSAGE_ILLEGAL);
        let add = change("c", LiteAction::PartialAdd, &[name], None);
        assert_eq!(rig.call(add).await.code, response::MESSAGE_ILLEGAL);
    }
    let nameless = Rig::send_command("p", "m", None, "m");
    assert_eq!(rig.call(nameless).await.code, response::MESSAGE_ILLEGAL);
    let mut header = SendMessageRequestHeader::decode_v2(&send_command("a", "m").ext).unwrap();
    properties::set(header.properties.as_mut().unwrap(), properties::TIMER_DELAY_MS, "5000");
    let delayed = Command::request(request::SEND_MESSAGE_V2).with_header(&header).with_body("m");
    assert_eq!(rig.call(delayed).await.code, response::MESSAGE_ILLEGAL);
    assert_eq!(count(&rig).await, 0);

    let plain_pop = rig.pop_raw(rig.pop_command("g", "p", 1, LEASE_MS)).await;
    assert_eq!(plain_pop.code, response::INVALID_PARAMETER);
    rig.group("plain").await;
    let header = rig.pop_command("plain", "p", 1, LEASE_MS);
    let lite_pop = rig.call(Command::request(own::POP_LITE_TOPICS).with_header(&header)).await;
    assert_eq!(lite_pop.code, response::INVALID_PARAMETER);

    subscribe(&rig, "c", &["a"]).await;
    let unbind = Command::request(request::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP)
        .with_json(&lite_group("g", &[("lite.bind.topic", "other")]));
    assert_eq!(rig.call(unbind).await.code, response::INVALID_PARAMETER);
    let fair = Command::request(request::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP)
        .with_json(&lite_group("fair", &[(FAIRNESS_KEY.key, "tenant")]));
    assert_eq!(rig.call(fair).await.code, response::INVALID_PARAMETER);
}

#[tokio::test]
async fn a_groups_limit_on_leases_spans_its_lite_topics() {
    let rig = rig(&[("waybill.max.leases", "2")]).await;
    subscribe(&rig, "c", &["a"]).await;
    subscribe(&rig, "d", &["b"]).await;
    send(&rig, "a0 a1 a2 b0 b1").await;
    let first = pop(&rig, "c", 32).await;
    assert_eq!((ids(&first).as_str(), ids(&pop(&rig, "d", 32).await).as_str()), ("a0 a1", ""));
    let (woken, ()) = tokio::join!(poll(&rig, "d"), ack(&rig, &first[..1]));
    assert_eq!(ids(&woken), "b0");
}

#[tokio::test]
async fn the_oldest_message_is_the_oldest_that_the_group_has_yet_to_finish() {
    let rig = rig(&[]).await;
    subscribe(&rig, "hung", &["a"]).await;
    subscribe(&rig, "busy", &["b"]).await;
    send(&rig, "a0 x0").await;
    assert_eq!(drain(&rig, "hung").await, "a0");
    rig.clock.advance(5_000);
    send(&rig, "a1 b0").await;
    assert_eq!(drain(&rig, "busy").await, "b0");
    rig.clock.advance(3_000);
    let counts = rig.broker.core().inspect.counts(Some("g"), None).unwrap();
    assert_eq!(counts[0].topics[0].oldest_ms, 3_000);
}
