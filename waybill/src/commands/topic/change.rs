//! `waybill topic create` and `update`.

use waybill_admin::topics::{self, StoredTopic};
use waybill_admin::views;
use waybill_protocol::remoting::TopicConfig;
use waybill_protocol::remoting::codes::response;
use waybill_protocol::remoting::inspect::{Change, CheckAnswer, CheckQuery};
use waybill_protocol::topic::{changes, retention_hours};

use super::remove::Loss;
use super::{CreateArgs, Topic, TopicArgs, missing, settings};
use crate::broker::{Broker, body};
use crate::commands::consent::{on_brokers, partly};
use crate::failure::Failure;
use crate::output::{self, Format};

const HOUR_MS: i64 = 3_600_000;

/// What a command may do to the topic on a broker.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Mode {
    Create,
    CreateOrUpdate,
    Update,
}

/// The change at one broker.
struct Step<'a> {
    broker: &'a Broker,
    existing: Option<TopicConfig>,
    wanted: TopicConfig,
}

impl Step<'_> {
    /// Fails if the broker would reject the change. An older broker cannot judge, and passes.
    async fn check(&self) -> Result<(), Failure> {
        let query = CheckQuery { change: Change::Topic(self.wanted.clone()) };
        let answer = self.broker.call(views::view(&query)).await?;
        if answer.code == response::SUCCESS
            && let Some(refusal) = body::<CheckAnswer>(&answer)?.refusal
        {
            let address = &self.broker.address;
            return Err(Failure::failed(format!(
                "the broker at {address} would refuse: {refusal}"
            )));
        }
        Ok(())
    }
}

struct Report {
    topic: Topic,
    result: String,
    brokers: usize,
    /// The messages that are past a shortened retention.
    loss: Loss,
}

impl Report {
    fn text(&self) -> String {
        let Self { topic, result, brokers, loss } = self;
        let (name, reach) = (&topic.name, on_brokers(*brokers));
        let dropped = match loss.messages {
            0 => String::new(),
            _ => format!("\nthis retention drops up to {}", loss.text()),
        };
        format!("topic {name} {result}{reach}: {}{dropped}", topic.settings())
    }
}

impl CreateArgs {
    pub(super) fn mode(&self) -> Mode {
        if self.update { Mode::CreateOrUpdate } else { Mode::Create }
    }

    /// Creates or updates the topic without printing, and returns the report.
    pub(crate) async fn apply(&self, broker: &Broker) -> Result<String, Failure> {
        Ok(put(&self.topic, self.mode(), std::slice::from_ref(broker), Format::Json).await?.text())
    }

    /// See [`TopicArgs::wanted`].
    pub(crate) fn wanted(&self, existing: Option<&TopicConfig>) -> TopicConfig {
        self.topic.wanted(existing)
    }
}

impl TopicArgs {
    /// Updates the topic without printing, and returns the report.
    pub(crate) async fn apply(&self, broker: &Broker) -> Result<String, Failure> {
        Ok(put(self, Mode::Update, std::slice::from_ref(broker), Format::Json).await?.text())
    }
}

pub(super) async fn run(args: &TopicArgs, mode: Mode, format: Format) -> Result<(), Failure> {
    let report = put(args, mode, &args.name.address.brokers(), format).await?;
    let printed = serde_json::json!({
        "topic": report.topic, "result": report.result, "dropped": report.loss.messages,
    });
    output::print(format, &printed, |_json| report.text())
}

/// Checks every broker before it changes any.
async fn put(
    args: &TopicArgs,
    mode: Mode,
    brokers: &[Broker],
    format: Format,
) -> Result<Report, Failure> {
    let name = &args.name.name;
    let mut found = Vec::new();
    for broker in brokers {
        found.push((broker, broker.ask(topics::find(name)).await?));
    }
    // A broker that lacks the topic gets it as the others have it.
    let model = found.iter().find_map(|(_, stored)| Some(stored.as_ref()?.config.clone()));
    if mode == Mode::Update {
        model.as_ref().ok_or_else(|| missing(name))?;
        found.retain(|(_, stored)| stored.is_some());
    }
    let (count, mut steps, mut loss) = (found.len(), Vec::new(), Loss::default());
    for (broker, stored) in found {
        let existing = stored.as_ref().map(|stored| stored.config.clone());
        let wanted = args.wanted(existing.as_ref().or(model.as_ref()));
        if let Some(stored) = &stored {
            let is = settings(&stored.config);
            if is == settings(&wanted) {
                continue;
            }
            if mode == Mode::Create {
                let exists = format!("the topic {name} exists with other settings: {is}");
                return Err(Failure::failed(exists).hint("--update changes it"));
            }
            if let Some(hours) = stricter_retention(stored, &wanted) {
                let oldest_ms = waybill_ops::clock::now_ms() - hours.saturating_mul(HOUR_MS);
                loss.add(broker.count_messages(&stored.config, Some(oldest_ms)).await?);
            }
        }
        steps.push(Step { broker, existing, wanted });
    }
    for step in steps.iter().filter(|_| args.consent.dry_run) {
        step.check().await?;
    }
    if loss.messages > 0 {
        let question = format!("This retention drops up to {}. Change {name}?", loss.text());
        args.consent.ask(format, &question).await?;
    }
    if !args.consent.dry_run {
        for (done, Step { broker, existing, wanted }) in steps.iter().enumerate() {
            let before = existing.as_ref().map(|existing| &existing.attributes);
            let request = topics::put(wanted, changes(before, &wanted.attributes));
            broker.ask(request).await.map_err(|failure| partly(failure, done, steps.len()))?;
        }
    }
    let result = match (steps.is_empty(), mode) {
        (true, Mode::Update) => "unchanged".to_owned(),
        (true, _) => "exists already".to_owned(),
        _ if steps.iter().any(|step| step.existing.is_some()) => args.consent.outcome("updated"),
        _ => args.consent.outcome("created"),
    };
    let brokers = if steps.is_empty() { count } else { steps.len() };
    Ok(Report { topic: Topic::from(args.wanted(model.as_ref())), result, brokers, loss })
}

/// Returns the new retention in hours, if it drops messages that the old one keeps.
fn stricter_retention(old: &StoredTopic, new: &TopicConfig) -> Option<i64> {
    let hours = |it: &TopicConfig| retention_hours(&it.attributes).or(old.broker_retention_hours);
    // Only Waybill's brokers report their retention, and only they keep unfinished messages.
    let stops_keeping = old.broker_retention_hours.is_some()
        && old.config.keeps_unfinished()
        && !new.keeps_unfinished();
    hours(new).filter(|now| stops_keeping || hours(&old.config).is_none_or(|before| *now < before))
}
