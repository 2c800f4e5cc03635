//! A cache whose disk fails its owner.

use std::fs::File;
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
