//! The tasks that keep joins going. Without joins, none of them does anything.
//!
//! A child's end is a hint to all brokers, and the parent's broker then reads that child. A broker
//! reads all its joins after its start, and after a gap in another's hints. Some ends, such as by
//! a purge, give no hint, so it also looks at one child of each join every minute.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};
use tracing::warn;
use waybill_protocol::internal::job_queue::is_queue_topic;
use waybill_protocol::remoting::Command;
use waybill_protocol::remoting::codes::response;

use super::IN_DOUBT;
use super::survey::{self, Absence, CHILDREN_AT_ONCE};
use crate::core::Core;
use crate::core::manage::joins::{CancelledParent, PeerMessage};
use crate::core::state::joins::{COPY_MS, Hints, PeerAnswers};
use crate::error::BrokerError;
use crate::server::peers;
use crate::{Broker, limits};

/// The interval between looks at the first unfinished child of each join.
const REVIEW_INTERVAL: Duration = Duration::from_secs(60);
/// The bounds of the pause after work that has failed.
const PAUSE_MIN: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(30);
/// The cancelled parents whose children are cancelled side by side, so that they share writes.
const CANCELS_AT_ONCE: usize = 32;
/// The requests of one parent in a round, so that a huge join does not hold up other cancels.
const REQUESTS_PER_TURN: usize = 4;

impl Broker {
    /// Runs the tasks on the current core, until the broker stops.
    pub(crate) async fn watch_joins(&self) {
        while !self.is_stopping() {
            let core = self.core();
            let tasks = Box::pin(async {
                tokio::join!(
                    send_hints(self, &core),
                    read_hinted(self, &core),
                    read_doubted(self, &core),
                    review(self, &core),
                    wake(&core),
                    pass_cancels(self, &core)
                )
            });
            let replaced = async {
                while Arc::ptr_eq(&core, &self.core()) {
                    sleep(PAUSE_MIN).await;
                }
            };
            tokio::select! {
                biased;
                () = self.stopping().cancelled() => {}
                () = replaced => {}
                _ = tasks => {}
            }
        }
    }

    /// Finds the ends that gave no hint, and forgets the joins of jobs that can no longer run.
    ///
    /// # Errors
    /// The store cannot be read or written. The call can be retried.
    pub async fn review_joins(&self) -> Result<(), BrokerError> {
        review_from(self, &self.core(), 0).await.map(drop)
    }
}

/// Waits for a signal, or at most for `pause_ms`.
async fn await_work(signal: &Notify, pause_ms: Option<i64>) {
    match pause_ms {
        Some(0) => tokio::task::yield_now().await,
        // The lease time may stand still or leap meanwhile.
        Some(ms) => {
            let pause = Duration::from_millis(ms.unsigned_abs()).min(PAUSE_MIN);
            let _due = timeout(pause, signal.notified()).await;
        }
        None => signal.notified().await,
    }
}

/// Returns whether all other brokers of a job queue have taken a message.
async fn tell_all(broker: &Broker, queue: &str, message: &PeerMessage) -> bool {
    if !peers::has_any(broker) {
        return true;
    }
    let read = |answer: &Command| if answer.code == response::SUCCESS { Some(()) } else { None };
    peers::ask_about_with(broker, queue, &message.request(), limits::CLUSTER_CALL_TIMEOUT, read)
        .await
        .1
}

/// Sends hints to all other brokers, once the ends that they name are durable.
async fn share_hints(broker: &Broker, core: &Core, hints: Hints) -> PeerAnswers {
    if !peers::has_any(broker) {
        return PeerAnswers::Current;
    }
    if core.state.store().barrier().await.is_err() {
        return PeerAnswers::Missing;
    }
    let request = PeerMessage::Hints(broker.name().to_owned(), hints).request();
    let read = |answer: &Command| match answer.code {
        response::SUCCESS => Some(answer.ext.get(IN_DOUBT).is_some()),
        // An older broker has no joins.
        response::REQUEST_CODE_NOT_SUPPORTED => Some(false),
        _ => None,
    };
    let (doubts, are_all) =
        peers::ask_with(broker, &request, limits::CLUSTER_CALL_TIMEOUT, read).await;
    if !are_all {
        PeerAnswers::Missing
    } else if doubts.contains(&true) {
        PeerAnswers::InDoubt
    } else {
        PeerAnswers::Current
    }
}

async fn send_hints(broker: &Broker, core: &Core) {
    let joins = core.state.joins();
    // The hints from before this start may be lost, which the first request tells the others.
    let topics = core.state.catalog().topics();
    let has_queues = topics.iter().any(|topic| is_queue_topic(&topic.config.attributes));
    drop(topics);
    let mut pause = if has_queues { Some(Duration::ZERO) } else { None };
    let mut retry_pause = Duration::ZERO;
    let mut has_children = false;
    loop {
        match pause {
            Some(pause) => drop(timeout(pause, joins.signals.outbox.notified()).await),
            None => joins.signals.outbox.notified().await,
        }
        let date_ms = core.state.date();
        let hints = joins.next_hints();
        let has_ends = !hints.ends.is_empty();
        has_children |= has_ends;
        let answers = share_hints(broker, core, hints).await;
        joins.record_answers(answers, date_ms);
        if answers == PeerAnswers::Missing {
            // The topic tells retention, also after a start, that some results here are children's.
            if has_children && let Err(error) = core.manage.join_topic().await {
                tracing::debug!(%error, "cannot create the topic of joins, retrying");
            }
            // A broker that misses a request sees the gap in the next.
            retry_pause = (retry_pause * 2).clamp(PAUSE_MIN, PAUSE_MAX);
            pause = Some(retry_pause);
            continue;
        }
        retry_pause = Duration::ZERO;
        // A broker may stop after it has taken a hint, and only a further request shows that.
        pause = if has_ends || answers == PeerAnswers::InDoubt {
            Some(Duration::from_millis(COPY_MS.unsigned_abs()))
        } else {
            None
        };
    }
}

async fn read_hinted(broker: &Broker, core: &Core) {
    loop {
        let children = core.manage.hinted_children(CHILDREN_AT_ONCE);
        if children.is_empty() {
            core.state.joins().signals.hinted.notified().await;
        } else if core.state.store().barrier().await.is_ok() {
            survey::read(broker, core, children, Absence::IsIgnored).await;
        }
    }
}

async fn read_doubted(broker: &Broker, core: &Core) {
    loop {
        let keys = core.manage.unread_joins();
        if keys.is_empty() {
            core.state.joins().signals.unread.notified().await;
            continue;
        }
        let began = Instant::now();
        survey::read_joins(broker, core, &keys, Absence::IsIgnored).await;
        // While a broker is down, the same joins stay in doubt.
        sleep((began.elapsed() * 10).clamp(PAUSE_MIN, PAUSE_MAX)).await;
    }
}

async fn review(broker: &Broker, core: &Core) {
    let mut next = 0;
    loop {
        sleep(REVIEW_INTERVAL).await;
        match review_from(broker, core, next).await {
            Ok(number) => next = number,
            Err(error) => warn!(%error, "cannot remove the joins of ended jobs, retrying"),
        }
    }
}

async fn review_from(broker: &Broker, core: &Core, from: u64) -> Result<u64, BrokerError> {
    if !core.state.joins().is_used() {
        return Ok(0);
    }
    let changed = survey::read(broker, core, core.manage.first_children(), Absence::IsLoss).await;
    survey::read_joins(broker, core, &Vec::from_iter(changed), Absence::IsLoss).await;
    core.manage.forget_parents(from).await
}

async fn wake(core: &Core) {
    loop {
        match core.manage.wake_parents().await {
            Ok(pause_ms) => await_work(&core.state.joins().signals.checks, pause_ms).await,
            // The store reports its own trouble.
            Err(_) => sleep(PAUSE_MIN).await,
        }
    }
}

/// Rounds overlap, so that one that waits for a broker that hangs holds up no later cancel.
async fn pass_cancels(broker: &Broker, core: &Core) {
    let signals = &core.state.joins().signals;
    let mut rounds = FuturesUnordered::new();
    let mut busy = BTreeSet::new();
    loop {
        let (parents, pause_ms) = core.manage.cancelled_parents(&busy);
        if !parents.is_empty() {
            busy.extend(parents.iter().map(|parent| parent.number));
            rounds.push(run_round(broker, core, parents));
            continue;
        }
        tokio::select! {
            biased;
            Some(numbers) = rounds.next() => {
                for number in numbers {
                    busy.remove(&number);
                }
                signals.cancel_passed.notify_waiters();
            }
            () = await_work(&signals.cancels, pause_ms) => {}
        }
    }
}

/// Gives each of some cancelled parents one turn. Returns their numbers.
async fn run_round(broker: &Broker, core: &Core, parents: Vec<CancelledParent>) -> Vec<u64> {
    let numbers = Vec::from_iter(parents.iter().map(|parent| parent.number));
    // No child may be cancelled for a cancel that a crash would undo.
    if core.manage.await_settlements().await.is_err() {
        sleep(PAUSE_MIN).await;
        return numbers;
    }
    let cancels = futures::stream::iter(parents);
    cancels
        .for_each_concurrent(CANCELS_AT_ONCE, |parent| cancel_children(broker, core, parent))
        .await;
    numbers
}

/// Takes one turn at the children of a cancelled parent.
async fn cancel_children(broker: &Broker, core: &Core, mut parent: CancelledParent) {
    for _ in 0..REQUESTS_PER_TURN {
        let Some(children) = core.manage.children_to_cancel(&mut parent, CHILDREN_AT_ONCE) else {
            core.manage.finish_cancel(&parent);
            return;
        };
        let message = PeerMessage::Cancel(children.clone());
        let (here, elsewhere) = tokio::join!(
            core.manage.cancel_children(&children),
            tell_all(broker, &children.queue, &message)
        );
        if here.is_err() || !elsewhere {
            parent.note_failure();
        }
    }
    core.manage.pause_cancel(parent);
}
