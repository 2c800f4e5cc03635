//! Changes that an administrator asks for.
//!
//! It may use every other layer, and none uses it.
//!
//! - `update`, `shrink`, `delete`, `job_queues`: topics and groups
//! - `reset`, `lite_reset`, `cancel`: a group's position, and single jobs
//! - `redrive`, `dismiss`, `stranded`: dead letters, and retries that nobody reads
//! - `joins`: jobs that wait for their children
//! - `output`: the text that jobs write
//! - `transfer`, `homes`: the messages of a draining broker, or of a queue that has another home
//! - `check`: judges a change without making it

pub(crate) mod cancel;
mod cancel_many;
mod check;
mod delete;
mod dismiss;
mod homes;
mod job_queues;
pub(crate) mod joins;
pub(crate) mod lite_reset;
mod output;
pub(crate) mod redrive;
pub(crate) mod reset;
mod retry;
mod selection;
mod shared_settings;
mod shrink;
mod stranded;
pub(crate) mod transfer;
mod update;

use std::sync::Arc;

use crate::core::append::Appender;
use crate::core::inspect::Inspector;
use crate::core::receive::Receiver;
use crate::core::retention::Retainer;
use crate::core::settle::Settler;
use crate::core::state::State;

/// Carries out an administrator's changes.
pub struct Manager {
    state: Arc<State>,
    append: Arc<Appender>,
    settle: Arc<Settler>,
    receive: Arc<Receiver>,
    inspect: Arc<Inspector>,
    retention: Arc<Retainer>,
    /// Locked for the whole of a transfer, before any other lock.
    transferring: tokio::sync::Mutex<()>,
    /// Locked while a shipment of another broker is stored, before any other lock.
    arriving: tokio::sync::Mutex<()>,
    /// Wakes all that wait for the originals of a shipment to leave or to stay.
    shipment_ended: tokio::sync::Notify,
    doubts: transfer::Doubts,
    sent_extras: transfer::SentExtras,
    output: output::Output,
}

impl Manager {
    pub(super) fn new(
        state: &Arc<State>,
        append: &Arc<Appender>,
        settle: &Arc<Settler>,
        receive: &Arc<Receiver>,
        inspect: &Arc<Inspector>,
        retention: &Arc<Retainer>,
    ) -> Self {
        Self {
            state: Arc::clone(state),
            append: Arc::clone(append),
            settle: Arc::clone(settle),
            receive: Arc::clone(receive),
            inspect: Arc::clone(inspect),
            retention: Arc::clone(retention),
            transferring: tokio::sync::Mutex::default(),
            arriving: tokio::sync::Mutex::default(),
            shipment_ended: tokio::sync::Notify::new(),
            doubts: transfer::Doubts::default(),
            sent_extras: transfer::SentExtras::default(),
            output: output::Output::default(),
        }
    }
}
