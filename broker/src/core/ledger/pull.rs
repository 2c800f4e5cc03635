//! Pulls and commits, which share the group's position with its leases.
//!
//! - A commit acknowledges every message below its offset.
//! - A pull delivers in offset order and stops at a leased message, so the commit that follows
//!   covers only finished messages.
//! - A pull skips messages that are done only if its consumer takes its position from the group.
//!   In doubt it repeats them: see [`Puller`].
//! - A pull writes no leases. It claims the queue instead: pops avoid the queue until the pulled
//!   messages are committed or their consumer falls silent.
//! - Nothing records how far pulls have passed. After a restart, the first pull shows that.
//! - Clients repeat old commits on a timer, so only a reset, a seek or a commit below the
//!   consumer's previous one moves the position back.

use super::Ledger;
use super::queue::Queue;
use super::queue::pull_state::STALE_MS;
use super::reader::{MessageReader, Verdict};
use super::types::{LedgerChange, QueuePosition};

/// Time for which a pull or commit keeps its claim. Clients commit every five seconds.
pub const CLAIM_MS: i64 = 30_000;

/// The source of a consumer's offsets, which decides what its pulls may skip.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Puller {
    /// A push consumer, which follows its group and skips all that the group has finished.
    Follower,
    /// A lite pull consumer that got the queue from its group, and may seek.
    ///
    /// While it reads on from the group's position, it skips what was acknowledged or cancelled.
    /// It never skips because of another reader's commit.
    Subscriber,
    /// Any other reader. It may keep offsets of its own, so it gets every message it asks for.
    Independent,
}

/// A request for the messages of one queue, from an offset.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PullArgs {
    /// The current time.
    pub now_ms: i64,
    /// Queue id.
    pub queue: u32,
    /// The first offset to read.
    pub offset: u64,
    /// Maximum number of messages to deliver.
    pub max: usize,
    /// Maximum number of offsets to pass.
    pub scan_max: u64,
    /// The kind of consumer.
    pub puller: Puller,
}

/// The outcome of a pull.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PullOutcome {
    /// The consumer gets these messages, possibly none, and continues at `next`.
    Read {
        /// The offsets to deliver, ascending.
        offsets: Vec<u64>,
        /// The offset of the next pull.
        next: u64,
    },
    /// The requested offset is invalid. The consumer must start again at this one.
    Moved(u64),
}

impl Ledger {
    /// Selects the messages of a pull. In a queue that was never read, the group starts here.
    pub fn pull(
        &mut self,
        args: &PullArgs,
        reader: &mut dyn MessageReader,
        changes: &mut Vec<LedgerChange>,
    ) -> PullOutcome {
        let now = self.tick(args.now_ms);
        let (min, end) = reader.bounds(args.queue);
        let may_seek = args.puller != Puller::Follower;
        let is_independent = args.puller == Puller::Independent;
        if is_independent && args.offset > min && self.committed(args.queue).is_none() {
            // Starting the group here would make its other readers miss the messages before.
            return browse(args, reader);
        }
        if !(min..=end).contains(&args.offset) {
            // A push consumer commits the offset that it is sent to, so the end would skip
            // messages.
            let position = self.committed(args.queue).unwrap_or(min);
            let wanted = if may_seek { args.offset } else { position };
            return PullOutcome::Moved(wanted.min(end).max(min));
        }
        let queue = self.open_queue(args.queue, args.offset, changes);
        let (position, unread) = (queue.position().max(min), queue.progress.next.max(min));
        let state = &mut queue.pull;
        state.active_until_ms = now + STALE_MS;
        if std::mem::take(&mut state.is_restored) {
            state.reached = state.reached.max(args.offset);
        }
        let is_spared =
            state.reset_may_be_commit && (is_independent || (may_seek && args.offset < position));
        let missed_reset = state.pending_reset.filter(|_| !is_spared).is_some_and(|target| {
            state.fenced_until_ms > now && !(target..=position).contains(&args.offset)
        });
        if missed_reset || (!may_seek && args.offset > state.reached.max(position)) {
            state.start = Some(position);
            return PullOutcome::Moved(position);
        }
        state.pending_reset = None;
        let is_sharing = args.puller == Puller::Subscriber
            && (args.offset >= unread
                || [state.subscriber, state.start].contains(&Some(args.offset)));
        let skips_done = is_sharing || !may_seek;
        let continues = [state.cursor, state.start.take()].contains(&Some(args.offset));
        if !may_seek {
            state.replay_end = 0;
        } else if !continues && args.offset < position {
            state.replay_end = state.replay_end.max(position);
        }
        let from = if skips_done { args.offset.max(position) } else { args.offset };
        let (offsets, next) = scan(args, from, end, |offset| match queue.get(offset) {
            Some(lease) if lease.is_leased(now) => Verdict::Stop,
            None if skips_done
                && offset < unread
                && !queue.lanes.contains(args.queue, offset, reader) =>
            {
                Verdict::Gone
            }
            _ => reader.examine(args.queue, offset),
        });
        let state = &mut queue.pull;
        state.cursor = Some(next);
        if !is_independent {
            state.subscriber = is_sharing.then_some(next);
        }
        state.reached = state.reached.max(next);
        if next > position {
            state.claimed_until_ms = now + CLAIM_MS;
        }
        PullOutcome::Read { offsets, next }
    }

    /// Acknowledges all messages below `offset`, which must not lie beyond the end of the queue.
    ///
    /// Each prefix of the changes is consistent, so they may be written in several batches.
    pub fn commit(&mut self, now_ms: i64, id: u32, offset: u64, changes: &mut Vec<LedgerChange>) {
        let now = self.tick(now_ms);
        let queue = self.open_queue(id, offset, changes);
        queue.advance(now);
        let mut state = queue.pull;
        if state.fenced_until_ms > now && offset > state.reached {
            queue.pull.fenced_until_ms = now + STALE_MS;
            return;
        }
        if state.cursor.is_some() {
            state.active_until_ms = now + STALE_MS;
        }
        // Another reader has passed these offsets, and the subscriber must not skip what it read.
        state.subscriber.take_if(|next| *next < offset);
        state.start.take_if(|start| *start < offset);
        let done: Vec<u64> = queue.iter().map(|(at, _)| at).take_while(|at| *at < offset).collect();
        for at in done {
            queue.remove(at);
            changes.push(LedgerChange::Delete(id, at));
        }
        queue.raise_lanes(id, offset, changes);
        if offset < state.replay_end {
            queue.rewind(now, id, offset, changes);
        }
        if offset > queue.progress.next {
            queue.progress.next = offset;
            changes.push(LedgerChange::Progress(id, queue.progress));
        }
        let cursor = state.cursor.unwrap_or(0);
        if offset.min(cursor) >= state.replay_end {
            state.replay_end = 0;
        }
        let in_hand = state.claimed_until_ms > now && cursor > queue.position();
        state.claimed_until_ms = if in_hand { now + CLAIM_MS } else { 0 };
        queue.pull = state;
    }

    /// Like [`Ledger::commit`], for a consumer whose application may choose a lower offset.
    ///
    /// Beside pops, or after a reset, a lower offset more likely shows a consumer that lags.
    pub fn commit_chosen(
        &mut self,
        now_ms: i64,
        id: u32,
        offset: u64,
        changes: &mut Vec<LedgerChange>,
    ) {
        let (now, is_popped) = (self.tick(now_ms), self.is_popped());
        let queue = self.open_queue(id, offset, changes);
        let is_lower = match queue.pull.chosen.replace(offset) {
            Some(previous) => offset < previous,
            None => queue.progress.pop_floor_ms == 0,
        };
        if is_lower && !is_popped && queue.pull.fenced_until_ms <= now {
            queue.rewind(now, id, offset, changes);
        }
        self.commit(now, id, offset, changes);
    }

    /// Notes that the next [`Ledger::commit_chosen`] does not repeat an old commit.
    pub fn expect_choice(&mut self, queue: u32) {
        if let Some(queue) = self.queues.get_mut(&queue) {
            queue.pull.chosen = Some(u64::MAX);
        }
    }

    /// Expects the consumer that pulled a queue before the start, and claims it for `claim_ms`.
    ///
    /// The consumer may have any message below `end`. `None` means that it has missed a reset.
    pub fn resume(&mut self, now_ms: i64, id: u32, end: Option<u64>, claim_ms: i64) {
        let now = self.tick(now_ms);
        let Some(queue) = self.queues.get_mut(&id) else { return };
        let (position, unread) = (queue.position(), queue.progress.next);
        let state = &mut queue.pull;
        state.active_until_ms = now + STALE_MS;
        match end {
            None => {
                *state = state.after_reset(now, position);
                state.reset_may_be_commit = true;
            }
            Some(end) if end > unread => {
                (state.reached, state.cursor) = (end, Some(end));
                state.claimed_until_ms = now + claim_ms;
            }
            Some(_) => {}
        }
    }

    /// Notes that a commit caused the latest reset. It may be that of a reader without a heartbeat.
    pub fn attribute_reset_to_commit(&mut self, queue: u32) {
        if let Some(queue) = self.queues.get_mut(&queue) {
            queue.pull.reset_may_be_commit = true;
        }
    }

    /// Returns whether the queue was reset under a pull consumer that has not followed yet.
    #[must_use]
    pub fn awaits_pull(&self, queue: u32) -> bool {
        self.queues.get(&queue).is_some_and(|queue| queue.pull.pending_reset.is_some())
    }

    /// Like [`Ledger::committed`], and notes that a pull at the returned offset is not a seek.
    pub fn start_offset(&mut self, queue: u32) -> Option<u64> {
        let queue = self.queues.get_mut(&queue)?;
        queue.pull.start = Some(queue.position());
        queue.pull.start
    }

    /// Returns whether a pop or a pull has passed this message.
    #[must_use]
    pub fn has_passed(&self, queue: u32, offset: u64) -> bool {
        let queue = self.queues.get(&queue);
        queue.is_some_and(|queue| offset < queue.progress.next.max(queue.pull.reached))
    }

    /// Returns how far the latest pull went beyond the messages that are committed or leased.
    #[must_use]
    pub fn pulled_ahead(&self, queue: u32) -> u64 {
        let ahead = |queue: &Queue| queue.pull.cursor?.checked_sub(queue.progress.next);
        self.queues.get(&queue).and_then(ahead).unwrap_or(0)
    }

    /// Returns whether the ledger has served or prepared a pop since it was restored.
    #[must_use]
    pub fn is_popped(&self) -> bool {
        self.is_popped
    }

    /// Returns whether a pull consumer has been active lately.
    #[must_use]
    pub fn is_pulled(&self, now_ms: i64) -> bool {
        self.queues.values().any(|queue| queue.pull.active_until_ms > now_ms)
    }

    fn open_queue(&mut self, id: u32, start: u64, changes: &mut Vec<LedgerChange>) -> &mut Queue {
        let ordered = self.ordered;
        self.queues.entry(id).or_insert_with(|| {
            let progress = QueuePosition { next: start, pop_floor_ms: 0 };
            changes.push(LedgerChange::Progress(id, progress));
            Queue::new(progress, ordered)
        })
    }
}

impl Queue {
    /// Moves the position back to `offset`, unless it is there already or leases are open.
    fn rewind(&mut self, now_ms: i64, id: u32, offset: u64, changes: &mut Vec<LedgerChange>) {
        if offset < self.progress.next && self.open_len() == 0 && self.lanes.messages == 0 {
            // Handles of earlier deliveries must not match the new ones.
            let pop_floor_ms = now_ms.max(self.last_pop_ms).max(self.progress.pop_floor_ms);
            self.progress = QueuePosition { next: offset, pop_floor_ms };
            changes.push(LedgerChange::Progress(id, self.progress));
        }
    }
}

/// Selects messages without regard to any group's position, for broadcasting and for tools.
pub fn browse(args: &PullArgs, reader: &mut dyn MessageReader) -> PullOutcome {
    let (min, end) = reader.bounds(args.queue);
    if !(min..=end).contains(&args.offset) {
        return PullOutcome::Moved(args.offset.min(end).max(min));
    }
    let (offsets, next) = scan(args, args.offset, end, |offset| reader.examine(args.queue, offset));
    PullOutcome::Read { offsets, next }
}

/// Returns the offsets to deliver and the first offset that was not passed.
fn scan(
    args: &PullArgs,
    from: u64,
    end: u64,
    mut examine: impl FnMut(u64) -> Verdict,
) -> (Vec<u64>, u64) {
    let (mut offsets, mut next) = (Vec::new(), from);
    let end = end.min(from.saturating_add(args.scan_max));
    while next < end && offsets.len() < args.max {
        match examine(next) {
            Verdict::Stop | Verdict::Left => break,
            Verdict::Deliver => offsets.push(next),
            Verdict::Filtered | Verdict::Gone => {}
        }
        next += 1;
    }
    (offsets, next)
}
