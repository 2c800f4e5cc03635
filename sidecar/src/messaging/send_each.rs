//! Stores a list of messages that succeed or fail on their own, in as few requests as they allow.

use std::collections::HashMap;
use std::slice;

use futures::{StreamExt as _, stream};
use waybill_protocol::deduplication::Deduplication;

use super::lanes::{Kind, Lane, is_one_lane, rounds, size};
use super::new_message::{NewMessage, validate};
use super::{Caller, Messaging, Problem, SentMessage, permissions, rules};
use crate::limits;

/// The lanes of one call that are sent at once. A broker commits them together.
const LANES_IN_FLIGHT: usize = 256;
/// The size of a batch with `once`, whose ids must fit into one question between brokers.
const ONCE_BYTES: usize = 512 * 1024;
/// Ample time for a message to reach its broker.
const ARRIVAL_MS: i64 = 1_000;

type SendResult = Result<SentMessage, Problem>;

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
        let called_ms = self.clock.now_ms();
        let admitted = self.admit_list(caller, topic, messages.len()).await;
        admitted.inspect_err(|problem| self.count_refusal(topic, problem))?;
        self.allow_long_delays(&mut messages, called_ms).await?;
        // Only in a spread queue is it worth the order of the list to send the other jobs apart.
        if messages.iter().any(|message| message.needs_key_check)
            && !self.messages.routes().is_spread(topic)
        {
            messages.iter_mut().for_each(|message| message.needs_key_check = !message.is_once);
        }
        let mut results = if is_one_lane(&messages) {
            let lane = messages.into_iter().enumerate().collect();
            self.send_lane(caller, lane, called_ms, &mut None).await
        } else {
            self.send_rounds(caller, topic, messages, called_ms).await
        };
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

    async fn send_rounds(
        &self,
        caller: &Caller,
        topic: &str,
        messages: Vec<NewMessage>,
        called_ms: i64,
    ) -> Vec<(usize, SendResult)> {
        // If the topic cannot be found, the sends say so.
        let config = self.messages.topic_config(topic).await.ok();
        let deduplication = config.as_ref().and_then(|it| Deduplication::of(&it.attributes));
        let (mut results, mut failures) = (Vec::with_capacity(messages.len()), HashMap::new());
        for lanes in rounds(messages, deduplication.map(|it| it.by)) {
            let mut sends = Vec::with_capacity(lanes.len());
            for lane in lanes {
                let key = lane.first().and_then(|(_, message)| message.order_key().cloned());
                let mut failure = failures.get(&key).cloned();
                sends.push(async move {
                    let sent = self.send_lane(caller, lane, called_ms, &mut failure).await;
                    (sent, failure.map(|problem| (key, problem)))
                });
            }
            let mut sends = stream::iter(sends).buffer_unordered(LANES_IN_FLIGHT);
            while let Some((sent, failure)) = sends.next().await {
                results.extend(sent);
                failures.extend(failure);
            }
        }
        results
    }

    /// An ordered lane stops at its first `failure`, which may be of an earlier round.
    async fn send_lane(
        &self,
        caller: &Caller,
        lane: Lane,
        called_ms: i64,
        failure: &mut Option<Problem>,
    ) -> Vec<(usize, SendResult)> {
        let is_ordered = lane.first().is_some_and(|(_, message)| message.order_key().is_some());
        let config = self.config.get();
        let bytes_max = self.body_max().min(limits::BATCH_BODY_BYTES);
        let mut results = Vec::with_capacity(lane.len());
        let mut rest = lane.into_iter().peekable();
        while failure.is_none()
            && let Some((_, first)) = rest.peek()
        {
            let bytes_max = if first.is_once { bytes_max.min(ONCE_BYTES) } else { bytes_max };
            let kind = Kind::of(first);
            let most = if kind.is_some() { rest.len() } else { 1 };
            let (mut indexes, mut batch) = (Vec::with_capacity(most), Vec::with_capacity(most));
            let mut bytes = 0;
            while failure.is_none()
                && batch.len() < most
                && let Some((index, mut message)) = rest.next_if(|(_, next)| {
                    Kind::of(next) == kind && (bytes == 0 || bytes + size(next) <= bytes_max)
                })
            {
                if let Err(problem) = validate(slice::from_ref(&message), &config, called_ms) {
                    self.count_refusal(&message.topic, &problem);
                    *failure = is_ordered.then(|| problem.clone());
                    results.push((index, Err(problem)));
                    continue;
                }
                // A message that is due on arrival would overtake those that wait for the timer.
                if let Some(due_ms) = message.due_ms.filter(|ms| is_ordered && *ms > called_ms) {
                    let least_ms = self.clock.now_ms() + (due_ms - called_ms).min(ARRIVAL_MS);
                    message.due_ms = Some(due_ms.max(least_ms));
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
            if is_ordered && let Some(problem) = sent.iter().find_map(|it| it.as_ref().err()) {
                *failure = Some(problem.clone());
            }
            results.extend(indexes.into_iter().zip(sent));
        }
        if let Some(cause) = failure {
            let problem = Problem::EarlierFailed(Box::new(cause.clone()));
            results.extend(rest.map(|(index, _)| (index, Err(problem.clone()))));
        }
        results
    }
}
