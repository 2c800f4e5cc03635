//! RocketMQ's remoting clients, imitated request by request.

mod appearance;
mod bad_input;
pub(crate) mod cases;
mod offsets;
mod properties;
mod pulls;
mod readers;
mod restarts;
mod tools;
mod topics;
mod traps;
mod users;

use std::sync::Arc;

use serde_json::{Value, json};
use tokio::sync::{Mutex, mpsc};
use waybill_broker::{Broker, Channel, Peer};
use waybill_protocol::message::StoredMessage;
use waybill_protocol::remoting::codes::{request, response};
use waybill_protocol::remoting::{Command, Language};

use crate::support::{LIMIT, Rig};

/// A Java client in consumer group "g" and producer group "p", with the id `c<connection>`.
struct Client {
    broker: Arc<Broker>,
    peer: Peer,
    language: Language,
    inbox: Mutex<mpsc::Receiver<Command>>,
}

/// Builds a request about queue 0 of topic "t" in group "g"; `fields` add to that or replace it.
pub(crate) fn command(code: i32, fields: &[(&str, &str)]) -> Command {
    let usual = [("consumerGroup", "g"), ("group", "g"), ("topic", "t"), ("queueId", "0")];
    Command { ext: usual.iter().chain(fields).copied().collect(), ..Command::request(code) }
}

fn with_json(code: i32, body: &Value) -> Command {
    Command::request(code).with_body(body.to_string())
}

pub(crate) fn pull(offset: u64, fields: &[(&str, &str)]) -> Command {
    let offset = offset.to_string();
    let usual = [("queueOffset", offset.as_str()), ("maxMsgNums", "32"), ("sysFlag", "0")];
    command(request::PULL_MESSAGE, &[&usual, fields].concat())
}

/// Builds the send of a message with id "m" to queue 0; `fields` replace those of the header.
fn send(topic: &str, pairs: &[(&str, &str)], fields: &[(&str, &str)]) -> Command {
    let mut request = Rig::send_command(topic, "m", None, "m");
    let pairs = [("UNIQ_KEY", "m")].iter().chain(pairs).copied();
    request.ext.set("i", waybill_protocol::message::properties::encode(pairs).unwrap());
    for (name, value) in [("e", "0")].iter().chain(fields) {
        request.ext.set(name, *value);
    }
    request
}

pub(crate) fn messages(answer: &Command) -> Vec<StoredMessage> {
    StoredMessage::decode_all(answer.body.clone()).unwrap()
}

/// Returns the code, the offsets and the next offset of a pull's response.
fn summary(answer: &Command) -> (i32, Vec<i64>, u64) {
    let next = answer.ext.get("nextBeginOffset").unwrap_or_else(|| panic!("{answer:?}"));
    let offsets = messages(answer).iter().map(|one| one.queue_offset).collect();
    (answer.code, offsets, next.parse().unwrap())
}

/// Returns a broker with group "g" and `count` unread messages in the one queue of topic "t".
async fn rig_with(count: usize) -> Rig {
    let (rig, _) = Rig::with_messages(0).await;
    for number in 0..count {
        rig.send("t", &format!("m{number}")).await;
    }
    rig
}

impl Client {
    async fn join(rig: &Rig, connection: u64) -> Self {
        Self::join_as(rig, connection, "CONSUME_PASSIVELY", "CLUSTERING").await
    }

    async fn join_as(rig: &Rig, connection: u64, kind: &str, model: &str) -> Self {
        let client = Self::connect(rig, connection);
        client.heartbeat(&format!("c{connection}"), kind, model, "*").await;
        client
    }

    /// Opens a connection that has carried no heartbeat, as after a restart.
    fn connect(rig: &Rig, connection: u64) -> Self {
        let (sender, inbox) = mpsc::channel(64);
        let channel = Channel::new(move |request| sender.try_send(request).is_ok());
        let peer = Peer { connection, ..Peer::local_with(channel) };
        Self {
            broker: Arc::clone(&rig.broker),
            peer,
            language: Language::Java,
            inbox: Mutex::new(inbox),
        }
    }

    async fn heartbeat(&self, id: &str, kind: &str, model: &str, tags: &str) {
        let topics = ["t", "%RETRY%g"].map(|topic| json!({"topic": topic, "subString": tags}));
        let beat = json!({
            "clientID": id,
            "producerDataSet": [{"groupName": "p"}],
            "consumerDataSet": [{
                "groupName": "g", "consumeType": kind, "messageModel": model,
                "subscriptionDataSet": topics,
            }],
        });
        self.ok(with_json(request::HEART_BEAT, &beat)).await;
    }

    /// Commits as consumers do on their timers.
    async fn commit_oneway(&self, offset: &str) {
        let commit = command(request::UPDATE_CONSUMER_OFFSET, &[("commitOffset", offset)]);
        let commit = Command { language: Language::Java, flag: 2, ..commit };
        assert!(self.broker.handle_boxed(&self.peer, commit).await.is_none());
    }

    async fn call(&self, request: Command) -> Command {
        let call =
            self.broker.handle_boxed(&self.peer, Command { language: self.language, ..request });
        tokio::time::timeout(LIMIT, call).await.expect("a response in time").unwrap()
    }

    async fn ok(&self, request: Command) -> Command {
        let answer = self.call(request).await;
        assert_eq!(answer.code, response::SUCCESS, "{:?}", answer.remark);
        answer
    }

    async fn json(&self, request: Command) -> Value {
        serde_json::from_slice(&self.ok(request).await.body).unwrap()
    }

    async fn pull(&self, offset: u64) -> (i32, Vec<i64>, u64) {
        summary(&self.call(pull(offset, &[])).await)
    }

    async fn commit(&self, offset: &str) {
        self.ok(command(request::UPDATE_CONSUMER_OFFSET, &[("commitOffset", offset)])).await;
    }

    async fn position(&self) -> u64 {
        let answer = self.ok(command(request::QUERY_CONSUMER_OFFSET, &[])).await;
        answer.ext.get("offset").unwrap().parse().unwrap()
    }

    async fn leave(&self) {
        let id = format!("c{}", self.peer.connection);
        self.ok(command(request::UNREGISTER_CLIENT, &[("clientID", &id)])).await;
    }

    /// Responds to the broker's next call with the body "done", and returns that call.
    async fn respond(&self) -> Command {
        loop {
            let call = self.inbox.lock().await.recv().await.unwrap();
            if !call.is_oneway() {
                let answer = Command::response(response::SUCCESS, "").with_body("done");
                assert!(self.peer.channel.complete(answer.reply_to(&call)));
                return call;
            }
        }
    }
}
