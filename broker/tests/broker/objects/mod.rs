//! The broker with its log in an object store.

mod cold;
mod contract;
mod dialects;
mod fenced;
mod s3;

use std::process::Command;
use std::sync::Arc;

use crate::support::objects::{self, Bucket, SWITCH};
use crate::support::{Rig, files};

/// Opens the log in `bucket` with an empty cache, which fences any other owner.
fn take_over(bucket: &Arc<Bucket>) -> Rig {
    let dir = files::temp_dir();
    objects::attach(dir.path(), bucket.clone());
    Rig::within(dir, |config| {
        config.mapped_file_size_commit_log = 1 << 20;
        config.max_message_size = 256 << 10;
    })
}

/// Runs the tests of these modules again, in a process in which every broker is on objects.
fn run_on_objects(modules: &[&str]) {
    let program = || Command::new(std::env::current_exe().unwrap());
    let listed = String::from_utf8(program().arg("--list").output().unwrap().stdout).unwrap();
    let mut run = program();
    for module in modules {
        let names = listed.lines().filter_map(|line| line.strip_suffix(": test"));
        let names: Vec<_> = names.filter(|name| name.starts_with(&format!("{module}::"))).collect();
        assert!(!names.is_empty(), "there is no module {module}");
        run.args(names);
    }
    let mode = std::env::var(SWITCH).unwrap_or("short".into());
    let ran = run.args(["--exact", "--test-threads=2"]).env(SWITCH, mode).output().unwrap();
    assert!(
        ran.status.success(),
        "{}",
        String::from_utf8_lossy(&[ran.stdout, ran.stderr].concat())
    );
}

#[test]
fn the_crash_and_slow_disk_suites_pass() {
    run_on_objects(&["durability::crash", "durability::slow_disk"]);
}

#[test]
#[ignore = "takes half a minute; make soak runs it"]
fn the_retention_suites_pass() {
    run_on_objects(&["retention"]);
}

#[test]
fn the_transaction_suite_passes() {
    run_on_objects(&["transactions"]);
}
