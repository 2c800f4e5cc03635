//! Looking does not consume, and what a command shows cannot steer a terminal.

use std::io::{BufRead, BufReader, Write};
use std::process::{Command, Stdio};

use serde_json::{Value, json};

use crate::support::process::{CommandResult, Dir, Standalone, on_terminal, typed};

/// A server with a topic `t` and a group `g`.
struct Server {
    waybill: Standalone,
    dir: Dir,
}

impl Server {
    fn start() -> Self {
        let dir = Dir::new();
        let waybill = Standalone::start(dir.path(), &["--flush", "async"]);
        let server = Self { waybill, dir };
        server.admin("topic create t --queues 3").ok();
        server.admin("group create g").ok();
        server
    }

    fn admin(&self, line: &str) -> CommandResult {
        self.waybill.admin(&line.split(' ').collect::<Vec<_>>())
    }

    fn client(&self, line: &str) -> CommandResult {
        self.waybill.client(&line.split(' ').collect::<Vec<_>>())
    }

    /// Sends the text with `--lines` or `--json-lines`.
    fn send(&self, options: &str, text: &str) -> CommandResult {
        let file = self.dir.file("lines", text);
        self.client(&format!("message send --topic t {options} --file {}", file.display()))
    }

    fn peek(&self, options: &str) -> Vec<String> {
        let out = self.admin(format!("message peek --topic t --raw {options}").trim()).ok().out;
        out.lines().map(str::to_owned).collect()
    }

    fn lag(&self) -> Value {
        self.admin("group describe g --output json").json()["topics"][0]["lag"].clone()
    }
}

fn program(line: &str) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_waybill"));
    command.args(line.split(' ')).stderr(Stdio::null());
    command
}

#[test]
fn peek_shows_messages_in_order_and_leaves_them() {
    let server = Server::start();
    let numbers: Vec<String> = (0..120).map(|number| number.to_string()).collect();
    server.send("--lines --tag new", &format!("\u{feff}{}\r\n\r\n", numbers.join("\r\n"))).ok();
    server.send("--lines --tag paid --property n=7", "last").ok();
    assert_eq!(server.peek("--max 120"), numbers);
    assert_eq!(server.peek("--tags paid"), ["last"]);
    assert_eq!(server.peek("--sql n=7"), ["last"]);
    assert_eq!(
        server.peek(&format!("--since {}", waybill_ops::clock::now_ms() / 1000 + 60)),
        [""; 0]
    );

    let first = server.client("message receive --topic t --group g --raw --ack").ok().out;
    let rest = server.peek("--group g --max 200");
    assert!(rest.len() == 120 && !rest.contains(&first), "{first} {rest:?}");
    assert_eq!(server.lag(), 120);
    assert_eq!(server.admin("lease list --output json").json()["leases"], json!([]));
    server.admin("message peek --topic t --group misspelled").fails(1, &["misspelled"]);
    server.admin("message peek --topic absent").fails(1, &["absent"]);
    assert!(!server.admin("group list").ok().out.contains("misspelled"));
}

#[test]
fn tail_follows_a_topic_and_its_lines_can_be_sent_again() {
    let server = Server::start();
    server.send("--lines", "a\nb\nc\nd\n").ok();
    let line = format!(
        "message tail --topic t --last 2 --max 3 --output json --broker {}",
        server.waybill.broker
    );
    let mut tail = program(&line).stdout(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(tail.stdout.take().unwrap()).lines().map(Result::unwrap);
    let body = |line: String| serde_json::from_str::<Value>(&line).unwrap()["body"].clone();
    assert_eq!(lines.by_ref().take(2).map(body).collect::<Vec<_>>(), ["c", "d"]);
    server
        .send("--json-lines", r#"{"bodyBase64": "/wA=", "tag": "x", "properties": {"n": 1}}"#)
        .ok();
    let followed = lines.next().unwrap();
    assert!(tail.wait().unwrap().success());

    let line = format!(
        "message send --topic t --json-lines --file - --endpoint {}",
        server.waybill.endpoint
    );
    let mut send = program(&line).stdin(Stdio::piped()).stdout(Stdio::null()).spawn().unwrap();
    send.stdin.take().unwrap().write_all(followed.as_bytes()).unwrap();
    assert!(send.wait().unwrap().success());
    let both = server.admin("message peek --topic t --tags x --output json").json();
    assert_eq!(
        (&both[1]["bodyBase64"], &both[1]["properties"]),
        (&json!("/wA="), &json!({"n": "1"}))
    );
    server
        .send("--json-lines", "{\"body\": 1}\n\n{\"body\": 2, \"tags\": \"x\"}")
        .fails(1, &["sent 1 message, then stopped at line 3", "\"tags\""]);
}

#[test]
fn tail_goes_on_after_a_restart_of_the_broker() {
    let server = Server::start();
    server.send("--lines", "before\n").ok();
    let Server { waybill, dir } = server;
    let broker = waybill.broker.clone();
    let mut tail = program(&format!("message tail --topic t --raw --max 2 --broker {broker}"));
    let mut tail = tail.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let mut notes = BufReader::new(tail.stderr.take().unwrap()).lines().map(Result::unwrap);
    assert!(notes.any(|note| note.starts_with("following")));
    assert_eq!(waybill.stop(), Some(0));
    assert!(notes.any(|note| note.starts_with("waiting for the broker")));
    let server = Server { waybill: Standalone::start_again(&broker, dir.path()), dir };
    server.send("--lines", "after\n").ok();
    let done = tail.wait_with_output().unwrap();
    assert_eq!((done.status.code(), &done.stdout[..]), (Some(0), &b"before\nafter\n"[..]));
}

#[test]
fn a_query_without_a_match_needs_only_the_right_to_read() {
    let dir = Dir::new();
    let user = "{accessKey: u, secretKey: key, permissions: [{topic: t, actions: [PUB, SUB]}]}";
    let users = dir.file("users.yaml", &format!("users: [{user}]\n"));
    let config = json!({
        "authenticationEnabled": true, "authorizationEnabled": true, "usersFilePath": users,
        "backendRequestTimeoutMillis": 60_000,
    });
    let config = dir.file("sidecar.json", &config.to_string());
    let waybill = Standalone::start(dir.path(), &["--sidecar-config", config.to_str().unwrap()]);
    for line in [
        format!("message send --topic t --body b --endpoint {}", waybill.endpoint),
        format!("message query --topic t --key absent --broker {}", waybill.broker),
    ] {
        let keys = [("WAYBILL_ACCESS_KEY", "u"), ("WAYBILL_SECRET_KEY", "key")];
        let done = program(&line).envs(keys).output().unwrap();
        assert!(done.status.success(), "{done:?}");
    }
}

#[test]
fn a_message_that_cannot_be_written_is_not_acknowledged() {
    let server = Server::start();
    server.send("--lines", "a\nb\n").ok();
    let (reader, closed) = std::io::pipe().unwrap();
    drop(reader);
    let full = std::fs::File::create("/dev/full").unwrap();
    for output in [Stdio::from(closed), Stdio::from(full)] {
        let line = format!(
            "message receive --topic t --group g --ack --endpoint {}",
            server.waybill.endpoint
        );
        assert_eq!(program(&line).stdout(output).status().unwrap().code(), Some(1));
    }
    assert_eq!(server.lag(), 2);
}

#[test]
fn a_failure_that_cannot_be_written_keeps_its_exit_code() {
    let (reader, closed) = std::io::pipe().unwrap();
    drop(reader);
    let full = std::fs::File::create("/dev/full").unwrap();
    for errors in [Stdio::from(closed), Stdio::from(full)] {
        let mut peek = program("message peek --topic t --broker 127.0.0.1:1");
        assert_eq!(peek.stderr(errors).status().unwrap().code(), Some(69));
    }
}

#[test]
fn a_receive_that_only_looks_creates_no_group() {
    let server = Server::start();
    server.send("--lines", "a\n").ok();
    let receive = "message receive --topic t --group curious";
    server.client(receive).fails(1, &["no group curious", "waybill message peek"]);
    assert!(!server.admin("group list").ok().out.contains("curious"));
    assert!(server.client(&format!("{receive} --ack")).ok().out.contains("acknowledged"));
}

#[test]
fn a_filtered_receive_says_that_it_skips() {
    let server = Server::start();
    server.send("--lines --tag paid", "a\nb\n").ok();
    let receive = "message receive --topic t --group g --tags paid";
    assert!(server.client(receive).ok().err.contains("group g skips"));
    assert!(!server.client(&format!("{receive} --skip-others")).ok().err.contains("skips"));
}

#[test]
fn text_of_a_producer_neither_steers_nor_forges_lines() {
    const TEXT: &str = "\u{1b}[31m\u{9b}0m\u{202e}\nforged";
    let server = Server::start();
    let line = json!({"body": TEXT, "keys": ["k"], "properties": {"p": "\u{202e}"}});
    server.send("--json-lines", &line.to_string()).ok();
    let found = server.admin("message peek --topic t --output json").json();
    assert_eq!(found[0]["body"], TEXT);
    let id = found[0]["messageId"].as_str().unwrap();
    for shown in [
        server.admin("message peek --topic t"),
        server.admin("message peek --topic t --output json"),
        server.admin("message tail --topic t --max 1"),
        server.admin("message query --topic t --key k"),
        server.admin(&format!("message describe --topic t --id {id}")),
        server.client("message receive --topic t --group g"),
    ] {
        let out = shown.ok().out;
        assert!(out.contains("202e") && !out.contains("\nforged"), "{out:?}");
        assert!(!out.contains(['\u{1b}', '\u{9b}', '\u{202e}']), "{out:?}");
    }
    assert_eq!(server.peek("--max 1").join("\n"), TEXT, "a pipe gets the body unchanged");
}

/// Runs a shell line in a terminal of 80 × 24.
fn in_terminal(line: &str) -> std::process::Child {
    let mut script = on_terminal(&format!("stty rows 24 cols 80; {}", typed(line)));
    script.spawn().expect("util-linux's script is installed")
}

#[test]
fn in_a_terminal_a_filter_needs_consent() {
    let server = Server::start();
    let line = format!(
        "message receive --topic t --group g --tags x --endpoint {}",
        server.waybill.endpoint
    );
    let mut receive = in_terminal(&line);
    let _open = receive.stdin.take();
    let done = receive.wait_with_output().unwrap();
    assert_eq!(done.status.code(), Some(2));
    assert!(String::from_utf8_lossy(&done.stdout).contains("--skip-others"));
}

#[test]
fn top_fits_its_terminal_and_quits_on_q() {
    let server = Server::start();
    for number in 0..9 {
        server.admin(&format!("group create {}-{number} --paused true", "long".repeat(9))).ok();
    }
    let mut top = in_terminal(&format!("top --broker {}", server.waybill.broker));
    let mut screens = BufReader::new(top.stdout.take().unwrap()).split(b'\x1b').map(Result::unwrap);
    let screen = screens.find(|screen| screen.starts_with(b"[J")).expect("a screen");
    let screen = String::from_utf8_lossy(&screen[2..]).into_owned();
    assert!(screen.contains("is paused") && screen.contains("DEAD"), "{screen}");
    assert!(screen.lines().count() < 24, "{screen}");
    assert!(screen.lines().all(|line| line.chars().count() <= 80), "{screen}");
    top.stdin.as_ref().unwrap().write_all(b"q").unwrap();
    screens.for_each(drop);
    assert!(top.wait().unwrap().success());
}

#[test]
fn a_user_who_may_not_look_is_not_sent_for_a_super_user() {
    let dir = Dir::new();
    let users = dir.file("users.yaml", "users: [{accessKey: shop, secretKey: key}]\n");
    let keys = "authenticationEnabled: true\nauthorizationEnabled: true";
    let file = dir.file("s.yaml", &format!("{keys}\nusersFilePath: {}\n", users.display()));
    let waybill = Standalone::start(dir.path(), &["--sidecar-config", file.to_str().unwrap()]);
    let peek = Command::new(env!("CARGO_BIN_EXE_waybill"))
        .args(["message", "peek", "--topic", "t", "--broker", &waybill.broker])
        .envs([("WAYBILL_ACCESS_KEY", "shop"), ("WAYBILL_SECRET_KEY", "key")])
        .output()
        .unwrap();
    let said = String::from_utf8_lossy(&peek.stderr);
    assert!(said.contains("granting that right") && !said.contains("super user"), "{said}");
}
