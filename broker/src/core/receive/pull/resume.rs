//! What a new owner of the log assumes about the pulls that its predecessor served.

use std::collections::BTreeSet;

use bytes::Bytes;

use crate::core::receive::Receiver;
use crate::rows::clients::{RESETS, reset_key};
use waybill_store::{Keyspace, QueueKey, StoreError};

impl Receiver {
    /// Expects pull consumers in these (group, topic) pairs, and claims their queues for a while.
    pub(crate) fn resume_pulls(
        &self,
        pulled: &BTreeSet<(u32, u32)>,
        claim_ms: i64,
    ) -> Result<(), StoreError> {
        let mut resets: BTreeSet<Bytes> = self
            .state
            .store
            .scan(Keyspace::Meta, RESETS)?
            .into_iter()
            .map(|(key, _)| key)
            .collect();
        let now = self.state.now();
        for &(group, topic) in pulled {
            let Some(group_topic) = self.state.find_group_topic(group, topic) else { continue };
            let Some(mut ledger) = group_topic.open_ledger() else { continue };
            let queues: Vec<u32> = ledger.progress().map(|(queue, _)| queue).collect();
            for queue in queues {
                let (_, end) = self.state.store.bounds(QueueKey { topic, queue });
                let is_reset = resets.remove(&reset_key(group, topic, queue)[..]);
                ledger.resume(now, queue, (!is_reset).then_some(end), claim_ms);
            }
        }
        // No consumer is left that could have missed these.
        self.state.store.clean_up(Keyspace::Meta, resets);
        Ok(())
    }
}
