//! Invalid requests of remoting clients get a code and change nothing.

use serde_json::json;
use waybill_protocol::remoting::Command;
use waybill_protocol::remoting::codes::{request, response};

use super::{Client, command, pull, rig_with, summary, with_json};
use crate::support::Rig;

const HUGE: &str = "9223372036854775807";

#[tokio::test]
async fn invalid_pulls_and_commits_leave_the_position() {
    let rig = rig_with(2).await;
    let client = Client::join(&rig, 1).await;
    client.commit("0").await;
    let invalid = response::INVALID_PARAMETER;
    for (flags, field, code) in [
        ("1", ("queueId", "-1"), invalid),
        ("1", ("queueId", "1"), invalid),
        ("1", ("queueOffset", "-1"), invalid),
        ("1", ("queueOffset", "1e99"), invalid),
        ("1", ("queueOffset", HUGE), response::PULL_OFFSET_MOVED),
        ("1", ("maxMsgNums", "0"), invalid),
        ("1", ("topic", "absent"), response::SUBSCRIPTION_NOT_EXIST),
        ("1", ("subVersion", HUGE), response::SUBSCRIPTION_NOT_LATEST),
        ("5", ("topic", "absent"), response::TOPIC_NOT_EXIST),
        ("5", ("consumerGroup", "absent"), response::SUBSCRIPTION_GROUP_NOT_EXIST),
        ("5", ("subscription", "||"), response::SUBSCRIPTION_PARSE_FAILED),
    ] {
        let answer =
            client.call(pull(1, &[("sysFlag", flags), ("commitOffset", "1"), field])).await;
        assert_eq!((answer.code, client.position().await), (code, 0), "{field:?}");
    }
    for offset in ["-1", "3", HUGE, ""] {
        let commit = command(request::UPDATE_CONSUMER_OFFSET, &[("commitOffset", offset)]);
        assert_eq!(client.call(commit).await.code, invalid, "{offset}");
    }
    let extremes = [
        ("sysFlag", "-1"),
        ("commitOffset", HUGE),
        ("maxMsgNums", "2147483647"),
        ("maxMsgBytes", "1"),
        ("suspendTimeoutMillis", HUGE),
        ("foreign", "field"),
    ];
    assert_eq!(summary(&client.call(pull(0, &extremes)).await), (response::SUCCESS, vec![0], 1));
    assert_eq!(client.position().await, 0);
}

#[tokio::test]
async fn missing_fields_and_invalid_bodies_are_rejected() {
    let rig = rig_with(0).await;
    let oversized = json!({"clientID": "c", "padding": " ".repeat(1 << 20)}).to_string();
    for code in [
        request::PULL_MESSAGE,
        request::HEART_BEAT,
        request::CHECK_CLIENT_CONFIG,
        request::LOCK_BATCH_MQ,
        request::UNLOCK_BATCH_MQ,
        request::QUERY_ASSIGNMENT,
        request::SET_MESSAGE_REQUEST_MODE,
        request::SEND_REPLY_MESSAGE_V2,
        request::GET_CONSUMER_RUNNING_INFO,
        request::CONSUME_MESSAGE_DIRECTLY,
    ] {
        for body in ["", "[]", "{\"", &oversized] {
            let answer = rig.call(Command::request(code).with_body(body.to_owned())).await;
            assert_eq!(answer.code, response::INVALID_PARAMETER, "{code} {body:.9}");
        }
    }
}

#[tokio::test]
async fn a_heartbeat_of_thousands_of_groups_creates_none() {
    let rig = Rig::with(|config| config.auto_create_subscription_group = true);
    let groups: Vec<_> = (0..3_000).map(|n| json!({"groupName": format!("g{n}")})).collect();
    let beat = with_json(request::HEART_BEAT, &json!({"clientID": "c", "consumerDataSet": groups}));
    assert_eq!(rig.call(beat).await.code, response::INVALID_PARAMETER);
    assert!(rig.broker.core().state.catalog().groups().is_empty());
}
