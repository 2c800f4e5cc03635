//! Decides which messages of a list may be sent at the same time. Pure.
//!
//! The messages of a lane are sent in order, and the lanes of a round side by side. A message waits
//! for all earlier ones with its id or key, which it could otherwise overtake and replace. Waiting
//! for the first is not enough, because that one may fail or be a repeat itself.

use std::collections::{BTreeSet, HashMap};

use waybill_protocol::deduplication::DedupBy;
use waybill_protocol::message::MAX_PROPERTIES;

use super::new_message::NewMessage;

/// Room for what the stored form adds to a message.
const OVERHEAD_BYTES: usize = 256;

/// Messages, each with its index in the call.
pub(super) type Lane = Vec<(usize, NewMessage)>;

/// What the messages of one request to a broker have in common, besides their order key.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct Kind {
    priority: Option<i32>,
    is_once: bool,
    needs_key_check: bool,
}

impl Kind {
    /// Returns `None` for a message that needs a request of its own.
    ///
    /// It gets a recall handle or a transaction id, or its stored properties may turn out too
    /// long, which fails the whole request.
    pub(super) fn of(message: &NewMessage) -> Option<Self> {
        let is_short = properties_size(message) <= MAX_PROPERTIES / 2;
        let NewMessage { priority, is_once, needs_key_check, .. } = *message;
        let kind = Self { priority, is_once, needs_key_check };
        (message.due_ms.is_none() && !message.is_half && is_short).then_some(kind)
    }
}

#[derive(Clone, PartialEq, Eq, Hash)]
enum LaneKey {
    Ordered { message_group: String, lite_topic: String },
    Shared(Kind),
    Alone(usize),
}

impl LaneKey {
    fn of(index: usize, message: &NewMessage) -> Self {
        if message.order_key().is_none() {
            return Kind::of(message).map_or(Self::Alone(index), Self::Shared);
        }
        let NewMessage { message_group, lite_topic, .. } = message;
        Self::Ordered { message_group: message_group.clone(), lite_topic: lite_topic.clone() }
    }
}

/// Returns whether the messages need no [`rounds`], as is usual.
pub(super) fn is_one_lane(messages: &[NewMessage]) -> bool {
    let mut keys = messages.iter().enumerate().map(|(index, it)| LaneKey::of(index, it));
    keys.next().is_none_or(|first| keys.all(|key| key == first))
}

/// Returns the lanes of each round. `by` is the topic's deduplication.
pub(super) fn rounds(messages: Vec<NewMessage>, by: Option<DedupBy<'_>>) -> Vec<Vec<Lane>> {
    let mut rounds: Vec<Vec<Lane>> = Vec::new();
    let (mut latest, mut reached, mut numbers) =
        (HashMap::<_, (usize, LaneKey)>::new(), HashMap::new(), HashMap::new());
    for (index, message) in messages.into_iter().enumerate() {
        let key = LaneKey::of(index, &message);
        let identities = [Some(message.message_id.clone()), deduplication_key(&message, by)];
        let earlier = identities.iter().flatten().filter_map(|it| latest.get(it));
        let after = earlier.map(|(round, lane)| round + usize::from(*lane != key));
        let round = after.chain(reached.get(&key).copied()).max().unwrap_or(0);
        for identity in identities.into_iter().flatten() {
            latest.insert(identity, (round, key.clone()));
        }
        if round > 0 && message.order_key().is_some() {
            reached.insert(key.clone(), round);
        }
        rounds.resize_with(rounds.len().max(round + 1), Vec::new);
        if let Some(lanes) = rounds.get_mut(round) {
            let number = *numbers.entry((round, key)).or_insert(lanes.len());
            match lanes.get_mut(number) {
                Some(lane) => lane.push((index, message)),
                None => lanes.push(vec![(index, message)]),
            }
        }
    }
    rounds
}

fn deduplication_key(message: &NewMessage, by: Option<DedupBy<'_>>) -> Option<String> {
    match by? {
        DedupBy::Id => None,
        DedupBy::Property(name) => message.user_properties.get(name).cloned(),
        DedupBy::Key => {
            let keys = message.keys.iter().flat_map(|key| key.split(' '));
            let set = BTreeSet::from_iter(keys.filter(|key| !key.is_empty()));
            (!set.is_empty()).then(|| Vec::from_iter(set).join(" "))
        }
    }
}

/// Estimates the size of a message's stored form.
pub(super) fn size(message: &NewMessage) -> usize {
    message.body.len() + properties_size(message)
}

fn properties_size(message: &NewMessage) -> usize {
    let properties = message.user_properties.iter().map(|(key, value)| key.len() + value.len());
    let texts = [&message.tag, &message.message_id, &message.trace_context];
    let texts = message.keys.iter().chain(texts).map(String::len);
    OVERHEAD_BYTES + properties.chain(texts).sum::<usize>()
}
