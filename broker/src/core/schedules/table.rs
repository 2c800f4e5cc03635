//! The schedules of one queue: reads and writes their rows, and keeps the index in step.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};

use parking_lot::{Mutex, MutexGuard};
use waybill_store::{Admit, Batch, Keyspace};

use super::calendar::Calendars;
use super::index::{Entry, Index};
use super::plan;
use super::rooms::Rooms;
use crate::core::state::State;
use crate::error::BrokerError;
use crate::rows::schedule::{self, Role, RoomRow, ScheduleRow};

/// The schedules of one job queue at this broker.
pub(crate) struct Table {
    state: Arc<State>,
    /// The id of the queue's topic.
    pub(crate) topic: u32,
    /// Locked by every change and every firing, before any other lock. So no job of a definition is
    /// sent after its change has been confirmed.
    pub(crate) writer: tokio::sync::Mutex<()>,
    index: Mutex<Index>,
    /// The number of the last write, and that of the last one that is known to be committed.
    submitted: AtomicU64,
    committed: AtomicU64,
}

impl Table {
    pub(super) fn new(state: &Arc<State>, topic: u32) -> Self {
        Self {
            state: Arc::clone(state),
            topic,
            writer: tokio::sync::Mutex::default(),
            index: Mutex::default(),
            submitted: AtomicU64::new(0),
            committed: AtomicU64::new(0),
        }
    }

    pub(crate) fn index(&self) -> MutexGuard<'_, Index> {
        self.index.lock()
    }

    /// Returns the most bytes of one row, and of the rows or jobs of one batch beside it.
    pub(crate) fn bytes_max(&self) -> usize {
        usize::try_from(self.state.store.batch_bytes_max() / 4).unwrap_or(usize::MAX)
    }

    /// Takes a stored row into memory.
    pub(super) fn restore(
        &self,
        name: &str,
        value: &[u8],
        calendars: &mut Calendars,
    ) -> Result<(), BrokerError> {
        if name.is_empty() {
            self.index().role = Some(serde_json::from_slice(value).map_err(unreadable)?);
        } else if name == schedule::ROOM {
            self.index().rooms.stored = serde_json::from_slice(value).map_err(unreadable)?;
        } else {
            let row: ScheduleRow = serde_json::from_slice(value).map_err(unreadable)?;
            self.index().rooms.note(&row);
            self.index().follow_clock(self.state.date());
            let entry = self.entry(&row, value.len(), 0, calendars);
            self.index().insert(name, entry);
        }
        Ok(())
    }

    /// Returns a schedule as the last write has left it.
    pub(crate) async fn read(&self, name: &str) -> Result<Option<ScheduleRow>, BrokerError> {
        let Some(entry) = self.index().get(name) else { return Ok(None) };
        if entry.write > self.committed.load(SeqCst) {
            self.commit().await?;
        }
        let value = self.state.store.get(Keyspace::Meta, &schedule::key(self.topic, name))?;
        value.map(|value| serde_json::from_slice(&value).map_err(unreadable)).transpose()
    }

    /// Stores schedules, and deletes those without a row. [`Self::commit`] waits for that.
    pub(crate) fn write(
        &self,
        changes: &[(impl AsRef<str>, Option<ScheduleRow>)],
        kind: Admit,
    ) -> Result<(), BrokerError> {
        if changes.is_empty() {
            return Ok(());
        }
        self.state.store.admit(kind)?;
        let write = self.submitted.load(SeqCst) + 1;
        let mut calendars = Calendars::default();
        let mut batch = Batch::new();
        let mut bytes = 0;
        // A reader that sees an entry must find its batch submitted.
        let mut index = self.index();
        index.follow_clock(self.state.date());
        for (name, row) in changes {
            let key = schedule::key(self.topic, name.as_ref());
            bytes += key.len();
            if let Some(row) = row {
                let value = serde_json::to_vec(row).unwrap_or_default();
                bytes += value.len();
                batch.put(Keyspace::Meta, &key, &value);
                index.rooms.note(row);
                index.insert(name.as_ref(), self.entry(row, value.len(), write, &mut calendars));
            } else {
                batch.delete(Keyspace::Meta, &key);
                index.remove(name.as_ref());
            }
            if bytes >= self.bytes_max() {
                drop(self.state.store.submit(std::mem::take(&mut batch)));
                bytes = 0;
            }
        }
        drop(self.state.store.submit(batch));
        self.submitted.store(write, SeqCst);
        Ok(())
    }

    /// Stores the role. [`Self::commit`] waits for that.
    pub(crate) fn set_role(&self, role: Option<Role>) -> Result<(), BrokerError> {
        self.state.store.admit(Admit::State)?;
        let key = schedule::key(self.topic, "");
        let mut batch = Batch::new();
        match &role {
            Some(role) => {
                batch.put(Keyspace::Meta, &key, &serde_json::to_vec(role).unwrap_or_default());
            }
            None => {
                batch.delete(Keyspace::Meta, &key);
                batch.delete(Keyspace::Meta, &schedule::key(self.topic, schedule::ROOM));
            }
        }
        let mut index = self.index();
        if role.is_none() {
            index.rooms = Rooms::default();
        }
        drop(self.state.store.submit(batch));
        index.role = role;
        index.has_twin = false;
        Ok(())
    }

    /// Fails if another process has taken over the log, which only a write can show.
    pub(crate) async fn confirm_ownership(&self) -> Result<(), BrokerError> {
        let role = self.index().role.clone();
        let has_twin = self.index().has_twin;
        self.set_role(role)?;
        self.index().has_twin = has_twin;
        self.commit().await
    }

    /// Stores newer dates at which workers had room. [`Self::commit`] waits for that.
    pub(crate) fn store_rooms(&self, dates: RoomRow) -> Result<(), BrokerError> {
        if dates.is_empty() {
            return Ok(());
        }
        self.state.store.admit(Admit::State)?;
        let mut index = self.index();
        index.rooms.stored.extend(dates);
        let value = serde_json::to_vec(&index.rooms.stored).unwrap_or_default();
        let mut batch = Batch::new();
        batch.put(Keyspace::Meta, &schedule::key(self.topic, schedule::ROOM), &value);
        drop(self.state.store.submit(batch));
        Ok(())
    }

    /// Deletes all schedules, and then the role, so that a restart finishes the work.
    pub(crate) async fn clear(&self) -> Result<(), BrokerError> {
        loop {
            let names = self.index().names(None, 1_000);
            if names.is_empty() {
                break;
            }
            let deletions = Vec::from_iter(names.into_iter().map(|name| (name, None)));
            self.write(&deletions, Admit::Deletion)?;
            self.commit().await?;
        }
        if self.index().role.is_some() {
            self.set_role(None)?;
        }
        self.commit().await
    }

    /// Waits until all that memory shows is durable.
    pub(crate) async fn commit(&self) -> Result<(), BrokerError> {
        let write = self.submitted.load(SeqCst);
        self.state.store.barrier().await?;
        self.committed.fetch_max(write, SeqCst);
        Ok(())
    }

    fn entry(&self, row: &ScheduleRow, bytes: usize, write: u64, known: &mut Calendars) -> Entry {
        let now_ms = self.state.date();
        let wake_ms = match known.get(&row.definition.cron, &row.definition.timezone) {
            Ok(calendar) => plan::wake_ms(row, &calendar, now_ms),
            Err(_) if row.paused => None,
            // A newer release knew this zone. The firing fails, and so shows the reason.
            Err(_) => Some(now_ms),
        };
        Entry { wake_ms, bytes, owner: row.owner, paused: row.paused, write }
    }
}

fn unreadable(error: serde_json::Error) -> BrokerError {
    BrokerError::Internal(format!("cannot read the row of a schedule: {error}"))
}
