//! Deleting topics and groups that are in use: nothing hangs, and nothing deleted returns.

use std::sync::Arc;
use std::time::Duration;

use crate::support::Rig;
use waybill_broker::core::LeaseQuery;
use waybill_protocol::message::{properties, sys_flag};
use waybill_protocol::remoting::codes::{own_response, request, response};
use waybill_protocol::remoting::{
    Command, DeleteSubscriptionGroupRequestHeader, DeleteTopicRequestHeader,
    SendMessageRequestHeader, SubscriptionGroupConfig,
};

const ROUNDS: usize = 60;
/// This is far more than all rounds need, so only a deadlock exceeds it.
const LIMIT: Duration = Duration::from_secs(60);

async fn one_attempt_only(rig: &Rig) {
    let group = SubscriptionGroupConfig {
        group_name: "g".into(),
        retry_max_times: 0,
        ..Default::default()
    };
    rig.group_with(group).await;
}

/// Pops that dead-letter messages race with deletions of their topic and group.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn deletions_that_race_with_dead_lettering_do_not_deadlock() {
    let rig = Arc::new(Rig::new());
    let work = async {
        for round in 0..ROUNDS {
            rig.topic("t", 2).await;
            one_attempt_only(&rig).await;
            for n in 0..8 {
                rig.send("t", &format!("{round}-{n}")).await;
            }
            rig.pop("g", "t", 32, 1_000).await;
            rig.clock.advance(1_000);
            let pops: Vec<_> = (0..4)
                .map(|_| {
                    let rig = Arc::clone(&rig);
                    tokio::spawn(async move {
                        rig.pop_raw(rig.pop_command("g", "t", 1, 1_000)).await.code
                    })
                })
                .collect();
            let topic = DeleteTopicRequestHeader { topic: "t".into(), only_if_empty: None };
            let group =
                DeleteSubscriptionGroupRequestHeader { group_name: "g".into(), clean_offset: None };
            tokio::join!(
                rig.ok(Command::request(request::DELETE_TOPIC_IN_BROKER).with_header(&topic)),
                rig.ok(Command::request(request::DELETE_SUBSCRIPTIONGROUP).with_header(&group)),
            );
            for pop in pops {
                let code = pop.await.unwrap();
                let expected = [
                    response::POLLING_TIMEOUT,
                    response::TOPIC_NOT_EXIST,
                    response::SUBSCRIPTION_GROUP_NOT_EXIST,
                ];
                assert!(expected.contains(&code), "{code}");
            }
        }
    };
    tokio::time::timeout(LIMIT, work).await.expect("something hangs");
    let rig = Arc::into_inner(rig).unwrap().reopen();
    rig.topic("t", 2).await;
    one_attempt_only(&rig).await;
    rig.clock.advance(10_000);
    assert!(rig.pop("g", "t", 32, 1_000).await.is_empty(), "nothing remains of the deleted topics");
}

/// When a send races with a delete-if-empty, only one of them succeeds. This applies to plain,
/// delayed and half messages.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_sent_message_prevents_deleting_a_topic_as_empty() {
    let rig = Arc::new(Rig::new());
    let header = DeleteTopicRequestHeader { topic: "t".into(), only_if_empty: Some(true) };
    let delete = Command::request(request::DELETE_TOPIC_IN_BROKER).with_header(&header);
    let (mut kept, mut went) = (0, 0);
    for round in 0..ROUNDS * 3 {
        rig.topic("t", 2).await;
        let mut header =
            SendMessageRequestHeader::decode_v2(&Rig::send_command("t", "m", None, "m").ext)
                .unwrap();
        let raw = header.properties.as_mut().unwrap();
        match round % 3 {
            0 => {}
            1 => properties::set(raw, properties::TIMER_DELAY_SEC, "3600"),
            _half => {
                properties::set(raw, properties::TRAN_MSG, "true");
                header.sys_flag = sys_flag::TRANSACTION_PREPARED;
            }
        }
        let send = Command::request(request::SEND_MESSAGE_V2).with_header(&header).with_body("m");
        let sending = tokio::spawn({
            let rig = Arc::clone(&rig);
            async move { rig.call(send).await.code }
        });
        let deleting = tokio::spawn({
            let (rig, delete) = (Arc::clone(&rig), delete.clone());
            async move { rig.call(delete).await.code }
        });
        match (sending.await.unwrap(), deleting.await.unwrap()) {
            (response::SUCCESS, own_response::TOPIC_NOT_EMPTY) => kept += 1,
            (response::TOPIC_NOT_EXIST, response::SUCCESS) => went += 1,
            both => panic!("round {round}: {both:?}"),
        }
        if rig.broker.core().state.catalog().topic("t").is_some() {
            assert_eq!(
                rig.call(delete.clone()).await.code,
                own_response::TOPIC_NOT_EMPTY,
                "the topic is still not empty"
            );
            let topic = DeleteTopicRequestHeader { topic: "t".into(), only_if_empty: None };
            rig.ok(Command::request(request::DELETE_TOPIC_IN_BROKER).with_header(&topic)).await;
        }
    }
    assert_eq!(kept + went, ROUNDS * 3);
    assert_eq!(rig.call(delete).await.code, response::SUCCESS, "a missing topic counts as empty");
}

/// A client whose first poll was empty is the holder of its later leases, even after a restart.
#[tokio::test]
async fn a_holder_is_remembered_from_its_first_empty_poll_on() {
    let rig = Rig::new();
    rig.topic("t", 1).await;
    rig.group("g").await;
    assert!(rig.pop("g", "t", 1, 60_000).await.is_empty());
    assert!(rig.pop("g", "t", 1, 60_000).await.is_empty());
    rig.send("t", "m").await;
    assert_eq!(rig.pop("g", "t", 1, 60_000).await.len(), 1);
    let rig = rig.reopen();
    let leases = rig
        .broker
        .core()
        .inspect
        .leases(&LeaseQuery { group: Some("g".into()), ..LeaseQuery::default() }, 10)
        .unwrap();
    assert_eq!(leases.iter().map(|lease| lease.holder.as_str()).collect::<Vec<_>>(), ["client-1"]);
}

/// Short-lived names must not accumulate in memory.
#[tokio::test]
async fn deleted_topics_and_groups_leave_no_metrics() {
    let rig = Rig::new();
    let page = || {
        let mut text = String::new();
        let registry = rig.broker.metrics().registry();
        prometheus_client::encoding::text::encode(&mut text, &registry.lock()).unwrap();
        text
    };
    for (topic, group) in [("first-topic", "kept-group"), ("kept-topic", "second-group")] {
        rig.topic(topic, 1).await;
        rig.group(group).await;
        rig.send(topic, "m").await;
        assert_eq!(rig.pop(group, topic, 1, 60_000).await.len(), 1);
        assert!(page().contains(topic) && page().contains(group));
    }
    let mut command = Command::request(request::DELETE_TOPIC_IN_BROKER);
    command.ext.set("topic", "first-topic");
    rig.ok(command).await;
    let mut command = Command::request(request::DELETE_SUBSCRIPTIONGROUP);
    command.ext.set("groupName", "second-group");
    rig.ok(command).await;
    let page = page();
    assert!(!page.contains("first-topic") && !page.contains("second-group"), "{page}");
    assert!(page.contains("kept-topic"));
}

/// A new group of the same name would receive the acknowledged messages again.
#[tokio::test]
async fn a_waiting_request_does_not_create_its_deleted_group_again() {
    for code in [request::POP_MESSAGE, request::NOTIFICATION] {
        let rig = Rig::with(|config| config.auto_create_subscription_group = true);
        rig.topic("t", 1).await;
        rig.send("t", "m").await;
        assert_eq!(rig.drain_ids("g", "t").await, ["m"]);
        let mut wait = Command::request(code);
        let fields = [
            ("consumerGroup", "g"),
            ("topic", "t"),
            ("queueId", "-1"),
            ("maxMsgNums", "1"),
            ("invisibleTime", "60000"),
            ("pollTime", "30000"),
            ("bornTime", "0"),
            ("initMode", "0"),
        ];
        for (key, value) in fields {
            wait.ext.set(key, value);
        }
        let delete = async {
            rig.until_waiting("g", "t", 1).await;
            let mut command = Command::request(request::DELETE_SUBSCRIPTIONGROUP);
            command.ext.set("groupName", "g");
            rig.ok(command).await;
        };
        let (answer, ()) = tokio::join!(rig.call(wait), delete);
        assert!(answer.body.is_empty(), "{answer:?}");
        assert!(rig.broker.core().receive.polling("g", "t").is_err(), "the group exists again");
    }
}
