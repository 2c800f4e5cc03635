//! Messages, topics, groups and leases on top of the store, in layers.
//!
//! A folder uses only the rows below it, which `make lint` checks. Its struct has its own tables
//! and the lower structs that it calls.
//!
//! | Folder | Struct | Job |
//! |---|---|---|
//! | `manage` | [`Manager`] | an administrator's changes |
//! | `schedules` | `Schedules` | the rows, times and jobs of schedules |
//! | `inspect`, `retention` | [`Inspector`], [`Retainer`] | read-only views; truncation |
//! | `receive` | [`Receiver`] | pops, notifications and pulls |
//! | `settle` | [`Settler`] | ends and changes of leases |
//! | `append` | [`Appender`] | sends, delays and transactions |
//! | `state` | [`State`] | the store and the shared tables |
//! | `ends`, `workers` | | the records of a job's end; whether a worker is there |
//! | `ledger` | [`ledger::Ledger`] | the leases of one group on one topic; pure |
//!
//! Every change updates memory first and submits its batch under the same lock, so the log has the
//! order of the changes. A response waits for its batch. If a batch fails, [`crate::Broker`]
//! discards the core and rebuilds it from the store, so no change ever needs undoing.

pub mod append;
mod ends;
pub(crate) mod inspect;
pub mod ledger;
pub(crate) mod manage;
mod open;
pub(crate) mod receive;
pub mod retention;
pub(crate) mod schedules;
pub(crate) mod settle;
pub mod state;
pub(crate) mod workers;

use std::sync::Arc;

pub use append::Appender;
pub(crate) use append::deduplication::claims::Claim;
pub use append::delay::deliver::DeliveryStep;
pub use append::request::{OutgoingMessage, Send, SendOutcome};
pub use append::transactions::{EndTransaction, TransactionCheck};
pub use ends::{Obstacle, Refusal};
pub use inspect::Inspector;
pub use inspect::counts::QueueStats;
pub(crate) use inspect::counts::set_counts;
pub use inspect::leases::LeaseQuery;
pub(crate) use inspect::members::ClientDirectory;
pub use inspect::query::{MessageSelector, ParkedMatch, Query, QueryAnswer};
pub(crate) use inspect::waiting::GroupBacklog;
pub use ledger::DeliveryRef;
pub use manage::Manager;
pub(crate) use manage::cancel::JobSelector;
pub use manage::redrive::Redrive;
pub use manage::reset::{Reset, ResetTo};
pub(crate) use manage::transfer::{
    CLOSES, RECEIPT, Receipt, SENDER_LOG, TAKES_EXTRAS, TAKES_RESTS,
};
pub(crate) use open::store_options;
pub use receive::Receiver;
pub use receive::cluster::ClusterView;
pub use receive::explain::{GroupWaiting, TopicWaiting};
pub use receive::load::KeyExample;
pub use receive::pop::Notice;
pub use receive::pop::answer::{DeliveredMessage, PopAnswer};
pub use receive::pop::request::Pop;
pub(crate) use receive::pull::{Pull, PullMode, PullStatus};
pub use retention::Retainer;
pub use settle::Settler;
pub use settle::forward::Forward;
pub use settle::outcome::{Effect, Effects, WorkerReport};
pub use settle::send_back::SendBack;
pub use state::State;
pub(crate) use state::filter::Filter;
pub use state::positions::Match;
pub use workers::ExpiredWorker;

/// The state of a broker, in memory and on disk.
///
/// # Lock order
///
/// Code that needs several locks takes them in this order:
///
/// 1. the trial of a failing worker, the limits of a group, then the set of groups with suspects
/// 2. ledgers, by group id and then topic id
/// 3. the table of joins, or the catalog writer
/// 4. transactions
/// 5. redrive marks
/// 6. queue counters, by topic id and then queue
/// 7. the lite topics of a parent, then the state of one lite group
/// 8. the table of pinned output
///
/// The lock of the stall watches, or that of the account of output, comes before all of them.
///
/// The timer's lock is never combined with any of these. The lookup maps are locked only briefly;
/// among them, `ledgers` comes before `subscribed` and `topics`. The table of workers may be locked
/// under any of these, and its holder takes none of them.
pub struct Core {
    /// The store, and the tables that all layers share.
    pub state: Arc<State>,
    /// Stores messages, at once or when they are due or committed.
    pub append: Arc<Appender>,
    /// Ends and changes leases.
    pub settle: Arc<Settler>,
    /// Serves pops, notifications and pulls.
    pub receive: Arc<Receiver>,
    /// Answers questions about messages, leases, topics and groups.
    pub inspect: Arc<Inspector>,
    /// Drops old messages, and keeps the pinned ones.
    pub retention: Arc<Retainer>,
    /// Carries out an administrator's changes.
    pub manage: Arc<Manager>,
    /// Has the schedules of job queues.
    pub(crate) schedules: schedules::Schedules,
}
