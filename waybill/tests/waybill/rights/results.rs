//! A result shows its job's properties only to those who may read the job's topic.

use serde_json::{Value, json};
use waybill_ops::access::remoting::READER;
use waybill_protocol::job::{JobRecord, WITH_MESSAGE};
use waybill_protocol::remoting::codes::{own, request, response};

use super::http::call;
use super::rig::{Guarded, command};

const RESULTS: &str = "%RESULT%g";
const SECRET: &str = "card-4711";
/// Both are members of `g`, and so may read its results. Only the first may read `t`.
const READERS: [(&str, bool); 2] = [("team", true), ("no-topic", false)];

fn post(rig: &Guarded, user: &str, path: &str, body: &Value) -> Value {
    call(rig, &format!("{user}:s"), &format!("POST /v1/{}", path.replace('%', "%25")), body)
}

fn receive(rig: &Guarded, user: &str, topic: &str) -> Value {
    let path = format!("topics/{topic}/groups/g/receive");
    let message = post(rig, user, &path, &json!({}))["messages"][0].take();
    assert!(message.is_object(), "{user} gets nothing from {topic}");
    message
}

fn settle(rig: &Guarded, message: &Value, action: &str, body: &Value) {
    let path = format!("leases/{}/{action}", message["receiptHandle"].as_str().unwrap());
    let answer = post(rig, "root", &path, body);
    assert!(answer["error"].is_null(), "{answer}");
}

/// Returns a server on which this many jobs with the secret have succeeded in `g`.
async fn with_results(count: usize) -> Guarded {
    let rig = Guarded::start().await.with_topic("t");
    rig.run("root", "group create g --results on").ok();
    for _ in 0..count {
        let properties = json!({ "token": SECRET });
        let job = json!({ "body": "x", "keys": ["k"], "tag": SECRET, "properties": properties });
        post(&rig, "root", "topics/t/messages", &job);
        settle(&rig, &receive(&rig, "root", "t"), "ack", &json!({ "result": "paid" }));
    }
    rig
}

#[track_caller]
fn assert_shown(text: &str, is_shown: bool, place: &str) {
    assert!(text.contains("WAYBILL_JOB_ID"), "{place} has no result: {text}");
    assert_eq!(text.contains(SECRET), is_shown, "{place}: {text}");
}

#[tokio::test]
async fn over_http_and_in_commands_and_the_console() {
    let rig = with_results(4).await;
    let position = rig.pull("TOOLS_CONSUMER", RESULTS).await[0].physical_offset;
    for (user, is_shown) in READERS {
        let result = receive(&rig, user, RESULTS);
        assert_shown(&result.to_string(), is_shown, "a receive");
        assert_eq!(result["body"], "paid");
        let id = result["messageId"].as_str().unwrap();
        let status = format!("GET /v1/topics/%25RESULT%25g/groups/g/jobs/{id}?include=message");
        let status = call(&rig, &format!("{user}:s"), &status, &json!({}));
        assert_shown(&status.to_string(), is_shown, "a status");
        for line in [
            format!("message receive --topic {RESULTS} --group g --max 1 --output json"),
            format!("message describe --topic {RESULTS} --id {id} --output json"),
        ] {
            let done = rig.run(user, &line);
            assert_shown(&(done.out + &done.err), is_shown, &line);
        }
        let page = format!("/message?broker={}&topic=%25RESULT%25g", rig.waybill.broker);
        let page = rig.browser(user).get(&format!("{page}&position={position}"));
        assert_shown(&page.0, is_shown, "the console");
    }
}

#[tokio::test]
async fn in_a_read_without_a_group() {
    let rig = with_results(0).await;
    let read = |user: &str, query: &str| {
        let line = format!("GET /v1/topics/%25RESULT%25g/messages{query}");
        call(&rig, &format!("{user}:s"), &line, &json!({}))
    };
    let after = format!("?after={}", read("root", "?after=end")["cursor"].as_str().unwrap());
    post(&rig, "root", "topics/t/messages", &json!({ "body": "x", "tag": SECRET }));
    settle(&rig, &receive(&rig, "root", "t"), "ack", &json!({}));
    for (user, is_shown) in READERS {
        assert_shown(&read(user, &after).to_string(), is_shown, "a read");
    }
}

#[tokio::test]
async fn at_both_remoting_ports() {
    let rig = with_results(5).await;
    let position = rig.pull("TOOLS_CONSUMER", RESULTS).await[0].physical_offset;
    let fields = format!(
        "topic={RESULTS} offset={position} key=k maxNum=1 beginTimestamp=0 \
         endTimestamp=9999999999999 sysFlag=4 maxMsgNums=1 invisibleTime=600000 pollTime=0 \
         bornTime=0 initMode=0 queueOffset=4"
    );
    let ask = async |port: &str, user: &str, code: i32, more: &str| {
        let answer = rig.call(port, user, command(code, &format!("{fields} {more}"))).await;
        assert_eq!(answer.code, response::SUCCESS, "{code}: {:?}", answer.remark);
        answer
    };
    // The pops lease four results, and the pulls read the fifth.
    for code in [
        request::POP_MESSAGE,
        request::QUERY_MESSAGE,
        request::VIEW_MESSAGE_BY_ID,
        request::PULL_MESSAGE,
    ] {
        for port in &rig.ports {
            for (user, is_shown) in READERS {
                let body = ask(port, user, code, "").await.body;
                assert_shown(&String::from_utf8_lossy(&body), is_shown, &code.to_string());
            }
        }
    }
    for (user, is_shown) in READERS {
        let status =
            ask(&rig.ports[0], user, own::JOB_STATUS, &format!("{WITH_MESSAGE}=true")).await;
        let message = status.json::<JobRecord>().unwrap().stored_message.unwrap();
        assert_shown(&String::from_utf8_lossy(&message), is_shown, "a status");
    }
}

#[tokio::test]
async fn in_its_dead_letter_and_in_the_result_of_the_next_step() {
    let rig = with_results(1).await;
    settle(&rig, &receive(&rig, "root", RESULTS), "nack", &json!({ "retry": false }));
    // The job of this result is the dead letter, which both users may read.
    settle(&rig, &receive(&rig, "root", "%DLQ%g"), "ack", &json!({}));
    for (topic, offset) in [("%DLQ%g", 0), (RESULTS, 1)] {
        let fields =
            format!("consumerGroup=TOOLS_CONSUMER topic={topic} queueOffset={offset} sysFlag=4");
        for (user, is_shown) in READERS {
            let pulled =
                rig.call(&rig.ports[0], user, command(request::PULL_MESSAGE, &fields)).await;
            assert_shown(&String::from_utf8_lossy(&pulled.body), is_shown, topic);
        }
    }
}

#[tokio::test]
async fn a_filter_sees_no_more_than_its_user() {
    let rig = with_results(1).await;
    let secret = format!("token='{SECRET}'");
    for (user, is_shown) in READERS {
        for (condition, is_found) in [(&*secret, is_shown), ("token IS NULL", !is_shown)] {
            let rewind = format!("group reset --group g --topic {RESULTS} --to earliest --yes");
            let ask = async |port: &str, code: i32| {
                let fields = format!(
                    "topic={RESULTS} sysFlag=4 expressionType=SQL92 expType=SQL92 initMode=0 \
                     invisibleTime=600000 pollTime=0 bornTime=0"
                );
                let mut request = command(code, &fields);
                request.ext.set("subscription", condition);
                request.ext.set("exp", condition);
                // A limited user cannot choose its own permissions.
                request.ext.set(READER, r#"[{"topic": "*", "actions": ["SUB"]}]"#);
                rig.call(port, user, request).await.code == response::SUCCESS
            };
            for port in &rig.ports {
                for code in [request::POP_MESSAGE, request::PULL_MESSAGE] {
                    assert_eq!(ask(port, code).await, is_found, "{user} {code}: {condition}");
                    rig.run("root", &rewind).ok();
                }
            }
        }
    }
}

#[tokio::test]
async fn a_receive_at_the_sidecar_filters_as_its_user() {
    for (user, is_shown) in READERS {
        let rig = with_results(1).await;
        let path = format!("topics/{RESULTS}/groups/g/receive");
        let body = json!({ "sql": format!("token = '{SECRET}'"), "waitMs": 0 });
        let answer = post(&rig, user, &path, &body);
        assert_eq!(answer["messages"].as_array().map(Vec::len), Some(is_shown.into()), "{answer}");
    }
}

#[tokio::test]
async fn a_tenant_is_hidden_from_searches_and_from_the_list_of_keys() {
    let rig = with_results(2).await;
    rig.run("root", "group update g --fairness-key token").ok();
    receive(&rig, "root", RESULTS);
    for (user, is_shown) in READERS {
        let list =
            format!("GET /v1/topics/%25RESULT%25g/groups/g/jobs?state=waiting&tenant={SECRET}");
        let list = call(&rig, &format!("{user}:s"), &list, &json!({}));
        assert_eq!(list["jobs"].as_array().map(Vec::len), Some(is_shown.into()), "{list}");
        let cancel = format!(
            "message cancel --topic {RESULTS} --group g --tenant {SECRET} --state waiting --dry-run"
        );
        let done = rig.run(user, &cancel);
        assert_eq!(done.out.starts_with("1 job"), is_shown, "{}{}", done.out, done.err);
        let page = rig.browser(user).get("/group?group=g").0;
        assert!(page.contains("Fair shares"), "{page}");
        assert_eq!(page.contains(SECRET), is_shown, "the group's page");
    }
}
