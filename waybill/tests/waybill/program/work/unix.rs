//! A worker among pipes, terminals and signals, and at the end of its time.

use std::io::Read;
use std::process::{Command, Stdio};

use serde_json::{Value, json};

use super::{GATED, Shop, Worker};
use crate::support::process::{Dir, PROGRAM, Standalone, on_terminal, until};

impl Shop {
    /// Starts a worker through a shell line, in which `"$@"` is the worker.
    fn wrapped(&self, line: &str, script: &str) -> Worker {
        let mut shell = Command::new("sh");
        shell.args(["-c", line, "sh", PROGRAM]).stdout(Stdio::piped());
        self.worker_from(shell, &["--", "sh", "-c", script])
    }

    /// Returns the body and the attempt of the next delivery.
    fn next_delivery(&self) -> Value {
        let next = self.receive("jobs");
        json!([next["body"], next["deliveryAttempt"]])
    }
}

#[test]
fn a_closed_pipe_fails_no_job_and_ends_the_worker() {
    let shop = Shop::open(&[]);
    shop.send(&["a", "b"]);
    let script = format!("{GATED}; seq 100000 && echo >&2 && echo >done");
    let mut worker = shop.wrapped(r#"exec "$@" 2>&1"#, &script);
    shop.until_started(&["a 1"]);
    drop(worker.child.stdout.take());
    shop.dir.file("a", "");
    assert_eq!(worker.exit_code(), Some(1));
    assert_eq!((shop.read("done").as_str(), shop.leases().len()), ("\n", 0));
    assert_eq!(shop.next_delivery(), json!(["b", 1]));
}

#[test]
fn a_slow_reader_gets_all_output_of_a_worker_that_ends() {
    let shop = Shop::open(&[]);
    shop.send(&["a"]);
    // More than the worker's own pipe takes.
    let mut worker = shop.wrapped(r#"exec "$@""#, "head -c 100000 /dev/zero; echo >done");
    until("the job ends", || !shop.read("done").is_empty());
    worker.terminate();
    std::thread::park_timeout(std::time::Duration::from_secs(2));
    let mut output = Vec::new();
    worker.child.stdout.take().expect("piped").read_to_end(&mut output).expect("read");
    assert_eq!((output.len(), worker.exit_code()), (100_000, Some(0)));
}

#[test]
fn a_closed_terminal_drains_the_worker_and_costs_no_attempt() {
    let shop = Shop::open(&[]);
    shop.send(&["quiet", "loud"]);
    shop.dir.file("job", &format!("test -t 1 || exit; {GATED}; [ $gate = quiet ] || echo lost"));
    let endpoint = &shop.waybill.endpoint;
    let work = format!("work --topic jobs --group workers --concurrency 2 --endpoint {endpoint}");
    let mut terminal =
        on_terminal(&format!("echo $$ >pid; exec '{PROGRAM}' {work} -- sh job 2>log"));
    let mut terminal =
        terminal.current_dir(shop.dir.path()).spawn().expect("util-linux's script is installed");
    shop.until_started(&["loud 1", "quiet 1"]);
    terminal.kill().and_then(|()| terminal.wait()).expect("closed");
    until("the worker drains", || shop.read("log").contains("draining"));
    // The shell passes the hangup on, so a worker may get two.
    Command::new("kill").args(["-HUP", shop.read("pid").trim()]).status().expect("a signal");
    shop.dir.file("quiet", "");
    shop.dir.file("loud", "");
    until("the worker ends", || !super::is_running(&shop.read("pid")));
    assert!(shop.read("log").contains("job succeeded"), "{}", shop.read("log"));
    assert_eq!(shop.next_delivery(), json!(["loud", 1]));
    assert_eq!(shop.leases().len(), 1);
}

#[test]
fn a_worker_under_nohup_goes_on_after_a_hangup() {
    let shop = Shop::open(&[]);
    shop.send(&["a", "b"]);
    let worker = shop.wrapped(r#"exec nohup "$@""#, GATED);
    shop.until_started(&["a 1"]);
    worker.signal("-HUP");
    shop.dir.file("a", "");
    shop.until_started(&["a 1", "b 1"]);
}

#[test]
fn the_filters_of_a_job_finish_and_other_processes_are_stopped_with_a_warning() {
    let shop = Shop::open(&[]);
    shop.send(&["a"]);
    let script = "exec > >(cat >part; sleep 0.3; mv part whole); echo result; sleep 60 >&2 &";
    let worker = shop.worker(&["--", "bash", "-c", script]);
    worker.until_logged("job succeeded");
    assert_eq!(shop.read("whole"), "result\n");
    assert!(worker.log().contains("left processes running"));
}

#[test]
fn a_result_is_whole_or_its_attempt_fails() {
    let shop = Shop::open(&["--results", "on", "--retry-max-times", "0", "--job-timeout", "1h"]);
    let script = format!("echo first; exec 3<&0; ({GATED}; echo last) <&3 &");
    let worker = shop.script(&["--result"], &script);
    shop.submit("slow", &[]).ok();
    worker.until_logged("to close standard output");
    shop.dir.file("slow", "");
    assert_eq!(shop.status("slow", &["--wait", "--raw"]).ok().out, "first\nlast\n");

    shop.waybill.admin(&["group", "create", "workers", "--update", "--job-timeout", "1s"]).ok();
    shop.call("endless").fails(3, &["has failed"]);
    worker.until_logged("job stopped");
}

#[test]
fn a_worker_runs_as_many_jobs_as_it_says_unless_the_group_has_a_number() {
    let shop = Shop::open(&[]);
    let file = shop.dir.file("lines", &"a\n".repeat(60)).display().to_string();
    shop.waybill.client(&["message", "send", "--topic", "jobs", "--lines", "--file", &file]).ok();
    // The jobs end with the worker, whose standard error they write to.
    let script = "echo a 1 >>started; while sleep 2; do printf . >&2; done";
    let _worker = shop.script(&["--concurrency", "50"], script);
    shop.until_started(&["a 1"; 50]);
    let host = std::fs::read_to_string("/proc/sys/kernel/hostname").expect("a name");
    let holder = shop.leases()[0]["holder"].as_str().expect("an id").to_owned();
    assert!(holder.starts_with(&format!("{}@waybill-work@", host.trim())), "{holder}");

    let limited = Shop::open(&["--slots", "2"]);
    limited.send(&["a", "b", "c"]);
    let _worker = limited.script(&["--concurrency", "50"], GATED);
    limited.until_started(&["a 1", "b 1"]);
    assert_eq!(limited.next_delivery(), json!(["c", 1]));
}

#[test]
fn after_the_time_for_draining_a_job_saves_its_state_and_keeps_its_attempt() {
    let shop = Shop::open(&["--retry-max-times", "0"]);
    shop.send(&["a"]);
    let script = format!("trap 'echo saved >state; exit 0' TERM; {GATED}");
    let mut worker = shop.script(&["--drain-timeout", "300ms"], &script);
    shop.until_started(&["a 1"]);
    worker.terminate();
    assert_eq!(worker.exit_code(), Some(0));
    assert_eq!((shop.read("state").as_str(), shop.next_delivery()), ("saved\n", json!(["a", 1])));
}

#[test]
fn a_job_that_ends_by_the_signal_of_its_worker_keeps_its_attempt() {
    let shop = Shop::open(&["--retry-max-times", "0"]);
    shop.send(&["a"]);
    let mut worker = shop.script(&[], "kill $PPID $$; sleep 10");
    assert_eq!(worker.exit_code(), Some(0));
    assert_eq!(shop.next_delivery(), json!(["a", 1]));
}

#[test]
fn a_job_that_keeps_stopping_its_workers_becomes_a_dead_letter() {
    let shop = Shop::open(&["--retry-max-times", "0"]);
    shop.send(&["a"]);
    for _ in 0..9 {
        let mut worker = shop.script(&["--drain-timeout", "0s"], "kill $PPID; sleep 10");
        assert_eq!(worker.exit_code(), Some(0));
    }
    until("the job is a dead letter", || {
        let listed = shop.waybill.admin(&["message", "dead-letters", "--group", "workers"]).out;
        listed.contains("no attempts left")
    });
}

#[test]
fn a_result_is_reported_after_an_outage_unless_the_time_for_draining_is_over() {
    let shop = Shop::open(&[]);
    shop.send(&["a", "b"]);
    let patient = shop.script(&[], GATED);
    shop.until_started(&["a 1"]);
    let mut hurried = shop.script(&["--drain-timeout", "0s"], GATED);
    shop.until_started(&["a 1", "b 1"]);
    let Shop { waybill, dir } = shop;
    let waybill = waybill.crash_for(dir.path(), || {
        dir.file("a", "");
        patient.until_logged("cannot report a job's result, retrying");
        hurried.terminate();
        assert_eq!(hurried.exit_code(), Some(69));
    });
    let shop = Shop { waybill, dir };
    until("a is acknowledged", || shop.leases().iter().all(|lease| lease["offset"] != 0));
    assert_eq!(shop.read("started").matches('a').count(), 1);
}

#[test]
fn a_group_shows_the_limit_on_work_of_its_workers_sidecar() {
    let dir = Dir::new();
    let config = dir.file("sidecar.yaml", "renewMaxTimeMillis: 7200000").display().to_string();
    let shop = Shop { waybill: Standalone::start(dir.path(), &["--sidecar-config", &config]), dir };
    shop.send(&["a"]);
    let _worker = shop.script(&[], GATED);
    until("the limit is known", || {
        let shown = shop.waybill.admin(&["group", "describe", "workers"]).out;
        shown.contains("2h to consume") && shown.contains("2h, the renewMaxTimeMillis")
    });
}

#[test]
fn a_killed_worker_leaves_no_process() {
    let shop = Shop::open(&[]);
    // The worker writes the body after it has told the guard. Only SIGKILL ends the child.
    let script = "exec 2>/dev/null; cat >alive
(trap '' TERM; echo >ready; while [ -e alive ]; do sleep 0.05; done) & echo $! >child; wait";
    shop.send(&["a"]);
    let worker = shop.script(&["--kill-after", "1s"], script);
    until("the job runs", || ["ready", "child"].iter().all(|it| shop.read(it).ends_with('\n')));
    assert!(super::is_running(&shop.read("child")));
    worker.signal("-KILL");
    until("the job's child ends", || !super::is_running(&shop.read("child")));
}
