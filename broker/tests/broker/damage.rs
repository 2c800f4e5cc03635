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
