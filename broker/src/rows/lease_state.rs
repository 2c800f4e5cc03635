//! The states of a lease. [`lease`](super::lease) maps them to bytes, and the ledger changes them.

/// The state of a message's latest delivery.
///
/// Expiry is no state. Once the deadline has passed, the next delivery can begin from any state,
/// and the state says whether this one has used an attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum LeaseState {
    /// The message waits for its predecessors, and was never delivered.
    Deferred,
    /// The message was delivered, and the broker has heard nothing of it since.
    Unconfirmed,
    /// The broker crashed, so the delivery may never have arrived.
    InDoubt,
    /// The message is on its way to another broker.
    Transferring,
    /// The holder has the message.
    Running {
        /// Whether an expiry uses an attempt. A request's `suspend` turns that off.
        counts: bool,
    },
    /// The holder is reported dead. Until the deadline, a sign of life withdraws the death.
    PresumedDead(Blame),
    /// The delivery is over, and the deadline is the end of the retry delay.
    Released(ReleaseCause),
}

/// A message's part in the death of its holder, which says how to withdraw that death.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Blame {
    /// The holder had other messages too.
    Shared,
    /// The holder had only this message, so all of the message's deaths have become attempts.
    Sole,
    /// An earlier holder had already died with only this message.
    Repeated,
}

/// The reason why a delivery is over although its message is unfinished.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum ReleaseCause {
    /// The holder reported a failure.
    Failed,
    /// The holder asked for a later delivery.
    Snoozed,
    /// The holder interrupted the job in order to stop.
    Interrupted {
        /// Whether so many holders have stopped that the job may be the cause.
        counts: bool,
    },
    /// The sidecar or the broker saw the holder stop cleanly, or the sidecar stopped.
    Stopped {
        /// As for `Interrupted`.
        counts: bool,
    },
    /// The job timeout passed, and the holder may still be working.
    TimedOut,
    /// The holder disconnected for an unknown reason, or rejected the response.
    Abandoned,
    /// No client received the message.
    Undelivered,
}

impl LeaseState {
    /// Returns whether a delivery that ends in this state uses no attempt.
    #[must_use]
    pub fn spares_attempt(self) -> bool {
        use ReleaseCause::*;
        match self {
            Self::InDoubt
            | Self::Transferring
            | Self::PresumedDead(Blame::Shared)
            | Self::Released(Snoozed | Undelivered) => true,
            Self::Deferred
            | Self::Unconfirmed
            | Self::PresumedDead(Blame::Sole | Blame::Repeated)
            | Self::Released(Failed | TimedOut | Abandoned) => false,
            Self::Running { counts }
            | Self::Released(Interrupted { counts } | Stopped { counts }) => !counts,
        }
    }
}
