//! Help and `queue describe` show the common things first.

use super::Shell;
use crate::support::process::{Dir, Standalone};

#[track_caller]
fn assert_in_order(text: &str, parts: &[&str]) {
    let rest = parts.iter().try_fold(text, |rest, part| Some(rest.split_once(*part)?.1));
    assert!(rest.is_some(), "expected {parts:?} in this order:\n{text}");
}

#[test]
fn help_begins_with_examples_and_ends_with_the_connection() {
    let help = |line: &str| Shell(Vec::new()).run(line).ok().out;
    let commands = ["first job", "Commands:", "  queue ", "  job ", "  work ", "  topic "];
    assert_in_order(&help("--help"), &commands);
    for line in ["job send --help", "work -h", "help job status"] {
        let parts = ["Example", "Options:\n      --queue", "  --topic", "Connection:", "  --tls"];
        assert_in_order(&help(line), &parts);
    }
}

#[test]
fn a_queue_is_described_by_counts_reasons_workers_and_settings() {
    let dir = Dir::new();
    let server = Standalone::start(dir.path(), &["--flush", "async"]);
    let shell = Shell(vec![("WAYBILL_CLUSTER", server.broker.clone())]);
    let describe = || shell.run("queue describe videos").ok().out;
    shell.run("job send --queue videos --body one").ok();
    let parts = ["1 waiting", "[no_consumer]", "no worker", "job timeout: 3h (default)"];
    assert_in_order(&describe(), &parts);

    shell.run("queue update videos --job-timeout 2h").ok();
    shell.run("message receive --queue videos --invisible 1h").ok();
    let leases = shell.json("lease list --queue videos");
    let worker = leases["leases"][0]["holder"].as_str().unwrap();
    let text = describe();
    assert_in_order(&text, &["1 running", "WORKER", worker, "job timeout: 2h\n", "retries: 5"]);
    assert_eq!(text.matches("job timeout").count(), 1, "{text}");
    assert_eq!(shell.json("queue describe videos")["workers"][worker]["jobs"], 1);

    shell.run("queue update videos --rate-limit 1/h").ok();
    for _ in 0..3 {
        shell.run("job send --queue videos --body more").ok();
    }
    shell.run("message receive --queue videos --invisible 1h").ok();
    assert_in_order(&describe(), &["`waybill queue update videos --rate-limit N`", "N/h"]);
}
