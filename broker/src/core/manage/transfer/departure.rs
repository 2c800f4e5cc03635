//! Holds the originals of a shipment, and ends or releases them once its outcome is known.

use std::collections::HashMap;

use waybill_store::{Batch, Keyspace, ParkedMessage, QueueKey, StoreError};

use super::receipts::{Receipt, Ticket};
use crate::core::ledger::{DeliveryRef, LeaseChange};
use crate::core::manage::Manager;
use crate::core::settle::outcome::Outcome;
use crate::core::state::group_topic::GroupTopic;
use crate::error::BrokerError;
use crate::rows::shipment::{Cargo, Originals, ShipmentRow, shipment_key};

/// A shipment in progress, whose originals are held. Its drop may lock their ledger.
///
/// If it is dropped before its end, it releases them, or leaves a recorded shipment in doubt.
pub(super) struct Departure<'a> {
    manager: &'a Manager,
    stage: Stage,
}

enum Stage {
    Held(Cargo),
    Recorded(ShipmentRow),
    Ended,
}

impl Cargo {
    /// Names rows of one queue that a transfer has leased.
    pub(super) fn leases(of: &GroupTopic, queue: u32, rows: &[DeliveryRef]) -> Self {
        let originals = Originals::Leases { group: of.group, rows: places(rows) };
        Self { topic: of.topic, queue, originals }
    }

    /// Names released rows of one queue.
    pub(super) fn rests(of: &GroupTopic, queue: u32, rows: &[DeliveryRef]) -> Self {
        let originals = Originals::Rests { group: of.group, rows: places(rows) };
        Self { topic: of.topic, queue, originals }
    }

    fn deliveries(&self, rows: &[(u64, i64)]) -> Vec<DeliveryRef> {
        let queue = self.queue;
        rows.iter()
            .map(|&(offset, pop_time_ms)| DeliveryRef { queue, offset, pop_time_ms })
            .collect()
    }
}

fn places(rows: &[DeliveryRef]) -> Vec<(u64, i64)> {
    rows.iter().map(|row| (row.offset, row.pop_time_ms)).collect()
}

impl<'a> Departure<'a> {
    /// Takes over originals that the caller has marked as leaving, or claimed from the timer.
    pub(super) fn new(manager: &'a Manager, cargo: Cargo) -> Self {
        Self { manager, stage: Stage::Held(cargo) }
    }

    /// Durably records that the shipment is about to be sent, and returns its ticket.
    pub(super) async fn record(&mut self, receipt: &mut Receipt) -> Result<Ticket, BrokerError> {
        let Stage::Held(cargo) = &self.stage else {
            return Err(BrokerError::Internal("a shipment was recorded twice".into()));
        };
        let store = &self.manager.state.store;
        // The end of the log only grows, so a receiver from a backup causes no second use.
        let number = store.log_end().max(receipt.closed.saturating_add(1));
        receipt.closed = number;
        let row = ShipmentRow {
            broker: receipt.broker.clone(),
            log: receipt.log.clone(),
            number,
            cargo: cargo.clone(),
        };
        // The receiver can only speak about the last shipment.
        if self.manager.doubt_about(&row.log).is_some() {
            return Err(BrokerError::Busy("an earlier shipment is still in doubt, retry".into()));
        }
        let mut batch = Batch::new();
        let value = serde_json::to_vec(&row).unwrap_or_default();
        batch.put(Keyspace::Meta, &shipment_key(&row.log), &value);
        let ticket = self.manager.ticket_of(&row);
        self.stage = Stage::Recorded(row);
        store.submit(batch).await?;
        Ok(ticket)
    }

    /// Ends the originals of a shipment that has arrived, or releases those of one that has not.
    pub(super) async fn end(mut self, has_arrived: bool) -> Result<(), BrokerError> {
        if let Stage::Recorded(row) = &self.stage {
            self.manager.end_shipment(row, has_arrived).await?;
        }
        if let Stage::Held(cargo) = std::mem::replace(&mut self.stage, Stage::Ended) {
            self.manager.end_originals(&cargo, has_arrived).await?;
        }
        Ok(())
    }
}

impl Drop for Departure<'_> {
    fn drop(&mut self) {
        match std::mem::replace(&mut self.stage, Stage::Ended) {
            Stage::Held(cargo) => self.manager.release_originals(&cargo),
            Stage::Recorded(row) => return self.manager.add_doubt(row),
            Stage::Ended => {}
        }
        self.manager.shipment_ended.notify_waiters();
    }
}

impl Manager {
    /// Keeps consumers, the timer and cancellations from the originals of a shipment.
    pub(super) fn hold_originals(&self, cargo: &Cargo) -> Result<(), StoreError> {
        match &cargo.originals {
            Originals::Leases { group, rows } | Originals::Rests { group, rows } => {
                if let Some(of) = self.state.find_group_topic(*group, cargo.topic) {
                    of.ledger.lock().ledger.add_leaving(&cargo.deliveries(rows));
                }
            }
            Originals::Delayed { rows } => drop(self.append.claim_delayed(&self.parked(rows)?)),
            Originals::Front { .. } => {}
        }
        Ok(())
    }

    fn release_originals(&self, cargo: &Cargo) {
        match &cargo.originals {
            Originals::Leases { group, rows } | Originals::Rests { group, rows } => {
                if let Some(of) = self.state.find_group_topic(*group, cargo.topic) {
                    of.ledger.lock().ledger.remove_leaving(&cargo.deliveries(rows));
                }
            }
            Originals::Delayed { rows } => self.append.release_claim(rows),
            Originals::Front { .. } => {}
        }
    }

    /// Ends a recorded shipment. After an interruption, it can be repeated.
    pub(super) async fn end_shipment(
        &self,
        row: &ShipmentRow,
        has_arrived: bool,
    ) -> Result<(), BrokerError> {
        self.end_originals(&row.cargo, has_arrived).await?;
        let mut batch = Batch::new();
        batch.delete(Keyspace::Meta, &shipment_key(&row.log));
        // No need to wait: after a crash, the receiver gives the same answer again.
        drop(self.state.store.submit(batch));
        Ok(())
    }

    async fn end_originals(&self, cargo: &Cargo, has_arrived: bool) -> Result<(), BrokerError> {
        match &cargo.originals {
            Originals::Leases { group, rows } => {
                self.end_rows(*group, cargo.topic, &cargo.deliveries(rows), has_arrived).await?;
            }
            _ if !has_arrived => self.release_originals(cargo),
            Originals::Rests { group, rows } => {
                self.end_rows(*group, cargo.topic, &cargo.deliveries(rows), true).await?;
            }
            Originals::Delayed { rows } => self.append.end_claim(self.parked(rows)?, true).await?,
            // A group that starts later, or after the drain is cancelled, must not read them twice.
            Originals::Front { end } => {
                if self.state.catalog.topic_by_id(cargo.topic).is_some() {
                    let key = QueueKey { topic: cargo.topic, queue: cargo.queue };
                    self.state.store.trim(HashMap::from([(key, *end)])).await?;
                }
            }
        }
        Ok(())
    }

    async fn end_rows(
        &self,
        group: u32,
        topic: u32,
        rows: &[DeliveryRef],
        has_arrived: bool,
    ) -> Result<(), StoreError> {
        let Some(of) = self.state.find_group_topic(group, topic) else { return Ok(()) };
        let mut settlement = {
            let Some(mut ledger) = of.open_ledger() else { return Ok(()) };
            ledger.remove_leaving(rows);
            let outcomes = rows.iter().map(|&row| {
                if has_arrived {
                    Outcome::Transferred(row)
                } else {
                    Outcome::Change(LeaseChange::undelivered(row))
                }
            });
            self.settle.apply(&of, ledger, self.state.now(), outcomes)
        };
        self.settle.complete(&of, &mut settlement).await?;
        of.waiters.wake_each_queue();
        Ok(())
    }

    /// Returns those of the delayed messages that are still parked.
    fn parked(&self, rows: &[(u64, u64)]) -> Result<Vec<ParkedMessage>, StoreError> {
        let mut parked = Vec::with_capacity(rows.len());
        for &(time_ms, position) in rows {
            let key = ParkedMessage::key(time_ms, position);
            let value = self.state.store.get(Keyspace::Timer, &key)?;
            parked.extend(value.and_then(|value| ParkedMessage::read(&key, &value)));
        }
        Ok(parked)
    }
}
