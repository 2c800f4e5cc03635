//! Requests other than pop and ack: batches, routes, topics, groups, clients, offsets, bad input.

mod lease_listing;
mod scrape;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use crate::support::{Got, Rig};
use waybill_ops::clock::Clock;
use waybill_protocol::message::encode_batch;
use waybill_protocol::message::{BatchItem, properties, sys_flag};
use waybill_protocol::remoting::codes::{own, request, response};
use waybill_protocol::remoting::{
    BatchAck, BatchAckBody, BatchChangeInvisibleBody, BatchChangeInvisibleEntry,
    BatchChangeInvisibleTimeRequestHeader, BitSet, ChangeInvisibleTimeRequestHeader, Command,
    ConsumerData, ConsumerList, ConsumerSendMsgBackRequestHeader, EndTransactionRequestHeader,
    GetConsumerListByGroupRequestHeader, GetRouteInfoRequestHeader,
    GetSubscriptionGroupConfigRequestHeader, GetTopicConfigRequestHeader, Header, HeartbeatData,
    JsonBody, NotificationRequestHeader, NotificationResponseHeader, OffsetResponseHeader,
    PopMessageRequestHeader, QueryConsumerOffsetRequestHeader, QueueRequestHeader,
    SendMessageRequestHeader, SendMessageResponseHeader, SubscriptionGroupConfig, TopicConfig,
    TopicRouteData, UpdateConsumerOffsetRequestHeader,
};

/// Remoting clients keep the receipt handle in a property, and some resend the message with it.
#[tokio::test]
async fn a_resent_message_loses_its_receipt_handle() {
    let rig = Rig::new();
    rig.topic("t", 1).await;
    rig.group("g").await;
    for half in [false, true] {
        let plain = Rig::send_command("t", "m", None, "m");
        let mut header = SendMessageRequestHeader::decode_v2(&plain.ext).unwrap();
        let raw = header.properties.as_mut().unwrap();
        properties::set(raw, properties::POP_CK, "0 1700000000000 60000 0 0 broker-a 0 7");
        properties::set(raw, "colour", "blue");
        header.sys_flag = if half { sys_flag::TRANSACTION_PREPARED } else { 0 };
        let send =
            Command::request(request::SEND_MESSAGE_V2).with_header(&header).with_body(plain.body);
        let sent: SendMessageResponseHeader = rig.ok(send).await.header().unwrap();
        if half {
            let end = EndTransactionRequestHeader {
                producer_group: header.producer_group,
                tran_state_table_offset: sent.queue_offset,
                commit_log_offset: sent.queue_offset,
                commit_or_rollback: sys_flag::TRANSACTION_COMMIT,
                msg_id: "m".into(),
                ..Default::default()
            };
            rig.ok(Command::request(request::END_TRANSACTION).with_header(&end)).await;
        }
        let got = rig.pop("g", "t", 1, 60_000).await.remove(0);
        assert_eq!(
            properties::get(&got.message.properties, properties::POP_CK),
            None,
            "half: {half}"
        );
        assert_eq!(properties::get(&got.message.properties, "colour"), Some("blue"));
    }
}

#[tokio::test]
async fn a_batch_of_messages_is_contiguous_in_one_queue() {
    let rig = Rig::new();
    rig.topic("t", 4).await;
    rig.group("g").await;
    let items: Vec<BatchItem> = (0..3)
        .map(|n| BatchItem {
            flag: 0,
            body: bytes::Bytes::from(format!("body {n}")),
            properties: properties::encode([(properties::UNIQ_KEY, format!("id{n}"))]).unwrap(),
        })
        .collect();
    let template = Rig::send_command("t", "x", None, "x");
    let header = SendMessageRequestHeader::decode_v2(&template.ext).unwrap();
    let body = encode_batch(&items).unwrap();
    let command =
        Command::request(request::SEND_BATCH_MESSAGE).with_header(&header).with_body(body);
    let answer: SendMessageResponseHeader = rig.ok(command).await.header().unwrap();
    assert_eq!(answer.msg_id.split(',').count(), 3);
    assert_eq!(answer.batch_uniq_id.as_deref(), Some("id0,id1,id2"));
    let got = rig.pop("g", "t", 32, 10_000).await;
    let offsets: Vec<i64> = got.iter().map(|got| got.handle.offset).collect();
    assert_eq!(offsets, [0, 1, 2]);
    assert!(got.iter().all(|got| got.handle.queue_id == answer.queue_id));
}

#[tokio::test]
async fn oversized_and_empty_messages_are_rejected_and_not_stored() {
    let rig = Rig::new();
    rig.topic("t", 1).await;
    rig.group("g").await;
    let large = "x".repeat((4 << 20) + 1);
    for body in [large.as_str(), ""] {
        assert_eq!(
            rig.call(Rig::send_command("t", "m", None, body)).await.code,
            response::MESSAGE_ILLEGAL
        );
    }
    let mut command = Rig::send_command("t", "m", None, "x");
    command.ext.set("i", format!("K\u{1}{}\u{2}", "v".repeat(32_800)));
    assert_eq!(rig.call(command).await.code, response::MESSAGE_ILLEGAL);
    assert_eq!(
        rig.call(Rig::send_command("absent", "m", None, "x")).await.code,
        response::TOPIC_NOT_EXIST
    );
    assert!(rig.drain_ids("g", "t").await.is_empty());
}

#[tokio::test]
async fn the_largest_messages_come_a_few_at_a_time() {
    let rig = Rig::new();
    rig.topic("t", 1).await;
    rig.group("g").await;
    let body = "x".repeat(4 << 20);
    for n in 0..5 {
        rig.ok(Rig::send_command("t", &format!("m{n}"), None, &body)).await;
    }
    let first = rig.pop("g", "t", 32, 60_000).await;
    assert_eq!(first.len(), 2, "an answer stays below the size of a frame");
    assert_eq!(rig.drain_ids("g", "t").await.len(), 3);
}

#[tokio::test]
async fn forwarding_twice_makes_one_dead_letter() {
    let (rig, got) = Rig::with_messages(1).await;
    rig.group("undertaker").await;
    let header = ConsumerSendMsgBackRequestHeader {
        offset: got[0].message.physical_offset,
        group: "g".into(),
        delay_level: -1,
        origin_topic: Some("t".into()),
        extra_info: Some(got[0].handle.to_string()),
        ..Default::default()
    };
    for _ in 0..2 {
        rig.ok(Command::request(request::CONSUMER_SEND_MSG_BACK).with_header(&header)).await;
    }
    rig.clock.advance(60_000);
    assert!(rig.drain_ids("g", "t").await.is_empty(), "its lease ended with the copy");
    assert_eq!(rig.drain_ids("undertaker", "%DLQ%g").await, ["m000"]);
}

#[tokio::test]
async fn a_broker_answers_the_route_of_its_topics_and_of_its_own_name() {
    let rig = Rig::new();
    rig.topic("t", 3).await;
    for (name, queues) in [("t", 3), ("broker-a", 1), ("DefaultCluster", 1)] {
        let header = GetRouteInfoRequestHeader { topic: name.into(), ..Default::default() };
        let answer =
            rig.ok(Command::request(request::GET_ROUTEINFO_BY_TOPIC).with_header(&header)).await;
        let route: TopicRouteData = answer.json().unwrap();
        assert_eq!((route.queue_datas[0].read_queue_nums, route.queue_datas[0].perm), (queues, 6));
        assert_eq!(
            route.broker_datas[0].broker_addrs,
            BTreeMap::from([(0, "127.0.0.1:10911".to_owned())])
        );
    }
    let header = GetRouteInfoRequestHeader { topic: "absent".into(), ..Default::default() };
    let answer =
        rig.call(Command::request(request::GET_ROUTEINFO_BY_TOPIC).with_header(&header)).await;
    assert_eq!(answer.code, response::TOPIC_NOT_EXIST);
}

#[tokio::test]
async fn topics_and_groups_are_created_on_first_use_only_if_enabled() {
    let rig = Rig::new();
    let route = |name: &str| {
        let header = GetRouteInfoRequestHeader { topic: name.into(), ..Default::default() };
        Command::request(request::GET_ROUTEINFO_BY_TOPIC).with_header(&header)
    };
    rig.topic("there", 1).await;
    let absent = rig.pop_raw(rig.pop_command("new-group", "there", 1, 10_000)).await;
    assert_eq!(absent.code, response::SUBSCRIPTION_GROUP_NOT_EXIST);
    let on_broker = format!(" on broker {}", rig.broker.config().broker_name);
    assert!(absent.remark.unwrap().ends_with(&on_broker));
    let rig = Rig::with(|config| {
        config.auto_create_topic_enable = true;
        config.auto_create_subscription_group = true;
        config.auto_create_topic_message_type = "MIXED".into();
    });
    rig.ok(route("fresh")).await;
    let header = GetTopicConfigRequestHeader { topic: "fresh".into(), ..Default::default() };
    let described = || Command::request(request::GET_TOPIC_CONFIG).with_header(&header);
    assert_eq!(
        rig.call(described()).await.code,
        response::TOPIC_NOT_EXIST,
        "a route query may have a misspelled name"
    );
    let of_proxies = GetTopicConfigRequestHeader { lo: Some(true), ..header.clone() };
    let to_be: TopicConfig = rig
        .ok(Command::request(request::GET_TOPIC_CONFIG).with_header(&of_proxies))
        .await
        .json()
        .unwrap();
    assert_eq!(to_be.attributes.get("message.type").map(String::as_str), Some("MIXED"));
    let nothing_yet = rig.pop_raw(rig.pop_command("new-group", "fresh", 1, 10_000)).await;
    assert_eq!(nothing_yet.code, response::POLLING_TIMEOUT, "a consumer sees an empty topic");
    assert_eq!(
        rig.call(described()).await.code,
        response::TOPIC_NOT_EXIST,
        "nor does a receive create it"
    );
    rig.ok(Rig::send_command("fresh", "m", None, "x")).await;
    assert_eq!(rig.drain_ids("new-group", "fresh").await, ["m"]);
    let config: TopicConfig = rig.ok(described()).await.json().unwrap();
    assert_eq!(config.attributes.get("message.type").map(String::as_str), Some("MIXED"));
    assert_eq!(rig.call(route("not a name")).await.code, response::TOPIC_NOT_EXIST);
    assert_eq!(
        rig.call(route("%DLQ%g")).await.code,
        response::TOPIC_NOT_EXIST,
        "only the broker creates such topics"
    );
}

#[tokio::test]
async fn group_settings_are_kept_over_a_restart() {
    let rig = Rig::new();
    let config = SubscriptionGroupConfig {
        group_name: "g".into(),
        retry_max_times: 3,
        consume_timeout_minute: 7,
        consume_message_orderly: true,
        attributes: [("waybill.slots".to_owned(), "4".to_owned())].into(),
        ..Default::default()
    };
    rig.group_with(config.clone()).await;
    let rig = rig.reopen();
    let header = GetSubscriptionGroupConfigRequestHeader { group: "g".into() };
    let command = Command::request(request::GET_SUBSCRIPTIONGROUP_CONFIG).with_header(&header);
    let kept: SubscriptionGroupConfig = rig.ok(command).await.json().unwrap();
    assert_eq!(kept, config);
    let bad = SubscriptionGroupConfig { group_name: "no spaces here".into(), ..Default::default() };
    let answer = rig
        .call(
            Command::request(request::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP).with_body(bad.to_json()),
        )
        .await;
    assert_eq!(answer.code, response::INVALID_PARAMETER);
}

#[tokio::test]
async fn clients_are_known_from_their_heartbeat_until_they_unregister() {
    let rig = Rig::new();
    let consumers = |group: &str| {
        let header = GetConsumerListByGroupRequestHeader { consumer_group: group.into() };
        Command::request(request::GET_CONSUMER_LIST_BY_GROUP).with_header(&header)
    };
    let data = HeartbeatData {
        client_id: "c1".into(),
        consumer_data_set: vec![ConsumerData { group_name: "g".into(), ..Default::default() }],
        ..Default::default()
    };
    rig.ok(Command::request(request::HEART_BEAT).with_json(&data)).await;
    let list: ConsumerList = rig.ok(consumers("g")).await.json().unwrap();
    assert_eq!(list.consumer_id_list, ["c1"]);
    let mut leave = Command::request(request::UNREGISTER_CLIENT);
    leave.ext.set("clientID", "c1");
    leave.ext.set("consumerGroup", "g");
    rig.ok(leave).await;
    assert_eq!(rig.call(consumers("g")).await.code, response::SYSTEM_ERROR);
}

fn query_offset() -> Command {
    let header = QueryConsumerOffsetRequestHeader {
        consumer_group: "g".into(),
        topic: "t".into(),
        queue_id: 0,
        ..Default::default()
    };
    Command::request(request::QUERY_CONSUMER_OFFSET).with_header(&header)
}

#[tokio::test]
async fn offsets_follow_acks_and_pull_consumer_commits() {
    let (rig, got) = Rig::with_messages(4).await;
    let offset = |answer: Command| OffsetResponseHeader::decode(&answer.ext).unwrap().offset;
    assert_eq!(offset(rig.ok(query_offset()).await), 0);
    let in_order = |n: i64| got.iter().find(|got| got.handle.offset == n).unwrap();
    rig.ack("g", "t", &in_order(1).handle).await;
    assert_eq!(offset(rig.ok(query_offset()).await), 0, "an earlier one is still open");
    rig.ack("g", "t", &in_order(0).handle).await;
    assert_eq!(offset(rig.ok(query_offset()).await), 2);
    let max = Command::request(request::GET_MAX_OFFSET)
        .with_header(&QueueRequestHeader { topic: "t".into(), queue_id: 0 });
    assert_eq!(offset(rig.ok(max).await), 4);
    let header = UpdateConsumerOffsetRequestHeader {
        consumer_group: "g".into(),
        topic: "t".into(),
        queue_id: 0,
        commit_offset: 3,
    };
    rig.ok(Command::request(request::UPDATE_CONSUMER_OFFSET).with_header(&header)).await;
    let rig = rig.reopen();
    assert_eq!(offset(rig.ok(query_offset()).await), 3);
}

#[tokio::test]
async fn unknown_codes_missing_fields_and_absurd_numbers_get_an_answer() {
    let rig = Rig::new();
    rig.topic("t", 1).await;
    rig.group("g").await;
    let mut unknown = Command::request(123_456);
    unknown.opaque = 77;
    let answer = rig.call(unknown).await;
    assert_eq!((answer.code, answer.opaque), (response::REQUEST_CODE_NOT_SUPPORTED, 77));
    let answer = rig.call(Command::request(request::POP_MESSAGE)).await;
    assert_eq!(answer.code, response::INVALID_PARAMETER);
    assert!(answer.remark.unwrap().contains("consumerGroup"), "the missing field is named");
    let good = rig.pop_command("g", "t", 1, 10_000);
    for bad in [
        PopMessageRequestHeader { max_msg_nums: 33, ..good.clone() },
        PopMessageRequestHeader { max_msg_nums: -1, ..good.clone() },
        PopMessageRequestHeader { queue_id: 1, ..good.clone() },
        PopMessageRequestHeader { invisible_time: 0, ..good.clone() },
        PopMessageRequestHeader { invisible_time: i64::MAX, ..good.clone() },
    ] {
        assert_eq!(rig.pop_raw(bad.clone()).await.code, response::INVALID_PARAMETER, "{bad:?}");
    }
    for absurd in ["abc", "2147483648", ""] {
        let mut command = Command::request(request::POP_MESSAGE).with_header(&good);
        command.ext.set("queueId", absurd);
        command.opaque = 78;
        let answer = rig.call(command).await;
        assert_eq!(
            (answer.code, answer.opaque),
            (response::INVALID_PARAMETER, 78),
            "queueId {absurd:?}"
        );
        assert!(answer.remark.unwrap().contains("queueId"));
    }
    let late = PopMessageRequestHeader {
        born_time: crate::support::START_MS - 10_000,
        poll_time: 1_000,
        ..good.clone()
    };
    assert_eq!(rig.pop_raw(late).await.code, response::POLLING_TIMEOUT);
    let bad_filter =
        PopMessageRequestHeader { exp_type: Some("TAG".into()), exp: Some("||".into()), ..good };
    assert_eq!(rig.pop_raw(bad_filter).await.code, response::SUBSCRIPTION_PARSE_FAILED);
}

#[tokio::test]
async fn pop_codes_cut_to_sixteen_bits_are_understood() {
    let rig = Rig::new();
    rig.topic("t", 1).await;
    rig.group("g").await;
    rig.send("t", "m").await;
    let command = Command::request(3442).with_header(&rig.pop_command("g", "t", 1, 10_000));
    assert_eq!(rig.got(&rig.call(command).await)[0].id(), "m");
}

#[tokio::test]
async fn a_notification_reports_messages_without_leasing_them() {
    let rig = Rig::new();
    rig.topic("t", 1).await;
    rig.group("g").await;
    let notification = |topic: &str| {
        let header = NotificationRequestHeader {
            consumer_group: "g".into(),
            topic: topic.into(),
            queue_id: -1,
            poll_time: 0,
            ..Default::default()
        };
        Command::request(request::NOTIFICATION).with_header(&header)
    };
    let has = |answer: Command| answer.header::<NotificationResponseHeader>().unwrap().has_msg;
    assert!(!has(rig.ok(notification("t")).await));
    rig.send("t", "m").await;
    assert!(has(rig.ok(notification("t")).await));
    assert_eq!(rig.pop("g", "t", 1, 60_000).await.len(), 1, "the notification leased nothing");
    assert!(!has(rig.ok(notification("t")).await), "a leased message is not reported");
    assert_eq!(rig.call(notification("absent")).await.code, response::TOPIC_NOT_EXIST);
}

/// The page that Prometheus reads.
pub(crate) fn metrics(rig: &Rig) -> String {
    let registry = rig.broker.metrics().registry();
    let mut text = String::new();
    prometheus_client::encoding::text::encode(&mut text, &registry.lock()).unwrap();
    text
}

/// If the volume disappears, a fresh store would hide the loss of all messages.
#[tokio::test]
async fn a_missing_store_is_not_replaced_by_an_empty_one() {
    let rig = Rig::new();
    rig.topic("t", 1).await;
    rig.send("t", "m").await;
    let house = tokio::spawn(Arc::clone(&rig.broker).run_housekeeping());
    let elsewhere = rig.dir.path().with_extension("elsewhere");
    std::fs::rename(rig.dir.path(), &elsewhere).unwrap();
    let failed = async {
        while rig.broker.ready().is_ok() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(20), failed)
        .await
        .expect("the missing store is noticed");
    // Wait longer than the retry interval.
    tokio::time::sleep(Duration::from_millis(2_500)).await;
    assert!(rig.broker.ready().is_err());
    assert_ne!(rig.call(Rig::send_command("t", "n", None, "n")).await.code, response::SUCCESS);
    std::fs::rename(&elsewhere, rig.dir.path()).unwrap();
    let back = async {
        while rig.broker.ready().is_err() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(20), back).await.expect("the store is back");
    rig.group("g").await;
    assert_eq!(rig.pop("g", "t", 32, 10_000).await.len(), 1, "and nothing is lost");
    house.abort();
}
