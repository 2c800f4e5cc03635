//! One address reaches every broker, and the endpoint.

use serde_json::{Value, json};

use super::Shell;
use crate::support::process::{Dir, Standalone, reserve, until};

/// Two brokers, of which `a` knows `b`, and a shell that has the address of `a`.
struct Two {
    a: Standalone,
    b: Standalone,
    shell: Shell,
    _dirs: [Dir; 2],
}

fn start(dir: &Dir, config: &str) -> Standalone {
    let file = dir.file("broker.yaml", config);
    Standalone::start(dir.path(), &["--flush", "async", "--broker-config", file.to_str().unwrap()])
}

fn two() -> Two {
    let dirs = [Dir::new(), Dir::new()];
    let b = start(&dirs[1], "brokerName: b");
    let a = start(&dirs[0], &format!("brokerName: a\nclusterBrokers: {}", b.broker));
    let shell = Shell(vec![("WAYBILL_CLUSTER", a.broker.clone())]);
    Two { a, b, shell, _dirs: dirs }
}

fn column(list: &Value, key: &str) -> Value {
    list.as_array().unwrap().iter().map(|item| item[key].clone()).collect()
}

#[test]
fn changes_reach_all_brokers_unless_one_is_named() {
    let Two { a, b, shell, _dirs } = two();
    assert_eq!(shell.json("topic create orders --queues 1")["result"], "created");
    shell.run("group create billing").ok();
    b.admin(&["topic", "describe", "orders"]).ok();
    b.admin(&["group", "describe", "billing"]).ok();

    shell.run(&format!("topic create local --broker {}", a.broker)).ok();
    b.admin(&["group", "create", "billing", "--retry-max-times", "1", "--update"]).ok();
    let topics = shell.json("topic list");
    assert_eq!(column(&topics, "name"), json!(["local", "orders"]));
    assert_eq!(column(&topics, "brokers"), json!([["a"], ["a", "b"]]));
    assert!(shell.run("topic list").ok().out.contains("local is missing on b"));
    assert!(shell.run("group list").ok().out.contains("billing has different settings on a, b"));
    assert_eq!(column(&shell.json("topic describe orders")["queues"], "broker"), json!(["a", "b"]));
    assert_eq!(column(&shell.json("topic describe local")["brokers"], "broker"), json!(["a"]));
    shell.run("topic describe none").fails(1, &["there is no topic none"]);
    assert_eq!(shell.json("top")["brokers"].as_array().unwrap().len(), 2);

    shell.run("topic delete orders").ok();
    b.admin(&["topic", "describe", "orders"]).fails(1, &["there is no topic"]);
}

#[test]
fn messages_and_leases_are_found_on_any_broker() {
    let Two { a: _a, b, shell, _dirs } = two();
    shell.run("topic create t --queues 1").ok();
    shell.run("group create g").ok();
    // Without an endpoint, these go to the one that `a` names.
    let on_b = shell.with("WAYBILL_ENDPOINT", &b.endpoint);
    let mut ids = Vec::new();
    for shell in [&shell, &on_b] {
        ids.push(shell.json("message send --topic t --key k --body x")["messageId"].clone());
        shell.run("message receive --topic t --group g --invisible 1h").ok();
    }
    assert_eq!(shell.json("message peek --topic t").as_array().unwrap().len(), 2);
    assert_eq!(shell.json("message query --topic t --key k").as_array().unwrap().len(), 2);
    let id = ids[1].as_str().unwrap();
    assert_eq!(shell.json(&format!("message describe --topic t --id {id}"))[0]["broker"], "b");
    assert_eq!(column(&shell.json("group describe g")["topics"], "inFlight"), json!([2]));
    assert_eq!(column(&shell.json("lease list")["leases"], "broker"), json!(["a", "b"]));
    assert_eq!(shell.json("lease extend --group g --by 1.5m")["changed"], 2);

    shell.run("lease release --group g --queue 0").fails(2, &["one broker", &b.broker]);
    shell.run("message cancel --topic t --group g --key k").fails(1, &["2 brokers", "--id"]);
    shell.run(&format!("message cancel --topic t --group g --id {id}")).ok();
    assert_eq!(column(&shell.json("lease list")["leases"], "broker"), json!(["a"]));
    // Only one job with the key is unfinished now.
    shell.run("message cancel --topic t --group g --key k").ok();
    assert_eq!(shell.json("lease list")["leases"], json!([]));
}

#[test]
fn a_silent_broker_is_never_skipped_silently() {
    let (dir, port) = (Dir::new(), reserve("127.0.0.1:0"));
    let silent = port.local_addr().unwrap().to_string();
    let a = start(&dir, &format!("clusterBrokers: {silent}"));
    a.admin(&["topic", "create", "orders"]).ok();
    for cluster in [a.broker.clone(), format!("{silent},{}", a.broker)] {
        let shell = Shell(vec![("WAYBILL_CLUSTER", cluster)]);
        let listed = shell.run("topic list");
        listed.fails(69, &["1 of 2 brokers failed", &silent]);
        assert!(listed.out.contains("orders"), "{}", listed.out);
        shell.run("topic create more").fails(69, &[&silent]);
    }
}

#[test]
fn a_pause_a_dismissal_and_a_purge_cover_all_brokers() {
    let Two { a: _a, b, shell, _dirs } = two();
    let on_b = shell.with("WAYBILL_ENDPOINT", &b.endpoint);
    shell.run("topic create t --queues 1").ok();
    b.admin(&["group", "create", "g", "--retry-max-times", "0"]).ok();
    // The broker that lacks the group gets it, with its settings.
    shell.run("group pause g").ok();
    shell.run("message receive --topic t --group g").fails(1, &["paused"]);
    shell.run("group resume g").ok();
    let dead = || shell.json("message dead-letters --group g");
    let mut ids = Vec::new();
    for (at, body) in [(&on_b, "1"), (&shell, "2"), (&on_b, "3")] {
        ids.push(at.json(&format!("message send --topic t --body {body}"))["messageId"].clone());
        at.run("message receive --topic t --group g").ok();
        shell.run("lease release --group g").ok();
        until("a dead letter", || column(&dead(), "messageId") == json!(ids));
    }
    assert_eq!(shell.run("message tail --topic t --last 2 --max 2 --raw").ok().out, "2\n3\n");
    assert_eq!(shell.json("message dismiss --group g --max 2")["dismissed"], 2);
    assert_eq!(column(&dead(), "messageId"), json!([ids[2]]));
    assert_eq!(shell.json("message redrive --group g --all")["moved"], 1);
    assert_eq!(shell.json("group reset --group g --topic t --to earliest")["again"], 3);
    assert_eq!(shell.json("topic purge t")["messages"], 4);
    assert_eq!(shell.json("message peek --topic t"), json!([]));
}
