//! `waybill message dead-letters` and `dismiss`.

use std::process::{Command, Stdio};

use serde_json::{Value, json};

use super::rig::Server;
use crate::support::process::until;

fn count(server: &Server) -> Value {
    server.json("group describe g")["deadLetters"].clone()
}

fn ids(letters: &Value) -> Vec<String> {
    let id = |letter: &Value| letter["messageId"].as_str().unwrap().to_owned();
    letters.as_array().unwrap().iter().map(id).collect()
}

/// With the default delays, the retries would take over three minutes.
#[test]
fn a_job_fails_at_the_groups_pace_and_is_listed_with_its_cause() {
    let server = Server::start("", "--retry-max-times 4 --retry-delays 50ms");
    assert_eq!(server.json("message dead-letters --group g"), json!([]));
    server.send("--key scene-17", "job").ok();
    let mut worker = Command::new(env!("CARGO_BIN_EXE_waybill"))
        .args(["work", "--topic", "t", "--group", "g", "--endpoint", &server.waybill.endpoint])
        .args(["--", "sh", "-c", "echo out of paper >&2; exit 3"])
        .stderr(Stdio::null())
        .spawn()
        .unwrap();
    let waited = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
        until("a dead letter", || count(&server) == 1);
    }));
    worker.kill().unwrap();
    worker.wait().unwrap();
    waited.unwrap();
    let letter = &server.json("message dead-letters --group g")[0];
    assert_eq!(
        json!([letter["topic"], letter["keys"], letter["attempts"]]),
        json!(["t", ["scene-17"], 5])
    );
    let table = server.admin("message dead-letters --group g").ok().out;
    assert!(table.contains("out of paper (exit status: 3)"), "{table}");
}

#[test]
fn dismissed_letters_are_neither_counted_nor_redriven() {
    let server = Server::start("--queues 1", "--retry-max-times 0");
    server.send("--lines", "a\nb\nc\nd\ne\nf").ok();
    assert_eq!(server.receive("g", 32).len(), 6);
    server.admin("lease release --group g").ok();
    until("six dead letters", || count(&server) == 6);
    let all = ids(&server.json("message dead-letters --group g"));
    let first = server.admin("message dead-letters --group g --max 2").ok();
    assert!(first.out.lines().count() == 3 && first.err.contains("--max"), "{}", first.out);

    let dismiss = |options: &str| server.admin(&format!("message dismiss --group g {options}"));
    dismiss("").fails(2, &["--all"]);
    let preview = dismiss("--all --dry-run").ok().out;
    assert!(preview.ends_with("6 dead letters of group g would be dismissed\n"), "{preview}");
    dismiss(&format!("--id {} --id absent", all[0])).fails(1, &["absent", "nothing was dismissed"]);
    let (is_done, screen) = server.in_terminal("message dismiss --group g --all", "no");
    assert!(!is_done && screen.contains("Dismiss 6 dead letters"), "{screen}");
    assert_eq!(count(&server), 6);
    let chosen = dismiss(&format!("--id {} --id {} --output json", all[1], all[4])).json();
    assert_eq!(ids(&chosen["letters"]), [all[1].as_str(), &all[4]]);
    assert_eq!(ids(&dismiss("--max 2 --output json").json()["letters"]), [&*all[0], &all[2]]);

    let server = server.crash();
    assert_eq!(ids(&server.json("message dead-letters --group g")), [&*all[3], &all[5]]);
    assert_eq!(server.json("message redrive --group g --max 1")["letters"][0]["messageId"], all[3]);
    assert_eq!(server.json("message dismiss --group g --all")["dismissed"], 1);
    assert_eq!(count(&server), 0);
    server.admin("message dead-letters --group absent").fails(1, &["there is no group absent"]);
}
