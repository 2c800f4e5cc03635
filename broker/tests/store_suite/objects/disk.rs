//! A cache whose disk fails its owner.

use std::fs::{self, File};
use std::io::{self, IoSlice};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use waybill_broker::store::{
    Disk, Drive, Health, MemoryObjects, Options, RealDisk, Store, StoreError,
};

use super::rig::*;
use crate::support::{eventually, wait};

/// A disk whose writes hang while it is locked.
#[derive(Debug, Default)]
struct HangingDisk(Mutex<()>);

impl Disk for HangingDisk {
    fn write_at(&self, file: &File, parts: &[IoSlice<'_>], offset: u64) -> io::Result<usize> {
        let _turn = self.0.lock();
        RealDisk.write_at(file, parts, offset)
    }
}

#[test]
fn a_write_that_hangs_fails_the_store() {
    let (host, disk) = (Host::new(&MemoryObjects::default()), Arc::new(HangingDisk::default()));
    let mut options = host.options(|it| it.disk_timeout = Duration::from_millis(50));
    options.disk = disk.clone();
    let store = Store::open(Options { drive: Drive::Threads, ..options }).unwrap();
    let hang = disk.0.lock();
    let commit = store.confirm();
    eventually("the store fails", || store.health() != Health::Ok);
    drop(hang);
    assert!(matches!(wait(commit), Err(StoreError::Failed(why)) if why.contains("check its disk")));
}

#[tokio::test(start_paused = true)]
async fn a_damaged_or_missing_table_never_replaces_the_shipped_index() {
    for remove in [false, true] {
        let (bucket, owner) = new_log(200).await;
        owner.checkpoint().await;
        let owner = owner.kill().open().await;
        let mut tables = fs::read_dir(owner.host.dir().join("index/tables")).unwrap();
        let table = tables.next().unwrap().unwrap().path();
        if remove {
            fs::remove_file(table).unwrap();
        } else {
            let mut bytes = fs::read(&table).unwrap();
            bytes[60] ^= 1;
            fs::write(table, bytes).unwrap();
        }
        let shipped = bucket.names("checkpoint/");
        owner.checkpoint().await;
        assert_eq!(bucket.names("checkpoint/"), shipped);
        assert!(matches!(owner.store.health(), Health::Failed(_)));
        owner.kill().open().await.assert_has(0..200).await;
    }
}
