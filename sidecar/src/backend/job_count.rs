//! Counts the work of a consumer group that can run now, over all brokers.

use std::collections::{BTreeMap, HashSet};

use futures::future::join_all;
use waybill_protocol::blocked::{Backlog, Explanation, ONLY_UNFINISHED};
use waybill_protocol::internal::job_queue::Placement;
use waybill_protocol::internal::pools::{PoolAnswer, PoolMembers};
use waybill_protocol::remoting::{
    Command, FOR_SCALER, JsonBody as _,
    admin::{CountAnswer, TopicCounts},
    codes::{own, response},
};

use super::error::{BackendError, Subject, from_response, unreadable};
use super::service::MessageService;
use crate::limits;

/// The jobs of one group, or of one group on one topic.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Jobs {
    /// Messages that wait for a consumer, a slot, a limit of the group or the end of its pause.
    pub(crate) ready: u64,
    /// Messages leased to consumers.
    pub(crate) in_flight: u64,
}

impl Jobs {
    /// Returns the sum of both.
    pub(crate) fn plus(self, other: Self) -> Self {
        Self {
            ready: self.ready.saturating_add(other.ready),
            in_flight: self.in_flight.saturating_add(other.in_flight),
        }
    }
}

/// The result of [`MessageService::count_jobs`].
#[derive(Debug, Default)]
pub(crate) struct JobCount {
    /// The jobs in each topic that the group reads or names.
    pub(crate) topics: BTreeMap<String, Jobs>,
    /// Why the jobs wait, unless a broker is too old to say.
    pub(crate) backlog: Option<Backlog>,
    /// The pods of the members, if the group has a Deployment.
    pub(crate) pool: Option<PoolMembers>,
    /// The error of a broker whose jobs are missing.
    pub(crate) incomplete: Option<BackendError>,
}

/// The answer of one broker.
struct BrokerCount {
    topics: Vec<TopicCounts>,
    backlog: Option<Backlog>,
    pool: Option<PoolMembers>,
}

impl MessageService {
    /// Asks every broker that may have a group for its counts. Unlike a lookup of its settings,
    /// this creates no group.
    ///
    /// # Errors
    /// No broker has counted: `GroupNotFound`, `NotSupported` with Apache's, or a retryable error.
    pub(crate) async fn count_jobs(&self, group: &str) -> Result<JobCount, BackendError> {
        let version = || self.inner.routes.known_home(group).map(|route| route.version());
        let before = version();
        let count = self.count_at_known_brokers(group).await;
        if version() == before { count } else { self.count_at_known_brokers(group).await }
    }

    async fn count_at_known_brokers(&self, group: &str) -> Result<JobCount, BackendError> {
        let mut count = JobCount::default();
        let route = self.inner.routes.known_home(group);
        let names: Vec<String> = match route.as_ref().and_then(|route| route.home()) {
            Some(placement) => placement.brokers().cloned().collect(),
            None => {
                let cluster = self.inner.routes.cluster().await?;
                count.incomplete.clone_from(&cluster.silent);
                cluster.brokers.iter().map(|broker| broker.broker_name.clone()).collect()
            }
        };
        let answers = join_all(names.iter().map(|broker| self.count_at(broker, group))).await;
        let mut backlogs = Vec::new();
        for answer in answers {
            match answer {
                Ok(BrokerCount { topics, backlog, pool }) => {
                    backlogs.push(backlog);
                    if let Some(part) = pool {
                        let all = count.pool.get_or_insert_default();
                        all.is_unattended |= part.is_unattended;
                        all.pods.extend(part.pods);
                        all.target = all.target.take().max(part.target);
                    }
                    for TopicCounts { topic, ready, in_flight, .. } in topics {
                        let jobs = count.topics.entry(topic).or_default();
                        *jobs = jobs.plus(Jobs { ready, in_flight });
                    }
                }
                Err(BackendError::GroupNotFound(_)) => {}
                Err(error) => count.incomplete = Some(error),
            }
        }
        if !backlogs.is_empty() {
            let backlogs: Option<Vec<_>> = backlogs.into_iter().collect();
            count.backlog = backlogs.as_deref().map(Backlog::over_brokers);
            return Ok(count);
        }
        Err(count.incomplete.unwrap_or_else(|| BackendError::GroupNotFound(group.to_owned())))
    }

    /// Returns the groups that may have jobs on a broker that answers, or `None` if any may.
    pub(crate) async fn unfinished_groups(&self) -> Option<HashSet<String>> {
        let cluster = self.inner.routes.cluster().await.ok()?;
        let mut request = Command::request(own::COUNT_MESSAGES);
        request.ext.set(ONLY_UNFINISHED, "true");
        let timeout = self.request_timeout().min(limits::COUNT_TIMEOUT);
        let names = cluster.brokers.iter().map(|broker| broker.broker_name.as_str());
        let answers =
            join_all(names.map(|name| self.call(name, "", request.clone(), timeout))).await;
        let mut groups = HashSet::new();
        for answer in answers.into_iter().flatten() {
            let counts = CountAnswer::from_json(&answer.body).ok()?;
            if answer.code != response::SUCCESS || counts.truncated {
                return None;
            }
            groups.extend(counts.groups.into_iter().map(|counts| counts.group));
        }
        Some(groups)
    }

    async fn count_at(&self, broker: &str, group: &str) -> Result<BrokerCount, BackendError> {
        let mut request = Explanation::request(Command::request(own::COUNT_MESSAGES));
        request.ext.set("consumerGroup", group);
        request.ext.set(FOR_SCALER, "true");
        let timeout = self.request_timeout().min(limits::COUNT_TIMEOUT);
        let answer = self.call(broker, "", request, timeout).await.map_err(|no_response| {
            BackendError::Unavailable(format!("{broker}: {}", no_response.error))
        })?;
        if Placement::version_in(&answer).is_some() {
            // The route says which brokers to ask from now on.
            self.inner.routes.note_placement(group, &answer);
            let _unknown = self.route(group).await;
        }
        if answer.code != response::SUCCESS {
            return Err(from_response(&answer, Subject { topic: "", group, by_handle: false }));
        }
        let explanation = Explanation::of(&answer);
        let backlog = explanation.map(|mut all| all.groups.remove(group).unwrap_or_default());
        let PoolAnswer { pool } = PoolAnswer::from_json(&answer.body).map_err(unreadable)?;
        let answer = CountAnswer::from_json(&answer.body).map_err(unreadable)?;
        let topics = answer.groups.into_iter().flat_map(|group| group.topics).collect();
        Ok(BrokerCount { topics, backlog, pool })
    }
}
