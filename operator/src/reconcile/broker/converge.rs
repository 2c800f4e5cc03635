//! One round for a Broker: observe, plan, apply, and judge the result.

use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::ConfigMap;
use kube::{Api, ResourceExt};
use serde_json::Value;

use super::outcome::{BrokerOutcome, full_disks, is_failing, outcome};
use super::plan::Plan;
use super::scaling::{Record, Scaling};
use super::stateful_set::{StatefulSetState, delete_stuck_pod};
use super::volume_claims::Volumes;
use super::{
    admission, backups, certificate, console, drain, hosted_logs, known_logs, newer_keys, rollouts,
    storage_moves, volume_claims,
};
use crate::api::{Broker, Reason, StorageMode};
use crate::manifests::{self, InvalidSpec, Object, ObservedBroker};
use crate::names::{BROKER_ADMIN_PORT, broker_set};
use crate::reconcile::objects::{self, ApplyError};
use crate::reconcile::obstacles::newest_warning;
use crate::reconcile::pods::{self, ObservedPod};
use crate::reconcile::proxy::quotas;
use crate::reconcile::status::Outcome;
use crate::reconcile::{ApiError, Context, broker_tls, while_doing};

/// Why a reconciliation stopped early.
pub(super) enum Interruption {
    /// The spec is invalid.
    Invalid(String),
    ApplyError(ApplyError),
}

impl From<ApplyError> for Interruption {
    fn from(refusal: ApplyError) -> Self {
        Self::ApplyError(refusal)
    }
}

impl From<InvalidSpec> for Interruption {
    fn from(invalid: InvalidSpec) -> Self {
        Self::Invalid(invalid.to_string())
    }
}

impl From<ApiError> for Interruption {
    fn from(error: ApiError) -> Self {
        Self::ApplyError(ApplyError::Api(error))
    }
}

/// Validates the spec, builds and applies the objects, and drains surplus brokers.
pub(super) async fn converge(
    broker: &Broker,
    context: &Context,
    set: Option<&StatefulSet>,
    before: &StatefulSetState,
    record: Record,
) -> Result<BrokerOutcome, Interruption> {
    let config = read_config(broker, context).await?;
    let observed = observe(broker, context, set, config.as_ref(), before).await?;
    let scaling = Scaling::plan(broker, context, record, config.as_ref(), before.desired).await;
    let broker = &*scaling.broker;
    let plan = Plan::new(broker, &context.images, observed, before.desired)?;
    let (plan, pods) = apply_configuration(plan, context, set).await?;

    let drained = drain::step(&scaling, context, before.desired, plan.outdated_peer(&pods)).await?;
    if drained.replicas < before.desired {
        // Before the pod goes, because a scale-up may follow before the next round.
        let next = plan.with_logs_of(drained.replicas)?;
        if next.objects != plan.objects {
            objects::apply_all(broker, context, &next.objects.supporting).await?;
        }
    }
    let mut set = plan.set(drained.replicas)?;
    scaling.record(&mut set, drained.replicas);
    let live = objects::live(&context.client, &set).await?;
    if let Some(Outcome { reason, message }) =
        prepare_set(&plan, context, &set, live.as_ref()).await?
    {
        return Ok(BrokerOutcome::stopped(before.clone(), reason, message));
    }
    let failing = is_failing(broker, &pods, before);
    let (live, delay) = rollouts::apply(broker, context, set, live, &pods, failing).await?;
    let (grown, secondary) = apply_rest(&plan, context, &pods, before, drained.replicas).await?;
    let (counts, refused) = tend_pods(broker, context, &pods, &live).await?;

    let configuration = &plan.objects.configuration;
    let mut outcome = outcome(&pods, &counts, &drained, configuration, refused.as_deref());
    hosted_logs::explain(&mut outcome, plan.mode(), &pods);
    outcome.message.extend(delay.as_ref().map(|delay| format!("; {delay}")));
    outcome.message.extend(scaling.explain_spent());
    Ok(BrokerOutcome {
        outcome,
        counts,
        configuration: plan.objects.configuration,
        pods: Some(pods),
        delay,
        grown,
        secondary,
        storage: Some(plan.observed.storage),
    })
}

async fn read_config(broker: &Broker, context: &Context) -> Result<Option<ConfigMap>, ApiError> {
    let api: Api<ConfigMap> =
        Api::namespaced(context.client.clone(), &broker.namespace().unwrap_or_default());
    api.get_opt(&broker_set(&broker.name_any())).await.map_err(while_doing("read a ConfigMap"))
}

/// Reads the cluster state that the desired objects depend on.
async fn observe(
    broker: &Broker,
    context: &Context,
    set: Option<&StatefulSet>,
    config: Option<&ConfigMap>,
    before: &StatefulSetState,
) -> Result<ObservedBroker, Interruption> {
    let namespace = broker.namespace().unwrap_or_default();
    // A pod without a request is the first to be evicted when its node runs out of memory.
    // Autoscalers need one for CPU, but a running broker's node may have no room for it.
    let mut always = vec!["requests.memory"];
    always.extend((!before.lacks_cpu_request).then_some("requests.cpu"));
    let quotas = quotas::required(context, &namespace, &always).await?;
    certificate::reconcile(broker, context).await?;
    let authorities = broker_tls::peer_authorities(broker, before.current > 0, context).await?;
    let known_keys = newer_keys::configured(broker, config);
    let endpoint = admission::client_endpoint(broker, context).await?;
    let storage =
        storage_moves::read_state(broker, context, config, set).await?.follow_spec(broker)?;
    let known_logs = known_logs::read(config);
    Ok(ObservedBroker {
        quotas,
        authorities,
        known_keys,
        endpoint,
        storage,
        known_logs,
        ..before.observed()
    })
}

/// Applies what the pods need. Returns the pods, and the plan as revised by what they report.
async fn apply_configuration<'a>(
    first: Plan<'a>,
    context: &Context,
    set: Option<&StatefulSet>,
) -> Result<(Plan<'a>, Vec<ObservedPod>), Interruption> {
    let broker = first.broker;
    objects::apply_all(broker, context, &first.objects.supporting).await?;
    admission::reconcile_policy(broker, context).await?;
    let namespace = broker.namespace().unwrap_or_default();
    let selector = manifests::selector("broker", &broker.name_any());
    let pods = pods::observe(context, &namespace, &selector, Some(BROKER_ADMIN_PORT)).await?;
    let plan = first.revised(set, &pods)?;
    if plan.objects != first.objects {
        objects::apply_all(broker, context, &plan.objects.supporting).await?;
    }
    pods::trigger_sync(context, &pods, &plan.objects.configuration).await?;
    storage_moves::replace_lost_pods(broker, context, &pods).await?;
    Ok((plan, pods))
}

/// Restores volumes before a first StatefulSet, or replaces one. Returns why `set` must wait.
async fn prepare_set(
    plan: &Plan<'_>,
    context: &Context,
    set: &Object,
    live: Option<&Value>,
) -> Result<Option<Outcome>, Interruption> {
    Ok(match (live, plan.mode()) {
        (None, StorageMode::Volumes | StorageMode::MovingIn) => {
            backups::restore(plan.broker, context).await?
        }
        (None, _) | (_, StorageMode::Volumes) => None,
        (Some(live), _) => storage_moves::replace_set(context, set, live).await?.then(|| Outcome {
            reason: Reason::MovingStorage,
            message: "the StatefulSet is being replaced; its pods keep running".to_owned(),
        }),
    })
}

/// Applies volumes, backups and the console. Returns whether all volumes have their size, and the
/// most important problem.
async fn apply_rest(
    plan: &Plan<'_>,
    context: &Context,
    pods: &[ObservedPod],
    before: &StatefulSetState,
    replicas: i32,
) -> Result<(bool, Option<Outcome>), Interruption> {
    let (broker, mode) = (plan.broker, plan.mode());
    if matches!(mode, StorageMode::MovingIn | StorageMode::MovingOut) {
        let namespace = broker.namespace().unwrap_or_default();
        storage_moves::replace_pod_without_claim(context, &namespace, pods).await?;
    }
    let Volumes { grown, problem } = match mode {
        StorageMode::Objects => Volumes::NONE,
        _ => volume_claims::reconcile(broker, context, replicas).await?,
    };
    // A snapshot needs a volume, but a backup to a bucket reads the log wherever it lives.
    let has_bucket = broker.spec.backup.as_ref().is_some_and(|backup| backup.objects.is_some());
    let has_source = has_bucket || mode == StorageMode::Volumes;
    // A new Broker has nothing to back up yet.
    let brokers = if before.ready > 0 && has_source { before.desired } else { 0 };
    let backup = backups::reconcile(broker, brokers, pods, context).await?;
    let console = console::reconcile(broker, context).await?;
    let losses = known_logs::losses(&plan.observed.known_logs, pods);
    Ok((grown, losses.or(full_disks(pods, mode)).or(backup).or(problem).or(console)))
}

/// Helps the `live` StatefulSet along. Returns its state, and why a missing pod cannot be created.
async fn tend_pods(
    broker: &Broker,
    context: &Context,
    pods: &[ObservedPod],
    live: &Value,
) -> Result<(StatefulSetState, Option<String>), Interruption> {
    let namespace = broker.namespace().unwrap_or_default();
    // Parsing text reuses kube's deserializer; another one for pod specs would bloat the program.
    let counts = StatefulSetState::of(serde_json::from_str(&live.to_string()).ok().as_ref());
    delete_stuck_pod(context, &namespace, pods, &counts).await?;
    if counts.current >= counts.desired {
        return Ok((counts, None));
    }
    let name = broker_set(&broker.name_any());
    let refused = newest_warning(context, &namespace, "StatefulSet", &name).await;
    if counts.seen && refused.is_none() {
        volume_claims::prompt_controller(broker, live, context).await?;
    }
    Ok((counts, refused))
}
