//! Holds the new jobs of an ordered queue until its earlier ones have moved here.
//!
//! A held job is a delayed message that was due when it was sent, and that the timer skips. So it
//! can be found, cancelled and transferred like any other, and the rows keep the order of the sends.

use std::iter::once;
use std::sync::atomic::{AtomicU64, Ordering};

use tokio::sync::RwLock;
use waybill_store::{Admit, Keyspace, ParkedMessage};

use super::deliver::readable;
use crate::core::append::Appender;
use crate::error::BrokerError;
use crate::limits;
use crate::rows::topic::TopicInfo;

#[derive(Debug, Default)]
pub(in crate::core) struct Holds {
    /// A send that may be held has a read lock until its commit, so that the last release sees it.
    pub(in crate::core::append) last_release: RwLock<()>,
    /// The due time of the latest held job.
    latest_ms: AtomicU64,
}

impl Appender {
    /// Returns the due time for a job that is held now.
    pub(in crate::core::append) fn hold(&self, queue: &str) -> Result<u64, BrokerError> {
        // A later job could reach the old broker, and then arrive ahead of this one.
        if self.state.catalog.homes.awaits_announcement(queue) {
            return Err(BrokerError::PeerUnavailable(format!(
                "the ordered job queue {queue} is moving, and takes jobs once its former broker \
                 has confirmed that; retry"
            )));
        }
        Ok(self.time_of_held_job())
    }

    /// It never falls, whatever the clock does.
    fn time_of_held_job(&self) -> u64 {
        let now_ms = self.now_unsigned();
        self.holds.latest_ms.fetch_max(now_ms, Ordering::SeqCst).max(now_ms)
    }

    /// Durably queues the held jobs of a queue whose move has ended, and holds no further ones.
    ///
    /// # Errors
    /// The store fails, or a job is just being cancelled. The next call goes on.
    pub(crate) async fn release_held_jobs(&self, queue: &str) -> Result<(), BrokerError> {
        let topic = self.state.catalog.topic(queue).filter(|topic| self.state.holds_jobs_of(topic));
        let Some(topic) = topic else {
            self.state.catalog.homes.end_hold(queue);
            return Ok(());
        };
        // Sends go on during the backlog, and wait only for those that have come since.
        self.release_due(&topic).await?;
        let _no_sends = self.holds.last_release.write().await;
        self.state.store.barrier().await?;
        self.release_due(&topic).await?;
        self.state.catalog.homes.end_hold(queue);
        // The timer has passed the jobs that have fallen due meanwhile.
        self.delays.schedule(once(0));
        Ok(())
    }

    /// Queues the due messages of a topic in their order. The timer would let newer ones go first.
    async fn release_due(&self, topic: &TopicInfo) -> Result<(), BrokerError> {
        let until = ParkedMessage::key(self.time_of_held_job().saturating_add(1), 0);
        let mut from = Vec::new();
        while self.delayed(topic) > 0
            && !self.state.catalog.homes.is_moving(&topic.config.topic_name)
        {
            let page =
                self.state.store.range(Keyspace::Timer, &from, &until, limits::TIMER_BATCH)?;
            let Some((last, _)) = page.last() else { break };
            from = [last.as_ref(), &[0]].concat();
            let mut rows = readable(page, &mut Vec::new());
            rows.retain(|row| row.queue.topic == topic.id);
            if rows.is_empty() {
                tokio::task::yield_now().await;
                continue;
            }
            self.state.store.admit(Admit::State)?;
            let claim = self.borrow_delayed(&rows);
            if !rows.iter().all(|row| claim.has(row)) {
                return Err(BrokerError::Busy("a held job is being cancelled or retried".into()));
            }
            self.deliver_claimed(rows).await?;
        }
        Ok(())
    }
}
