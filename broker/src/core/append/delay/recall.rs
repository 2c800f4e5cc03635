//! Removes delayed messages, on recall or when their topic is deleted.
//!
//! The timer tracks the rows being moved and being recalled, so no row is ever both.

use std::collections::HashMap;

use waybill_protocol::message::{peek_properties, properties};
use waybill_protocol::recall::RecallHandle;

use super::RecallError;
use super::deliver::readable;
use crate::core::append::Appender;
use crate::core::state::undue::Cancellation;
use crate::error::BrokerError;
use crate::limits;
use crate::rows::undue;
use waybill_store::{Admit, Batch, Commit, Keyspace, ParkedMessage, StoreError};

/// A submitted batch that removes delayed messages.
struct PendingRecall {
    rows: Vec<ParkedMessage>,
    cancellations: HashMap<u64, Vec<Cancellation>>,
    commit: Commit,
}

/// Rows that the timer and recalls leave alone until this is dropped.
pub(in crate::core) struct BorrowedRows<'a> {
    appender: &'a Appender,
    rows: Vec<ParkedMessage>,
}

impl BorrowedRows<'_> {
    pub(in crate::core) fn has(&self, row: &ParkedMessage) -> bool {
        self.rows.iter().any(|own| own.position == row.position)
    }
}

impl Drop for BorrowedRows<'_> {
    fn drop(&mut self) {
        let mut timer = self.appender.delays.timer.lock();
        self.rows.iter().for_each(|row| timer.recalled(row.position, Some(row.time_ms)));
    }
}

impl Appender {
    /// Durably recalls a delayed message, with any duplicates left by retried sends.
    ///
    /// `text` is the signed form of `handle`; a forged handle recalls nothing.
    ///
    /// # Errors
    /// [`BrokerError::IllegalOperation`] if the handle is for another topic or broker, or comes too
    /// late. [`BrokerError::NotFound`] if the message was already recalled or never existed.
    pub async fn recall(
        &self,
        topic: &str,
        handle: &RecallHandle,
        text: &str,
    ) -> Result<(), BrokerError> {
        let info = self.state.topic(topic)?;
        let illegal =
            |why: String| BrokerError::IllegalOperation(format!("the recall handle {why}"));
        if handle.topic != topic {
            return Err(illegal(format!("is for topic {}, not for {topic}", handle.topic)));
        }
        let broker_name = self.state.config.load().broker_name.clone();
        if handle.broker_name != broker_name {
            return Err(illegal(format!(
                "is for broker {}, this is {broker_name}",
                handle.broker_name
            )));
        }
        let now = self.state.date();
        let due_ms = u64::try_from(handle.time_ms).unwrap_or(0);
        if handle.time_ms <= now {
            return Err(illegal(format!(
                "comes too late: the message was due at {}, it is {now}",
                handle.time_ms
            )));
        }
        self.state.store.admit(Admit::State)?;
        let copies = self.recall_key.allowed(text, self.copies(info.id, due_ms, handle).await?);
        let pending = match self.begin_recall(&copies)? {
            Ok(pending) => pending,
            Err(RecallError::TooLate) => {
                return Err(illegal("comes too late: the message is being delivered".into()));
            }
            Err(RecallError::Recalled) => {
                let what = format!(
                    "no message {} in {topic} is due at {due_ms}: it was recalled or never existed",
                    handle.message_id
                );
                return Err(BrokerError::NotFound(what));
            }
        };
        let count = self.finish_recall(pending).await?;
        self.state.metrics.timer_recalled(count);
        Ok(())
    }

    /// Submits the removal of those rows that have not been moved or recalled since they were read.
    fn begin_recall(
        &self,
        rows: &[ParkedMessage],
    ) -> Result<Result<PendingRecall, RecallError>, BrokerError> {
        let mut timer = self.delays.timer.lock();
        let mut parked = Vec::with_capacity(rows.len());
        for row in rows {
            if self
                .state
                .store
                .get(Keyspace::Timer, &ParkedMessage::key(row.time_ms, row.position))?
                .is_some()
            {
                parked.push(*row);
            }
        }
        let is_due = rows.iter().any(|row| row.time_ms <= self.now_unsigned());
        let mut refusal = if is_due { RecallError::TooLate } else { RecallError::Recalled };
        parked.retain(|row| {
            timer.recall(row.position).inspect_err(|refused| refusal = *refused).is_ok()
        });
        Ok(if parked.is_empty() { Err(refusal) } else { Ok(self.remove(parked)) })
    }

    /// Keeps the timer and recalls from those rows that are still parked, and returns them.
    ///
    /// [`Appender::end_claim`] must follow.
    pub(in crate::core) fn claim_delayed(&self, rows: &[ParkedMessage]) -> Vec<ParkedMessage> {
        let mut timer = self.delays.timer.lock();
        let claim = |row: &ParkedMessage| {
            let key = ParkedMessage::key(row.time_ms, row.position);
            matches!(self.state.store.get(Keyspace::Timer, &key), Ok(Some(_)))
                && timer.recall(row.position).is_ok()
        };
        rows.iter().copied().filter(claim).collect()
    }

    /// Like [`Appender::claim_delayed`], for rows that stay parked.
    pub(in crate::core) fn borrow_delayed(&self, rows: &[ParkedMessage]) -> BorrowedRows<'_> {
        BorrowedRows { appender: self, rows: self.claim_delayed(rows) }
    }

    /// Returns claimed rows, each given as due time and position, to the timer.
    pub(in crate::core) fn release_claim(&self, rows: &[(u64, u64)]) {
        let mut timer = self.delays.timer.lock();
        rows.iter().for_each(|&(time_ms, position)| timer.recalled(position, Some(time_ms)));
    }

    /// Durably removes claimed rows, or returns them to the timer.
    pub(in crate::core) async fn end_claim(
        &self,
        rows: Vec<ParkedMessage>,
        remove: bool,
    ) -> Result<(), BrokerError> {
        let pending = {
            let mut timer = self.delays.timer.lock();
            if !remove {
                rows.iter().for_each(|row| timer.recalled(row.position, Some(row.time_ms)));
                return Ok(());
            }
            self.remove(rows)
        };
        self.finish_recall(pending).await.map(drop)
    }

    /// Submits the removal of rows claimed from the timer. The caller holds the timer's lock.
    fn remove(&self, rows: Vec<ParkedMessage>) -> PendingRecall {
        let mut batch = Batch::new();
        rows.iter().for_each(|row| batch.unpark(Keyspace::Timer, row));
        // A row that stays behind is harmless, as no other message gets its position.
        let cancellations = self.state.cancellations_of(&rows).unwrap_or_default();
        for cancellation in cancellations.values().flatten() {
            batch.delete(Keyspace::Meta, &cancellation.key);
        }
        PendingRecall { rows, cancellations, commit: self.state.store.submit(batch) }
    }

    /// Waits until the removal is durable and returns the number of messages removed.
    async fn finish_recall(
        &self,
        PendingRecall { rows, cancellations, commit }: PendingRecall,
    ) -> Result<u64, BrokerError> {
        let committed = commit.await;
        let mut timer = self.delays.timer.lock();
        for row in &rows {
            timer.recalled(row.position, committed.is_err().then_some(row.time_ms));
        }
        committed?;
        self.state.cancelled_delays.remove(&cancellations);
        Ok(rows.len() as u64)
    }

    /// Returns the row that the handle names, and duplicates among the first rows with that due
    /// time.
    async fn copies(
        &self,
        topic: u32,
        due_ms: u64,
        handle: &RecallHandle,
    ) -> Result<Vec<ParkedMessage>, BrokerError> {
        let named = match handle.position.map(|position| ParkedMessage::key(due_ms, position)) {
            Some(key) => self
                .state
                .store
                .get(Keyspace::Timer, &key)?
                .and_then(|value| ParkedMessage::read(&key, &value)),
            None => None,
        };
        let (from, to) =
            (ParkedMessage::key(due_ms, 0), ParkedMessage::key(due_ms.saturating_add(1), 0));
        let near = self.state.store.range(Keyspace::Timer, &from, &to, limits::RECALL_SCAN_MAX)?;
        // A duplicate has the same length and tag.
        let like = |row: &ParkedMessage| {
            named.is_none_or(|named| {
                (named.len, named.tag_hash) == (row.len, row.tag_hash)
                    && named.position != row.position
            })
        };
        let near =
            near.iter().filter_map(|(key, value)| ParkedMessage::read(key, value)).filter(like);
        let rows: Vec<ParkedMessage> =
            named.into_iter().chain(near).filter(|row| row.queue.topic == topic).collect();
        let mut bytes = 0;
        let mut copies = Vec::new();
        for row in rows {
            if bytes > limits::RECALL_BYTES_MAX {
                break;
            }
            bytes += u64::from(row.len);
            if self.has_id(&row, &handle.message_id).await? {
                copies.push(row);
            }
            tokio::task::yield_now().await;
        }
        Ok(copies)
    }

    async fn has_id(&self, row: &ParkedMessage, id: &str) -> Result<bool, BrokerError> {
        let payload = match self.state.read_body(row.position).await {
            // The message was unparked in the meantime and its segment dropped.
            Err(StoreError::NotFound(_)) => return Ok(false),
            payload => payload?,
        };
        let raw =
            peek_properties(&payload).map_err(|error| BrokerError::Internal(error.to_string()))?;
        Ok(properties::get(raw, properties::UNIQ_KEY) == Some(id))
    }

    /// Removes the delayed jobs that all groups have cancelled, if their topic keeps jobs only
    /// until they are finished. They would pin the log until they are due.
    ///
    /// Only those go that were first stored before the position `until`.
    pub(in crate::core) async fn forget_cancelled_delayed(
        &self,
        until: u64,
    ) -> Result<(), BrokerError> {
        let (state, mut from) = (&*self.state, undue::FIRST.to_vec());
        while state.store.admit(Admit::Deletion).is_ok() {
            let page = state.store.range(Keyspace::Meta, &from, undue::END, limits::TIMER_BATCH)?;
            let Some((last, _)) = page.last() else { break };
            from = [last.as_ref(), &[0]].concat();
            let mut rows = Vec::new();
            for key in page.iter().filter_map(|(key, _)| undue::message_key(key)) {
                if let Some(value) = state.store.get(Keyspace::Timer, key)?
                    && let Some(row) = ParkedMessage::read(key, &value)
                    && row.position < until
                    && let Some(topic) = state.catalog.topic_by_id(row.queue.topic)
                    && topic.config.keeps_unfinished()
                    && state.is_cancelled_by_all(&row)?
                {
                    rows.push(row);
                }
            }
            rows.dedup();
            self.end_claim(self.claim_delayed(&rows), true).await?;
            tokio::task::yield_now().await;
        }
        Ok(())
    }

    /// Continues the removals that a full disk has interrupted.
    pub(in crate::core) async fn forget_delayed_of_deleted_topics(
        &self,
    ) -> Result<(), BrokerError> {
        for (topic, _) in self.state.store.delayed_counts() {
            if self.state.catalog.topic_by_id(topic).is_none() {
                self.forget_delayed(topic).await?;
            }
        }
        Ok(())
    }

    /// Removes a deleted topic's delayed messages, which would otherwise pin the log until due.
    ///
    /// Rows that are being moved are dropped by that move.
    ///
    /// # Errors
    /// The store is unreadable.
    pub(in crate::core) async fn forget_delayed(&self, topic: u32) -> Result<(), BrokerError> {
        if self.state.store.delayed_count(topic) == 0 {
            return Ok(());
        }
        let mut dropped = 0;
        let mut pages = self.state.store.pages(Keyspace::Timer, limits::TIMER_BATCH);
        while self.state.store.admit(Admit::Deletion).is_ok() {
            let pending = {
                // Read under the lock, so that each row either still exists or is claimed in the
                // timer.
                let mut timer = self.delays.timer.lock();
                let Some(page) = pages.next() else { break };
                let rows = readable(page?, &mut Vec::new());
                let free = |row: &ParkedMessage| {
                    row.queue.topic == topic && timer.recall(row.position).is_ok()
                };
                self.remove(rows.into_iter().filter(free).collect())
            };
            dropped += self.finish_recall(pending).await?;
            tokio::task::yield_now().await;
        }
        self.state.metrics.timer_dropped(dropped);
        Ok(())
    }
}
