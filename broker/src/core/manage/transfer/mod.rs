//! Transfers the unfinished messages of a draining broker to the brokers that stay, and those of a
//! job queue to its home.
//!
//! - `scope`: chooses the topics
//! - `outgoing`: finds the messages, sends them and ends them here
//! - `delayed`: the same for delayed messages
//! - `calls`: the requests for that
//! - `departure`: holds the originals of a shipment until its outcome is known
//! - `doubts`: the shipments whose outcome a failure has hidden
//! - `incoming`: stores them at the other broker
//! - `receipts`: that broker's record of what it has stored
//! - `joins`: sends the joins of a job ahead of it
//! - `output`: both sides for the text that jobs have written, which also goes ahead of them
//! - `ids`: both sides for the chosen ids whose results are gone
//! - `resting`: both sides for a job queue's jobs with a long snooze or retry delay
//! - `lite`: chooses the messages of a lite group
//! - `readers`: the groups that get copies
//!
//! # Rules
//! - A message ends here only after the other broker has committed it. After an interruption in
//!   between, it is neither delivered nor sent again until that broker has said whether it has it.
//!   A broker without receipts cannot say so, and may get one [`Shipment`] twice.
//! - A job can be neither cancelled nor retried during its shipment, as that would miss the copy.
//! - Each group gets its own copies of the messages that it has not finished. Delayed messages, and
//!   those of topics that no group reads, are for all groups.
//! - Results that all their readers have finished move as records, which no group receives.
//! - A queue moves in offset order into one queue, which depends only on the list of targets.
//! - Leased messages and open transactions stay until they end.
//! - A job that has snoozed with a progress waits for others. It moves in its last minute.
//! - In a job queue, a job keeps its attempts. One with a longer delay moves at once, and keeps it.
//!   A parent that waits for its children also keeps its condition.

mod calls;
mod delayed;
mod departure;
mod doubts;
mod ids;
mod incoming;
mod joins;
mod lite;
mod outgoing;
mod output;
mod readers;
mod receipts;
mod resting;
mod scope;

use std::collections::{BTreeMap, HashMap};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use waybill_protocol::remoting::{SubscriptionGroupConfig, TopicConfig};

pub(super) use self::doubts::Doubts;
pub(crate) use self::joins::JoinShipment;
use self::receipts::Ticket;
pub(crate) use self::receipts::{CLOSES, RECEIPT, Receipt, SENDER_LOG};
use crate::core::ledger::Rest;
use crate::rows::group::GroupInfo;
use crate::rows::note::JobNote;
use crate::rows::topic::TopicInfo;

/// The client id in the leases of a transfer.
pub(crate) const TRANSFER_HOLDER: &str = "waybill-transfer";

/// The field of a response to STORE_TRANSFERRED that says that the broker has taken a shipment with
/// rests, or after an empty request that it knows them. An older one would end those delays.
pub(crate) const TAKES_RESTS: &str = "takesRests";

/// The field of such a response that says that the broker knows [`Extra`]. An older one would
/// deliver those messages as jobs.
pub(crate) const TAKES_EXTRAS: &str = "takesExtras";

/// What transfers have sent of the messages that stay here. After a restart, they send those again,
/// and the target drops what it has.
#[derive(Default)]
pub(super) struct SentExtras {
    /// By result topic: the offset below which its ids have been sent.
    ids_below: Mutex<HashMap<u32, u64>>,
    /// The same for the output of the jobs whose transfer has run out of time, by target and job.
    output_below: Mutex<HashMap<(String, String), u64>>,
}

/// Messages of a hidden topic, which belong to the topic and the group of their shipment.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
enum Extra {
    Output,
    /// The salt is that of the messages which name none.
    Ids {
        salt: u32,
    },
}

/// The destination of a shipment. A missing topic or group is created with these settings.
#[derive(Debug, Clone, Serialize, Deserialize)]
struct Destination {
    topic: TopicConfig,
    queue: u32,
    /// The only group that receives the messages.
    group: Option<SubscriptionGroupConfig>,
    /// The notes of that group's jobs, by their index in the shipment.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    notes: BTreeMap<usize, JobNote>,
    /// Whether the messages are results that only a status will read.
    #[serde(default)]
    are_records: bool,
    /// If the messages are jobs whose delay goes on, one for each.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    rests: Vec<Rest>,
    /// Set if the messages are no jobs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    extra: Option<Extra>,
    /// Set if the receiver keeps receipts, and a repeat would double the messages.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    ticket: Option<Ticket>,
}

impl Destination {
    fn new(topic: &TopicInfo, queue: u32, group: Option<&GroupInfo>) -> Self {
        let (topic, group) = (topic.config.clone(), group.map(|group| group.config.clone()));
        Self {
            topic,
            queue,
            group,
            notes: BTreeMap::new(),
            are_records: false,
            rests: Vec::new(),
            extra: None,
            ticket: None,
        }
    }
}

/// Messages of one queue: the body of STORE_TRANSFERRED.
///
/// ```text
/// length u32 · Destination as JSON · (due time u64, or 0 · length u32 · stored message)…
/// ```
#[derive(Debug)]
struct Shipment {
    destination: Destination,
    messages: Vec<(Option<u64>, Bytes)>,
}

impl Shipment {
    fn encode(&self) -> Option<Bytes> {
        fn put(body: &mut BytesMut, part: &[u8]) -> Option<()> {
            body.put_u32(u32::try_from(part.len()).ok()?);
            body.put_slice(part);
            Some(())
        }
        let mut body = BytesMut::new();
        put(&mut body, &serde_json::to_vec(&self.destination).ok()?)?;
        for (due_ms, payload) in &self.messages {
            body.put_u64(due_ms.unwrap_or(0));
            put(&mut body, payload)?;
        }
        Some(body.freeze())
    }

    fn decode(mut body: Bytes) -> Option<Self> {
        fn take(body: &mut Bytes) -> Option<Bytes> {
            let length = usize::try_from(body.try_get_u32().ok()?).ok()?;
            (length <= body.len()).then(|| body.split_to(length))
        }
        let destination = serde_json::from_slice(&take(&mut body)?).ok()?;
        let mut messages = Vec::new();
        while !body.is_empty() && messages.len() < crate::limits::TRANSFER_MESSAGES_MAX {
            let due_ms = body.try_get_u64().ok()?;
            messages.push(((due_ms > 0).then_some(due_ms), take(&mut body)?));
        }
        body.is_empty().then_some(Self { destination, messages })
    }
}
