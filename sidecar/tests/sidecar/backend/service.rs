//! Broker requests other than pops, and the handling of their responses.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures::FutureExt;
use parking_lot::Mutex;
use waybill_protocol::{
    message::decode_batch,
    remoting::{
        ChangeInvisibleTimeResponseHeader, Command, ConfirmedDeliveries, JsonBody, Language,
        SubscriptionGroupConfig, TopicConfig, VouchAnswer, VouchBody,
        codes::{own, request, response},
    },
};
use waybill_sidecar::backend::{
    Announcer, BackendError, LocalTransport, OutgoingMessage, SendRequest, SendStatus,
    TransportError, Voucher,
};
use waybill_sidecar::clients::{LivenessAnswer, LivenessReport, Vouch};
use waybill_sidecar::receipts::{Cause, Changer, LeaseChange};

use crate::backend::scripted::{Scripted, handle, ok, refuse, route, service, two_brokers};

pub(crate) fn send_request(messages: usize) -> SendRequest {
    let message = |n: usize| OutgoingMessage {
        body: format!("body {n}").into(),
        properties: format!("UNIQ_KEY\u{1}id-{n}\u{2}TAGS\u{1}tag\u{2}"),
    };
    SendRequest {
        topic: "T".into(),
        messages: (0..messages).map(message).collect(),
        sys_flag: 0x1,
        born_timestamp: 77,
        message_group: None,
        sender: None,
        timeout: Duration::from_secs(2),
    }
}

/// Returns the response to a send of this many messages.
pub(crate) fn sent(messages: usize) -> Command {
    let ids: Vec<String> = (0..messages).map(|n| format!("ID{n}")).collect();
    let mut answer = ok();
    for (name, value) in [
        ("msgId", ids.join(",").as_str()),
        ("queueId", "2"),
        ("queueOffset", "41"),
        ("transactionId", "id-0"),
        ("recallHandle", "recall"),
    ] {
        answer.ext.set(name, value);
    }
    answer
}

#[tokio::test]
async fn one_message_is_sent_as_it_is() {
    let transport = two_brokers(|_, _| Ok(sent(1)));
    let result =
        service(transport.clone(), |_| {}).service.send(send_request(1)).await.expect("stored");
    assert_eq!((result.status, result.queue_id, result.queue_offset), (SendStatus::Ok, 2, 41));
    assert_eq!(result.offset_msg_ids, ["ID0"]);
    assert_eq!(
        (result.transaction_id.as_deref(), result.recall_handle.as_deref()),
        (Some("id-0"), Some("recall"))
    );
    let (_, command) = transport.asked(request::SEND_MESSAGE_V2).remove(0);
    assert_eq!(command.body, "body 0");
    for (name, value) in [
        ("a", "T"),
        ("b", "T"),
        ("c", "TBW102"),
        ("d", "1024"),
        ("f", "1"),
        ("g", "77"),
        ("h", "0"),
        ("i", "UNIQ_KEY\u{1}id-0\u{2}TAGS\u{1}tag\u{2}"),
        ("m", "false"),
    ] {
        assert_eq!(command.ext.get(name), Some(value), "{name}");
    }
}

#[tokio::test]
async fn many_messages_are_one_batch_in_one_queue() {
    let transport = two_brokers(|_, _| Ok(sent(3)));
    let result =
        service(transport.clone(), |_| {}).service.send(send_request(3)).await.expect("stored");
    assert_eq!(result.offset_msg_ids, ["ID0", "ID1", "ID2"]);
    let (_, command) = transport.asked(request::SEND_BATCH_MESSAGE).remove(0);
    assert_eq!(command.ext.get("m"), Some("true"));
    let items = decode_batch(command.body).expect("a batch");
    assert_eq!(items.len(), 3);
    assert_eq!(
        (items[2].body.as_ref(), items[2].properties.as_str()),
        (&b"body 2"[..], "UNIQ_KEY\u{1}id-2\u{2}TAGS\u{1}tag\u{2}")
    );
}

#[tokio::test]
async fn sends_rotate_but_a_message_group_keeps_its_queue() {
    let transport = two_brokers(|_, _| Ok(sent(1)));
    let setup = service(transport.clone(), |_| {});
    for _ in 0..16 {
        setup.service.send(send_request(1)).await.expect("stored");
    }
    let mut used: BTreeMap<(String, String), usize> = BTreeMap::new();
    for (address, command) in transport.asked(request::SEND_MESSAGE_V2) {
        *used.entry((address, command.ext.get("e").expect("a queue").to_owned())).or_default() += 1;
    }
    assert_eq!(used.len(), 8);
    assert!(used.values().all(|count| *count == 2), "{used:?}");

    for _ in 0..16 {
        let request = SendRequest { message_group: Some("order-4711".into()), ..send_request(1) };
        setup.service.send(request).await.expect("stored");
    }
    let grouped = &transport.asked(request::SEND_MESSAGE_V2)[16..];
    let first = (&grouped[0].0, grouped[0].1.ext.get("e"));
    assert!(grouped.iter().all(|(address, command)| (address, command.ext.get("e")) == first));
}

#[tokio::test]
async fn stored_messages_have_a_status_and_refusals_an_error() {
    for (code, status) in [
        (response::FLUSH_DISK_TIMEOUT, SendStatus::FlushDiskTimeout),
        (response::FLUSH_SLAVE_TIMEOUT, SendStatus::FlushSlaveTimeout),
        (response::SLAVE_NOT_AVAILABLE, SendStatus::SlaveNotAvailable),
    ] {
        let transport = two_brokers(move |_, _| Ok(Command { code, ..sent(1) }));
        let result = service(transport, |_| {}).service.send(send_request(1)).await;
        assert_eq!(result.map(|result| result.status), Ok(status));
    }
    for (code, error) in [
        (response::MESSAGE_ILLEGAL, BackendError::Illegal("why".into())),
        (response::TOPIC_NOT_EXIST, BackendError::TopicNotFound("T".into())),
        (response::NO_PERMISSION, BackendError::NoPermission("why".into())),
        (response::SYSTEM_BUSY, BackendError::Busy("why".into())),
    ] {
        let transport = two_brokers(move |_, _| refuse(code, "why"));
        assert_eq!(
            service(transport, |_| {}).service.send(send_request(1)).await.err(),
            Some(error)
        );
    }
    let transport = two_brokers(|_, _| Ok(ok()));
    let unreadable = service(transport.clone(), |_| {}).service.send(send_request(1)).await;
    assert!(
        matches!(unreadable, Err(BackendError::Other { .. })),
        "success without its fields: {unreadable:?}"
    );
    let nothing = service(transport, |_| {}).service.send(send_request(0)).await;
    assert!(matches!(nothing, Err(BackendError::Illegal(_))));
}

#[tokio::test]
async fn settings_are_fetched_once_and_cached() {
    let transport = two_brokers(|_, command| {
        match (command.code, command.ext.get("topic"), command.ext.get("group")) {
            (request::GET_TOPIC_CONFIG, Some("T"), _) => {
                let attributes = [("message.type".to_owned(), "FIFO".to_owned())].into();
                Ok(ok().with_body(
                    TopicConfig { topic_name: "T".into(), attributes, ..Default::default() }
                        .to_json(),
                ))
            }
            (request::GET_SUBSCRIPTIONGROUP_CONFIG, _, Some("G")) => {
                let config = SubscriptionGroupConfig {
                    group_name: "G".into(),
                    consume_message_orderly: true,
                    ..Default::default()
                };
                Ok(ok().with_body(config.to_json()))
            }
            (request::GET_SUBSCRIPTIONGROUP_CONFIG, ..) => {
                refuse(response::SUBSCRIPTION_GROUP_NOT_EXIST, "no")
            }
            _ => refuse(response::TOPIC_NOT_EXIST, "no"),
        }
    });
    let setup = service(transport.clone(), |_| {});
    for _ in 0..3 {
        let topic = setup.service.topic_config("T").await.expect("settings");
        assert_eq!(topic.attributes.get("message.type").map(String::as_str), Some("FIFO"));
        assert!(
            setup
                .service
                .group_config("G", Some("T"))
                .await
                .expect("settings")
                .consume_message_orderly
        );
    }
    assert_eq!(transport.count(request::GET_TOPIC_CONFIG), 1);
    assert_eq!(transport.count(request::GET_SUBSCRIPTIONGROUP_CONFIG), 1);
    assert_eq!(
        setup.service.topic_config("U").await.err(),
        Some(BackendError::TopicNotFound("U".into()))
    );
    let missing = setup.service.group_config("H", Some("T")).await.err();
    assert_eq!(missing, Some(BackendError::GroupNotFound("H".into())));
    assert_eq!(
        transport.count(request::GET_SUBSCRIPTIONGROUP_CONFIG),
        3,
        "one broker after the other"
    );
    // Without a topic the brokers of the cluster are asked.
    let setup = service(transport.clone(), |_| {});
    assert!(setup.service.group_config("G", None).await.is_ok());
    assert_eq!(transport.count(request::GET_BROKER_CLUSTER_INFO), 1);
}

#[tokio::test]
async fn a_group_is_found_though_a_broker_is_down() {
    let transport = two_brokers(|address, _| match address {
        "a:10911" => Err(TransportError::Unreachable("down".into())),
        _ => Ok(ok().with_body(SubscriptionGroupConfig::default().to_json())),
    });
    assert!(service(transport, |_| {}).service.group_config("G", Some("T")).await.is_ok());
    let transport = two_brokers(|address, _| match address {
        "a:10911" => Err(TransportError::Unreachable("down".into())),
        _ => refuse(response::SUBSCRIPTION_GROUP_NOT_EXIST, "no"),
    });
    let result = service(transport, |_| {}).service.group_config("G", Some("T")).await;
    assert!(
        matches!(result, Err(BackendError::Unavailable(_))),
        "the other one may know it: {result:?}"
    );
}

#[tokio::test]
async fn a_broker_gets_liveness_reports_unless_it_does_not_watch_clients() {
    let transport = two_brokers(|address, command| match (address, command.code) {
        ("a:10911", own::VOUCH_FOR_CLIENTS) => {
            Ok(Command::response(response::REQUEST_CODE_NOT_SUPPORTED, "what?"))
        }
        (_, own::VOUCH_FOR_CLIENTS) => Ok(ok().with_json(&VouchAnswer {
            elsewhere: vec!["moved".into()],
            client_gone_after: if address == "b:10911" { 6_000 } else { 30_000 },
        })),
        _ => Ok(ok()),
    });
    let setup = service(transport.clone(), |_| {});
    setup.service.route("T").await.expect("a route");
    let voucher = Voucher::new(setup.service.clone());
    let text = LivenessReport {
        alive: vec!["here".into()],
        gone: vec!["moved".into(), "dead".into()],
        ..LivenessReport::default()
    };
    assert_eq!(voucher.brokers().await, ["a", "b"]);
    let heard = voucher.vouch("b", text.clone()).await;
    assert_eq!(heard.elsewhere, ["moved".to_owned()].into());
    let unwatched = voucher.vouch("a", text.clone()).await;
    assert_eq!(unwatched, LivenessAnswer::default(), "that is an answer, not a failure");
    assert_eq!(heard.gone_after_ms, Some(6_000));
    let asked = transport.asked(own::VOUCH_FOR_CLIENTS);
    assert_eq!(asked.len(), 4, "two lists to each of two brokers");
    let bodies: Vec<VouchBody> =
        asked.iter().map(|(_, asked)| VouchBody::from_json(&asked.body).expect("a body")).collect();
    assert!(
        bodies
            .iter()
            .all(|body| !body.sidecar_id.is_empty() && body.sidecar_id == bodies[0].sidecar_id)
    );
    assert!(
        bodies.iter().any(|body| body.alive == text.alive)
            && bodies.iter().any(|body| body.gone == text.gone)
    );
    for broker in ["a", "b"] {
        voucher.vouch(broker, text.clone()).await;
    }
    let asked = transport.asked(own::VOUCH_FOR_CLIENTS);
    assert!(
        asked.len() == 6 && asked[4..].iter().all(|(address, _)| address == "b:10911"),
        "a does not know of it"
    );
}

#[tokio::test(start_paused = true)]
async fn a_departure_is_reported_only_when_other_sidecars_have_had_time_to_reconnect() {
    let began = tokio::time::Instant::now();
    let transport = two_brokers(move |address, _| match address {
        "a:10911" if began.elapsed().as_secs() < 8 => Err(TransportError::Connection("cut".into())),
        _ => Ok(ok().with_json(&VouchAnswer::default())),
    });
    let voucher = Voucher::new(service(transport.clone(), |_| {}).service);
    let report = LivenessReport { gone: vec!["c".into()], ..LivenessReport::default() };
    for second in 0..13 {
        voucher.brokers().await;
        let failed = voucher.vouch("a", report.clone()).await.failed;
        assert_eq!(failed, second < 12, "after {second} s");
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    let mut asked = transport.asked(own::VOUCH_FOR_CLIENTS);
    asked.retain(|(to, it)| {
        to == "a:10911" && it.json::<VouchBody>().expect("a body").gone == ["c"]
    });
    assert_eq!(asked.len(), 2, "the first report and the last");
}

/// Apache's broker closes the whole connection when a producer's registration expires.
#[tokio::test]
async fn a_topic_without_producers_is_unregistered_once() {
    let transport = two_brokers(|_, _| Ok(ok()));
    let setup = service(transport.clone(), |config| config.enable_topic_message_type_check = false);
    let mut announcer = Announcer::new(setup.service);
    announcer.announce(["T".to_owned()].into()).await;
    assert_eq!(transport.count(request::UNREGISTER_CLIENT), 0);
    for _ in 0..2 {
        announcer.announce([].into()).await;
    }
    let asked = transport.asked(request::UNREGISTER_CLIENT);
    let asked: Vec<_> = asked.iter().map(|(to, it)| (&**to, it.ext.get("producerGroup"))).collect();
    assert_eq!(asked, [("a:10911", Some("T")), ("b:10911", Some("T"))]);
}

#[tokio::test(start_paused = true)]
async fn apaches_broker_gets_no_confirmations_and_more_time_for_a_renewal() {
    let transport = Scripted::waiting(|_, command| {
        let is_change = command.code == request::CHANGE_MESSAGE_INVISIBLETIME;
        async move {
            let mut answer = route(&["a"], 1)?;
            if is_change {
                tokio::time::sleep(Duration::from_secs(3)).await;
                let header = ChangeInvisibleTimeResponseHeader {
                    pop_time: 999_000,
                    invisible_time: 60_000,
                    revive_qid: 0,
                };
                answer = ok().with_header(&header);
            }
            Ok(Command { language: Language::Java, ..answer })
        }
        .boxed()
    });
    let service = service(transport.clone(), |_| {}).service;
    service.topic_config("T").await.expect("a response that shows the language");
    for (cause, in_time) in [(Cause::Extension { suspend: false }, false), (Cause::Renewal, true)] {
        let change = LeaseChange { handle: handle("a", 1), invisible_ms: 60_000, cause };
        let results =
            Changer::change_invisible(&service, &"G".into(), &"T".into(), vec![change]).await;
        assert_eq!(results[0].is_ok(), in_time, "{results:?}");
    }
    let body = ConfirmedDeliveries { deliveries: vec![(0, 1, 999_000)], ..Default::default() };
    Voucher::new(service).confirm(vec![("a".into(), body)]).await;
    assert_eq!(transport.count(own::CONFIRM_DELIVERIES), 0);
}

/// An unresponsive broker must not delay liveness reports to another, which would then release
/// leases.
#[tokio::test(start_paused = true)]
async fn a_silent_route_source_does_not_block_liveness_reports() {
    let transport = Scripted::waiting(|_, command| match command.code {
        request::GET_BROKER_CLUSTER_INFO => std::future::pending().boxed(),
        request::GET_ROUTEINFO_BY_TOPIC => {
            std::future::ready(Ok(route(&["a"], 1).expect("a route"))).boxed()
        }
        _ => std::future::ready(Ok(ok().with_json(&VouchAnswer::default()))).boxed(),
    });
    let setup = service(transport.clone(), |_| {});
    setup.service.route("T").await.expect("a route");
    let began = tokio::time::Instant::now();
    let voucher = Voucher::new(setup.service.clone());
    for broker in voucher.brokers().await {
        let report = LivenessReport { alive: vec!["here".into()], ..LivenessReport::default() };
        voucher.vouch(&broker, report).await;
    }
    assert_eq!(transport.count(own::VOUCH_FOR_CLIENTS), 1);
    assert!(began.elapsed() < Duration::from_secs(1), "{:?}", began.elapsed());
}

#[tokio::test]
async fn an_in_process_broker_is_called_directly() {
    let seen: Arc<Mutex<Vec<i32>>> = Arc::default();
    let log = Arc::clone(&seen);
    let local = LocalTransport::new(move |command| {
        log.lock().push(command.opaque);
        let answer = match command.code {
            request::GET_ROUTEINFO_BY_TOPIC => route(&["a"], 1).expect("a route"),
            _ => sent(1),
        };
        std::future::ready(answer.reply_to(&command)).boxed()
    });
    let setup = service(Arc::new(local), |_| {});
    setup.service.send(send_request(1)).await.expect("stored");
    let seen = seen.lock().clone();
    assert_eq!(seen.len(), 2);
    assert_ne!(seen[0], seen[1], "each has its own number");
}
