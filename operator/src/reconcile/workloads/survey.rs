//! The answers of one Broker's brokers in one round, which all workloads share.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures::{FutureExt, StreamExt, stream};
use parking_lot::Mutex;
use tokio::sync::OnceCell;
use waybill_admin::groups;
use waybill_protocol::blocked::Backlog;
use waybill_protocol::remoting::inspect::{GroupClient, GroupDetail};

use super::CONCURRENCY;
use super::brokers::{Brokers, KnownBrokers};
use super::plan::host_of;
use crate::admin::AdminError;
use crate::api::ConsumerGroup;
use crate::reconcile::{BrokerResource, KindContext};

type Kind = KindContext<ConsumerGroup>;

/// One group on all its brokers.
#[derive(Default)]
pub(super) struct GroupViews {
    /// The clients on each broker that has the group.
    pub(super) details: Vec<GroupDetail>,
    /// The waiting jobs on each of those, if they were asked for and the broker can count them.
    pub(super) backlogs: Vec<Option<Backlog>>,
    /// The reason why a broker is missing.
    pub(super) gap: Option<String>,
    pub(super) is_broker_away: bool,
}

/// A client of a job queue, as one broker sees it.
pub(super) struct QueueClient {
    /// The queue's name on the brokers.
    pub(super) queue: String,
    pub(super) id: String,
    pub(super) client: GroupClient,
    /// The time on that broker.
    pub(super) now_ms: i64,
}

/// A group's name on the brokers, and whether its waiting jobs are asked for.
type Question = (String, bool);
type Answer = OnceCell<Arc<GroupViews>>;

pub(super) struct Survey {
    known: Arc<KnownBrokers>,
    /// All groups of the Broker, with or without a workload.
    pub(super) groups: Vec<Arc<ConsumerGroup>>,
    brokers: OnceCell<Option<Arc<Brokers>>>,
    /// The groups that may have unfinished jobs; `None` if any may.
    unfinished: OnceCell<Option<BTreeSet<String>>>,
    views: Mutex<BTreeMap<Question, Arc<Answer>>>,
    by_host: OnceCell<BTreeMap<String, Vec<QueueClient>>>,
}

impl Survey {
    pub(super) fn new(known: Arc<KnownBrokers>) -> Self {
        Self {
            known,
            groups: Vec::new(),
            brokers: OnceCell::new(),
            unfinished: OnceCell::new(),
            views: Mutex::default(),
            by_host: OnceCell::new(),
        }
    }

    pub(super) async fn brokers(&self, kind: &Kind) -> Option<&Brokers> {
        let read = async || self.known.get(self.groups.first()?, kind).await;
        self.brokers.get_or_init(read).await.as_deref()
    }

    /// Returns whether a broker that answers may have unfinished jobs of a group.
    pub(super) async fn has_jobs(&self, group: &ConsumerGroup, kind: &Kind) -> bool {
        let unfinished = self.unfinished.get_or_init(|| self.ask_for_unfinished(kind).boxed());
        unfinished.await.as_ref().is_none_or(|names| names.contains(group.name_on_brokers()))
    }

    async fn ask_for_unfinished(&self, kind: &Kind) -> Option<BTreeSet<String>> {
        let request = groups::unfinished();
        let mut names = BTreeSet::new();
        for (_, answer) in self.brokers(kind).await?.ask_all(&request, &kind.context).await {
            match answer {
                Ok(answer) if answer.truncated => return None,
                Ok(answer) => names.extend(answer.groups.into_iter().map(|counts| counts.group)),
                Err(AdminError::Refused(_)) => return None,
                // It would answer no question about a single group either.
                Err(AdminError::Unreachable(_)) => {}
            }
        }
        Some(names)
    }

    /// Returns a group's clients, and if it `is_scaled` its waiting jobs.
    pub(super) async fn views(
        &self,
        group: &ConsumerGroup,
        is_scaled: bool,
        kind: &Kind,
    ) -> Arc<GroupViews> {
        // A pool's own question then also answers that of `clients_by_host`.
        let explains = is_scaled || group.is_pool();
        let question = (group.name_on_brokers().to_owned(), explains);
        let cell = self.views.lock().entry(question).or_default().clone();
        cell.get_or_init(|| self.ask_for_views(group, explains, kind).map(Arc::new)).await.clone()
    }

    async fn ask_for_views(
        &self,
        group: &ConsumerGroup,
        explains: bool,
        kind: &Kind,
    ) -> GroupViews {
        let mut views = GroupViews::default();
        let Some(brokers) = self.brokers(kind).await else {
            views.gap = Some(format!("the Broker {} cannot be found", group.broker_ref().name));
            return views;
        };
        let request = groups::workers(group.name_on_brokers(), explains);
        for (address, answer) in brokers.ask_all(&request, &kind.context).await {
            match answer {
                Ok(Some((detail, backlog))) => {
                    views.details.push(detail);
                    views.backlogs.push(backlog);
                }
                Ok(None) => {}
                Err(error) => {
                    views.is_broker_away |= matches!(error, AdminError::Unreachable(_));
                    views.gap = Some(format!("cannot ask {address} for its jobs: {error}"));
                }
            }
        }
        views
    }

    /// Returns the clients of all job queues that have unfinished jobs, by their host.
    pub(super) async fn clients_by_host(&self, kind: &Kind) -> &BTreeMap<String, Vec<QueueClient>> {
        self.by_host.get_or_init(|| self.ask_for_clients(kind).boxed()).await
    }

    async fn ask_for_clients(&self, kind: &Kind) -> BTreeMap<String, Vec<QueueClient>> {
        let mut questions = Vec::new();
        for group in self.groups.iter().filter(|group| group.spec.job_queue) {
            if self.has_jobs(group, kind).await {
                let question = self.views(group, false, kind).map(move |views| (group, views));
                questions.push(question.boxed());
            }
        }
        let answers = stream::iter(questions).buffered(CONCURRENCY).collect::<Vec<_>>().boxed();
        let mut by_host = BTreeMap::<String, Vec<QueueClient>>::new();
        for (group, views) in answers.await {
            for detail in &views.details {
                for (id, client) in &detail.clients {
                    by_host.entry(host_of(id).to_owned()).or_default().push(QueueClient {
                        queue: group.name_on_brokers().to_owned(),
                        id: id.clone(),
                        client: client.clone(),
                        now_ms: detail.now,
                    });
                }
            }
        }
        by_host
    }
}
