//! `waybill queue create`, `update`, `pause` and `resume`.

use waybill_admin::{groups, queues};
use waybill_protocol::internal::job_queue::{
    BY_CODE, CodeRecord, Definition, Difference, Parts, Settings,
};
use waybill_protocol::remoting::SubscriptionGroupConfig;

use super::show::Queue;
use super::{ChangeArgs, NameArgs, find_all, is_absent, missing, warn_of_peers};
use crate::broker::Broker;
use crate::commands::consent::{on_brokers, partly};
use crate::failure::Failure;
use crate::output::{self, Format};

#[derive(Clone, Copy)]
pub(super) enum Change<'a> {
    Create(&'a ChangeArgs),
    Update(&'a ChangeArgs),
    Pause,
    Resume,
}

impl Change<'_> {
    pub(super) async fn run(self, queue: &NameArgs, format: Format) -> Result<(), Failure> {
        let (name, brokers) = (&queue.name, queue.address.brokers());
        let found = find_all(&brokers, name).await?;
        let (is_new, none) = (is_absent(&found), Settings::default());
        let stated = match self {
            Self::Create(args) => &args.settings.0,
            _ if is_new => return Err(missing(name)),
            _ => &none,
        };
        let mut wanted = Parts::join(&found).completed(name, stated).map_err(Failure::usage)?;
        self.apply(&mut wanted.group)?;
        warn_of_peers(&found, format);
        let mut has_changed = false;
        for (done, (broker, parts)) in brokers.iter().zip(found).enumerate() {
            let put = self.put(broker, parts, &wanted).await;
            has_changed |= put.map_err(|failure| partly(failure, done, brokers.len()))?;
        }
        let result = match (self, has_changed) {
            (Self::Create(_), _) if is_new => "created",
            (Self::Create(_), true) => "completed",
            (Self::Create(_), false) => "exists already",
            (Self::Update(_), true) => "updated",
            (Self::Update(_), false) => "unchanged",
            (Self::Pause, _) => "paused",
            (Self::Resume, _) => "resumed",
        };
        let printed = serde_json::json!({"queue": Queue::of(&wanted.group), "result": result});
        output::print(format, &printed, |_json| {
            format!("job queue {name} {result}{}", on_brokers(brokers.len()))
        })
    }

    fn apply(self, group: &mut SubscriptionGroupConfig) -> Result<(), Failure> {
        match self {
            Self::Create(args) => {
                let differences = args.settings.0.differences(group);
                if let Some(text) = Difference::explain(&group.group_name, &differences) {
                    return Err(Failure::failed(text));
                }
                group.attributes.remove(BY_CODE);
            }
            Self::Update(args) => {
                args.settings.0.apply(group).map_err(Failure::failed)?;
                CodeRecord::fix(group, &args.settings.0);
            }
            Self::Pause | Self::Resume => group.consume_enable = matches!(self, Self::Resume),
        }
        match self.code_may_change() {
            Some(true) => CodeRecord::begin(group, true),
            Some(false) => drop(group.attributes.remove(BY_CODE)),
            None => {}
        }
        Ok(())
    }

    fn code_may_change(self) -> Option<bool> {
        let (Self::Create(args) | Self::Update(args)) = self else { return None };
        Some(args.code_may_change.as_deref()? == "on")
    }

    /// Returns whether anything has changed at this broker.
    async fn put(
        self,
        broker: &Broker,
        mut parts: Parts,
        model: &Definition,
    ) -> Result<bool, Failure> {
        let is_partial = parts.definition().is_none();
        if is_partial {
            parts = broker.ask(queues::complete(model)).await?;
            parts.check(&broker.address).map_err(Failure::failed)?;
        }
        let mut existing = parts.group.ok_or_else(|| missing(&model.group.group_name))?;
        let mut wanted = existing.clone();
        self.apply(&mut wanted)?;
        if wanted != existing {
            broker.ask(groups::put(Some(&existing), &wanted)).await?;
        }
        // A script that states the same settings again is told that nothing has changed.
        if matches!(self, Self::Create(_)) || self.code_may_change().is_none() {
            existing.attributes.remove(BY_CODE);
            wanted.attributes.remove(BY_CODE);
        }
        Ok(is_partial || wanted != existing)
    }
}
