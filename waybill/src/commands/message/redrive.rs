//! `waybill message redrive`: moves dead letters back to their original topic.

use clap::ArgGroup;
use serde::Serialize;
use waybill_admin::messages::{self, Redrive};
use waybill_protocol::remoting::admin::RedrivenMessage;

use super::redrive_jobs::{self, Conditions};
use crate::broker::Broker;
use crate::endpoint::{Endpoint, Servers};
use crate::failure::Failure;
use crate::output::{self, Format};
use crate::{names, timestamp};

/// Maximum dead letters listed individually. The rest are only counted.
const LISTED_MAX: usize = 1_000;
const SELECTORS: [&str; 12] = [
    "ids",
    "all",
    "max",
    "key",
    "tag",
    "tenant",
    "no_tenant",
    "error",
    "cause",
    "since",
    "until",
    "state",
];

#[derive(Debug, clap::Args)]
#[command(group = ArgGroup::new("which").args(SELECTORS).required(true).multiple(true))]
pub(crate) struct RedriveArgs {
    #[command(flatten)]
    pub(super) address: Servers,
    /// The consumer group whose dead letters to redrive
    #[arg(long, value_parser = names::group)]
    pub(super) group: String,
    /// Only the jobs of this topic. The command then needs no permission on other topics
    #[arg(long, value_parser = names::topic, conflicts_with = "max")]
    topic: Option<String>,
    /// Only the message with this id; may be repeated
    #[arg(long = "id", value_name = "MESSAGE_ID")]
    pub(super) ids: Vec<String>,
    #[command(flatten)]
    pub(super) conditions: Conditions,
    /// Redrive all dead letters of the group
    #[arg(long, conflicts_with = "ids")]
    all: bool,
    /// Redrive at most this many, broker by broker and oldest first
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    pub(super) max: Option<u64>,
    /// List the dead letters without redriving them
    #[arg(long)]
    pub(super) dry_run: bool,
}

/// The printed result.
#[derive(Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
struct RedriveReport {
    group: String,
    dry_run: bool,
    moved: u64,
    refused: u64,
    /// The first dead letters, whether moved or rejected.
    letters: Vec<RedrivenMessage>,
}

pub(crate) async fn run(args: RedriveArgs, format: Format) -> Result<(), Failure> {
    if let Some(topic) = &args.topic {
        return redrive_jobs::run(&args, topic, format).await;
    }
    if let Some(endpoint) = Endpoint::chosen() {
        return redrive_jobs::run_for_queue(endpoint, args, format).await;
    }
    let (brokers, mut done) = (args.address.brokers(), args.empty_report());
    for broker in crate::commands::group::brokers_with(&brokers, &args.group).await? {
        redrive_all(broker, &args, &mut done, format).await?;
    }
    output::print(format, &done, text)?;
    check(&args, &done)
}

impl RedriveArgs {
    fn empty_report(&self) -> RedriveReport {
        RedriveReport { group: self.group.clone(), dry_run: self.dry_run, ..Default::default() }
    }

    /// Redrives without printing, and returns the report. A failure includes the report.
    pub(crate) async fn apply(&self, broker: &Broker) -> Result<String, Failure> {
        if let Some(topic) = &self.topic {
            return redrive_jobs::apply(self, topic, broker).await;
        }
        let mut done = self.empty_report();
        redrive_all(broker, self, &mut done, Format::Json).await?;
        match check(self, &done) {
            Ok(()) => Ok(text(&RedriveReport { letters: Vec::new(), ..done })),
            Err(failure) => Err(Failure::failed(text(&done) + failure.message())),
        }
    }
}

async fn redrive_all(
    broker: &Broker,
    args: &RedriveArgs,
    done: &mut RedriveReport,
    format: Format,
) -> Result<(), Failure> {
    let mut selection = Redrive {
        group: &args.group,
        max: args.max.map(|max| max.saturating_sub(done.moved)),
        ids: args.ids.clone(),
        dry_run: args.dry_run,
        ..Redrive::default()
    };
    let mut looked_at = 0;
    let mut has_more = selection.max != Some(0);
    while has_more {
        let answer = broker.ask(messages::redrive(selection.clone()).if_supported()).await?;
        let answer = answer.ok_or_else(|| {
            Failure::failed("this broker does not redrive dead letters: only Waybill's brokers do")
        })?;
        has_more = selection.advance(answer.end, answer.next, answer.moved.len());
        looked_at += answer.looked_at;
        done.moved += answer.moved.len() as u64;
        done.refused += answer.refused.len() as u64;
        for letter in answer.moved.into_iter().chain(answer.refused) {
            if done.letters.len() < LISTED_MAX {
                done.letters.push(letter);
            }
        }
        if has_more {
            output::progress(
                format,
                &format!("{looked_at} scanned, {} moved, {} refused …", done.moved, done.refused),
            );
        }
    }
    Ok(())
}

fn check(args: &RedriveArgs, done: &RedriveReport) -> Result<(), Failure> {
    let missing = (args.ids.len() as u64).saturating_sub(done.moved + done.refused);
    match (done.refused, missing) {
        (0, 0) => Ok(()),
        (0, missing) => {
            let are = output::counted(missing, "of the ids is", "of the ids are");
            Err(Failure::failed(format!("{are} not among the dead letters of group {}", args.group))
                .hint("waybill message redrive --all --dry-run lists them, without redriven and dismissed ones"))
        }
        (refused, _) => {
            let cannot = [
                "dead letter cannot be redriven and stays where it is",
                "dead letters cannot be redriven and stay where they are",
            ];
            Err(Failure::failed(output::counted(refused, cannot[0], cannot[1])))
        }
    }
}

fn text(done: &RedriveReport) -> String {
    let rows = done.letters.iter().map(|letter| {
        [
            letter.message_id.clone(),
            letter.topic.clone(),
            timestamp::text(letter.died_at),
            letter
                .refused
                .as_ref()
                .map_or_else(|| "redrive".to_owned(), |why| format!("stays: {why}")),
        ]
    });
    let table = match done.letters.is_empty() {
        true => String::new(),
        false => output::table(["MESSAGE", "TOPIC", "DIED AT", "RESULT"], rows),
    };
    let more = (done.moved + done.refused).saturating_sub(done.letters.len() as u64);
    let more =
        if more == 0 || table.is_empty() { String::new() } else { format!("and {more} more\n") };
    let went = if done.dry_run { "would be redriven" } else { "redriven" };
    let letters = output::counted(done.moved, "dead letter", "dead letters");
    format!("{table}{more}{letters} of group {} {went}\n", done.group)
}
