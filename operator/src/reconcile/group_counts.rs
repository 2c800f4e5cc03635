//! Keeps the backlog counts and lease settings in each ConsumerGroup's status current.
//!
//! Each broker is polled for all its groups in one request. Only changed counts are written.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use futures::{FutureExt, StreamExt, stream};
use kube::api::Patch;
use kube::{Api, Resource, ResourceExt};
use serde_json::json;
use tokio_util::sync::CancellationToken;
use tracing::{debug, warn};

use super::broker_resource::{BrokerResource, BrokerTargets, brokers, for_each_broker};
use super::group_leases::ProxySettings;
use super::{ApiError, Context, KindContext, list, outdated_crds, status, while_doing};
use crate::admin::counts;
use crate::api::{ConditionStatus, ConsumerGroup, GroupCounts, GroupStatus, applying};
use crate::names::key;

/// Maximum Broker resources polled at once.
const CONCURRENCY: usize = 16;

/// Updates the counts every [`super::Intervals::counting`] until `stop`. The first update comes
/// sooner, because leadership may change often.
pub(super) async fn run_group_counter(
    kind: Arc<KindContext<ConsumerGroup>>,
    stop: CancellationToken,
) {
    let every = kind.context.intervals.counting;
    let mut wait = every / 6;
    loop {
        tokio::select! {
            () = stop.cancelled() => return,
            () = tokio::time::sleep(wait) => {}
        }
        count_groups(&kind).await;
        wait = every;
    }
}

/// Updates the counts once. If a broker does not respond, its groups keep their old counts, because
/// a partial sum would look like the total.
pub async fn count_groups(kind: &KindContext<ConsumerGroup>) {
    let mut of_broker: BTreeMap<(Option<String>, String), Vec<Arc<ConsumerGroup>>> =
        BTreeMap::new();
    for group in kind.known.state() {
        of_broker
            .entry((group.namespace(), group.broker_ref().name.clone()))
            .or_default()
            .push(group);
    }
    let count = |groups: Vec<Arc<ConsumerGroup>>| async move {
        if let Err(error) = count_broker_groups(&groups, kind).await {
            warn!(%error, "cannot update the group counts, retrying");
        }
    };
    // One unresponsive Broker must not delay the others.
    stream::iter(of_broker.into_values()).for_each_concurrent(CONCURRENCY, count).await;
}

/// Updates the groups of one Broker.
async fn count_broker_groups(
    groups: &[Arc<ConsumerGroup>],
    kind: &KindContext<ConsumerGroup>,
) -> Result<(), ApiError> {
    let context = &kind.context;
    let Some(first) = groups.first() else { return Ok(()) };
    let Some(BrokerTargets { addresses, connector, .. }) = brokers(&**first, kind).await? else {
        return Ok(());
    };
    let connector = &connector;
    let ask = |address| async move { counts(&mut connector.open(address).await?).await };
    let mut all: HashMap<String, (GroupCounts, BTreeSet<String>)> = HashMap::new();
    let ask = |address| context.unresponsive.ask(address, ask(address)).boxed();
    for (address, answer) in for_each_broker(&addresses, ask).await {
        match answer {
            Ok(counts) => {
                for (group, of_broker) in counts {
                    let (sum, bypassed) = all.entry(group).or_default();
                    add(sum, GroupCounts::from(&of_broker));
                    bypassed.extend(of_broker.bypassed);
                }
            }
            Err(error) => {
                debug!(address, %error, "cannot fetch the group counts of a broker");
                return Ok(());
            }
        }
    }
    let namespace = first.namespace().unwrap_or_default();
    let broker = kind.brokers.get(context, &namespace, &first.broker_ref().name).await?;
    let Some(broker) = broker else { return Ok(()) };
    let proxies = list(Api::namespaced(context.client.clone(), &namespace)).await;
    let settings = ProxySettings::of(&broker, &proxies.map_err(while_doing("list Proxies"))?);
    for group in groups {
        update_status(group, all.get(group.name_on_brokers()), &settings, context).await?;
    }
    Ok(())
}

/// Members are not summed: a consumer appears on many brokers, while a message is on only one.
fn add(all: &mut GroupCounts, of_broker: GroupCounts) {
    all.members = all.members.max(of_broker.members);
    all.lag = all.lag.saturating_add(of_broker.lag);
    all.in_flight = all.in_flight.saturating_add(of_broker.in_flight);
    all.dead_letters = all.dead_letters.saturating_add(of_broker.dead_letters);
}

async fn update_status(
    group: &ConsumerGroup,
    counts: Option<&(GroupCounts, BTreeSet<String>)>,
    settings: &ProxySettings,
    context: &Context,
) -> Result<(), ApiError> {
    // A group that is not ready gets no counts. It may, for example, belong to another resource.
    let Some(reported) = &group.status else { return Ok(()) };
    let ready = status::ready(&reported.applied.conditions)
        .is_some_and(|ready| ready.status == ConditionStatus::True);
    let now = GroupStatus {
        counts: counts.map_or(reported.counts, |(counts, _)| *counts),
        bypassed: counts.iter().flat_map(|(_, keys)| keys).cloned().collect(),
        leases: settings.combine(&group.spec),
        ..reported.clone()
    };
    if !ready || *reported == now || group.meta().deletion_timestamp.is_some() {
        return Ok(());
    }
    let api: Api<ConsumerGroup> =
        Api::namespaced(context.client.clone(), &group.namespace().unwrap_or_default());
    let patch = json!({
        "apiVersion": ConsumerGroup::api_version(&()),
        "kind": ConsumerGroup::kind(&()),
        // The resource version keeps this patch from undoing a newer status.
        "metadata": { "name": group.name_any(), "resourceVersion": group.resource_version() },
        "status": now,
    });
    match api.patch_status(&group.name_any(), &applying(), &Patch::Apply(patch)).await {
        Ok(_told) => Ok(()),
        Err(kube::Error::Api(status)) if matches!(status.code, 404 | 409) => {
            debug!(resource = key(group), "group changed while being counted, retrying");
            Ok(())
        }
        Err(error) if outdated_crds::explain(&error) => {
            let counted = GroupStatus { counts: now.counts, ..reported.clone() };
            if counted != *reported {
                status::write(group, context, &counted).await?;
            }
            Ok(())
        }
        Err(error) => Err(while_doing("write the counts of a group")(error)),
    }
}
