//! `waybill queue create`, `update`, `pause` and `resume`.

use waybill_admin::{groups, queues};
use waybill_protocol::internal::job_queue::{
    BY_CODE, CodeRecord, Definition, Difference, HomeChoice, Parts, Settings, SharedChange,
    StatedSettings, set_held,
};
use waybill_protocol::remoting::SubscriptionGroupConfig;

use super::locate::{Holder, Survey, is_for_cluster, parts_of, warn_of_peers, whereabouts};
use super::show::Queue;
use super::{ChangeArgs, CreateArgs, missing};
use crate::broker::Broker;
use crate::commands::consent::partly;
use crate::failure::Failure;
use crate::output::{self, Format};

#[derive(Clone, Copy)]
pub(super) enum Change<'a> {
    Create(&'a ChangeArgs),
    Update(&'a ChangeArgs),
    Pause,
    Resume,
    Hold(&'a str),
    Release(&'a str),
}

/// A new queue with a home needs only most brokers, and any one of them creates it there.
pub(super) async fn create(args: &CreateArgs, format: Format) -> Result<(), Failure> {
    let change = Change::Create(&args.change);
    let queue = &args.change.queue;
    let name = &queue.name;
    let survey = Survey::of(&queue.address, name).await;
    let choice = args.home.as_deref().map(HomeChoice::from);
    if survey.joined.exists() || survey.joined.home().is_some() {
        let home = survey.joined.home().and_then(|placement| placement.home.as_deref());
        if let Some(text) = args.home.as_deref()
            && text != home.unwrap_or("none")
            && !(choice == Some(HomeChoice::Auto) && home.is_some())
        {
            return Err(Failure::failed(format!("the job queue {name} stays where it is"))
                .hint(format!("waybill queue move {name} --home {text}")));
        }
        return change.run(survey, name, format).await;
    }
    let mut wanted = Definition::new(name, &args.change.settings.0).map_err(Failure::usage)?;
    change.apply(&mut wanted.group)?;
    let gets_home = match &choice {
        Some(choice) => *choice != HomeChoice::Spread,
        None => survey.joined.awaits_home(),
    };
    if choice.is_some() && (gets_home || survey.joined.gives_homes) {
        survey.any_broker()?.ask(queues::place(name, choice)).await?;
    }
    if !gets_home {
        return change.run(survey, name, format).await;
    }
    let made = survey.any_broker()?.ask(queues::complete(&wanted)).await?;
    print(format, &wanted.group, "created", (&made, 1))
}

fn print(
    format: Format,
    group: &SubscriptionGroupConfig,
    result: &str,
    (joined, brokers): (&Parts, usize),
) -> Result<(), Failure> {
    let queue = Queue::of(group, joined.placement.as_ref());
    let printed = serde_json::json!({"queue": queue, "result": result});
    output::print(format, &printed, |_json| {
        format!("job queue {} {result}{}", group.group_name, whereabouts(joined, brokers))
    })
}

impl Change<'_> {
    pub(super) async fn run(
        self,
        mut survey: Survey,
        name: &str,
        format: Format,
    ) -> Result<(), Failure> {
        if !matches!(self, Self::Create(_)) {
            survey.excuse_silent(format);
        }
        let holders = survey.holders()?;
        let brokers = holders.len();
        let found = parts_of(&holders);
        let joined = Parts::join(&found);
        let is_new = !joined.exists();
        let none = Settings::default();
        let stated = match self {
            Self::Create(args) => &args.settings.0,
            _ if is_new => return Err(missing(name)),
            _ => &none,
        };
        let mut wanted = joined.clone().completed(name, stated).map_err(Failure::usage)?;
        self.apply(&mut wanted.group)?;
        warn_of_peers(&found, format);
        let next = joined.next_version(waybill_ops::clock::now_ms());
        let version = if is_for_cluster() { next } else { None };
        let shared = version.map(|version| SharedChange { version, stated: self.stated() });
        let mut has_changed = false;
        for (done, Holder { broker, parts }) in holders.into_iter().enumerate() {
            // A broker that the queue is leaving may have handed its part over already.
            if !parts.exists()
                && joined.home().is_some_and(|home| !home.is_served_by(&parts.broker))
            {
                continue;
            }
            let put = self.put(&broker, parts, &wanted, shared.as_ref()).await;
            has_changed |= put.map_err(|failure| partly(failure, done, brokers))?;
        }
        let result = match (self, has_changed) {
            (Self::Create(_), _) if is_new => "created",
            (Self::Create(_), true) => "completed",
            (Self::Create(_), false) => "exists already",
            (Self::Update(_), true) => "updated",
            (Self::Update(_), false) => "unchanged",
            (Self::Pause, _) => "paused",
            (Self::Resume, _) => "resumed",
            (Self::Hold(_), _) => "holds the tenant",
            (Self::Release(_), true) => "has released the tenant",
            (Self::Release(_), false) => "did not hold the tenant",
        };
        print(format, &wanted.group, result, (&joined, brokers))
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
            Self::Hold(tenant) | Self::Release(tenant) => {
                let is_held = matches!(self, Self::Hold(_));
                set_held(&mut group.attributes, tenant, is_held).map_err(Failure::failed)?;
            }
        }
        match self.code_may_change() {
            Some(true) => CodeRecord::begin(group, true),
            Some(false) => drop(group.attributes.remove(BY_CODE)),
            None => {}
        }
        Ok(())
    }

    fn stated(self) -> StatedSettings {
        match self {
            Self::Create(_) => StatedSettings::default(),
            Self::Update(args) => StatedSettings::of_update(&args.settings.0),
            Self::Pause | Self::Resume => StatedSettings::of_pause(),
            Self::Hold(_) | Self::Release(_) => StatedSettings::default(),
        }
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
        shared: Option<&SharedChange>,
    ) -> Result<bool, Failure> {
        let is_partial = parts.definition().is_none();
        if is_partial {
            parts = broker.ask(queues::complete(model)).await?;
            parts.check(&broker.address).map_err(Failure::failed)?;
        }
        let mut existing = parts.group.ok_or_else(|| missing(&model.group.group_name))?;
        let mut wanted = existing.clone();
        self.apply(&mut wanted)?;
        let needs_version = parts.has_peers && shared.is_some() && !matches!(self, Self::Create(_));
        if wanted != existing || needs_version {
            broker.ask(groups::put_shared(Some(&existing), &wanted, shared)).await?;
        }
        // A script that states the same settings again is told that nothing has changed.
        if matches!(self, Self::Create(_)) || self.code_may_change().is_none() {
            existing.attributes.remove(BY_CODE);
            wanted.attributes.remove(BY_CODE);
        }
        Ok(is_partial || wanted != existing)
    }
}
