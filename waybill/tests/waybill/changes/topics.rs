//! `waybill topic update`, `purge` and `delete`.

use serde_json::json;

use super::rig::Server;
use crate::support::process::until;

#[test]
fn an_update_changes_only_what_it_names_and_creates_nothing() {
    let server = Server::start("--type fifo --queues 2", "");
    assert_eq!(server.json("topic update t --queues 4 --dry-run")["result"], "would be updated");
    assert_eq!(server.json("topic describe t")["readQueues"], 2);
    assert_eq!(server.json("topic update t --queues 4")["result"], "updated");
    assert_eq!(server.json("topic update t --queues 4")["result"], "unchanged");
    let topic = server.json("topic describe t");
    assert_eq!((&topic["readQueues"], &topic["messageType"]), (&json!(4), &json!("FIFO")));
    server.admin("topic update absent --queues 4").fails(1, &["there is no topic absent"]);
    server.admin("topic purge absent").fails(1, &["there is no topic absent"]);
}

#[test]
fn a_dry_run_fails_where_the_update_would() {
    let server = Server::start("--queues 2", "");
    server.send("--lines", "a\nb\nc\nd").ok();
    server.admin("topic update t --queues 1 --dry-run").fails(1, &["would refuse"]);
    server.admin("topic update t --queues 1").fails(1, &["refused"]);
}

#[test]
fn a_purge_ends_every_message_for_good() {
    let server = Server::start("--type mixed --queues 3 --unfinished keep", "");
    server.send("--lines", "a\nb\nc\nd\ne").ok();
    server.send("--delay 1h", "later").ok();
    let running = server.receive("g", 1);
    let preview = server.admin("topic purge t --dry-run").ok().out;
    let counts = "5 messages (5 unfinished by g, 1 leased now)\nkept: 1 delayed\n";
    assert_eq!(preview, format!("topic t would be purged: {counts}"));
    assert_eq!(server.stored().len(), 5);
    assert_eq!(server.admin("topic purge t").ok().out, format!("topic t purged: {counts}"));
    assert_eq!(server.json("lease list")["leases"], json!([]));
    let handle = running[0]["receiptHandle"].as_str().unwrap();
    server.waybill.client(&["message", "ack", "--topic", "t", "--group", "g", handle]).ok();

    let server = server.crash();
    assert_eq!(server.json("topic purge t --dry-run")["messages"], 0);
    server.send("--lines", "new").ok();
    server.admin("group reset --group g --topic t --to earliest").ok();
    assert_eq!(server.stored(), ["new"]);
    server.admin("group create fresh").ok();
    for group in ["g", "fresh"] {
        let received = server.receive(group, 32);
        assert_eq!((received.len(), &received[0]["body"]), (1, &json!("new")));
    }
    assert_eq!(server.json("topic describe t")["delayed"], 1);
}

#[test]
fn a_purge_of_older_messages_frees_their_message_group() {
    let server = Server::start("--type fifo --queues 1", "--orderly");
    server.send("--lines --message-group m", "stuck\nold").ok();
    assert_eq!(server.receive("g", 1)[0]["body"], "stuck");
    let last = server.json("message peek --topic t")[1]["storeTimestamp"].as_i64().unwrap();
    until("the clock moves on", || waybill_ops::clock::now_ms() > last + 5);
    server.send("--lines --message-group m", "young").ok();
    assert_eq!(server.json(&format!("topic purge t --before {}", last + 1))["messages"], 2);
    assert_eq!(server.receive("g", 1)[0]["body"], "young");
}

#[test]
fn a_deletion_says_what_it_destroys() {
    let server = Server::start("", "");
    server.send("--lines", "a\nb").ok();
    server.receive("g", 1);
    let reset = server.json("group reset --group g --topic t --to latest --dry-run");
    assert_eq!((&reset["skipped"], &reset["leases"]), (&json!(2), &json!(1)));
    let group = server.json("group delete g --dry-run");
    assert_eq!((&group["unfinished"], &group["leased"]), (&json!(2), &json!(1)));
    assert_eq!(server.json("topic delete t --dry-run")["unfinished"], json!({"g": 2}));
    assert_eq!(
        server.admin("topic delete t").ok().out,
        "topic t deleted, with 2 messages (2 unfinished by g, 1 leased now)\n"
    );
}

#[test]
fn a_terminal_is_asked_before_data_is_lost() {
    let server = Server::start("", "");
    server.send("--lines", "a\nb").ok();
    server.receive("g", 1);
    let reset = "group reset --group g --topic t --to latest";
    for line in ["topic purge t", "topic delete t", "group delete g", reset] {
        let (is_done, screen) = server.in_terminal(line, "");
        assert!(!is_done && screen.contains("2 unfinished"), "{screen}");
        assert!(screen.contains("[y/N]") && screen.contains("nothing was changed"), "{screen}");
        assert!(screen.contains(&format!("(at {}) [y/N]", server.waybill.broker)), "{screen}");
    }
    assert_eq!(server.json("group describe g")["topics"][0]["lag"], 2);
    assert!(server.in_terminal("topic purge t", "y").0);
    assert_eq!(server.stored(), [""; 0]);
    for line in ["group delete g --yes", "topic delete t"] {
        let (is_done, screen) = server.in_terminal(line, "n");
        assert!(is_done && !screen.contains("[y/N]"), "{screen}");
    }
}

#[test]
fn a_script_that_has_a_terminal_is_not_asked_but_the_command_of_exec_is() {
    use crate::support::process::{PROGRAM, on_terminal};
    // The second form is that of `ssh -t` and `kubectl exec -it`.
    for (form, is_done) in [("'PROGRAM' LINE; exit $?", true), ("exec 'PROGRAM' LINE", false)] {
        let server = Server::start("", "");
        server.send("--lines --tag paid", "a\nb").ok();
        // A group that has nothing to lose is deleted without a question.
        server.receive("g", 1);
        let (endpoint, broker) = (&server.waybill.endpoint, &server.waybill.broker);
        for line in [
            format!("message receive --topic t --group g --tags paid --endpoint {endpoint}"),
            format!("group reset --group g --topic t --to latest --broker {broker}"),
            format!("group delete g --broker {broker}"),
            format!("topic delete t --broker {broker}"),
        ] {
            let script = form.replace("LINE", &line).replace("PROGRAM", PROGRAM);
            // Its input ends, so a question would be answered with no.
            let done = on_terminal(&script).output().expect("util-linux's script is installed");
            let screen = String::from_utf8_lossy(&done.stdout);
            let wants_consent = screen.contains("[y/N]") || screen.contains("--skip-others");
            assert_eq!(done.status.success(), is_done, "{script}: {screen}");
            assert!(is_done || wants_consent, "{script}: {screen}");
        }
    }
}
