//! Pulls: reading a queue from an offset, with long polling. The ledger has the rules.

pub(crate) mod offsets;
pub(in crate::core) mod resume;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use tokio_util::sync::CancellationToken;
use tracing::warn;
use waybill_protocol::internal::job_queue::{PULL_WARNING, is_queue_group};
use waybill_protocol::names::RETRY_PREFIX;
use waybill_protocol::remoting::SubscriptionGroupConfig;

use super::Receiver;
use super::admission::ReadBan;
use super::poll::{Attempt, Poll, PollOutcome, Scan};
use super::waiter::Wakeup;
use crate::config::BrokerConfig;
use crate::core::ledger::{MessageReader, PullArgs, PullOutcome, Puller, browse};
use crate::core::settle::outcome::ForcedEnd;
use crate::core::state::candidates::LogCandidates;
use crate::core::state::expired::ExpiredJobs;
use crate::core::state::filter::Filter;
use crate::core::state::group_topic::GroupTopic;
use crate::core::state::positions::Match;
use crate::error::BrokerError;
use crate::limits;
use crate::rows::clients::reset_key;
use crate::rows::topic::TopicInfo;
use offsets::check_read_queue;
use waybill_store::{Admit, Batch, Keyspace};

/// Interval at which a pull checks for a new topic or for the end of a lease.
///
/// Both waits are rare, and a signal would make every ack more expensive.
const RECHECK_MS: i64 = 100;

/// Interval between warnings about a job queue from which a consumer pulls.
const PULL_LOGGED_EVERY_MS: i64 = 600_000;

/// Long waits end at multiples of this time, so that idle consumers wake the broker together.
const ALIGNMENT_MS: u64 = 250;
/// Shorter waits are exact.
const ALIGNED_FROM: Duration = Duration::from_secs(10);

/// The request mode in which consumers that the broker assigns queues to receive under leases.
pub(crate) const POP: &str = "POP";

/// Returns the attribute of a group that stores its request mode in a topic.
pub(crate) fn mode_attribute(topic: &str) -> String {
    format!("request.mode.{topic}")
}

/// Returns whether the broker tells the group's consumers to pop this topic instead of pulling it.
pub(crate) fn is_popping(
    config: &BrokerConfig,
    group: &SubscriptionGroupConfig,
    topic: &str,
) -> bool {
    let wanted = group.attributes.get(&mode_attribute(topic));
    wanted.unwrap_or(&config.default_message_request_mode) == POP
        && !topic.starts_with(RETRY_PREFIX)
}

/// The relation between a pull and its group's position.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum PullMode {
    /// A push consumer, which follows the position.
    Follow,
    /// A lite pull consumer that subscribes to the topic, and may also seek.
    Subscribe,
    /// Any other pull consumer, or a consumer of unknown kind.
    Seek,
    /// A broadcasting consumer, which keeps its own offsets.
    Broadcast,
    /// A tool, which needs no group.
    Browse,
}

/// A request for the messages of one queue.
#[derive(Debug)]
pub(crate) struct Pull {
    pub(crate) group: String,
    pub(crate) topic: String,
    pub(crate) queue: u32,
    pub(crate) offset: u64,
    pub(crate) max: usize,
    pub(crate) bytes_max: usize,
    pub(crate) filter: Filter,
    pub(crate) mode: PullMode,
    /// An offset to commit first.
    pub(crate) commit: Option<u64>,
    pub(crate) wait: Duration,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum PullStatus {
    Found,
    #[default]
    Nothing,
    /// Messages were passed, but none was for this consumer.
    Skipped,
    /// The consumer must start again at `next`.
    Moved,
}

#[derive(Debug, Default)]
pub(crate) struct PullAnswer {
    pub(crate) status: PullStatus,
    pub(crate) next: u64,
    pub(crate) min: u64,
    pub(crate) end: u64,
    pub(crate) body: Bytes,
    /// The position of the message at `next`, if the cache lacks it.
    away: Option<u64>,
    /// The expired jobs that it has passed, and their end, which must precede the response.
    expired: Option<(Vec<(u32, u64)>, ForcedEnd)>,
}

impl PullAnswer {
    /// Returns the answer on which a consumer continues at `next`, in a queue with these bounds.
    pub(crate) fn skipping_to(next: u64, (min, end): (u64, u64)) -> Self {
        Self { status: PullStatus::Skipped, next, min, end, ..Self::default() }
    }
}

/// A pull in progress. It has its own attempt, since it claims a queue and writes no lease.
struct PullPoll<'a> {
    receiver: &'a Receiver,
    pull: &'a Pull,
    /// The offset to commit, until an attempt has done so.
    commit: Option<u64>,
    fetches: usize,
    /// The answer of the latest attempt that found nothing.
    empty: PullAnswer,
}

impl Poll for PullPoll<'_> {
    type Found = PullAnswer;

    fn account(&self) -> Option<&str> {
        Some(&self.pull.topic)
    }

    async fn attempt(&mut self, _scan: Scan) -> Result<Attempt<PullAnswer>, BrokerError> {
        let Self { receiver, pull, .. } = *self;
        let state = &receiver.state;
        let topic = receiver.topic_for_pull(pull)?;
        let answer = match &topic {
            Some(topic) => receiver.pull_available(pull, topic, self.commit.take())?,
            None if pull.offset == 0 => PullAnswer::default(),
            None => PullAnswer { status: PullStatus::Moved, ..PullAnswer::default() },
        };
        if let (Some((jobs, end)), Some(topic)) = (&answer.expired, &topic) {
            let of = state.open_group_topic(&*state.group(&pull.group)?, topic)?;
            Box::pin(receiver.settle.end_jobs(&of, jobs, *end)).await?;
        }
        if answer.status != PullStatus::Nothing {
            return Ok(Attempt::Found(answer));
        }
        self.empty = answer;
        if let Some(position) = self.empty.away {
            state.refetch_body(position, &mut self.fetches).await?;
            return Ok(Attempt::Again);
        }
        Ok(match topic {
            Some(topic) if self.empty.next >= self.empty.end => {
                Attempt::pause(Wakeup::Arrival(state.topic_queues(topic.id), pull.queue), i64::MAX)
            }
            _ => Attempt::pause(Wakeup::Timer, state.now() + RECHECK_MS),
        })
    }
}

impl Receiver {
    /// Reads messages, waiting up to `pull.wait` for the first or until `gone` is cancelled.
    ///
    /// A topic that its first message will create looks empty.
    pub(crate) async fn pull(
        &self,
        pull: &Pull,
        gone: &CancellationToken,
    ) -> Result<PullAnswer, BrokerError> {
        let now_ms = self.state.now();
        let wait_ms = i64::try_from(aligned(pull.wait, now_ms).as_millis()).unwrap_or(i64::MAX);
        if pull.mode != PullMode::Browse {
            self.state.group_to_read(&pull.group, &pull.topic).await?;
        }
        let empty = PullAnswer::default();
        let mut poll = PullPoll { receiver: self, pull, commit: pull.commit, fetches: 0, empty };
        match self.poll(&mut poll, now_ms.saturating_add(wait_ms), gone).await? {
            PollOutcome::Found(answer) => Ok(answer),
            PollOutcome::Empty(_) => Ok(poll.empty),
            // Clients pause after an error, but would repeat an empty pull at once.
            PollOutcome::Stopping => Err(BrokerError::Stopping),
        }
    }

    /// Checks the permissions, and returns the topic or `None` if it is yet to be created.
    fn topic_for_pull(&self, pull: &Pull) -> Result<Option<Arc<TopicInfo>>, BrokerError> {
        let forbidden = |what: String| Err(BrokerError::NoPermission(what));
        let group =
            (pull.mode != PullMode::Browse).then(|| self.state.group(&pull.group)).transpose()?;
        let topic = self.state.topic(&pull.topic);
        if let Err(ban) = self.check_readable(group.as_deref(), topic.as_deref().ok()) {
            return forbidden(match ban {
                ReadBan::Broker => "the broker is not readable (brokerPermission)".into(),
                ReadBan::Group => format!("group {} is disabled (consumeEnable)", pull.group),
                ReadBan::Topic => format!("topic {} is not readable (perm)", pull.topic),
            });
        }
        if let Some(group) = group {
            crate::core::state::lite::check_plain(&group, &pull.topic)?;
            if pull.mode == PullMode::Broadcast && !group.config.consume_broadcast_enable {
                let group = &pull.group;
                return forbidden(format!("group {group} needs consumeBroadcastEnable"));
            }
            pull.filter.check_for(&group)?;
        }
        let topic = match topic {
            Err(_) if self.state.future_topic(&pull.topic).is_some() => return Ok(None),
            found => found?,
        };
        check_read_queue(&topic, pull.queue)?;
        Ok(Some(topic))
    }

    fn pull_available(
        &self,
        pull: &Pull,
        topic: &TopicInfo,
        commit: Option<u64>,
    ) -> Result<PullAnswer, BrokerError> {
        let Pull { queue, offset, max, .. } = *pull;
        let mut source = LogCandidates::of_topic(
            &self.state,
            topic.id,
            &pull.group,
            &pull.filter,
            pull.bytes_max,
        )
        .expecting(max);
        let puller = match pull.mode {
            PullMode::Follow => Puller::Follower,
            PullMode::Subscribe => Puller::Subscriber,
            PullMode::Seek | PullMode::Broadcast | PullMode::Browse => Puller::Independent,
        };
        let scan_max = limits::PULL_SCAN_MAX;
        let args = PullArgs { now_ms: self.state.now(), queue, offset, max, scan_max, puller };
        let (min, end) = source.bounds(queue);
        let outcome = if matches!(pull.mode, PullMode::Broadcast | PullMode::Browse) {
            browse(&args, &mut source)
        } else {
            self.state.store.admit(Admit::State)?;
            let group = self.state.group(&pull.group)?;
            let group_topic = self.state.open_group_topic(&group, topic)?;
            if group_topic.expires.load(Ordering::Relaxed) {
                source.expired = ExpiredJobs::new(&self.state, &group, topic);
            }
            let deleted = || BrokerError::TopicNotFound(pull.topic.clone());
            let mut ledger = group_topic.open_ledger().ok_or_else(deleted)?;
            let mut changes = Vec::new();
            if let Some(commit) = commit.filter(|commit| offset.max(*commit) <= end) {
                ledger.commit(args.now_ms, queue, commit, &mut changes);
            }
            let awaited = ledger.awaits_pull(queue);
            let outcome = ledger.pull(&args, &mut source, &mut changes);
            // A consumer that seeks keeps its own offsets, so its filter decides for nobody else.
            if pull.mode != PullMode::Seek && !source.filtered.is_empty() {
                self.state.mark_each_skipped(&group_topic, &source.filtered);
            }
            if pull.mode != PullMode::Seek
                && group_topic.notes.has_skips()
                && let PullOutcome::Read { offsets, .. } = &outcome
            {
                let jobs: Vec<_> = offsets.iter().map(|offset| (queue, *offset)).collect();
                let mut batch = Batch::new();
                group_topic.notes.withdraw_skips(&jobs, &mut batch);
                self.state.store.submit_lazily(batch);
            }
            if awaited && !ledger.awaits_pull(queue) {
                let key = reset_key(group_topic.group, topic.id, queue);
                self.state.store.clean_up(Keyspace::Meta, [key]);
            }
            // The response does not confirm the commit, which the client repeats anyway.
            self.submit_position(&group_topic, queue, &changes);
            if pull.topic == pull.group
                && is_queue_group(&group.config.attributes)
                && ledger.is_pulled(args.now_ms)
            {
                warn_of_pull(&group_topic, args.now_ms);
            }
            outcome
        };
        let (status, offsets, next) = match outcome {
            PullOutcome::Moved(next) => (PullStatus::Moved, Vec::new(), next),
            PullOutcome::Read { offsets, next } => match (offsets.is_empty(), next > offset) {
                (false, _) => (PullStatus::Found, offsets, next),
                (true, true) => (PullStatus::Skipped, offsets, next),
                (true, false) => (PullStatus::Nothing, offsets, next),
            },
        };
        let payloads: Vec<_> = offsets.iter().filter_map(|at| source.take(queue, *at)).collect();
        if !payloads.is_empty() && pull.mode != PullMode::Browse {
            self.state.metrics.messages_out(&pull.topic, &pull.group, &payloads);
        }
        let mut body = BytesMut::with_capacity(payloads.iter().map(|(_, one)| one.len()).sum());
        for (entry, payload) in payloads {
            Match { queue, entry, payload }.append_delivered(&mut body)?;
        }
        let expired = source.expired.take().filter(|it| !it.jobs.is_empty()).map(|expired| {
            let jobs = expired.jobs.iter().map(|job| (queue, job.entry.offset)).collect();
            (jobs, ForcedEnd::Expire { dead_letter: expired.expiry.dead_letters })
        });
        Ok(PullAnswer {
            expired,
            status,
            next,
            min,
            end: end.max(next),
            body: body.freeze(),
            away: source.away(),
        })
    }
}

/// Logs, now and then, that a consumer pulls from a job queue. The caller holds the ledger's lock.
fn warn_of_pull(of: &GroupTopic, now_ms: i64) {
    if now_ms.saturating_sub(of.pull_logged_ms.load(Ordering::Relaxed)) >= PULL_LOGGED_EVERY_MS {
        of.pull_logged_ms.store(now_ms, Ordering::Relaxed);
        warn!(queue = of.group_name, "{PULL_WARNING}");
    }
}

/// Extends a long wait that begins at `now_ms` to the next multiple of [`ALIGNMENT_MS`].
fn aligned(wait: Duration, now_ms: i64) -> Duration {
    if wait < ALIGNED_FROM {
        return wait;
    }
    let end_ms = now_ms.unsigned_abs().saturating_add(wait.as_millis() as u64);
    wait + Duration::from_millis((ALIGNMENT_MS - end_ms % ALIGNMENT_MS) % ALIGNMENT_MS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_waits_end_together_and_never_early() {
        let (long, short) = (Duration::from_secs(15), Duration::from_secs(1));
        for now_ms in 1_001..=1_250 {
            assert_eq!(aligned(long, now_ms).as_millis() as i64 + now_ms, 16_250);
            assert_eq!(aligned(short, now_ms), short);
        }
    }
}
