//! One row per request and per console action, with the users that it rejects.

use waybill_protocol::remoting::codes::request::{self, *};
use waybill_protocol::remoting::codes::{own, response};
use waybill_protocol::remoting::requests::CODES;
use waybill_protocol::remoting::{Command, SLOT_EPOCH};

use super::rig::{Guarded, USERS, command};

const NEEDS_PUB: &str = "no-topic no-pub";
const NEEDS_SUB: &str = "no-topic no-sub";
const NEEDS_BOTH: &str = "no-topic no-sub no-group";
const NEEDS_ADMIN: &str = "no-topic no-pub no-sub no-group no-letters no-admin";

/// The requests of clients. Any other must be left to super users.
const CLIENT_REQUESTS: &[(&[i32], &str)] = &[
    (&[own::DESCRIBE_CLUSTER], ""),
    (
        &[
            GET_ROUTEINFO_BY_TOPIC,
            GET_MAX_OFFSET,
            GET_MIN_OFFSET,
            GET_EARLIEST_MSG_STORETIME,
            SEARCH_OFFSET_BY_TIMESTAMP,
        ],
        "no-topic",
    ),
    (
        &[
            SEND_MESSAGE,
            SEND_MESSAGE_V2,
            SEND_BATCH_MESSAGE,
            SEND_REPLY_MESSAGE,
            SEND_REPLY_MESSAGE_V2,
            RECALL_MESSAGE,
            END_TRANSACTION,
        ],
        NEEDS_PUB,
    ),
    (
        &[
            PULL_MESSAGE,
            LITE_PULL_MESSAGE,
            POP_MESSAGE,
            ACK_MESSAGE,
            CHANGE_MESSAGE_INVISIBLETIME,
            QUERY_CONSUMER_OFFSET,
            UPDATE_CONSUMER_OFFSET,
            CONSUMER_SEND_MSG_BACK,
            LOCK_BATCH_MQ,
            UNLOCK_BATCH_MQ,
            HEART_BEAT,
            QUERY_ASSIGNMENT,
        ],
        NEEDS_BOTH,
    ),
    (
        &[
            UNREGISTER_CLIENT,
            GET_CONSUMER_LIST_BY_GROUP,
            GET_CONSUMER_CONNECTION_LIST,
            CHECK_CLIENT_CONFIG,
        ],
        "no-group",
    ),
    (&[QUERY_MESSAGE, VIEW_MESSAGE_BY_ID], NEEDS_SUB),
    (&[own::CANCEL_MESSAGE, own::PREVIEW_CANCEL, own::REPORT_JOBS, own::JOB_STATUS], NEEDS_BOTH),
    (&[own::CANCEL_JOBS, own::RETRY_JOBS, own::BROWSE_JOBS, own::JOB_STATUSES], NEEDS_BOTH),
    (&[own::WRITE_OUTPUT, own::READ_OUTPUT], NEEDS_BOTH),
    (&[own::SEARCH_JOBS, own::TALLY_JOBS, own::FUNCTION_STATS], NEEDS_BOTH),
    (&[own::CHANGE_JOBS, own::CHANGE_FOUND_JOBS], "no-topic no-sub no-group no-pub"),
];
const BROKER_ONLY: &[i32] = &[
    own::CANCEL_MESSAGE,
    own::PREVIEW_CANCEL,
    own::REPORT_JOBS,
    own::JOB_STATUS,
    own::CANCEL_JOBS,
    own::RETRY_JOBS,
    own::BROWSE_JOBS,
    own::JOB_STATUSES,
    own::CHANGE_JOBS,
    own::SEARCH_JOBS,
    own::CHANGE_FOUND_JOBS,
    own::TALLY_JOBS,
    own::FUNCTION_STATS,
    own::WRITE_OUTPUT,
    own::READ_OUTPUT,
    own::DESCRIBE_CLUSTER,
];

/// A body that suits every request that has one.
const BODY: &str = r#"{"clientID": "USER", "clientId": "USER", "group": "g", "consumerGroup": "g",
    "topic": "t", "mqSet": [{"topic": "t", "brokerName": "broker-a"}],
    "consumerDataSet": [{"groupName": "g", "subscriptionDataSet": [{"topic": "t"}]}]}"#;

#[tokio::test]
async fn every_request_rejects_a_user_who_lacks_one_right() {
    let rig = Guarded::start().await;
    let position = rig.send(&rig.ports[0], "root", "").await;
    rig.pull("g", "t").await;
    for (port, is_sidecar) in rig.ports.iter().zip([false, true]) {
        let half = "sysFlag=4 properties=PGROUP\u{1}p\u{2}UNIQ_KEY\u{1}id\u{2}TRAN_MSG\u{1}true";
        let half = rig.send(port, "root", half).await;
        // Requests that can do without a topic name none, so only the position reveals it.
        let request = |code, user: &str| -> Command {
            let fields = match code {
                END_TRANSACTION => format!(
                    "topic= tranStateTableOffset={half} commitLogOffset={half} \
                     commitOrRollback=8 msgId=id"
                ),
                CONSUMER_SEND_MSG_BACK | VIEW_MESSAGE_BY_ID => format!("topic= offset={position}"),
                own::CHANGE_JOBS | own::CHANGE_FOUND_JOBS => "action=run".to_owned(),
                _ => String::new(),
            };
            command(code, &fields).with_body(BODY.replace("USER", user))
        };
        for (name, code) in request::ALL.iter().chain(own::ALL) {
            let row = CLIENT_REQUESTS.iter().find(|(codes, _)| codes.contains(code));
            let row = row.filter(|_| !is_sidecar || !BROKER_ONLY.contains(code));
            let (lacking, rejection) = match (row, is_sidecar) {
                (Some((_, lacking)), _) => (*lacking, response::NO_PERMISSION),
                (None, false) => (NEEDS_ADMIN, response::NO_PERMISSION),
                (None, true) => (NEEDS_ADMIN, response::REQUEST_CODE_NOT_SUPPORTED),
            };
            for (user, _) in USERS {
                let answer = rig.call(port, user, request(*code, user)).await;
                let context =
                    format!("{name} by {user}, sidecar {is_sidecar}: {:?}", answer.remark);
                assert_eq!(answer.code == rejection, lacking.contains(user), "{context}");
                if row.is_some() && !lacking.contains(user) && BY_POSITION.contains(code) {
                    assert_eq!(answer.code, response::SUCCESS, "{context}");
                }
            }
        }
    }
}

/// The further requests of `waybill` commands that need no super user.
const COMMAND_REQUESTS: &[(&[i32], &str)] = &[
    (&[GET_ALL_TOPIC_CONFIG], ""),
    (&[GET_TOPIC_CONFIG], "no-topic"),
    (&[GET_ALL_SUBSCRIPTIONGROUP_CONFIG], "no-group"),
    (&[own::DESCRIBE_MESSAGE], NEEDS_SUB),
    (&[own::COUNT_MESSAGES, own::LIST_LEASES, own::INSPECT], NEEDS_BOTH),
    (&[BATCH_CHANGE_MESSAGE_INVISIBLETIME, INVOKE_BROKER_TO_RESET_OFFSET], NEEDS_BOTH),
    (&[own::LIST_DEAD_LETTERS, own::DISMISS_DEAD_LETTERS], "no-group no-letters"),
    (&[own::REDRIVE_DEAD_LETTERS], "no-topic no-sub no-group no-letters"),
    // The group of the job queue `t` is `t`, which all these users lack.
    (&[own::READ_SCHEDULES], "no-topic no-pub no-sub no-group no-letters"),
];

#[tokio::test]
async fn every_request_of_a_command_rejects_a_user_who_lacks_one_right() {
    let rig = Guarded::start().await.with_topic("t");
    super::http::running_job(&rig, "k");
    let is_rejected = async |user: &str, code: i32, fields: &str| {
        let request = Command { ext: command(code, fields).ext, ..Command::request(code) };
        rig.call(&rig.ports[0], user, request.with_body(BODY)).await.code == response::NO_PERMISSION
    };
    for (name, code) in request::ALL.iter().chain(own::ALL) {
        if CLIENT_REQUESTS.iter().any(|(codes, _)| codes.contains(code)) {
            continue;
        }
        let row = COMMAND_REQUESTS.iter().find(|(codes, _)| codes.contains(code));
        for (user, _) in USERS {
            let lacks = row.is_none_or(|(_, lacking)| lacking.contains(user));
            let rejected = is_rejected(user, *code, "view=group changedBy=operator").await;
            assert_eq!(rejected, lacks, "{name} by {user}");
        }
    }
    assert!(is_rejected("no-sub", own::LIST_LEASES, "topic=").await);
    for (code, fields) in [
        (own::LIST_LEASES, "consumerGroup="),
        (own::LIST_LEASES, format!("{SLOT_EPOCH}=1").as_str()),
        (own::COUNT_MESSAGES, "consumerGroup="),
        (own::COUNT_MESSAGES, "onlyUnfinished=true"),
        (own::INSPECT, "view=summary"),
        (BATCH_CHANGE_MESSAGE_INVISIBLETIME, ""),
    ] {
        assert!(is_rejected("no-admin", code, fields).await, "{code} with {fields}");
    }
}

#[tokio::test]
async fn a_read_only_user_gets_through_only_with_queries() {
    let verbs = "GET QUERY LIST DESCRIBE VIEW SEARCH BROWSE COUNT INSPECT STATUS STATUSES POLLING \
        READ TALLY STATS";
    // These create a group, return keys, or serve only consumers and Waybill's own servers.
    let exceptions = [
        GET_SUBSCRIPTIONGROUP_CONFIG,
        own::GET_MANAGED_USERS,
        own::DESCRIBE_LOG,
        own::READ_SEGMENT,
        QUERY_ASSIGNMENT,
        GET_CONSUMER_LIST_BY_GROUP,
        own::QUERY_LOAD,
        own::COUNT_LEFT,
    ];
    let rig = Guarded::start().await;
    for (name, code) in request::ALL.iter().chain(own::ALL).filter(|it| CODES.contains(&it.1)) {
        let is_query = name.split('_').take(2).any(|word| verbs.split(' ').any(|it| it == word))
            && !exceptions.contains(code);
        let request = command(*code, "offset=0").with_body(BODY);
        let answer = rig.call(&rig.ports[0], "watcher", request).await;
        let is_rejected = answer.remark.as_ref().is_some_and(|it| it.contains("it is read-only"));
        assert_eq!(is_rejected, !is_query, "{name}: {:?}", answer.remark);
    }
    for (code, fields) in [(SEND_MESSAGE, ""), (POP_MESSAGE, ""), (END_TRANSACTION, "topic=")] {
        let answer = rig.call(&rig.ports[1], "watcher", command(code, fields)).await;
        assert_eq!(answer.code, response::NO_PERMISSION, "{code} at the sidecar");
    }
}

/// Requests that must also succeed for the users who have the rights.
const BY_POSITION: [i32; 3] = [END_TRANSACTION, CONSUMER_SEND_MSG_BACK, VIEW_MESSAGE_BY_ID];

#[tokio::test]
async fn a_handle_cannot_borrow_the_position_of_a_permitted_message() {
    let rig = Guarded::start().await;
    rig.send(&rig.ports[0], "root", "").await;
    let own = rig.send(&rig.ports[0], "root", "topic=own").await;
    for port in &rig.ports {
        let mut back = command(CONSUMER_SEND_MSG_BACK, &format!("offset={own} originTopic=t"));
        back.ext.set("extraInfo", "0 1 1 0 0 broker-a 0 0");
        assert_eq!(rig.call(port, "no-topic", back).await.code, response::NO_PERMISSION);
    }
}

/// The console's actions. `MESSAGE` and `LETTER` stand for a message of `t` and its dead letter.
const ACTIONS: &[(&str, &str, &str)] = &[
    ("release", "group=g&topic=t", NEEDS_BOTH),
    ("extend", "group=g&topic=t&by=1m", NEEDS_BOTH),
    ("cancel", "MESSAGE&group=g&queue=0&offset=1", NEEDS_BOTH),
    ("retry", "MESSAGE&group=g&queue=0&offset=1", NEEDS_BOTH),
    ("jobs", "group=g&topic=t&jobs=waiting&do=cancel", NEEDS_BOTH),
    ("jobs", "group=g&topic=t&jobs=retrying&do=retry", NEEDS_BOTH),
    ("jobs", "group=g&topic=t&jobs=scheduled&do=run", "no-topic no-sub no-pub no-group"),
    ("jobs", "group=g&topic=t&jobs=failed&do=redrive", "no-topic no-sub no-group no-letters"),
    ("reset", "group=g&topic=t&to=latest", NEEDS_BOTH),
    ("redrive", "group=g", "no-topic no-sub no-group no-letters"),
    ("redrive-one", "LETTER", "no-topic no-sub no-group no-letters"),
    ("dismiss", "group=g", "no-group no-letters"),
    ("dismiss-one", "LETTER", "no-group no-letters"),
    ("send", "topic=t&body=b", NEEDS_PUB),
    ("schedule", "queue=t&name=nightly&verb=pause", NEEDS_PUB),
    ("pause", "group=g", NEEDS_ADMIN),
    ("resume", "group=g", NEEDS_ADMIN),
    ("resend", "MESSAGE", "no-topic no-sub no-pub"),
    ("recall", "MESSAGE", NEEDS_ADMIN),
    ("slots", "group=g&slots=4", NEEDS_ADMIN),
    ("settings", "group=g&renew=off", NEEDS_ADMIN),
    ("settings", "queue=t&retries=1", NEEDS_ADMIN),
    ("hold", "queue=t&tenant=acme", NEEDS_ADMIN),
    ("unhold", "queue=t&tenant=acme", NEEDS_ADMIN),
    ("create-queue", "queue=new", NEEDS_ADMIN),
    ("delete-queue", "queue=t", NEEDS_ADMIN),
    ("create", "topic=new", NEEDS_ADMIN),
    ("change", "topic=t", NEEDS_ADMIN),
    ("delete", "topic=t", NEEDS_ADMIN),
];

#[tokio::test]
async fn every_console_action_rejects_a_user_who_lacks_one_right() {
    let source = include_str!("../../../src/console/actions/mod.rs");
    let (_, arms) = source.split_once("match visit.get(\"action\") {").expect("the actions");
    let (arms, _) = arms.split_once("_other =>").expect("their end");
    for action in arms.split('"').skip(1).step_by(2) {
        assert!(ACTIONS.iter().any(|(name, ..)| *name == action), "{action} has no row");
    }
    let rig = Guarded::start().await;
    let broker = &rig.ports[0];
    let position = rig.send(broker, "root", "properties=UNIQ_KEY\u{1}id").await;
    rig.pull("g", "t").await;
    rig.call(broker, "root", command(CONSUMER_SEND_MSG_BACK, &format!("offset={position}"))).await;
    let letter = rig.pull("TOOLS_CONSUMER", "%DLQ%g").await[0].physical_offset;
    // A job that can still be cancelled.
    rig.send(broker, "root", "").await;
    let at = |topic, position| format!("broker={broker}&topic={topic}&position={position}");
    for &(action, query, lacking) in ACTIONS {
        let query = query.replace("MESSAGE", &at("t", position));
        let query = query.replace("LETTER", &at("%25DLQ%25g", letter));
        for (user, _) in USERS {
            let page = rig.browser(user).get(&format!("/confirm?action={action}&{query}")).0;
            let status = if lacking.contains(user) { "HTTP/1.1 403" } else { "HTTP/1.1 200" };
            assert!(page.starts_with(status), "{action} by {user}: {page}");
        }
        rig.browser("watcher").get(&format!("/confirm?action={action}&{query}")).status(403);
    }
}
