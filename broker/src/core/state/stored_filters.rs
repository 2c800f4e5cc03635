//! Keeps the filters of a group's members through a restart.
//!
//! Otherwise the first member to return would skip the messages that only another one wants.

use std::collections::BTreeSet;

use tracing::warn;
use waybill_store::{Admit, Batch, Keyspace, StoreError};

use super::State;
use super::group_topic::GroupTopic;
use crate::rows::filters::{self, FILTERS, FILTERS_END};

/// Rows that are read at a time.
const PAGE: usize = 64;

impl State {
    /// Writes a group's filters if they have changed. The caller holds the lock of the open ledger.
    pub(in crate::core) fn save_filters(&self, of: &GroupTopic) {
        // After a refusal, the next filtered receive tries again before it skips anything.
        if !of.filters.has_changed() || self.store.admit(Admit::State).is_err() {
            return;
        }
        let key = filters::key(of.group, of.topic);
        let mut batch = Batch::new();
        match of.filters.take_rows() {
            Some(rows) => batch.put(Keyspace::Meta, &key, &filters::value(&rows)),
            None => batch.delete(Keyspace::Meta, &key),
        }
        // No need to wait: every later skip follows it in the log.
        drop(self.store.submit(batch));
    }

    /// Counts the stored filters as just used, and removes those of deleted groups and topics.
    pub(in crate::core) fn restore_filters(&self) -> Result<(), StoreError> {
        let groups = self.catalog.groups();
        let mut orphans = Vec::new();
        self.for_each_page(FILTERS..FILTERS_END, PAGE, |page| {
            for (key, value) in page {
                let Some((group_id, topic_id)) = filters::read_key(key) else { continue };
                let group = groups.iter().find(|group| group.id == group_id);
                let (Some(group), Some(topic)) = (group, self.catalog.topic_by_id(topic_id)) else {
                    orphans.push(key.clone());
                    continue;
                };
                match self.open_group_topic(group, &topic) {
                    Ok(of) => self.restore_filters_of(&of, &topic.config.topic_name, value),
                    Err(error) => {
                        warn!(group = group.config.group_name, %error, "cannot restore filters");
                    }
                }
            }
        })?;
        self.store.clean_up(Keyspace::Meta, orphans);
        Ok(())
    }

    fn restore_filters_of(&self, of: &GroupTopic, topic: &str, value: &[u8]) {
        let Some(ledger) = of.open_ledger() else { return };
        let holders: BTreeSet<u32> = ledger.iter().map(|(_, _, lease)| lease.holder).collect();
        let names = holders.into_iter().filter_map(|holder| self.holders.name(holder));
        let clients: Vec<String> = names.map(|name| name.to_string()).collect();
        of.filters.restore(self.now(), topic, &filters::read(value), &clients);
    }
}
