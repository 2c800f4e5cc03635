//! What a lite group keeps in memory: its members, open batches and unwritten positions.

use std::collections::HashMap;
use std::sync::Arc;

use tokio::sync::Notify;
use waybill_net::remoting::server::Channel;

use super::readers::{Client, Name, Readers};
use crate::core::ledger::{LITE_QUEUE, Ledger};
use crate::rows::lite::Position;

/// The means to reach a member.
#[derive(Debug, Default)]
pub(in crate::core) struct Contact {
    pub(in crate::core) wakeup: Arc<Notify>,
    /// The connection of its latest subscription request.
    pub(in crate::core) channel: Channel,
}

/// The unfinished messages of one name.
#[derive(Debug)]
pub(in crate::core) struct OpenBatch {
    pub(in crate::core) name: Name,
    pub(in crate::core) offsets: Vec<u64>,
    /// Whether further messages are known to follow.
    has_more: bool,
}

/// The state of a lite group. Lock it after the group's ledger.
#[derive(Debug, Default)]
pub(in crate::core) struct LiteState {
    pub(in crate::core) readers: Readers,
    pub(in crate::core) contacts: HashMap<Client, Contact>,
    /// The batches of the names examined since the start, by each of their open offsets.
    pub(in crate::core) open: HashMap<u64, Arc<OpenBatch>>,
    /// The number of those batches, and of the ones that further messages follow.
    pub(in crate::core) batches: usize,
    pub(super) continued_batches: usize,
    /// Positions that the store may not show yet, each with the number of its write.
    pub(super) unwritten: HashMap<Name, (u64, Position)>,
    pub(super) writes: u64,
    /// Deadlines before this lease time have been noticed.
    noticed_ms: i64,
}

/// Returns whether one of these rows is live, or is about to be dead-lettered.
pub(in crate::core) fn is_blocked(
    ledger: &Ledger,
    offsets: &[u64],
    now_ms: i64,
    max_attempts: u32,
) -> bool {
    let mut rows = offsets.iter().filter_map(|offset| ledger.get(LITE_QUEUE, *offset));
    rows.any(|lease| lease.is_live(now_ms) || lease.is_exhausted(max_attempts))
}

impl LiteState {
    /// Offers the names whose batches have ended or expired. Returns the ledger's time.
    pub(in crate::core) fn refresh(
        &mut self,
        ledger: &mut Ledger,
        now_ms: i64,
        max_attempts: u32,
    ) -> i64 {
        let (now, ended) = ledger.take_ended(now_ms);
        let mut changed = ended.unwrap_or_else(|| {
            let mut all: Vec<_> = self.open.keys().copied().collect();
            all.sort_unstable();
            all
        });
        changed.extend(ledger.expired_since(std::mem::replace(&mut self.noticed_ms, now), now));
        for offset in changed {
            let is_open = |offset: &u64| ledger.get(LITE_QUEUE, *offset).is_some();
            let batch = match is_open(&offset) {
                true => self.open.get(&offset).cloned(),
                false => self.open.remove(&offset),
            };
            let Some(batch) = batch else { continue };
            if (batch.has_more || batch.offsets.iter().any(is_open))
                && !is_blocked(ledger, &batch.offsets, now, max_attempts)
            {
                self.readers.offer(&batch.name);
            }
            self.drop_batch(batch);
        }
        now
    }

    /// Has the name offered again when these rows end or expire.
    pub(in crate::core) fn watch(&mut self, name: &Name, offsets: Vec<u64>, has_more: bool) {
        let batch = Arc::new(OpenBatch { name: Name::clone(name), offsets, has_more });
        self.batches += 1;
        self.continued_batches += usize::from(has_more);
        for offset in &batch.offsets {
            if let Some(old) = self.open.insert(*offset, Arc::clone(&batch)) {
                self.drop_batch(old);
            }
        }
        self.drop_batch(batch);
    }

    /// Takes a batch out of the counts if no open offset has it any more.
    fn drop_batch(&mut self, batch: Arc<OpenBatch>) {
        if let Some(batch) = Arc::into_inner(batch) {
            self.batches -= 1;
            self.continued_batches -= usize::from(batch.has_more);
        }
    }

    /// Returns a number for [`LiteState::settle`], which stands for all positions put so far.
    pub(in crate::core) fn writes(&self) -> u64 {
        self.writes
    }

    /// Forgets the positions that the store has committed.
    pub(in crate::core) fn settle(&mut self, writes: u64) {
        self.unwritten.retain(|_, (write, _)| *write > writes);
    }
}
