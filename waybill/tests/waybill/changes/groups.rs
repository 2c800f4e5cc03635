//! `waybill group pause`, `resume` and `update`.

use std::time::Duration;

use serde_json::json;
use waybill_admin::groups;
use waybill_net::remoting::Transport;
use waybill_net::remoting::client::{RemoteOptions, RemoteTransport};
use waybill_protocol::remoting::DEFAULT_MAX_FRAME;

use super::rig::Server;

#[tokio::test]
async fn the_remedy_for_the_pause_of_a_job_queue_resource_names_its_field() {
    let server = Server::start("--queues 1", "");
    server.admin("queue create q").ok();
    server.client("job send --queue q --body x").ok();
    server.admin("queue pause q").ok();
    assert!(server.admin("queue describe q").ok().out.contains("waybill queue resume q"));

    let patience = Duration::from_secs(60);
    let transport = RemoteTransport::new(RemoteOptions {
        connect_timeout: patience,
        max_in_flight: 8,
        max_frame: DEFAULT_MAX_FRAME,
    });
    let broker = &server.waybill.broker;
    let find = groups::find("q");
    let found = transport.call(broker, find.command(), patience).await.expect("a response");
    let group = find.read(found).expect("a readable response").expect("the group");
    let mut marked = group.clone();
    marked.attributes.insert("operator.paused".to_owned(), "true".to_owned());
    let put = groups::put(Some(&group), &marked);
    let answer = transport.call(broker, put.command(), patience).await.expect("a response");
    put.read(answer).expect("the change");

    let text = server.admin("queue describe q").ok().out;
    assert!(text.contains("`spec.paused`") && !text.contains("queue resume"), "{text}");
}

#[test]
fn a_paused_group_finishes_its_jobs_and_gets_no_others() {
    let server = Server::start("--queues 1", "--retry-max-times 3");
    server.send("--lines", "a\nb").ok();
    let running = server.receive("g", 1);
    for _repeat in 0..2 {
        assert_eq!(server.json("group pause g")["group"]["consumeEnabled"], false);
    }
    assert!(server.admin("group describe g").ok().out.contains("to consume, paused"));
    let server = server.crash();
    server
        .client("message receive --topic t --group g")
        .fails(1, &["the group g is paused", "waybill group resume 'g'"]);
    let handle = running[0]["receiptHandle"].as_str().unwrap();
    server.waybill.client(&["message", "ack", "--topic", "t", "--group", "g", handle]).ok();
    assert_eq!(server.admin("group resume g").ok().out, "group g resumed\n");
    let rest = server.receive("g", 32);
    assert_eq!((rest.len(), &rest[0]["deliveryAttempt"]), (1, &json!(1)));
    assert_eq!(server.json("group describe g")["retryMaxTimes"], 3);

    for line in ["pause misspelled", "resume misspelled", "update misspelled --slots 1"] {
        server.admin(&format!("group {line}")).fails(1, &["there is no group misspelled"]);
    }
    assert!(!server.admin("group list").ok().out.contains("misspelled"));
}

#[test]
fn retry_delays_are_shown_as_they_were_typed() {
    let server = Server::start("", "--retry-delays 1s,1m30s --slots 2");
    assert_eq!(server.json("group describe g")["waits"], "1s, 90s");
    for delays in ["0s", "500ms,24h", "1s..10m", "1s..10m:3"] {
        server.admin(&format!("group update g --retry-delays {delays}")).ok();
        server.admin("group update g --retry-max-times 2").ok();
        let group = server.json("group describe g");
        assert_eq!((&group["retryDelays"], &group["slots"]), (&json!(delays), &json!("2")));
    }
    assert_eq!(server.json("group describe g")["waits"], "from 1s to 10m, times 3");
    server.admin("group create g --retry-delays 5s").fails(1, &["2 retries after 1s..10m:3"]);
    let many = ["1s"; 65].join(",");
    for wrong in ["10", "1s,,2s", "25h", "10m..1s", "0s..1s", "1s..2s:0", "1s..", &many] {
        server.admin(&format!("group update g --retry-delays {wrong}")).fails(2, &["retry-delays"]);
    }
    let reset = server.json("group update g --retry-delays default");
    assert_eq!((&reset["result"], reset["group"].get("retryDelays")), (&json!("updated"), None));
}

#[test]
fn a_group_shows_the_limit_on_work_that_applies() {
    let server = Server::start("", "");
    let cases = [
        ("--consume-timeout 1m", "--consume-timeout has no", "3h, unless", "180", "sidecarDefault"),
        ("--job-timeout 90s", "--consume-timeout has no", "1m30s, the", "1.50", "renewMaxTime"),
        ("--renew off", "--renew-max-time has no", "1m, the", "1", "consumeTimeout"),
    ];
    for (options, warning, limit, minutes, source) in cases {
        let warned = server.admin(&format!("group update g {options}")).ok().err;
        assert!(warned.contains(warning) && warned.lines().count() == 1, "{warned}");
        let shown = server.admin("group describe g").ok().out;
        assert!(shown.contains(&format!("\nlimit on work: {limit}")), "{shown}");
        assert!(shown.contains("--job-timeout  The job timeout"), "{shown}");
        assert_eq!(shown.contains("1 minute to consume"), source == "consumeTimeout", "{shown}");
        assert_eq!(server.json("group describe g")["workLimit"]["source"], source);
        let listed = server.admin("group list").ok().out;
        assert_eq!(listed.lines().nth(1).unwrap().split_whitespace().nth(3), Some(minutes));
    }
    assert_eq!(server.admin("group update g --renew-max-time default").ok().err, "");
}
