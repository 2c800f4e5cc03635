//! Every administrative request writes one audit line, and no other request does.

use waybill_protocol::remoting::codes::{own, request, response};

use super::rig::{Guarded, command};
use crate::support::process::Standalone;

const ACTIONS: &str = "CANCEL_MESSAGE CANCEL_JOBS RETRY_JOBS CHANGE_JOBS OPEN_JOB_QUEUE TAKE_LOG \
    RELEASE_LOG UPDATE_AND_CREATE_TOPIC UPDATE_AND_CREATE_TOPIC_LIST DELETE_TOPIC_IN_BROKER \
    DELETE_TOPIC_IN_BROKER_LIST DELETE_TOPIC_IN_NAMESRV UPDATE_AND_CREATE_SUBSCRIPTIONGROUP \
    UPDATE_AND_CREATE_SUBSCRIPTIONGROUP_LIST DELETE_SUBSCRIPTIONGROUP \
    DELETE_SUBSCRIPTION_GROUP_LIST INVOKE_BROKER_TO_RESET_OFFSET CLONE_GROUP_OFFSET \
    SET_MESSAGE_REQUEST_MODE REDRIVE_DEAD_LETTERS DISMISS_DEAD_LETTERS PURGE_TOPIC \
    AUTH_CREATE_USER AUTH_UPDATE_USER AUTH_DELETE_USER AUTH_CREATE_ACL AUTH_UPDATE_ACL \
    AUTH_DELETE_ACL UPDATE_BROKER_CONFIG PUT_KV_CONFIG DELETE_KV_CONFIG CONSUME_MESSAGE_DIRECTLY \
    TRANSFER_MESSAGES WIPE_WRITE_PERM_OF_BROKER ADD_WRITE_PERM_OF_BROKER TRIGGER_LITE_DISPATCH \
    ACCEPT_LOG_LOSS DESCRIBE_LOG CHANGE_SCHEDULES CHANGE_FOUND_JOBS";

/// Returns the audit lines so far. A server writes each before it responds.
pub(super) fn lines(server: &Standalone) -> Vec<String> {
    server.log().lines().filter(|it| it.contains("administrative action")).map(Into::into).collect()
}

#[tokio::test]
async fn exactly_the_administrative_requests_write_a_line() {
    let rig = Guarded::start().await;
    let mut logged = 0;
    for (name, code) in request::ALL.iter().chain(own::ALL) {
        for user in ["stranger", "watcher", "root"] {
            let answer = rig.call(&rig.ports[0], user, command(*code, "")).await;
            let audit = lines(&rig.waybill).split_off(logged);
            logged += audit.len();
            let is_action = ACTIONS.split(' ').any(|it| it == *name) && user != "stranger";
            assert_eq!(audit.len(), usize::from(is_action), "{name} by {user}: {audit:?}");
            let outcome = match answer.code {
                response::SUCCESS => "ok",
                response::NO_PERMISSION => "refused",
                _ => "failed",
            };
            let who = format!(r#"user="{user}" from="127.0.0.1" via="remoting" action="{name}""#);
            for line in audit {
                assert!(line.contains(&who) && !line.contains("Signature"), "{line}");
                assert!(line.contains(&format!("outcome=\"{outcome}\"")), "{line}");
            }
        }
    }
}

#[tokio::test]
async fn the_console_writes_one_line_without_the_body() {
    let rig = Guarded::start().await;
    rig.send(&rig.ports[0], "root", "").await;
    let browser = rig.browser("team");
    browser.confirm(&browser.get("/confirm?action=send&topic=t&body=hidden"));
    let [line] = <[String; 1]>::try_from(lines(&rig.waybill)).unwrap();
    let expected =
        r#"user="team" from="127.0.0.1" via="console" action="message send" outcome="ok""#;
    assert!(line.contains(expected) && !line.contains("hidden"), "{line}");
}

#[tokio::test]
async fn a_command_writes_one_line_for_many_changes_or_none() {
    let rig = Guarded::start().await;
    rig.send(&rig.ports[0], "root", "").await;
    for (user, line, expected) in [
        ("root", "queue create q", r#"outcome="ok""#),
        ("root", "topic purge q", r#"topic="q" outcome="unchanged""#),
        ("watcher", "topic purge t", r#"topic="t" outcome="refused""#),
        ("root", "queue delete q", "command=queue delete"),
        ("root", "queue delete q", r#"group="q" topic="q" outcome="failed""#),
        ("root", "topic delete q", r#"topic="q" outcome="failed" error="there is no topic q""#),
    ] {
        let logged = lines(&rig.waybill).len();
        rig.run(user, "topic delete q --dry-run");
        rig.run(user, line);
        let audit = lines(&rig.waybill).split_off(logged);
        assert!(audit.len() == 1 && audit[0].contains(expected), "{line}: {audit:?}");
    }
    let log = rig.waybill.log();
    assert!(log.lines().any(|it| it.contains("audit::step") && it.contains("%DLQ%q")), "{log}");
}
