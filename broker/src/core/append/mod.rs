//! Every way of a producer's message into a queue.
//!
//! It may use `state` and `ledger`, and changes no lease.
//!
//! - `request`, `send`: a send; `priority` and `lite` choose the queue on such topics
//! - `deduplication`: repeated sends
//! - `delay`, `transactions`: parked messages, until they are due or decided
//! - `admission`: rejects sends to a topic that has reached its bound, or that fills the log

pub(crate) mod admission;
pub(crate) mod deduplication;
pub mod delay;
pub(crate) mod lite;
pub(crate) mod priority;
pub(crate) mod request;
pub(crate) mod send;
pub mod transactions;

use std::sync::Arc;

use parking_lot::Mutex;

use crate::core::state::State;
use crate::error::BrokerError;
use admission::Admission;
use deduplication::claims::Claims;
use delay::deliver::Delays;
use delay::held::Holds;
use delay::recall_key::RecallKey;
use transactions::state::Transactions;

/// Stores messages, at once or when they are due or committed.
pub struct Appender {
    state: Arc<State>,
    delays: Delays,
    holds: Holds,
    pub(crate) recall_key: RecallKey,
    claims: Arc<Claims>,
    admission: Admission,
    /// Open transactions and recent decisions.
    pub(super) transactions: Mutex<Transactions>,
}

impl Appender {
    pub(super) fn new(state: &Arc<State>) -> Result<Self, BrokerError> {
        let config = state.config.load();
        Ok(Self {
            state: Arc::clone(state),
            delays: Delays::new(config.timer_precision_ms),
            holds: Holds::default(),
            recall_key: RecallKey::load(&state.store)?,
            claims: Arc::default(),
            admission: Admission::default(),
            transactions: Mutex::new(transactions::restore(&config, &state.store)?),
        })
    }
}
