//! The shipments that may or may not have arrived, because a broker or the connection has failed.
//!
//! Their originals stay held until the receiver has said which it is. The receiver gets no further
//! shipment before that, so each has at most one in doubt.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tracing::info;
use waybill_store::{Admit, Keyspace, QueueKey};

use super::receipts::Ticket;
use crate::core::manage::Manager;
use crate::error::BrokerError;
use crate::rows::shipment::{Originals, SHIPMENTS, ShipmentRow};

#[derive(Default)]
pub(in crate::core::manage) struct Doubts {
    /// By the id of the receiver's log.
    rows: Mutex<BTreeMap<String, ShipmentRow>>,
    /// Locked while one of them ends, since a transfer and the broker's own task may both ask.
    ending: tokio::sync::Mutex<()>,
    added: Notify,
}

fn describe(row: &ShipmentRow) -> String {
    format!(
        "the broker {} has yet to say whether it has stored the last messages that were sent to \
         it; they wait until it responds, or is removed from clusterBrokers",
        row.broker
    )
}

impl Manager {
    /// Holds the originals of the shipments that a stop has interrupted.
    pub(in crate::core) fn restore_doubts(&self) -> Result<(), BrokerError> {
        for (_, value) in self.state.store.scan(Keyspace::Meta, SHIPMENTS)? {
            let row: ShipmentRow = serde_json::from_slice(&value).map_err(|error| {
                BrokerError::Internal(format!("cannot read the row of a shipment: {error}"))
            })?;
            self.hold_originals(&row.cargo)?;
            self.add_doubt(row);
        }
        Ok(())
    }

    pub(super) fn add_doubt(&self, row: ShipmentRow) {
        info!(broker = row.broker, "holding a shipment until its receiver says whether it has it");
        self.doubts.rows.lock().insert(row.log.clone(), row);
        self.doubts.added.notify_one();
    }

    /// Waits for the next shipment that is left in doubt.
    pub(crate) async fn wait_for_doubt(&self) {
        self.doubts.added.notified().await;
    }

    pub(super) fn ticket_of(&self, row: &ShipmentRow) -> Ticket {
        let sender = self.append.recall_key.log_id();
        Ticket { sender, receiver: row.log.clone(), number: row.number }
    }

    /// Returns each shipment in doubt, after the name of its receiver.
    pub(crate) fn doubts(&self) -> Vec<(String, Ticket)> {
        let rows = self.doubts.rows.lock();
        rows.values().map(|row| (row.broker.clone(), self.ticket_of(row))).collect()
    }

    pub(super) fn doubt_about(&self, log: &str) -> Option<Ticket> {
        self.doubts.rows.lock().get(log).map(|row| self.ticket_of(row))
    }

    /// Ends a shipment, unless it is no longer in doubt.
    pub(crate) async fn end_doubt(
        &self,
        ticket: &Ticket,
        has_arrived: bool,
    ) -> Result<(), BrokerError> {
        let _alone = self.doubts.ending.lock().await;
        let row = self.doubts.rows.lock().get(&ticket.receiver).cloned();
        let Some(row) = row.filter(|row| row.number == ticket.number) else { return Ok(()) };
        self.state.store.admit(Admit::State)?;
        self.end_shipment(&row, has_arrived).await?;
        self.doubts.rows.lock().remove(&ticket.receiver);
        self.shipment_ended.notify_waiters();
        info!(broker = row.broker, has_arrived, "the outcome of a shipment is known");
        Ok(())
    }

    /// Refuses to use the first messages of a queue while another broker may have them too.
    pub(in crate::core::manage) fn check_front(&self, key: QueueKey) -> Result<(), BrokerError> {
        let rows = self.doubts.rows.lock();
        let doubt = rows.values().find(|ShipmentRow { cargo, .. }| {
            matches!(cargo.originals, Originals::Front { .. })
                && QueueKey { topic: cargo.topic, queue: cargo.queue } == key
        });
        doubt.map_or(Ok(()), |row| Err(BrokerError::Busy(describe(row))))
    }

    /// Fails if a topic that `is_moving` selects by name has a shipment in doubt.
    pub(super) fn check_no_doubt(
        &self,
        is_moving: &(dyn Fn(&str) -> bool + Sync),
    ) -> Result<(), BrokerError> {
        let rows = Vec::from_iter(self.doubts.rows.lock().values().cloned());
        let doubt = rows.iter().find(|row| {
            let topic = self.state.catalog.topic_by_id(row.cargo.topic);
            topic.is_some_and(|topic| is_moving(&topic.config.topic_name))
        });
        doubt.map_or(Ok(()), |row| Err(BrokerError::PeerUnavailable(describe(row))))
    }
}
