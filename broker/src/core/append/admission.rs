//! Refuses sends to topics that keep unfinished messages, once the log has no more space.
//!
//! A log at its limit need not be full: only a retention pass can tell whether its oldest segments
//! are free. Beyond the limit, such topics therefore spend an allowance, which each pass renews
//! unless it finds the log pinned.
//!
//! Delayed messages are refused once they fill the disk up to its limit. They need the rest of it
//! to enter their queues and to be consumed.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64};

use super::Appender;
use super::request::Send;
use crate::core::state::attributes::keeps_unfinished;
use crate::error::BrokerError;
use crate::rows::topic::TopicInfo;

/// About the size of a stored message without its body and properties.
const OVERHEAD_BYTES: usize = 256;
/// The most topics that are reported as refusing.
const REPORTED_MAX: usize = 20;

/// The space for the messages of topics that keep unfinished ones.
#[derive(Debug, Default)]
pub(in crate::core) struct Admission {
    /// The position at which the log reaches its size limit.
    limit: AtomicU64,
    /// The bytes that may still be sent beyond the limit.
    allowance: AtomicI64,
    /// The allowance is in use, so the next pass should not wait.
    wants_pass: AtomicBool,
    refuses_delayed: AtomicBool,
}

impl Appender {
    /// Refuses a send if its topic keeps unfinished messages, and the log has no more space.
    #[inline]
    pub(super) fn check_space_for(
        &self,
        topic: &TopicInfo,
        send: &Send,
    ) -> Result<(), BrokerError> {
        if self.is_at_limit() { self.spend_allowance(topic, send) } else { Ok(()) }
    }

    /// Refuses a delayed message if such messages fill the disk up to its limit.
    pub(super) fn check_space_for_delay(&self) -> Result<(), BrokerError> {
        if !self.admission.refuses_delayed.load(Relaxed) {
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

    #[cold]
    fn spend_allowance(&self, topic: &TopicInfo, send: &Send) -> Result<(), BrokerError> {
        if !keeps_unfinished(&topic.config) {
            return Ok(());
        }
        if self.admission.allowance.load(Relaxed) <= 0 {
            return Err(BrokerError::SendsSuspended(format!(
                "topic {} keeps unfinished messages, and the log has reached \
                 diskMaxUsedSpaceRatio or logBytesMax; let its consumer groups catch up, \
                 delete unused ones, or dismiss failed jobs",
                topic.config.topic_name
            )));
        }
        let sizes = send.messages.iter().map(|it| it.body.len() + it.properties.len());
        let bytes: usize = sizes.map(|bytes| bytes + OVERHEAD_BYTES).sum();
        self.admission.allowance.fetch_sub((bytes as u64).cast_signed(), Relaxed);
        self.admission.wants_pass.store(true, Relaxed);
        Ok(())
    }

    /// Returns whether an allowance was used since the last call.
    pub(crate) fn has_used_allowance(&self) -> bool {
        self.admission.wants_pass.swap(false, Relaxed)
    }

    /// Returns the first topics that refuse sends.
    pub(in crate::core) fn refusing_topics(&self) -> Vec<String> {
        if !self.is_at_limit() || self.admission.allowance.load(Relaxed) > 0 {
            return Vec::new();
        }
        let keeping =
            self.state.catalog.topics().into_iter().filter(|it| keeps_unfinished(&it.config));
        keeping.take(REPORTED_MAX).map(|topic| topic.config.topic_name.clone()).collect()
    }

    /// Records the space that retention has found; see the fields of [`Admission`].
    pub(in crate::core) fn set_space(&self, limit: u64, allowance: u64, refuses_delayed: bool) {
        self.admission.refuses_delayed.store(refuses_delayed, Relaxed);
        self.admission.allowance.store(allowance.cast_signed(), Relaxed);
        self.admission.limit.store(limit, Relaxed);
    }
}
