//! `waybill message send` with files as users save them.

use std::io::Write;
use std::process::{Command, Stdio};

use serde_json::json;

use super::rig::Server;
use crate::support::process::{program, until};

#[test]
fn json_values_arrive_as_they_were_written() {
    let server = Server::start("--type fifo --queues 1", "");
    let body = r#"{"price": 1.10, "id": 123456789012345678901234, "note": "}, \""}"#;
    let rest = r#""keys": [7, "b"], "properties": {"n": 1.0}, "messageGroup": "m", "tag": null"#;
    let file = format!(
        "\u{feff}{{\"body\": {body}, {rest}}}\r\n \r\n\u{feff} {{{rest},\"body\":\"caf\\u00e9\"}}"
    );
    server.send("--json-lines", file).ok();
    assert_eq!(server.stored(), [body, "café"]);
    let printed = server.json("message peek --topic t")[0].to_string();
    server.send("--json-lines", printed).ok();
    let copy = &server.json("message peek --topic t")[2];
    assert_eq!(
        json!([copy["body"], copy["keys"], copy["properties"]["n"], copy["messageGroup"]]),
        json!([body, ["7", "b"], "1.0", "m"])
    );
}

#[test]
fn a_bad_line_is_named_with_its_cause() {
    let server = Server::start("", "");
    let cases: [(&str, &[u8], &[&str]); 7] = [
        ("--lines", b"a\rb\r", &["line 1", "CR alone"]),
        ("--lines", b"a\rb\n", &["line 1", "CR alone"]),
        ("--lines", b"\xff\xfea\0\n\0", &["line 1", "UTF-16"]),
        ("--json-lines", b"{\"body\": \"caf\xe9\"}", &["line 1", "UTF-8"]),
        ("--json-lines", b"[{\"body\": 1}]", &["line 1", "array"]),
        ("--json-lines", b"{\n\"body\": 1\n}", &["line 1", "does not end on its line"]),
        ("--json-lines", b"{\"body\": 1}\n\n{\"body\": NaN}", &["line 3", "column 10", "-n +3"]),
    ];
    for (option, file, said) in cases {
        server.send(option, file).fails(1, said);
    }
    assert_eq!(server.stored(), ["1"]);
}

#[test]
fn a_printed_message_is_sent_again_with_its_priority_or_lite_topic() {
    for (kind, option, field, value) in [
        ("priority", "--priority 5", "priority", json!(5)),
        ("lite", "--lite-topic a", "liteTopic", json!("a")),
    ] {
        let server = Server::start(&format!("--type {kind}"), "");
        server.send(option, "x").ok();
        let line = server.admin("message tail --topic t --max 1 --output json").ok().out;
        server.send("--json-lines", line).ok();
        let stored = server.json("message peek --topic t");
        assert_eq!([&stored[0][field], &stored[1][field]], [&value, &value]);
    }
}

#[test]
fn an_interrupted_send_says_how_many_lines_are_stored() {
    let server = Server::start("", "");
    let send =
        ["message", "send", "--topic", "t", "--lines", "--endpoint", &server.waybill.endpoint];
    let mut sender =
        program().args(send).stdin(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let mut input = sender.stdin.take().unwrap();
    std::thread::spawn(move || while input.write_all(b"job\n").is_ok() {});
    let stored = || server.json("topic purge t --dry-run")["messages"].as_u64().unwrap();
    until("some lines are sent", || stored() > 1);
    Command::new("kill").args(["-INT", &sender.id().to_string()]).status().unwrap();
    let done = sender.wait_with_output().unwrap();
    let said = String::from_utf8_lossy(&done.stderr);
    assert_eq!(done.status.code(), Some(130), "{said}");
    assert!(said.contains(&format!("sent {} messages, then", stored())), "{said}");
    assert!(said.contains(&format!("tail -n +{}\n", stored() + 1)), "{said}");
}

#[test]
fn many_lines_keep_their_order_and_stop_at_a_refused_one() {
    let server = Server::start("--queues 1", "");
    let body = |number: u32| if number == 900 { String::new() } else { number.to_string() };
    let lines: Vec<_> = (1..=1_000).map(|it| json!({"body": body(it)}).to_string()).collect();
    let said = "sent 899 messages, then stopped at line 900";
    server.send("--json-lines", lines.join("\n")).fails(1, &[said]);
    let stored = server.admin("message peek --topic t --raw --max 1000").ok().out;
    assert!(stored.lines().eq((1..900).map(body)), "{stored}");
}

#[test]
fn only_parallel_lines_are_stored_behind_a_refused_one_and_are_named() {
    let server = Server::start("", "");
    let line = |it| json!({"body": if it == 99 { "" } else { "x" }, "keys": it}).to_string();
    let lines: Vec<_> = (1..=100).map(line).collect();
    let said = "sent 99 messages, then stopped at line 99: the lines up to 100 are sent, except 99";
    let file = lines.join("\n") + "\n";
    server.send("--json-lines --parallel", &file).fails(1, &[said]);
    assert_eq!(server.stored().len(), 99);
    server.admin("topic purge t").ok();
    server.send("--json-lines", &file).fails(1, &["sent 98 messages, then stopped at line 99"]);
    assert_eq!(server.stored().len(), 98);
}

#[test]
fn only_a_copy_drops_a_priority_that_its_topic_cannot_take() {
    let copies = concat!(r#"{"messageId": "01", "priority": 2, "body": "x"}"#, "\n").repeat(2);
    for (kind, options) in [("normal", ""), ("fifo", "--message-group a")] {
        let server = Server::start(&format!("--type {kind}"), "");
        let sent = server.send(&format!("--json-lines {options}"), &copies).ok();
        assert_eq!((sent.out.trim(), sent.err.as_str()), ("sent 2 messages to t", ""));
        server.send("--json-lines", r#"{"priority": 2, "body": "y"}"#).fails(1, &["line 1"]);
        assert_eq!(server.stored(), ["x", "x"]);
    }
}

#[test]
fn a_copy_takes_the_deadline_of_the_option() {
    let server = Server::start("", "");
    let deadline = waybill_protocol::expiry::DEADLINE;
    let copy =
        serde_json::json!({"messageId": "01", "body": "x", "properties": {deadline: "1234"}});
    server.send("--json-lines --expire-after 1h", copy.to_string()).ok();
    let stored = server.admin("message peek --topic t").ok().out;
    assert!(stored.contains(deadline) && !stored.contains("=1234\n"), "{stored}");
}
