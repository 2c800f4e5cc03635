//! `waybill message receive`. A message is acknowledged only after it has been written.

use std::io::IsTerminal;
use std::time::Duration;

use serde::Serialize;
use waybill_ops::text::printable;
use waybill_protocol::grpc::v2;

use super::client::Endpoint;
use super::printed::content;
use crate::body::Body;
use crate::client::{self, Client, ReceiveOptions, Session};
use crate::failure::Failure;
use crate::output::{self, Format};
use crate::{names, quantity, terminal};

/// The servers' default bounds for a long poll.
const WAIT_MIN: Duration = Duration::from_secs(5);
const WAIT_MAX: Duration = Duration::from_secs(20);

#[derive(Debug, clap::Args)]
pub(crate) struct ReceiveArgs {
    #[command(flatten)]
    pub(super) endpoint: Endpoint,
    /// The topic to receive from
    #[arg(long, value_parser = names::topic)]
    topic: String,
    /// The consumer group
    #[arg(long, value_parser = names::group)]
    group: String,
    /// Receive only messages with one of these tags, separated by ||
    #[arg(long, value_name = "TAGS", default_value = "*")]
    tags: String,
    /// Receive only messages whose properties meet this SQL92 condition
    #[arg(long, value_name = "CONDITION", conflicts_with = "tags")]
    sql: Option<String>,
    /// Confirm that the whole group permanently skips the messages that do not match the filter. A
    /// filter typed at a terminal needs this option; a script only gets a warning
    #[arg(long)]
    skip_others: bool,
    /// Maximum number of messages to receive
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(i32).range(1..=32))]
    max: i32,
    /// How long the messages stay invisible to others, 10s to 12h
    #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = quantity::duration)]
    invisible: Duration,
    /// How long to wait for the first message; servers allow 5s to 20s
    #[arg(long, value_name = "DURATION", default_value = "5s", value_parser = wait)]
    wait: Duration,
    /// Acknowledge the messages once they are written, so that they are not redelivered
    #[arg(long)]
    ack: bool,
    /// Write only the bodies, unchanged; with --max above 1, a line break follows each. Receipt
    /// handles go to standard error
    #[arg(long)]
    raw: bool,
}

/// Rejects waits that a server would silently clamp.
fn wait(text: &str) -> Result<Duration, String> {
    let wait = quantity::duration(text)?;
    let allowed = WAIT_MIN..=WAIT_MAX;
    if allowed.contains(&wait) { Ok(wait) } else { Err("servers wait from 5s to 20s".to_owned()) }
}

/// A message as it is printed.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct ReceivedMessage {
    message_id: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    tag: Option<String>,
    keys: Vec<String>,
    properties: std::collections::BTreeMap<String, String>,
    delivery_attempt: i32,
    #[serde(flatten)]
    body: Body,
    receipt_handle: String,
    acked: bool,
}

pub(super) async fn receive(args: ReceiveArgs, format: Format) -> Result<(), Failure> {
    if args.raw && format == Format::Json {
        return Err(Failure::usage("--raw cannot be combined with --output json"));
    }
    let is_filtered = args.sql.is_some() || !matches!(args.tags.trim(), "*" | "");
    let skipping = (is_filtered && !args.skip_others).then(|| {
        format!(
            "group {} skips the messages that do not match, and never receives them",
            args.group
        )
    });
    // Scripts that filter keep working, with a warning.
    let is_person =
        format == Format::Text && std::io::stdout().is_terminal() && terminal::is_typed();
    if let Some(skipping) = skipping.as_ref().filter(|_| is_person) {
        return Err(Failure::usage(format!("with a filter, {skipping}"))
            .hint("waybill message peek only looks; --skip-others receives anyway"));
    }
    let client = Client::connect(&args.endpoint.endpoint, "receive", 0).await?;
    if !args.ack && client.lacks_group(&args.topic, &args.group).await {
        let ReceiveArgs { topic, group, .. } = &args;
        return Err(Failure::failed(format!(
            "CONSUMER_GROUP_NOT_FOUND: there is no group {group}, and a new one would keep all \
             messages of {topic} until it has acknowledged them"
        ))
        .hint("waybill message peek only looks; --ack or waybill group create makes the group"));
    }
    let filter = args.sql.as_deref().map_or_else(|| client::tags(&args.tags), client::sql);
    let session =
        Session::filtered_consumer(&client, &args.topic, &args.group, filter.clone()).await?;
    output::progress(
        format,
        &format!("waiting up to {} for messages …", quantity::millis(args.wait.as_millis() as i64)),
    );
    let what = ReceiveOptions {
        topic: args.topic.clone(),
        group: args.group.clone(),
        tags: args.tags.clone(),
        max: args.max,
        invisible: args.invisible,
        wait: args.wait,
        renew: false,
    };
    let messages = client.receive_filtered(&what, filter).await.map_err(|error| {
        let group = &args.group;
        match error.is_paused() {
            true => Failure::failed(format!("{}: the group {group} is paused", error.label()))
                .hint(format!("waybill group resume '{group}'")),
            false => Failure::from(error),
        }
    })?;
    let done = hand_over(&client, &args, messages, format).await;
    // Without this the client would count as lost, and its leases would be released early.
    let closed = session.close().await;
    done?;
    closed?;
    if let Some(skipping) = skipping {
        output::note(&format!("warning: {skipping}; waybill message peek only looks"));
    }
    Ok(())
}

/// Writes the messages, and then acknowledges them if that was asked for.
async fn hand_over(
    client: &Client,
    args: &ReceiveArgs,
    messages: Vec<v2::Message>,
    format: Format,
) -> Result<(), Failure> {
    let separator: &[u8] = if args.max > 1 { b"\n" } else { b"" };
    let raw: Vec<_> = messages.iter().flat_map(|one| [&one.body[..], separator]).collect();
    let raw = args.raw.then(|| raw.concat());
    // The output precedes the ack, so only the exit code can tell that an ack failed.
    let describe = |message| ReceivedMessage { acked: args.ack, ..ReceivedMessage::from(message) };
    let received: Vec<_> = messages.into_iter().map(describe).collect();
    let written = match raw {
        Some(bodies) => output::write_body(&bodies),
        None => {
            let printed = output::render(format, &received, |all| text(all, args.invisible))?;
            output::write_bytes(printed.as_bytes())
        }
    };
    if !args.ack || received.is_empty() {
        for message in received.iter().filter(|_| args.raw) {
            output::note(&format!("handle {}", message.receipt_handle));
        }
        return written.map(drop);
    }
    let count = output::counted(received.len() as u64, "message", "messages");
    let kept = format!("{count} not acknowledged, to be redelivered");
    if !written.map_err(|failure| failure.after(&kept))? {
        return Err(Failure::failed("the reader of the output has gone").after(&kept));
    }
    let deliveries =
        received.iter().map(|one| client::receipt(&one.message_id, &one.receipt_handle)).collect();
    let results = client.ack(&args.topic, &args.group, deliveries).await;
    let results = results.map_err(|error| Failure::from(error).after(&kept))?;
    let failed = received.iter().zip(&results).filter(|(_, result)| result.is_err());
    let failed: Vec<_> = failed.map(|(message, _)| printable(&message.message_id)).collect();
    results.into_iter().collect::<Result<(), _>>().map_err(|error| {
        Failure::from(error).after(&format!("written but not acknowledged: {}", failed.join(", ")))
    })
}

fn text(received: &[ReceivedMessage], invisible: Duration) -> String {
    let mut out = String::new();
    for message in received {
        let id = printable(&message.message_id);
        out += &format!("message {id}, delivery {}\n", message.delivery_attempt);
        out += &content(message.tag.as_deref(), &message.keys, &message.properties, &message.body);
        match message.acked {
            true => out += "  acknowledged\n",
            false => out += &output::field("handle", &message.receipt_handle),
        }
    }
    let open = received.iter().filter(|message| !message.acked).count();
    match (received.len(), open) {
        (0, _) => out.push_str("no message\n"),
        (_, 0) => {}
        (_, open) => out.push_str(&format!(
            "{open} to be acknowledged within {}, or they are redelivered\n",
            quantity::millis(invisible.as_millis() as i64)
        )),
    }
    out
}

impl From<v2::Message> for ReceivedMessage {
    fn from(message: v2::Message) -> Self {
        let system = message.system_properties.unwrap_or_default();
        Self {
            message_id: system.message_id,
            tag: system.tag,
            keys: system.keys,
            properties: message.user_properties.into_iter().collect(),
            delivery_attempt: system.delivery_attempt.unwrap_or_default(),
            body: Body::from(&message.body[..]),
            receipt_handle: system.receipt_handle.unwrap_or_default(),
            acked: false,
        }
    }
}
