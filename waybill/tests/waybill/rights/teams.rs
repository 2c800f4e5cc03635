//! A team runs the commands on its own topics and groups, and a read-only user only looks.

use serde_json::json;

use super::audit::lines;
use super::http::{call, running_job};
use super::rig::Guarded;

/// The commands that look, with a text that each prints.
const LOOKS: [(&str, &str); 9] = [
    ("topic list", "\nt "),
    ("group list", "\ng "),
    ("topic describe t", "QUEUE"),
    ("group describe g", "MEMBER"),
    ("lease list --group g", "@http"),
    ("message dead-letters --group g", "failing"),
    ("message describe --topic t --key running", "running"),
    ("message peek --topic %RESULT%g", "failing"),
    ("message status --topic t --group g --key failing", "failed"),
];
const CHANGES: [&str; 6] = [
    "lease extend --group g --by 1m",
    "message dismiss --group g --max 1 --yes",
    "message redrive --group g --all",
    "message retry --topic t --group g --all",
    "message cancel --topic t --group g --key running --yes",
    "group reset --topic t --group g --to latest --yes",
];

#[tokio::test]
async fn a_team_looks_after_its_own_group() {
    let rig = Guarded::start().await.with_topic("t").with_topic("hidden");
    let post = |user: &str, path: &str, body| call(&rig, user, &format!("POST /v1/{path}"), &body);
    rig.run("root", "group create g --results on").ok();
    for (key, end, body) in [
        ("failing", "nack", json!({ "retry": false })),
        ("failing", "nack", json!({ "retry": false })),
        ("running", "extend", json!({ "invisibleMs": 3_600_000 })),
    ] {
        let job = running_job(&rig, key);
        post("root:s", &format!("leases/{}/{end}", job["receiptHandle"].as_str().unwrap()), body);
    }
    post("root:s", "topics/hidden/messages", json!({ "body": "x" }));
    post("root:s", "topics/t/groups/hidden/receive", json!({ "waitMs": 0 }));
    let logged = lines(&rig.waybill).len();
    for (line, text) in LOOKS {
        let out = rig.run("reader", line).ok().out;
        assert!(out.contains(text) && !out.contains("hidden"), "{line}: {out}");
    }
    rig.run("no-group", "message describe --topic t --key running").fails(1, &["any group"]);
    assert!(rig.run("watcher", "group list").ok().out.contains("hidden"));
    assert_eq!(lines(&rig.waybill).len(), logged);
    let results = post("team:s", "topics/%25RESULT%25g/groups/g-next/receive", json!({}));
    assert_eq!(results["messages"][0]["tag"], "failed", "{results}");

    for line in CHANGES {
        assert_eq!(rig.run("reader", line).code, Some(1), "{line}");
        let logged = lines(&rig.waybill).len();
        rig.run("team", line).ok();
        let audit = lines(&rig.waybill).split_off(logged);
        let parts = ["user=\"team\"", "group=\"g\"", "outcome=\"ok\""];
        assert!(audit.len() == 1 && parts.iter().all(|it| audit[0].contains(it)), "{audit:?}");
    }
    rig.run("team", "group describe hidden").fails(1, &["may not consume in group hidden"]);
    rig.run("team", "group pause g").fails(1, &["superUser"]);
    post("root:s", "topics/hidden/groups/g/receive", json!({}));
    rig.run("team", "lease list --group g").fails(1, &["may not consume topic"]);
    rig.run("team", "lease list --group g --topic t").ok();
}

#[tokio::test]
async fn a_team_sees_its_own_job_queues() {
    let rig = Guarded::start().await;
    rig.run("root", "queue create q").ok();
    rig.run("root", "queue create g").ok();
    rig.run("no-admin", "queue delete q --yes").fails(1, &["error: the broker at", "superUser"]);
    rig.run("no-admin", "queue describe q").ok();
    rig.run("team", "queue describe q").fails(1, &["may not"]);
    assert_eq!(rig.run("no-admin", "--output json queue list").json()[1]["name"], "q");
    // The team has the group g, but not the topic of that name.
    assert_eq!(rig.run("team", "--output json queue list").json(), json!([]));
}

#[tokio::test]
async fn a_manager_changes_only_job_queues_and_their_settings_at_a_broker() {
    let rig = Guarded::start().await;
    rig.run("root", "topic create q-plain").ok();
    rig.run("root", "group create q-group --results on").ok();
    rig.run("root", "queue create other").ok();
    for line in ["create q --max-unfinished 9", "update q --retries 1", "pause q", "resume q"] {
        let logged = lines(&rig.waybill).len();
        rig.run("manager", &format!("queue {line}")).ok();
        let audit = lines(&rig.waybill).split_off(logged);
        assert!(audit.len() == 1 && audit[0].contains("user=\"manager\""), "{audit:?}");
    }
    for (line, text) in [
        ("queue pause other", "may not"),
        ("queue update q --max-unfinished 10", "no ceiling"),
        ("queue move q --home auto", "superUser"),
        ("group update q --topics other", "MANAGE covers only"),
        ("group pause q-group", "no job queue"),
        ("topic delete q-plain --yes", "superUser"),
        ("topic delete %RESULT%q-group --yes", "superUser"),
    ] {
        rig.run("manager", line).fails(1, &[text]);
    }
    rig.run("manager", "queue delete q --yes").ok();
    rig.run("root", "queue describe q").fails(1, &["does not exist"]);
}

#[tokio::test]
async fn a_manager_pauses_and_changes_its_job_queue_in_the_console() {
    let rig = Guarded::start().await;
    for line in ["queue create q", "queue create other", "group create q-group --results on"] {
        rig.run("root", line).ok();
    }
    let browser = rig.browser("manager");
    browser.wait_for("/queue?queue=q", "action=pause");
    for action in ["pause", "settings&max-leases=3"] {
        browser.confirm(&browser.get(&format!("/confirm?group=q&action={action}")));
    }
    let queue = rig.run("root", "--output json queue describe q").json();
    assert_eq!(
        (&queue["paused"], &queue["settings"]["concurrencyLimit"]),
        (&json!(true), &json!(3))
    );
    for query in ["other&action=pause", "q-group&action=pause", "q&action=settings&topics=other"] {
        browser.get(&format!("/confirm?group={query}")).status(403);
    }
    rig.browser("no-admin").get("/confirm?group=q&action=resume").status(403);
}
