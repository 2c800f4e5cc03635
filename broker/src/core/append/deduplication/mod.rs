//! Recognises the repeats of a send among this broker's messages.
//!
//! A message of a topic with a window carries the digest of its key as a property, which the store
//! indexes. The window thus has no state of its own: it survives whatever the message survives.

pub(in crate::core) mod claims;
pub(in crate::core) mod copies;
mod taken;
mod unique;

use std::hash::Hasher;
use std::sync::Arc;

use siphasher::sip128::{Hasher128, SipHasher13};
use waybill_protocol::deduplication::{DedupBy, Deduplication, Receipt, is_unique};
use waybill_protocol::internal::repeats::TaggedReceipt;
use waybill_protocol::message::{StoredMessage, offset_msg_id, properties, sys_flag};

use super::Appender;
use super::request::{OutgoingMessage, Send, SendOutcome};
use crate::error::BrokerError;
use crate::limits;
use crate::rows::topic::TopicInfo;
use claims::Claim;
use waybill_store::{Keyspace, Location, Lookup};

/// The newest messages with a key that are examined. Most that do not count were rolled back.
const CANDIDATES_MAX: usize = 64;

/// The hash of a deduplication key, so wide that no two keys have the same. It is stored.
pub(crate) type Digest = u128;

/// The origin of the messages whose keys are looked up.
#[derive(Clone, Copy, Default)]
pub(crate) struct KeyOrigin<'a> {
    /// The user who sends, if known.
    pub(crate) sender: Option<&'a str>,
    /// The group that redrives. Only its own unfinished jobs count then, and no window does.
    pub(crate) redriver: Option<&'a str>,
}

/// A digest as its property has it. Formatting would cost a send more than the hash does.
pub(crate) struct DigestText([u8; 32]);

impl DigestText {
    pub(crate) fn of(digest: Digest) -> Self {
        let digit = |bits: u8| b"0123456789abcdef"[usize::from(bits & 15)];
        let mut text = [0; 32];
        for (pair, byte) in text.as_chunks_mut::<2>().0.iter_mut().zip(digest.to_be_bytes()) {
            *pair = [digit(byte >> 4), digit(byte)];
        }
        Self(text)
    }

    pub(crate) fn as_str(&self) -> &str {
        std::str::from_utf8(&self.0).unwrap_or_default()
    }
}

/// Returns the key under which a send with `once` claims its id. No stored digest equals it.
pub(crate) fn id_digest(id: &str) -> Digest {
    SipHasher13::new_with_keys(1, 0).hash(id.as_bytes()).as_u128()
}

/// Returns the stored form of a user's name, which consumers of the message can see.
fn sender_text(user: &str) -> DigestText {
    DigestText::of(SipHasher13::new().hash(user.as_bytes()).as_u128())
}

/// Records the user who can recall or roll back a message that has a digest.
pub(crate) fn stamp_sender(user: &str, message: &mut OutgoingMessage) {
    properties::add(&mut message.properties, properties::DEDUP_SENDER, sender_text(user).as_str());
}

/// Returns whether a message is known to be from a user other than `sender`.
fn is_from_another(message: &StoredMessage, sender: Option<&str>) -> bool {
    let stored = properties::get(&message.properties, properties::DEDUP_SENDER);
    stored.zip(sender).is_some_and(|(stored, user)| stored != sender_text(user).as_str())
}

/// Adds the digest of its key to a message, and returns it. A message may have no key.
pub(crate) fn stamp(by: DedupBy<'_>, message: &mut OutgoingMessage) -> Option<Digest> {
    stamp_properties(by, &mut message.properties)
}

/// Lets a redriven job hold its key again, if the topic's keys are unique. It opens no window.
pub(in crate::core) fn retake_key(topic: &TopicInfo, raw: &mut String) -> Option<Digest> {
    let attributes = &topic.config.attributes;
    let rule = Deduplication::of(attributes).filter(|_| is_unique(attributes))?;
    let digest = stamp_properties(rule.by, raw);
    if raw.len() > limits::PROPERTIES_BYTES_MAX {
        copies::leave_window(raw);
    }
    digest
}

fn stamp_properties(by: DedupBy<'_>, raw: &mut String) -> Option<Digest> {
    // A consumer may pass on a message with all its properties.
    copies::leave_window(raw);
    let kind = match by {
        DedupBy::Id => properties::UNIQ_KEY,
        DedupBy::Key => properties::KEYS,
        DedupBy::Property(name) => name,
    };
    let mut hasher = SipHasher13::new();
    // The order counts: a key may have spaces, and "order 1 item 2" is not "order 2 item 1".
    let is_blank = |key: &str| key.bytes().all(|byte| by == DedupBy::Key && byte == b' ');
    let key = properties::get(raw, kind).filter(|key| !is_blank(key))?;
    // The property is rare, and a substring search is faster than parsing.
    let stream = Some(properties::LITE_TOPIC).filter(|name| raw.contains(name));
    let stream = stream.and_then(|name| properties::get(raw, name)).unwrap_or_default();
    for part in [kind.as_bytes(), &[1], key.as_bytes(), &[1], stream.as_bytes()] {
        hasher.write(part);
    }
    let digest = hasher.finish128().as_u128();
    properties::add(raw, properties::DEDUP_KEY, DigestText::of(digest).as_str());
    Some(digest)
}

impl Appender {
    /// Returns a topic if it has a window of deduplication.
    pub(crate) fn deduplicated_topic(&self, name: &str) -> Option<Arc<TopicInfo>> {
        let topic = self.state.catalog.topic(name)?;
        Deduplication::of(&topic.config.attributes).is_some().then_some(topic)
    }

    /// Waits until no other send to the topic has one of these keys.
    pub(crate) async fn claim(&self, topic: &TopicInfo, keys: &[Option<Digest>]) -> Claim {
        self.claims.claim(keys.iter().flatten().map(|key| (topic.id, *key)).collect()).await
    }

    /// Claims keys at once if memory shows that all differ, and that this broker has none of them.
    ///
    /// The caller stores the messages, and then calls [`Claim::end`].
    pub(crate) fn claim_new(
        &self,
        topic: &TopicInfo,
        window_ms: i64,
        keys: &[Option<Digest>],
    ) -> Option<Claim> {
        let claimed = keys.iter().map(|key| Some((topic.id, (*key)?))).collect::<Option<_>>()?;
        let mut claim = self.claims.try_claim(claimed).ok()?;
        let since_ms = if is_unique(&topic.config.attributes) {
            0
        } else {
            self.state.date().saturating_sub(window_ms)
        };
        let is_new =
            |key| self.state.store.is_new_key(topic.id, DigestText::of(key).as_str(), since_ms);
        if !keys.iter().flatten().copied().all(is_new) {
            return None;
        }
        claim.pending_in = Some(self.state.store.clone());
        Some(claim)
    }

    /// Returns whether a send with this key is in progress. Ask before [`Appender::first_send`].
    pub(crate) fn is_claimed(&self, topic: &TopicInfo, key: Digest) -> bool {
        self.claims.has(topic.id, key)
    }

    /// Stores the messages of a claim, as a transaction of `half_of` if that is a producer group.
    pub(crate) async fn send_claimed(
        &self,
        mut claim: Claim,
        send: Send,
        half_of: Option<&str>,
    ) -> Result<SendOutcome, BrokerError> {
        claim.pending_in = Some(self.state.store.clone());
        let sent = match half_of {
            Some(group) => Box::pin(self.send_half(send, group)).await,
            None => self.send(send).await,
        };
        claim.end();
        sent
    }

    /// Returns the answer that the message with this key got, if it is within the topic's window.
    ///
    /// One that was rolled back, recalled or dropped does not count: its repeat would be lost. Nor
    /// does one that a user other than `sender` can still withdraw: each of the two would decide
    /// the fate of the other's message.
    ///
    /// With unique keys, an older message counts too if its job is unfinished, or if it has this
    /// `id` and was not cancelled: a job may end before its producer retries the send.
    pub(crate) async fn first_send(
        &self,
        topic: &TopicInfo,
        digest: Digest,
        id: &str,
        KeyOrigin { sender, redriver }: KeyOrigin<'_>,
    ) -> Result<Option<TaggedReceipt>, BrokerError> {
        let rule = Deduplication::of(&topic.config.attributes).filter(|_| redriver.is_none());
        let window_ms = rule.map_or(0, |rule| rule.window_ms);
        let text = DigestText::of(digest);
        let (key, window_start_ms) = (text.as_str(), self.state.date().saturating_sub(window_ms));
        let is_unique = is_unique(&topic.config.attributes);
        let since_ms = if is_unique { 0 } else { window_start_ms };
        if self.state.store.is_new_key(topic.id, key, since_ms) {
            return Ok(None);
        }
        let mut same_id = Vec::new();
        if is_unique && !id.is_empty() {
            same_id = self.state.store.find(Lookup::Id(id), 0..u64::MAX, CANDIDATES_MAX)?;
        }
        let lookup = Lookup::Deduplicated { topic: topic.id, key, since_ms };
        let same_key = self.state.store.find(lookup, 0..u64::MAX, CANDIDATES_MAX)?;
        let mut finished = 0;
        for position in same_id.into_iter().chain(same_key) {
            let Some(payload) = self.state.search_body(position, &mut 0).await? else { continue };
            let Ok(message) = StoredMessage::decode(&mut payload.clone()) else { continue };
            if properties::get(&message.properties, properties::DEDUP_KEY) != Some(key) {
                continue;
            }
            if message.store_timestamp <= since_ms {
                break;
            }
            let is_in_window = window_ms > 0
                && copies::window_start_ms(&message).is_some_and(|ms| ms > window_start_ms);
            if !is_in_window && !is_unique {
                continue;
            }
            let location = self.state.store.locate(position)?;
            let Some(location) = location.filter(|it| it.queue().topic == topic.id) else {
                continue;
            };
            let has_id = !id.is_empty()
                && properties::get(&message.properties, properties::UNIQ_KEY) == Some(id);
            if !is_in_window && !self.holds_key((&message, location), redriver, has_id)? {
                finished += usize::from(!has_id && message.sys_flag & sys_flag::FOR_ONE_GROUP == 0);
                if finished == unique::TWINS_MAX {
                    break;
                }
                continue;
            }
            let is_foreign = is_from_another(&message, sender);
            if is_foreign && matches!(location, Location::Parked(..)) {
                continue;
            }
            let mut receipt = self.receipt(&message, position, location)?;
            if is_foreign {
                receipt.recall_handle = None;
            }
            let tag = properties::get(&message.properties, properties::TAGS).map(str::to_owned);
            return Ok(Some(TaggedReceipt { receipt, tag }));
        }
        Ok(None)
    }

    pub(in crate::core) fn receipt(
        &self,
        message: &StoredMessage,
        position: u64,
        location: Location,
    ) -> Result<Receipt, BrokerError> {
        let broker_name = self.state.config.load().broker_name.clone();
        let id = properties::get(&message.properties, properties::UNIQ_KEY).unwrap_or_default();
        let parked = self.state.store.parked_as(position)?;
        let offset = match (parked, location) {
            (None, Location::Queued(_, entry)) => entry.offset,
            _ => position,
        };
        let due = parked.filter(|(keyspace, _)| *keyspace == Keyspace::Timer && !id.is_empty());
        Ok(Receipt {
            message_id: id.to_owned(),
            offset_message_id: offset_msg_id(message.store_host, position.cast_signed()),
            queue_id: message.queue_id,
            queue_offset: offset.cast_signed(),
            recall_handle: due.map(|(_, due_ms)| {
                let due_ms = due_ms.cast_signed();
                self.recall_key.text(&message.topic, &broker_name, due_ms, id, position)
            }),
            broker_name,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stored_text_of_a_digest_is_its_hexadecimal_form() {
        for digest in [0, 0x1f, 0x0123_4567_89ab_cdef_0f1e_2d3c_4b5a_6978, Digest::MAX] {
            assert_eq!(DigestText::of(digest).as_str(), format!("{digest:032x}"));
        }
    }
}
