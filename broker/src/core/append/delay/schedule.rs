//! Schedules delayed messages and arbitrates between delivery and recall. Pure.

use std::collections::HashSet;

use waybill_store::ParkedMessage;

/// The timer's next action.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TimerStep {
    /// Nothing is due before this time, in milliseconds since 1970; `None` if nothing is scheduled.
    Wait(Option<u64>),
    /// Rows are due. Read a batch of them and pass it to [`Timer::found`].
    Rows {
        /// The key to start from.
        from: (u64, u64),
        /// The first time that is not due yet, milliseconds since 1970.
        until_ms: u64,
        /// Set if there may be a backlog. If the batch is full and ends before this key, also read
        /// some rows from here and pass them to [`Timer::found_fresh`].
        fresh: Option<(u64, u64)>,
    },
}

/// The reason why a message cannot be recalled.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RecallError {
    /// The message is being moved to its queue.
    TooLate,
    /// Another recall has claimed the message.
    Recalled,
}

/// Moves delayed messages in batches, in order of due time and each only once.
///
/// Time advances in steps of `precision_ms`. No message is early, and none is later than one step
/// plus the work ahead of it. The rows stay in the store, sorted by (due time, position); the timer
/// keeps only a cursor and the next due time. [`Timer::schedule`] rewinds the cursor for a row that
/// commits late.
///
/// During a backlog, part of each batch is reserved for the latest step. A burst of a million
/// messages, or an hour of downtime, therefore does not delay messages that fall due now.
#[derive(Debug)]
pub struct Timer {
    precision_ms: u64,
    /// Rows before this key are done.
    from: (u64, u64),
    /// Rows of the latest step before this key are also done.
    fresh: (u64, u64),
    /// No row is due before this time; `u64::MAX` if none is known.
    earliest_ms: u64,
    /// Positions of messages in the batch that is being written.
    moving: HashSet<u64>,
    /// Positions of messages whose recall is being written.
    recalling: HashSet<u64>,
}

impl Timer {
    /// Creates a timer that starts at the first row. A `precision_ms` of 0 is treated as 1.
    #[must_use]
    pub fn new(precision_ms: u64) -> Self {
        Self {
            precision_ms: precision_ms.max(1),
            from: (0, 0),
            fresh: (0, 0),
            earliest_ms: 0,
            moving: HashSet::new(),
            recalling: HashSet::new(),
        }
    }

    /// Records a committed row. Returns `true` if it is the earliest, so the caller must wake the
    /// loop.
    pub fn schedule(&mut self, due_ms: u64) -> bool {
        self.from = self.from.min((due_ms, 0));
        self.fresh = self.fresh.min((due_ms, 0));
        let sooner = due_ms < self.earliest_ms;
        self.earliest_ms = self.earliest_ms.min(due_ms);
        sooner
    }

    /// Returns the action for this time.
    #[must_use]
    pub fn next_step(&self, now_ms: u64) -> TimerStep {
        let step = now_ms - now_ms % self.precision_ms;
        if self.earliest_ms <= step {
            let until_ms = step.saturating_add(1);
            let last_step = until_ms.saturating_sub(self.precision_ms);
            let fresh = self.fresh.max((last_step, 0));
            let fresh = (self.earliest_ms < last_step && fresh < (until_ms, 0)).then_some(fresh);
            return TimerStep::Rows { from: self.from, until_ms, fresh };
        }
        let at = self.earliest_ms.div_ceil(self.precision_ms).saturating_mul(self.precision_ms);
        TimerStep::Wait((self.earliest_ms != u64::MAX).then_some(at))
    }

    /// Takes the sorted rows read for [`TimerStep::Rows`] and returns those to move in one batch.
    ///
    /// `done_until_ms` means that no further rows precede that time. The caller must follow up with
    /// [`Timer::moved`] or [`Timer::failed`].
    pub fn found(
        &mut self,
        rows: &[ParkedMessage],
        done_until_ms: Option<u64>,
    ) -> Vec<ParkedMessage> {
        if let Some(last) = rows.last() {
            self.from = (last.time_ms, last.position.saturating_add(1));
            self.earliest_ms = last.time_ms;
        }
        if let Some(until) = done_until_ms {
            self.from = (until, 0);
            self.earliest_ms = until;
        }
        self.claim(rows)
    }

    /// Works like [`Timer::found`] for rows read from the `fresh` key, which join the same batch.
    pub fn found_fresh(
        &mut self,
        rows: &[ParkedMessage],
        done_until_ms: Option<u64>,
    ) -> Vec<ParkedMessage> {
        if let Some(last) = rows.last() {
            self.fresh = (last.time_ms, last.position.saturating_add(1));
        }
        if let Some(until) = done_until_ms {
            self.fresh = (until, 0);
        }
        self.claim(rows)
    }

    /// Claims the rows that are not being recalled.
    fn claim(&mut self, rows: &[ParkedMessage]) -> Vec<ParkedMessage> {
        let free: Vec<_> =
            rows.iter().filter(|row| !self.recalling.contains(&row.position)).copied().collect();
        self.moving.extend(free.iter().map(|row| row.position));
        free
    }

    /// Takes a found row out of the batch. It is found again only after a [`Timer::schedule`].
    pub fn skip(&mut self, position: u64) {
        self.moving.remove(&position);
    }

    /// Sets the due time of the first remaining row, once all due rows are done.
    pub fn set_next_due(&mut self, due_ms: Option<u64>) {
        self.earliest_ms = due_ms.unwrap_or(u64::MAX);
    }

    /// Records that the batch is committed.
    pub fn moved(&mut self) {
        self.moving.clear();
    }

    /// Records that the batch failed, and rewinds to the first row.
    pub fn failed(&mut self) {
        self.moving.clear();
        (self.from, self.fresh, self.earliest_ms) = ((0, 0), (0, 0), 0);
    }

    /// Claims a stored message for a recall. [`Timer::recalled`] must follow, even on failure.
    ///
    /// # Errors
    /// The message is already being moved or recalled.
    pub fn recall(&mut self, position: u64) -> Result<(), RecallError> {
        if self.moving.contains(&position) {
            return Err(RecallError::TooLate);
        }
        if self.recalling.insert(position) { Ok(()) } else { Err(RecallError::Recalled) }
    }

    /// Ends a recall. `still_due_ms` reschedules a row that could not be removed.
    pub fn recalled(&mut self, position: u64, still_due_ms: Option<u64>) {
        self.recalling.remove(&position);
        if let Some(due_ms) = still_due_ms {
            self.schedule(due_ms);
        }
    }

    /// Returns the milliseconds by which the earliest remaining message is overdue.
    #[must_use]
    pub fn overdue_ms(&self, now_ms: u64) -> u64 {
        // 0 means that no rows have been read yet.
        if self.earliest_ms == 0 { 0 } else { now_ms.saturating_sub(self.earliest_ms) }
    }
}
