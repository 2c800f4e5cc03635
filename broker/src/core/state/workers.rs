//! The lock around the table of workers. Its holder takes no other lock.

use std::ops::{Deref, DerefMut};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::{Mutex, MutexGuard};

use crate::core::ledger::SparedJobs;
use crate::core::workers::Workers;

/// It outlives a core, because sidecars do not notice that a failed store is reopened.
#[derive(Debug)]
pub(crate) struct WorkerTable {
    workers: Mutex<Workers>,
    /// Spares pops and acks the lock.
    is_anybody_away: AtomicBool,
}

pub(crate) struct WorkersGuard<'a> {
    workers: MutexGuard<'a, Workers>,
    is_anybody_away: &'a AtomicBool,
}

impl WorkerTable {
    pub(crate) fn new(gone_after_ms: u64) -> Self {
        let workers = Mutex::new(Workers::new(gone_after_ms));
        Self { workers, is_anybody_away: AtomicBool::new(false) }
    }

    pub(crate) fn lock(&self) -> WorkersGuard<'_> {
        WorkersGuard { workers: self.workers.lock(), is_anybody_away: &self.is_anybody_away }
    }

    #[inline]
    pub(crate) fn is_anybody_away(&self) -> bool {
        self.is_anybody_away.load(Ordering::Acquire)
    }

    /// See [`Workers::is_lost`].
    #[inline]
    pub(in crate::core) fn is_lost(&self, id: Option<&str>) -> bool {
        self.is_anybody_away() && id.is_some_and(|id| self.lock().is_lost(id))
    }

    /// See [`Workers::spared_by`].
    #[inline]
    pub(in crate::core) fn spared_by(&self, id: Option<&str>) -> Option<Arc<dyn SparedJobs>> {
        if self.is_anybody_away() { self.lock().spared_by(id?) } else { None }
    }
}

impl Deref for WorkersGuard<'_> {
    type Target = Workers;

    fn deref(&self) -> &Workers {
        &self.workers
    }
}

impl DerefMut for WorkersGuard<'_> {
    fn deref_mut(&mut self) -> &mut Workers {
        &mut self.workers
    }
}

impl Drop for WorkersGuard<'_> {
    fn drop(&mut self) {
        self.is_anybody_away.store(self.workers.is_anybody_away(), Ordering::Release);
    }
}
