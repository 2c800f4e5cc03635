//! Reserves the next segment before it is needed, and retries while the disk is full.
//!
//! The spares come first, so new messages are rejected while there is still space for a truncation.

use std::fs::File;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::{Condvar, Mutex, MutexGuard};
use tracing::{info, warn};

use super::segment::Segment;
use super::segments::Segments;
use super::spares::Spares;
use crate::disk::calls::{Disk, DiskUsage};
use crate::options::Options;

/// A segment and its file, open for writing.
pub(crate) type WritableSegment = (Arc<Segment>, Arc<File>);

/// The state of the next segment.
#[derive(Debug)]
enum NextSegment {
    Ready(WritableSegment),
    /// The segment must be created at this base, or is being created.
    Wanted(u64),
    /// Creating the segment at this base failed.
    Full(u64),
    Stopped,
}

/// Reserves the next segment.
#[derive(Debug)]
pub(crate) struct Space {
    dir: PathBuf,
    segment_bytes: u64,
    retry: Duration,
    disk: Arc<dyn Disk>,
    spares: Spares,
    next: Mutex<NextSegment>,
    changed: Condvar,
    full: AtomicBool,
    /// True from the use of a spare until the spares are complete again.
    owes_spare: AtomicBool,
}

impl Space {
    /// Uses `existing` as the next segment if given, or else requests one at `base`.
    pub(crate) fn new(
        options: &Options,
        spares: Spares,
        existing: Option<WritableSegment>,
        base: u64,
    ) -> Self {
        let next = existing.map_or(NextSegment::Wanted(base), NextSegment::Ready);
        Self {
            dir: options.log_dir(),
            segment_bytes: options.segment_bytes,
            retry: options.space_retry_interval,
            disk: options.disk.clone(),
            spares,
            next: Mutex::new(next),
            changed: Condvar::new(),
            full: AtomicBool::new(false),
            owes_spare: AtomicBool::new(false),
        }
    }

    /// Returns true while the next segment cannot be reserved.
    pub(crate) fn is_full(&self) -> bool {
        self.full.load(Ordering::Relaxed)
    }

    /// Returns true while the next segment is being reserved on a disk that seems too full for it.
    pub(crate) fn is_in_doubt(&self) -> bool {
        let is_short = |disk: DiskUsage| disk.total.saturating_sub(disk.used) < self.segment_bytes;
        let is_reserving = matches!(*self.next.lock(), NextSegment::Wanted(_));
        is_reserving && !self.is_full() && self.disk.usage(&self.dir).is_ok_and(is_short)
    }

    /// Returns true if the log has used a spare that is not replaced yet.
    pub(crate) fn owes_spare(&self) -> bool {
        self.owes_spare.load(Ordering::Relaxed)
    }

    /// Returns the size of the spares.
    pub(crate) fn spare_bytes(&self) -> u64 {
        self.spares.count() * self.segment_bytes
    }

    /// Returns the size of the files that must be created before new messages are accepted.
    pub(crate) fn missing_bytes(&self, segments: &Segments) -> u64 {
        if !self.is_full() {
            return 0;
        }
        let wanted = self.spares.wanted((segments.len() as u64).saturating_sub(1));
        (wanted + 1).saturating_sub(self.spares.count()) * self.segment_bytes
    }

    /// Takes the next segment, waiting for it if necessary. Returns `None` if there is no space.
    ///
    /// A full disk yields a spare. Admission decides which changes get that far.
    pub(crate) fn take(&self) -> Option<WritableSegment> {
        let mut next = self.next.lock();
        let taken = loop {
            match &*next {
                NextSegment::Ready(ready) => break ready.clone(),
                NextSegment::Wanted(_) => self.changed.wait(&mut next),
                NextSegment::Full(base) => {
                    let spare = self.spares.use_as_segment(*base).ok()?;
                    self.owes_spare.store(true, Ordering::Relaxed);
                    break writable(spare);
                }
                NextSegment::Stopped => return None,
            }
        };
        *next = NextSegment::Wanted(taken.0.end());
        self.changed.notify_all();
        Some(taken)
    }

    /// Reserves the next segment on the calling thread, if one is needed.
    pub(crate) fn reserve(&self, segments: &Segments) {
        let mut next = self.next.lock();
        let (NextSegment::Wanted(base) | NextSegment::Full(base)) = *next else { return };
        let created = self.create(base, segments);
        self.full.store(created.is_err(), Ordering::Relaxed);
        *next = created.map_or(NextSegment::Full(base), NextSegment::Ready);
    }

    /// Runs the reserving thread until [`Space::stop`].
    pub(crate) fn run(&self, segments: &Segments) {
        let mut next = self.next.lock();
        loop {
            let base = match &*next {
                NextSegment::Ready(_) => {
                    self.changed.wait(&mut next);
                    continue;
                }
                NextSegment::Full(_) => {
                    self.changed.wait_for(&mut next, self.retry);
                    if let NextSegment::Full(base) = *next {
                        *next = NextSegment::Wanted(base);
                    }
                    continue;
                }
                NextSegment::Wanted(base) => *base,
                NextSegment::Stopped => return,
            };
            // Reserving is slow, and the committer needs the lock in the meantime.
            let created = MutexGuard::unlocked(&mut next, || self.create(base, segments));
            if matches!(*next, NextSegment::Stopped) {
                return;
            }
            let was_full = self.full.swap(created.is_err(), Ordering::Relaxed);
            *next = match created {
                Ok(ready) => {
                    if was_full {
                        info!(base, "there is space for the log again");
                    }
                    NextSegment::Ready(ready)
                }
                Err(error) => {
                    if !was_full {
                        warn!(base, %error, "cannot reserve space for the log, rejecting new messages");
                    }
                    NextSegment::Full(base)
                }
            };
            self.changed.notify_all();
        }
    }

    /// Creates the spares that a log lacks whose next segment exists, as after an upgrade.
    pub(crate) fn add_spares(&self, segments: &Segments) {
        if let NextSegment::Ready((ready, _)) = &*self.next.lock() {
            // A failure shows when the segment after that one is reserved.
            let _ = self.spares.fill(self.spares_for(ready.base, segments));
        }
    }

    fn spares_for(&self, next_base: u64, segments: &Segments) -> u64 {
        let count = next_base.saturating_sub(segments.first_base()).div_ceil(self.segment_bytes);
        self.spares.wanted(count.saturating_sub(1))
    }

    fn create(&self, base: u64, segments: &Segments) -> io::Result<WritableSegment> {
        let wanted = self.spares_for(base, segments);
        self.spares.fill(wanted)?;
        self.owes_spare.store(false, Ordering::Relaxed);
        let created = match Segment::create(&self.dir, base, self.segment_bytes, &*self.disk) {
            Err(_) if self.spares.count() > wanted => self.spares.use_as_segment(base),
            created => created,
        };
        created.map(writable)
    }

    /// Ends the pause between two attempts, because space was freed.
    pub(crate) fn retry_now(&self) {
        let mut next = self.next.lock();
        // Without the thread, there is no waiter, and the next `reserve` is the attempt.
        if let NextSegment::Full(base) = *next
            && self.changed.notify_all() > 0
        {
            *next = NextSegment::Wanted(base);
        }
    }

    /// Stops the reserving thread and wakes all waiters.
    pub(crate) fn stop(&self) {
        *self.next.lock() = NextSegment::Stopped;
        self.changed.notify_all();
    }
}

fn writable((segment, file): (Segment, File)) -> WritableSegment {
    (Arc::new(segment), Arc::new(file))
}
