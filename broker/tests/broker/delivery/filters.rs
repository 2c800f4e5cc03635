//! Filters, tested through the requests of a real broker.

use crate::job_rules::group;
use crate::support::{Got, Rig};
use waybill_protocol::message::properties;
use waybill_protocol::remoting::codes::{request, response};
use waybill_protocol::remoting::{
    Command, PopMessageRequestHeader, SUBSCRIBED_TOPICS, SendMessageRequestHeader,
    SubscriptionGroupConfig,
};
use waybill_store::Keyspace;

async fn rig() -> Rig {
    let rig = Rig::new();
    rig.topic("t", 1).await;
    rig.group("g").await;
    rig
}

async fn send_with(rig: &Rig, id: &str, pairs: &[(&str, &str)]) {
    let plain = Rig::send_command("t", id, None, id);
    let mut header = SendMessageRequestHeader::decode_v2(&plain.ext).unwrap();
    for (name, value) in pairs {
        properties::set(header.properties.as_mut().unwrap(), name, value);
    }
    rig.ok(Command::request(request::SEND_MESSAGE_V2).with_header(&header).with_body(plain.body))
        .await;
}

fn asked(
    rig: &Rig,
    group: &str,
    client: &str,
    kind: &str,
    expression: &str,
) -> PopMessageRequestHeader {
    PopMessageRequestHeader {
        exp_type: Some(kind.into()),
        exp: Some(expression.into()),
        client_id: Some(client.into()),
        ..rig.pop_command(group, "t", 32, 60_000)
    }
}

async fn found(rig: &Rig, header: PopMessageRequestHeader) -> Vec<String> {
    let answer = rig.pop_raw(header).await;
    if answer.code == response::POLLING_TIMEOUT {
        return Vec::new();
    }
    rig.got(&answer).iter().map(Got::id).collect()
}

fn metrics(rig: &Rig) -> String {
    let mut text = String::new();
    let registry = rig.broker.metrics().registry();
    prometheus_client::encoding::text::encode(&mut text, &registry.lock()).unwrap();
    text
}

/// Covers odd names, misleading values and every kind of condition. Each group receives exactly its
/// matches, a missing property is NULL, and filtered messages do not count as lag.
#[tokio::test]
async fn filters_handle_odd_names_and_values() {
    let rig = rig().await;
    send_with(&rig, "1", &[("a/b/c", "x"), ("code", "007"), ("flag", "true"), ("n", "5")]).await;
    send_with(
        &rig,
        "2",
        &[("a/b/c", "y"), ("颜色", "红"), ("colour", "红"), ("flag", "yes"), ("n", "50")],
    )
    .await;
    send_with(&rig, "3", &[("empty", ""), ("n", "five")]).await;
    let cases: [(&str, &[&str]); 12] = [
        ("colour = '红'", &["2"]),
        ("code = '007'", &["1"]),
        ("flag = TRUE", &["1"]),
        ("flag = 'true'", &["1"]),
        ("n BETWEEN 1 AND 10", &["1"]),
        ("n IN ('5', '50')", &["1", "2"]),
        ("n > 10", &["2"]),
        ("flag IS NULL", &["3"]),
        ("flag IS NOT NULL AND NOT n = 50", &["1"]),
        ("missing = 'x' OR missing <> 'x'", &[]),
        ("missing IS NULL", &["1", "2", "3"]),
        ("n < 10 OR flag = 'yes'", &["1", "2"]),
    ];
    for (at, (condition, wanted)) in cases.into_iter().enumerate() {
        let group = format!("g{at}");
        rig.group(&group).await;
        assert_eq!(
            found(&rig, asked(&rig, &group, "c", "SQL92", condition)).await,
            wanted,
            "{condition}"
        );
    }
    for broken in [
        "a >>> 5",
        "a = ",
        "(a = 1",
        "a BETWEEN 1",
        "a IN ()",
        "'",
        "AND",
        "颜色 = '红'",
        "a/b/c = 'x'",
    ] {
        let answer = rig.pop_raw(asked(&rig, "g", "c", "SQL92", broken)).await;
        assert_eq!(answer.code, response::SUBSCRIPTION_PARSE_FAILED, "{broken}");
    }
}

/// Of two tags with the same hash, only the exact match is delivered, and the other leaves no lag.
#[tokio::test]
async fn tags_with_equal_hashes_are_distinguished() {
    let rig = rig().await;
    for (id, tag) in [("1", "AaAa"), ("2", "BBBB"), ("3", "AaBB"), ("4", "AaAa"), ("5", "aaaa")] {
        rig.send_tagged("t", id, tag).await;
    }
    let header = asked(&rig, "g", "c", "TAG", "AaAa");
    let got = rig.got(&rig.pop_raw(header.clone()).await);
    assert_eq!(got.iter().map(Got::id).collect::<Vec<_>>(), ["1", "4"]);
    for got in &got {
        assert_eq!(rig.ack("g", "t", &got.handle).await, response::SUCCESS);
    }
    assert!(found(&rig, header).await.is_empty());
    assert!(
        metrics(&rig)
            .contains("rocketmq_consumer_lag_messages{topic=\"t\",consumer_group=\"g\"} 0")
    );
}

/// Members with different topics are reported while they differ, whichever topic they poll.
#[tokio::test]
async fn members_with_different_topics_are_reported() {
    let rig = rig().await;
    rig.topic("u", 1).await;
    rig.group("other").await;
    let ask = async |client: &str, topic: &str, subscribed: Option<&str>| {
        let header = PopMessageRequestHeader {
            client_id: Some(client.into()),
            ..rig.pop_command("g", topic, 32, 60_000)
        };
        let mut command = Command::request(request::POP_MESSAGE).with_header(&header);
        if let Some(topics) = subscribed {
            command.ext.set(SUBSCRIBED_TOPICS, topics);
        }
        assert_eq!(rig.call(command).await.code, response::POLLING_TIMEOUT);
    };
    let line = "waybill_consumer_differing_topics{consumer_group=\"g\"} 2";
    for (client, topic) in [("one", "t"), ("two", "t"), ("one", "u")] {
        ask(client, topic, Some("t,u")).await;
    }
    ask("three", "u", None).await;
    assert!(
        !metrics(&rig).contains("waybill_consumer_differing_topics{"),
        "no difference is known yet"
    );
    ask("two", "t", Some("t")).await;
    assert!(metrics(&rig).contains(line), "{}", metrics(&rig));
    let counts = rig.broker.core().inspect.counts(Some("g"), None).unwrap();
    assert_eq!(counts[0].differing_topics, ["t,u", "t"], "as `waybill group describe` shows it");
    let others = rig.broker.core().inspect.counts(Some("other"), None).unwrap();
    assert_eq!(others[0].differing_topics, [""; 0]);
    rig.clock.advance(30_000);
    ask("one", "u", Some("t,u")).await;
    assert!(metrics(&rig).contains(line));
    rig.clock.advance(30_000);
    assert!(
        !metrics(&rig).contains("waybill_consumer_differing_topics{"),
        "the second member stopped polling"
    );
}

/// Two members of a group with different filters are reported for as long as both poll.
#[tokio::test]
async fn members_with_different_filters_are_reported() {
    let rig = rig().await;
    let line = "waybill_consumer_differing_filters{topic=\"t\",consumer_group=\"g\"} 2";
    found(&rig, asked(&rig, "g", "one", "TAG", "A||B")).await;
    found(&rig, asked(&rig, "g", "two", "TAG", "B || A")).await;
    assert!(!metrics(&rig).contains("waybill_consumer_differing_filters{"), "they take the same");
    found(&rig, asked(&rig, "g", "two", "TAG", "A")).await;
    assert!(metrics(&rig).contains(line), "{}", metrics(&rig));
    let counts = rig.broker.core().inspect.counts(Some("g"), None).unwrap();
    assert_eq!(
        counts[0].topics[0].differing_filters,
        ["A||B", "A"],
        "as `waybill group describe` shows it"
    );
    rig.clock.advance(30_000);
    found(&rig, asked(&rig, "g", "one", "TAG", "A||B")).await;
    assert!(metrics(&rig).contains(line));
    rig.clock.advance(30_000);
    assert!(
        !metrics(&rig).contains("waybill_consumer_differing_filters{"),
        "the second asks no more"
    );
}

/// Longer than a filter stays in use after its last poll.
const FORGOTTEN_MS: i64 = 121_000;

async fn finish(rig: &Rig, client: &str, kind: &str, expression: &str) -> Vec<String> {
    let mut ids = Vec::new();
    loop {
        let answer = rig.pop_raw(asked(rig, "g", client, kind, expression)).await;
        if answer.code == response::POLLING_TIMEOUT {
            return ids;
        }
        for got in rig.got(&answer) {
            assert_eq!(rig.ack("g", "t", &got.handle).await, response::SUCCESS);
            ids.push(got.id());
        }
    }
}

#[tokio::test]
async fn a_message_is_left_to_the_member_that_wants_it() {
    let filters = [("TAG", "refunded"), ("SQL92", "TAGS = 'refunded'")];
    for ((kind, refunds), is_fair) in filters.into_iter().zip([false, true]) {
        let rig = rig().await;
        if is_fair {
            rig.group_with(group("g", &[("fairness.key", "tenant")])).await;
        }
        // Both have one name, as workers over HTTP on one host do.
        finish(&rig, "host", kind, refunds).await;
        for number in 0..9 {
            let tag = ["refunded", "paid", "other"][number % 3];
            rig.send_tagged("t", &number.to_string(), tag).await;
        }
        assert_eq!(finish(&rig, "host", "TAG", "paid").await, ["1", "4", "7"]);
        assert_eq!(finish(&rig, "host", kind, refunds).await, ["0", "3", "6"]);
        assert_eq!(finish(&rig, "host", "TAG", "*").await, [""; 0], "nobody wanted the rest");
    }
}

#[tokio::test]
async fn a_left_message_keeps_its_place_in_its_message_group() {
    let rig = Rig::new();
    rig.topic("t", 1).await;
    rig.group_with(SubscriptionGroupConfig { consume_message_orderly: true, ..group("g", &[]) })
        .await;
    finish(&rig, "new", "TAG", "refunded").await;
    for (id, tag, key) in [("1", "refunded", "a"), ("2", "paid", "a"), ("3", "paid", "b")] {
        send_with(&rig, id, &[(properties::TAGS, tag), (properties::SHARDING_KEY, key)]).await;
    }
    assert_eq!(finish(&rig, "old", "TAG", "paid").await, ["3"]);
    assert_eq!(finish(&rig, "new", "TAG", "refunded").await, ["1"]);
    assert_eq!(finish(&rig, "old", "TAG", "paid").await, ["2"]);
}

#[tokio::test]
async fn a_filter_lasts_while_its_member_works_and_ends_with_it() {
    let rig = rig().await;
    rig.send_tagged("t", "long", "refunded").await;
    let receive = PopMessageRequestHeader {
        invisible_time: 10 * FORGOTTEN_MS,
        ..asked(&rig, "g", "old", "TAG", "refunded")
    };
    let long = rig.got(&rig.pop_raw(receive).await).remove(0);
    rig.send_tagged("t", "left", "refunded").await;
    rig.clock.advance(FORGOTTEN_MS);
    let lag = |count| {
        format!("rocketmq_consumer_lag_messages{{topic=\"t\",consumer_group=\"g\"}} {count}")
    };
    finish(&rig, "new", "TAG", "paid").await;
    assert_eq!(rig.ack("g", "t", &long.handle).await, response::SUCCESS);
    assert!(metrics(&rig).contains(&lag(1)));
    rig.clock.advance(FORGOTTEN_MS);
    finish(&rig, "new", "TAG", "paid").await;
    assert!(metrics(&rig).contains(&lag(0)));
}

#[tokio::test]
async fn a_restart_keeps_the_filters_of_the_members() {
    for (kind, refunds) in [("TAG", "refunded"), ("SQL92", "TAGS = 'refunded'"), ("TAG", "*")] {
        let rig = rig().await;
        finish(&rig, "new", "TAG", "paid").await;
        finish(&rig, "old", kind, refunds).await;
        for (id, tag) in [("1", "refunded"), ("2", "paid")] {
            rig.send_tagged("t", id, tag).await;
        }
        rig.clock.advance(FORGOTTEN_MS);
        let rig = rig.reopen();
        assert_eq!(finish(&rig, "new", "TAG", "paid").await, ["2"]);
        assert_eq!(finish(&rig, "old", kind, refunds).await, ["1"], "{refunds}");
        rig.clock.advance(FORGOTTEN_MS);
        rig.send_tagged("t", "3", "paid").await;
        assert_eq!(finish(&rig, "new", "TAG", "paid").await, ["3"]);
        rig.send_tagged("t", "4", "refunded").await;
        let rig = rig.reopen();
        finish(&rig, "new", "TAG", "paid").await;
        assert_eq!(finish(&rig, "old", kind, refunds).await, [""; 0], "its filter had ended");
    }
}

async fn filter_rows(rig: &Rig) -> usize {
    let store = rig.broker.core().state.store().clone();
    store.barrier().await.unwrap();
    store.scan(Keyspace::Meta, b"filters/").unwrap().len()
}

#[tokio::test]
async fn only_a_group_that_filters_has_a_row_which_ends_with_it_or_its_topic() {
    let rig = rig().await;
    rig.group("other").await;
    finish(&rig, "c", "TAG", "*").await;
    assert_eq!(filter_rows(&rig).await, 0);
    for group in ["g", "other"] {
        found(&rig, asked(&rig, group, "c", "TAG", "paid")).await;
    }
    let rig = rig.reopen();
    assert_eq!(filter_rows(&rig).await, 2);
    rig.broker.core().manage.delete_group("g").await.unwrap();
    assert_eq!(filter_rows(&rig).await, 1);
    rig.broker.core().manage.delete_topic("t").await.unwrap();
    assert_eq!(filter_rows(&rig).await, 0);
}

#[tokio::test]
async fn a_job_queue_refuses_a_filter() {
    let rig = Rig::new();
    rig.ok(crate::schedules::create_queue(serde_json::json!({}))).await;
    rig.send_tagged("q", "1", "encode").await;
    let receive = |kind, expression| PopMessageRequestHeader {
        topic: "q".into(),
        ..asked(&rig, "q", "c", kind, expression)
    };
    for (kind, expression) in [("TAG", "resize"), ("SQL92", "a = 1")] {
        let answer = rig.pop_raw(receive(kind, expression)).await;
        assert_eq!(answer.code, response::SUBSCRIPTION_PARSE_FAILED);
    }
    assert_eq!(found(&rig, receive("TAG", "*")).await, ["1"]);
}
