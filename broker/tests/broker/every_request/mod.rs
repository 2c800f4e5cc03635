//! One case for every supported request, checking the response's content as well as its code.

mod admin;
mod backup;
mod joins;
mod output;
mod peers;
mod transactions;

use crate::support::{Got, Rig};
use serde_json::{Value, json};
use waybill_protocol::message::{BatchItem, StoredMessage, encode_batch, properties};
use waybill_protocol::remoting::codes::{own, request, response};
use waybill_protocol::remoting::{
    BatchAck, BatchAckBody, BatchChangeInvisibleBody, BatchChangeInvisibleEntry,
    BatchChangeInvisibleTimeRequestHeader, BitSet, ChangeInvisibleTimeRequestHeader,
    ChangeInvisibleTimeResponseHeader, Command, ConsumerData, ConsumerSendMsgBackRequestHeader,
    CreateTopicRequestHeader, HeartbeatData, MessageQueue, PopMessageResponseHeader, ProducerData,
    SendMessageRequestHeader, SendMessageResponseHeader, SubscriptionGroupConfig, Treatment,
    UNIQUE_KEY_QUERY, VouchBody, queue_table, requests,
};

/// Every request added to `dispatch` needs a case here.
#[tokio::test]
async fn every_request_has_a_real_handler() {
    let known: Vec<_> = request::ALL.iter().chain(own::ALL).collect();
    let empty = Rig::new();
    for (name, code) in known {
        let has_row = requests::CODES.contains(code) && !Treatment::of(*code).for_process;
        if empty.call(Command::request(*code)).await.code == response::REQUEST_CODE_NOT_SUPPORTED {
            assert!(!has_row, "{name} has a row in the table of requests but no handler");
            continue;
        }
        assert!(has_row, "{name} has a handler but no row in the table of requests");
        assert!(row(*code).await, "{name} is supported but has no case");
    }
}

/// Sends the request with this code and checks its response and effect. Returns false if the code
/// has no case.
///
/// Each case starts with topic "t", whose one queue has m000 to m002, leased to group "g" for a
/// minute.
async fn row(code: i32) -> bool {
    let (rig, got) = Rig::with_messages(3).await;
    let ask = Command::request(code);
    match code {
        request::SEND_MESSAGE | request::SEND_MESSAGE_V2 | request::SEND_BATCH_MESSAGE => {
            send(&rig, code).await
        }
        request::CONSUMER_SEND_MSG_BACK => send_back(&rig, &got[0]).await,
        request::END_TRANSACTION => transactions::case(&rig).await,
        request::RECALL_MESSAGE => recall(&rig).await,
        request::POP_MESSAGE => pop(&rig).await,
        request::NOTIFICATION => {
            let ask = with(
                ask,
                &[("consumerGroup", "g"), ("topic", "t"), ("queueId", "-1"), ("pollTime", "0")],
            );
            assert_eq!(
                rig.ok(ask.clone()).await.ext.get("hasMsg"),
                Some("false"),
                "all messages are leased"
            );
            rig.send("t", "fresh").await;
            assert_eq!(rig.ok(ask).await.ext.get("hasMsg"), Some("true"));
        }
        request::POLLING_INFO => {
            let ask = with(ask, &[("consumerGroup", "g"), ("topic", "t"), ("queueId", "-1")]);
            assert_eq!(rig.ok(ask.clone()).await.ext.get("pollingNum"), Some("0"));
            let ((), _) = tokio::join!(
                async {
                    rig.until_waiting("g", "t", 1).await;
                    assert_eq!(rig.ok(ask).await.ext.get("pollingNum"), Some("1"));
                    rig.send("t", "fresh").await;
                },
                rig.poll("g", "t", 1)
            );
        }
        request::ACK_MESSAGE => {
            assert_eq!(rig.ack("g", "t", &got[1].handle).await, response::SUCCESS);
            rig.clock.advance(60_000);
            assert_eq!(rig.drain_ids("g", "t").await, ["m000", "m002"]);
        }
        request::BATCH_ACK_MESSAGE => batch_ack(&rig, &got).await,
        request::CHANGE_MESSAGE_INVISIBLETIME => change(&rig, &got[0]).await,
        request::BATCH_CHANGE_MESSAGE_INVISIBLETIME => batch_change(&rig, &got).await,
        request::GET_ROUTEINFO_BY_TOPIC => {
            let route = body(&rig.ok(with(ask, &[("topic", "t")])).await);
            assert_eq!(route["brokerDatas"], json!([the_broker()]));
            let queues = json!([{"brokerName": "broker-a", "perm": 6, "readQueueNums": 1, "writeQueueNums": 1, "topicSysFlag": 0}]);
            assert_eq!(route["queueDatas"], queues);
            assert_eq!(route["filterServerTable"], json!({}));
        }
        request::GET_BROKER_CLUSTER_INFO => {
            let info = body(&rig.ok(ask).await);
            assert_eq!(info["brokerAddrTable"], json!({"broker-a": the_broker()}));
            assert_eq!(info["clusterAddrTable"], json!({"DefaultCluster": ["broker-a"]}));
        }
        request::GET_ALL_TOPIC_LIST_FROM_NAMESERVER => {
            rig.topic("u", 1).await;
            assert_eq!(sorted(&body(&rig.ok(ask).await)["topicList"]), ["t", "u"]);
        }
        request::UPDATE_AND_CREATE_TOPIC
        | request::DELETE_TOPIC_IN_BROKER
        | request::DELETE_TOPIC_IN_NAMESRV
        | request::GET_TOPIC_CONFIG
        | request::GET_ALL_TOPIC_CONFIG => admin::topics(&rig, code).await,
        request::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP
        | request::DELETE_SUBSCRIPTIONGROUP
        | request::GET_SUBSCRIPTIONGROUP_CONFIG
        | request::GET_ALL_SUBSCRIPTIONGROUP_CONFIG => admin::groups(&rig, code).await,
        request::HEART_BEAT | request::UNREGISTER_CLIENT | request::GET_CONSUMER_LIST_BY_GROUP => {
            admin::clients(&rig, code).await;
        }
        own::TAKE_TURN | own::END_TURN | own::QUERY_LOAD => admin::turns(&rig).await,
        own::RESOLVE_NAME => {
            let query = json!({"namespace": "staging", "name": "t", "isGroup": false});
            let answer = rig.ok(ask.with_body(query.to_string())).await;
            assert_eq!(body(&answer), json!({"match": "missing"}));
        }
        own::CONFIRM_DELIVERIES => {
            crate::lost_clients::confirm(&rig, &got[..2]).await;
            crate::lost_clients::offer(&rig, "old", "client-1").await;
            assert_eq!(crate::lost_clients::offer(&rig, "new", "client-1").await.leases.len(), 2);
        }
        own::VOUCH_FOR_CLIENTS => {
            let vouch = |sidecar: &str, alive: &[&str], gone: &[&str]| {
                let owned = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect();
                let body = VouchBody {
                    sidecar_id: sidecar.into(),
                    alive: owned(alive),
                    gone: owned(gone),
                    left: vec![],
                };
                Command::request(code).with_json(&body)
            };
            rig.ok(vouch("here", &["client-1"], &[])).await;
            rig.ok(vouch("there", &["client-1"], &[])).await;
            let answer = body(&rig.ok(vouch("here", &[], &["client-1"])).await);
            assert_eq!(answer, json!({"elsewhere": ["client-1"], "clientGoneAfter": 30_000}));
        }
        request::QUERY_CONSUMER_OFFSET | request::UPDATE_CONSUMER_OFFSET => {
            admin::offsets(&rig, &got, code).await
        }
        request::GET_MAX_OFFSET | request::GET_MIN_OFFSET => {
            let answer = rig.ok(with(ask.clone(), &[("topic", "t"), ("queueId", "0")])).await;
            let expected = if code == request::GET_MAX_OFFSET { "3" } else { "0" };
            assert_eq!(answer.ext.get("offset"), Some(expected));
            let absent = rig.call(with(ask, &[("topic", "absent"), ("queueId", "0")])).await;
            assert_eq!(absent.code, response::TOPIC_NOT_EXIST);
        }
        request::SEARCH_OFFSET_BY_TIMESTAMP => {
            rig.clock.advance(1_000);
            rig.send("t", "later").await;
            let at = (crate::support::START_MS + 1_000).to_string();
            let fields = [("topic", "t"), ("queueId", "0"), ("timestamp", at.as_str())];
            assert_eq!(rig.ok(with(ask, &fields)).await.ext.get("offset"), Some("3"));
        }
        request::GET_EARLIEST_MSG_STORETIME => {
            let answer = rig.ok(with(ask, &[("topic", "t"), ("queueId", "0")])).await;
            assert_eq!(
                answer.ext.get("timestamp"),
                Some(crate::support::START_MS.to_string().as_str())
            );
        }
        request::INVOKE_BROKER_TO_RESET_OFFSET => {
            let fields = [
                ("topic", "t"),
                ("group", "g"),
                ("timestamp", "-1"),
                ("isForce", "true"),
                ("offset", "1"),
            ];
            let answer = rig.ok(with(ask, &fields)).await;
            let expected =
                r#"{"offsetTable":{{"brokerName":"broker-a","queueId":0,"topic":"t"}:1}}"#;
            assert_eq!(answer.body, expected, "Apache's format, which is not valid JSON");
            assert_eq!(rig.drain_ids("g", "t").await, ["m001", "m002"]);
        }
        own::POP_LITE_TOPICS
        | request::LITE_SUBSCRIPTION_CTL
        | request::GET_BROKER_LITE_INFO..=request::TRIGGER_LITE_DISPATCH => {
            Box::pin(crate::lite::life::use_every_request()).await
        }
        request::QUERY_MESSAGE => admin::query(&rig, code).await,
        request::VIEW_MESSAGE_BY_ID => {
            let position = got[1].message.physical_offset.to_string();
            let body = rig
                .ok(with(ask.clone(), &[("offset", position.as_str()), ("topic", "t")]))
                .await
                .body;
            let message = StoredMessage::decode_all(body).unwrap().remove(0);
            assert_eq!(message, StoredMessage { reconsume_times: 0, ..got[1].message.clone() });
            assert_eq!(rig.call(with(ask, &[("offset", "1")])).await.code, response::SYSTEM_ERROR);
        }
        own::DESCRIBE_CLUSTER => {
            let answer = rig.ok(Command::request(code)).await;
            assert!(String::from_utf8_lossy(&answer.body).contains(r#""brokers":[]"#));
        }
        own::SEND_ONCE => {
            let again = Command { code, ..Rig::send_command("t", "m001", None, "x") };
            assert_eq!(rig.ok(again).await.ext.get("repeats"), Some("1"));
        }
        own::OPEN_JOB_QUEUE => {
            let parts = body(&rig.ok(ask.with_body(r#"{"find":"t"}"#)).await);
            assert!(parts["topic"].is_object() && parts["group"].is_null(), "{parts}");
        }
        own::SHARE_HOMES => peers::homes(&rig).await,
        own::SHARE_LOGS | own::ACCEPT_LOG_LOSS => peers::logs(&rig).await,
        own::FIND_FIRST_SENDS => peers::first_sends(&rig).await,
        own::DESCRIBE_MESSAGE => {
            let described = &body(
                &rig.ok(with(ask, &[("topic", "t"), ("messageId", "m001")])).await,
            )["messages"][0];
            assert_eq!(
                (&described["queueId"], &described["offset"], &described["state"]),
                (&json!(0), &json!(1), &json!("Stored"))
            );
            let group = json!({"group": "g", "state": "Inflight", "holder": "client-1", "attempts": 1,
                "until": got[1].handle.pop_time + 60_000});
            assert_eq!(described["groups"], json!([group]));
        }
        request::GET_CONSUME_STATS => {
            rig.ack("g", "t", &got[0].handle).await;
            let stats = rig.ok(with(ask, &[("consumerGroup", "g"), ("topic", "t")])).await;
            let numbers = json!({"brokerOffset": 3, "consumerOffset": 1, "lastTimestamp": crate::support::START_MS, "pullOffset": 3});
            assert_eq!(
                queue_table::read::<Value>("offsetTable", &stats.body).unwrap(),
                [(queue_zero(), numbers)]
            );
        }
        request::GET_TOPIC_STATS_INFO => {
            let stats = rig.ok(with(ask, &[("topic", "t")])).await;
            let numbers = json!({"minOffset": 0, "maxOffset": 3, "lastUpdateTimestamp": crate::support::START_MS});
            assert_eq!(
                queue_table::read::<Value>("offsetTable", &stats.body).unwrap(),
                [(queue_zero(), numbers)]
            );
        }
        request::QUERY_TOPIC_CONSUME_BY_WHO => {
            rig.group("never-read").await;
            assert_eq!(
                body(&rig.ok(with(ask, &[("topic", "t")])).await)["groupList"],
                json!(["g"])
            );
        }
        own::COUNT_MESSAGES => {
            rig.ack("g", "t", &got[0].handle).await;
            rig.send("t", "fresh").await;
            let counts = body(&rig.ok(with(ask, &[("consumerGroup", "g")])).await);
            let of_topic = json!({"topic": "t", "lag": 3, "ready": 1, "inFlight": 2, "waitingRetry": 0, "blocked": 0, "limited": 0, "delayed": 0});
            let expected = json!({"groups": [{"group": "g", "deadLetters": 0, "topics": [of_topic], "members": 1}], "truncated": false});
            assert_eq!(counts, expected);
        }
        own::INSPECT => {
            let summary = body(&rig.ok(with(ask, &[("view", "summary")])).await);
            assert_eq!(summary["topics"], json!([["t", 3, 0]]));
        }
        own::TRANSFER_MESSAGES | own::STORE_TRANSFERRED => {
            Box::pin(crate::transfer::each_group_gets_only_its_unfinished_messages()).await
        }
        own::READ_SCHEDULES..=own::SHARE_SCHEDULES => crate::schedules::cluster::answer().await,
        own::JOIN_CHILDREN => Box::pin(crate::jobs::model::joins::live(0)).await,
        own::SHARE_JOINS => joins::case(&rig).await,
        own::WRITE_OUTPUT | own::READ_OUTPUT => output::case(&rig, &got[0]).await,
        own::SHARE_READERS => {
            rig.group("far").await;
            rig.topic("never-read", 1).await;
            let others = json!({"t": ["far", "no such group"], "never-read": ["far"]});
            let all = body(&rig.ok(ask.with_body(others.to_string())).await);
            assert_eq!(all, json!({"t": ["far", "g"]}));
        }
        own::SYNC_SESSIONS => {
            let query = json!({"sessions": [{"client": "a@1@session", "group": "g"}]});
            let answer = body(&rig.ok(ask.with_body(query.to_string())).await);
            assert_eq!(answer["sessions"][0]["client"], "a@1@session");
        }
        own::DRAIN_WORKERS => {
            let list = |host: &str| json!({"group": "g", "workers": {host: {}}}).to_string();
            rig.ok(ask.clone().with_body(list("pod"))).await;
            assert_ne!(rig.call(ask.with_body(list(&"p".repeat(513)))).await.code, 0);
        }
        own::COUNT_LEFT => {
            rig.ack("g", "t", &got[0].handle).await;
            rig.topic("never-read", 1).await;
            rig.send("never-read", "kept").await;
            let left = body(&rig.ok(ask).await);
            let expected = json!({"permission": 6, "unread": 1, "inFlight": 2, "delayed": 0, "half": 0, "deadLetters": 0,
                                  "topics": ["never-read", "t"]});
            assert_eq!(left, expected);
        }
        own::BROWSE_JOBS | own::JOB_STATUSES | own::CHANGE_JOBS => {
            let ask = with(ask, &[("consumerGroup", "g"), ("topic", "t"), ("action", "cancel")]);
            let (query, field, expected) = match code {
                own::BROWSE_JOBS => (json!({}), "/counts/running", json!(3)),
                own::CHANGE_JOBS => (json!({"id": "m000"}), "/running", json!(1)),
                _ => (json!({"ids": ["m000"]}), "/jobs/0/1/state", json!("running")),
            };
            let answer = body(&rig.ok(ask.with_body(query.to_string())).await);
            assert_eq!(answer.pointer(field), Some(&expected));
        }
        own::SEARCH_JOBS | own::CHANGE_FOUND_JOBS | own::TALLY_JOBS | own::FUNCTION_STATS => {
            let ask = with(ask, &[("consumerGroup", "g"), ("topic", "t"), ("action", "cancel")]);
            let filter = json!({"state": "running", "since_ms": 1});
            let (query, field, expected) = match code {
                own::SEARCH_JOBS => {
                    (json!({"filter": filter, "max": 1}), "/jobs/0/job/state", json!("running"))
                }
                own::CHANGE_FOUND_JOBS => (filter, "/running", json!(3)),
                own::TALLY_JOBS => (json!({"filter": filter}), "/counts/running", json!(3)),
                _ => (json!({}), "/functions", json!([])),
            };
            let answer = body(&rig.ok(ask.with_body(query.to_string())).await);
            assert_eq!(answer.pointer(field), Some(&expected));
        }
        own::CANCEL_JOBS | own::RETRY_JOBS => {
            let ask = with(ask, &[("consumerGroup", "g"), ("topic", "t")]).with_body("{}");
            assert_eq!(body(&rig.ok(ask).await)["jobs"] == 0, code == own::RETRY_JOBS);
        }
        own::CANCEL_MESSAGE | own::PREVIEW_CANCEL | own::NOTE_ERROR => {
            let pop_time = got[0].handle.pop_time.to_string();
            let job = [("consumerGroup", "g"), ("topic", "t"), ("queueId", "0"), ("offset", "0")];
            rig.ok(with(with(ask, &job), &[("popTime", &pop_time)]).with_body("failed")).await;
            assert_eq!(
                rig.broker
                    .core()
                    .state
                    .store()
                    .scan(waybill_store::Keyspace::Meta, b"note/")
                    .unwrap()
                    .len(),
                usize::from(code != own::PREVIEW_CANCEL)
            );
        }
        own::REPORT_JOBS | own::JOB_STATUS | own::LIST_JOBS => {
            crate::jobs::report(&rig, &got[0], crate::jobs::checkpoint("half")).await;
            let job = crate::jobs::status(&rig, "m000").await;
            assert_eq!(job.checkpoint.unwrap(), "half");
            assert_eq!(crate::jobs::list(&rig, job.state, 10).await.jobs.len(), 3);
        }
        own::REPORT_AND_POP => Box::pin(crate::jobs::next::case(&rig, &got[0])).await,
        own::LIST_DEAD_LETTERS | own::DISMISS_DEAD_LETTERS => {
            send_back(&rig, &got[0]).await;
            let page = body(&rig.ok(with(ask, &[("consumerGroup", "g")])).await);
            assert_eq!(page["letters"][0]["messageId"], got[0].id());
            let left = u64::from(code == own::LIST_DEAD_LETTERS);
            assert_eq!(rig.broker.core().inspect.dead_letters("g"), left);
        }
        own::PURGE_TOPIC => {
            let ask = with(ask, &[("topic", "t")]);
            assert_ne!(rig.call(with(ask.clone(), &[("dryRun", "1")])).await.code, 0);
            assert_eq!(body(&rig.ok(ask.clone()).await)["leased"], 3);
            assert_eq!(body(&rig.ok(ask).await)["messages"], 0);
        }
        own::REDRIVE_DEAD_LETTERS => {
            send_back(&rig, &got[0]).await;
            let answer = body(&rig.ok(with(ask, &[("consumerGroup", "g")])).await);
            let letter = json!({"messageId": got[0].id(), "topic": "t", "queueId": 0, "offset": 0, "diedAt": crate::support::START_MS});
            assert_eq!((&answer["moved"], &answer["refused"]), (&json!([letter]), &json!([])));
            assert_eq!(rig.drain_ids("g", "t").await, [got[0].id()]);
        }
        own::DESCRIBE_LOG | own::CHECK_SEGMENT | own::READ_SEGMENT => backup::case(&rig).await,
        own::LIST_LEASES => {
            let list = body(&rig.ok(with(ask, &[("offset", "2")])).await);
            assert_eq!(
                (&list["truncated"], list["leases"].as_array().unwrap().len()),
                (&json!(false), 1)
            );
            let lease = &list["leases"][0];
            assert_eq!(
                (&lease["group"], &lease["topic"], &lease["offset"]),
                (&json!("g"), &json!("t"), &json!(2))
            );
            assert_eq!(
                (&lease["holder"], &lease["invisibleTime"]),
                (&json!("client-1"), &json!(60_000))
            );
        }
        _ => return crate::remoting::cases::case(&rig, code).await,
    }
    true
}

fn with(mut command: Command, fields: &[(&str, &str)]) -> Command {
    for (name, value) in fields {
        command.ext.set(name, *value);
    }
    command
}

fn body(answer: &Command) -> Value {
    serde_json::from_slice(&answer.body).expect("a JSON body")
}

fn sorted(list: &Value) -> Vec<&str> {
    let mut names: Vec<&str> =
        list.as_array().expect("a list").iter().filter_map(Value::as_str).collect();
    names.sort_unstable();
    names
}

fn the_broker() -> Value {
    json!({
        "brokerAddrs": {"0": "127.0.0.1:10911"},
        "brokerName": "broker-a",
        "cluster": "DefaultCluster",
        "enableActingMaster": false
    })
}

async fn send(rig: &Rig, code: i32) {
    let template = Rig::send_command("t", "fresh", None, "body");
    let header = SendMessageRequestHeader::decode_v2(&template.ext).unwrap();
    let mut command = Command::request(code).with_body(template.body.clone());
    let mut sent = vec!["fresh"];
    match code {
        request::SEND_MESSAGE => {
            header.encode_v1(&mut command.ext);
            assert!(
                command.ext.get("producerGroup").is_some() && command.ext.get("a").is_none(),
                "long names"
            );
        }
        request::SEND_MESSAGE_V2 => command = command.with_header(&header),
        _ => {
            sent.push("another");
            let items: Vec<BatchItem> = sent
                .iter()
                .map(|id| BatchItem {
                    flag: 0,
                    body: template.body.clone(),
                    properties: properties::encode([(properties::UNIQ_KEY, (*id).to_owned())])
                        .unwrap(),
                })
                .collect();
            command = command.with_header(&header).with_body(encode_batch(&items).unwrap());
        }
    }
    let answer = rig.ok(command).await;
    assert_eq!(
        (answer.ext.get("MSG_REGION"), answer.ext.get("TRACE_ON")),
        (Some("DefaultRegion"), Some("true"))
    );
    let stored: SendMessageResponseHeader = answer.header().unwrap();
    assert_eq!((stored.queue_id, stored.queue_offset), (0, 3));
    assert_eq!(stored.transaction_id.as_deref(), Some("fresh"));
    assert_eq!(stored.batch_uniq_id, (sent.len() > 1).then(|| sent.join(",")));
    let ids: Vec<&str> = stored.msg_id.split(',').collect();
    assert_eq!(ids.len(), sent.len());
    assert!(
        ids.iter().all(|id| id.len() == 32 && id.bytes().all(|b| b"0123456789ABCDEF".contains(&b))),
        "{ids:?}"
    );
    let got = rig.pop("g", "t", 32, 60_000).await;
    assert_eq!(got.iter().map(Got::id).collect::<Vec<_>>(), sent);
    assert!(got.iter().all(|got| got.message.body == template.body && got.message.topic == "t"));
    let at = format!("{:016X}", got[0].message.physical_offset);
    assert!(ids[0].ends_with(&at), "the id {} must contain the log position {at}", ids[0]);
}

async fn recall(rig: &Rig) {
    let plain = Rig::send_command("t", "later", None, "later");
    let mut header = SendMessageRequestHeader::decode_v2(&plain.ext).unwrap();
    properties::set(header.properties.as_mut().unwrap(), properties::TIMER_DELAY_SEC, "10");
    let send =
        Command::request(request::SEND_MESSAGE_V2).with_header(&header).with_body(plain.body);
    let sent: SendMessageResponseHeader = rig.ok(send.clone()).await.header().unwrap();
    rig.ok(send).await;
    let handle = sent.recall_handle.unwrap();
    let ask = Command::request(request::RECALL_MESSAGE);
    let ask =
        with(ask, &[("producerGroup", "p"), ("topic", "t"), ("recallHandle", handle.as_str())]);
    assert_eq!(rig.ok(ask.clone()).await.ext.get("msgId"), Some("later"));
    assert_eq!(rig.call(ask).await.code, response::QUERY_NOT_FOUND);
    rig.clock.advance(10_000);
    assert_eq!(
        rig.broker.deliver_due().await.unwrap(),
        0,
        "the copy from a repeated send is recalled too"
    );
}

fn queue_zero() -> MessageQueue {
    MessageQueue { broker_name: "broker-a".into(), queue_id: 0, topic: "t".into() }
}

async fn send_back(rig: &Rig, got: &Got) {
    let header = ConsumerSendMsgBackRequestHeader {
        offset: got.message.physical_offset,
        group: "g".into(),
        delay_level: -1,
        origin_topic: Some("t".into()),
        extra_info: Some(got.handle.to_string()),
        ..Default::default()
    };
    rig.ok(Command::request(request::CONSUMER_SEND_MSG_BACK).with_header(&header)).await;
    rig.group("undertaker").await;
    assert_eq!(rig.drain_ids("undertaker", "%DLQ%g").await, [got.id()]);
    rig.clock.advance(60_000);
    assert_eq!(rig.drain_ids("g", "t").await.len(), 2, "its lease ended");
}

async fn pop(rig: &Rig) {
    rig.send("t", "fresh").await;
    rig.send("t", "another").await;
    let answer = rig.pop_raw(rig.pop_command("g", "t", 1, 45_000)).await;
    assert_eq!((answer.code, answer.remark.as_deref()), (response::SUCCESS, Some("FOUND")));
    let header: PopMessageResponseHeader = answer.header().unwrap();
    assert!(
        (crate::support::START_MS..crate::support::START_MS + 10).contains(&header.pop_time),
        "{header:?}"
    );
    assert_eq!((header.invisible_time, header.revive_qid, header.rest_num), (45_000, 0, 1));
    assert_eq!(header.start_offset_info.as_deref(), Some("0 0 3"));
    assert_eq!(header.msg_offset_info.as_deref(), Some("0 0 3"));
    let got = rig.got(&answer);
    assert_eq!((got.len(), got[0].id(), got[0].attempt()), (1, "fresh".to_owned(), 1));
    assert_eq!((got[0].message.queue_id, got[0].message.queue_offset), (0, 3));
}

async fn batch_ack(rig: &Rig, got: &[Got]) {
    let first = &got[0].handle;
    let mut bit_set = BitSet::new();
    for got in &got[..2] {
        bit_set.set(usize::try_from(got.handle.offset - first.start_offset).unwrap()).unwrap();
    }
    let ack = BatchAck {
        consumer_group: "g".into(),
        topic: "t".into(),
        start_offset: first.start_offset,
        queue_id: first.queue_id,
        pop_time: first.pop_time,
        invisible_time: first.invisible_time,
        bit_set,
        ..BatchAck::default()
    };
    let body = BatchAckBody { broker_name: "broker-a".into(), acks: vec![ack] };
    let answer = rig.ok(Command::request(request::BATCH_ACK_MESSAGE).with_json(&body)).await;
    assert!(answer.body.is_empty(), "by default the response is Apache's");
    rig.clock.advance(60_000);
    assert_eq!(rig.drain_ids("g", "t").await, [got[2].id()]);
}

async fn change(rig: &Rig, got: &Got) {
    let header = ChangeInvisibleTimeRequestHeader {
        consumer_group: "g".into(),
        topic: "t".into(),
        queue_id: got.handle.queue_id,
        extra_info: got.handle.to_string(),
        offset: got.handle.offset,
        invisible_time: 90_000,
        ..Default::default()
    };
    rig.clock.advance(20_000);
    let answer =
        rig.ok(Command::request(request::CHANGE_MESSAGE_INVISIBLETIME).with_header(&header)).await;
    let changed: ChangeInvisibleTimeResponseHeader = answer.header().unwrap();
    assert_eq!((changed.pop_time, changed.revive_qid), (got.handle.pop_time, 0));
    assert_eq!(
        changed.pop_time + changed.invisible_time,
        crate::support::START_MS + 20_000 + 90_000
    );
    rig.clock.advance(89_999);
    assert!(!rig.drain_ids("g", "t").await.contains(&got.id()));
    rig.clock.advance(1);
    assert_eq!(rig.drain_ids("g", "t").await, [got.id()]);
}

async fn batch_change(rig: &Rig, got: &[Got]) {
    let entry = |got: &Got, invisible_time: i64| BatchChangeInvisibleEntry {
        queue_id: got.handle.queue_id,
        extra_info: got.handle.to_string(),
        offset: got.handle.offset,
        invisible_time,
        ..Default::default()
    };
    let entries = vec![entry(&got[0], 90_000), entry(&got[1], -1)];
    let header =
        BatchChangeInvisibleTimeRequestHeader { consumer_group: "g".into(), topic: "t".into() };
    let command = Command::request(request::BATCH_CHANGE_MESSAGE_INVISIBLETIME)
        .with_header(&header)
        .with_json(&BatchChangeInvisibleBody { entries });
    let answer = body(&rig.ok(command).await);
    let invisible_time = crate::support::START_MS + 90_000 - got[0].handle.pop_time;
    let expected = json!([
        {"code": response::SUCCESS, "popTime": got[0].handle.pop_time, "invisibleTime": invisible_time, "reviveQid": 0},
        {"code": response::INVALID_PARAMETER, "popTime": 0, "invisibleTime": 0, "reviveQid": 0},
    ]);
    assert_eq!(answer["entries"], expected);
    rig.clock.advance(60_000);
    assert_eq!(rig.drain_ids("g", "t").await, [got[1].id(), got[2].id()]);
}
