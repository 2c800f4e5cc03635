//! Finds and creates the parts of a job queue on its brokers.

use futures::future::join_all;
use waybill_ops::access::remoting::Step;
use waybill_protocol::internal::UNCREATED;
use waybill_protocol::internal::job_queue::{
    Definition, Parts, Placement, QueueRequest, SettingsVersion, is_queue_group, is_queue_topic,
};
use waybill_protocol::remoting::SubscriptionGroupConfig;
use waybill_protocol::remoting::codes::response;

use super::error::{BackendError, Subject, from_response, unreadable};
use super::service::MessageService;

/// What the brokers have under one name.
pub(crate) struct QueueSurvey {
    /// The brokers that have responded, in the same order at every sidecar. There is at least one.
    pub(crate) brokers: Vec<String>,
    /// One for each of them.
    pub(crate) parts: Vec<Parts>,
    /// The error of another broker.
    pub(crate) silent: Option<BackendError>,
}

impl QueueSurvey {
    fn placement(&self) -> Option<Placement> {
        Placement::newest(self.parts.iter().filter_map(|parts| parts.placement.clone()))
    }

    /// Leaves out the brokers that have no part in a queue with a home, even silent ones.
    fn narrow(self, name: &str) -> Result<Self, BackendError> {
        let Some(placement) = self.placement() else { return Ok(self) };
        let Some(home) = &placement.home else { return Ok(self) };
        let mut found = Vec::from_iter(self.brokers.into_iter().zip(self.parts));
        found.retain(|(broker, _)| placement.includes(broker));
        // The settings of the home count.
        found.sort_by_key(|(broker, _)| broker != home);
        let (brokers, mut parts): (Vec<String>, Vec<Parts>) = found.into_iter().unzip();
        let silent = placement.brokers().find(|broker| !brokers.contains(broker)).map(|broker| {
            BackendError::Unavailable(format!("{broker} has {name}, and does not respond"))
        });
        if let Some(error) = &silent
            && !parts.iter().any(Parts::exists)
        {
            return Err(error.clone());
        }
        for part in &mut parts {
            part.placement = Some(placement.clone());
        }
        Ok(Self { brokers, parts, silent })
    }
}

impl MessageService {
    /// Asks all brokers that may have the queue, past the caches.
    pub(crate) async fn survey_queue(&self, name: &str) -> Result<QueueSurvey, BackendError> {
        let routes = &self.inner.routes;
        if let Some(route) = routes.known_home(name)
            && let Ok(survey) = self.survey_brokers(name, route.broker_names(), None).await
            && survey.placement() == route.placement
        {
            return survey.narrow(name);
        }
        let cluster = routes.cluster().await?;
        let all = cluster.brokers.iter().map(|broker| broker.broker_name.clone()).collect();
        let survey = self.survey_brokers(name, all, cluster.silent.clone()).await?;
        if let Some(placement) = survey.placement() {
            routes.forget_unless(name, |route| route.version() >= placement.version);
        }
        survey.narrow(name)
    }

    async fn survey_brokers(
        &self,
        name: &str,
        asked: Vec<String>,
        mut silent: Option<BackendError>,
    ) -> Result<QueueSurvey, BackendError> {
        let request = QueueRequest::Find(name.to_owned());
        let mut calls = Vec::new();
        for broker in &asked {
            calls.push(self.queue_request(broker, name, &request));
        }
        let results = join_all(calls).await;
        let mut brokers = Vec::new();
        let mut parts = Vec::new();
        for (broker, result) in asked.iter().zip(results) {
            match result {
                Ok(found) => {
                    brokers.push(broker.clone());
                    parts.push(found);
                }
                Err(error) if error.is_retryable() => silent = Some(error),
                Err(error) => return Err(error),
            }
        }
        if brokers.is_empty() {
            let none = || BackendError::Unavailable("there is no broker".to_owned());
            return Err(silent.unwrap_or_else(none));
        }
        Ok(QueueSurvey { brokers, parts, silent })
    }

    /// Sends a request about the job queue `name` to one broker.
    pub(crate) async fn queue_request(
        &self,
        broker: &str,
        name: &str,
        request: &QueueRequest,
    ) -> Result<Parts, BackendError> {
        self.versioned_queue_request(broker, name, request, None).await
    }

    /// With a version, the brokers pass the change of settings on to each other.
    pub(crate) async fn versioned_queue_request(
        &self,
        broker: &str,
        name: &str,
        request: &QueueRequest,
        version: Option<SettingsVersion>,
    ) -> Result<Parts, BackendError> {
        let mut command = Step::Relayed.mark(request.command());
        if let Some(version) = version {
            version.add_to(&mut command);
        }
        let answer = self.call(broker, name, command, self.request_timeout()).await?;
        match answer.code {
            response::SUCCESS => answer.json().map_err(unreadable),
            _ => Err(from_response(&answer, Subject::topic(name))),
        }
    }

    /// Returns whether the cached settings of a group are those of a job queue.
    pub(crate) fn is_queue_group(&self, group: &str) -> bool {
        self.inner.groups.peek(group).is_some_and(|it| is_queue_group(&it.attributes))
    }

    /// Lets the next use of a group look it up, unless its cached settings are good enough.
    pub(crate) fn forget_group_unless(
        &self,
        group: &str,
        suits: impl FnOnce(&SubscriptionGroupConfig) -> bool,
    ) {
        self.inner.groups.forget_unless(group, suits);
    }

    /// Reports a topic as missing unless it is a job queue, even if a send would create it.
    pub(crate) async fn require_queue(&self, name: &str) -> Result<(), BackendError> {
        for _cached_then_current in 0..2 {
            if is_queue_topic(&self.topic_config(name).await?.attributes) {
                return Ok(());
            }
            self.forget_name(name);
        }
        Err(BackendError::TopicNotFound(name.to_owned()))
    }

    /// Returns whether no broker has a topic, and a send would create it as a plain one.
    pub(crate) async fn is_uncreated(&self, name: &str) -> Result<bool, BackendError> {
        match self.topic_config(name).await {
            Ok(topic) if topic.attributes.contains_key(UNCREATED) => {}
            Ok(_) | Err(BackendError::TopicNotFound(_)) => return Ok(false),
            Err(error) => return Err(error),
        }
        let survey = self.survey_queue(name).await?;
        let exists = survey.parts.iter().any(|parts| parts.topic.is_some());
        if exists {
            self.forget_name(name);
        }
        Ok(!exists)
    }

    /// Forgets a name, whose queue may have been created through another sidecar or by a command.
    fn forget_name(&self, name: &str) {
        self.inner.routes.forget_unless(name, |_| false);
        self.inner.topics.forget_unless(name, |_| false);
        self.inner.groups.forget_unless(name, |group| is_queue_group(&group.attributes));
    }

    /// Forgets what was cached before a job queue came to exist on this many brokers.
    pub(crate) fn refresh_queue(&self, Definition { topic, group }: &Definition, brokers: usize) {
        let name = &topic.topic_name;
        self.inner.routes.forget_unless(name, |route| {
            let has_queue =
                route.queues.iter().filter(|it| it.read_queue_nums == topic.read_queue_nums);
            has_queue.count() >= brokers
        });
        self.inner.topics.forget_unless(name, |known| known == topic);
        self.inner.groups.forget_unless(name, |known| known == group);
        self.inner.expiring_readers.forget_unless(name, |known| *known == Some(true));
    }
}
