//! Ends a waiting call of the largest account when a full port needs its connection.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use tokio::sync::oneshot;

use super::{Budget, Exhausted, Table, Verdict};

/// An account, and the number of a wait in the order of arrival.
type WaitId = (Arc<str>, u64);

#[derive(Debug, Default)]
pub(super) struct Waits {
    /// Dropping a sender ends its wait.
    senders: BTreeMap<WaitId, oneshot::Sender<()>>,
    count: u64,
}

/// A call that has a connection to itself, and that its caller can repeat without loss.
#[derive(Debug)]
pub struct DisplaceableWait {
    budget: &'static Budget,
    id: WaitId,
    receiver: oneshot::Receiver<()>,
}

impl Budget {
    /// Registers a wait. A port that is mostly free takes no lock, and returns `None`.
    #[inline]
    pub fn displaceable_wait(&'static self, account: &str) -> Option<DisplaceableWait> {
        (self.used.load(Relaxed) >= self.capacity.load(Relaxed) / 4).then(|| {
            let ((sender, receiver), mut table) = (oneshot::channel(), self.table.lock());
            table.waits.count += 1;
            let id: WaitId = (account.into(), table.waits.count);
            table.waits.senders.insert(id.clone(), sender);
            DisplaceableWait { budget: self, id, receiver }
        })
    }

    /// Ends the newest wait of the account with the most connections. Returns whether it had one.
    pub fn displace_wait(&self) -> bool {
        let mut table = self.table.lock();
        let Table { accounts, waits, .. } = &mut *table;
        let largest = accounts.iter().max_by_key(|(_, usage)| usage.waits);
        let newest = largest.and_then(|(name, _)| {
            let own = (Arc::clone(name), 0)..=(Arc::clone(name), u64::MAX);
            waits.senders.range(own).next_back().map(|(id, _)| id.clone())
        });
        newest.is_some_and(|id| waits.senders.remove(&id).is_some())
    }
}

impl DisplaceableWait {
    /// Resolves when the call must end and close its connection.
    pub async fn displaced(mut self) -> Exhausted {
        let _dropped = (&mut self.receiver).await;
        self.budget.report(&self.id.0);
        Exhausted { resource: self.budget.resource, verdict: Verdict::Reject }
    }
}

impl Drop for DisplaceableWait {
    fn drop(&mut self) {
        self.budget.table.lock().waits.senders.remove(&self.id);
    }
}
