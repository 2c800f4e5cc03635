//! Outcomes, checkpoints, results and status, as a job and its caller use them.

use std::process::Command;

use serde_json::{Value, json};

use super::{GATED, Shop, Worker};
use crate::support::process::{CommandResult, PROGRAM, program, reserve, run, until};

pub(super) const RESULTS: [&str; 2] = ["--results", "on"];

impl Shop {
    /// Starts a worker whose script calls `waybill`.
    pub(super) fn job(&self, options: &[&str], script: &str) -> Worker {
        self.script(options, &format!("waybill() {{ '{PROGRAM}' \"$@\"; }}\n{script}"))
    }

    /// Sends a job whose key is its body.
    pub(super) fn submit(&self, name: &str, more: &[&str]) -> CommandResult {
        let send = ["message", "send", "--topic", "jobs", "--body", name, "--key", name];
        self.waybill.client(&[&send, more].concat())
    }

    pub(super) fn call(&self, name: &str) -> CommandResult {
        self.submit(name, &["--wait", "--group", "workers", "--timeout", "30s"])
    }

    pub(super) fn status(&self, key: &str, more: &[&str]) -> CommandResult {
        let status = ["message", "status", "--topic", "jobs", "--group", "workers", "--key", key];
        self.waybill.client(&[&status, more].concat())
    }

    pub(super) fn until_state(&self, key: &str, state: &str) -> Value {
        let mut status = Value::Null;
        until(&format!("{key} is {state}"), || {
            status = self.status(key, &["--output", "json"]).json();
            status["state"] == state
        });
        status
    }

    /// Asserts that a job is put off for an hour, and returns its status.
    pub(super) fn until_put_off(&self, key: &str) -> Value {
        let status = self.until_state(key, "retrying");
        let left_ms = status["nextAt"].as_i64().expect("a time") - waybill_ops::clock::now_ms();
        assert!((3_500_000..3_700_000).contains(&left_ms), "{status}");
        status
    }
}

#[test]
fn a_caller_gets_the_result_or_the_failure() {
    let shop = Shop::open(&RESULTS);
    let script = r#"case $(cat) in
invalid) echo no video >&2; exit 65;;
hopeless) waybill job fail 'no codec'; echo ignored;;
huge) head -c 5000000 /dev/zero;;
binary) printf '\377\0';;
silent) ;;
*) seq 30000;;
esac"#;
    let _worker = shop.job(&["--result", "--fail-on", "64,65"], script);
    let numbers: String = (1..=30_000).map(|number| format!("{number}\n")).collect();
    assert!(shop.call("a/ü?+%").ok().out == numbers);
    assert!(shop.status("a/ü?+%", &["--wait", "--raw"]).ok().out == numbers, "it has ended first");
    shop.call("invalid").fails(3, &["has failed: no video", "exit status: 65"]);
    shop.call("hopeless").fails(3, &["has failed: no codec"]);
    shop.call("huge").fails(3, &["the result exceeds"]);
    assert_eq!(shop.call("silent").ok().out, "");
    shop.submit("binary", &[]).ok();
    assert_eq!(shop.until_state("binary", "succeeded")["resultBase64"], "/wA=");
    assert_eq!(shop.until_state("hopeless", "failed")["attempts"], 1);
    assert_eq!(shop.receive("%DLQ%workers")["properties"]["WAYBILL_CAUSE"], "failed for good");
    shop.status("unknown", &["--wait"]).fails(1, &["no job with the key unknown"]);
}

#[test]
fn a_job_that_fails_itself_is_shown_neither_as_a_success_nor_as_undelivered() {
    let shop = Shop::open(&RESULTS);
    let worker = shop.job(&[], "waybill job fail 'no codec'");
    shop.call("a").fails(3, &["no codec"]);
    worker.until_logged("job reported its outcome");
    assert!(!worker.log().contains("job succeeded"));
    let describe = ["message", "describe", "--topic", "jobs", "--key", "a"];
    let shown = shop.waybill.admin(&describe).ok().out;
    assert!(shown.contains("DLQ at offset 0  1"), "{shown}");
}

#[test]
fn a_caller_learns_why_its_job_has_not_ended() {
    let shop = Shop::open(&[]);
    let briefly = ["--wait", "--timeout", "100ms"];
    shop.submit("a", &[]).ok();
    shop.status("a", &briefly).fails(75, &["still waiting: no consumer is connected"]);
    assert!(shop.status("a", &[]).ok().out.contains("remedy     Start a worker"));
    let _worker = shop.job(&[], "waybill job retry-after 1h 'no luck'");
    shop.until_put_off("a");
    shop.status("a", &briefly).fails(75, &["its last error: no luck"]);
}

#[test]
fn no_job_begins_until_the_group_keeps_results() {
    let shop = Shop::open(&[]);
    let worker = shop.job(&["--result"], "echo >>runs; echo 42");
    worker.until_logged("--result needs a group that keeps results");
    shop.submit("a", &[]).ok();
    worker.until_logged("group update workers --results on");
    assert_eq!(shop.read("runs"), "");
    shop.waybill.admin(&["group", "update", "workers", "--results", "on"]).ok();
    assert_eq!(shop.until_state("a", "succeeded")["result"], "42\n");
    assert_eq!(shop.read("runs"), "\n");
}

#[test]
fn a_group_that_keeps_results_causes_no_warning() {
    let shop = Shop::open(&RESULTS);
    let worker = shop.job(&["--result"], "true");
    worker.until_logged("waiting for jobs");
    assert!(!worker.log().contains("--result needs"));
}

#[test]
fn a_job_puts_itself_off_whatever_its_exit_code() {
    // Such a job holds no limit, or the next could not start.
    let shop = Shop::open(&["--max-leases", "1"]);
    let script = r#"name=$(cat); echo "$name $WAYBILL_ATTEMPT" >>started
[ -z "$WAYBILL_CHECKPOINT" ] || exit 0
printf seen | waybill job checkpoint
case $name in
early) waybill job snooze 1h; exit 1;;
limited) waybill job retry-after 1h 'too many requests';;
esac"#;
    let _worker = shop.job(&[], script);
    shop.submit("early", &[]).ok();
    shop.submit("limited", &[]).ok();
    // With one slot, the worker has reported the others before this one starts.
    assert!(shop.call("last").ok().err.contains("--results on"));
    shop.until_put_off("early");
    assert_eq!(shop.until_put_off("limited")["error"], "too many requests");
    shop.status("early", &["--wait", "--timeout", "100ms"]).fails(75, &["still retrying"]);
    for key in ["early", "limited"] {
        let retry = ["message", "retry", "--topic", "jobs", "--group", "workers", "--key", key];
        shop.waybill.admin(&retry).ok();
    }
    shop.until_started(&["early 1", "early 1", "last 1", "limited 1", "limited 2"]);
}

#[test]
fn a_job_resumes_from_its_checkpoint_after_all_is_killed() {
    let shop = Shop::open(&RESULTS);
    let script = format!(
        r#"set -e
[ -z "$WAYBILL_CHECKPOINT" ] || exec echo "from $WAYBILL_CHECKPOINT $WAYBILL_PROPERTIES"
printf %s "$WAYBILL_DELIVERY" >token; printf %s $$ >pid
waybill job checkpoint 'part 1'; waybill job progress 2/5 audio; waybill job checkpoint 'part 2'
{GATED}"#
    );
    shop.submit("a", &[]).ok();
    let worker = shop.job(&["--result"], &script);
    shop.until_started(&["a 1"]);
    let shown = shop.status("a", &[]).ok().out;
    for wanted in [": running", "40% audio", "checkpoint part 2", "waybill-work"] {
        assert!(shown.contains(wanted), "{shown}");
    }
    let pid = shop.read("pid");
    let Shop { waybill, dir } = shop;
    let waybill = waybill.crash_for(dir.path(), || {
        drop(worker);
        Command::new("kill").args(["-KILL", &pid]).status().expect("a signal");
    });
    let shop = Shop { waybill, dir };
    // The stage `workers` waits for the lease to end by itself.
    shop.waybill.admin(&["lease", "release", "--all"]).ok();
    let _next = shop.job(&["--result"], &script);
    let ended = shop.until_state("a", "succeeded");
    assert_eq!((&ended["result"], &ended["attempts"]), (&json!("from part 2 {}\n"), &json!(2)));

    for (text, code, said) in
        [("stale".to_owned(), 1, "stop the job"), ("x".repeat(8_193), 2, "8192")]
    {
        let mut stale = program();
        stale.args(["job", "checkpoint", &text, "--endpoint", &shop.waybill.endpoint]);
        let ran = stale.env("WAYBILL_DELIVERY", shop.read("token")).output().expect("it runs");
        let error = String::from_utf8_lossy(&ran.stderr);
        assert!(ran.status.code() == Some(code) && error.contains(said), "{error}");
    }
}

#[test]
fn a_checkpoint_and_a_wait_outlast_an_outage() {
    let shop = Shop::open(&RESULTS);
    let script =
        format!("set -e; {GATED}\nwaybill job progress 1; waybill job checkpoint x; echo ok");
    // As under a worker that knows only the cluster, which names no endpoint during the outage.
    let cluster = format!("unset WAYBILL_ENDPOINT; export WAYBILL_CLUSTER={}", shop.waybill.broker);
    let worker = shop.job(&["--result"], &format!("{cluster}; {script}"));
    let line = "message send --topic jobs --body a --wait --group workers --timeout 60s --endpoint";
    let mut caller = program();
    caller.args(line.split(' ')).arg(&shop.waybill.endpoint);
    caller.stderr(std::fs::File::create(shop.dir.path().join("caller")).expect("a file"));
    let caller = std::thread::spawn(move || caller.output().expect("it runs"));
    until("the caller waits", || shop.read("caller").contains("waiting for workers"));
    shop.until_started(&["a 1"]);
    let _restarted = shop.waybill.crash_for(shop.dir.path(), || {
        shop.dir.file("a", "");
        worker.until_logged("; retrying");
    });
    assert_eq!(caller.join().expect("it ends").stdout, b"ok\n");
    assert_eq!(worker.log().matches("job started").count(), 1);
}

#[test]
fn a_caller_waits_for_a_group_that_its_first_worker_creates() {
    let shop = Shop::open(&[]);
    shop.waybill.admin(&["group", "delete", "workers"]).ok();
    let waited = shop.submit("a", &["--wait", "--group", "workers", "--timeout", "2s"]);
    waited.fails(1, &["does not exist; retrying", "waybill group create"]);
}

#[test]
fn several_topics_share_the_concurrency_and_none_starves() {
    let shop = Shop::open(&["--slots", "unlimited"]);
    let lines = shop.dir.file("lines", &"x\n".repeat(10)).display().to_string();
    for topic in ["jobs", "more"] {
        shop.waybill
            .client(&["message", "send", "--topic", topic, "--lines", "--file", &lines])
            .ok();
    }
    let script =
        r#"mkdir alone && echo "$WAYBILL_TOPIC $WAYBILL_ATTEMPT" >>started && rmdir alone"#;
    let _worker = shop.script(&["--topic", "more,idle"], script);
    shop.until_started(&[["jobs 1"; 10], ["more 1"; 10]].concat());
    let started = shop.read("started");
    let early = started.lines().take(10).filter(|line| *line == "jobs 1").count();
    assert!((3..=7).contains(&early), "{started}");
    shop.waybill.client(&["message", "send", "--topic", "idle", "--body", "x"]).ok();
    until("the third topic is read", || shop.read("started").contains("idle 1"));
}

#[test]
fn wrong_uses_are_refused_before_any_connection() {
    let closed = reserve("127.0.0.1:0");
    let address = closed.local_addr().expect("bound").to_string();
    for (line, said) in [
        ("job snooze 1m", "WAYBILL_DELIVERY is not set"),
        ("message send --topic t --body x --wait", "--group"),
        ("message status --topic t --group g", "--id"),
        ("work --topic t --group g --fail-on 0 -- true", "exit codes from 1"),
        ("work --topic t --group g --envelope -- true", "--envelope"),
        ("work --topic t --group g --url http://HOST/ -- true", "--url"),
        ("work --topic t --group g --url http://HOST/ --fail-on 65", "statuses from 300"),
        ("work --topic t --group g --url http://127.0.0.1:99999/", "a URL has the form"),
        ("work --topic t --group g --url HOST", "a URL has the form"),
        ("work --topic t --group g --url http://a:b@HOST/", "--header"),
    ] {
        let line = line.replace("HOST", &address);
        let mut words: Vec<_> = line.split(' ').collect();
        let end = words.iter().position(|word| *word == "--").unwrap_or(words.len());
        words.splice(end..end, ["--endpoint", &address]);
        run(&words).fails(2, &[said]);
    }
}

#[test]
fn a_join_refuses_the_lines_that_a_send_refuses() {
    let shop = Shop::open(&["--retry-max-times", "0"]);
    let _worker = shop.job(&[], r"printf 'a\rb\rc\r' | waybill job join sizes");
    shop.call("a").fails(3, &["line 1", "CR alone"]);
}
