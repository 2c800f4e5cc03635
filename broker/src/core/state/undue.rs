//! The groups that have cancelled a delayed message. It stays parked for the others.

use std::collections::HashMap;
use std::sync::Arc;

use bytes::Bytes;
use waybill_store::{Keyspace, ParkedMessage, StoreError};

use super::State;
use crate::rows::group::GroupInfo;
use crate::rows::undue;

/// One group's cancellation of a delayed message.
pub(in crate::core) struct Cancellation {
    /// The key of its row.
    pub(in crate::core) key: Bytes,
    /// `None` if the group has been deleted.
    pub(in crate::core) group: Option<Arc<GroupInfo>>,
}

impl State {
    /// Returns whether a group has cancelled a parked message.
    pub(in crate::core) fn is_cancelled_while_delayed(
        &self,
        row: &ParkedMessage,
        group: u32,
    ) -> Result<bool, StoreError> {
        Ok(self.store.get(Keyspace::Meta, &undue::key(row, group))?.is_some())
    }

    /// Returns whether a parked message has readers, and all of them have cancelled it.
    pub(in crate::core) fn is_cancelled_by_all(
        &self,
        row: &ParkedMessage,
    ) -> Result<bool, StoreError> {
        let readers = self.topic_queues(row.queue.topic).group_topics();
        for reader in &readers {
            if !self.is_cancelled_while_delayed(row, reader.group)? {
                return Ok(false);
            }
        }
        Ok(!readers.is_empty())
    }

    /// Returns the cancellations of those messages that have any, by position.
    pub(in crate::core) fn cancellations_of(
        &self,
        rows: &[ParkedMessage],
    ) -> Result<HashMap<u64, Vec<Cancellation>>, StoreError> {
        let mut found: HashMap<u64, Vec<Cancellation>> = HashMap::new();
        if self.store.range(Keyspace::Meta, undue::FIRST, undue::END, 1)?.is_empty() {
            return Ok(found);
        }
        for row in rows {
            for (key, name) in self.store.scan(Keyspace::Meta, &undue::prefix(row))? {
                let group = self.catalog.group(&String::from_utf8_lossy(&name));
                let group = group.filter(|group| key == undue::key(row, group.id));
                found.entry(row.position).or_default().push(Cancellation { key, group });
            }
        }
        Ok(found)
    }
}
