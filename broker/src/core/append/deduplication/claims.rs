//! The keys that are being sent, which the index does not show yet.
//!
//! A send claims its keys before it looks for earlier messages, and keeps them until its own are
//! committed. Of two concurrent sends, at least one therefore sees the other.

use std::collections::HashSet;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::Notify;

use super::Digest;
use waybill_store::Store;

/// The claimed keys by topic. The limits on pending requests bound them.
#[derive(Debug, Default)]
pub(in crate::core) struct Claims {
    keys: Mutex<HashSet<(u32, Digest)>>,
    released: Notify,
}

/// The exclusive right to store messages with some keys. Dropping it ends the right.
pub(crate) struct Claim {
    claims: Arc<Claims>,
    keys: Vec<(u32, Digest)>,
    /// Set while a batch with these keys may await its commit.
    pub(in crate::core) pending_in: Option<Store>,
}

impl Claims {
    /// Waits until none of the keys is claimed, then claims them all.
    pub(super) async fn claim(self: &Arc<Self>, mut keys: Vec<(u32, Digest)>) -> Claim {
        keys.sort_unstable();
        keys.dedup();
        loop {
            let released = self.released.notified();
            keys = match self.try_claim(keys) {
                Ok(claim) => return claim,
                Err(keys) => keys,
            };
            released.await;
        }
    }

    /// Claims all keys, or returns them if one is claimed or occurs twice.
    pub(super) fn try_claim(
        self: &Arc<Self>,
        keys: Vec<(u32, Digest)>,
    ) -> Result<Claim, Vec<(u32, Digest)>> {
        let mut claimed = self.keys.lock();
        let free = keys.iter().take_while(|key| claimed.insert(**key)).count();
        if free == keys.len() {
            return Ok(Claim { claims: Arc::clone(self), keys, pending_in: None });
        }
        for key in keys.iter().take(free) {
            claimed.remove(key);
        }
        Err(keys)
    }

    pub(super) fn has(&self, topic: u32, key: Digest) -> bool {
        self.keys.lock().contains(&(topic, key))
    }
}

impl Claim {
    /// Adds the keys of another claim, which then last as long as these.
    pub(crate) fn absorb(&mut self, mut other: Self) {
        self.keys.append(&mut other.keys);
    }

    /// Ends the right once the send has its result.
    pub(crate) fn end(mut self) {
        self.pending_in = None;
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        if let Some(store) = self.pending_in.take()
            && let Ok(runtime) = tokio::runtime::Handle::try_current()
        {
            // The client has gone and will retry, but its batch is still on its way to the log.
            let (claims, keys) = (Arc::clone(&self.claims), std::mem::take(&mut self.keys));
            let (claim, barrier) = (Self { claims, keys, pending_in: None }, store.barrier());
            runtime.spawn(async move {
                let _committed_or_lost = barrier.await;
                drop(claim);
            });
            return;
        }
        let mut claimed = self.claims.keys.lock();
        for key in &self.keys {
            claimed.remove(key);
        }
        drop(claimed);
        self.claims.released.notify_waiters();
    }
}
