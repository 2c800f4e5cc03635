//! The work sources that a ledger has by itself. `receive/` adds one for lite topics.
//!
//! - `queues`: by queue, and in an ordered group by message group
//! - `oldest`, `one_queue`: merge those queues by age, and read each
//! - `keys`: by fairness key
//! - `sorting`: assigns unread messages to their keys

mod keys;
pub(super) mod oldest;
mod one_queue;
mod queues;
mod sorting;

use self::keys::KeySource;
use self::queues::QueueSource;
use super::Ledger;
use super::admission::Allowance;
use super::explain::WorkView;
use super::pick::WorkSource;
use super::picker::PickRequest;
use super::reader::MessageReader;
use super::types::{LeasedBatch, LedgerChange};

impl Ledger {
    /// Returns the source of [`Ledger::pick`], for a survey.
    pub(in crate::core) fn view(&self) -> &'static dyn WorkView {
        if self.shares.is_some() { &KeySource } else { &QueueSource }
    }

    /// Leases up to `request.max` messages under one pop time, or only looks for one.
    pub fn pick(
        &mut self,
        request: &PickRequest,
        allowance: &Allowance,
        reader: &mut dyn MessageReader,
        changes: &mut Vec<LedgerChange>,
    ) -> LeasedBatch {
        let source: &mut dyn WorkSource =
            if self.shares.is_some() { &mut KeySource } else { &mut QueueSource };
        self.pick_from(source, request, allowance, reader, changes)
    }
}
