//! `waybill group create`, `update`, `pause` and `resume`.

use waybill_admin::{cluster, groups, queues};
use waybill_ops::text::printable;
use waybill_protocol::internal::job_queue::{Parts, SettingsVersion, SharedChange, is_queue_group};
use waybill_protocol::remoting::SubscriptionGroupConfig;

use super::{CreateArgs, Group, GroupArgs, NameArgs, missing, work_limit};
use crate::broker::Broker;
use crate::commands::consent::{on_brokers, partly};
use crate::commands::queue::is_for_cluster;
use crate::failure::Failure;
use crate::output::{self, Format};

/// A change of a group.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Change<'a> {
    Create(&'a CreateArgs),
    Update(&'a GroupArgs),
    Pause(&'a NameArgs),
    Resume(&'a NameArgs),
}

struct Report {
    group: Group,
    result: &'static str,
    brokers: usize,
    warnings: Vec<String>,
}

impl<'a> Change<'a> {
    pub(super) async fn run(self, format: Format) -> Result<(), Failure> {
        let report = self.put(&self.name().address.brokers(), is_for_cluster()).await?;
        for warning in &report.warnings {
            output::note(&format!("warning: {warning}"));
        }
        let printed = serde_json::json!({"group": report.group, "result": report.result});
        output::print(format, &printed, |_json| self.text(&report))
    }

    /// Changes the group without printing, and returns the report.
    ///
    /// The console changes every broker in turn, so the change of a job queue is for all of them.
    pub(crate) async fn apply(self, broker: &Broker) -> Result<String, Failure> {
        Ok(self.text(&self.put(std::slice::from_ref(broker), true).await?))
    }

    fn name(self) -> &'a NameArgs {
        match self {
            Self::Create(args) => &args.group.name,
            Self::Update(args) => &args.name,
            Self::Pause(name) | Self::Resume(name) => name,
        }
    }

    /// Omitted options keep their current value, or the default for a new group.
    pub(crate) fn wanted(
        self,
        existing: Option<&SubscriptionGroupConfig>,
    ) -> SubscriptionGroupConfig {
        let mut wanted = existing.cloned().unwrap_or_default();
        wanted.group_name.clone_from(&self.name().name);
        match self {
            Self::Create(args) => args.group.set(&mut wanted),
            Self::Update(args) => args.set(&mut wanted),
            Self::Pause(_) => wanted.consume_enable = false,
            Self::Resume(_) => wanted.consume_enable = true,
        }
        wanted
    }

    /// Describes the settings that take no effect after this change.
    pub(crate) fn warnings(self, wanted: &SubscriptionGroupConfig) -> Vec<String> {
        match self {
            Self::Create(CreateArgs { group: args, .. }) | Self::Update(args) => {
                work_limit::ineffective(wanted, args.consume_timeout_minutes.is_some())
            }
            Self::Pause(_) | Self::Resume(_) => Vec::new(),
        }
    }

    /// Warns that the operator may end the pause of a group, if the operator runs the broker.
    pub(crate) async fn pause_warning(
        broker: &Broker,
        group: &SubscriptionGroupConfig,
    ) -> Option<String> {
        if is_queue_group(&group.attributes) {
            return None;
        }
        // The operator names each broker after its pod, `RESOURCE-broker-NUMBER`.
        let outline = broker.ask(cluster::outline()).await.ok()?;
        let (_, number) = outline.broker_name.rsplit_once("-broker-")?;
        number.parse::<u16>().is_ok().then(|| {
            format!(
                "if a ConsumerGroup resource declares {}, the operator ends this pause within \
                 minutes, unless you set its spec.paused with kubectl",
                group.group_name
            )
        })
    }

    /// Checks every broker before it changes any.
    async fn put(self, brokers: &[Broker], is_for_all: bool) -> Result<Report, Failure> {
        let name = &self.name().name;
        let mut found = Vec::new();
        for broker in brokers {
            found.push((broker, broker.group(name).await?));
        }
        // A broker that lacks the group gets it as the others have it. Otherwise a consumer could
        // create it there with the defaults, and go on receiving during a pause.
        let model = found.iter().find_map(|(_, existing)| existing.clone());
        if model.is_none() && !matches!(self, Self::Create(_)) {
            return Err(missing(name));
        }
        let mut steps = Vec::new();
        for (broker, existing) in found {
            let wanted = self.wanted(existing.as_ref().or(model.as_ref()));
            match (existing, self) {
                (Some(existing), _) if existing == wanted => {}
                (Some(existing), Self::Create(CreateArgs { update: false, .. })) => {
                    let is = Group::from(existing).settings();
                    let exists = format!("the group {name} exists with other settings: {is}");
                    return Err(Failure::failed(exists).hint("--update changes it"));
                }
                (existing, _) => steps.push((broker, existing, wanted)),
            }
        }
        let mut version = None;
        if is_for_all && model.as_ref().is_some_and(|group| is_queue_group(&group.attributes)) {
            version = next_version(brokers, name).await?;
        }
        let shared = version.map(|version| SharedChange { version, ..SharedChange::default() });
        for (done, (broker, existing, wanted)) in steps.iter().enumerate() {
            let put =
                broker.ask(groups::put_shared(existing.as_ref(), wanted, shared.as_ref())).await;
            put.map_err(|failure| partly(failure, done, steps.len()))?;
        }
        let is_new = steps.iter().all(|(_, existing, _)| existing.is_none());
        let result = match (self, steps.is_empty()) {
            (Self::Pause(_), _) => "paused",
            (Self::Resume(_), _) => "resumed",
            (Self::Create(_), true) => "exists already",
            (Self::Update(_), true) => "unchanged",
            (Self::Create(_), false) if is_new => "created",
            _ => "updated",
        };
        // The broker chooses the slots of a new group.
        let created = match brokers.first() {
            Some(broker) if model.is_none() => broker.group(name).await?,
            _ => None,
        };
        let config = created.unwrap_or_else(|| self.wanted(model.as_ref()));
        let mut warnings = self.warnings(&config);
        if let Some(broker) = brokers.first().filter(|_| !config.consume_enable) {
            warnings.extend(Self::pause_warning(broker, &config).await);
        }
        let group = Group::from(config);
        // The change is made, so a failure to get advice does not fail the command.
        if let (Self::Create(_) | Self::Update(_), Some(broker)) = (self, brokers.first())
            && let Ok(Some(detail)) = broker.detail(name).await
        {
            warnings.extend(detail.slots_advice().map(printable));
        }
        let brokers = if steps.is_empty() { brokers.len() } else { steps.len() };
        Ok(Report { group, result, brokers, warnings })
    }

    fn text(self, Report { group, result, brokers, .. }: &Report) -> String {
        let done = format!("group {} {result}{}", group.name, on_brokers(*brokers));
        match self {
            Self::Pause(_) => format!("{done}: consumers keep what they have, and get nothing new"),
            Self::Resume(_) => done,
            Self::Create(_) | Self::Update(_) => format!("{done}: {}", group.settings()),
        }
    }
}

/// Without a version, a broker that joins or returns could bring back an earlier change of
/// `waybill queue`.
async fn next_version(brokers: &[Broker], queue: &str) -> Result<Option<SettingsVersion>, Failure> {
    let mut found = Vec::new();
    for broker in brokers {
        found.push(broker.ask(queues::find(queue).if_supported()).await?.unwrap_or_default());
    }
    Ok(Parts::join(&found).next_version(waybill_ops::clock::now_ms()))
}

impl CreateArgs {
    /// Creates or updates the group, and returns a report.
    pub(crate) async fn apply(&self, broker: &Broker) -> Result<String, Failure> {
        Change::Create(self).apply(broker).await
    }
}

impl GroupArgs {
    fn set(&self, config: &mut SubscriptionGroupConfig) {
        config.retry_max_times = self.retry_max_times.unwrap_or(config.retry_max_times);
        config.consume_timeout_minute =
            self.consume_timeout_minutes.unwrap_or(config.consume_timeout_minute);
        config.consume_message_orderly = self.orderly.unwrap_or(config.consume_message_orderly);
        config.consume_enable = self.paused.map_or(config.consume_enable, |paused| !paused);
        if let Some(policy) = &self.retry_delays {
            config.group_retry_policy = policy.clone();
        }
        self.settings.0.apply(&mut config.attributes);
    }
}
