//! Lite topics, sent and read directly at one broker while the faults of the run hit it.
//!
//! Two members of a shared group subscribe once, each to two of three names. A wildcard group reads
//! all of them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use parking_lot::Mutex;
use waybill_protocol::handle::{ReceiptHandle, TopicType};
use waybill_protocol::message::{StoredMessage, properties};
use waybill_protocol::remoting::codes::{own, request, response};
use waybill_protocol::remoting::{
    AckMessageRequestHeader, Command, CreateTopicRequestHeader, LiteAction, LiteSubscription,
    LiteSubscriptions, PopMessageRequestHeader, PopMessageResponseHeader, SendMessageRequestHeader,
    SubscriptionGroupConfig,
};

use crate::broker::BrokerNode;
use crate::known_bugs::Bug;
use crate::rng::Rng;
use crate::sim::Sim;

const PARENT: &str = "streams";
const NAMES: [&str; 3] = ["a", "b", "c"];
/// Client, group and names. The last reads all.
const MEMBERS: [(&str, &str, &[&str]); 3] =
    [("lite-0", "shared", &["a", "b"]), ("lite-1", "shared", &["b", "c"]), ("lite-2", "all", &[])];
/// Shorter than every `clientGoneAfter`, since no sidecar vouches for the members.
const INVISIBLE_MS: i64 = 2_000;
/// The time after the faults within which every confirmed message must be finished.
const SETTLE_MS: i64 = 60_000;

/// One delivery, as its member has seen it.
#[derive(Clone, Copy, Default)]
struct Delivery {
    attempts: i32,
    /// The broker's process, and its time of the pop.
    process: Option<u64>,
    pop_time: i64,
    seen_ms: i64,
    /// The earliest end of the lease.
    end_ms: i64,
}

/// What is known of one message in one group.
#[derive(Default)]
struct Fate {
    latest: Delivery,
    ack_sent: bool,
    acked: bool,
}

#[derive(Default)]
struct Facts {
    /// The numbers of the confirmed messages, with their lite topics.
    confirmed: BTreeMap<usize, &'static str>,
    fates: BTreeMap<(&'static str, usize), Fate>,
    /// The message at each offset of each lite topic.
    offsets: BTreeMap<(String, String), usize>,
}

struct Streams {
    sim: Arc<Sim>,
    broker: Arc<BrokerNode>,
    facts: Mutex<Facts>,
}

/// Returns whether a run has lite topics.
pub(crate) fn is_included(sim: &Sim, seed: u64) -> bool {
    let fits_bug = sim.bug.is_none_or(|bug| bug == Bug::LiteSubscriptionsLost);
    matches!(seed % 18, 7 | 13) && !sim.plan.moving && fits_bug
}

/// Sends and reads until the faults are over and all is finished.
pub(crate) async fn exercise(sim: Arc<Sim>, broker: Arc<BrokerNode>, seed: u64) {
    let streams = Streams { sim, broker, facts: Mutex::default() };
    streams.prepare().await;
    let readers = futures::future::join_all((0..MEMBERS.len()).map(|n| streams.read(n, seed)));
    tokio::select! {
        biased;
        () = async { streams.send(seed).await; streams.settle().await } => {}
        _never = readers => {}
    }
}

fn subscription(member: usize, action: LiteAction) -> Command {
    let (client, group, names) = MEMBERS[member];
    let change = LiteSubscription {
        action,
        client_id: client.into(),
        group: group.into(),
        topic: PARENT.into(),
        lite_topic_set: names.iter().map(|name| (*name).to_owned()).collect(),
        offset_option: None,
    };
    let body = LiteSubscriptions { subscription_set: vec![change] };
    Command::request(request::LITE_SUBSCRIPTION_CTL).with_json(&body)
}

impl Streams {
    async fn succeeds(&self, command: Command) -> Option<Command> {
        self.broker.call_unaudited(command).await.filter(|it| it.code == response::SUCCESS)
    }

    fn broken(&self, what: String) {
        self.sim.audit().violation(format!("lite topics: {what}"));
    }

    async fn prepare(&self) {
        let topic = CreateTopicRequestHeader {
            attributes: Some("+message.type=LITE".into()),
            ..CreateTopicRequestHeader::new(PARENT, 2)
        };
        let group = |name: &str, more: &[(&str, &str)]| {
            let attributes = [("lite.bind.topic", PARENT)].into_iter().chain(more.iter().copied());
            let config = SubscriptionGroupConfig {
                group_name: name.into(),
                retry_max_times: 10_000,
                attributes: attributes.map(|(key, value)| (key.into(), value.into())).collect(),
                ..Default::default()
            };
            Command::request(request::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP).with_json(&config)
        };
        for command in [
            Command::request(request::UPDATE_AND_CREATE_TOPIC).with_header(&topic),
            group("shared", &[]),
            group("all", &[("lite.sub.wildcard", "*")]),
            subscription(0, LiteAction::PartialAdd),
            subscription(1, LiteAction::PartialAdd),
        ] {
            while self.succeeds(command.clone()).await.is_none() {
                self.sim.sleep(500).await;
            }
        }
    }

    async fn send(&self, seed: u64) {
        let mut rng = Rng::new(seed);
        for number in (0..).take_while(|_| !self.sim.is_healed()) {
            let (name, mut raw) = (*rng.pick(&NAMES), String::new());
            properties::set(&mut raw, properties::LITE_TOPIC, name);
            let header = SendMessageRequestHeader {
                topic: PARENT.into(),
                queue_id: -1,
                properties: Some(raw),
                ..Default::default()
            };
            let send = Command::request(request::SEND_MESSAGE_V2).with_header(&header);
            if self.succeeds(send.with_body(format!("{number}"))).await.is_some() {
                self.facts.lock().confirmed.insert(number, name);
            }
            let pause_ms = *rng.pick(&[1, 1, 300, 1_500]);
            self.sim.sleep(pause_ms).await;
        }
    }

    async fn settle(&self) {
        let end = self.sim.now() + SETTLE_MS;
        loop {
            let unfinished: BTreeSet<_> = {
                let facts = self.facts.lock();
                let all = facts.confirmed.keys().flat_map(|n| [("shared", *n), ("all", *n)]);
                all.filter(|key| !facts.fates.get(key).is_some_and(|it| it.ack_sent)).collect()
            };
            if unfinished.is_empty() {
                return;
            }
            if self.sim.now() > end {
                return self.broken(format!("{unfinished:?} are not delivered"));
            }
            self.sim.sleep(500).await;
        }
    }

    async fn read(&self, member: usize, seed: u64) {
        let ((client, group, _), mut rng) = (MEMBERS[member], Rng::new(seed + 1 + member as u64));
        loop {
            let (process, began) = (self.broker.process(), self.sim.now());
            if self.sim.has_bug(Bug::LiteSubscriptionsLost) && process > Some(1) {
                self.succeeds(subscription(member, LiteAction::CompleteRemove)).await;
            }
            let header = PopMessageRequestHeader {
                consumer_group: group.into(),
                topic: PARENT.into(),
                queue_id: -1,
                max_msg_nums: *rng.pick(&[1, 3, 32]),
                invisible_time: INVISIBLE_MS,
                poll_time: 3_000,
                client_id: Some(client.into()),
                ..Default::default()
            };
            let pop = Command::request(own::POP_LITE_TOPICS).with_header(&header);
            let Some(answer) = self.succeeds(pop).await else {
                self.sim.sleep(200).await;
                continue;
            };
            let pop_time = answer.header::<PopMessageResponseHeader>().expect("a header").pop_time;
            let messages = StoredMessage::decode_all(answer.body).expect("messages");
            let seen_ms = self.sim.now();
            let pop =
                Delivery { attempts: 0, process, pop_time, seen_ms, end_ms: began + INVISIBLE_MS };
            let numbers = self.check(member, &messages, pop);
            for (message, number) in messages.iter().zip(numbers) {
                self.sim.sleep(rng.within(0..=100)).await;
                if !self.sim.is_healed() && rng.chance(100) {
                    break;
                }
                self.facts.lock().fates.entry((group, number)).or_default().ack_sent = true;
                if self.succeeds(self.ack(group, message, pop_time)).await.is_some() {
                    self.facts.lock().fates.entry((group, number)).or_default().acked = true;
                }
            }
        }
    }

    fn ack(&self, group: &str, message: &StoredMessage, pop_time: i64) -> Command {
        let (queue_id, offset) = (message.queue_id, message.queue_offset);
        let handle = ReceiptHandle {
            start_offset: 0,
            pop_time,
            invisible_time: INVISIBLE_MS,
            revive_queue_id: 0,
            topic_type: TopicType::Normal,
            broker_name: self.broker.name.clone(),
            queue_id,
            offset,
            commit_log_offset: None,
        };
        Command::request(request::ACK_MESSAGE).with_header(&AckMessageRequestHeader {
            consumer_group: group.into(),
            topic: PARENT.into(),
            queue_id,
            extra_info: handle.to_string(),
            offset,
        })
    }

    /// Checks the messages of one response, and returns their numbers.
    fn check(&self, member: usize, all: &[StoredMessage], pop: Delivery) -> Vec<usize> {
        let ((client, group, names), mut numbers) = (MEMBERS[member], Vec::new());
        let Facts { confirmed, fates, offsets } = &mut *self.facts.lock();
        for message in all {
            let property = |name| properties::get(&message.properties, name).unwrap_or_default();
            let name = property(properties::LITE_TOPIC);
            let number: usize = String::from_utf8_lossy(&message.body).parse().expect("a number");
            self.sim.log(client, format_args!("received {number} of {name}"));
            let broken =
                |what: &str| self.broken(format!("{client} gets {number} of {name} {what}"));
            if !names.is_empty() && !names.contains(&name) {
                broken("without a subscription");
            }
            let is_open = |n: &usize| !fates.get(&(group, *n)).is_some_and(|fate| fate.ack_sent);
            let mut earlier = confirmed.range(..number).filter(|(_, other)| **other == name);
            if earlier.any(|(n, _)| is_open(n) && !numbers.contains(n)) {
                broken("ahead of an unfinished message");
            }
            let offset = property(properties::INNER_MULTI_QUEUE_OFFSET).to_owned();
            if *offsets.entry((name.to_owned(), offset)).or_insert(number) != number {
                broken("at the offset of another message");
            }
            let fate = fates.entry((group, number)).or_default();
            if fate.acked {
                broken("after its ack");
            }
            let mut first = fate.latest;
            let mut second = Delivery { attempts: message.reconsume_times + 1, ..pop };
            // One slow sync can end the writes of two pops, whose responses then come in any order.
            if first.process == second.process && second.pop_time < first.pop_time {
                std::mem::swap(&mut first, &mut second);
            }
            if second.attempts < first.attempts {
                broken("with fewer attempts than before");
            }
            if first.process == self.broker.process() && second.seen_ms < first.end_ms - 10 {
                broken("during its lease");
            }
            self.sim.audit().note(if first.attempts > 0 { "lite_again" } else { "lite" });
            fate.latest = second;
            numbers.push(number);
        }
        numbers
    }
}
