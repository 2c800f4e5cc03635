//! Looks up and caches the settings of topics and consumer groups.

use std::{sync::Arc, time::Duration};

use waybill_protocol::expiry::Expiry;
use waybill_protocol::group_settings::RESULTS;
use waybill_protocol::internal::TOPIC_TO_READ;
use waybill_protocol::internal::job_queue::Placement;
use waybill_protocol::remoting::{
    Command, GetSubscriptionGroupConfigRequestHeader, GetTopicConfigRequestHeader, GroupOverrides,
    JsonBody, SubscriptionGroupConfig, TopicConfig,
    codes::{request, response},
};

use super::{
    error::{BackendError, Subject, from_response, unreadable},
    service::MessageService,
};
use crate::backend::routes::{CacheAges, seconds};

/// The timeout of a settings lookup.
const LOOKUP: Duration = Duration::from_secs(3);
/// A group counts as missing once this many brokers do not know it.
const BROKERS_ASKED: usize = 4;
/// The longest time for which a warning delays the answer to a send.
const READERS_LOOKUP: Duration = Duration::from_millis(500);

/// The response to QUERY_TOPIC_CONSUME_BY_WHO.
#[derive(serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "camelCase")]
struct Readers {
    group_list: Vec<String>,
}

impl JsonBody for Readers {}

impl MessageService {
    /// Returns a topic's settings, cached for `topicConfigCacheRefreshSeconds`.
    ///
    /// # Errors
    /// `TopicNotFound` or a retryable error.
    pub async fn topic_config(&self, topic: &str) -> Result<Arc<TopicConfig>, BackendError> {
        let config = self.inner.config.get();
        let ages = CacheAges {
            refresh: seconds(config.topic_config_cache_refresh_seconds),
            expire: seconds(config.topic_config_cache_expired_seconds),
        };
        let load = || {
            let (service, topic) = (self.clone(), topic.to_owned());
            async move { service.look_up_topic(&topic).await }
        };
        self.inner.topics.get(topic, ages, load).await
    }

    /// Returns a group's settings, cached for `subscriptionGroupConfigCacheRefreshSeconds`.
    ///
    /// The lookup goes to the brokers of `topic`, which should be a topic the group reads, or else
    /// to the cluster's brokers.
    ///
    /// # Errors
    /// `GroupNotFound` or a retryable error.
    pub async fn group_config(
        &self,
        group: &str,
        topic: Option<&str>,
    ) -> Result<Arc<SubscriptionGroupConfig>, BackendError> {
        let config = self.inner.config.get();
        let ages = CacheAges {
            refresh: seconds(config.subscription_group_config_cache_refresh_seconds),
            expire: seconds(config.subscription_group_config_cache_expired_seconds),
        };
        let load = || {
            let (service, group, topic) =
                (self.clone(), group.to_owned(), topic.map(str::to_owned));
            async move { service.look_up_group(&group, topic.as_deref()).await }
        };
        self.inner.groups.get(group, ages, load).await
    }

    /// Like [`Self::topic_config`], but waits for a refresh that is due. For rare callers, who
    /// would otherwise always get the settings of their previous call.
    pub(crate) async fn current_topic_config(
        &self,
        topic: &str,
    ) -> Result<Arc<TopicConfig>, BackendError> {
        self.topic_config(topic).await?;
        self.inner.topics.settle(topic).await;
        self.topic_config(topic).await
    }

    /// Like [`Self::group_config`], but waits for a refresh that is due.
    pub(crate) async fn current_group_config(
        &self,
        group: &str,
        topic: Option<&str>,
    ) -> Result<Arc<SubscriptionGroupConfig>, BackendError> {
        self.group_config(group, topic).await?;
        self.inner.groups.settle(group).await;
        self.group_config(group, topic).await
    }

    /// Returns the group's own batch size limit, if its cached settings have one.
    pub(super) fn batch_max_of_group(&self, group: &str) -> usize {
        let known = self.inner.groups.peek(group);
        let overrides =
            known.map(|config| GroupOverrides::understood(&config.attributes)).unwrap_or_default();
        overrides.batch_max.unwrap_or(usize::MAX)
    }

    /// Returns the group's processing time limit in milliseconds: 0 if the sidecar's default
    /// applies, `None` if its settings are not cached.
    pub(super) fn work_limit_of_group(&self, group: &str) -> Option<i64> {
        let known = self.inner.groups.peek(group)?;
        Some(GroupOverrides::understood(&known.attributes).renew_max_ms.unwrap_or(0))
    }

    /// Returns whether the cached settings of a group have results on.
    pub(crate) fn keeps_results(&self, group: &str) -> bool {
        self.inner.groups.peek(group).is_some_and(|it| RESULTS.switch(&it.attributes) == Some(true))
    }

    /// Returns the cached consumer groups, sorted by name.
    pub(crate) fn known_groups(&self) -> Vec<(String, Arc<SubscriptionGroupConfig>)> {
        let mut groups = self.inner.groups.known();
        groups.sort_by(|(a, _), (b, _)| a.cmp(b));
        groups
    }

    /// Checks that a name server or broker in `namesrvAddr` responds.
    ///
    /// # Errors
    /// The error of the last address, if none responds.
    pub(crate) async fn reach(&self) -> Result<(), BackendError> {
        match self.inner.routes.cluster().await {
            Err(
                error @ (BackendError::Unavailable(_)
                | BackendError::Silent(_)
                | BackendError::Timeout
                | BackendError::Busy(_)),
            ) => Err(error),
            _answered => Ok(()),
        }
    }

    /// Returns whether a group with expiry reads a topic, or `None` if no broker says so in time.
    pub(crate) async fn has_expiring_reader(&self, topic: &str) -> Option<bool> {
        let refresh =
            seconds(self.inner.config.get().subscription_group_config_cache_refresh_seconds);
        let ages = CacheAges { refresh, expire: refresh * 2 };
        let load = || {
            let (service, topic) = (self.clone(), topic.to_owned());
            async move {
                let lookup = service.look_up_expiring_reader(&topic);
                Ok(tokio::time::timeout(READERS_LOOKUP, lookup).await.ok().and_then(Result::ok))
            }
        };
        *self.inner.expiring_readers.get(topic, ages, load).await.ok()?
    }

    async fn look_up_expiring_reader(&self, topic: &str) -> Result<bool, BackendError> {
        let names = self.route(topic).await?.broker_names();
        let mut request = Command::request(request::QUERY_TOPIC_CONSUME_BY_WHO);
        request.ext.set("topic", topic);
        let brokers = names.iter().map(String::as_str);
        let readers: Readers =
            self.first_answer(brokers, topic, &request, Subject::topic(topic)).await?;
        for group in readers.group_list {
            if Expiry::of(&self.look_up_group(&group, Some(topic)).await?.attributes).is_some() {
                return Ok(true);
            }
        }
        Ok(false)
    }

    async fn look_up_topic(&self, topic: &str) -> Result<TopicConfig, BackendError> {
        let route = self.route(topic).await?;
        let header = GetTopicConfigRequestHeader { topic: topic.to_owned(), lo: Some(true) };
        let request = Command::request(request::GET_TOPIC_CONFIG).with_header(&header);
        let brokers = route.queues.iter().map(|queue| queue.broker_name.as_str());
        let subject = Subject::topic(topic);
        self.first_answer(brokers, topic, &request, subject).await
    }

    async fn look_up_group(
        &self,
        group: &str,
        topic: Option<&str>,
    ) -> Result<SubscriptionGroupConfig, BackendError> {
        let by_topic = match topic {
            Some(topic) => self.route(topic).await.ok(),
            None => self.inner.routes.known_home(group),
        };
        let brokers = match by_topic {
            Some(route) => route.broker_names(),
            None => self.inner.routes.cluster().await?.names(&self.inner.config.get().cluster_name),
        };
        let header = GetSubscriptionGroupConfigRequestHeader { group: group.to_owned() };
        let mut request =
            Command::request(request::GET_SUBSCRIPTIONGROUP_CONFIG).with_header(&header);
        if let Some(topic) = topic {
            // A broker creates no group for the reader of a job queue.
            request.ext.set(TOPIC_TO_READ, topic);
        }
        let subject = Subject { topic: topic.unwrap_or_default(), group, by_handle: false };
        self.first_answer(brokers.iter().map(String::as_str), subject.topic, &request, subject)
            .await
    }

    /// Tries the brokers in order until one succeeds.
    ///
    /// If none does, a missing response takes precedence over "not found".
    async fn first_answer<'a, B: JsonBody>(
        &self,
        brokers: impl Iterator<Item = &'a str>,
        topic: &str,
        request: &Command,
        subject: Subject<'_>,
    ) -> Result<B, BackendError> {
        let mut refusal = None;
        let mut failure = None;
        for broker in brokers.take(BROKERS_ASKED) {
            match self.call(broker, topic, request.clone(), LOOKUP).await {
                Ok(answer) if answer.code == response::SUCCESS => {
                    return B::from_json(&answer.body).map_err(unreadable);
                }
                Ok(answer) => {
                    refusal = Some(from_response(&answer, subject));
                    // Only its home has a job queue's topic and group, and any broker names that.
                    let home = Placement::of(&answer).and_then(|placement| placement.home);
                    if let Some(home) = home.filter(|home| home != broker) {
                        let answer = self.call(&home, topic, request.clone(), LOOKUP).await?;
                        if answer.code != response::SUCCESS {
                            return Err(from_response(&answer, subject));
                        }
                        return B::from_json(&answer.body).map_err(unreadable);
                    }
                }
                Err(no_response) => failure = Some(no_response.error),
            }
        }
        Err(failure
            .or(refusal)
            .unwrap_or_else(|| BackendError::Unavailable("there is no broker".to_owned())))
    }
}
