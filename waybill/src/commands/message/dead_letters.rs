//! `waybill message dead-letters` and `dismiss`.

use std::collections::BTreeSet;

use clap::ArgGroup;
use serde::Serialize;
use waybill_admin::messages::{self, Redrive};
use waybill_protocol::job::error_line;
use waybill_protocol::remoting::removal::DeadLetter;

use crate::broker::{Address, Broker};
use crate::commands::consent::{Consent, partly};
use crate::commands::group::brokers_with;
use crate::failure::Failure;
use crate::output::{self, Format};
use crate::{names, timestamp};

/// The most dead letters that a dismissal lists. The rest are only counted.
const LISTED_MAX: usize = 100;
/// The widths to which a table cuts texts.
const KEYS_CHARS: usize = 30;
const CAUSE_BYTES: usize = 165;

#[derive(Debug, clap::Args)]
pub(crate) struct ListArgs {
    #[command(flatten)]
    address: Address,
    /// The consumer group
    #[arg(long, value_parser = names::group)]
    group: String,
    /// Maximum number of dead letters to show
    #[arg(long, value_name = "N", default_value_t = 100)]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=100_000))]
    max: u32,
}

#[derive(Debug, clap::Args)]
#[command(group = ArgGroup::new("which").args(["ids", "all", "max"]).required(true).multiple(true))]
pub(crate) struct DismissArgs {
    #[command(flatten)]
    address: Address,
    /// The consumer group whose dead letters to dismiss
    #[arg(long, value_parser = names::group)]
    group: String,
    /// Only the message with this id; may be repeated
    #[arg(long = "id", value_name = "MESSAGE_ID")]
    ids: Vec<String>,
    /// Dismiss all dead letters of the group
    #[arg(long, conflicts_with = "ids")]
    all: bool,
    /// Dismiss at most this many, oldest first
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    max: Option<u64>,
    #[command(flatten)]
    consent: Consent,
}

/// The dead letters that a walk over one broker has met.
#[derive(Debug, Default)]
struct Found {
    /// The first ones.
    letters: Vec<DeadLetter>,
    /// The time of death of each.
    times: Vec<i64>,
    /// The requested ids among them.
    ids: BTreeSet<String>,
    /// The end of the dead letters at the start.
    end: Option<u64>,
}

/// The printed result of a dismissal.
#[derive(Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
struct Report {
    group: String,
    dry_run: bool,
    dismissed: u64,
    /// The oldest of them.
    letters: Vec<DeadLetter>,
}

pub(super) async fn list(args: ListArgs, format: Format) -> Result<(), Failure> {
    let (brokers, most) = (args.address.brokers(), args.max as usize);
    let mut letters = Vec::new();
    for broker in brokers_with(&brokers, &args.group).await? {
        // One more shows whether the list is complete.
        let max = Some(u64::from(args.max) + 1);
        let selection = Redrive { group: &args.group, max, dry_run: true, ..Redrive::default() };
        letters.extend(broker.walk_letters(selection, most + 1, format).await?.letters);
    }
    let has_more = letters.len() > most;
    keep_oldest(&mut letters, most);
    output::print(format, &letters, |letters| match letters.is_empty() {
        true => format!("group {} has no dead letters", args.group),
        false => table(letters),
    })?;
    if has_more {
        output::note(&format!("these are the oldest {most}; --max shows more"));
    }
    Ok(())
}

impl DismissArgs {
    pub(super) async fn run(&self, format: Format) -> Result<(), Failure> {
        let report = self.dismiss(&self.address.brokers(), format).await?;
        output::print(format, &report, |report| listing(report) + &self.summary(report))
    }

    /// Dismisses without printing, and returns the report.
    pub(crate) async fn apply(&self, broker: &Broker) -> Result<String, Failure> {
        Ok(self.summary(&self.dismiss(std::slice::from_ref(broker), Format::Json).await?))
    }

    async fn dismiss(&self, brokers: &[Broker], format: Format) -> Result<Report, Failure> {
        let (group, ids) = (self.group.as_str(), self.ids.clone());
        let selection = Redrive { group, ids, max: self.max, dry_run: true, ..Redrive::default() };
        let (brokers, mut found) = (brokers_with(brokers, group).await?, Vec::new());
        for broker in &brokers {
            found.push(broker.walk_letters(selection.clone(), LISTED_MAX, format).await?);
        }
        self.check_ids(&found)?;
        let shares = oldest_shares(&found, self.max);
        let preview = self.report(&found, shares.iter().sum());
        if self.consent.dry_run || preview.dismissed == 0 {
            return Ok(preview);
        }
        let letters = output::counted(preview.dismissed, "dead letter", "dead letters");
        let question = format!("{}Dismiss {letters} of group {group}?", listing(&preview));
        self.consent.ask(format, &question).await?;
        let mut done = Vec::new();
        for ((broker, found), share) in brokers.iter().zip(&found).zip(shares) {
            // Messages that were dead-lettered since the count stay.
            let selection =
                Redrive { end: found.end, max: Some(share), dry_run: false, ..selection.clone() };
            let walked = broker.walk_letters(selection, LISTED_MAX, format).await;
            done.push(walked.map_err(|failure| partly(failure, done.len(), brokers.len()))?);
        }
        Ok(self.report(&done, done.iter().map(|found| found.times.len() as u64).sum()))
    }

    /// Fails if a requested id is missing, unless `--max` may have hidden it.
    fn check_ids(&self, found: &[Found]) -> Result<(), Failure> {
        let is_cut = found.iter().any(|found| Some(found.times.len() as u64) == self.max);
        let missing = self.ids.iter().find(|id| found.iter().all(|it| !it.ids.contains(*id)));
        let Some(id) = missing.filter(|_| !is_cut) else { return Ok(()) };
        let group = &self.group;
        Err(Failure::failed(format!(
            "{id} is not among the dead letters of group {group}, so nothing was dismissed"
        ))
        .hint(format!("waybill message dead-letters --group '{group}'")))
    }

    fn report(&self, found: &[Found], dismissed: u64) -> Report {
        let mut letters = found.iter().flat_map(|found| found.letters.clone()).collect();
        keep_oldest(&mut letters, usize::try_from(dismissed).unwrap_or(LISTED_MAX).min(LISTED_MAX));
        Report { group: self.group.clone(), dry_run: self.consent.dry_run, dismissed, letters }
    }

    fn summary(&self, report: &Report) -> String {
        let letters = output::counted(report.dismissed, "dead letter", "dead letters");
        format!("{letters} of group {} {}", self.group, self.consent.outcome("dismissed"))
    }
}

/// Returns how many of the `max` oldest dead letters each broker has.
fn oldest_shares(found: &[Found], max: Option<u64>) -> Vec<u64> {
    let mut all = Vec::new();
    for (broker, found) in found.iter().enumerate() {
        all.extend(found.times.iter().map(|time| (*time, broker)));
    }
    all.sort_unstable();
    all.truncate(max.and_then(|max| usize::try_from(max).ok()).unwrap_or(usize::MAX));
    let share = |broker| all.iter().filter(|(_, owner)| *owner == broker).count() as u64;
    (0..found.len()).map(share).collect()
}

fn keep_oldest(letters: &mut Vec<DeadLetter>, most: usize) {
    letters.sort_by_key(|letter| letter.died_at);
    letters.truncate(most);
}

fn listing(report: &Report) -> String {
    match report.dismissed.saturating_sub(report.letters.len() as u64) {
        _ if report.letters.is_empty() => String::new(),
        0 => table(&report.letters),
        more => format!("{}and {more} more\n", table(&report.letters)),
    }
}

fn table(letters: &[DeadLetter]) -> String {
    let rows = letters.iter().map(|letter| {
        [
            letter.message_id.clone(),
            letter.topic.clone(),
            crate::terminal::cut(&letter.keys.join(" "), KEYS_CHARS),
            timestamp::text(letter.died_at),
            letter.attempts.to_string(),
            error_line(&letter.cause, CAUSE_BYTES),
        ]
    });
    output::table(["MESSAGE", "TOPIC", "KEYS", "DIED AT", "ATTEMPTS", "CAUSE"], rows)
}

impl Broker {
    /// Lists the selected dead letters or, unless it is a dry run, dismisses them.
    async fn walk_letters(
        &self,
        mut selection: Redrive<'_>,
        listed_max: usize,
        format: Format,
    ) -> Result<Found, Failure> {
        let mut found = Found::default();
        let mut has_more = selection.max != Some(0);
        while has_more {
            let (request, verb) = match selection.dry_run {
                true => (messages::dead_letters(selection.clone()), "found"),
                false => (messages::dismiss(selection.clone()), "dismissed"),
            };
            let page = match self.ask(request).await {
                Err(failure) if !selection.dry_run && !found.times.is_empty() => {
                    return Err(failure.after(&format!("{} dismissed", found.times.len())));
                }
                page => page?,
            };
            has_more = selection.advance(page.end, page.next, page.letters.len());
            found.end = selection.end;
            for letter in page.letters {
                found.times.push(letter.died_at);
                found.ids.extend((!selection.ids.is_empty()).then(|| letter.message_id.clone()));
                if found.letters.len() < listed_max {
                    found.letters.push(letter);
                }
            }
            if has_more {
                output::progress(format, &format!("{} {verb} …", found.times.len()));
            }
        }
        Ok(found)
    }
}
