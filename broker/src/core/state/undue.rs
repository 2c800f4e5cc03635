//! The groups that have cancelled a delayed message. It stays parked for the others.

use std::collections::HashMap;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use waybill_store::{Keyspace, ParkedMessage, StoreError};

use super::State;
use crate::rows::group::GroupInfo;
use crate::rows::undue;

/// The rows that a start reads at a time.
const PAGE: usize = 1_024;

/// A group on a topic, by their ids.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(in crate::core) struct Canceller {
    pub(in crate::core) group: u32,
    pub(in crate::core) topic: u32,
}

/// The number of each group's cancellations. The rows are in the order of their due times, so a
/// count would have to read those of all groups.
#[derive(Default)]
pub(in crate::core) struct CancelledDelays(Mutex<HashMap<Canceller, u64>>);

impl CancelledDelays {
    pub(in crate::core) fn count(&self, canceller: Canceller) -> u64 {
        self.0.lock().get(&canceller).copied().unwrap_or(0)
    }

    pub(in crate::core) fn add(&self, canceller: Canceller) {
        *self.0.lock().entry(canceller).or_default() += 1;
    }

    /// Forgets cancellations whose rows are deleted.
    pub(in crate::core) fn remove(&self, cancellations: &HashMap<u64, Vec<Cancellation>>) {
        for cancellation in cancellations.values().flatten() {
            let mut counts = self.0.lock();
            match counts.get_mut(&cancellation.by) {
                Some(count) if *count > 1 => *count -= 1,
                _ => _ = counts.remove(&cancellation.by),
            }
        }
    }
}

/// One group's cancellation of a delayed message.
pub(in crate::core) struct Cancellation {
    /// The key of its row.
    pub(in crate::core) key: Bytes,
    by: Canceller,
    /// `None` if the group has been deleted.
    pub(in crate::core) group: Option<Arc<GroupInfo>>,
}

impl State {
    /// Counts the stored cancellations.
    pub(in crate::core) fn restore_cancelled_delays(&self) -> Result<(), StoreError> {
        let mut from = undue::FIRST.to_vec();
        loop {
            let page = self.store.range(Keyspace::Meta, &from, undue::END, PAGE)?;
            let Some((last, _)) = page.last() else { return Ok(()) };
            from = [last.as_ref(), &[0]].concat();
            for (key, _) in &page {
                if let Some(group) = undue::group(key)
                    && let Some(timer_key) = undue::message_key(key)
                    && let Some(value) = self.store.get(Keyspace::Timer, timer_key)?
                    && let Some(row) = ParkedMessage::read(timer_key, &value)
                {
                    self.cancelled_delays.add(Canceller { group, topic: row.queue.topic });
                }
            }
        }
    }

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
                let Some(id) = undue::group(&key) else { continue };
                let by = Canceller { group: id, topic: row.queue.topic };
                let group = self.catalog.group(&String::from_utf8_lossy(&name));
                let group = group.filter(|group| group.id == id);
                found.entry(row.position).or_default().push(Cancellation { key, by, group });
            }
        }
        Ok(found)
    }
}
