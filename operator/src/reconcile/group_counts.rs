//! Keeps the backlog counts and lease settings in each ConsumerGroup's status current.
//!
//! Each broker is polled for all its groups in one request. Only changed counts are written.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use futures::{FutureExt, StreamExt, stream};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use kube::api::Patch;
use kube::{Api, Resource, ResourceExt};
use serde_json::json;
use tokio_util::sync::CancellationToken;
use tracing::{debug, warn};
use waybill_admin::views;
use waybill_protocol::blocked::Backlog;

use super::broker_resource::{BrokerResource, BrokerTargets, brokers, for_each_broker};
use super::group_leases::ProxySettings;
use super::teams::{broker_key, is_admitted};
use super::{ApiError, KindContext, group_warnings, list, outdated_crds, status, while_doing};
use crate::admin::{AdminError, BrokerConnector, counts};
use crate::api::{ConditionStatus, ConsumerGroup, GroupCounts, GroupStatus, applying};
use crate::names::key;

/// Maximum Broker resources polled at once.
const CONCURRENCY: usize = 16;

/// One group on all its brokers.
#[derive(Default)]
struct GroupTotal {
    counts: GroupCounts,
    bypassed: BTreeSet<String>,
    backlogs: Vec<Backlog>,
}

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
    let mut of_broker: BTreeMap<(String, String), Vec<Arc<ConsumerGroup>>> = BTreeMap::new();
    for group in kind.known.state() {
        if is_admitted(&*group) {
            of_broker.entry(broker_key(&*group)).or_default().push(group);
        }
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
    let mut all: HashMap<String, GroupTotal> = HashMap::new();
    let paused: BTreeSet<&str> =
        groups.iter().filter(|it| it.is_paused()).map(|it| it.name_on_brokers()).collect();
    let ask = |address| context.unresponsive.ask(address, ask(address)).boxed();
    for (address, answer) in for_each_broker(&addresses, ask).await {
        match answer {
            Ok(counts) => {
                for (group, backlog) in counts {
                    let total = all.entry(group.group.clone()).or_default();
                    add(&mut total.counts, GroupCounts::from(&group));
                    total.bypassed.extend(group.bypassed);
                    total.backlogs.push(backlog.unwrap_or_else(|| {
                        let is_paused = paused.contains(group.group.as_str());
                        Backlog::from_counts(&group.topics, group.members > 0, is_paused)
                    }));
                }
            }
            Err(error) => {
                debug!(address, %error, "cannot fetch the group counts of a broker");
                return Ok(());
            }
        }
    }
    let (namespace, name) = broker_key(&**first);
    let broker = kind.brokers.get(context, &namespace, &name).await?;
    let Some(broker) = broker else { return Ok(()) };
    let proxies = list(Api::namespaced(context.client.clone(), &namespace)).await;
    let settings = ProxySettings::of(&broker, &proxies.map_err(while_doing("list Proxies"))?);
    for group in groups {
        update_status(group, all.get(group.name_on_brokers()), &settings, kind).await?;
    }
    if let Some(address) = addresses.first()
        && let Err(error) = advise(groups, address, connector, kind).await
    {
        debug!(address, %error, "cannot fetch the advice on slots, retrying");
    }
    Ok(())
}

/// Reports a broker's advice on slots. A group with a workload gets it among its other warnings.
async fn advise(
    groups: &[Arc<ConsumerGroup>],
    address: &str,
    connector: &BrokerConnector,
    kind: &KindContext<ConsumerGroup>,
) -> Result<(), AdminError> {
    let mut broker = connector.open(address).await?;
    for group in groups.iter().filter(|group| group.spec.workload.is_none()) {
        let mut advice = None;
        // The workers of a job queue state their concurrency.
        if !group.spec.job_queue && may_need_slots(group) {
            let detail = broker.ask(views::group(group.name_on_brokers())).await?;
            advice = detail.and_then(|detail| detail.slots_advice().map(str::to_owned));
        }
        let warning = advice.as_deref().map(group_warnings::auto_slots);
        group_warnings::report(group, warning.as_slice(), kind).await;
    }
    Ok(())
}

/// Saves the request for a group that has a number, or is unused and plain.
fn may_need_slots(group: &ConsumerGroup) -> bool {
    let spec = &group.spec;
    let is_used = group.status.as_ref().is_some_and(|status| status.counts.members > 0);
    let is_plain = spec.limits.max_rate.is_none()
        && spec.fairness.is_none()
        && spec.priority_factor.is_none()
        && spec.topics.is_empty();
    !matches!(spec.limits.slots, Some(IntOrString::Int(_))) && (is_used || !is_plain)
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
    total: Option<&GroupTotal>,
    settings: &ProxySettings,
    kind: &KindContext<ConsumerGroup>,
) -> Result<(), ApiError> {
    let context = &kind.context;
    // A group that is not ready gets no counts. It may, for example, belong to another resource.
    let Some(reported) = &group.status else { return Ok(()) };
    let ready = status::ready(&reported.applied.conditions)
        .is_some_and(|ready| ready.status == ConditionStatus::True);
    let mut now = GroupStatus {
        counts: total.map_or(reported.counts, |total| total.counts),
        bypassed: total.iter().flat_map(|total| &total.bypassed).cloned().collect(),
        leases: settings.combine(&group.spec),
        ..reported.clone()
    };
    if let Some(total) = total.filter(|_| !kind.schema.is_outdated(context)) {
        let waiting = Backlog::over_brokers(&total.backlogs).waiting();
        let commonest = waiting.reasons().iter().max_by_key(|jobs| jobs.count);
        now.waiting = Some(i64::try_from(waiting.total()).unwrap_or(i64::MAX));
        now.wait_reason = commonest.map(|jobs| format!("{:.64}", jobs.reason.label()));
    }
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
            kind.schema.report_outdated(group, context).await;
            let counted = GroupStatus { counts: now.counts, ..reported.clone() };
            if counted != *reported {
                status::write(group, context, &counted).await?;
            }
            Ok(())
        }
        Err(error) => Err(while_doing("write the counts of a group")(error)),
    }
}
