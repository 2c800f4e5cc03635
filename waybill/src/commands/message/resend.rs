//! `waybill message resend`: sends a copy of a stored message.

use waybill_admin::messages;
use waybill_ops::clock;
use waybill_protocol::message::{StoredMessage, properties};
use waybill_protocol::names::DLQ_PREFIX;

use crate::broker::{Address, Broker};
use crate::client::MessageIds;
use crate::failure::Failure;
use crate::names;
use crate::output::{self, Format, quote};

/// The reserved properties that belong to a message's content. The others describe one send.
const KEPT: [&str; 5] = [
    properties::TAGS,
    properties::KEYS,
    properties::SHARDING_KEY,
    properties::PRIORITY,
    properties::LITE_TOPIC,
];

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
    args.address.needs_one("--position")?;
    let id = args.apply(&args.address.broker()).await?;
    let printed = serde_json::json!({"topic": args.topic, "messageId": id});
    output::print(format, &printed, |_json| format!("sent again as {id}"))
}

impl ResendArgs {
    /// Sends the copy and returns its id.
    pub(crate) async fn apply(&self, broker: &Broker) -> Result<String, Failure> {
        let message = broker.ask(messages::at_position(&self.topic, self.position)).await?;
        let id = MessageIds::new().next();
        let mut copied = String::new();
        for (name, value) in properties::iter(&message.properties) {
            if KEPT.contains(&name) || !properties::is_reserved(name) {
                properties::add(&mut copied, name, value);
            }
        }
        // The copy of an expired job would expire at once.
        properties::remove(&mut copied, waybill_protocol::expiry::DEADLINE);
        properties::add(&mut copied, properties::UNIQ_KEY, &id);
        // A message group is ordered only within one queue.
        let is_ordered = properties::get(&copied, properties::SHARDING_KEY).is_some();
        let copy = StoredMessage {
            topic: self.topic.clone(),
            queue_id: if is_ordered { message.queue_id } else { -1 },
            born_timestamp: clock::now_ms(),
            properties: copied,
            ..message
        };
        if !broker.ask(messages::offer_copy(&self.topic, copy)).await? {
            let topic = &self.topic;
            let problem = format!(
                "the copy was not stored: it is a repeat within the deduplication window of {topic}"
            );
            let describe = format!("waybill topic describe {}", quote(topic));
            return Err(Failure::failed(problem).hint(describe));
        }
        Ok(id)
    }
}
