//! Pops, notifications and pulls, within the limits of their group.
//!
//! It may use `settle`, `append`, `state` and `ledger`.

pub(crate) mod limits;
pub(crate) mod lite;
pub(crate) mod members;
pub(crate) mod pop;
pub(crate) mod pull;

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
        Ok(Self {
            state: Arc::clone(state),
            settle: Arc::clone(settle),
            limits: Limits::default(),
            polls: Arc::default(),
            has_legacy_offsets: !state.store.range(Keyspace::Offset, &[], &[], 1)?.is_empty(),
            stop: CancellationToken::new(),
        })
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
