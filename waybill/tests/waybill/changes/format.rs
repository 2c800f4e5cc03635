//! The changes that raise a store's format. The stage `downgrade` runs the older release.

use std::io::{Seek, SeekFrom, Write};

use serde_json::Value;

use super::rig::Server;
use crate::support::process::{Dir, options, run};

fn format_of(server: &Server, folder: &str) -> Value {
    let target = server.dir.path().join(folder).display().to_string();
    run(&["store", "version", &target, "--output", "json"]).json()["logs"][0]["format"].clone()
}

#[test]
fn only_a_setting_that_the_last_release_would_ignore_raises_the_format() {
    for change in ["group update g --max-rate 30/m", "topic update t --unique on"] {
        let server = Server::start("--dedup-by key --dedup-window 1h", "--max-rate 5/s --slots 2");
        let backups = server.dir.path().join("backups");
        let formats = |name: &str| {
            server.admin(&format!("backup create --name {name} --to {}", backups.display())).ok();
            [format_of(&server, "data"), format_of(&server, "backups")]
        };
        assert_eq!(formats("before"), [2, 2]);
        server.admin(change).ok();
        assert_eq!(formats("after"), [3, 3], "{change}");
    }
}

#[test]
fn message_groups_with_one_hash_raise_the_format() {
    let server = Server::start("--type fifo --queues 1", "--orderly");
    for (name, format) in [("Aa", 2), ("BB", 3)] {
        server.send(&format!("--message-group {name}"), "x").ok();
        assert_eq!(server.receive("g", 1).len(), 1);
        assert_eq!(format_of(&server, "data"), format);
    }
}

#[test]
fn a_store_of_a_later_release_is_named_and_refused() {
    let Server { waybill, dir } = Server::start("", "--results on");
    waybill.stop();
    let data = dir.path().join("data");
    let guard = |base: u64| data.join(format!("log/{base:020}.log"));
    std::fs::copy(guard(2), guard(3)).unwrap();
    let printed = run(&["store", "version", data.to_str().unwrap()]).ok().out;
    assert!(printed.contains("a newer release than this one"), "{printed}");
    let start = options(dir.path());
    let refusal = run(&start.iter().map(String::as_str).collect::<Vec<_>>());
    assert!(refusal.err.contains("has format 4"), "{}", refusal.err);
}

#[test]
fn damage_that_may_hide_a_newer_format_is_an_error() {
    let Server { waybill, dir } = Server::start("", "--results on");
    waybill.stop();
    let data = dir.path().join("data");
    let assert_fails = |reason: &str| {
        let ran = run(&["store", "version", data.to_str().unwrap()]);
        assert!(ran.out.is_empty() && ran.err.contains(reason), "{}{}", ran.out, ran.err);
    };
    // As before the first checkpoint, only the log has the rows.
    std::fs::remove_dir_all(data.join("index")).unwrap();
    let first = data.join(format!("log/{:020}.log", 0));
    let mut log = std::fs::File::options().write(true).open(&first).unwrap();
    log.seek(SeekFrom::Start(100)).unwrap();
    log.write_all(&[0xAA; 64]).unwrap();
    assert_fails("is damaged");
    std::fs::remove_file(first).unwrap();
    assert_fails("is missing");
}

#[test]
fn another_programs_log_folder_is_no_store() {
    let dir = Dir::new();
    std::fs::create_dir(dir.path().join("log")).unwrap();
    std::fs::write(dir.path().join("log/app.log"), "started").unwrap();
    for verb in ["version", "check", "repair"] {
        let ran = run(&["store", verb, dir.path().to_str().unwrap()]);
        assert!(ran.err.contains("has no store"), "{verb}: {}{}", ran.out, ran.err);
    }
    assert!(!dir.path().join("lock").exists());
}
