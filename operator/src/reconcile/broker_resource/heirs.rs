//! Finds a JobQueue that describes the topic or group of a resource which is being deleted.
//!
//! A rename in Git creates one JobQueue and deletes another at the same moment. The new one has no
//! Topic and no ConsumerGroup yet, so no duplicate would keep the old ones from deleting the jobs.

use kube::api::ListParams;
use kube::core::DeserializeGuard;
use kube::{Api, ResourceExt};

use super::BrokerResource;
use crate::api::JobQueue;
use crate::reconcile::teams::broker_key;
use crate::reconcile::{ApiError, Context, KindContext, while_doing};

/// The JobQueues that are read at once.
const PAGE: u32 = 100;

/// Returns the name of such a JobQueue, unless it is the resource's own or is being deleted too.
pub(super) async fn job_queue<K: BrokerResource>(
    object: &K,
    kind: &KindContext<K>,
) -> Result<Option<String>, ApiError> {
    let context = &kind.context;
    let (home, broker_name) = broker_key(object);
    let Some(broker) = kind.brokers.get(context, &home, &broker_name).await? else {
        return Ok(None);
    };
    let name = object.name_on_brokers();
    let is_heir = |queue: &JobQueue| {
        let reference = &queue.spec.broker_ref;
        let is_own =
            queue.namespace() == object.namespace() && queue.name_any() == object.name_any();
        !is_own
            && queue.metadata.deletion_timestamp.is_none()
            && queue.name_on_brokers() == name
            && reference.name == broker_name
            && reference.home(queue) == home
    };
    // Only the Broker's namespace and the team that owns the name can describe it.
    let prefix = name.split_once('%').map(|(prefix, _)| prefix);
    let team = prefix.filter(|team| broker.has_team(team) && context.scope.has(team));
    for namespace in team.into_iter().chain([home.as_str()]) {
        if let Some(heir) = find(namespace, &is_heir, context).await? {
            return Ok(Some(heir));
        }
    }
    Ok(None)
}

/// Asks the API server, since a cache may lack the newest JobQueue, or all after a failover.
async fn find(
    namespace: &str,
    is_wanted: &(impl Fn(&JobQueue) -> bool + Sync),
    context: &Context,
) -> Result<Option<String>, ApiError> {
    let api: Api<DeserializeGuard<JobQueue>> = Api::namespaced(context.client.clone(), namespace);
    let mut parameters = ListParams::default().limit(PAGE);
    loop {
        let page = match api.list(&parameters).await {
            Ok(page) => page,
            // `helm upgrade` from a release without JobQueues brings neither their CRD nor, with
            // roles of the user's own, the permission.
            Err(kube::Error::Api(status)) if matches!(status.code, 403 | 404) => return Ok(None),
            Err(error) => return Err(while_doing("list JobQueues")(error)),
        };
        let mut queues = page.items.into_iter().filter_map(|queue| queue.0.ok());
        if let Some(queue) = queues.find(|queue| is_wanted(queue)) {
            return Ok(Some(queue.name_any()));
        }
        let Some(token) = page.metadata.continue_.filter(|token| !token.is_empty()) else {
            return Ok(None);
        };
        parameters = parameters.continue_token(&token);
    }
}
