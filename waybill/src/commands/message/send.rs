//! `waybill message send`: one message, or one per line.

use std::io::{IsTerminal, Read};
use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use clap::builder::NonEmptyStringValueParser;
use waybill_ops::clock;
use waybill_protocol::deduplication::{REPEAT_STATUS, UNCHECKED_STATUS};
use waybill_protocol::expiry::DEADLINE;
use waybill_protocol::grpc::v2;
use waybill_protocol::internal::job_queue::{STARTED, TENANT, UNIQUE_KEY, UNIQUE_UNTIL};
use waybill_protocol::job::{JobName, TRACESTATE};
use waybill_protocol::recall::RecallHandle;
use waybill_sidecar::messaging::IGNORED_DEADLINE;

use super::client::Endpoint;
use super::lines::Content;
use super::own_settings::OwnSettingArgs;
use super::send_lines;
use super::status::JobQuery;
use crate::client::{Client, JobOptions, MessageIds, Session, resource};
use crate::failure::Failure;
use crate::lines::BODY_BYTES_MAX;
use crate::output::{self, Format};
use crate::{names, quantity, timestamp};

#[derive(Debug, clap::Args)]
#[command(group = clap::ArgGroup::new("waits").args(["wait", "follow"]).multiple(true))]
pub(crate) struct SendArgs {
    #[command(flatten)]
    pub(super) endpoint: Endpoint,
    /// The topic to send to
    #[arg(long, value_parser = names::topic)]
    pub(super) topic: String,
    /// The body as text; without --body or --file, it is read from standard input
    #[arg(long, conflicts_with = "file")]
    body: Option<String>,
    /// Read the body from this file; - is standard input
    #[arg(long, value_name = "PATH")]
    file: Option<PathBuf>,
    /// Send each non-empty line of the input as a separate message
    #[arg(long, group = "by_line", conflicts_with = "body")]
    lines: bool,
    /// Like --lines, with a JSON object per line, as for a send over HTTP: body or bodyBase64, and
    /// optionally tag, keys, properties, messageGroup, priority, liteTopic, delayMs, deliverAt,
    /// expireAfterMs, expireAt, tenant, uniqueKey, messageId, once, and the job's own settings.
    /// `waybill message tail --output json` writes such lines
    #[arg(long, group = "by_line", conflicts_with_all = ["body", "lines"])]
    pub(super) json_lines: bool,
    /// Send lines with different keys, message groups or lite topics at the same time. If a line is
    /// rejected, later lines may still be stored; the error names them
    #[arg(long, requires = "by_line")]
    pub(super) parallel: bool,
    /// Wait until the job has ended, print its result, and exit with its outcome. With --topic,
    /// this needs --group
    #[arg(long, requires = "group", conflicts_with_all = ["lines", "json_lines"])]
    wait: bool,
    /// Like --wait, and show the state and the progress on standard error meanwhile
    #[arg(long, requires = "group", conflicts_with_all = ["lines", "json_lines"])]
    follow: bool,
    /// The consumer group to wait for
    #[arg(long, requires = "waits", value_parser = names::group)]
    group: Option<String>,
    /// Stop waiting after this time, with exit code 75. The job goes on
    #[arg(long, requires = "waits", value_name = "DURATION", value_parser = quantity::duration)]
    timeout: Option<Duration>,
    /// A tag to filter by. For a library's worker, this is the name of the function
    #[arg(long)]
    tag: Option<String>,
    /// A key by which the message can be found later; may be repeated
    #[arg(long = "key", value_name = "KEY")]
    keys: Vec<String>,
    /// A user property; may be repeated
    #[arg(long = "property", value_name = "KEY=VALUE", value_parser = quantity::pair)]
    properties: Vec<(String, String)>,
    /// The order key: jobs that share it run in order. Needs an ordered job queue, or a topic of
    /// type fifo
    #[arg(long, value_name = "GROUP", conflicts_with = "delay")]
    message_group: Option<String>,
    /// Higher priorities are delivered first. A plain topic needs the type priority
    #[arg(long, value_name = "N", conflicts_with = "message_group")]
    #[arg(value_parser = clap::value_parser!(i32).range(0..))]
    priority: Option<i32>,
    /// The lite topic below --topic, such as the id of a job (topic type lite)
    #[arg(long, value_name = "NAME", conflicts_with_all = ["delay", "message_group", "priority"])]
    lite_topic: Option<String>,
    /// Deliver after this time: 30s, 1h30m, 2d. A plain topic needs the type delay
    #[arg(long, value_name = "DURATION", value_parser = quantity::duration)]
    pub(super) delay: Option<Duration>,
    /// The job expires this long after it is due, and starts no further attempt. The groups of a
    /// plain topic need expiry turned on
    #[arg(long, value_name = "DURATION", value_parser = quantity::duration)]
    pub(super) expire_after: Option<Duration>,
    /// Choose the id, by which --once or a topic's deduplication recognises a duplicate
    #[arg(long, value_name = "MESSAGE_ID", conflicts_with_all = ["lines", "json_lines"])]
    id: Option<String>,
    /// Make the send idempotent: skip it if a broker already has this --id, or a line's messageId.
    /// Fails if a broker is unreachable
    #[arg(long, conflicts_with = "lines")]
    pub(super) once: bool,
    /// The job's tenant. The tenants of a job queue share its workers fairly
    #[arg(long, value_parser = NonEmptyStringValueParser::new())]
    tenant: Option<String>,
    /// Skip the send if the job queue has an unfinished job with this unique key
    #[arg(long, value_name = "KEY", value_parser = NonEmptyStringValueParser::new())]
    pub(super) unique_key: Option<String>,
    /// When the job frees its unique key. With started, a send during its run causes one more
    #[arg(long, requires = "unique_key", value_name = "WHEN", value_parser = ["ended", STARTED])]
    unique_until: Option<String>,
    #[command(flatten)]
    own: OwnSettingArgs,
}

impl SendArgs {
    pub(super) fn has_own_settings(&self) -> bool {
        self.own.properties().is_ok_and(|stated| !stated.is_empty())
    }

    /// Builds the message of `--body`, with a new id.
    pub(crate) fn single(&self) -> v2::Message {
        let body = Bytes::from(self.body.clone().unwrap_or_default());
        message(self, Content { body, ..Content::default() }, MessageIds::new().next())
    }
}

pub(super) async fn send(mut args: SendArgs, format: Format) -> Result<(), Failure> {
    args.properties.extend(args.own.properties()?);
    if args.unique_until.as_deref() == Some(STARTED) {
        args.properties.push((UNIQUE_UNTIL.to_owned(), STARTED.to_owned()));
    }
    if args.lines || args.json_lines {
        return send_lines::run(&args, format).await;
    }
    if args.once && args.id.is_none() {
        return Err(Failure::usage("--once needs an id to recognise a repeat").hint("--id ID"));
    }
    let options = JobOptions {
        is_once: args.once,
        has_unique_key: args.unique_key.is_some(),
        has_own_settings: args.has_own_settings(),
    };
    let content = Content { body: body(&args)?, ..Content::default() };
    let client = Client::connect(&args.endpoint.endpoint, "send", 0).await?;
    let session = Session::producer(&client, &args.topic).await?;
    let id = args.id.clone().unwrap_or_else(|| MessageIds::new().next());
    if let Some(group) = &args.group {
        let checked = client.check_job_calls(&args.topic, group).await;
        checked.map_err(|error| Failure::from(error).after("nothing was sent: cannot wait"))?;
    }
    let message = message(&args, content, id.clone());
    let due_ms = message
        .system_properties
        .as_ref()
        .and_then(|system| system.delivery_timestamp.as_ref())
        .map(millis);
    let (result, warnings) = client.send_job(message, options).await?;
    session.close().await?;
    let Some(result) = result else {
        return Err(Failure::failed("the server answered OK, but without a message id"));
    };
    note_unchecked("the message", &result);
    for warning in deadline_warning(&result).map(str::to_owned).iter().chain(&warnings) {
        output::note(warning);
    }
    if is_repeat(&result, &id) {
        note_repeat("the message", &result, &args.topic);
    }
    if let Some(group) = &args.group {
        let (id, topic) = (&result.message_id, &args.topic);
        output::progress(format, &format!("sent {id} to {topic}, waiting for {group}"));
        let query = JobQuery {
            client: &client,
            topic,
            group,
            name: JobName::Id(id),
            with_message: false,
            follow: args.follow,
        };
        return query.print_result(args.timeout, format).await;
    }
    if !result.recall_handle.is_empty() {
        let v2::SendResultEntry { message_id, recall_handle, .. } = &result;
        // A repeat has the first send's handle. Apache's handles have an adjusted time.
        let handle = recall_handle.parse::<RecallHandle>().ok();
        let due_ms = handle.filter(|it| it.position.is_some()).map(|it| it.time_ms).or(due_ms);
        let printed = serde_json::json!({"messageId": message_id, "recallHandle": recall_handle, "deliveryTimestamp": due_ms});
        return output::print(format, &printed, |_json| {
            let due = due_ms.map_or_else(
                || "later".to_owned(),
                |due_ms| format!("at {}", timestamp::text(due_ms)),
            );
            format!(
                "sent {message_id} to {}, to be delivered {due}\n  recall handle {recall_handle}",
                args.topic
            )
        });
    }
    let offset = if options.need_http() { None } else { Some(result.offset) };
    let printed = serde_json::json!({"messageId": result.message_id, "queueOffset": offset});
    output::print(format, &printed, |_json| format!("sent {} to {}", result.message_id, args.topic))
}

/// Returns whether the message with this id was not stored. An older server only changes the id.
pub(super) fn is_repeat(result: &v2::SendResultEntry, id: &str) -> bool {
    let is_marked = result.status.as_ref().is_some_and(|status| status.message == REPEAT_STATUS);
    is_marked || (!result.message_id.is_empty() && result.message_id != id)
}

/// Reports a repeat on standard error, because scripts rely on its output being the first one's.
pub(super) fn note_repeat(subject: &str, result: &v2::SendResultEntry, topic: &str) {
    output::note(&format!(
        "{subject} was not stored: it is a repeat of {} within the deduplication window of \
         {topic}, or while that job has its unique key or, with once, its id",
        result.message_id
    ));
}

/// Warns if a message was stored without the word of every broker.
pub(super) fn note_unchecked(subject: impl std::fmt::Display, result: &v2::SendResultEntry) {
    if result.status.as_ref().is_some_and(|status| status.message == UNCHECKED_STATUS) {
        output::note(&format!(
            "{subject} was stored, but may be a repeat: a broker did not answer"
        ));
    }
}

/// Returns the server's warning that no group heeds the message's deadline.
pub(super) fn deadline_warning(result: &v2::SendResultEntry) -> Option<&'static str> {
    (result.status.as_ref()?.message == IGNORED_DEADLINE).then_some(IGNORED_DEADLINE)
}

/// Reads a part of the trace context that a job or a traced shell passes on.
fn trace_variable(name: &str) -> Option<String> {
    let is_valid = |it: &String| (1..=512).contains(&it.len()) && !it.contains(char::is_control);
    std::env::var(name).ok().filter(is_valid)
}

pub(super) fn input(args: &SendArgs) -> Result<Box<dyn Read + Send>, Failure> {
    match &args.file {
        Some(path) if path.as_os_str() != "-" => match std::fs::File::open(path) {
            Ok(file) => Ok(Box::new(file)),
            Err(error) => Err(Failure::failed(format!("cannot read the body: {error}"))),
        },
        None if std::io::stdin().is_terminal() => {
            Err(Failure::usage("there is no body").hint("--body TEXT, --file PATH, or a pipe"))
        }
        _ => Ok(Box::new(std::io::stdin())),
    }
}

fn body(args: &SendArgs) -> Result<Bytes, Failure> {
    if let Some(text) = &args.body {
        return Ok(Bytes::from(text.clone()));
    }
    let mut bytes = Vec::new();
    let read = input(args)?.take(BODY_BYTES_MAX + 1).read_to_end(&mut bytes);
    let length = read.map_err(|error| Failure::failed(format!("cannot read the body: {error}")))?;
    if length as u64 > BODY_BYTES_MAX {
        return Err(Failure::usage(format!("the body is longer than {BODY_BYTES_MAX} bytes")));
    }
    Ok(Bytes::from(bytes))
}

/// Milliseconds since 1970.
fn millis(timestamp: &prost_types::Timestamp) -> i64 {
    timestamp.seconds.saturating_mul(1_000).saturating_add(i64::from(timestamp.nanos) / 1_000_000)
}

/// Builds a message. The content's own values add to those of the options, or replace them.
pub(super) fn message(args: &SendArgs, content: Content, message_id: String) -> v2::Message {
    let timestamp = |ms: i64| prost_types::Timestamp {
        seconds: ms / 1000,
        nanos: ((ms % 1000) * 1_000_000) as i32,
    };
    let now_ms = clock::now_ms();
    let delay_ms = args.delay.map(|delay| i64::try_from(delay.as_millis()).unwrap_or(i64::MAX));
    let due_ms = content.due_ms.or(delay_ms.map(|ms| now_ms.saturating_add(ms)));
    let message_group = content.message_group.or_else(|| args.message_group.clone());
    let priority = content.priority.or(args.priority);
    let lite_topic = content.lite_topic.or_else(|| args.lite_topic.clone());
    let message_type = match (&message_group, due_ms) {
        (Some(_), _) => v2::MessageType::Fifo,
        (None, _) if priority.is_some() => v2::MessageType::Priority,
        (None, Some(_)) => v2::MessageType::Delay,
        (None, None) if lite_topic.is_some() => v2::MessageType::Lite,
        (None, None) => v2::MessageType::Normal,
    };
    let deadline = args.expire_after.map(|after| {
        let after_ms = i64::try_from(after.as_millis()).unwrap_or(i64::MAX);
        let due_ms = due_ms.unwrap_or(0).max(now_ms);
        (DEADLINE.to_owned(), due_ms.saturating_add(after_ms).to_string())
    });
    let trace_context = trace_variable("TRACEPARENT");
    let trace_state = trace_context.as_ref().and_then(|_| trace_variable("TRACESTATE"));
    let trace_state = trace_state.map(|state| (TRACESTATE.to_owned(), state));
    let properties = trace_state.into_iter().chain(args.properties.iter().cloned()).chain(deadline);
    let own = [(TENANT, &args.tenant), (UNIQUE_KEY, &args.unique_key)].into_iter();
    let own = own.filter_map(|(name, value)| Some((name.to_owned(), value.clone()?)));
    v2::Message {
        topic: resource(&args.topic),
        user_properties: properties.chain(own).chain(content.properties).collect(),
        system_properties: Some(v2::SystemProperties {
            tag: content.tag.or_else(|| args.tag.clone()),
            keys: [args.keys.clone(), content.keys].concat(),
            message_id,
            body_encoding: v2::Encoding::Identity.into(),
            message_type: message_type.into(),
            born_timestamp: Some(timestamp(now_ms)),
            message_group,
            priority,
            lite_topic,
            trace_context,
            delivery_timestamp: due_ms.map(timestamp),
            ..Default::default()
        }),
        body: content.body,
    }
}
