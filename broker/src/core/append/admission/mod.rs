//! Refuses the sends of a topic that has reached its bound, or that fills the log.
//!
//! - `bounds`: a topic's bounds
//! - `log_space`: the space of the topics that keep unfinished messages; pure
//! - `tally`: a topic's unfinished jobs between two measurements; pure
//! - `measure`: counts them
//! - `holder`: who holds a topic's space, and what frees it
//!
//! Acks cost nothing here. Sends add to the last measurement, which gives an upper bound, and the
//! topic is measured again before that refuses one.
//!
//! In a database's table that exceeds its limit, a topic may send while it is smaller than the
//! space that is left. All its messages count there, because that limit makes retention drop none.
//!
//! Delayed messages of the other topics are refused once they fill the disk up to its limit. They
//! need the rest of it to enter their queues and to be consumed.

mod bounds;
mod holder;
mod log_space;
mod measure;
mod tally;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};

use parking_lot::Mutex;
use waybill_protocol::internal::job_queue::is_queue_topic;
use waybill_protocol::internal::shell::quote;
use waybill_protocol::internal::unfinished::{DEPTH, MAX_BYTES, MAX_JOBS};
use waybill_protocol::message::properties;
use waybill_protocol::names::{DLQ_PREFIX, RETRY_PREFIX};

use self::holder::SpaceHolder;
pub(in crate::core) use self::log_space::LogSpace;
use self::measure::{Meter, Urgency};
use self::tally::{Limits, Refusal, Usage};
use super::Appender;
use super::request::{OutgoingMessage, Send};
use crate::error::BrokerError;
use crate::rows::topic::TopicInfo;
use waybill_store::{Health, StoreError};

/// The most that a stored message has beside its body and properties.
const OVERHEAD_BYTES: usize = 256;
/// The most topics that are reported as refusing.
const REPORTED_MAX: usize = 20;

/// The state of admission. No lock is taken under one of these.
#[derive(Debug, Default)]
pub(in crate::core) struct Admission {
    /// The position at which the log reaches its size limit.
    limit: AtomicU64,
    space: Mutex<LogSpace>,
    refuses_delayed: AtomicBool,
    /// By the id of each topic that a limit applies to.
    meters: Mutex<BTreeMap<u32, Arc<Meter>>>,
    reviewed: Mutex<Vec<TopicUsage>>,
}

/// A topic that a limit applies to.
#[derive(Debug, Clone)]
pub(crate) struct TopicUsage {
    pub(crate) topic: String,
    pub(crate) unfinished: Usage,
    pub(crate) refusal: Option<Refusal>,
    /// Set if the topic refuses sends for lack of the space that it shares.
    pub(crate) holder: Option<SpaceHolder>,
}

/// Counts an admitted send for as long as a measurement may miss it. Drop it after the commit.
pub(in crate::core) struct Reservation(Arc<Meter>, Usage);

impl Drop for Reservation {
    fn drop(&mut self) {
        self.0.tally.lock().settle(self.1);
    }
}

impl Appender {
    /// Returns false for most sends that need no [`Appender::reserve`].
    #[inline]
    pub(super) fn may_refuse(&self, topic: &TopicInfo) -> bool {
        self.bounds(topic) != Usage::UNBOUNDED
            || self.shares_full_log(topic)
            || self.state.store.table_bytes_left().is_some()
    }

    /// Admits a send as a whole if its topic is below its limits, or a running job has room for it.
    pub(super) async fn reserve(
        &self,
        topic: &TopicInfo,
        send: &Send,
    ) -> Result<Option<Box<Reservation>>, BrokerError> {
        let bytes = stored_bytes(send);
        let sent = Usage { jobs: send.messages.len() as u64, bytes };
        let mut reservation = None;
        if let Some(limits) = self.limits(topic) {
            let meter = self.meter(topic);
            if !meter.tally.lock().is_surely_within(&limits) {
                self.measure(topic, &meter, Urgency::Send).await?;
            }
            let depth = send.messages.iter().map(depth_of).min().unwrap_or(0);
            let admitted = meter.tally.lock().admit(sent, depth, &limits);
            admitted.map_err(|refusal| {
                let remedy = || self.holder_of(topic, refusal).remedy;
                let account = meter.tally.lock().account();
                explain(refusal, topic, &limits, account, remedy)
            })?;
            reservation = Some(Box::new(Reservation(meter, sent)));
        }
        if self.shares_full_log(topic) {
            self.admission.space.lock().spend(bytes);
        }
        Ok(reservation)
    }

    /// Refuses a producer's own send to a group's retries or dead letters once the log is full.
    ///
    /// These topics have no share, because they end deliveries. So does a client that sends a
    /// failed message itself after its send-back has failed, and it states origin or attempts.
    #[cold]
    pub(crate) fn admit_direct_send(&self, send: &Send) -> Result<(), BrokerError> {
        let name = &send.topic;
        let has_origin = |message: &OutgoingMessage| {
            properties::get(&message.properties, properties::RETRY_TOPIC).is_some()
        };
        if !self.is_at_limit()
            || !(name.starts_with(DLQ_PREFIX) || name.starts_with(RETRY_PREFIX))
            || send.reconsume_times > 0
            || send.messages.iter().all(has_origin)
        {
            return Ok(());
        }
        let Some(topic) = self.state.catalog.topic(name) else { return Ok(()) };
        let keeps = topic.config.keeps_unfinished() || self.state.kept_letters(&topic, 0).is_some();
        if !keeps || !self.state.ends_deliveries(&topic) {
            return Ok(());
        }
        let mut space = self.admission.space.lock();
        if !space.has_allowance() {
            return Err(BrokerError::TopicFull(format!(
                "topic {name} keeps unfinished messages, and the log has reached \
                 diskMaxUsedSpaceRatio or logBytesMax; let consumers catch up, redrive or dismiss \
                 dead letters, or give the log more space"
            )));
        }
        space.spend(stored_bytes(send));
        Ok(())
    }

    /// Counts another broker's messages as sends, so that a transfer stops where those would.
    pub(in crate::core) fn count_transferred(&self, bytes: u64) {
        if self.is_at_limit() {
            self.admission.space.lock().spend(bytes);
        }
    }

    /// Refuses a delayed message if such messages fill the disk up to its limit.
    pub(super) fn check_space_for_delay(&self, topic: &str) -> Result<(), BrokerError> {
        let has_share = || self.state.catalog.topic(topic).is_some_and(|it| self.keeps_sends(&it));
        if !self.admission.refuses_delayed.load(Relaxed) || has_share() {
            return Ok(());
        }
        Err(BrokerError::SendsSuspended(
            "delayed messages fill the disk up to diskMaxUsedSpaceRatio; let some be consumed, or \
             grow the volume"
                .to_owned(),
        ))
    }

    #[inline]
    fn is_at_limit(&self) -> bool {
        self.state.store.log_end() >= self.admission.limit.load(Relaxed)
    }

    #[inline]
    fn shares_full_log(&self, topic: &TopicInfo) -> bool {
        self.is_at_limit() && (self.keeps_sends(topic) || self.pins_ends(topic))
    }

    #[inline(never)]
    fn keeps_sends(&self, topic: &TopicInfo) -> bool {
        topic.config.keeps_unfinished() && !self.state.ends_deliveries(topic)
    }

    /// A topic that drops would otherwise fill the disk with its groups' dead letters or results.
    #[cold]
    fn pins_ends(&self, topic: &TopicInfo) -> bool {
        !self.state.ends_deliveries(topic) && !self.kept_ends(topic).is_empty()
    }

    /// Returns whether sends may be refused until pinned messages are released.
    pub(in crate::core) fn lacks_space(&self) -> bool {
        (self.is_at_limit() && !self.admission.space.lock().has_allowance())
            || self.state.store.health() == Health::DiskFull
    }

    fn limits(&self, topic: &TopicInfo) -> Option<Limits> {
        // Without any space, the store refuses all sends. A retry or a dead letter ends a delivery.
        let applies = |left: &u64| *left > 0 && !topic.config.topic_name.starts_with('%');
        let table_left = self.state.store.table_bytes_left().filter(applies);
        let keeps_unfinished = topic.config.keeps_unfinished();
        let mut limits = Limits {
            bounds: self.bounds(topic),
            ceilings: self.ceilings(topic),
            share: None,
            keeps_unfinished,
            table_left,
        };
        if self.shares_full_log(topic) {
            let topics = self.state.catalog.topic_count() as u64;
            limits.share = self.admission.space.lock().share(topics);
        }
        (limits.bounds != Usage::UNBOUNDED || limits.share.is_some() || table_left.is_some())
            .then_some(limits)
    }

    fn meter(&self, topic: &TopicInfo) -> Arc<Meter> {
        Arc::clone(self.admission.meters.lock().entry(topic.id).or_default())
    }

    /// Measures the topics that a limit applies to, and forgets the others.
    ///
    /// This also finds the jobs that no send has added, such as redriven ones.
    pub(crate) async fn review_topics(&self) -> Result<(), StoreError> {
        let mut reviewed = BTreeMap::new();
        for topic in self.state.catalog.topics() {
            let Some(limits) = self.limits(&topic) else { continue };
            let meter = self.meter(&topic);
            self.measure(&topic, &meter, Urgency::Review).await?;
            let (unfinished, refusal) = {
                let tally = meter.tally.lock();
                (tally.unfinished(), tally.refusal(&limits))
            };
            let holder = refusal
                .filter(|limit| !limit.is_bound())
                .map(|limit| self.holder_of(&topic, limit));
            let name = topic.config.topic_name.clone();
            reviewed.insert(topic.id, TopicUsage { topic: name, unfinished, refusal, holder });
        }
        self.admission.meters.lock().retain(|id, _| reviewed.contains_key(id));
        *self.admission.reviewed.lock() = reviewed.into_values().collect();
        Ok(())
    }

    /// Returns the result of the last review.
    pub(crate) fn topic_usage(&self) -> Vec<TopicUsage> {
        self.admission.reviewed.lock().clone()
    }

    /// Returns why a topic has refused sends at the last review, if it has.
    pub(crate) fn refusal_of(&self, topic: &str) -> Option<Refusal> {
        self.admission.reviewed.lock().iter().find(|usage| usage.topic == topic)?.refusal
    }

    /// Returns the first topics that refuse sends for lack of space, each with group and remedy.
    pub(in crate::core) fn space_holders(&self) -> Vec<(String, String, String)> {
        let row = |usage: &TopicUsage| {
            let SpaceHolder { group, remedy } = usage.holder.clone()?;
            Some((usage.topic.clone(), group, remedy))
        };
        self.admission.reviewed.lock().iter().filter_map(row).take(REPORTED_MAX).collect()
    }

    /// Returns whether sends since the last call make the next retention pass urgent.
    pub(crate) fn wants_pass(&self) -> bool {
        std::mem::take(&mut self.admission.space.lock().wants_pass)
    }

    /// Records the space that retention has found; see the fields of [`Admission`].
    pub(in crate::core) fn set_space(&self, limit: u64, space: LogSpace, refuses_delayed: bool) {
        self.admission.refuses_delayed.store(refuses_delayed, Relaxed);
        self.admission.space.lock().renew(space);
        self.admission.limit.store(limit, Relaxed);
    }
}

fn stored_bytes(send: &Send) -> u64 {
    let sizes = send.messages.iter().map(|message| message.body.len() + message.properties.len());
    sizes.map(|bytes| (bytes + OVERHEAD_BYTES) as u64).sum()
}

fn depth_of(message: &OutgoingMessage) -> usize {
    properties::get(&message.properties, DEPTH).and_then(|text| text.parse().ok()).unwrap_or(0)
}

fn explain(
    refusal: Refusal,
    topic: &TopicInfo,
    limits: &Limits,
    account: Usage,
    remedy: impl FnOnce() -> String,
) -> BrokerError {
    let ceilings = limits.ceilings;
    let name = &topic.config.topic_name;
    let kind = if is_queue_topic(&topic.config.attributes) { "queue" } else { "topic" };
    let at_bound = |bound: u64, unit: &str, option: &str| {
        format!(
            "{kind} {name} has reached its bound of {bound} unfinished {unit} on this broker; let \
             its workers catch up, cancel jobs, or raise the bound with waybill {kind} update \
             {} --{option}",
            quote(name)
        )
    };
    let at_ceiling = |ceiling: u64, unit: &str, key: &str| {
        format!(
            "{kind} {name} has reached the ceiling of {ceiling} {unit} on this broker, with its \
             unfinished and failed jobs, kept results and output; let its workers catch up, cancel \
             or dismiss jobs, or ask the administrator to raise {key}"
        )
    };
    BrokerError::TopicFull(match refusal {
        Refusal::Jobs if account.jobs >= ceilings.jobs => {
            at_ceiling(ceilings.jobs, "jobs", "topicUnfinishedCeiling")
        }
        Refusal::Bytes if account.bytes >= ceilings.bytes => {
            at_ceiling(ceilings.bytes, "bytes", "topicUnfinishedBytesCeiling")
        }
        Refusal::Jobs => at_bound(limits.bounds.jobs, "jobs", MAX_JOBS.option),
        Refusal::Bytes => at_bound(limits.bounds.bytes, "bytes", MAX_BYTES.option),
        Refusal::Table => format!(
            "{kind} {name} is among the largest in a table that has reached postgresBytesMax; {}",
            remedy()
        ),
        Refusal::Log => format!(
            "{kind} {name} keeps unfinished messages, and the log has reached \
             diskMaxUsedSpaceRatio or logBytesMax; {}",
            remedy()
        ),
    })
}
