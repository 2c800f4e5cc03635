//! From resources to what they ask for: dereference, validate, apply, tell. Nothing is written where nothing is to be changed.

mod backups;
mod broker;
mod broker_resource;
mod broker_tls;
mod compare;
mod consumer_group;
mod credentials;
mod drain;
mod events;
mod finalizer;
mod group_counts;
mod injection;
mod objects;
mod obstacles;
mod ownership;
mod pause;
mod pending_deletions;
mod pods;
mod policies;
mod proxy;
mod proxy_sources;
mod proxy_users;
mod rollouts;
mod shared_users;
mod status;
mod topic;
mod unreadable;
mod user;
mod users_file;
mod volume_claims;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use k8s_openapi::api::core::v1::ResourceQuota;
use kube::api::ListParams;
use kube::core::DeserializeGuard;
use kube::runtime::controller::Action;
use kube::runtime::reflector::Store;
use kube::{Api, Client};
use serde::de::DeserializeOwned;
use waybill_ops::clock::Clock;

use crate::admin::{UnresponsiveBrokers, EffectiveConfig, Limits};
use crate::api::Broker;
use crate::leadership_fence::LeadershipFence;
use crate::manifests::{Images, Policies};
use crate::metrics::Metrics;
use crate::scope::Scope;

pub use broker::{on_broker_error, reconcile_broker};
pub use broker_resource::{BrokerResource, on_api_error, reconcile};
pub use events::Events;
pub use group_counts::count_groups;
pub(crate) use injection::provide;
pub use injection::sweep;
pub use pending_deletions::PendingDeletions;
pub use proxy::{on_proxy_error, reconcile_proxy};
pub use proxy_sources::ProxyContext;
pub use proxy_users::{UnwrittenUsers, on_proxy_users_error, reconcile_proxy_users};
pub use rollouts::Rollouts;
pub(crate) use unreadable::UnreadableReporter;
pub use user::{on_user_error, reconcile_user};

/// Tells the address (host:port) of the remoting port of a Broker's broker, by its number.
pub type Address = Arc<dyn Fn(&Broker, i32) -> String + Send + Sync>;

/// Asks a program at host:port, its admin port, which configuration it has in force; an error is for people.
pub type ConfigQuery =
    Arc<dyn Fn(String) -> BoxFuture<'static, Result<EffectiveConfig, String>> + Send + Sync>;

/// What every reconciliation needs.
#[derive(Clone)]
pub struct Context {
    /// The API server.
    pub client: Client,
    /// The time, for conditions and for how long a deletion waits.
    pub clock: Arc<dyn Clock>,
    /// How long a broker is waited for.
    pub limits: Limits,
    /// Which brokers are not worth being waited for by many.
    pub unresponsive: UnresponsiveBrokers,
    /// What is to go and cannot yet.
    pub pending_deletions: PendingDeletions,
    /// Which Proxies have users that cannot be written.
    pub unwritten_users: UnwrittenUsers,
    /// Which Broker is being replaced by another version.
    pub rollouts: Rollouts,
    /// For how long this operator certainly leads.
    pub fence: LeadershipFence,
    /// Where brokers are.
    pub address: Address,
    /// How pods are asked which configuration they have.
    pub configuration: ConfigQuery,
    /// Which images pods have where their resource does not say it.
    pub images: Images,
    /// Which resources it looks after.
    pub scope: Scope,
    /// Who may reach brokers and proxies. None: no policies are made.
    pub policies: Option<Arc<Policies>>,
    /// What people are told.
    pub events: Events,
    /// What is counted.
    pub metrics: Metrics,
    /// When things are looked at again.
    pub intervals: Intervals,
}

/// When things are looked at again without an event.
#[derive(Debug, Clone, Copy)]
pub struct Intervals {
    /// All is well: brokers are compared again.
    pub resync: Duration,
    /// The first try after a failure; each further one waits as long as it has failed.
    pub retry_min: Duration,
    /// The longest time between two tries.
    pub retry_max: Duration,
    /// How long a deletion waits for brokers that do not answer or refuse, from this operator's first try on. Then the resource goes, and what it
    /// stands for stays.
    pub deletion_timeout: Duration,
    /// Something is under way in the cluster (pods start, brokers drain): it is looked at again.
    pub progress_poll: Duration,
    /// Between two looks at a broker that is to go and has nothing left.
    pub drain_recheck: Duration,
    /// Between two counts of what groups have before them.
    pub counting: Duration,
    /// How long what is under way may take when the operator is told to stop.
    pub stopping: Duration,
    /// How long the webhook answers after that: a Service needs about so long to notice that a pod is to go.
    pub leaving: Duration,
}

impl Default for Intervals {
    fn default() -> Self {
        Self {
            resync: Duration::from_secs(300),
            retry_min: Duration::from_secs(1),
            retry_max: Duration::from_secs(60),
            deletion_timeout: Duration::from_secs(300),
            progress_poll: Duration::from_secs(2),
            drain_recheck: Duration::from_secs(1),
            counting: Duration::from_secs(30),
            stopping: Duration::from_secs(10),
            leaving: Duration::from_secs(4),
        }
    }
}

impl Intervals {
    /// When to try again what has failed for `failing`.
    fn retry(&self, failing: Duration) -> Action {
        Action::requeue(failing.clamp(self.retry_min, self.retry_max))
    }

    /// When to compare again; up to a quarter later, so that a thousand resources do not ask all at once.
    fn resync(&self, key: &str) -> Action {
        let mut hasher = DefaultHasher::new();
        key.hash(&mut hasher);
        let part = u32::try_from(hasher.finish() % 256).unwrap_or(0);
        Action::requeue(self.resync + self.resync * part / 1024)
    }
}

/// What the reconciliations of one kind need besides.
pub struct KindContext<K: kube::Resource<DynamicType = ()> + 'static> {
    /// What all kinds need.
    pub context: Context,
    /// All resources of the kind that are known.
    pub known: Store<K>,
}

impl<K: kube::Resource<DynamicType = ()> + 'static> fmt::Debug for KindContext<K> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("KindContext").field("kind", &K::kind(&())).finish_non_exhaustive()
    }
}

/// The API server did not do what was asked of it. Tried again.
#[derive(Debug, thiserror::Error)]
#[error("{doing}: {source}")]
pub struct ApiError {
    doing: &'static str,
    source: kube::Error,
}

impl ApiError {
    /// What the API server says, where the operator has no right to what it asked for; no other try helps then.
    fn forbidden(&self) -> Option<&str> {
        match &self.source {
            kube::Error::Api(status) if status.code == 403 => Some(&status.message),
            _other => None,
        }
    }
}

/// When to try again what the API server did not do.
fn after_api_error(error: &ApiError, intervals: Intervals) -> Action {
    match &error.source {
        // It was read before it changed; the change is on its way here.
        kube::Error::Api(status) if status.code == 409 => Action::requeue(intervals.retry_min / 4),
        _other => Action::requeue(intervals.retry_min * 5),
    }
}

/// The Broker of this name, if there is one.
async fn broker_of(
    context: &Context,
    namespace: &str,
    name: &str,
) -> Result<Option<Broker>, ApiError> {
    match Api::namespaced(context.client.clone(), namespace).get_opt(name).await {
        Ok(broker) => Ok(broker),
        // The definition of the kind is gone, and all Brokers with it: what is to be deleted must not wait for one.
        Err(kube::Error::Api(status)) if status.code == 404 => Ok(None),
        Err(error) => Err(while_doing("look up the Broker")(error)),
    }
}

/// All resources of an API that this version can read.
async fn list<K>(api: Api<DeserializeGuard<K>>) -> Result<Vec<K>, kube::Error>
where
    K: kube::Resource + Clone + fmt::Debug + DeserializeOwned,
{
    Ok(api
        .list(&ListParams::default())
        .await?
        .items
        .into_iter()
        .filter_map(|object| object.0.ok())
        .collect())
}

/// What the quotas of a namespace limit, such as `limits.cpu`. None, where the operator may not read them.
async fn quotas(context: &Context, namespace: &str) -> Result<BTreeSet<String>, ApiError> {
    let api: Api<ResourceQuota> = Api::namespaced(context.client.clone(), namespace);
    let quotas =
        match api.list(&ListParams::default()).await.map_err(while_doing("list the quotas")) {
            Ok(quotas) => quotas.items,
            Err(error) if error.forbidden().is_some() => Vec::new(),
            Err(error) => return Err(error),
        };
    let hard = quotas.into_iter().filter_map(|quota| quota.spec?.hard);
    Ok(hard.flat_map(BTreeMap::into_keys).collect())
}

/// Names what failed.
fn while_doing(doing: &'static str) -> impl FnOnce(kube::Error) -> ApiError {
    move |source| ApiError { doing, source }
}
