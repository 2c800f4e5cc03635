//! The pages that only read, and `waybill top`.

use std::collections::BTreeSet;

use serde_json::json;
use waybill_broker::Peer;
use waybill_protocol::message::{BatchItem, encode_batch};
use waybill_protocol::remoting::codes::request;
use waybill_protocol::remoting::{
    Command, CreateTopicRequestHeader, PopMessageRequestHeader, SendMessageRequestHeader,
};

use super::rig::{Console, Shop};
use crate::support::broker::BrokerRig;
use crate::support::process::Dir;

#[test]
fn the_overview_and_top_explain_what_is_stuck() {
    let dir = Dir::new();
    let config = dir.file("broker.yaml", "popInflightMessageThreshold: 1\n");
    let shop = Shop::with(dir, &["--broker-config", config.to_str().unwrap()]);
    shop.send("--body one");
    shop.send("--body two");
    shop.admin("group create audit");
    shop.admin("group reset --group audit --topic orders --to earliest");
    for _attempt in 0..3 {
        shop.admin("lease release --all");
        shop.receive("");
    }
    let text = shop.waybill.admin(&["top"]).ok().out;
    for notice in
        ["audit has no members", "billing is at its in-flight limit", "billing keeps failing"]
    {
        shop.browser.wait_for("/", notice);
        assert!(text.contains(notice), "{text}");
    }
    let total = json!({"inPerSecond": 0.0, "outPerSecond": 0.0, "lag": 4, "inFlight": 1,
        "waiting": 1, "delayed": 0, "deadLetters": 0});
    assert_eq!(shop.admin("top")["total"], total);
    let leases = shop.admin("lease list");
    shop.browser
        .get("/group?group=billing")
        .has(&[leases["leases"][0]["holder"].as_str().unwrap(), "orders · queue 0"]);
}

#[test]
fn a_paused_group_is_reported_and_can_be_resumed() {
    let shop = Shop::open();
    shop.send("--body one");
    shop.admin("group create billing --paused --update");
    assert!(shop.waybill.admin(&["group", "list"]).ok().out.ends_with("default       paused\n"));
    shop.browser.wait_for("/group?group=billing", "billing is paused");
    shop.admin("group create billing --paused false --update");
    assert_eq!(shop.receive("").len(), 1);
}

#[test]
fn the_content_of_a_message_is_only_text() {
    let shop = Shop::open();
    shop.send("--body <script>alert(1)</script> --tag <b> --key <b> --property <b>=<b>");
    for path in ["/messages?topic=orders&key=%3Cb%3E", &shop.find("")] {
        shop.browser.get(path).has(&["&lt;script&gt;alert(1)"]).lacks("<script>").lacks("<b>");
    }
    let page = shop.browser.get(&format!("{}&as=bytes", shop.find(""))).has(&["0000  3c 73 63"]);
    shop.browser.get(&page.link("/message/body")).has(&[
        "application/octet-stream",
        "attachment",
        "\r\n\r\n<script>",
    ]);
    shop.send(r#"--key json --body {"z":[],"a":["\",{",123456789012345678901]}"#);
    let indented = "{\n  'z': [],\n  'a': [\n    '\\',{',\n    123456789012345678901\n  ]\n}";
    shop.browser.get(&shop.find("key=json")).has(&[&indented.replace('\'', "&quot;")]);
}

#[test]
fn invalid_addresses_are_explained() {
    let shop = Shop::open();
    shop.send("--body later --delay 1h");
    for (path, status) in [
        ("/nothing", 404),
        ("/messages?topic=orders&since=2026-01-01+10:00:00", 200),
        ("/topic", 400),
        ("/topic?topic=none", 404),
        ("/group?group=%ff", 404),
        ("/leases?after=1_2", 400),
        ("/messages?topic=orders&since=soon", 400),
        ("/messages?topic=orders&after=to_-9223372036854775808_0", 200),
        ("/messages?topic=orders&state=delayed&after=from_9223372036854775807_9", 200),
        ("/message?topic=orders&position=0&broker=unknown", 404),
        (
            &format!("/message?topic=orders&position={}&broker={}", u64::MAX, shop.waybill.broker),
            404,
        ),
        ("/confirm?action=create&topic=a+b", 400),
        ("/confirm?action=create&topic=a&queues=0", 400),
        ("/confirm?action=release&lease=", 400),
    ] {
        shop.browser.get(path).status(status);
    }
}

/// Creates topics, and leases 64 messages that were stored in the same millisecond.
async fn filled(name: &str, topics: std::ops::Range<u32>) -> BrokerRig {
    let rig = BrokerRig::named(name).await;
    let create = |number| {
        Command::request(request::UPDATE_AND_CREATE_TOPIC)
            .with_header(&CreateTopicRequestHeader::new(format!("t{number}"), 1))
    };
    let header = SendMessageRequestHeader {
        topic: "t50".into(),
        producer_group: "p".into(),
        default_topic: "TBW102".into(),
        ..Default::default()
    };
    let batch =
        encode_batch(&vec![BatchItem { body: "x".into(), ..Default::default() }; 64]).unwrap();
    let send = Command::request(request::SEND_BATCH_MESSAGE).with_header(&header).with_body(batch);
    let header = PopMessageRequestHeader {
        consumer_group: "g".into(),
        topic: "t50".into(),
        max_msg_nums: 32,
        invisible_time: 3_600_000,
        poll_time: 60_000,
        ..Default::default()
    };
    let pop = Command::request(request::POP_MESSAGE).with_header(&header);
    for command in topics.map(create).chain([send, pop.clone(), pop]) {
        let answer = rig.broker.handle_boxed(&Peer::local(), command).await.unwrap();
        assert_eq!(answer.code, 0, "{answer:?}");
    }
    rig
}

#[tokio::test(flavor = "multi_thread")]
async fn lists_are_paged_across_brokers_and_a_missing_broker_is_named() {
    let (first, second) = (filled("a", 0..110).await, filled("b", 40..130).await);
    let (_console, browser) =
        Console::start(&["--broker", &first.address, "--broker", &second.address]);
    for (start, row, count) in [
        ("/topics", "/topic?", 130),
        ("/topics?q=T12", "/topic?", 11),
        ("/topics?sort=-Queues", "/topic?", 130),
        ("/leases", "/message?", 128),
        ("/messages?topic=t50", "/message?", 128),
    ] {
        let (mut next, mut rows) = (Some(start.to_owned()), Vec::new());
        while let Some(path) = next.filter(|_| rows.len() <= count) {
            let page = browser.get(&path).status(200);
            assert!(page.links(row).len() <= 50);
            rows.extend(page.links(row));
            next = page.links("after=").pop();
        }
        assert_eq!((rows.len(), BTreeSet::from_iter(&rows).len()), (count, count), "{start}");
    }
    for (sort, first) in [("-Stored", "t50"), ("-Queues", "t100"), ("-Topic", "t99")] {
        let page = browser.get(&format!("/topics?sort={sort}"));
        assert_eq!(page.link("/topic?"), format!("/topic?topic={first}"));
    }
    let address = second.address.clone();
    drop(second);
    browser.wait_for("/", &format!("Broker {address} does not answer"));
    browser.get("/leases").status(200).has(&["64 live leases", "A broker is left out"]);
    browser.get("/topic?topic=t129").status(503);
    let action = browser.get("/confirm?action=delete&topic=t50").link("/action?");
    browser.request("POST", &action).status(303);
    browser.wait_for(&action, "Partly done").has(&[&address]);
}

#[test]
fn a_broker_with_two_addresses_counts_once() {
    let shop = Shop::open();
    shop.send("--body one");
    shop.receive("");
    let alias = shop.waybill.broker.replace("127.0.0.1", "localhost");
    let (_console, browser) =
        Console::start(&["--broker", &shop.waybill.broker, "--broker", &alias]);
    browser.wait_for("/", "1 broker, sampled");
    browser.get("/leases").has(&[">1 live lease<"]);
    browser.confirm(&browser.get("/confirm?action=extend&by=1m"));
    assert_eq!(shop.admin("lease list")["leases"][0]["changes"], 1);
    assert_eq!(shop.admin(&format!("top --broker {alias}"))["total"]["lag"], 1);
}

#[test]
fn a_group_with_fair_shares_shows_its_busiest_keys_and_what_they_wait_for() {
    let shop = Shop::open();
    shop.admin("group create billing --update --fairness-key tenant --max-key-leases 1");
    shop.send("--body one --property tenant=acme");
    shop.send("--body two --property tenant=acme");
    assert_eq!(shop.receive("").len(), 1);
    let cell = "data-label=\"Waits because\">earlier jobs take up the limit on leases of the fairness key (1)";
    shop.browser.wait_for("/group?group=billing", cell).has(&["acme"]);
}

#[test]
fn a_lease_names_its_job_and_its_limit_on_work() {
    let shop = Shop::open();
    let id = shop.send("--body one");
    shop.receive("");
    shop.browser.get("/leases").has(&[&format!(">{id}</a>"), "not renewed"]);
    shop.send("--body two --key scene-17");
    let _worker = shop.work();
    shop.browser.wait_for("/leases", "<span>3h</span>").has(&[">scene-17</a>"]);
    shop.admin("group create billing --update --renew-max-time 12h");
    for page in ["/leases", "/group?group=billing"] {
        shop.browser.get(page).has(&["<span>12h</span>"]);
    }
}
