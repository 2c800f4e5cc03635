//! Members that cannot help, names that do not match, ages and outcomes.

use serde_json::json;
use waybill_protocol::blocked::Waiting;
use waybill_protocol::remoting::HOLDER_DIED_WITH;
use waybill_protocol::remoting::codes::{own, request, response};

use super::{Console, JOBS, Rig};
use crate::support::process::Dir;

impl Rig {
    fn waiting(&self, name: &str) -> Waiting {
        let mut group = self.run(&format!("group describe {name} --output json")).json();
        serde_json::from_value(group["waiting"][name].take()).unwrap()
    }

    fn outcomes(&self, group: &str, outcome: &str) -> u64 {
        self.gauge("waybill_job_outcomes_total", &format!("\"{group}\",outcome=\"{outcome}\""))
    }
}

#[test]
fn free_slots_count_only_while_their_member_asks_for_the_topic() {
    let rig = Rig::start("a");
    let (_console, browser) = Console::start(&["--broker", &rig.server.address]);
    rig.fill("not_receiving", "", "");
    rig.pop("not_receiving", 1, "clientSlots=8");
    assert_eq!(rig.waiting("not_receiving").deliverable, JOBS - 1);
    rig.clock.advance(6_000);
    rig.check_counts(&browser, "not_receiving", JOBS - 1);
    rig.check_job(&browser, "not_receiving", "J3");
    browser.wait_for("/", "[not_receiving]");
    assert_eq!(rig.gauge("waybill_consumer_slots", "not_receiving"), 8);

    rig.fill("no_subscriber", "", "");
    rig.run("topic create other");
    rig.pop("no_subscriber", 1, "topic=other");
    rig.check_counts(&browser, "no_subscriber", JOBS);
    rig.check_job(&browser, "no_subscriber", "J0");
}

#[test]
fn an_unused_rate_is_no_reason_but_bounds_the_workers() {
    let rig = Rig::start("a");
    rig.fill("g", "--max-rate 1", "");
    assert_eq!(rig.waiting("g").count("no_consumer"), JOBS);
    assert_eq!(rig.gauge("waybill_consumer_waiting_messages", "no_consumer"), JOBS);
    assert_eq!(rig.gauge("waybill_consumer_startable_messages", ""), 1);
    let top = rig.run("top").out;
    let row = top.lines().find(|line| line.starts_with("group g")).unwrap();
    assert_eq!(row.split_whitespace().nth_back(2), Some("4"), "WAITING in {top}");
}

#[test]
fn a_misspelt_topic_is_noticed_from_both_sides() {
    let rig = Rig::start("a");
    rig.run("group create g");
    rig.send("thumbnails", "J0", "KEYS\u{1}photo\u{2}");
    let top = rig.run("top").out;
    // Wrong keys are recorded for a whole process, which tests share under `cargo test`.
    let mut notices = top.lines().filter(|line| line.starts_with(" ! "));
    assert!(notices.all(|line| line.contains("wrong secret key")), "{top}");
    assert!(top.contains("Nothing needs attention") || top.contains("wrong secret key"), "{top}");
    rig.pop("g", 1, "topic=thumbnail");
    rig.clock.advance(31_000);
    let top = rig.run("top").out;
    assert!(top.contains("thumbnails has 1 unread message"), "{top}");
    for text in [top, rig.run("group describe g").out] {
        assert!(text.contains("The nearest name is thumbnails."), "{text}");
    }
    assert_eq!(rig.gauge("waybill_consumer_members", "\"g\""), 1);
    let describe = "message describe --topic thumbnails --key photo";
    assert!(rig.run(describe).out.contains("[no_group]"));

    rig.run("group pause g");
    assert_eq!(rig.pop("g", 1, "topic=thumbnails").code, response::NO_PERMISSION);
    assert!(rig.run(describe).out.contains("[paused]"));
}

#[test]
fn jobs_that_were_sorted_by_tenant_still_wait_for_their_message_group() {
    let rig = Rig::start("a");
    rig.fill("g", "--fairness-key tenant", "tenant\u{1}acme\u{2}__SHARDINGKEY\u{1}one\u{2}");
    rig.pop("g", 1, "");
    rig.runtime.block_on(rig.server.group("g", |group| {
        group.consume_message_orderly = true;
        let key = waybill_protocol::group_settings::FAIRNESS_KEY.key;
        group.attributes = [(format!("-{key}"), String::new())].into();
    }));
    assert_eq!(rig.waiting("g").count("message_group"), JOBS - 1);
}

#[test]
fn cancelled_jobs_have_no_age_and_are_no_lag() {
    let rig = Rig::start("a");
    for (name, options) in [("plain", ""), ("fair", "--fairness-key tenant"), ("fifo", "--orderly")]
    {
        rig.fill(name, options, "tenant\u{1}acme\u{2}");
        rig.pop(name, 1, "");
        rig.clock.advance(20_000);
        rig.send(name, "NEW", "tenant\u{1}acme\u{2}");
        rig.clock.advance(4_000);
        for number in 0..JOBS {
            let answer = rig.call(own::CANCEL_MESSAGE, name, &format!("messageId=J{number}"));
            assert_eq!(answer.code, response::SUCCESS);
        }
        let group = rig.run(&format!("group describe {name} --output json")).json();
        let counts = &group["topics"][0];
        assert_eq!([&counts["oldestMs"], &counts["lag"]], [&json!(4_000), &json!(1)], "{name}");
        assert_eq!(rig.waiting(name).total(), 1, "{name}");
        assert_eq!(rig.outcomes(name, "cancelled"), JOBS);
    }
}

#[test]
fn a_job_that_was_cancelled_before_its_key_was_known_is_no_lag() {
    let rig = Rig::start("a");
    rig.fill("g", "--fairness-key tenant --max-key-leases 2", "tenant\u{1}acme\u{2}");
    assert_eq!(rig.call(own::CANCEL_MESSAGE, "g", "messageId=J1").code, response::SUCCESS);
    for running in 1..=2 {
        rig.pop("g", 1, "");
        assert_eq!(rig.gauge("rocketmq_consumer_lag_messages", ""), JOBS - 1);
        assert_eq!(rig.waiting("g").total(), JOBS - 1 - running);
    }
}

#[test]
fn each_attempt_has_one_outcome_and_each_job_one_wait() {
    let rig = Rig::start("a");
    rig.run("topic create g --queues 1");
    rig.send("g", "J0", "");
    rig.clock.advance(10_000);
    let death = format!("changedBy=return,{HOLDER_DIED_WITH}=1");
    for fields in ["changedBy=client", "changedBy=client,suspend=true", &death, &death] {
        let popped = rig.pop("g", 1, "");
        rig.clock.advance(3_000);
        // The second is a retry after a lost response.
        rig.release("g", &popped, &format!("invisibleTime=1000,{fields}"));
        rig.release("g", &popped, &format!("invisibleTime=0,{fields}"));
    }
    assert!(rig.run("top").out.contains("g keeps losing workers"));
    rig.pop("g", 1, "");
    rig.clock.advance(3_600_001);
    let popped = rig.pop("g", 1, "");
    let handle = format!("0 {} 3600000 0 0 a 0 0", popped.ext.get("popTime").unwrap());
    for _twice in 0..2 {
        rig.call(request::ACK_MESSAGE, "g", &format!("extraInfo={handle},offset=0"));
    }
    let outcomes = ["failed", "released", "lost", "timed_out", "succeeded", "dead"];
    assert_eq!(outcomes.map(|outcome| rig.outcomes("g", outcome)), [1, 1, 2, 1, 1, 0]);
    let up_to = |name: &str| {
        ["1.0", "5.0", "15.0", "+Inf"].map(|bound| rig.gauge(name, &format!("le=\"{bound}\"")))
    };
    assert_eq!(up_to("waybill_job_wait_seconds_bucket"), [0, 0, 1, 1]);
    assert_eq!(up_to("waybill_job_run_seconds_bucket"), [1, 2, 2, 2]);
}

#[test]
fn refused_sends_have_a_series_only_for_a_topic_that_exists() {
    let rig = Rig::start("a");
    rig.run("topic create closed --permission read");
    rig.send("closed", "J0", "");
    rig.send("no name", "J1", "");
    let refused = |labels| rig.gauge("waybill_sends_refused_total", labels);
    assert_eq!([refused("topic=\"closed\",reason=\"forbidden\""), refused("topic=\"\"")], [1, 1]);
    rig.run("topic delete closed --yes");
    assert_eq!(refused("closed"), 0);
}

#[test]
fn the_busiest_of_many_tenants_is_listed_but_only_for_readers_of_the_topic() {
    const TENANTS: u64 = 1_500;
    let rig = Rig::start("a");
    rig.fill("g", "--fairness-key tenant --max-key-leases 1", "tenant\u{1}first\u{2}");
    for number in 0..TENANTS + 20 {
        let tenant = if number < TENANTS { number.to_string() } else { "acme".to_owned() };
        rig.send("g", &format!("K{number}"), &format!("tenant\u{1}{tenant}\u{2}"));
    }
    rig.pop("g", 1, "");
    let waiting = rig.waiting("g");
    assert_eq!(waiting.total(), JOBS + TENANTS + 19);
    let users = "users:
  - {accessKey: sub, secretKey: s, permissions: [{topic: g, actions: [SUB]}, {group: g}]}
  - {accessKey: pub, secretKey: s, permissions: [{topic: g, actions: [PUB]}, {group: g}]}";
    let dir = Dir::new();
    let file = dir.file("users.yaml", users);
    let (_console, browser) =
        Console::start(&["--broker", &rig.server.address, "--users-file", file.to_str().unwrap()]);
    browser.signed_in("sub:s").get("/group?group=g").has(&["acme"]);
    browser.signed_in("pub:s").get("/group?group=g").status(200).lacks("acme");
}
