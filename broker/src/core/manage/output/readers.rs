//! Wakes the readers that wait for the text of one job.

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::Notify;

/// The signal of each job that has a reader, by the job's key. No lock is taken under this one.
#[derive(Default)]
pub(super) struct Readers(Mutex<HashMap<String, Arc<Notify>>>);

/// Keeps the signal of a job in the table.
pub(super) struct Watch<'a> {
    readers: &'a Readers,
    job: &'a str,
    signal: Option<Arc<Notify>>,
}

impl Readers {
    pub(super) fn watch<'a>(&'a self, job: &'a str) -> Watch<'a> {
        let signal = Arc::clone(self.0.lock().entry(job.to_owned()).or_default());
        Watch { readers: self, job, signal: Some(signal) }
    }

    pub(super) fn wake(&self, job: &str) {
        if let Some(signal) = self.0.lock().get(job) {
            signal.notify_waiters();
        }
    }
}

impl Watch<'_> {
    /// Ends at the first write after this call, even if it is polled only later.
    pub(super) fn written(&self) -> impl Future<Output = ()> + Send {
        let notified = self.signal.as_deref().map(Notify::notified);
        async move {
            if let Some(notified) = notified {
                notified.await;
            }
        }
    }
}

impl Drop for Watch<'_> {
    fn drop(&mut self) {
        let mut table = self.readers.0.lock();
        // Under the lock, so that the last of two readers that leave at once sees itself as last.
        self.signal = None;
        if table.get(self.job).is_some_and(|signal| Arc::strong_count(signal) == 1) {
            table.remove(self.job);
        }
    }
}
