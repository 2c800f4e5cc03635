//! Creates, updates, pauses, resumes and moves a job queue.

use waybill_protocol::internal::job_queue::{
    BY_CODE, CodeRecord, Definition, Difference, HomeChoice, Parts, Placement, Settings,
    SharedChange, StatedSettings, check_managed_change, set_held,
};
use waybill_protocol::remoting::SubscriptionGroupConfig;

use super::survey::{Holder, Survey, parts_of};
use super::{QueueError, Queues};
use crate::groups;

/// The settings that an administrator or a manager states.
#[derive(Debug, Clone, Default)]
pub struct Edit {
    /// The new values.
    pub settings: Settings,
    /// Whether code may change the settings afterwards. Without a value, that stays as it is.
    pub code_may_change: Option<bool>,
}

/// A change of a job queue.
#[derive(Debug, Clone)]
pub enum Change {
    /// Creates the queue at its home, or at every broker that lacks it.
    Create {
        /// Its settings. A queue that exists must have them.
        edit: Edit,
        /// A broker's name, `auto` or `none`; by default the brokers' choice.
        home: Option<String>,
    },
    /// Changes settings.
    Update(Edit),
    /// Lets no further job start.
    Pause,
    /// Ends a pause.
    Resume,
    /// Lets no further job of this tenant start.
    Hold(String),
    /// Ends the hold of a tenant.
    Release(String),
}

/// The result of a [`Change`].
#[derive(Debug, Clone)]
pub struct Changed {
    /// The queue after the change.
    pub definition: Definition,
    /// Where it lives.
    pub placement: Placement,
    /// A word such as `created` or `unchanged`.
    pub result: &'static str,
    /// The number of its brokers that have responded.
    pub brokers: usize,
    /// Sentences for the user.
    pub warnings: Vec<String>,
}

impl Queues<'_> {
    /// Changes a job queue. Nothing changes unless all its brokers respond, or the others pass the
    /// change on.
    ///
    /// # Errors
    /// See [`QueueError`].
    pub async fn change(
        self,
        name: &str,
        change: &Change,
        now_ms: i64,
    ) -> Result<Changed, QueueError> {
        let mut survey = self.survey(name).await;
        let mut warnings = Vec::new();
        if let Change::Create { edit, home } = change {
            let placed = self.create_at_home(&survey, name, change, edit, home.as_deref()).await?;
            if let Some(changed) = placed {
                return Ok(changed);
            }
        } else if self.is_cluster {
            warnings.extend(survey.excuse_silent());
        }
        let holders = survey.holders()?;
        let brokers = holders.len();
        let found = parts_of(&holders);
        let joined = Parts::join(&found);
        let is_new = !joined.exists();
        let none = Settings::default();
        let stated = match change {
            Change::Create { edit, .. } => &edit.settings,
            _ if is_new => return Err(QueueError::Missing),
            _ => &none,
        };
        let mut wanted = joined.clone().completed(name, stated).map_err(QueueError::Invalid)?;
        let before = wanted.group.clone();
        change.apply(&mut wanted.group)?;
        if self.is_for_manager {
            check_managed_change(&before, &wanted.group, &joined.ceilings)
                .map_err(QueueError::Forbidden)?;
        }
        warnings.extend(self.warning_of_peers(&found));
        if matches!(change, Change::Create { .. } | Change::Update(_)) {
            warnings.extend(joined.ceilings.warnings(&wanted.group));
        }
        let version = if self.is_cluster { joined.next_version(now_ms) } else { None };
        let shared = version.map(|version| SharedChange { version, stated: change.stated() });
        let mut has_changed = false;
        for (done, Holder { broker, parts }) in holders.into_iter().enumerate() {
            // A broker that the queue is leaving may have handed its part over already.
            if !parts.exists()
                && joined.home().is_some_and(|home| !home.is_served_by(&parts.broker))
            {
                continue;
            }
            let put = self.put(&broker, parts, change, &wanted, shared.as_ref()).await;
            has_changed |= put.map_err(|error| partly(error, done, brokers))?;
        }
        let result = match (change, has_changed) {
            (Change::Create { .. }, _) if is_new => "created",
            (Change::Create { .. }, true) => "completed",
            (Change::Create { .. }, false) => "exists already",
            (Change::Update(_), true) => "updated",
            (Change::Update(_), false) => "unchanged",
            (Change::Pause, _) => "paused",
            (Change::Resume, _) => "resumed",
            (Change::Hold(_), _) => "holds the tenant",
            (Change::Release(_), true) => "has released the tenant",
            (Change::Release(_), false) => "did not hold the tenant",
        };
        let placement = joined.placement.unwrap_or_default();
        Ok(Changed { definition: wanted, placement, result, brokers, warnings })
    }

    /// Begins to move a job queue to `home`: a broker's name, `auto` or `none`.
    ///
    /// Returns the broker that has taken the request, and the queue's placement.
    ///
    /// # Errors
    /// See [`QueueError`].
    pub async fn begin_move(
        self,
        name: &str,
        home: &str,
    ) -> Result<(String, Placement), QueueError> {
        let survey = self.survey(name).await;
        let broker = survey.any_broker()?;
        if survey.joined.home().is_none() && !survey.joined.exists() {
            return Err(QueueError::Missing);
        }
        let parts = self.ask(broker, super::place(name, Some(HomeChoice::from(home)))).await?;
        Ok((broker.to_owned(), parts.placement.unwrap_or_default()))
    }

    /// Returns a job queue's placement, as one broker knows it.
    ///
    /// # Errors
    /// The broker has not answered.
    pub async fn placement_at(self, broker: &str, name: &str) -> Result<Placement, QueueError> {
        Ok(self.ask(broker, super::find(name)).await?.placement.unwrap_or_default())
    }

    /// A new queue with a home needs only most brokers, and any one of them creates it there.
    ///
    /// Returns `None` for a queue that exists, or that is spread.
    async fn create_at_home(
        self,
        survey: &Survey,
        name: &str,
        change: &Change,
        edit: &Edit,
        wanted_home: Option<&str>,
    ) -> Result<Option<Changed>, QueueError> {
        let choice = wanted_home.map(HomeChoice::from);
        if survey.joined.exists() || survey.joined.home().is_some() {
            let home = survey.joined.home().and_then(|placement| placement.home.as_deref());
            if wanted_home.is_some_and(|text| text != home.unwrap_or("none"))
                && !(choice == Some(HomeChoice::Auto) && home.is_some())
            {
                return Err(QueueError::Stays(name.to_owned()));
            }
            return Ok(None);
        }
        let mut wanted = Definition::new(name, &edit.settings).map_err(QueueError::Invalid)?;
        change.apply(&mut wanted.group)?;
        let gets_home = match &choice {
            Some(choice) => *choice != HomeChoice::Spread,
            None => survey.joined.awaits_home(),
        };
        if choice.is_some() && (gets_home || survey.joined.gives_homes) {
            self.ask(survey.any_broker()?, super::place(name, choice)).await?;
        }
        if !gets_home {
            return Ok(None);
        }
        let made = self.ask(survey.any_broker()?, super::complete(&wanted)).await?;
        let warnings = survey.joined.ceilings.warnings(&wanted.group);
        let placement = made.placement.unwrap_or_default();
        Ok(Some(Changed { definition: wanted, placement, result: "created", brokers: 1, warnings }))
    }

    /// Returns whether anything has changed at this broker.
    async fn put(
        self,
        broker: &str,
        mut parts: Parts,
        change: &Change,
        model: &Definition,
        shared: Option<&SharedChange>,
    ) -> Result<bool, QueueError> {
        let is_partial = parts.definition().is_none();
        if is_partial {
            parts = self.ask(broker, super::complete(model)).await?;
            parts.check(broker).map_err(QueueError::Plain)?;
        }
        let mut existing = parts.group.ok_or(QueueError::Missing)?;
        let mut wanted = existing.clone();
        change.apply(&mut wanted)?;
        let is_creation = matches!(change, Change::Create { .. });
        let needs_version = parts.has_peers && shared.is_some() && !is_creation;
        if wanted != existing || needs_version {
            self.ask(broker, groups::put_shared(Some(&existing), &wanted, shared)).await?;
        }
        // A script that states the same settings again is told that nothing has changed.
        if is_creation || change.code_may_change().is_none() {
            existing.attributes.remove(BY_CODE);
            wanted.attributes.remove(BY_CODE);
        }
        Ok(is_partial || wanted != existing)
    }
}

impl Change {
    fn apply(&self, group: &mut SubscriptionGroupConfig) -> Result<(), QueueError> {
        match self {
            Self::Create { edit, .. } => {
                let differences = edit.settings.differences(group);
                if let Some(text) = Difference::explain(&group.group_name, &differences) {
                    return Err(QueueError::Conflict(text));
                }
                group.attributes.remove(BY_CODE);
            }
            Self::Update(edit) => {
                edit.settings.apply(group).map_err(QueueError::Conflict)?;
                CodeRecord::fix(group, &edit.settings);
            }
            Self::Pause | Self::Resume => group.consume_enable = matches!(self, Self::Resume),
            Self::Hold(tenant) | Self::Release(tenant) => {
                let is_held = matches!(self, Self::Hold(_));
                set_held(&mut group.attributes, tenant, is_held).map_err(QueueError::Conflict)?;
            }
        }
        match self.code_may_change() {
            Some(true) => CodeRecord::begin(group, true),
            Some(false) => drop(group.attributes.remove(BY_CODE)),
            None => {}
        }
        Ok(())
    }

    fn stated(&self) -> StatedSettings {
        match self {
            Self::Create { .. } | Self::Hold(_) | Self::Release(_) => StatedSettings::default(),
            Self::Update(edit) => StatedSettings::of_update(&edit.settings),
            Self::Pause | Self::Resume => StatedSettings::of_pause(),
        }
    }

    fn code_may_change(&self) -> Option<bool> {
        let (Self::Create { edit, .. } | Self::Update(edit)) = self else { return None };
        edit.code_may_change
    }
}

fn partly(error: QueueError, done: usize, all: usize) -> QueueError {
    if done == 0 {
        return error;
    }
    QueueError::Partly { done: format!("done on {done} of {all} brokers"), cause: Box::new(error) }
}
