//! Keyspace `Meta`: the shipments of transfers, at their sender and at their receiver.
//!
//! | Key | Value |
//! |---|---|
//! | `shipment/`, the id of the receiver's log | a [`ShipmentRow`] as JSON |
//! | `receipt/`, the id of the sender's log | a [`ReceiptRow`] as JSON |
//!
//! Older versions ignore both, and may then repeat that shipment.

use serde::{Deserialize, Serialize};

pub(crate) const SHIPMENTS: &[u8] = b"shipment/";
pub(crate) const RECEIPTS: &[u8] = b"receipt/";

/// A shipment that its receiver may have stored. The row lasts until the sender knows.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct ShipmentRow {
    /// The name of the receiver.
    pub(crate) broker: String,
    /// The id of its log.
    pub(crate) log: String,
    pub(crate) number: u64,
    pub(crate) cargo: Cargo,
}

/// The messages at the sender whose copies a shipment has.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Cargo {
    pub(crate) topic: u32,
    pub(crate) queue: u32,
    pub(crate) originals: Originals,
}

/// The places of those messages.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum Originals {
    /// The leases of the transfer, each as offset and pop time.
    Leases { group: u32, rows: Vec<(u64, i64)> },
    /// The same for released rows, whose delay goes on.
    Rests { group: u32, rows: Vec<(u64, i64)> },
    /// All messages below an offset.
    Front { end: u64 },
    /// Parked messages, each as due time and position.
    Delayed { rows: Vec<(u64, u64)> },
}

/// What became of the latest shipments of one sender.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct ReceiptRow {
    /// No shipment up to this number is stored any more.
    pub(crate) closed: u64,
    /// The number of the last one that was stored.
    pub(crate) stored: u64,
    /// The date of the last change, in milliseconds since 1970.
    pub(crate) date_ms: i64,
}

pub(crate) fn shipment_key(receiver: &str) -> Vec<u8> {
    [SHIPMENTS, receiver.as_bytes()].concat()
}

pub(crate) fn receipt_key(sender: &str) -> Vec<u8> {
    [RECEIPTS, sender.as_bytes()].concat()
}
