//! The periodic work for schedules. A pass looks at each queue, and at no schedule that is not due.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use futures::future::{BoxFuture, join_all};
use futures::stream::FuturesUnordered;
use tokio::time::{Instant, sleep_until};
use tracing::warn;

use super::{Queue, declare, fire, home, jobs, moves};
use crate::Broker;

/// The longest time between two passes.
const PASS_INTERVAL_MS: i64 = 1_000;
/// The time between two comparisons of the brokers' roles.
const REVIEW_INTERVAL: Duration = Duration::from_secs(60);
/// The pause after a move that has failed, and after a review that has lacked a broker.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// The most queues that are worked on at once.
const QUEUES_MAX: usize = 256;

impl Broker {
    /// Sends the jobs of all schedules that are due, and moves the schedules that have to move.
    ///
    /// [`Broker::run_housekeeping`] does this whenever it is needed.
    pub fn fire_schedules(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            clear_deleted(self).await;
            home::review(&queues(self)).await;
            join_all(queues(self).into_iter().map(work)).await;
        })
    }

    /// Fires schedules until the broker stops.
    pub(crate) fn run_schedules(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let both = async { tokio::join!(run_passes(self), run_reviews(self)) };
            self.stopping().run_until_cancelled(both).await;
        })
    }
}

/// Works on each queue by itself, so that one which waits for another broker delays no other.
async fn run_passes(broker: &Broker) {
    let mut running = FuturesUnordered::new();
    let mut busy = BTreeSet::new();
    loop {
        let now_ms = broker.core().state.date();
        let mut pause_ms = PASS_INTERVAL_MS;
        for queue in queues(broker) {
            let topic = queue.topic.id;
            let wake_ms = queue.table.index().wake_ms().filter(|ms| *ms > now_ms);
            pause_ms = pause_ms.min(wake_ms.map_or(pause_ms, |ms| ms - now_ms));
            if has_work(&queue) && busy.len() < QUEUES_MAX && busy.insert(topic) {
                running.push(async move {
                    if !work(queue).await {
                        tokio::time::sleep(RETRY_INTERVAL).await;
                    }
                    topic
                });
            }
        }
        let was_full = busy.len() == QUEUES_MAX;
        let next_pass = Instant::now() + Duration::from_millis(pause_ms.unsigned_abs());
        while !(was_full && busy.len() <= QUEUES_MAX / 2) {
            tokio::select! {
                biased;
                Some(topic) = running.next() => busy.remove(&topic),
                () = sleep_until(next_pass) => break,
            };
        }
    }
}

async fn run_reviews(broker: &Broker) {
    loop {
        clear_deleted(broker).await;
        let is_complete = home::review(&queues(broker)).await;
        tokio::time::sleep(if is_complete { REVIEW_INTERVAL } else { RETRY_INTERVAL }).await;
    }
}

/// Returns the queues for whose schedules this broker has a role.
fn queues(broker: &Broker) -> Vec<Queue<'_>> {
    let core = broker.core();
    let mut queues = Vec::new();
    // Its log may be an old one of another broker, whose schedules have changed since.
    if broker.reason_to_refuse().is_some() {
        return queues;
    }
    for table in core.schedules.tables() {
        if table.index().role.is_some()
            && let Some(topic) = core.state.catalog().topic_by_id(table.topic)
        {
            queues.push(Queue { broker, core: Arc::clone(&core), topic, table });
        }
    }
    queues
}

/// Deletes the schedules of deleted queues. Nothing has read or fired them since the deletion.
async fn clear_deleted(broker: &Broker) {
    let core = broker.core();
    for table in core.schedules.tables() {
        if core.state.catalog().topic_by_id(table.topic).is_none() {
            let _writer = table.writer.lock().await;
            if table.clear().await.is_ok() {
                core.schedules.forget(table.topic);
            }
        }
    }
}

fn has_work(queue: &Queue<'_>) -> bool {
    if is_due(queue) || moves::is_needed(queue) {
        return true;
    }
    let is_home = queue.table.index().is_home();
    let has_outdated = !queue.table.index().outdated(queue.broker.now()).is_empty();
    is_home && (has_outdated || !jobs::unstored_rooms(queue).is_empty())
}

fn is_due(queue: &Queue<'_>) -> bool {
    let mut index = queue.table.index();
    index.follow_clock(queue.date());
    index.is_home() && index.wake_ms().is_some_and(|ms| ms <= queue.date())
}

/// Does all that a queue needs now. Returns false if that is better not tried again at once.
async fn work(queue: Queue<'_>) -> bool {
    let mut result = Ok(());
    {
        let _writer = queue.table.writer.lock().await;
        if moves::is_needed(&queue) {
            result = moves::leave(&queue).await;
        } else if queue.table.index().is_home() {
            result = declare::end_outdated(&queue).await;
            result = result.and(queue.table.store_rooms(jobs::unstored_rooms(&queue)));
        }
    }
    // Requests get their turn between the rounds. Schedules that fail fall due again, so the
    // number of rounds has a bound.
    let began_ms = queue.date();
    loop {
        let _writer = queue.table.writer.lock().await;
        if !is_due(&queue) || queue.table.index().wake_ms() > Some(began_ms) {
            break;
        }
        fire::round(&queue).await;
        tokio::task::yield_now().await;
    }
    if let Err(error) = &result
        && !queue.broker.is_stopping()
    {
        warn!(queue = queue.name(), %error, "cannot move, end or update schedules, retrying");
    }
    result.is_ok()
}
