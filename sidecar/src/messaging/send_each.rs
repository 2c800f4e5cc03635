//! Stores a list of messages that succeed or fail on their own, in as few requests as they allow.

use std::collections::HashMap;
use std::slice;

use futures::{StreamExt as _, stream};

use super::new_message::{NewMessage, validate};
use super::{Caller, Messaging, Problem, SentMessage, permissions, rules};
use crate::limits;

/// The lanes of one call that are sent at once. A broker commits them together.
const LANES_IN_FLIGHT: usize = 256;
/// Room for what the stored form adds to a message.
const OVERHEAD_BYTES: usize = 256;
/// The size of a batch with `once`, whose ids must fit into one question between brokers.
const ONCE_BYTES: usize = 512 * 1024;

type SendResult = Result<SentMessage, Problem>;

/// Messages that can share a request, each with its index in the call.
type Lane = Vec<(usize, NewMessage)>;

#[derive(PartialEq, Eq, Hash)]
struct LaneKey {
    message_group: String,
    lite_topic: String,
    priority: Option<i32>,
    /// False for ordered messages, which must share their lane.
    is_once: bool,
}

impl LaneKey {
    /// Returns `None` for a message that needs a recall handle or a transaction id of its own.
    fn of(message: &NewMessage) -> Option<Self> {
        (message.due_ms.is_none() && !message.is_half).then(|| Self {
            message_group: message.message_group.clone(),
            lite_topic: message.lite_topic.clone(),
            priority: message.priority,
            is_once: message.is_once && message.order_key().is_none(),
        })
    }
}

impl Messaging {
    /// Stores messages of `topic`, and returns one result for each, in order.
    ///
    /// After a failure, the later messages of the same message group or lite topic are not sent.
    ///
    /// # Errors
    /// The topic is invalid or not permitted, or there are too many messages.
    pub async fn send_each(
        &self,
        caller: &Caller,
        topic: &str,
        mut messages: Vec<NewMessage>,
    ) -> Result<Vec<SendResult>, Problem> {
        let admitted = self.admit_list(caller, topic, messages.len()).await;
        admitted.inspect_err(|problem| self.count_refusal(topic, problem))?;
        self.allow_long_delays(&mut messages).await?;
        let mut sends = Vec::new();
        for lane in lanes(messages) {
            sends.push(self.send_lane(caller, lane));
        }
        let mut results = stream::iter(sends).buffer_unordered(LANES_IN_FLIGHT).concat().await;
        results.sort_by_key(|(index, _)| *index);
        Ok(results.into_iter().map(|(_, result)| result).collect())
    }

    async fn admit_list(&self, caller: &Caller, topic: &str, count: usize) -> Result<(), Problem> {
        self.access.authorize(&caller.identity, [permissions::sending(rules::topic(topic)?)])?;
        if count > limits::ACK_ENTRIES {
            return Err(Problem::TooManyEntries);
        }
        // Reports a missing topic once.
        self.check_types(topic, []).await
    }

    async fn send_lane(&self, caller: &Caller, lane: Lane) -> Vec<(usize, SendResult)> {
        let is_ordered = lane.first().is_some_and(|(_, message)| message.order_key().is_some());
        let (config, now_ms) = (self.config.get(), self.clock.now_ms());
        let bytes_max = self.body_max().min(limits::BATCH_BODY_BYTES);
        let mut results = Vec::with_capacity(lane.len());
        let mut rest = lane.into_iter().peekable();
        let mut is_broken = false;
        while !is_broken && let Some(is_once) = rest.peek().map(|(_, next)| next.is_once) {
            let bytes_max = if is_once { bytes_max.min(ONCE_BYTES) } else { bytes_max };
            let (mut indexes, mut batch) =
                (Vec::with_capacity(rest.len()), Vec::with_capacity(rest.len()));
            let mut bytes = 0;
            while !is_broken
                && let Some((index, message)) = rest.next_if(|(_, next)| {
                    next.is_once == is_once && (bytes == 0 || bytes + size(next) <= bytes_max)
                })
            {
                if let Err(problem) = validate(slice::from_ref(&message), &config, now_ms) {
                    self.count_refusal(&message.topic, &problem);
                    results.push((index, Err(problem)));
                    is_broken = is_ordered;
                    continue;
                }
                bytes += size(&message);
                indexes.push(index);
                batch.push(message);
            }
            if batch.is_empty() {
                continue;
            }
            let sent = Box::pin(self.send_batch(caller, batch, true)).await;
            let sent = sent.unwrap_or_else(|problem| vec![Err(problem); indexes.len()]);
            is_broken |= is_ordered && sent.iter().any(Result::is_err);
            results.extend(indexes.into_iter().zip(sent));
        }
        results.extend(rest.map(|(index, _)| (index, Err(Problem::EarlierFailed))));
        results
    }
}

fn lanes(messages: Vec<NewMessage>) -> Vec<Lane> {
    let first = messages.first().and_then(LaneKey::of);
    if first.is_some() && messages.iter().all(|message| LaneKey::of(message) == first) {
        return vec![messages.into_iter().enumerate().collect()];
    }
    let mut lanes: Vec<Lane> = Vec::new();
    let mut numbers = HashMap::new();
    for (index, message) in messages.into_iter().enumerate() {
        let mut number = lanes.len();
        if let Some(key) = LaneKey::of(&message) {
            number = *numbers.entry(key).or_insert(number);
        }
        match lanes.get_mut(number) {
            Some(lane) => lane.push((index, message)),
            None => lanes.push(vec![(index, message)]),
        }
    }
    lanes
}

fn size(message: &NewMessage) -> usize {
    let properties = message.user_properties.iter().map(|(key, value)| key.len() + value.len());
    let texts = [&message.tag, &message.message_id, &message.trace_context];
    let texts = message.keys.iter().chain(texts).map(String::len);
    OVERHEAD_BYTES + message.body.len() + properties.chain(texts).sum::<usize>()
}
