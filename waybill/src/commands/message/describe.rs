//! `waybill message describe`: where a message is, and what each group has done with it.

use std::collections::BTreeMap;

use serde::Serialize;
use waybill_admin::{groups, search};
use waybill_ops::text::printable;
use waybill_protocol::blocked::{Backlog, Blocked, Explanation};
use waybill_protocol::remoting::admin::{DescribeAnswer, MessageDescription};

use crate::broker::{Address, Broker};
use crate::failure::Failure;
use crate::monitor::{lacks_group, reason_text};
use crate::output::{self, Format};
use crate::{names, timestamp};

/// Maximum searches per command. Each scans tens of thousands of messages.
const ROUNDS_MAX: usize = 100_000;

#[derive(Debug, clap::Args)]
pub(crate) struct DescribeArgs {
    #[command(flatten)]
    address: Address,
    /// The topic
    #[arg(long, value_parser = names::topic)]
    topic: String,
    /// The message id assigned by the producer or by the broker
    #[arg(long, value_name = "MESSAGE_ID", required_unless_present = "key")]
    id: Option<String>,
    /// A key of the message, instead of its id
    #[arg(long, conflicts_with = "id")]
    key: Option<String>,
}

/// A message with the reasons why it waits.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct ExplainedMessage {
    #[serde(flatten)]
    message: MessageDescription,
    /// Why it is in no queue yet, or before no group.
    #[serde(skip_serializing_if = "Option::is_none")]
    waiting: Option<Blocked>,
    /// Why it waits, by group.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    waiting_in: BTreeMap<String, Blocked>,
}

impl ExplainedMessage {
    fn new(message: MessageDescription, explanation: &Explanation) -> Self {
        let mut waiting_in = BTreeMap::new();
        for state in &message.groups {
            if let Some(reason) = explanation.of_message(message.position, Some(&state.group)) {
                waiting_in.insert(state.group.clone(), reason.clone());
            }
        }
        let mut waiting = explanation.of_message(message.position, None).cloned();
        if lacks_group(&message) {
            waiting = Some(Blocked::NoGroup);
        }
        Self { message, waiting, waiting_in }
    }

    /// Accounts for the slots and limits that jobs on other brokers occupy.
    async fn correct(&mut self, address: &Address) {
        for state in self.message.groups.iter().filter(|state| state.state == "Ready") {
            let group = &state.group;
            let parts = address.each(async |broker| {
                let (_, mut explanation) =
                    broker.ask_why(groups::counts(Some(group), None)).await?;
                Ok(explanation.groups.remove(group).unwrap_or_default())
            });
            // A user who may not count the group keeps the reason of the message's broker.
            let Ok(parts) = parts.await else { continue };
            let parts: Vec<_> = parts.found.into_iter().map(|(_, backlog)| backlog).collect();
            let local = self.waiting_in.remove(group);
            if let Some(reason) = Backlog::over_brokers(&parts).correct(&self.message.topic, local)
            {
                self.waiting_in.insert(group.clone(), reason);
            }
        }
    }
}

pub(crate) async fn run(args: DescribeArgs, format: Format) -> Result<(), Failure> {
    let mut results = args.address.each(async |broker| find(broker, &args, format).await).await?;
    // A broker that has failed would make each further request wait.
    if results.is_cluster && results.outcome.is_ok() {
        for message in results.found.iter_mut().flat_map(|(_, messages)| messages) {
            message.correct(&args.address).await;
        }
    }
    results.print(format, &[], |messages| messages.iter().map(text).collect())
}

async fn find(
    broker: &Broker,
    args: &DescribeArgs,
    format: Format,
) -> Result<Vec<ExplainedMessage>, Failure> {
    let (mut since, mut until) = (0, i64::MAX);
    let (mut answer, mut explanation) = broker.describe(args, since, until).await?;
    for _round in 0..ROUNDS_MAX {
        let Some(cut_at) = answer.cut_at.filter(|_| answer.messages.is_empty()) else { break };
        let before = (since, until);
        if answer.oldest_first {
            since = cut_at
        } else {
            until = cut_at
        }
        if (since, until) == before {
            break;
        }
        output::progress(format, &format!("searched up to {} …", timestamp::text(cut_at)));
        (answer, explanation) = broker.describe(args, since, until).await?;
    }
    if answer.messages.is_empty() {
        return Err(match answer.held_cut || answer.cut_at.is_some() {
            true => super::query::cut_short(),
            false => {
                let key = args.key.as_ref().map(|key| format!("with key {key}"));
                let name = key.or_else(|| args.id.clone()).unwrap_or_default();
                Failure::failed(format!("no message {name} is found in topic {}", args.topic))
                    .absent()
            }
        });
    }
    let explain = |message| ExplainedMessage::new(message, &explanation);
    Ok(answer.messages.into_iter().map(explain).collect())
}

fn text(ExplainedMessage { message, waiting, waiting_in }: &ExplainedMessage) -> String {
    let mut out = format!("message {}\n", printable(&message.message_id));
    let mut line = |name: &str, value: String| out.push_str(&output::field(name, &value));
    line(
        "state",
        match message.state.as_str() {
            "Timing" => {
                format!("Timing, until {}", message.due.map(timestamp::text).unwrap_or_default())
            }
            "Half" => "Half: its transaction is not decided".to_owned(),
            state => state.to_owned(),
        },
    );
    if let Some(reason) = waiting {
        line("waits", reason_text(reason, None));
    }
    let offset = message
        .offset
        .map_or_else(|| "no offset yet".to_owned(), |offset| format!("offset {offset}"));
    line(
        "at",
        format!(
            "topic {}, queue {}, {offset}, position {}",
            message.topic, message.queue_id, message.position
        ),
    );
    line("id", message.offset_message_id.clone());
    line("born", format!("{} by {}", timestamp::text(message.born_timestamp), message.born_host));
    line("stored", timestamp::text(message.store_timestamp));
    line("body", format!("{} bytes", message.body_bytes));
    for (name, value) in &message.properties {
        line("property", format!("{name}={value}"));
    }
    if message.groups.is_empty() {
        return out;
    }
    let rows = message.groups.iter().map(|group| {
        let until = group.until.map_or_else(|| "-".to_owned(), timestamp::text);
        let letter = group
            .dead_letter_offset
            .map(|offset| format!(" at offset {offset}"))
            .unwrap_or_default();
        let blocked = if group.blocked { ", behind another of its message group" } else { "" };
        let holder = group
            .holder
            .clone()
            .filter(|holder| !holder.is_empty())
            .unwrap_or_else(|| "-".to_owned());
        // Only a lease or a dead letter has the count, and brokers up to 0.3.0 read no letter's.
        let is_unknown = group.attempts == 0 && matches!(group.state.as_str(), "Commit" | "DLQ");
        [
            group.group.clone(),
            format!("{}{letter}{blocked}", group.state),
            if is_unknown { "-".to_owned() } else { group.attempts.to_string() },
            holder,
            until,
        ]
    });
    out.push_str(&output::table(["GROUP", "STATE", "DELIVERIES", "HOLDER", "UNTIL"], rows));
    for (group, reason) in waiting_in {
        out.push_str(&format!("\nwaits in {group}: {}\n", reason_text(reason, Some(group))));
    }
    for (group, error) in
        message.groups.iter().filter_map(|it| Some((&it.group, it.error.as_ref()?)))
    {
        out.push_str(&format!("\nlast error in {group}:\n"));
        error.lines().for_each(|line| out.push_str(&format!("  {}\n", printable(line))));
    }
    out
}

impl Broker {
    async fn describe(
        &self,
        args: &DescribeArgs,
        since: i64,
        until: i64,
    ) -> Result<(DescribeAnswer, Explanation), Failure> {
        let request = match &args.key {
            Some(key) => search::describe_key(&args.topic, key, since..=until),
            None => {
                search::describe(&args.topic, args.id.as_deref().unwrap_or_default(), since..=until)
            }
        };
        let (answer, explanation) = self.ask_why(request.if_supported()).await?;
        let answer = answer.ok_or_else(|| {
            Failure::failed("this broker does not describe messages: only Waybill's brokers do")
                .hint("waybill message query")
        })?;
        Ok((answer, explanation))
    }
}
