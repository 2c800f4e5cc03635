//! The schedules of job queues: their rows, their times and their jobs.
//!
//! It may use `append` and `state`. It sends nothing: that needs the other brokers, so
//! `server/schedules/` does it.
//!
//! - `calendar`, `plan`, `template`: the times, the rules and the job of one schedule
//! - `table`, `index`: the schedules of one queue, in the store and in memory
//! - `workers`, `rooms`: which workers have those schedules, and when they had room for their jobs

pub(crate) mod calendar;
pub(crate) mod index;
pub(crate) mod plan;
pub(crate) mod rooms;
pub(crate) mod table;
pub(crate) mod template;
pub(crate) mod workers;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use parking_lot::Mutex;
use waybill_protocol::remoting::LeftBody;
use waybill_store::Keyspace;

use self::calendar::Calendars;
use self::table::Table;
use crate::core::state::State;
use crate::core::state::members::worker_name;
use crate::error::BrokerError;
use crate::limits;
use crate::rows::schedule::{self, Role};

const ROWS_PER_PAGE: usize = 1_024;

/// The tables of all job queues that were asked about, by the id of their topic.
pub(crate) struct Schedules {
    state: Arc<State>,
    tables: Mutex<BTreeMap<u32, Arc<Table>>>,
}

impl Schedules {
    pub(super) fn load(state: &Arc<State>) -> Result<Self, BrokerError> {
        let schedules = Self { state: Arc::clone(state), tables: Mutex::default() };
        let mut calendars = Calendars::default();
        let mut from = schedule::FIRST.to_vec();
        loop {
            let page = state.store.range(Keyspace::Meta, &from, schedule::END, ROWS_PER_PAGE)?;
            for (key, value) in &page {
                if let Some((topic, name)) = schedule::read_key(key) {
                    schedules.table(topic).restore(name, value, &mut calendars)?;
                }
            }
            let Some((last, _)) = page.last() else { return Ok(schedules) };
            from = [last, &[0][..]].concat();
        }
    }

    pub(crate) fn table(&self, topic: u32) -> Arc<Table> {
        let new = || Arc::new(Table::new(&self.state, topic));
        Arc::clone(self.tables.lock().entry(topic).or_insert_with(new))
    }

    pub(crate) fn tables(&self) -> Vec<Arc<Table>> {
        self.tables.lock().values().cloned().collect()
    }

    /// Forgets the emptied table of a deleted topic, whose id is never used again.
    pub(crate) fn forget(&self, topic: u32) {
        self.tables.lock().remove(&topic);
    }

    /// Withdraws the list of a worker whose session has ended. `client` is that session's id.
    pub(crate) fn end_session(&self, client: &str) {
        let name = worker_name(client);
        for table in self.tables() {
            table.index().workers.leave(name);
        }
    }

    /// Returns the latest date at which a worker of this queue had room for a job, or `i64::MIN`.
    ///
    /// `has_pullers` says whether a remoting consumer reads it, which no table of the core knows.
    /// Its pulls say nothing about its threads, so it always has room.
    pub(crate) fn room_ms(&self, queue: &str, has_pullers: bool) -> i64 {
        let is_open =
            self.state.catalog.group(queue).is_some_and(|group| group.config.consume_enable);
        if is_open && has_pullers {
            return i64::MAX;
        }
        let reader = self.state.group_topic_by_name(queue, queue).ok().flatten();
        reader.map_or(i64::MIN, |reader| reader.asked_ms.load(Ordering::Relaxed))
    }

    /// Returns whether a queue that is not paused has a worker, even one too busy to ask for jobs.
    pub(crate) fn has_worker(&self, queue: &str) -> bool {
        if !self.state.catalog.group(queue).is_some_and(|group| group.config.consume_enable) {
            return false;
        }
        let now_ms = self.state.now();
        let reader = self.state.group_topic_by_name(queue, queue).ok().flatten();
        // A worker without a session is known only by its leases.
        let leases = reader.and_then(|reader| Some(reader.open_ledger()?.leases(now_ms)));
        leases.is_some_and(|count| count > 0) || self.state.members.lock().has_reported(queue)
    }

    /// Adds the schedules to a drain report as delayed messages, which every operator waits for.
    pub(crate) fn add_to(&self, left: &mut LeftBody) {
        for table in self.tables() {
            let Some(topic) = self.state.catalog.topic_by_id(table.topic) else { continue };
            let index = table.index();
            if index.count() == 0 || matches!(index.role, None | Some(Role::Arriving { .. })) {
                continue;
            }
            left.delayed += index.count() as u64;
            let name = &topic.config.topic_name;
            if left.topics.len() < limits::LEFT_TOPICS_MAX && !left.topics.contains(name) {
                left.topics.push(name.clone());
            }
        }
    }
}
