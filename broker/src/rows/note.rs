//! Notes on what happened to one message in one group, in keyspace `Meta`.
//!
//! ```text
//! Key:   "note/" · group u32 · topic u32 · queue u32 · offset u64, big-endian
//! Value: JobNote as JSON [· 0 · checkpoint as UTF-8]
//! ```
//!
//! A row with a checkpoint or `put_off_pops` raises the format version.

use serde::{Deserialize, Serialize};
use waybill_protocol::internal::job_queue::OwnSettings;
use waybill_protocol::job::{Attempt, Progress};
use waybill_store::QueueKey;

pub(crate) const NOTES: &[u8] = b"note/";
/// The first key after all notes.
pub(crate) const NOTES_END: &[u8] = b"note0";

/// One message in one group.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct JobKey {
    pub(crate) group: u32,
    pub(crate) queue: QueueKey,
    pub(crate) offset: u64,
}

/// The facts about a job, which its lease has no space for or must not take with it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct JobNote {
    /// The lease time of its cancellation or expiry.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) cancelled_ms: Option<i64>,
    /// The latest delivery at its cancellation.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) cancelled_delivery: Option<CancelledDelivery>,
    /// Whether it has expired.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_expired: bool,
    /// The latest checkpoint. An empty one hides that which a copy of the message has brought.
    #[serde(skip)]
    pub(crate) checkpoint: Option<String>,
    /// The pop times of the latest deliveries that a report has ended, whose acks no longer count.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) put_off_pops: Vec<i64>,
    /// The latest error that a consumer reported.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) error: Option<String>,
    /// The pop times of the deliveries that ended without their workers' word, whose acks count.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) late_pops: Vec<i64>,
    /// The topic id and offset of the dead letter that such an ack withdraws.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) dead_letter: Option<(u32, u64)>,
    /// The pop time of a delivery that has gone on after an outage made a failed result of it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) withdrawn_pop: Option<i64>,
    /// The last attempts, oldest first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) history: Vec<NotedAttempt>,
    /// The number of an attempt that was interrupted, and so may go on after the job's deadline.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) interrupted: Option<u32>,
    /// Whether the job has changed brokers, so that its note may precede its first lease.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_transferred: bool,
    /// The attempts that a job queue's job has used on other brokers, from which its lease counts on.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) earlier_attempts: Option<u32>,
    /// The pop time of the row with which it has arrived during a delay. That row was no delivery.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) resting_pop: Option<i64>,
    /// The pop time of a delivery, and the milliseconds by which a report renews its lease.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) lease_length: Option<(i64, i64)>,
    /// The progress that the last snooze has reported.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) snooze: Option<Box<NotedProgress>>,
    /// The date since which every report has said that its worker lacks the job's function.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) unknown_since: Option<i64>,
    /// The pop time of a delivery whose function is stuck in its worker.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) stuck_pop: Option<i64>,
    /// The settings that its message states, from its first delivery on.
    #[serde(skip_serializing_if = "OwnSettings::is_empty")]
    pub(crate) own: OwnSettings,
}

/// The delivery that a cancellation has ended, which may still write output.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct CancelledDelivery {
    pub(crate) pop: i64,
    pub(crate) attempt: u32,
    pub(crate) was_running: bool,
}

/// A progress with the pop time of its delivery.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct NotedProgress {
    pub(crate) pop: i64,
    pub(crate) progress: Progress,
}

// The fraction comes from JSON, which has no NaN.
impl Eq for NotedProgress {}

/// An attempt with the pop time that names it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct NotedAttempt {
    pub(crate) pop: i64,
    pub(crate) facts: Attempt,
    /// Whether the job timeout or the stall timeout has ended it.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_timed_out: bool,
    /// Whether the broker has ended it, so that its worker's renewals must not undo that.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_stalled: bool,
    /// Whether the broker did so at the job's own timeout, and not at the stall timeout.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_own_timeout: bool,
}

impl JobNote {
    /// Returns the progress with which a delivery has snoozed its job.
    pub(crate) fn snoozed_at(&self, pop_time_ms: i64) -> Option<&Progress> {
        self.snooze.as_ref().filter(|it| it.pop == pop_time_ms).map(|it| &it.progress)
    }

    /// Returns the note for a copy that goes on waiting on another broker, in a row with this pop
    /// time. Only what concerns the workers of this broker is left out.
    pub(crate) fn for_resting_copy(mut self, pop_time_ms: i64) -> Self {
        self.history.iter_mut().for_each(|noted| noted.pop = 0);
        self.snooze.iter_mut().for_each(|snooze| snooze.pop = pop_time_ms);
        self.put_off_pops.clear();
        self.late_pops.clear();
        self.stuck_pop.iter_mut().for_each(|pop| *pop = 0);
        self.resting_pop = Some(pop_time_ms);
        Self { withdrawn_pop: None, lease_length: None, is_transferred: true, ..self }
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut value = serde_json::to_vec(self).unwrap_or_default();
        if let Some(checkpoint) = &self.checkpoint {
            value.push(0);
            value.extend_from_slice(checkpoint.as_bytes());
        }
        value
    }

    pub(crate) fn decode(value: &[u8]) -> Option<Self> {
        let mut parts = str::from_utf8(value).ok()?.splitn(2, '\0');
        let note = serde_json::from_str(parts.next()?).ok()?;
        Some(Self { checkpoint: parts.next().map(str::to_owned), ..note })
    }
}

impl JobKey {
    pub(crate) fn encode(&self, prefix: &[u8]) -> Vec<u8> {
        let numbers = [self.group, self.queue.topic, self.queue.queue].map(u32::to_be_bytes);
        [prefix, numbers.as_flattened(), &self.offset.to_be_bytes()].concat()
    }

    pub(crate) fn decode(prefix: &[u8], key: &[u8]) -> Option<Self> {
        let (group, rest) = key.strip_prefix(prefix)?.split_first_chunk()?;
        let (topic, rest) = rest.split_first_chunk()?;
        let (queue, offset) = rest.split_first_chunk()?;
        let [group, topic, queue] = [*group, *topic, *queue].map(u32::from_be_bytes);
        let offset = u64::from_be_bytes(offset.try_into().ok()?);
        Some(Self { group, queue: QueueKey { topic, queue }, offset })
    }
}
