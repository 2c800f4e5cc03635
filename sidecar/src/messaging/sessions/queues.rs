//! One receive for a worker with several queues.
//!
//! Each queue gets an ordinary receive, and these are rivals: only one can lease jobs. They begin
//! in order, with the queue that has waited longest for a delivery. Each has a head start until it
//! turns out to have no job, or the queue with the quickest pops would starve the others.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use futures::future::try_join_all;
use futures::stream::{FuturesUnordered, StreamExt as _};
use tokio::time::{Instant, sleep_until, timeout_at};
use waybill_protocol::internal::sessions::attempt_hash;

use super::followed::Session;
use super::is_empty;
use super::missed::EndedReceive;
use crate::messaging::receive::{Rivals, poll_ms};
use crate::messaging::{Caller, Delivery, Messaging, Problem, Receive, Rival, Subscription};

/// The longest head start. With several brokers, a queue at its limit waits for its turn in silence.
const HEAD_START: Duration = Duration::from_millis(50);
/// The time for which a queue that is paused, failing or silent holds up no other.
const SET_ASIDE: Duration = Duration::from_secs(1);

/// One queue of a worker.
pub(crate) struct SessionQueue {
    /// The holder of the worker's leases in this queue.
    pub(crate) caller: Caller,
    /// The name of its topic and its group.
    pub(crate) name: String,
}

/// The place of a session among those of its worker.
#[derive(Clone, Copy, Default)]
pub(super) struct QueueTurn {
    served_at: Option<Instant>,
    /// Until then it gets no head start, because it has wasted one.
    slow_until: Option<Instant>,
    /// Until then it is not asked, because it has refused a receive.
    refuses_until: Option<Instant>,
}

struct Entrant<'a> {
    index: usize,
    queue: &'a SessionQueue,
    session: Arc<Session>,
    rival: Arc<Rival>,
}

impl Messaging {
    /// Like [`Self::receive_in_session`]. Returns the jobs of one queue, with its index.
    pub(crate) async fn receive_from_any(
        self: &Arc<Self>,
        queues: &[SessionQueue],
        receive: Receive,
    ) -> Result<(usize, Delivery), Problem> {
        let began = Instant::now();
        let attempt = attempt_hash(receive.attempt_id.as_deref());
        let following = queues.iter().map(|queue| self.follow(&queue.caller, &queue.name));
        let sessions = try_join_all(following).await?;
        let rivals = Rivals::new();
        let mut ranked = Vec::with_capacity(queues.len());
        for (index, (queue, session)) in queues.iter().zip(sessions).enumerate() {
            let is_repeat = attempt != 0 && session.missed.lock().has_delivered(attempt);
            let rank = (!is_repeat, session.turn.lock().served_at);
            ranked.push((rank, Entrant { index, queue, session, rival: rivals.add(is_repeat) }));
        }
        ranked.sort_by_key(|(rank, _)| *rank);
        let entrants: Vec<_> = ranked.into_iter().map(|(_, entrant)| entrant).collect();

        let wait_ms = poll_ms(receive.wait_ms, &self.config.get());
        let end = began + Duration::from_millis(wait_ms.unsigned_abs());
        let result = self.race(&entrants, &receive, end).await;
        if attempt != 0 && result.as_ref().err().is_none_or(is_empty) {
            // A lost response may have had the jobs of another queue than this one has.
            let winner = result.as_ref().ok().map(|(index, _)| *index);
            for loser in entrants.iter().filter(|entrant| Some(entrant.index) != winner) {
                let ended = EndedReceive { attempt, began, pop_time: None };
                let missed = loser.session.missed.lock().add_receive(ended);
                self.release_missed(&loser.session, missed);
            }
        }
        result
    }

    async fn race(
        self: &Arc<Self>,
        entrants: &[Entrant<'_>],
        receive: &Receive,
        end: Instant,
    ) -> Result<(usize, Delivery), Problem> {
        let mut waiting = entrants.iter();
        let mut running = FuturesUnordered::new();
        let mut leader: Option<(&Entrant<'_>, Instant)> = None;
        let mut has_wasted_time = false;
        let mut failure = Problem::NoNewMessage;
        loop {
            while leader.is_none()
                && let Some(entrant) = waiting.next()
            {
                running.push(self.run_entrant(entrant, receive, end));
                let now = Instant::now();
                if !has_wasted_time && entrant.session.turn.lock().slow_until <= Some(now) {
                    leader = Some((entrant, now + HEAD_START));
                }
            }
            tokio::select! {
                biased;
                ended = running.next() => {
                    let Some((entrant, result)) = ended else { return Err(failure) };
                    match result {
                        Ok(delivery) => {
                            let served_at = Some(Instant::now());
                            *entrant.session.turn.lock() =
                                QueueTurn { served_at, ..QueueTurn::default() };
                            return Ok((entrant.index, delivery));
                        }
                        // The worker has left, or must ask again under new settings.
                        Err(problem) if Instant::now() < end => return Err(problem),
                        Err(problem) if is_empty(&problem) => {}
                        Err(problem) if is_temporary(&problem) => failure = problem,
                        Err(problem) => return Err(problem),
                    }
                    leader.take_if(|(leader, _)| leader.index == entrant.index);
                }
                is_in_time = end_of_head_start(leader) => {
                    if let Some((entrant, _)) = leader.take()
                        && !is_in_time
                    {
                        has_wasted_time = true;
                        entrant.session.turn.lock().slow_until = Some(Instant::now() + SET_ASIDE);
                    }
                }
            }
        }
    }

    /// Receives from one queue. A pause or an outage of that queue ends no wait for the others.
    async fn run_entrant<'a>(
        self: &Arc<Self>,
        entrant: &'a Entrant<'a>,
        receive: &Receive,
        end: Instant,
    ) -> (&'a Entrant<'a>, Result<Delivery, Problem>) {
        let SessionQueue { caller, name } = entrant.queue;
        loop {
            let refuses_until = entrant.session.turn.lock().refuses_until;
            if let Some(until) = refuses_until.filter(|until| *until > Instant::now()) {
                // Its pop would carry the reports, and leave the next job a write of its own.
                if receive.reports.is_some() {
                    return (entrant, Err(Problem::NoNewMessage));
                }
                entrant.rival.rest();
                sleep_until(until.min(end)).await;
            }
            let left = end.saturating_duration_since(Instant::now());
            let wait_ms = left.as_micros().div_ceil(1_000).try_into().unwrap_or(0);
            let rival = Some(Arc::clone(&entrant.rival));
            let own = Receive { wait_ms, rival, ..receive.clone() };
            let subscription = Subscription { group: name, topic: name };
            let result = match self.admit_receive(caller, subscription).await {
                Ok(permit) => Box::pin(self.receive_in_session(caller, permit, own)).await,
                Err(problem) => Err(problem),
            };
            let is_refused = result.as_ref().is_err_and(is_temporary);
            let is_over = Instant::now() >= end;
            if is_refused && (!is_over || receive.reports.is_some()) {
                entrant.session.turn.lock().refuses_until = Some(Instant::now() + SET_ASIDE);
            }
            if !is_refused || is_over {
                return (entrant, result);
            }
        }
    }
}

/// Returns whether the leader has come to rest within its time. Never ends without a leader.
async fn end_of_head_start(leader: Option<(&Entrant<'_>, Instant)>) -> bool {
    match leader {
        Some((entrant, end)) => timeout_at(end, entrant.rival.rested()).await.is_ok(),
        None => pending().await,
    }
}

fn is_temporary(problem: &Problem) -> bool {
    problem.is_pause() || matches!(problem, Problem::Backend(error) if error.is_retryable())
}
