//! Sends that may be repeats, by a topic's rule or by id, and FIND_FIRST_SENDS between brokers.
//!
//! A message is stored where its producer sent it, so order, transactions and recalls work as
//! ever. Before that, the broker claims its key and asks the other brokers. If one of them has
//! claimed it too, at least one of the two finds that out, steps back and asks again.

pub(super) mod planned;
pub(super) mod stop;

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use waybill_protocol::deduplication::{
    Deduplication, REPEAT_INDEXES, REPEATS, Receipt, SENDER, UNCHECKED,
};
use waybill_protocol::internal::job_queue::{HAS_OTHER_BROKERS, Placement, is_queue_topic};
use waybill_protocol::internal::repeats::{NEEDS_CHECK, TaggedReceipt, TaggedReceipts};
use waybill_protocol::message::{java_hash, offset_msg_id, properties, sys_flag};
use waybill_protocol::remoting::codes::own;
use waybill_protocol::remoting::{Command, JsonBody, SendMessageResponseHeader};

use super::{HandlerResult, conventions, is_from_rocketmq, ok_json, peers, send};
use crate::absent_keys::TakenKeys;
use crate::core::append::deduplication;
use crate::core::append::deduplication::{Digest, DigestText, KeyOrigin, id_digest};
use crate::core::{Claim, Core, Send};
use crate::error::BrokerError;
use crate::rows::topic::TopicInfo;
use crate::{Broker, limits};

/// The times that a send steps back for another broker. The pauses add up to about a second.
const ROUNDS: u32 = 9;

/// The body of FIND_FIRST_SENDS.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
struct FirstSendsQuery {
    /// The name of the broker that asks. It may have reached itself under another address.
    from: String,
    topic: String,
    /// Digests, in hexadecimal.
    keys: Vec<String>,
    /// The id of the message with each key.
    ids: Vec<String>,
    /// Whether the ids are looked up, and not the keys.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    by_id: bool,
    /// The user who sends, if known.
    sender: Option<String>,
    /// The group that redrives, if this is no send.
    redriver: Option<String>,
    /// Instead of a question: the unique keys of the broker, which is stopping.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    taken: TakenKeys,
    /// The placement by which it asks. A broker that has missed it would go on as the only one.
    #[serde(skip_serializing_if = "Option::is_none")]
    placement: Option<Placement>,
}

/// The response to FIND_FIRST_SENDS.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
struct FirstSends {
    /// The first sends that the broker has, by the index of their key.
    found: Vec<(usize, TaggedReceipt)>,
    /// Whether it is about to store one of the keys.
    pending: bool,
    /// Its name, unless it is stopping. The keys that it announced earlier no longer count.
    serving: Option<String>,
    /// Whether it has looked up the ids, which an older broker does not.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    by_id: bool,
}

/// What makes a message a repeat.
#[derive(Clone, Copy)]
enum Search<'a> {
    /// Its key, by the rule of its topic.
    Key(KeyOrigin<'a>),
    /// Its id.
    Id,
}

impl JsonBody for FirstSendsQuery {}
impl JsonBody for FirstSends {}

/// Gives the messages their digests. Succeeds if they can be stored like any others, as nearly all
/// can, and otherwise returns the keys for [`send`].
#[inline(never)]
pub(super) fn claim_new(
    broker: &Broker,
    core: &Core,
    command: &Command,
    (topic, policy): (&TopicInfo, Deduplication<'_>),
    send: &mut Send,
) -> Result<Option<Claim>, Vec<Option<Digest>>> {
    let keys = stamp(command, policy, send);
    if keys.iter().all(Option::is_none) && !expects_keys(topic) {
        return Ok(None);
    }
    let name = &topic.config.topic_name;
    if keys.len() > limits::SEND_BATCH_MAX || peers::share(broker, name) {
        return Err(keys);
    }
    let claim = core.append.claim_new(topic, policy.window_ms, &keys);
    // The queue may have been spread just now, and another broker has then not seen the claim.
    if core.state.catalog().homes.is_used() && peers::share(broker, name) {
        return Err(keys);
    }
    claim.map(Some).ok_or(keys)
}

/// Returns whether a message without a key hints at a mistake. Most jobs have no unique key.
fn expects_keys(topic: &TopicInfo) -> bool {
    let attributes = &topic.config.attributes;
    !is_queue_topic(attributes) && Deduplication::of(attributes).is_some()
}

#[inline]
fn stamp(command: &Command, policy: Deduplication<'_>, send: &mut Send) -> Vec<Option<Digest>> {
    let keys: Vec<_> =
        send.messages.iter_mut().map(|one| deduplication::stamp(policy.by, one)).collect();
    if let Some(user) = command.ext.get(SENDER) {
        let is_half = conventions::is_half(send);
        for (message, key) in send.messages.iter_mut().zip(&keys) {
            let is_parked = is_half || conventions::delayed_by(&message.properties).is_some();
            if is_parked && key.is_some() {
                deduplication::stamp_sender(user, message);
            }
        }
    }
    keys
}

fn ids_of(send: &Send) -> Vec<&str> {
    let ids = send.messages.iter().map(|it| properties::get(&it.properties, properties::UNIQ_KEY));
    ids.map(Option::unwrap_or_default).collect()
}

fn cannot_check(cause: &str) -> BrokerError {
    BrokerError::PeerUnavailable(format!(
        "nothing was stored: once needs every broker, but {cause}"
    ))
}

/// SEND_ONCE. The topic's own rule applies to the messages whose ids are new.
pub(super) async fn send_by_id(
    broker: &Broker,
    command: &Command,
    mut messages: Send,
    half_of: Option<&str>,
) -> HandlerResult {
    let core = broker.core();
    core.append.check_messages(&messages)?;
    messages.sys_flag |= sys_flag::SENT_ONCE;
    if command.ext.get(HAS_OTHER_BROKERS).is_some() && !peers::has_any(broker) {
        return Err(cannot_check("they do not know each other; list them in clusterBrokers"));
    }
    let ids = ids_of(&messages);
    if ids.contains(&"") {
        return Err(BrokerError::Illegal("a message that is sent once needs an id".into()));
    }
    let topic = core.state.topic_for_send(&messages.topic, messages.default_queues).await?;
    let claimed: Vec<_> = ids.iter().map(|id| Some(id_digest(id))).collect();
    let by_id = search(broker, &core, &topic, (&claimed, &ids), Search::Id).await?;
    let keys = match Deduplication::of(&topic.config.attributes) {
        Some(policy) => stamp(command, policy, &mut messages),
        None => vec![None; claimed.len()],
    };
    Box::pin(send(broker, command, &topic, (messages, keys), Some(by_id), half_of)).await
}

/// Stores the messages that are no repeats. Each repeat gets the answer of the first send.
pub(super) async fn send(
    broker: &Broker,
    command: &Command,
    topic: &TopicInfo,
    (mut send, mut keys): (Send, Vec<Option<Digest>>),
    by_id: Option<Firsts>,
    half_of: Option<&str>,
) -> HandlerResult {
    let (core, is_once) = (broker.core(), by_id.is_some());
    core.append.check_messages(&send)?;
    let keyless = keys.iter().filter(|key| key.is_none()).count();
    // A known id decides, so no broker has to answer for its key.
    for (key, known) in keys.iter_mut().zip(by_id.iter().flat_map(|it| &it.receipts)) {
        key.take_if(|_| known.is_some());
    }
    let origin = KeyOrigin { sender: command.ext.get(SENDER), redriver: None };
    let Firsts { mut claim, mut receipts, mut unchecked } =
        find_firsts(broker, &core, topic, (&keys, &ids_of(&send)), origin).await?;
    if let Some(by_id) = by_id {
        unchecked = unchecked.max(by_id.unchecked);
        if unchecked > 0 {
            return Err(cannot_check("one does not answer; retry"));
        }
        claim.absorb(by_id.claim);
        receipts = by_id.receipts.into_iter().zip(receipts).map(|(id, key)| id.or(key)).collect();
    }
    if unchecked > 0 {
        let new = keys.iter().zip(&receipts).filter(|(_, first)| first.is_none());
        stop::check_keys(broker, &topic.config.topic_name, new.map(|(key, _)| *key))?;
        if command.ext.get(NEEDS_CHECK).is_some() {
            let reason = "nothing was stored: a broker that may have a job with this unique key \
                          does not answer; retry";
            return Err(BrokerError::Busy(reason.into()));
        }
    }

    // A batch may repeat itself. Only the messages that it stores take their ids and keys.
    let (mut taken, mut firsts, mut ids) = (BTreeMap::new(), Vec::new(), Vec::new());
    let mut repeats = Vec::new();
    for (at, message) in std::mem::take(&mut send.messages).into_iter().enumerate() {
        let id = properties::get(&message.properties, properties::UNIQ_KEY).unwrap_or_default();
        let (own, key) = (is_once.then(|| id_digest(id)), keys.get(at).copied().flatten());
        let holder = |digest: Option<Digest>| taken.get(&digest?).copied();
        let known = receipts.get(at).is_some_and(Option::is_some).then_some(at);
        let first = holder(own).or(known).or_else(|| holder(key));
        firsts.push(first.unwrap_or(at));
        if first.is_some() {
            repeats.push(at);
        } else {
            taken.extend(own.into_iter().chain(key).map(|digest| (digest, at)));
            let tag = properties::get(&message.properties, properties::TAGS).map(str::to_owned);
            ids.push((at, id.to_owned(), tag));
            send.messages.push(message);
        }
    }
    let name = &topic.config.topic_name;
    if ids.is_empty() {
        drop(claim);
        core.state.prove_ownership().await?;
    } else {
        let (sent, host) =
            (core.append.send_claimed(claim, send, half_of).await?, core.state.store_host());
        for (((at, id, tag), position), number) in ids.into_iter().zip(&sent.positions).zip(0..) {
            let receipt = Receipt {
                broker_name: broker.name().to_owned(),
                offset_message_id: offset_msg_id(host, position.cast_signed()),
                queue_id: sent.queue_id.cast_signed(),
                queue_offset: sent.first_offset.cast_signed() + number,
                recall_handle: send::recall_handle(broker, name, &sent, &id),
                message_id: id,
            };
            if let Some(slot) = receipts.get_mut(at) {
                *slot = Some(TaggedReceipt { receipt, tag });
            }
        }
    }
    let keyless = if keyless > 0 && expects_keys(topic) { keyless } else { 0 };
    broker.metrics.deduplicated(name, repeats.len(), keyless);
    let receipts = match repeats.len() {
        0 => receipts.into_iter().flatten().collect(),
        _ => firsts.iter().filter_map(|first| receipts.get(*first)?.clone()).collect(),
    };
    let mut answer = answer(broker, command, receipts, &repeats);
    if unchecked > 0 {
        broker.metrics.unchecked_sends(name, unchecked);
        answer.ext.set(UNCHECKED, "true");
    }
    Ok(answer)
}

/// Builds the response. `repeats` are the indexes of the messages that were not stored.
fn answer(
    broker: &Broker,
    command: &Command,
    receipts: Vec<TaggedReceipt>,
    repeats: &[usize],
) -> Command {
    let untagged = || receipts.iter().map(|tagged| &tagged.receipt);
    let join = |part: fn(&Receipt) -> &str| Vec::from_iter(untagged().map(part)).join(",");
    let first = untagged().next();
    let is_own = !is_from_rocketmq(command);
    let mut answer = conventions::sent(
        broker,
        &SendMessageResponseHeader {
            msg_id: join(|it| &it.offset_message_id),
            queue_id: first.map_or(0, |first| first.queue_id),
            queue_offset: first.map_or(0, |first| first.queue_offset),
            recall_handle: first.and_then(|first| first.recall_handle.clone()),
            transaction_id: first.map(|first| first.message_id.clone()).filter(|id| !id.is_empty()),
            batch_uniq_id: (is_own && receipts.len() > 1).then(|| join(|it| &it.message_id)),
        },
    );
    if repeats.is_empty() {
        return answer;
    }
    answer.ext.set(REPEATS, repeats.len().to_string());
    answer.ext.set(REPEAT_INDEXES, Vec::from_iter(repeats.iter().map(usize::to_string)).join(","));
    if is_own { answer.with_json(&TaggedReceipts { receipts }) } else { answer }
}

/// What the brokers know of some keys.
pub(super) struct Firsts {
    pub(super) claim: Claim,
    /// For each key, the answer to its first send, if any broker has one.
    pub(super) receipts: Vec<Option<TaggedReceipt>>,
    /// The number of the other keys, if a broker could not be asked.
    pub(super) unchecked: usize,
}

/// Claims the keys, and asks all brokers for them. `ids` are those of their messages.
pub(super) async fn find_firsts(
    broker: &Broker,
    core: &Core,
    topic: &TopicInfo,
    messages: (&[Option<Digest>], &[&str]),
    origin: KeyOrigin<'_>,
) -> Result<Firsts, BrokerError> {
    search(broker, core, topic, messages, Search::Key(origin)).await
}

/// Returns the first send of each message that this broker has.
async fn search_here(
    core: &Core,
    topic: &TopicInfo,
    (keys, ids): (&[Option<Digest>], &[&str]),
    by: Search<'_>,
) -> Result<Vec<Option<TaggedReceipt>>, BrokerError> {
    let Search::Key(origin) = by else { return Box::pin(core.inspect.sent_ids(topic, ids)).await };
    let mut receipts = Vec::with_capacity(keys.len());
    for (at, key) in keys.iter().enumerate() {
        let id = ids.get(at).copied().unwrap_or_default();
        receipts.push(match key {
            Some(key) => core.append.first_send(topic, *key, id, origin).await?,
            None => None,
        });
    }
    Ok(receipts)
}

async fn search(
    broker: &Broker,
    core: &Core,
    topic: &TopicInfo,
    (keys, ids): (&[Option<Digest>], &[&str]),
    by: Search<'_>,
) -> Result<Firsts, BrokerError> {
    let name = &topic.config.topic_name;
    let id = |at: usize| ids.get(at).copied().unwrap_or_default();
    let (origin, by_id) = match by {
        Search::Key(origin) => (origin, false),
        Search::Id => (KeyOrigin::default(), true),
    };
    for round in 0..ROUNDS {
        let claim = core.append.claim(topic, keys).await;
        // A move may bring the first send and end while this broker searches.
        let was_shared = peers::share(broker, name);
        let mut receipts = search_here(core, topic, (keys, ids), by).await?;
        let mut unknown = Vec::new();
        for (at, (key, first)) in keys.iter().zip(&receipts).enumerate() {
            unknown.extend(key.filter(|_| first.is_none()).map(|key| (at, key)));
        }
        if unknown.is_empty() || !(was_shared || peers::share(broker, name)) {
            return Ok(Firsts { claim, receipts, unchecked: 0 });
        }
        let digests =
            unknown.iter().map(|(_, key)| DigestText::of(*key).as_str().to_owned()).collect();
        let query = FirstSendsQuery {
            from: broker.name().to_owned(),
            topic: name.clone(),
            keys: digests,
            ids: unknown.iter().map(|(at, _)| id(*at).to_owned()).collect(),
            by_id,
            sender: origin.sender.map(str::to_owned),
            redriver: origin.redriver.map(str::to_owned),
            taken: TakenKeys::new(),
            placement: core.state.catalog().homes.placement(name),
        };
        let request = Command::request(own::FIND_FIRST_SENDS).with_json(&query);
        let (answers, are_all) =
            Box::pin(peers::ask_about::<FirstSends>(broker, name, &request)).await;
        // A job that has moved here since the first search has ended at the broker that it left.
        if core.state.catalog().homes.has_home(name) {
            let arrived = search_here(core, topic, (keys, ids), by).await?;
            receipts = arrived.into_iter().zip(receipts).map(|(new, old)| new.or(old)).collect();
        }
        if answers.iter().any(|answer| answer.by_id != by_id) {
            return Err(BrokerError::NotSupported("another broker is too old for once".into()));
        }
        for name in answers.iter().filter_map(|answer| answer.serving.as_deref()) {
            broker.absent_keys.lock().remove(name);
        }
        let is_pending = answers.iter().any(|answer| answer.pending);
        for (index, receipt) in answers.into_iter().flat_map(|answer| answer.found) {
            if let Some(slot) = unknown.get(index).and_then(|(at, _)| receipts.get_mut(*at)) {
                *slot = Some(receipt);
            }
        }
        let new = unknown.iter().filter(|(at, _)| receipts.get(*at) == Some(&None)).count();
        if new == 0 || !is_pending {
            return Ok(Firsts { claim, receipts, unchecked: if are_all { 0 } else { new } });
        }
        drop(claim);
        // Two brokers that step back for each other must not return together.
        let spread = java_hash(broker.name()).unsigned_abs().wrapping_mul(round + 1) % 5;
        let pause = Duration::from_micros(u64::from(spread + 2) * (500 << round));
        tokio::time::sleep(pause).await;
    }
    Err(BrokerError::Busy("another broker is still storing the same message; retry".into()))
}

/// FIND_FIRST_SENDS.
pub(super) async fn first_sends(broker: &Broker, command: &Command) -> HandlerResult {
    super::bounded_body(command)?;
    let (query, core) = (command.json::<FirstSendsQuery>()?, broker.core());
    if query.keys.len() > limits::SEND_BATCH_MAX {
        let reason = format!("more than {} keys", limits::SEND_BATCH_MAX);
        return Err(BrokerError::InvalidParameter(reason));
    }
    if let Some(placement) = &query.placement {
        broker.learn_placement(super::job_queues::checked_name(&query.topic)?, placement)?;
        core.state.store().barrier().await?;
    }
    if !query.taken.is_empty() {
        let now_ms = broker.now();
        broker.absent_keys.lock().insert(now_ms, query.from.clone(), query.taken);
    }
    let serving = (!broker.absent_keys.lock().is_leaving).then(|| broker.name().to_owned());
    let mut answer = FirstSends { serving, by_id: query.by_id, ..FirstSends::default() };
    let origin = KeyOrigin { sender: query.sender.as_deref(), redriver: query.redriver.as_deref() };
    let (topic, by) = match query.by_id {
        true => (core.state.catalog().topic(&query.topic), Search::Id),
        false => (core.append.deduplicated_topic(&query.topic), Search::Key(origin)),
    };
    let Some(topic) = topic.filter(|_| query.from != broker.name()) else {
        return Ok(ok_json(&answer));
    };
    let (mut keys, mut claimed) = (Vec::new(), Vec::new());
    for key in &query.keys {
        let key = Digest::from_str_radix(key, 16)
            .map_err(|_| BrokerError::InvalidParameter("a key is no digest".into()))?;
        keys.push(Some(key));
        claimed.push(core.append.is_claimed(&topic, key));
    }
    let ids: Vec<_> = query.ids.iter().take(keys.len()).map(String::as_str).collect();
    let receipts = search_here(&core, &topic, (&keys, &ids), by).await?;
    for (index, (receipt, is_claimed)) in receipts.into_iter().zip(claimed).enumerate() {
        match receipt {
            Some(receipt) => answer.found.push((index, receipt)),
            None => answer.pending |= is_claimed,
        }
    }
    Ok(ok_json(&answer))
}
