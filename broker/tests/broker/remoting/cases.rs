//! The cases of `every_request` for requests of remoting clients and tools.

use serde_json::json;
use waybill_protocol::remoting::codes::{request, response};
use waybill_protocol::remoting::{Command, SendMessageRequestHeader};

use super::{Client, command, messages, pull, summary, with_json};
use crate::support::Rig;

/// Checks the request with this code. Returns false if it has no case.
pub(crate) async fn case(rig: &Rig, code: i32) -> bool {
    let client = Client::join(rig, 1).await;
    let fields = [("cluster", "DefaultCluster"), ("producerGroup", "p"), ("clientId", "c1")];
    let mut ask = command(code, &fields);
    let listed = match code {
        request::GET_CONSUMER_CONNECTION_LIST | request::GET_PRODUCER_CONNECTION_LIST => {
            Some(("/connectionSet/0/clientId", "c1"))
        }
        request::GET_ALL_PRODUCER_INFO => Some(("/data/p/0/language", "JAVA")),
        request::QUERY_SUBSCRIPTION_BY_CONSUMER => Some(("/subscriptionData/subString", "*")),
        request::QUERY_TOPICS_BY_CONSUMER => Some(("/topicList/0", "t")),
        request::GET_SYSTEM_TOPIC_LIST_FROM_NS | request::GET_SYSTEM_TOPIC_LIST_FROM_BROKER => {
            Some(("/topicList/0", "DefaultCluster"))
        }
        _ => None,
    };
    if let Some((pointer, expected)) = listed {
        assert_eq!(client.json(ask).await.pointer(pointer), Some(&json!(expected)), "{code}");
        return true;
    }
    match code {
        request::GET_TOPICS_BY_CLUSTER => {
            assert!(client.json(ask).await["topicList"].as_array().unwrap().contains(&json!("t")));
            let other = client.json(command(code, &[("cluster", "other")])).await;
            assert_eq!(other["topicList"], json!([]));
        }
        request::PULL_MESSAGE | request::LITE_PULL_MESSAGE => {
            let browse = pull(1, &[("consumerGroup", "TOOLS_CONSUMER"), ("sysFlag", "4")]);
            assert_eq!(summary(&client.ok(Command { code, ..browse }).await).1, [1, 2]);
        }
        request::CHECK_CLIENT_CONFIG => {
            for (filter, expected) in [("a > 1", 0), ("a >", response::SUBSCRIPTION_PARSE_FAILED)] {
                let wanted = json!({"expressionType": "SQL92", "subString": filter});
                let check = with_json(code, &json!({"subscriptionData": wanted}));
                assert_eq!(client.call(check).await.code, expected);
            }
        }
        request::LOCK_BATCH_MQ | request::UNLOCK_BATCH_MQ => locks(rig, &client).await,
        request::QUERY_ASSIGNMENT | request::SET_MESSAGE_REQUEST_MODE => assign(rig, &client).await,
        request::SEND_REPLY_MESSAGE | request::SEND_REPLY_MESSAGE_V2 => {
            let reply = |to: &str| {
                let properties = Some(format!("REPLY_TO_CLIENT\u{1}{to}\u{2}"));
                let header = SendMessageRequestHeader { properties, ..Default::default() };
                let mut reply = Command::request(code).with_header(&header).with_body("pong");
                header.encode_v1(&mut reply.ext);
                reply
            };
            let (_, call) = tokio::join!(rig.ok(reply("c1")), client.respond());
            assert_eq!(
                (call.code, call.body),
                (request::PUSH_REPLY_MESSAGE_TO_CLIENT, "pong".into())
            );
            assert_eq!(rig.call(reply("absent")).await.code, response::SYSTEM_ERROR);
        }
        request::GET_CONSUMER_RUNNING_INFO | request::CONSUME_MESSAGE_DIRECTLY => {
            ask.ext.set("msgId", rig.send("t", "fresh").await.msg_id);
            let (answer, call) = tokio::join!(rig.ok(ask), client.respond());
            assert_eq!((call.code, answer.body), (code, "done".into()));
            if code == request::CONSUME_MESSAGE_DIRECTLY {
                assert_eq!(messages(&call)[0].body, "fresh");
            }
        }
        _ => return super::tools::case(rig, code).await,
    }
    true
}

async fn locks(rig: &Rig, client: &Client) {
    let queues = [0, 9].map(|id| json!({"brokerName": "broker-a", "topic": "t", "queueId": id}));
    let body = |owner: &str| json!({"consumerGroup": "g", "clientId": owner, "mqSet": queues});
    let lock = async |owner: &str| {
        let granted = client.json(with_json(request::LOCK_BATCH_MQ, &body(owner))).await;
        granted["lockOKMQSet"].as_array().unwrap().len()
    };
    assert_eq!((lock("a").await, lock("b").await), (1, 0), "queue 9 does not exist");
    client.ok(with_json(request::UNLOCK_BATCH_MQ, &body("b"))).await;
    rig.clock.advance(59_999);
    assert_eq!(lock("b").await, 0);
    rig.clock.advance(1);
    assert_eq!((lock("b").await, lock("a").await), (1, 0));
    client.ok(with_json(request::UNLOCK_BATCH_MQ, &body("b"))).await;
    assert_eq!(lock("a").await, 1);
}

async fn assign(rig: &Rig, client: &Client) {
    rig.topic("t", 2).await;
    Client::join(rig, 2).await;
    let body =
        |id: &str| json!({"consumerGroup": "g", "topic": "t", "clientId": id, "mode": "POP"});
    let share = async |id: &str| {
        let answer = client.json(with_json(request::QUERY_ASSIGNMENT, &body(id))).await;
        let [one] = &answer["messageQueueAssignments"].as_array().unwrap()[..] else { panic!() };
        format!("{} {}", one["mode"].as_str().unwrap(), one["messageQueue"]["queueId"])
    };
    let mut shares = [share("c1").await, share("c2").await];
    shares.sort();
    assert_eq!(shares, ["PULL 0", "PULL 1"]);
    client.ok(with_json(request::SET_MESSAGE_REQUEST_MODE, &body(""))).await;
    assert_eq!([share("c1").await, share("c2").await], ["POP -1", "POP -1"]);
}
