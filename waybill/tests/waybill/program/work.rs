//! `waybill work`. Jobs are shell scripts that leave files, and wait for files from the test.

mod life;
mod pods;
mod unix;
mod url;

use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

use serde_json::{Value, json};

use crate::support::process::{Dir, Standalone, run, until};

/// Records its start, and ends when the file named by its body exists or the test is over.
const GATED: &str = r#"gate=$(cat); echo "$gate $WAYBILL_ATTEMPT" >>started
while [ ! -e "$gate" ] && [ -e started ]; do sleep 0.05; done"#;

struct Shop {
    waybill: Standalone,
    dir: Dir,
}

struct Worker {
    child: Child,
    log: PathBuf,
}

impl Shop {
    /// Creates the topic `jobs`, and the group `workers` with these options.
    fn open(group: &[&str]) -> Self {
        let dir = Dir::new();
        // Other tests use 127.0.0.1, so the port is still free after a restart.
        let waybill = Standalone::start_at("127.0.0.2:0", dir.path());
        waybill.admin(&["topic", "create", "jobs", "--queues", "1"]).ok();
        waybill.admin(&[&["group", "create", "workers"], group].concat()).ok();
        Self { waybill, dir }
    }

    fn send(&self, bodies: &[&str]) {
        for body in bodies {
            self.waybill.client(&["message", "send", "--topic", "jobs", "--body", body]).ok();
        }
    }

    fn script(&self, options: &[&str], script: &str) -> Worker {
        self.worker(&[options, &["--", "sh", "-c", script]].concat())
    }

    fn worker(&self, arguments: &[&str]) -> Worker {
        self.worker_from(Command::new(env!("CARGO_BIN_EXE_waybill")), arguments)
    }

    /// Starts a worker with a command that ends in the program's name.
    fn worker_from(&self, mut command: Command, arguments: &[&str]) -> Worker {
        let log = self.dir.path().join(format!("worker-{}", rand::random::<u32>()));
        let child = command
            .args(["work", "--topic", "jobs", "--group", "workers"])
            .args(["--endpoint", &self.waybill.endpoint])
            .args(arguments)
            .current_dir(self.dir.path())
            .env_remove("RUST_LOG")
            .stdin(Stdio::null())
            .stderr(std::fs::File::create(&log).expect("a file"))
            .spawn()
            .expect("the program starts");
        Worker { child, log }
    }

    fn read(&self, name: &str) -> String {
        std::fs::read_to_string(self.dir.path().join(name)).unwrap_or_default()
    }

    /// Waits until exactly these jobs have started, in any order.
    fn until_started(&self, wanted: &[&str]) {
        until(&format!("{wanted:?} have started"), || {
            let started = self.read("started");
            let mut started: Vec<_> = started.lines().collect();
            started.sort_unstable();
            started == wanted
        });
    }

    fn leases(&self) -> Vec<Value> {
        let listed = self.waybill.admin(&["lease", "list", "--output", "json"]).json();
        listed["leases"].as_array().cloned().expect("a list")
    }

    /// Receives the next message of a topic as another member of the group.
    fn receive(&self, topic: &str) -> Value {
        let arguments =
            ["message", "receive", "--topic", topic, "--group", "workers", "--output", "json"];
        let mut message = Value::Null;
        until("a message arrives", || {
            let ran = self.waybill.client(&arguments);
            message = serde_json::from_str::<Value>(&ran.out).unwrap_or_default()[0].clone();
            !message.is_null()
        });
        message
    }
}

impl Worker {
    fn log(&self) -> String {
        std::fs::read_to_string(&self.log).unwrap_or_default()
    }

    fn until_logged(&self, text: &str) {
        until(&format!("the worker logs {text:?}"), || self.log().contains(text));
    }

    fn terminate(&self) {
        self.signal("-TERM");
    }

    fn signal(&self, name: &str) {
        let killed = Command::new("kill").args([name, &self.child.id().to_string()]).status();
        assert!(killed.is_ok_and(|status| status.success()));
    }

    fn exit_code(&mut self) -> Option<i32> {
        until("the worker ends", || self.child.try_wait().expect("a status").is_some());
        self.child.wait().expect("a status").code()
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        let _ended = self.child.kill();
        let _status = self.child.wait();
        if std::thread::panicking() {
            eprintln!("the log of a worker:\n{}", self.log());
        }
    }
}

/// A zombie has ended too.
fn is_running(pid: &str) -> bool {
    std::fs::read_to_string(format!("/proc/{}/stat", pid.trim()))
        .is_ok_and(|stat| !stat.contains(") Z "))
}

#[test]
fn a_job_gets_its_message_and_exit_code_0_acknowledges() {
    let shop = Shop::open(&[]);
    // Larger than a pipe's buffer, and not text.
    let body: Vec<u8> = (0..=255).cycle().take(300_000).collect();
    let file = shop.dir.path().join("sent");
    std::fs::write(&file, &body).expect("a file");
    let send = ["message", "send", "--topic", "jobs", "--output", "json", "--tag", "paid"];
    let more =
        ["--key", "k1", "--property", "sales-region=eu", "--file", file.to_str().expect("text")];
    let sent = shop.waybill.client(&[&send[..], &more].concat()).json();
    let mut worker = shop.script(&[], "cat >body; env >variables; sleep 60 & echo $! >left");
    worker.until_logged("job succeeded");
    until("the message is acknowledged", || shop.leases().is_empty());
    assert!(std::fs::read(shop.dir.path().join("body")).expect("a file") == body);
    let variables = shop.read("variables");
    let id = format!("MESSAGE_ID={}", sent["messageId"].as_str().expect("an id"));
    let fields = ["TOPIC=jobs", "GROUP=workers", "ATTEMPT=1", "TAG=paid", "KEYS=k1", &id];
    let properties = ["PROPERTY_SALES_REGION=eu", r#"PROPERTIES={"sales-region":"eu"}"#];
    for wanted in fields.iter().chain(&properties) {
        assert!(variables.contains(&format!("WAYBILL_{wanted}\n")), "{wanted} is missing");
    }
    until("what the job left behind ends", || !is_running(&shop.read("left")));
    worker.terminate();
    assert_eq!(worker.exit_code(), Some(0));
}

#[test]
fn a_failed_job_is_retried_after_the_delay_and_then_dead_lettered() {
    let shop = Shop::open(&["--retry-max-times", "1"]);
    shop.send(&["bad"]);
    let script = r#"echo "bad $WAYBILL_ATTEMPT" >>started; seq 5000 >&2; echo no luck >&2; exit 3"#;
    let worker = shop.script(&["--log-format", "json"], script);
    until("the attempt fails", || shop.leases().iter().any(|it| it["changedBy"] == "client"));
    let lease = shop.leases().remove(0);
    assert!(lease["invisibleTime"].as_i64() >= Some(10_000), "the first retry delay: {lease}");
    let log = worker.log();
    let line = log.lines().find(|line| line.contains("job failed")).expect("logged");
    let line: Value = serde_json::from_str(line).expect("JSON");
    let tail = line["stderr"].as_str().expect("text");
    assert!(tail.ends_with("5000\nno luck") && tail.len() <= 2_048, "{line}");
    assert_eq!(line["reason"], "exit status: 3");

    shop.waybill.admin(&["lease", "release", "--all"]).ok();
    let letter = shop.receive("%DLQ%workers");
    let error = letter["properties"]["WAYBILL_LAST_ERROR"].as_str().expect("an error");
    assert!(
        letter["body"] == "bad" && error.ends_with("5000\nno luck\n(exit status: 3)"),
        "{letter}"
    );
    shop.until_started(&["bad 1", "bad 2"]);
}

#[test]
fn a_worker_leases_only_what_it_runs_and_drains_on_sigterm() {
    let shop = Shop::open(&["--slots", "unlimited"]);
    shop.send(&["a", "b", "c", "d"]);
    let mut worker = shop.script(&["--concurrency", "2"], GATED);
    shop.until_started(&["a 1", "b 1"]);
    assert_eq!(shop.leases().len(), 2);
    shop.dir.file("a", "");
    shop.until_started(&["a 1", "b 1", "c 1"]);
    worker.terminate();
    worker.until_logged("draining");
    shop.dir.file("b", "");
    until("only c is leased", || shop.leases().len() == 1);
    shop.dir.file("c", "");
    assert_eq!(worker.exit_code(), Some(0));
    assert_eq!(shop.leases(), Vec::<Value>::new());
    let left = shop.receive("jobs");
    assert_eq!((&left["body"], &left["deliveryAttempt"]), (&json!("d"), &json!(1)));
}

#[test]
fn a_draining_worker_releases_new_messages_and_a_second_signal_stops_its_jobs() {
    let shop = Shop::open(&[]);
    shop.send(&["a"]);
    let mut worker = shop.script(&["--concurrency", "2"], GATED);
    shop.until_started(&["a 1"]);
    worker.terminate();
    worker.until_logged("draining");
    // Its receive is still waiting.
    shop.send(&["b"]);
    let next = shop.receive("jobs");
    assert_eq!((&next["body"], &next["deliveryAttempt"]), (&json!("b"), &json!(1)));
    worker.terminate();
    assert_eq!(worker.exit_code(), Some(1));
    assert_eq!(shop.read("started"), "a 1\n");
    let next = shop.receive("jobs");
    assert_eq!((&next["body"], &next["deliveryAttempt"]), (&json!("a"), &json!(1)));
}

#[test]
fn a_job_whose_lease_is_lost_is_stopped_with_its_children() {
    let shop = Shop::open(&[]);
    shop.send(&["a", "b"]);
    let script = format!(
        r#"if [ "$WAYBILL_ATTEMPT" = 1 ]; then
(trap 'echo $$ >>warned' TERM; echo $$ >>ready; while [ -e ready ]; do sleep 0.05; done) &
echo $! >>children; fi; {GATED}"#
    );
    let worker = shop.script(&["--concurrency", "2", "--kill-after", "2s"], &script);
    shop.until_started(&["a 1", "b 1"]);
    until("the children handle SIGTERM", || shop.read("ready").lines().count() == 2);
    let one = ["--group", "workers", "--topic", "jobs", "--queue", "0", "--offset", "0"];
    shop.waybill.admin(&[&["lease", "release"], &one[..]].concat()).ok();
    shop.until_started(&["a 1", "a 2", "b 1"]);
    let children = shop.read("children");
    until("one child is killed", || children.lines().filter(|pid| is_running(pid)).count() == 1);
    assert_eq!(shop.read("warned").lines().count(), 1, "SIGTERM comes first, and spares b");
    assert_eq!(worker.log().matches("lease is lost").count(), 1);
}

#[test]
fn a_cancelled_job_is_stopped_or_never_started() {
    let shop = Shop::open(&["--slots", "1"]);
    for name in ["a", "b", "c"] {
        let send = ["message", "send", "--topic", "jobs", "--body", name];
        shop.waybill
            .client(&[&send[..], &["--key", &format!("job-{name}"), "--key", "all"]].concat())
            .ok();
    }
    let worker = shop.script(&[], GATED);
    shop.until_started(&["a 1"]);
    for view in [&["group", "describe", "workers"][..], &["top", "--once"]] {
        let shown = shop.waybill.admin(view).out;
        assert!(shown.contains("LEASED FOR") && shown.contains("job-a all"), "{shown}");
    }
    let cancel = |key| {
        shop.waybill
            .admin(&["message", "cancel", "--topic", "jobs", "--group", "workers", "--key", key])
    };
    let preview = |key| {
        let job = ["--topic", "jobs", "--group", "workers", "--key", key];
        shop.waybill.admin(&[&["message", "cancel", "--dry-run"], &job[..]].concat())
    };
    preview("all").fails(1, &["3 jobs have this key"]);
    assert!(preview("job-a").out.contains("would be cancelled for workers; it is leased to"));
    preview("job-c").ok();
    cancel("all").fails(1, &["3 jobs have this key"]);
    cancel("job-b").ok();
    assert!(cancel("job-a").out.contains("cancelled for workers; it was leased to"));
    shop.until_started(&["a 1", "c 1"]);
    worker.until_logged("job stopped");
    let status = ["message", "status", "--topic", "jobs", "--group", "workers", "--key"];
    for (key, state, has_count) in [("job-a", "cancelled", false), ("job-c", "running", true)] {
        let shown = shop.waybill.client(&[&status[..], &[key]].concat()).out;
        assert!(shown.contains(state), "{shown}");
        assert_eq!(shown.contains("attempts"), has_count, "{shown}");
    }
}

#[test]
fn a_worker_that_starts_in_a_paused_group_waits() {
    let shop = Shop::open(&["--paused", "true"]);
    shop.send(&["a"]);
    let worker = shop.script(&[], GATED);
    worker.until_logged("the group is paused");
    shop.waybill.admin(&["group", "create", "workers", "--update", "--paused", "false"]).ok();
    shop.until_started(&["a 1"]);
}

#[test]
fn a_job_behind_many_with_its_key_is_cancelled() {
    let shop = Shop::open(&[]);
    let send = ["message", "send", "--topic", "jobs", "--key", "k"];
    shop.waybill.client(&[&send[..], &["--body", "long"]].concat()).ok();
    let _worker = shop.script(&[], GATED);
    shop.until_started(&["long 1"]);
    let file = shop.dir.path().join("lines");
    std::fs::write(&file, "x\n".repeat(256)).expect("a file");
    let lines = ["--lines", "--file", file.to_str().expect("text")];
    shop.waybill.client(&[&send[..], &lines[..]].concat()).ok();
    let _other = shop.script(&["--concurrency", "8"], "echo >>done");
    until("the short jobs end", || shop.read("done").len() == 256 && shop.leases().len() == 1);
    let cancel = ["message", "cancel", "--topic", "jobs", "--group", "workers", "--key", "k"];
    shop.waybill.admin(&cancel).ok();
    assert_eq!(shop.leases().len(), 0);
}

#[test]
fn a_worker_that_has_exited_is_no_member() {
    let shop = Shop::open(&[]);
    shop.send(&["a"]);
    let worker = shop.script(&[], "echo >>done");
    until("the job ends", || shop.read("done").len() == 1);
    let is_listed = || shop.waybill.admin(&["group", "describe", "workers"]).out.contains("SLOTS");
    assert!(is_listed());
    Command::new("kill").arg(worker.child.id().to_string()).status().expect("a signal");
    let stopped = std::time::Instant::now();
    until("the member is gone", || !is_listed());
    assert!(stopped.elapsed().as_secs() < 50, "a silent member is forgotten after a minute");
}

#[test]
fn the_limit_on_work_stops_a_job() {
    let shop = Shop::open(&["--renew-max-time", "1s"]);
    shop.send(&["a"]);
    shop.script(&[], GATED).until_logged("job stopped");
}

#[test]
fn a_job_survives_a_crash_of_sidecar_and_broker() {
    let shop = Shop::open(&["--invisible-duration", "10s"]);
    shop.send(&["a"]);
    let worker = shop.script(&[], GATED);
    until("the sidecar renews the lease", || {
        shop.leases().iter().any(|lease| lease["renewals"].as_u64() > Some(0))
    });
    let Shop { waybill, dir } = shop;
    let shop = Shop { waybill: waybill.crash_and_restart(dir.path()), dir };
    until("the new sidecar adopts the lease", || {
        shop.waybill.get("/metrics").contains("_receipts_held{part=\"sidecar\"} 1\n")
    });
    shop.send(&["b"]);
    shop.dir.file("a", "");
    shop.until_started(&["a 1", "b 1"]);
    assert_eq!(shop.leases().len(), 1, "a is acknowledged");
    assert!(!worker.log().contains("lost"));
}

#[test]
fn the_job_of_a_killed_worker_is_taken_over() {
    // The lease outlasts the test's patience.
    let shop = Shop::open(&["--invisible-duration", "10m"]);
    shop.send(&["a"]);
    let first = shop.script(&[], GATED);
    shop.until_started(&["a 1"]);
    let _second = shop.script(&[], GATED);
    drop(first);
    shop.until_started(&["a 1", "a 2"]);
}

#[test]
fn a_command_that_cannot_start_costs_no_attempt() {
    let shop = Shop::open(&["--retry-max-times", "0"]);
    shop.send(&["a"]);
    let script = shop.dir.file("job", "#!/no/such/interpreter\n");
    let fails = |command: &str| {
        let mut worker = shop.worker(&["--concurrency", "4", "--", command]);
        assert_eq!(worker.exit_code(), Some(1));
        worker.until_logged(&format!("cannot start {command}"));
    };
    fails("no-such-program");
    fails("./job");
    assert_eq!(shop.leases(), Vec::<Value>::new(), "nothing was received");
    std::fs::set_permissions(script, std::fs::Permissions::from_mode(0o755)).expect("a mode");
    fails("./job");
    assert_eq!(shop.receive("jobs")["deliveryAttempt"], 1);
}

#[test]
fn a_script_that_lacks_a_command_slows_the_worker_down() {
    let shop = Shop::open(&[]);
    shop.send(&["a", "b", "c"]);
    let began = std::time::Instant::now();
    shop.script(&[], "no-such-program").until_logged("pause_s=4");
    assert!(began.elapsed().as_secs() >= 3, "pauses of 1 s and 2 s");
}

#[test]
fn a_failing_worker_leaves_the_backlog_to_a_sound_one_and_is_named() {
    // With retries, it would go on with first attempts while the sound one is busy.
    let shop = Shop::open(&["--retry-max-times", "0"]);
    shop.send(&["long"]);
    let _sound = shop.script(&[], GATED);
    shop.until_started(&["long 1"]);
    shop.send_lines("jobs", (0..40).map(|number| json!({"body": number})));
    let _sick = shop.script(&[], "echo >>tries; test -e repaired");
    let view = || shop.waybill.admin(&["group", "describe", "workers"]).out;
    until("the jobs wait for that reason", || view().contains("[failing_worker]"));
    assert!(shop.read("tries").len() < 12);
    assert!(view().contains("jobs in a row"));
    assert!(shop.waybill.admin(&["top", "--once"]).out.contains("workers has 1 failing worker"));
    let is_counted = |line: &str| line.contains("_failing_members{") && line.ends_with(" 1");
    until("the metric counts it", || shop.waybill.get("/metrics").lines().any(is_counted));
    shop.dir.file("repaired", "");
    until("it works off the backlog", || shop.read("tries").len() == 40);
    assert!(!view().contains("jobs in a row"));
}

#[test]
fn bad_jobs_do_not_stall_the_only_free_worker() {
    let shop = Shop::open(&["--retry-delays", "2h"]);
    shop.send(&["long"]);
    let _busy = shop.script(&[], GATED);
    shop.until_started(&["long 1"]);
    shop.send_lines("jobs", (0..20).map(|_number| json!({"body": "bad"})));
    shop.send(&["good"]);
    let _free = shop.script(&[], r#"test "$(cat)" = good && echo >>good"#);
    until("the good job runs", || !shop.read("good").is_empty());
}

#[test]
fn a_child_that_is_no_job_is_reaped() {
    let shop = Shop::open(&[]);
    // The worker inherits this child, as a container's first process inherits orphans.
    let script = r#"while [ -e alive ]; do sleep 0.05; done & echo $! >child; exec "$0" "$@""#;
    let alive = shop.dir.file("alive", "");
    let mut shell = Command::new("sh");
    shell.args(["-c", script, env!("CARGO_BIN_EXE_waybill")]);
    let worker = shop.worker_from(shell, &["--", "true"]);
    worker.until_logged("waiting for jobs");
    std::fs::remove_file(alive).expect("a file");
    until("no zombie is left", || !PathBuf::from("/proc").join(shop.read("child").trim()).exists());
}

#[test]
fn wrong_arguments_are_named() {
    let work = |more: &[&str]| run(&[&["work", "--topic", "t", "--group", "g"], more].concat());
    work(&[]).fails(2, &["<COMMAND>"]);
    work(&["--concurrency", "0", "--", "true"]).fails(2, &["--concurrency"]);
    work(&["--output", "json", "--", "true"]).fails(2, &["--log-format json"]);
}
