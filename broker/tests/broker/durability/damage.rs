//! A stored message whose bytes have changed on disk.

use std::os::unix::fs::FileExt;

use crate::support::{Got, Rig};

#[tokio::test]
async fn a_damaged_message_is_skipped_and_its_neighbours_are_delivered() {
    let rig = Rig::new();
    rig.topic("t", 1).await;
    rig.group("g").await;
    for id in ["a", "b", "c", "d", "e"] {
        rig.ok(Rig::send_command("t", id, None, &format!("body of {id}"))).await;
    }
    let segments = std::fs::read_dir(rig.broker.config().store_path_root_dir.join("log")).unwrap();
    let first = segments.map(|file| file.unwrap().path()).min().unwrap();
    let file = std::fs::File::options().read(true).write(true).open(first).unwrap();
    let mut start = vec![0; 64 << 10];
    file.read_exact_at(&mut start, 0).unwrap();
    let at = start.windows(9).position(|bytes| bytes == b"body of c").unwrap();
    file.write_all_at(b"B", at as u64).unwrap();

    let ids: Vec<_> = rig.pop("g", "t", 32, 60_000).await.iter().map(Got::id).collect();
    assert_eq!(ids, ["a", "b", "d", "e"]);
}

#[tokio::test]
async fn a_message_that_has_lost_its_start_is_reported_and_not_taken_for_expired() {
    let rig = Rig::new();
    rig.topic("t", 1).await;
    rig.group("g").await;
    let position = rig.broker.core().state.store().stats().log_end;
    for id in ["a", "b"] {
        rig.ok(Rig::send_command("t", id, None, "body")).await;
    }
    let first = rig.broker.config().store_path_root_dir.join("log/00000000000000000000.log");
    let file = std::fs::File::options().write(true).open(first).unwrap();
    file.write_all_at(&[0; 80], position).unwrap();

    let ids: Vec<_> = rig.pop("g", "t", 32, 60_000).await.iter().map(Got::id).collect();
    assert_eq!(ids, ["b"]);
    let mut metrics = String::new();
    let registry = rig.broker.metrics().registry();
    prometheus_client::encoding::text::encode(&mut metrics, &registry.lock()).unwrap();
    assert!(metrics.contains("waybill_broker_damaged_messages_total 1\n"), "{metrics}");
}
