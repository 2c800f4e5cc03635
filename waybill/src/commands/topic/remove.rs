//! `waybill topic purge` and `delete`, and the count of what they destroy.

use std::collections::BTreeMap;

use serde::Serialize;
use waybill_admin::{offsets, topics};
use waybill_protocol::remoting::TopicConfig;
use waybill_protocol::remoting::removal::Purged;

use super::{NameArgs, brokers_with};
use crate::broker::Broker;
use crate::commands::consent::{Consent, on_brokers, partly};
use crate::failure::Failure;
use crate::output::{self, Format};
use crate::timestamp;

#[derive(Debug, clap::Args)]
pub(crate) struct DeleteArgs {
    #[command(flatten)]
    name: NameArgs,
    #[command(flatten)]
    consent: Consent,
}

#[derive(Debug, clap::Args)]
pub(crate) struct PurgeArgs {
    #[command(flatten)]
    name: NameArgs,
    /// Only messages stored before this time: 2026-11-30T16:00:00Z, seconds or milliseconds since
    /// 1970, or 2h for two hours ago
    #[arg(long, value_name = "TIME", value_parser = timestamp::parse)]
    before: Option<i64>,
    #[command(flatten)]
    consent: Consent,
}

/// The sum of [`Purged`] over brokers.
#[derive(Debug, Default, Serialize)]
pub(super) struct Loss {
    pub(super) messages: u64,
    unfinished: BTreeMap<String, u64>,
    leased: u64,
    delayed: u64,
    half: u64,
}

impl Loss {
    pub(super) fn add(&mut self, part: Purged) {
        self.messages += part.messages;
        self.leased += part.leased;
        self.delayed += part.delayed;
        self.half += part.half;
        for (group, count) in part.unfinished {
            *self.unfinished.entry(group).or_default() += count;
        }
    }

    /// Describes the queued messages.
    pub(super) fn text(&self) -> String {
        let unfinished = self.unfinished.iter();
        let unfinished = unfinished.map(|(group, count)| format!("{count} unfinished by {group}"));
        let leased = (self.leased > 0).then(|| format!("{} leased now", self.leased));
        let details: Vec<String> = unfinished.chain(leased).collect();
        let messages = output::counted(self.messages, "message", "messages");
        if details.is_empty() { messages } else { format!("{messages} ({})", details.join(", ")) }
    }

    /// Describes the messages that are in no queue yet, after `lead`, if there are any.
    fn parked(&self, lead: &str) -> String {
        let kinds = [(self.delayed, "delayed"), (self.half, "in open transactions")].into_iter();
        let kinds = kinds.filter(|(count, _)| *count > 0);
        let kinds: Vec<String> = kinds.map(|(count, kind)| format!("{count} {kind}")).collect();
        if kinds.is_empty() { String::new() } else { format!("{lead}{}", kinds.join(" and ")) }
    }
}

/// The printed result.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct Report {
    topic: String,
    result: String,
    dry_run: bool,
    #[serde(flatten)]
    loss: Loss,
    #[serde(skip)]
    text: String,
}

impl DeleteArgs {
    pub(super) async fn run(&self, format: Format) -> Result<(), Failure> {
        let report = self.delete_at(&self.name.address.brokers(), format).await?;
        output::print(format, &report, |report| report.text.clone())
    }

    /// Deletes the topic without printing, and returns the report.
    pub(crate) async fn delete(&self, broker: &Broker) -> Result<String, Failure> {
        Ok(self.delete_at(std::slice::from_ref(broker), Format::Json).await?.text)
    }

    async fn delete_at(&self, brokers: &[Broker], format: Format) -> Result<Report, Failure> {
        let topic = self.name.name.clone();
        let (parts, mut loss) = (brokers_with(brokers, &topic).await?, Loss::default());
        for (broker, config) in &parts {
            loss.add(broker.count_messages(config, None).await?);
        }
        let (reach, lost) = (on_brokers(parts.len()), loss.text() + &loss.parked(", and "));
        if loss.messages + loss.delayed + loss.half > 0 {
            self.consent.ask(format, &format!("Delete topic {topic}{reach}, with {lost}?")).await?;
        }
        if !self.consent.dry_run {
            for (done, (broker, _)) in parts.iter().enumerate() {
                let deleted = broker.ask(topics::delete(&topic, false)).await;
                deleted.map_err(|failure| partly(failure, done, parts.len()))?;
            }
        }
        let result = self.consent.outcome("deleted");
        let text = format!("topic {topic} {result}{reach}, with {lost}");
        Ok(Report { topic, result, dry_run: self.consent.dry_run, loss, text })
    }
}

impl PurgeArgs {
    pub(super) async fn run(&self, format: Format) -> Result<(), Failure> {
        let report = self.purge(&self.name.address.brokers(), format).await?;
        output::print(format, &report, |report| report.text.clone())
    }

    /// Purges the topic without printing, and returns the report.
    pub(crate) async fn apply(&self, broker: &Broker) -> Result<String, Failure> {
        Ok(self.purge(std::slice::from_ref(broker), Format::Json).await?.text)
    }

    async fn purge(&self, brokers: &[Broker], format: Format) -> Result<Report, Failure> {
        let topic = self.name.name.clone();
        let (mut parts, mut loss) = (Vec::new(), Loss::default());
        for (broker, _) in brokers_with(brokers, &topic).await? {
            let preview = broker.purge(&topic, self.before, None, true).await?;
            parts.push((broker, preview.ends.clone()));
            loss.add(preview);
        }
        let reach = on_brokers(parts.len());
        if loss.messages > 0 && !self.consent.dry_run {
            let question = format!("Remove {} from topic {topic}{reach}?", loss.text());
            let was_asked = self.consent.ask(format, &question).await?;
            loss = Loss::default();
            for (done, (broker, ends)) in parts.iter().enumerate() {
                // Messages that arrived during the question are not part of the answer.
                let ends = if was_asked { Some(ends.as_slice()) } else { None };
                let purged = broker.purge(&topic, self.before, ends, false).await;
                loss.add(purged.map_err(|failure| partly(failure, done, parts.len()))?);
            }
        }
        let (result, kept) = (self.consent.outcome("purged"), loss.parked("\nkept: "));
        let text = format!("topic {topic} {result}{reach}: {}{kept}", loss.text());
        Ok(Report { topic, result, dry_run: self.consent.dry_run, loss, text })
    }
}

impl Broker {
    async fn purge(
        &self,
        topic: &str,
        before_ms: Option<i64>,
        ends: Option<&[u64]>,
        dry_run: bool,
    ) -> Result<Purged, Failure> {
        let request = topics::purge(topic, before_ms, ends, dry_run).if_supported();
        self.ask(request).await?.ok_or_else(|| {
            Failure::failed(format!("the broker at {} cannot purge a topic", self.address))
                .hint("waybill group reset --to latest skips the messages for one group")
        })
    }

    /// Counts a topic's messages, or those stored before a time. Other brokers give only a total.
    pub(super) async fn count_messages(
        &self,
        config: &TopicConfig,
        before_ms: Option<i64>,
    ) -> Result<Purged, Failure> {
        let topic = &config.topic_name;
        let count = topics::purge(topic, before_ms, None, true).if_supported();
        if let Some(all) = self.ask(count).await? {
            return Ok(all);
        }
        let mut messages = 0;
        for queue in 0..config.read_queue_nums.max(config.write_queue_nums) {
            let end = match before_ms {
                Some(ms) => offsets::at_time(topic, queue, ms),
                None => offsets::next(topic, queue),
            };
            let end = self.ask(end).await?;
            let first = self.ask(offsets::first(topic, queue)).await?;
            messages += u64::try_from(end.saturating_sub(first)).unwrap_or(0);
        }
        Ok(Purged { messages, ..Purged::default() })
    }
}
