//! Expiry, damage and concurrent writers.

use std::fs;
use std::io::{BufRead, BufReader};
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::UNIX_EPOCH;

use serde_json::{Value, json};

use super::rig::{Site, broker, files, flip, offsets, send, small};
use crate::support::broker::BrokerRig;
use crate::support::process::{options, reserve, run, until};

#[tokio::test(flavor = "multi_thread")]
async fn backups_share_closed_segments_and_expire_without_harming_others() {
    let (site, main, other) = (Site::new(), broker("main", 35).await, broker("other", 1).await);
    site.create(&other.address, &["--name", "other"]).ok();
    let foreign = site.0.file("repository/parts/notes.txt", "not a part");
    let leftover = site.0.file(&format!("repository/parts/{}.tmp", "0".repeat(64)), "torn");
    let mut results = Vec::new();
    for name in ["c", "b", "a"] {
        results.push(site.create(&main.address, &["--name", name, "--keep", "2"]).json());
        send(&main.broker, 1).await;
    }
    assert_eq!(results[0]["copiedBytes"], results[0]["bytes"]);
    assert!(results[2]["copiedBytes"].as_u64() < Some(1 << 20), "{results:?}");
    assert_eq!((&results[1]["removed"], &results[2]["removed"]), (&json!([]), &json!(["c"])));
    let preview = site.create(&main.address, &["--keep", "2", "--dry-run"]).json();
    assert_eq!(preview["removed"], json!(["b"]));
    let taken = ["--name", "a", "--keep", "2", "--dry-run"];
    site.create(&main.address, &taken).fails(1, &["backup a exists"]);
    assert_eq!(site.list("name"), ["other", "b", "a"]);
    // Three closed segments, the ends of three logs, and the foreign file.
    assert_eq!(files(&site.path("repository/parts")).len(), 7);
    assert!(foreign.exists() && !leftover.exists());
    for (name, messages) in [("other", 1), ("b", 36), ("latest", 37)] {
        site.restore(name, name, &[]).ok();
        assert_eq!(offsets(&site.path(name)), (0, messages));
    }
    site.create(&main.address, &["--name", "a"]).fails(1, &["backup a exists"]);
    site.restore("c", "c", &[]).fails(1, &["no finished backup c"]);
    site.restore("a", "b", &[]).fails(1, &["is not empty"]);
    assert_eq!(offsets(&site.path("b")), (0, 36));
}

#[tokio::test(flavor = "multi_thread")]
async fn backups_of_a_broker_that_lost_its_volume_do_not_push_out_the_good_one() {
    let (site, good) = (Site::new(), broker("main", 3).await);
    site.create(&good.address, &["--name", "good"]).ok();
    let emptied = broker("main", 0).await;
    for (name, removed) in [("shorter", json!([])), ("longer", json!(["shorter"]))] {
        let result = site.create(&emptied.address, &["--name", name, "--keep", "1"]).json();
        assert_eq!((&result["removed"], &result["diverged"]), (&removed, &json!(["good"])));
        send(&emptied.broker, 5).await;
    }
    site.restore("good", "data", &[]).ok();
    assert_eq!(offsets(&site.path("data")), (0, 3));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_from_a_wrong_clock_neither_stays_the_latest_nor_stops_expiry() {
    let (site, main) = (Site::new(), broker("main", 1).await);
    site.create(&main.address, &["--name", "future"]).ok();
    let file = site.path("repository/backups/future.manifest");
    let text = fs::read_to_string(&file).unwrap();
    let json = text.lines().next().unwrap().replace(r#""createdMs":"#, r#""createdMs":1"#);
    let checksum = waybill_store::part_checksum(json.as_bytes());
    fs::write(&file, format!("{json}\n{checksum}\n")).unwrap();
    for (name, kept) in [("c", ["future", "c"]), ("b", ["c", "b"]), ("a", ["b", "a"])] {
        send(&main.broker, 1).await;
        let result = site.create(&main.address, &["--name", name, "--keep", "2"]).json();
        assert_eq!(result["diverged"], json!([]));
        assert_eq!(site.list("name"), kept);
        assert_eq!(site.list("emptierThan"), [json!([]), json!([])]);
        assert_eq!(site.verify("latest").json()["name"], name);
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root; make unit runs it where it can"]
async fn root_leaves_a_restored_or_checked_store_to_the_owner_of_its_directory() {
    let (site, main) = (Site::new(), broker("main", 1).await);
    let data = site.path("data");
    fs::create_dir(&data).unwrap();
    chown(&data, Some(4711), Some(4712)).unwrap();
    let assert_owner = || {
        for file in ["", "log", "index"].into_iter().flat_map(|it| files(&data.join(it))) {
            let found = fs::metadata(&file).unwrap();
            assert_eq!((found.uid(), found.gid()), (4711, 4712), "{file:?}");
        }
    };
    site.create(&main.address, &[]).ok();
    site.restore("latest", "data", &[]).ok();
    assert_owner();
    fs::remove_file(data.join("lock")).unwrap();
    run(&["store", "check", data.to_str().unwrap()]).ok();
    assert_owner();
}

#[tokio::test(flavor = "multi_thread")]
async fn the_last_backups_of_a_lost_broker_stay() {
    let (site, main, lost) = (Site::new(), broker("main", 1).await, broker("lost", 2).await);
    for name in ["1", "2", "3"] {
        site.create(&main.address, &["--broker", &lost.address, "--name", name]).ok();
    }
    for name in ["4", "5", "6"] {
        site.create(&main.address, &["--name", name, "--keep", "2"]).ok();
    }
    assert_eq!(site.list("name"), ["2", "3", "5", "6"]);
    site.restore("3", "data", &["--log", "lost"]).ok();
    assert_eq!(offsets(&site.path("data")), (0, 2));
    assert_eq!(site.restore("latest", "again", &["--log", "lost"]).json()["name"], "3");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_silent_broker_leaves_a_partial_backup_that_replaces_no_whole_one() {
    let site = Site::new();
    let main = broker("main", 1).await;
    let other = broker("other", 1).await;
    let port = reserve("127.0.0.1:0");
    let silent = port.local_addr().unwrap().to_string();
    let create = |name, second: &str| {
        let words = ["--broker", second, "--name", name, "--keep", "1"];
        site.create_without_retries(&main.address, &words)
    };
    // Only the rule for partial backups keeps this one, since it has no other log.
    site.create(&main.address, &["--name", "whole"]).ok();
    for name in ["first", "second"] {
        send(&main.broker, 1).await;
        create(name, &silent).fails(69, &[&format!("backup {name} lacks {silent}")]);
        assert_eq!(site.list("name"), ["whole", name]);
    }
    assert_eq!(site.list("problem"), [Value::Null, json!(format!("partial: it lacks {silent}"))]);
    site.verify("latest").fails(1, &["second is partial"]);
    for options in [&[][..], &["--replica", "0/2"]] {
        site.restore("latest", "data", options).fails(1, &["second is partial"]);
    }
    let restored = site.restore("latest", "data", &["--log", "main"]).json();
    assert_eq!(restored["missing"], json!([silent]));
    assert_eq!(offsets(&site.path("data")), (0, 3));
    create("again", &other.address).ok();
    assert_eq!(site.list("name"), ["again"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn latest_is_refused_if_an_earlier_backup_has_the_log_of_an_emptied_broker() {
    let (site, good, emptied) = (Site::new(), broker("main", 3).await, broker("main", 0).await);
    site.create(&good.address, &["--name", "good"]).ok();
    site.create(&emptied.address, &["--name", "empty"]).ok();
    let fuller = site.list("emptierThan");
    assert_eq!((&fuller[0], &fuller[1][0]["name"]), (&json!([]), &json!("good")));
    let said = "main lost or replaced its log after backup good";
    for options in [&[][..], &["--log", "main"], &["--replica", "1/2"]] {
        site.restore("latest", "data", options).fails(1, &[said]);
    }
    assert_eq!(site.restore("empty", "data", &[]).json()["emptierThan"], fuller[1]);
    let from = site.path("repository").display().to_string();
    assert!(run(&["backup", "list", "--from", &from]).out.contains(said));
}

#[tokio::test(flavor = "multi_thread")]
async fn others_can_read_a_repository_only_if_that_is_asked_for() {
    let rig = broker("main", 1).await;
    for (option, file, folder) in [(&[][..], 0o600, 0o700), (&["--file-mode", "660"], 0o660, 0o770)]
    {
        let site = Site::new();
        site.create(&rig.address, option).ok();
        let mode = |path: &Path| path.metadata().unwrap().permissions().mode() & 0o777;
        assert_eq!(mode(&site.path("repository")), folder);
        for name in ["repository/parts", "repository/backups"] {
            assert_eq!(mode(&site.path(name)), folder);
            assert!(files(&site.path(name)).iter().all(|path| mode(path) == file));
        }
    }
    Site::new().create(&rig.address, &["--file-mode", "400"]).fails(2, &["such as 640"]);
}

#[test]
fn a_mistyped_url_does_not_become_a_directory() {
    for text in ["s3:bucket/x", "s3//bucket/x", "~/backups"] {
        run(&["backup", "list", "--from", text]).fails(2, &["is not the URL of a bucket"]);
    }
    let restore = run(&["backup", "restore", "latest", "--from", ".", "--store", "s3://bucket/x"]);
    restore.fails(2, &["is not a directory"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_damaged_or_incomplete_backup_is_rejected_by_name_and_no_broker_starts_on_it() {
    let (site, rig) = (Site::new(), broker("main", 25).await);
    site.create(&rig.address, &["--name", "first"]).ok();
    let parts = files(&site.path("repository/parts"));
    let part = parts.iter().max_by_key(|path| path.metadata().unwrap().len()).unwrap();
    let name = part.file_name().unwrap().to_str().unwrap();

    flip(part, 5_000);
    site.verify("first").fails(1, &["backup first is damaged", name]);
    site.restore("first", "data", &[]).fails(1, &["backup first is damaged", name]);
    let standalone = options(site.0.path());
    run(&standalone.iter().map(String::as_str).collect::<Vec<_>>()).fails(1, &["has not finished"]);

    fs::write(part, "short").unwrap();
    site.restore("first", "data", &[]).fails(1, &["incomplete", name, "wrong size"]);
    fs::remove_file(part).unwrap();
    site.restore("first", "data", &[]).fails(1, &["incomplete", name, "is missing"]);
    assert!(site.list("problem")[0].as_str().is_some_and(|problem| problem.contains(name)));

    fs::write(part, "short").unwrap();
    site.create(&rig.address, &["--name", "second"]).ok();
    assert_eq!(site.list("problem"), [Value::Null, Value::Null], "the part is copied again");
    site.verify("first").ok();
    site.restore("first", "data", &[]).ok();
    assert_eq!(offsets(&site.path("data")), (0, 25));

    flip(&site.path("repository/backups/second.manifest"), 40);
    for name in ["second", "latest"] {
        site.restore(name, "more", &[]).fails(1, &["second.manifest is damaged"]);
    }
    let third = site.create(&rig.address, &["--name", "third", "--keep", "1"]);
    third.fails(1, &["third is complete", "second.manifest is damaged"]);
    assert_eq!(site.list("name"), ["second", "first", "third"], "nothing is removed");
}

#[tokio::test(flavor = "multi_thread")]
async fn one_backup_has_several_brokers_and_a_restore_leaves_none_out() {
    let (site, first, second) = (Site::new(), broker("z", 2).await, broker("a", 0).await);
    site.create(&first.address, &["--broker", &first.address]).fails(2, &["two addresses"]);
    let made = site.create(&first.address, &["--broker", &second.address]).json();
    let name = made["name"].as_str().unwrap();
    assert!(name.len() == 15 && name.starts_with("20"), "{name}");
    site.restore(name, "any", &[]).fails(2, &["z, a", "--log"]);
    site.restore(name, "any", &["--replica", "0/1"]).fails(1, &["at least 2 replicas"]);
    assert_eq!(site.restore(name, "any", &["--replica", "2/3"]).json()["broker"], Value::Null);
    assert!(!site.path("any").exists());
    site.restore(name, "z", &["--replica", "0/3"]).ok();
    site.restore(name, "z", &["--replica", "2/3"]).fails(1, &["is not empty"]);
    site.restore(name, "a", &["--log", "a"]).ok();
    assert_eq!([offsets(&site.path("z")), offsets(&site.path("a"))], [(0, 2), (0, 0)]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_check_names_all_damage_and_the_backups_that_it_affects() {
    let (site, main, other) = (Site::new(), broker("main", 25).await, broker("other", 1).await);
    site.create(&main.address, &["--name", "first"]).ok();
    let parts = files(&site.path("repository/parts"));
    site.create(&main.address, &["--broker", &other.address, "--name", "second"]).ok();
    site.create(&other.address, &["--name", "third"]).ok();
    let repository = site.path("repository").display().to_string();
    let check = |more: &[&str]| run(&[&["store", "check", &repository], more].concat());
    assert!(check(&[]).out.contains("is intact"));
    flip(&parts[0], 50);
    fs::remove_file(&parts[1]).unwrap();
    check(&["--backup", "latest"]).ok();
    flip(&site.path("repository/backups/third.manifest"), 40);
    let checked = check(&["--output", "json"]);
    let report: Value = serde_json::from_str(&checked.out).unwrap();
    let all = |list: &str, field: &str| -> Vec<String> {
        report[list].as_array().unwrap().iter().map(|it| it[field].to_string()).collect()
    };
    assert_eq!((checked.code, all("problems", "file").len()), (Some(1), 3), "{report}");
    let lost = ["main in backup first", "main in backup second", "backup third"];
    assert_eq!(all("losses", "description"), lost.map(|it| format!("{it:?}")));
    run(&["store", "repair", &repository]).fails(2, &["backups cannot be repaired"]);
}

/// Starts a writer that finds the repository locked. Returns it, its output and the other's lock.
fn blocked_writer(
    site: &Site,
    broker: &str,
) -> (Child, impl Iterator<Item = String> + use<>, fs::File) {
    fs::create_dir_all(site.path("repository/locks")).unwrap();
    let lock = fs::File::create(site.path("repository/locks/other.lock")).unwrap();
    let mut writer = Command::new(env!("CARGO_BIN_EXE_waybill"))
        .args(["backup", "create", "--broker", broker, "--to"])
        .arg(site.path("repository"))
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut lines = BufReader::new(writer.stderr.take().unwrap()).lines().map(Result::unwrap);
    assert!(lines.next().expect("a line").contains("another backup is writing"));
    (writer, lines, lock)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_terminated_writer_leaves_no_lock() {
    let (site, rig) = (Site::new(), broker("main", 1).await);
    let (mut writer, _lines, lock) = blocked_writer(&site, &rig.address);
    // The writer gets the lock, and then waits for the broker.
    let address = rig.address.clone();
    drop(rig);
    until("the broker has stopped", || TcpStream::connect(&address).is_err());
    let mute = TcpListener::bind(&address).unwrap();
    lock.set_modified(UNIX_EPOCH).unwrap();
    let _connection = mute.accept().unwrap();
    let locks = || files(&site.path("repository/locks"));
    assert_eq!(locks().len(), 1);
    assert!(Command::new("kill").arg(writer.id().to_string()).status().unwrap().success());
    assert_eq!(writer.wait().unwrap().code(), Some(143));
    assert!(locks().is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_writer_waits_for_another_until_its_lock_is_stale() {
    let (site, rig) = (Site::new(), broker("main", 1).await);
    let (mut writer, _lines, lock) = blocked_writer(&site, &rig.address);
    assert!(site.list("name").is_empty());
    lock.set_modified(UNIX_EPOCH).unwrap();
    assert!(writer.wait().unwrap().success());
    assert_eq!(site.list("name").len(), 1);
    assert!(files(&site.path("repository/locks")).is_empty());
}

#[test]
fn a_mistyped_repository_is_rejected() {
    let create = |to: &str| run(&["backup", "create", "--to", to]);
    create("s3:/bucket").fails(2, &["not the URL of a bucket"]);
    create("gcs://bucket").fails(2, &["not the URL of a bucket", "gs://bucket"]);
    create("gs://bucket").fails(2, &["--bucket-credentials"]);
    create("s3://bucket").fails(2, &["--s3-credentials"]);
    Site::new().verify("latest").fails(1, &["is not a directory"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_log_restored_from_an_earlier_backup_does_not_push_out_the_later_one() {
    let (site, main) = (Site::new(), broker("main", 1).await);
    site.create(&main.address, &["--name", "early"]).ok();
    send(&main.broker, 2).await;
    site.create(&main.address, &["--name", "late"]).ok();
    site.restore("early", "data", &[]).ok();
    let restored = BrokerRig::with(|config| {
        small(config);
        (config.broker_name, config.store_path_root_dir) = ("main".into(), site.path("data"));
    })
    .await;
    send(&restored.broker, 4).await;
    let result = site.create(&restored.address, &["--name", "fork", "--keep", "1"]).json();
    assert_eq!((&result["removed"], &result["diverged"]), (&json!(["early"]), &json!(["late"])));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_damaged_part_is_copied_again_instead_of_reused() {
    let (site, main) = (Site::new(), broker("main", 25).await);
    site.create(&main.address, &["--name", "monday"]).ok();
    for part in files(&site.path("repository/parts")) {
        flip(&part, 500);
    }
    send(&main.broker, 12).await;
    site.create(&main.address, &["--name", "tuesday"]).ok();
    site.restore("latest", "data", &[]).ok();
    assert_eq!(offsets(&site.path("data")), (0, 37));
}

#[test]
fn a_login_in_the_form_of_another_driver_is_refused_without_its_password() {
    for text in [
        "jdbc:postgresql://127.0.0.1/app?user=app&password=hunter2",
        "postgresql+psycopg://app:hunter2@127.0.0.1/app",
        " postgres://app:hunter2@127.0.0.1/app",
        "host=127.0.0.1 user=app password=hunter2",
    ] {
        for refused in [run(&["store", "probe", text]), run(&["backup", "list", "--from", text])] {
            assert!(!refused.err.contains("hunter2"), "{}", refused.err);
            refused.fails(2, &["postgres://user@host/database"]);
        }
    }
}
