//! `waybill import`: imports the topics, groups, users and backlog of a RocketMQ cluster.

mod access;
mod backlog;
mod leftovers;
mod mirror;
mod plan;
mod resources;
mod source;
pub(crate) mod yaml;

use std::collections::BTreeMap;
use std::io::Write;
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

use serde::Serialize;
use waybill_admin::{groups, status, topics};
use waybill_protocol::internal::imported::{IMPORTED, is_imported};
use waybill_protocol::remoting::{SubscriptionGroupConfig, TopicConfig};
use waybill_protocol::topic::{MessageType, changes};

use super::topic;
use crate::broker::{Address, Broker};
use crate::failure::Failure;
use crate::output::{self, Format};
use leftovers::Leftover;
use plan::Plan;

/// Requests between progress lines.
const PROGRESS_EVERY: usize = 100;

#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  waybill import /data/rocketmq/store/config --dry-run
  waybill import topics.json subscriptionGroup.json --broker broker-0:10911
  waybill import --from old-broker:10911 --broker broker-0:10911
  waybill import conf/plain_acl.yml --users users.yaml
  waybill import topics.json subscriptionGroup.json --resources waybill.yaml --broker-ref main

The import is safe to repeat: existing entries stay unchanged. System topics and groups are
skipped. docs/coming-from-rocketmq.md describes the whole migration.")]
pub(crate) struct Args {
    #[command(flatten)]
    address: Address,
    /// topics.json, subscriptionGroup.json, consumerOffset.json, plain_acl.yml, or a directory
    /// containing them, such as `config` in a RocketMQ broker's store
    #[arg(value_name = "PATH", required_unless_present = "from")]
    paths: Vec<PathBuf>,
    /// Also copy unconsumed messages, dead letters and the groups' positions from this running
    /// broker. It supplies the topics and groups too, unless a file does
    #[arg(long, value_name = "HOST:PORT", value_parser = crate::address::parse)]
    #[arg(conflicts_with = "resources")]
    from: Option<String>,
    /// Succeed although the old broker has such messages that are not copied, separated by commas
    #[arg(long, value_name = "KINDS", value_delimiter = ',', requires = "from")]
    leave: Vec<Leftover>,
    /// Show what would be imported without changing anything
    #[arg(long)]
    dry_run: bool,
    /// Update entries that exist with other settings
    #[arg(long)]
    update: bool,
    /// Message type for topics that have none, which includes all 4.x topics
    #[arg(long = "type", value_name = "TYPE", default_value = "normal")]
    #[arg(value_parser = topic::message_type())]
    message_type: MessageType,
    /// Write the users of plain_acl.yml to this file, for the sidecars' usersFilePath
    #[arg(long, value_name = "FILE")]
    users: Option<PathBuf>,
    /// Write Kubernetes custom resources to this file instead of contacting a broker
    #[arg(long, value_name = "FILE", conflicts_with = "users")]
    resources: Option<PathBuf>,
    /// Name of the Broker that the custom resources refer to
    #[arg(long, value_name = "NAME", default_value = "main")]
    broker_ref: String,
}

/// The result for one imported entry.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
struct ImportOutcome {
    kind: EntryKind,
    name: String,
    result: ImportResult,
    /// Differences from the source, or the reason for the result.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    remarks: Vec<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
enum EntryKind {
    Topic,
    Group,
    User,
    Positions,
    Messages,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
enum ImportResult {
    Created,
    Updated,
    Written,
    /// The entry already exists with the same settings.
    Unchanged,
    LeftOut,
    Failed,
}

impl ImportOutcome {
    fn new(kind: EntryKind, name: &str, result: ImportResult, remarks: Vec<String>) -> Self {
        Self { kind, name: name.to_owned(), result, remarks }
    }
}

pub(crate) async fn run(args: Args, format: Format) -> Result<(), Failure> {
    let mut found = source::read(&args.paths)?;
    if args.from.as_ref() == Some(&args.address.broker) {
        return Err(Failure::usage("--from and --broker name the same broker")
            .hint("--broker with the address of the broker to copy to"));
    }
    if args.from.is_some() {
        args.address.needs_one("--from")?;
    }
    let old = args.from.as_deref().map(|address| args.address.broker_at(address));
    let mut parked = Vec::new();
    if let Some(old) = &old {
        backlog::read_catalog(old, &mut found).await?;
        // Counted before the copy, so that a message that reaches its queue is in one of the two.
        parked.extend(leftovers::delayed(old, &args).await);
        parked.extend(leftovers::transactions(old, &args).await);
    }
    let plan = Plan::new(found, args.message_type);
    let mut outcomes = plan.left_out.clone();
    if let Some(file) = &args.resources {
        outcomes.extend(resources::write(&args, &plan, file)?);
    } else {
        // Users go first, so that an unwritable file stops the import before the broker changes.
        outcomes.extend(users(&args, &plan)?);
        if !plan.topics.is_empty() || !plan.groups.is_empty() {
            outcomes.extend(import_to_brokers(&args, &plan, format).await?);
        }
    }
    match &old {
        Some(old) => outcomes.extend(backlog::import(old, &args, &plan, format).await?),
        None => outcomes.extend(backlog::left_out(&plan)),
    }
    outcomes.extend(parked);
    report(&args, &outcomes, format)
}

async fn import_to_brokers(
    args: &Args,
    plan: &Plan,
    format: Format,
) -> Result<Vec<ImportOutcome>, Failure> {
    let imported = args.address.each(async |to| import_to_broker(to, args, plan, format).await);
    let imported = imported.await?;
    imported.outcome?;
    let mut all = Vec::new();
    for (broker, outcomes) in imported.found {
        for mut outcome in outcomes {
            outcome.remarks.extend(imported.is_cluster.then(|| format!("on {broker}")));
            all.push(outcome);
        }
    }
    Ok(all)
}

/// Creates or updates the topics and groups on one broker.
async fn import_to_broker(
    broker: &Broker,
    args: &Args,
    plan: &Plan,
    format: Format,
) -> Result<Vec<ImportOutcome>, Failure> {
    let (topics, groups) = (broker.topics().await?, broker.groups().await?);
    let all = plan.topics.len() + plan.groups.len();
    let mut outcomes = Vec::with_capacity(all);
    let is_waybill = broker.is_waybill().await?;
    for (wanted, remarks) in &plan.topics {
        let existing = topics.iter().find(|topic| topic.topic_name == wanted.topic_name);
        let mut attributes =
            merge_attributes(existing.map(|existing| &existing.attributes), &wanted.attributes);
        attributes.retain(|key, _| is_waybill || key != IMPORTED);
        let wanted = &TopicConfig { attributes, ..wanted.clone() };
        let current = existing.map(topic_summary);
        let same = current.as_ref() == Some(&topic_summary(wanted));
        let step =
            ImportStep { kind: EntryKind::Topic, name: &wanted.topic_name, current, same, remarks };
        outcomes.push(step.take(args, || broker.put_topic(existing, wanted)).await?);
        progress(&outcomes, all, format);
    }
    for (wanted, remarks) in &groups_for(is_waybill, plan) {
        let existing = groups.iter().find(|group| group.group_name == wanted.group_name);
        let attributes =
            merge_attributes(existing.map(|existing| &existing.attributes), &wanted.attributes);
        let wanted = &SubscriptionGroupConfig { attributes, ..wanted.clone() };
        let same = existing == Some(wanted);
        let current = existing.map(|existing| differences(existing, wanted));
        let step =
            ImportStep { kind: EntryKind::Group, name: &wanted.group_name, current, same, remarks };
        outcomes.push(step.take(args, || broker.put_group(existing, wanted)).await?);
        progress(&outcomes, all, format);
    }
    Ok(outcomes)
}

/// Returns the groups as a broker accepts them: Apache rejects the attributes of Waybill.
fn groups_for(is_waybill: bool, plan: &Plan) -> Vec<(SubscriptionGroupConfig, Vec<String>)> {
    let is_own = |key: &str| key.starts_with("waybill.");
    let mut groups = plan.groups.clone();
    if !is_waybill {
        for (group, remarks) in &mut groups {
            group.attributes.remove(IMPORTED);
            for (key, value) in group.attributes.iter().filter(|(key, _)| is_own(key)) {
                remarks.push(format!("without its attribute {key}={value}"));
            }
            group.attributes.retain(|key, _| !is_own(key));
        }
    }
    groups
}

fn topic_summary(config: &TopicConfig) -> String {
    let origin = if is_imported(&config.attributes) { "imported" } else { "not imported" };
    format!("{}, {origin}", topic::settings(config))
}

/// Sums up a group and names the settings that differ, since the summary may show none of them.
fn differences(here: &SubscriptionGroupConfig, wanted: &SubscriptionGroupConfig) -> String {
    let summary = super::group::settings(here);
    let (here, wanted) = (serde_json::json!(here), serde_json::json!(wanted));
    let differing = wanted.as_object().into_iter().flatten().filter_map(|(key, value)| {
        let current = here.get(key).unwrap_or(&serde_json::Value::Null);
        (current != value).then(|| format!("{key} is {current}, not {value}"))
    });
    std::iter::once(summary).chain(differing).collect::<Vec<_>>().join("; ")
}

/// Keeps existing attributes, such as retention or lease overrides, unless the file sets them.
fn merge_attributes(
    here: Option<&BTreeMap<String, String>>,
    wanted: &BTreeMap<String, String>,
) -> BTreeMap<String, String> {
    here.into_iter()
        .chain([wanted])
        .flatten()
        .map(|(key, value)| (key.clone(), value.clone()))
        .collect()
}

fn progress(outcomes: &[ImportOutcome], all: usize, format: Format) {
    if outcomes.len().is_multiple_of(PROGRESS_EVERY) && outcomes.len() < all {
        output::progress(format, &format!("{} of {all} …", outcomes.len()));
    }
}

/// The import of one topic or group.
struct ImportStep<'a> {
    kind: EntryKind,
    name: &'a str,
    /// A summary of the current settings, if the entry exists.
    current: Option<String>,
    same: bool,
    remarks: &'a [String],
}

impl ImportStep<'_> {
    /// A rejection fails only this entry; an unreachable broker stops the import.
    async fn take<F: Future<Output = Result<(), Failure>>>(
        self,
        args: &Args,
        put: impl FnOnce() -> F,
    ) -> Result<ImportOutcome, Failure> {
        let outcome = |done, more: Option<String>| {
            Ok(ImportOutcome::new(
                self.kind,
                self.name,
                done,
                self.remarks.iter().cloned().chain(more).collect(),
            ))
        };
        let done = match &self.current {
            Some(_) if self.same => return outcome(ImportResult::Unchanged, None),
            Some(current) if !args.update => {
                return outcome(
                    ImportResult::LeftOut,
                    Some(format!("exists with other settings: {current}; --update changes it")),
                );
            }
            Some(_) => ImportResult::Updated,
            None => ImportResult::Created,
        };
        if args.dry_run {
            return outcome(done, None);
        }
        match put().await {
            Ok(()) => outcome(done, None),
            Err(refused) if refused.is_refusal() => {
                outcome(ImportResult::Failed, Some(refused.message().to_owned()))
            }
            Err(gone) => {
                Err(gone.hint("the same command again to continue; imported entries are kept"))
            }
        }
    }
}

impl Broker {
    async fn is_waybill(&self) -> Result<bool, Failure> {
        // Even a rejection shows which program has responded.
        Ok(self.call(status::get().command()).await?.is_from_waybill())
    }

    async fn put_topic(
        &self,
        existing: Option<&TopicConfig>,
        wanted: &TopicConfig,
    ) -> Result<(), Failure> {
        let old = existing.map(|existing| &existing.attributes);
        self.ask(topics::put(wanted, changes(old, &wanted.attributes))).await
    }

    async fn put_group(
        &self,
        existing: Option<&SubscriptionGroupConfig>,
        wanted: &SubscriptionGroupConfig,
    ) -> Result<(), Failure> {
        self.ask(groups::put(existing, wanted)).await
    }
}

/// Writes the users file if `--users` is given.
fn users(args: &Args, plan: &Plan) -> Result<Vec<ImportOutcome>, Failure> {
    let users =
        plan.users.iter().map(|(user, remarks)| (user.access_key.as_str(), remarks.clone()));
    let Some(file) = &args.users else {
        let nowhere = "brokers do not store users: --users FILE writes them for the sidecars";
        return Ok(users
            .map(|(name, _remarks)| {
                ImportOutcome::new(
                    EntryKind::User,
                    name,
                    ImportResult::LeftOut,
                    vec![nowhere.to_owned()],
                )
            })
            .collect());
    };
    if plan.users.is_empty() {
        return Err(Failure::usage(
            "--users needs a plain_acl.yml among the files, with accounts in it",
        ));
    }
    let done = write(file, &access::file(&plan.users)?, args)?;
    Ok(users
        .map(|(name, remarks)| ImportOutcome::new(EntryKind::User, name, done, remarks))
        .collect())
}

/// Writes a file that may contain secrets. Replaces an existing file only with `--update`.
fn write(path: &Path, text: &str, args: &Args) -> Result<ImportResult, Failure> {
    let cannot = |error: std::io::Error| {
        Failure::failed(format!("{} cannot be written: {error}", path.display()))
    };
    // Special files such as /dev/stdout have no contents to lose, even if redirected to a new file.
    if path.metadata().is_ok_and(|file| file.is_file() && file.len() > 0) {
        if std::fs::read(path).map_err(cannot)? == text.as_bytes() {
            return Ok(ImportResult::Unchanged);
        }
        if !args.update {
            let exists = format!("{} exists with other contents", path.display());
            return Err(Failure::failed(exists).hint("--update replaces it"));
        }
    }
    if !args.dry_run {
        let mut file = std::fs::OpenOptions::new();
        let mut file =
            file.create(true).write(true).truncate(true).mode(0o600).open(path).map_err(cannot)?;
        // The mode above applies only to a new file.
        if path.is_file() {
            file.set_permissions(std::fs::Permissions::from_mode(0o600)).map_err(cannot)?;
        }
        file.write_all(text.as_bytes()).map_err(cannot)?;
    }
    Ok(ImportResult::Written)
}

fn report(args: &Args, outcomes: &[ImportOutcome], format: Format) -> Result<(), Failure> {
    let count = |wanted: &[ImportResult]| {
        outcomes.iter().filter(|outcome| wanted.contains(&outcome.result)).count()
    };
    let failed = count(&[ImportResult::Failed]);
    let (done, unchanged) = (
        count(&[ImportResult::Created, ImportResult::Updated, ImportResult::Written]),
        count(&[ImportResult::Unchanged]),
    );
    let printed = serde_json::json!({
        "dryRun": args.dry_run, "done": done, "unchanged": unchanged,
        "leftOut": count(&[ImportResult::LeftOut]), "failed": failed, "outcomes": outcomes,
    });
    let text = |_json: &serde_json::Value| {
        let rows = outcomes.iter().map(|outcome| {
            let [kind, result] =
                [split_camel_case(&outcome.kind), split_camel_case(&outcome.result)];
            [kind, outcome.name.clone(), result, outcome.remarks.join("; ")]
        });
        let would = if args.dry_run { "nothing was changed; without --dry-run: " } else { "" };
        let sum = format!(
            "{would}{done} done, {unchanged} unchanged, {} left out, {failed} failed",
            count(&[ImportResult::LeftOut])
        );
        format!("{}\n{sum}\n", output::table(["KIND", "NAME", "RESULT", "REMARKS"], rows))
    };
    // Keep the report out of the resources if they go to standard output.
    if args.resources.as_deref() == Some(Path::new("/dev/stdout")) {
        output::note(text(&printed).trim_end());
    } else {
        output::print(format, &printed, text)?;
    }
    match failed {
        0 => Ok(()),
        _some => Err(Failure::failed(format!("{failed} could not be imported: see the remarks"))),
    }
}

/// Splits a value's camelCase JSON name into words.
fn split_camel_case(value: &impl Serialize) -> String {
    let name = serde_json::to_value(value)
        .ok()
        .and_then(|name| name.as_str().map(str::to_owned))
        .unwrap_or_default();
    name.chars()
        .flat_map(|c| if c.is_uppercase() { vec![' ', c.to_ascii_lowercase()] } else { vec![c] })
        .collect()
}
