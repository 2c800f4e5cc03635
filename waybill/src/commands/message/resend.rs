//! `waybill message resend`: sends a copy of a stored message.

use waybill_ops::clock;
use waybill_protocol::message::{StoredMessage, properties, sys_flag};
use waybill_protocol::names::DLQ_PREFIX;
use waybill_protocol::remoting::codes::request;
use waybill_protocol::remoting::{
    Command as Remoting, SendMessageRequestHeader, ViewMessageRequestHeader,
};

use crate::broker::{Address, Broker};
use crate::client::MessageIds;
use crate::failure::Failure;
use crate::names;
use crate::output::{self, Format};

/// The reserved properties that belong to a message's content. The others describe one send.
const KEPT: [&str; 3] = [properties::TAGS, properties::KEYS, properties::SHARDING_KEY];

#[derive(Debug, clap::Args)]
pub(crate) struct ResendArgs {
    #[command(flatten)]
    address: Address,
    /// The topic
    #[arg(long, value_parser = topic)]
    topic: String,
    /// The message's position in the log, from `waybill message describe --output json`
    #[arg(long, value_parser = clap::value_parser!(i64).range(0..))]
    position: i64,
}

fn topic(text: &str) -> Result<String, String> {
    match text.starts_with(DLQ_PREFIX) {
        true => Err("dead letters cannot be sent again; use `waybill message redrive`".to_owned()),
        false => names::topic(text),
    }
}

pub(super) async fn run(args: ResendArgs, format: Format) -> Result<(), Failure> {
    let id = args.apply(&args.address.broker()).await?;
    let printed = serde_json::json!({"topic": args.topic, "messageId": id});
    output::print(format, &printed, |_json| format!("sent again as {id}"))
}

impl ResendArgs {
    /// Sends the copy and returns its id.
    pub(crate) async fn apply(&self, broker: &Broker) -> Result<String, Failure> {
        let header =
            ViewMessageRequestHeader { offset: self.position, topic: Some(self.topic.clone()) };
        let mut answer = broker
            .call_ok(Remoting::request(request::VIEW_MESSAGE_BY_ID).with_header(&header))
            .await?;
        let message = StoredMessage::decode(&mut answer.body)
            .map_err(|error| Failure::failed(format!("the message cannot be read: {error}")))?;
        let id = MessageIds::new().next();
        let mut copied = String::new();
        for (name, value) in properties::iter(&message.properties) {
            if KEPT.contains(&name) || !properties::is_reserved(name) {
                properties::add(&mut copied, name, value);
            }
        }
        properties::add(&mut copied, properties::UNIQ_KEY, &id);
        // A message group is ordered only within one queue.
        let is_ordered = properties::get(&copied, properties::SHARDING_KEY).is_some();
        let header = SendMessageRequestHeader {
            producer_group: self.topic.clone(),
            topic: self.topic.clone(),
            default_topic: "TBW102".to_owned(),
            queue_id: if is_ordered { message.queue_id } else { -1 },
            sys_flag: message.sys_flag & (sys_flag::COMPRESSED | sys_flag::COMPRESSION),
            born_timestamp: clock::now_ms(),
            flag: message.flag,
            properties: Some(copied),
            ..Default::default()
        };
        let send = Remoting::request(request::SEND_MESSAGE_V2).with_header(&header);
        broker.call_ok(send.with_body(message.body)).await?;
        Ok(id)
    }
}
