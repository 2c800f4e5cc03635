//! Pops, notifications and pulls, within the limits of their group.
//!
//! It may use `settle`, `append`, `state` and `ledger`.
//!
//! - `poll`, `waiter`: the loop in which a receive waits, and its signals
//! - `pop`, `pull`: the attempts of that loop
//! - `admission`, `limits`, `other_topics`: the facts for the ledger's admission
//! - `pick`, `lite`: one run of the ledger's picker, and its work source for lite topics
//! - `spared`: those for a client that is back from an outage
//! - `cluster`: the facts that brokers exchange through sidecars
//! - `load`, `explain`: the questions of sidecars and of views
//! - `members`, `buffers`: the clients that poll, and what their buffers would cost

mod admission;
mod buffers;
pub(crate) mod cluster;
pub(crate) mod explain;
pub(crate) mod limits;
pub(crate) mod lite;
pub(crate) mod load;
pub(crate) mod members;
mod other_topics;
pub(crate) mod pick;
mod poll;
pub(crate) mod pop;
pub(crate) mod pull;
mod spared;
mod waiter;

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;

use tokio_util::sync::CancellationToken;

use crate::core::settle::Settler;
use crate::core::state::State;
use crate::error::BrokerError;
use limits::Limits;
use waybill_store::Keyspace;

/// Serves pops, notifications and pulls.
pub struct Receiver {
    state: Arc<State>,
    settle: Arc<Settler>,
    pub(crate) limits: Limits,
    polls: Arc<AtomicUsize>,
    /// Whether the store had rows of [`crate::rows::offset`] at the start. None is ever added.
    has_legacy_offsets: bool,
    pub(super) stop: CancellationToken,
}

impl Receiver {
    pub(super) fn new(state: &Arc<State>, settle: &Arc<Settler>) -> Result<Self, BrokerError> {
        let receiver = Self {
            state: Arc::clone(state),
            settle: Arc::clone(settle),
            limits: Limits::default(),
            polls: Arc::default(),
            has_legacy_offsets: !state.store.range(Keyspace::Offset, &[], &[], 1)?.is_empty(),
            stop: CancellationToken::new(),
        };
        receiver.restore_limits()?;
        Ok(receiver)
    }

    /// Ends all waiting polls and makes later ones return immediately.
    pub(crate) fn stop_polls(&self) {
        self.stop.cancel();
    }

    /// Resolves once [`Receiver::stop_polls`] has been called.
    pub(crate) async fn polls_stopped(&self) {
        self.stop.cancelled().await;
    }
}
