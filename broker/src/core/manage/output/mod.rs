//! The text that jobs write. It is stored at the job's broker, apart from leases and reports, so
//! that it can neither fail an outcome nor add to the cost of one.
//!
//! - `write`, `read`: the two requests
//! - `stored`: finds and appends chunks
//! - `moved`: the target's side of a transfer
//! - `budget`: how much of a write is kept; pure
//! - `owner`: tells jobs with one id apart; pure
//! - `parts`: turns stored chunks into what a reader has not seen; pure
//! - `readers`: wakes those who wait for text

mod budget;
mod moved;
mod owner;
mod parts;
mod read;
mod readers;
mod stored;
mod write;

/// The state of output, which is empty until a job writes.
#[derive(Default)]
pub(super) struct Output {
    /// Locked before any ledger.
    account: tokio::sync::Mutex<write::Account>,
    readers: readers::Readers,
}
