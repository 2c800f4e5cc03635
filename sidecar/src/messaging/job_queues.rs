//! Creates a job queue on its first use, changes its settings, and describes it.

use waybill_admin::jobs::Counted;
use waybill_protocol::internal::job_queue::{
    Ceilings, CodeError, CodeRecord, Definition, Intent, Parts, Placement, QueueRequest, Settings,
    SettingsVersion, stated_by_code,
};
use waybill_protocol::remoting::SubscriptionGroupConfig;

use super::{Caller, Messaging, Problem, permissions, rules};
use crate::access::Operation;
use crate::backend::{BackendError, QueueSurvey};

const NO_PEERS: &str = "the brokers do not know each other, which once and unique keys need; \
    list them in clusterBrokers";

/// The failure of a call about a job queue.
pub(crate) enum QueueError {
    /// It does not exist, and this call does not create it.
    NotFound,
    /// The name belongs to a plain topic or group.
    Plain(String),
    /// Two settings exclude each other.
    Invalid(String),
    /// A setting is not the code's to change.
    Withheld(String),
    Other(Problem),
}

impl From<Problem> for QueueError {
    fn from(problem: Problem) -> Self {
        Self::Other(problem)
    }
}

impl From<CodeError> for QueueError {
    fn from(error: CodeError) -> Self {
        match error {
            CodeError::Withheld(text) => Self::Withheld(text),
            CodeError::Invalid(text) => Self::Invalid(text),
        }
    }
}

impl From<BackendError> for QueueError {
    fn from(error: BackendError) -> Self {
        Self::Other(error.into())
    }
}

/// A job queue that takes jobs.
pub(crate) struct OpenQueue {
    pub(crate) group: SubscriptionGroupConfig,
    /// No broker had it at the start of the call.
    pub(crate) is_new: bool,
    /// The call has given a queue without stated settings its first.
    pub(crate) has_stated: bool,
    pub(crate) warnings: Vec<String>,
}

/// A job queue with the number of its jobs.
pub(crate) struct DescribedQueue {
    pub(crate) group: SubscriptionGroupConfig,
    pub(crate) placement: Option<Placement>,
    pub(crate) ceilings: Ceilings,
    pub(crate) counted: Counted,
}

impl Messaging {
    /// Gives its brokers that respond the job queue, with `settings` if none has it.
    ///
    /// Only a new queue and its first settings need all permissions: a copy takes nothing
    /// from its caller.
    pub(crate) async fn open_queue(
        &self,
        caller: &Caller,
        name: &str,
        settings: &Settings,
    ) -> Result<OpenQueue, QueueError> {
        let _permit = caller.admit_call()?;
        self.access
            .authorize(&caller.identity, [permissions::seeing(name)])
            .map_err(Problem::from)?;
        let (mut survey, joined) = self.find_queue(name).await?;
        let is_new = joined.definition().is_none();
        if is_new {
            let is_manager = self.access.is_granted(&caller.identity, permissions::managing(name));
            if !joined.may_create && !is_manager {
                return Err(missing(survey));
            }
            let all = Operation::CreateQueue.needs(name, name);
            self.access.authorize(&caller.identity, all).map_err(Problem::from)?;
        }
        let lacks_peers = survey.brokers.len() > 1 && !joined.has_peers;
        let mut warnings = Vec::from_iter(lacks_peers.then(|| NO_PEERS.to_owned()));
        // A part that exists alone may be the first of a JobQueue's.
        let is_by_code = joined.topic.is_none() && joined.group.is_none();
        let takes_settings = joined.takes_settings;
        let awaits_home = joined.awaits_home();
        let ceilings = joined.ceilings.clone();
        let mut definition = joined.completed(name, settings).map_err(QueueError::Invalid)?;
        if is_by_code {
            CodeRecord::begin(&mut definition.group, !settings.is_empty());
        }
        if awaits_home {
            self.place_queue(&survey, &definition).await?;
            (survey, _) = self.find_queue(name).await?;
        }
        let mut complete = Vec::new();
        let mut failure = None;
        for (broker, parts) in survey.brokers.iter().zip(&survey.parts) {
            if parts.definition().is_none() {
                // A broker that the queue is leaving does not create it again.
                if parts.home().is_some_and(|placement| !placement.is_served_by(broker)) {
                    continue;
                }
                let request = QueueRequest::Complete(Box::new(definition.clone()));
                match self.messages.queue_request(broker, name, &request).await {
                    // Of concurrent callers, all go on with the settings that won at this broker.
                    Ok(made) => {
                        made.check(broker).map_err(QueueError::Plain)?;
                        definition = made.definition().unwrap_or(definition);
                    }
                    Err(error) => {
                        warnings.push(format!("{broker} lacks the job queue {name}: {error}"));
                        failure = Some(error);
                        continue;
                    }
                }
            }
            complete
                .push((broker.as_str(), parts.definition().unwrap_or_else(|| definition.clone())));
        }
        if let Some(error) = failure.filter(|_| complete.is_empty()) {
            return Err(error.into());
        }
        let mut has_stated = false;
        if takes_settings {
            let all = Operation::CreateQueue.needs(name, name);
            let may_state = all.into_iter().all(|need| self.access.allows(&caller.identity, need));
            let first = Some(settings).filter(|settings| may_state && !settings.is_empty());
            match self.state_first(name, first, &mut complete).await {
                Ok(is_first) => has_stated = is_first,
                // The caller would go on with other settings than the queue is about to have.
                Err(error) if error.is_retryable() && first.is_some() => return Err(error.into()),
                Err(error) => warnings.push(format!("{name} has not taken its settings: {error}")),
            }
        }
        let brokers = complete.len();
        let definition = complete.into_iter().next().map_or(definition, |(_, first)| first);
        self.messages.refresh_queue(&definition, brokers);
        warnings.extend(ceilings.warnings(&definition.group));
        Ok(OpenQueue { group: definition.group, is_new, has_stated, warnings })
    }

    /// Lets one broker choose the home of a new queue, and create it there.
    async fn place_queue(
        &self,
        survey: &QueueSurvey,
        definition: &Definition,
    ) -> Result<(), BackendError> {
        let mut brokers = survey.brokers.iter().zip(&survey.parts);
        // Concurrent callers choose the same broker, whose proposals do not compete.
        let Some((broker, _)) = brokers.find(|(_, parts)| parts.gives_homes) else { return Ok(()) };
        let request = QueueRequest::Complete(Box::new(definition.clone()));
        self.messages.queue_request(broker, &definition.group.group_name, &request).await.map(drop)
    }

    /// Gives the brokers at which no code has stated settings those of another, or else `first`.
    ///
    /// Returns whether it has offered `first`.
    async fn state_first(
        &self,
        name: &str,
        first: Option<&Settings>,
        brokers: &mut [(&str, Definition)],
    ) -> Result<bool, BackendError> {
        let stated = |queue: &Definition| CodeRecord::of(&queue.group)?.stated();
        let mut known = brokers.iter().find_map(|(_, queue)| stated(queue));
        let mut is_first = false;
        for (broker, queue) in brokers {
            if CodeRecord::of(&queue.group).is_none() || stated(queue).is_some() {
                continue;
            }
            let Some(settings) = known.as_ref().or(first) else { break };
            is_first |= known.is_none();
            let made = self.state_at(broker, name, settings, Intent::Open, None).await?;
            // Of concurrent callers, all go on with the settings that won at the first broker.
            known = known.or_else(|| stated(&made));
            *queue = made;
        }
        Ok(is_first)
    }

    async fn state_at(
        &self,
        broker: &str,
        name: &str,
        settings: &Settings,
        intent: Intent,
        version: Option<SettingsVersion>,
    ) -> Result<Definition, BackendError> {
        let request =
            QueueRequest::State { name: name.to_owned(), settings: settings.to_map(), intent };
        let parts = self.messages.versioned_queue_request(broker, name, &request, version).await?;
        parts.definition().ok_or_else(|| BackendError::TopicNotFound(name.to_owned()))
    }

    /// Changes the settings of a job queue on all brokers, and returns its group.
    ///
    /// Nothing changes unless all brokers respond, or pass the change on to those that do not. If
    /// one fails after that, a repeat completes it.
    pub(crate) async fn update_queue(
        &self,
        caller: &Caller,
        name: &str,
        settings: &Settings,
    ) -> Result<SubscriptionGroupConfig, QueueError> {
        let _permit = caller.admit_call()?;
        let needs = Operation::CreateQueue.needs(name, name);
        self.access.authorize(&caller.identity, needs).map_err(Problem::from)?;
        let (survey, joined) = self.find_queue(name).await?;
        if let Some(error) = survey.silent
            && !joined.pass_settings_on()
        {
            return Err(error.into());
        }
        let mut definition = joined.definition().ok_or(QueueError::NotFound)?;
        if !joined.takes_settings {
            return Err(BackendError::NotSupported.into());
        }
        // A broker without the queue copies it later.
        let mut holders = Vec::new();
        for (broker, parts) in survey.brokers.iter().zip(&survey.parts) {
            let Some(queue) = parts.definition() else { continue };
            stated_by_code(&queue.group, settings, Intent::Update)?;
            holders.push(broker);
        }
        let version = joined.next_version(self.clock.now_ms());
        for broker in &holders {
            definition = self.state_at(broker, name, settings, Intent::Update, version).await?;
        }
        self.messages.refresh_queue(&definition, holders.len());
        Ok(definition.group)
    }

    /// Returns a job queue with the number of its jobs in each state.
    pub(crate) async fn describe_queue(
        &self,
        caller: &Caller,
        name: &str,
    ) -> Result<DescribedQueue, QueueError> {
        let _permit = caller.admit_call()?;
        let needs = Operation::ReadJobs.needs(name, name);
        self.access.authorize(&caller.identity, needs).map_err(Problem::from)?;
        let (survey, joined) = self.find_queue(name).await?;
        let definition = joined.definition().ok_or_else(|| missing(survey))?;
        let counted = self.messages.job_counts(name, name).await?;
        let Parts { placement, ceilings, .. } = joined;
        Ok(DescribedQueue { group: definition.group, placement, ceilings, counted })
    }

    /// Fails with `TopicNotFound` unless the name is that of a job queue.
    pub(crate) async fn require_queue(&self, caller: &Caller, name: &str) -> Result<(), Problem> {
        self.access.authorize(&caller.identity, [permissions::seeing(name)])?;
        Ok(self.messages.require_queue(name).await?)
    }

    /// Returns whether a send would create a plain topic. One that is refused anyway would not.
    pub(crate) async fn would_create_topic(
        &self,
        caller: &Caller,
        name: &str,
    ) -> Result<bool, Problem> {
        let may_send = self.access.allows(&caller.identity, permissions::sending(name));
        Ok(may_send && rules::topic(name).is_ok() && self.messages.is_uncreated(name).await?)
    }

    async fn find_queue(&self, name: &str) -> Result<(QueueSurvey, Parts), QueueError> {
        let survey = self.messages.survey_queue(name).await?;
        for (broker, parts) in survey.brokers.iter().zip(&survey.parts) {
            parts.check(broker).map_err(QueueError::Plain)?;
        }
        let joined = Parts::join(&survey.parts);
        Ok((survey, joined))
    }
}

/// A silent broker may be the only one with the queue.
fn missing(survey: QueueSurvey) -> QueueError {
    survey.silent.map_or(QueueError::NotFound, QueueError::from)
}
