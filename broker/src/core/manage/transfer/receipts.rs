//! The receiver's record of shipments, by which their sender learns what has arrived.
//!
//! The number of a shipment is written together with its messages. A sender without a response
//! *closes* that number: it learns whether the shipment is stored, and a request that is still on
//! its way can no longer store it.

use serde::{Deserialize, Serialize};
use tokio::sync::MutexGuard;
use waybill_protocol::remoting::Command;
use waybill_protocol::remoting::codes::own;
use waybill_store::{Admit, Batch, Keyspace, StoreError};

use crate::core::manage::Manager;
use crate::error::BrokerError;
use crate::rows::shipment::{RECEIPTS, ReceiptRow, receipt_key};

/// In an empty STORE_TRANSFERRED, the id of the log that asks for its [`Receipt`].
pub(crate) const SENDER_LOG: &str = "senderLog";
/// In such a request, the number to close first.
pub(crate) const CLOSES: &str = "closes";
/// The field of the response that has the [`Receipt`] as JSON. An older broker keeps none.
pub(crate) const RECEIPT: &str = "receipt";

/// The senders that are remembered. Each scale-down removes logs, whose rows would pile up.
const SENDERS_MAX: usize = 1_024;
/// The id of a log has 16 digits.
const LOG_ID_BYTES_MAX: usize = 64;

/// Names one shipment.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Ticket {
    /// The ids of the two logs. An address may lead to another log at any time.
    pub(super) sender: String,
    pub(super) receiver: String,
    pub(super) number: u64,
}

/// A receiver's statement about the shipments of one sender.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Receipt {
    /// The receiver's name, and the id of its log.
    pub(crate) broker: String,
    pub(super) log: String,
    pub(super) closed: u64,
    stored: u64,
}

/// The change of a receipt that goes into the write of a shipment. It is empty without a ticket.
#[derive(Default)]
pub(super) struct ReceiptChange {
    row: Option<(Vec<u8>, Vec<u8>)>,
    /// The key of the row that gives way to a new sender's.
    oldest: Option<Vec<u8>>,
}

impl Ticket {
    /// Returns the request that closes this shipment.
    pub(crate) fn closing_request(&self) -> Command {
        let mut request = Command::request(own::STORE_TRANSFERRED);
        request.ext.set(SENDER_LOG, &self.sender);
        request.ext.set_number(CLOSES, self.number);
        request
    }
}

impl Receipt {
    pub(crate) fn of(answer: &Command) -> Option<Self> {
        serde_json::from_str(answer.ext.get(RECEIPT)?).ok()
    }

    /// Returns whether a closed shipment is stored, or `None` if it was for another log.
    pub(crate) fn confirms(&self, ticket: &Ticket) -> Option<bool> {
        if self.log == ticket.receiver { Some(self.stored == ticket.number) } else { None }
    }
}

impl ReceiptChange {
    pub(super) fn add_to(&self, batch: &mut Batch) {
        if let Some((key, value)) = &self.row {
            batch.put(Keyspace::Meta, key, value);
        }
        if let Some(key) = &self.oldest {
            batch.delete(Keyspace::Meta, key);
        }
    }
}

impl Manager {
    /// Waits until the shipment that is being stored is committed, and holds back further ones.
    pub(in crate::core::manage) async fn pause_arrivals(
        &self,
    ) -> Result<MutexGuard<'_, ()>, StoreError> {
        let alone = self.arriving.lock().await;
        // A request may have been dropped between its write and the commit.
        self.state.store.barrier().await?;
        Ok(alone)
    }

    /// Durably closes the shipments of a sender up to a number.
    pub(crate) async fn close_shipments(
        &self,
        sender: &str,
        number: u64,
    ) -> Result<(), BrokerError> {
        let _alone = self.pause_arrivals().await?;
        let row = self.receipt_row(sender)?.unwrap_or_default();
        if row.closed < number {
            self.state.store.admit(Admit::State)?;
            let mut batch = Batch::new();
            self.change_receipt(sender, ReceiptRow { closed: number, ..row })?.add_to(&mut batch);
            self.state.store.submit(batch).await?;
        }
        Ok(())
    }

    /// Returns the committed [`Receipt`] for a sender, as JSON.
    pub(crate) fn receipt(&self, sender: &str) -> Result<String, BrokerError> {
        let ReceiptRow { closed, stored, .. } = self.receipt_row(sender)?.unwrap_or_default();
        let broker = self.state.config.load().broker_name.clone();
        let receipt = Receipt { broker, log: self.append.recall_key.log_id(), closed, stored };
        Ok(serde_json::to_string(&receipt).unwrap_or_default())
    }

    /// Rejects a shipment that is closed, or for another log. The caller has paused arrivals.
    pub(super) fn accept_ticket(
        &self,
        ticket: Option<&Ticket>,
    ) -> Result<ReceiptChange, BrokerError> {
        let Some(Ticket { sender, receiver, number }) = ticket else {
            return Ok(ReceiptChange::default());
        };
        if *receiver != self.append.recall_key.log_id() {
            return Err(BrokerError::IllegalOperation("the shipment is for another log".into()));
        }
        if *number <= self.receipt_row(sender)?.unwrap_or_default().closed {
            return Err(BrokerError::IllegalOperation("the shipment comes too late".into()));
        }
        self.change_receipt(sender, ReceiptRow { closed: *number, stored: *number, date_ms: 0 })
    }

    fn receipt_row(&self, sender: &str) -> Result<Option<ReceiptRow>, BrokerError> {
        if sender.len() > LOG_ID_BYTES_MAX {
            return Err(BrokerError::InvalidParameter("the sender is not the id of a log".into()));
        }
        let value = self.state.store.get(Keyspace::Meta, &receipt_key(sender))?;
        let row = value.map(|value| serde_json::from_slice(&value)).transpose();
        row.map_err(|error| BrokerError::Internal(format!("cannot read a receipt: {error}")))
    }

    fn change_receipt(&self, sender: &str, row: ReceiptRow) -> Result<ReceiptChange, BrokerError> {
        let mut oldest = None;
        if self.receipt_row(sender)?.is_none() {
            let rows = self.state.store.scan(Keyspace::Meta, RECEIPTS)?;
            if rows.len() >= SENDERS_MAX {
                let first = rows.iter().min_by_key(|(_, value)| {
                    serde_json::from_slice::<ReceiptRow>(value).unwrap_or_default().date_ms
                });
                oldest = first.map(|(key, _)| key.to_vec());
            }
        }
        let row = ReceiptRow { date_ms: self.state.date(), ..row };
        let value = serde_json::to_vec(&row).unwrap_or_default();
        Ok(ReceiptChange { row: Some((receipt_key(sender), value)), oldest })
    }
}
