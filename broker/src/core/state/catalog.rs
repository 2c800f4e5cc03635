//! Topics, consumer groups and their settings, cached in memory and persisted in the store.
//!
//! Names are for users and the wire. Internally, each topic and group has an id that is never
//! reused, so the remains of a deleted topic cannot appear in a new topic of the same name.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard, RwLock};
use serde::Serialize;
use waybill_protocol::internal::job_queue::{Versions, is_queue_group, is_queue_topic};
use waybill_protocol::names::DLQ_PREFIX;
use waybill_protocol::remoting::{SubscriptionGroupConfig, TopicConfig};

pub use super::attributes::{apply_attributes, message_type, reserved_hours};
pub use super::validate::QUEUES_MAX;
use crate::core::ends::keeps_results;
pub use waybill_protocol::topic::MESSAGE_TYPE;

use super::homes::Homes;
use super::validate;
use crate::error::BrokerError;
use crate::rows;
use crate::rows::group::GroupInfo;
use crate::rows::meta::{self, NEXT_ID};
use crate::rows::topic::TopicInfo;
use waybill_store::{Batch, Keyspace, Store};

/// Maximum number of topics. Dead-letter topics are created even past this limit.
pub const TOPICS_MAX: usize = 100_000;
/// Maximum number of consumer groups.
pub const GROUPS_MAX: usize = 100_000;
/// Maximum encoded size of the settings of one topic or group.
const ROW_BYTES_MAX: usize = 64 * 1024;
/// Maximum number of deleted job queues whose names are remembered.
const DELETED_QUEUES_MAX: usize = 256;

/// All topics and groups.
#[derive(Debug)]
pub struct Catalog {
    topics: RwLock<BTreeMap<String, Arc<TopicInfo>>>,
    /// Topic names by id.
    topic_names: RwLock<HashMap<u32, String>>,
    groups: RwLock<BTreeMap<String, Arc<GroupInfo>>>,
    /// Job queues that were deleted since the start, the latest first.
    deleted_queues: Mutex<VecDeque<String>>,
    /// Where job queues live, including those of other brokers.
    pub(crate) homes: Homes,
    writer: Mutex<u32>,
}

/// Exclusive access for changing the catalog.
///
/// Keep the writer until the batch is submitted, so that changes enter the log in order.
pub struct Writer<'a> {
    catalog: &'a Catalog,
    next_id: MutexGuard<'a, u32>,
}

impl Catalog {
    fn new() -> Self {
        // Id 0 is reserved for "no topic" and "no group".
        Self {
            topics: RwLock::default(),
            topic_names: RwLock::default(),
            groups: RwLock::default(),
            deleted_queues: Mutex::default(),
            homes: Homes::default(),
            writer: Mutex::new(1),
        }
    }

    /// Reads the catalog from the store.
    ///
    /// # Errors
    /// The store or one of its rows is unreadable.
    pub fn load(store: &Store) -> Result<Self, BrokerError> {
        let catalog = Self::new();
        let mut next_id = match store.get(Keyspace::Meta, NEXT_ID)? {
            None => 1,
            Some(value) => meta::read_next_id(&value)
                .ok_or_else(|| BrokerError::Internal("row next-id is malformed".into()))?,
        };
        for (key, value) in store.scan(Keyspace::Topic, &[])? {
            let info = rows::topic::read(&key, &value).map_err(BrokerError::Internal)?;
            next_id = next_id.max(info.id.saturating_add(1));
            catalog.topic_names.write().insert(info.id, info.config.topic_name.clone());
            catalog.topics.write().insert(info.config.topic_name.clone(), Arc::new(info));
        }
        for (key, value) in store.scan(Keyspace::Group, &[])? {
            let info = rows::group::read(&key, &value).map_err(BrokerError::Internal)?;
            next_id = next_id.max(info.id.saturating_add(1));
            catalog.groups.write().insert(info.config.group_name.clone(), Arc::new(info));
        }
        *catalog.writer.lock() = next_id;
        catalog.homes.load(store)?;
        Ok(catalog)
    }

    /// Looks up a topic by name.
    pub fn topic(&self, name: &str) -> Option<Arc<TopicInfo>> {
        self.topics.read().get(name).cloned()
    }

    /// Looks up a topic by id.
    pub fn topic_by_id(&self, id: u32) -> Option<Arc<TopicInfo>> {
        let name = self.topic_names.read().get(&id).cloned()?;
        self.topic(&name).filter(|topic| topic.id == id)
    }

    /// Looks up a group by name.
    pub fn group(&self, name: &str) -> Option<Arc<GroupInfo>> {
        self.groups.read().get(name).cloned()
    }

    /// Returns all topics, sorted by name.
    pub fn topics(&self) -> Vec<Arc<TopicInfo>> {
        self.topics.read().values().cloned().collect()
    }

    /// Returns the number of topics.
    pub fn topic_count(&self) -> usize {
        self.topics.read().len()
    }

    /// Returns all groups, sorted by name.
    pub fn groups(&self) -> Vec<Arc<GroupInfo>> {
        self.groups.read().values().cloned().collect()
    }

    /// Returns whether a name is that of a job queue, so that no first use may create it.
    ///
    /// Half a queue counts, and so does a deleted one, whose senders and workers may still run.
    /// So does one with a home, wherever that is.
    pub(in crate::core) fn is_job_queue(&self, name: &str) -> bool {
        if self.homes.has_home(name) {
            return true;
        }
        match (self.topic(name), self.group(name)) {
            (None, None) => self.deleted_queues.lock().iter().any(|deleted| deleted == name),
            (topic, group) => {
                topic.is_some_and(|it| is_queue_topic(&it.config.attributes))
                    || group.is_some_and(|it| is_queue_group(&it.config.attributes))
            }
        }
    }

    /// Locks the catalog for a change.
    pub fn writer(&self) -> Writer<'_> {
        Writer { catalog: self, next_id: self.writer.lock() }
    }
}

impl Writer<'_> {
    /// Creates a topic or replaces its settings. Adds rows to `batch` only if something changes.
    ///
    /// # Errors
    /// A setting or attribute is invalid, or there are too many topics.
    pub fn put_topic(
        &mut self,
        config: TopicConfig,
        now_ms: i64,
        batch: &mut Batch,
    ) -> Result<Arc<TopicInfo>, BrokerError> {
        validate::topic(&config)?;
        let info = match self.catalog.topic(&config.topic_name) {
            Some(old) if old.config == config => return Ok(old),
            Some(old) => TopicInfo { config, id_salts: old.id_salts.clone(), ..*old },
            None => {
                // The topic limit must never cause the loss of a dead letter.
                if !config.topic_name.starts_with(DLQ_PREFIX) {
                    validate::count("topics", self.catalog.topics.read().len(), TOPICS_MAX)?;
                }
                TopicInfo {
                    id: self.free_id()?,
                    created_ms: now_ms,
                    id_salts: BTreeMap::new(),
                    config,
                }
            }
        };
        self.store_topic(info, batch)
    }

    /// Replaces the [`TopicInfo::id_salts`] of a topic that the caller has read under this lock.
    pub(in crate::core) fn put_id_salts(
        &mut self,
        topic: &TopicInfo,
        id_salts: BTreeMap<u32, u64>,
        batch: &mut Batch,
    ) -> Result<(), BrokerError> {
        self.store_topic(TopicInfo { id_salts, ..topic.clone() }, batch).map(drop)
    }

    fn store_topic(
        &mut self,
        info: TopicInfo,
        batch: &mut Batch,
    ) -> Result<Arc<TopicInfo>, BrokerError> {
        let row = to_row(&info)?;
        self.take_id(info.id, batch);
        if rows::format::is_raised_by(&info.config.attributes) {
            batch.require_format();
        }
        batch.put(Keyspace::Topic, info.config.topic_name.as_bytes(), &row);
        let info = Arc::new(info);
        self.catalog.topic_names.write().insert(info.id, info.config.topic_name.clone());
        self.catalog.topics.write().insert(info.config.topic_name.clone(), Arc::clone(&info));
        Ok(info)
    }

    /// Creates a group or replaces its settings. Adds rows to `batch` only if something changes.
    ///
    /// # Errors
    /// A setting is out of range, or there are too many groups.
    pub fn put_group(
        &mut self,
        config: SubscriptionGroupConfig,
        now_ms: i64,
        batch: &mut Batch,
    ) -> Result<Arc<GroupInfo>, BrokerError> {
        let old = self.catalog.group(&config.group_name);
        let versions = old.map(|old| old.versions.clone()).unwrap_or_default();
        self.put_versioned_group(config, versions, now_ms, batch)
    }

    /// Like [`Self::put_group`], and replaces the versions of the settings too.
    pub(in crate::core) fn put_versioned_group(
        &mut self,
        config: SubscriptionGroupConfig,
        versions: Versions,
        now_ms: i64,
        batch: &mut Batch,
    ) -> Result<Arc<GroupInfo>, BrokerError> {
        validate::group(&config)?;
        let held_keys = rows::group::held_keys(&config);
        let info = match self.catalog.group(&config.group_name) {
            Some(old) if old.config == config && old.versions == versions => return Ok(old),
            Some(old) => {
                let begins = keeps_results(&config) && !keeps_results(&old.config);
                let results_since_ms = begins.then_some(now_ms).or(old.results_since_ms);
                GroupInfo { results_since_ms, versions, config, held_keys, ..*old }
            }
            None => {
                validate::count("consumer groups", self.catalog.groups.read().len(), GROUPS_MAX)?;
                GroupInfo {
                    form: rows::group::FORM,
                    id: self.free_id()?,
                    created_ms: now_ms,
                    results_since_ms: None,
                    versions,
                    config,
                    held_keys,
                }
            }
        };
        let row = to_row(&info)?;
        self.take_id(info.id, batch);
        if rows::format::is_raised_by(&info.config.attributes) {
            batch.require_format();
        }
        batch.put(Keyspace::Group, info.config.group_name.as_bytes(), &row);
        let info = Arc::new(info);
        self.catalog.groups.write().insert(info.config.group_name.clone(), Arc::clone(&info));
        Ok(info)
    }

    /// Removes a topic from the catalog. The caller must drop its messages.
    pub fn delete_topic(&mut self, name: &str, batch: &mut Batch) -> Option<Arc<TopicInfo>> {
        let info = self.catalog.topics.write().remove(name)?;
        self.catalog.topic_names.write().remove(&info.id);
        batch.delete(Keyspace::Topic, name.as_bytes());
        Some(info)
    }

    /// Removes a group from the catalog. The caller must drop its leases and progress.
    pub fn delete_group(&mut self, name: &str, batch: &mut Batch) -> Option<Arc<GroupInfo>> {
        if is_queue_group(&self.catalog.group(name)?.config.attributes) {
            let mut deleted = self.catalog.deleted_queues.lock();
            deleted.push_front(name.to_owned());
            deleted.truncate(DELETED_QUEUES_MAX);
        }
        let info = self.catalog.groups.write().remove(name)?;
        batch.delete(Keyspace::Group, name.as_bytes());
        Some(info)
    }

    fn free_id(&self) -> Result<u32, BrokerError> {
        match *self.next_id {
            u32::MAX => Err(BrokerError::Internal("all topic and group ids are used up".into())),
            id => Ok(id),
        }
    }

    /// Marks an id as used in the same batch, so that it is not reused after a deletion.
    fn take_id(&mut self, id: u32, batch: &mut Batch) {
        if id == *self.next_id {
            *self.next_id += 1;
            batch.put(Keyspace::Meta, NEXT_ID, &meta::next_id_value(*self.next_id));
        }
    }
}

fn to_row(info: &impl Serialize) -> Result<Vec<u8>, BrokerError> {
    let row = serde_json::to_vec(info).map_err(|error| BrokerError::Internal(error.to_string()))?;
    if row.len() > ROW_BYTES_MAX {
        let size = row.len();
        return Err(BrokerError::InvalidParameter(format!(
            "the settings have {size} bytes, limit {ROW_BYTES_MAX}"
        )));
    }
    Ok(row)
}
