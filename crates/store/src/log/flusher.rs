//! Syncs the log: after every group, or periodically from a separate thread (`Flush::Async`).

use std::fs::File;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::{Condvar, Mutex};

use super::confirmed::ConfirmedFile;
use crate::disk::calls::Disk;

/// The writes that have not been synced yet.
#[derive(Debug)]
struct UnsyncedWrites {
    /// The files to sync, in log order.
    files: Vec<Arc<File>>,
    end: u64,
    stopped: bool,
    /// Absent in a cache, and if the file cannot be created.
    confirmed: Option<ConfirmedFile>,
}

/// Tracks how much of the log is durable.
#[derive(Debug)]
pub(crate) struct Flusher {
    disk: Arc<dyn Disk>,
    written: Mutex<UnsyncedWrites>,
    stop: Condvar,
    /// Serialises syncs, so that the durable part of the log has no gaps.
    sync_lock: Mutex<()>,
    durable: AtomicU64,
    syncs: AtomicU64,
}

impl Flusher {
    /// Creates a flusher for a log that is durable up to `end`.
    pub(crate) fn new(disk: Arc<dyn Disk>, end: u64) -> Self {
        Self {
            disk,
            written: Mutex::new(UnsyncedWrites {
                files: Vec::new(),
                end,
                stopped: false,
                confirmed: None,
            }),
            stop: Condvar::new(),
            sync_lock: Mutex::new(()),
            durable: AtomicU64::new(end),
            syncs: AtomicU64::new(0),
        }
    }

    /// Keeps `file` up to date from now on.
    pub(crate) fn report_to(&self, file: ConfirmedFile) {
        self.written.lock().confirmed = Some(file);
    }

    /// Notes outside the log that all writes so far are about to be confirmed. Every sync does so.
    pub(crate) fn confirm(&self) -> io::Result<()> {
        let written = self.written.lock();
        written.confirmed.as_ref().map_or(Ok(()), |file| file.write(self.durable(), written.end))
    }

    /// Notes outside the log that it has ended. All writes must be synced.
    pub(crate) fn confirm_end(&self) -> io::Result<()> {
        let file = self.written.lock().confirmed.take();
        file.map_or(Ok(()), |file| file.close(self.durable()))
    }

    /// Records a write to `file` that extended the log to `end`.
    pub(crate) fn record_write(&self, file: &Arc<File>, end: u64) {
        let mut written = self.written.lock();
        if !written.files.last().is_some_and(|last| Arc::ptr_eq(last, file)) {
            written.files.push(file.clone());
        }
        written.end = end;
    }

    /// Returns the end of the durable part of the log.
    pub(crate) fn durable(&self) -> u64 {
        self.durable.load(Ordering::Acquire)
    }

    /// Records that an object store has the log up to `end`. The files need no sync.
    pub(crate) fn set_durable(&self, end: u64) {
        self.written.lock().files.clear();
        self.durable.store(end, Ordering::Release);
    }

    /// Returns the number of file syncs.
    pub(crate) fn syncs(&self) -> u64 {
        self.syncs.load(Ordering::Relaxed)
    }

    /// Makes all writes so far durable. An error means that the log has failed.
    pub(crate) fn sync(&self) -> io::Result<()> {
        let _guard = self.sync_lock.lock();
        let (files, end) = {
            let mut written = self.written.lock();
            (std::mem::take(&mut written.files), written.end)
        };
        for file in files {
            self.disk.sync(&file)?;
            self.syncs.fetch_add(1, Ordering::Relaxed);
        }
        self.durable.store(end, Ordering::Release);
        self.confirm()
    }

    /// Syncs new writes every `interval` and calls `synced`, until [`Flusher::stop`] or an error.
    pub(crate) fn run(&self, interval: Duration, synced: impl Fn()) -> io::Result<()> {
        loop {
            let mut written = self.written.lock();
            if !written.stopped {
                self.stop.wait_for(&mut written, interval);
            }
            let (stopped, idle) = (written.stopped, written.files.is_empty());
            drop(written);
            if stopped {
                return Ok(());
            }
            if idle {
                continue;
            }
            self.sync()?;
            synced();
        }
    }

    /// Makes [`Flusher::run`] return.
    pub(crate) fn stop(&self) {
        self.written.lock().stopped = true;
        self.stop.notify_all();
    }
}
