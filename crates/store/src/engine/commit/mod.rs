//! Commits: a batch waits in `queue.rs`, and `committer.rs` writes it and reports its result.

pub(crate) mod committer;
pub(crate) mod pause;
pub(crate) mod queue;

use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll};

use tokio::sync::oneshot;

use crate::error::StoreError;

/// A batch that was committed.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Committed {
    /// The log positions of the appended and parked payloads, in batch order.
    pub positions: Vec<u64>,
}

/// The outcome of a batch.
pub(crate) type CommitResult = Result<Committed, StoreError>;

/// A future for the outcome of a submitted batch. Dropping it does not cancel the batch.
///
/// Errors: [`StoreError::Failed`] if the log failed, [`StoreError::TooLarge`] or
/// [`StoreError::OutOfOrder`] for an invalid batch, [`StoreError::DiskFull`] if it did not fit,
/// [`StoreError::Closed`] if the store was already closed, [`StoreError::Fenced`]. After any error
/// other than `Failed` and `Fenced`, the batch has had no effect.
#[derive(Debug)]
pub struct Commit(oneshot::Receiver<CommitResult>);

impl Commit {
    /// Creates a commit and the sender that completes it.
    pub(crate) fn pending() -> (oneshot::Sender<CommitResult>, Self) {
        let (sender, receiver) = oneshot::channel();
        (sender, Self(receiver))
    }

    /// Creates a commit that is already complete.
    pub(crate) fn ready(answer: CommitResult) -> Self {
        let (sender, commit) = Self::pending();
        // Sending cannot fail while we own the receiver.
        let _ = sender.send(answer);
        commit
    }
}

impl Future for Commit {
    type Output = Result<Committed, StoreError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        Pin::new(&mut self.0).poll(context).map(|answer| {
            answer.unwrap_or_else(|_| Err(StoreError::Failed("the committer ended".into())))
        })
    }
}
