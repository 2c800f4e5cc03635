//! Backs up a Broker to a bucket, and fills a new Broker's volumes from there, with Jobs.

use k8s_openapi::api::core::v1::{ContainerStatus, PersistentVolumeClaim};
use kube::api::{DeleteParams, DynamicObject, ListParams, Patch, PostParams};
use kube::{Api, ResourceExt};
use serde_json::{Value, json};

use crate::api::{Backup, BackupStore, Broker, Reason, Restore, patching};
use crate::manifests::backup_jobs::{
    BACKUP, JobBuilder, RESTORE, failure, has_succeeded, jobs, needs_repeating, origin, schedule,
};
use crate::manifests::backups::{claim, claim_name};
use crate::manifests::{InvalidSpec, selector};
use crate::reconcile::objects::ApplyError;
use crate::reconcile::obstacles::{newest_warning, with_advice};
use crate::reconcile::pods::{self, ObservedPod};
use crate::reconcile::proxy::quotas;
use crate::reconcile::status::Outcome;
use crate::reconcile::{ApiError, Context, broker_tls, while_doing};

/// The claim annotation with the backup that its volume was filled from, or [`PENDING`].
pub(super) const RESTORED: &str = "waybill.dev/restored";
const PENDING: &str = "pending";
/// The label that Kubernetes gives the pods of a Job.
const JOB_UID: &str = "batch.kubernetes.io/controller-uid";
/// Maximum characters quoted from a Job's error.
const ERROR_MAX: usize = 500;

/// Starts a due backup of the first `brokers` brokers. Returns any problem.
pub(crate) async fn back_up(
    broker: &Broker,
    backup: &Backup,
    store: &BackupStore,
    brokers: i32,
    context: &Context,
) -> Result<Option<Outcome>, ApiError> {
    let problem = match apply_schedule(broker, backup, store, brokers, context).await {
        Ok(problem) => problem,
        Err(ApplyError::Conflict(why) | ApplyError::Refused(why)) => Some(why),
        Err(ApplyError::Api(error)) => return Err(error),
    };
    Ok(problem
        .map(|why| Outcome { reason: Reason::BackupFailed, message: format!("backup: {why}") }))
}

async fn apply_schedule(
    broker: &Broker,
    backup: &Backup,
    store: &BackupStore,
    brokers: i32,
    context: &Context,
) -> Result<Option<String>, ApplyError> {
    let (jobs, now_ms) = (Jobs::of(broker, context), context.clock.now_ms());
    let existing = jobs.list(BACKUP).await?;
    let tls = broker_tls::authorities(broker, context).await?;
    let builder = jobs.builder(store, "spec.backup.objects").await?;
    let desired = builder.backup(backup, brokers, tls.as_ref(), now_ms).map_err(invalid)?;
    let plan = schedule(broker, backup, brokers, &existing, &desired, now_ms);
    for job in plan.delete {
        jobs.delete(job).await?;
    }
    if plan.start {
        jobs.create(desired).await?;
    }
    for job in [plan.running, plan.failed].into_iter().flatten() {
        if let Some(problem) = jobs.problem(job).await? {
            return Ok(Some(problem));
        }
    }
    let cause = match plan.running.is_some() || plan.start {
        true => "its Job has not finished",
        false => "it waits for brokers that are not ready",
    };
    Ok(plan.is_overdue.then(|| format!("more than an hour overdue: {cause}")))
}

/// Fills the claims of a new Broker. Returns why its brokers cannot start yet.
pub(crate) async fn restore(
    broker: &Broker,
    restore: &Restore,
    store: &BackupStore,
    context: &Context,
) -> Result<Option<Outcome>, ApplyError> {
    let (jobs, origin) = (Jobs::of(broker, context), origin(restore, store));
    let (existing, replicas) = (jobs.list(RESTORE).await?, broker.spec.replicas);
    let api: Api<PersistentVolumeClaim> = Api::namespaced(context.client.clone(), &jobs.namespace);
    let claims = api.list(&ListParams::default()).await.map_err(while_doing("list the claims"))?;
    let name_of = |number| claim_name(&broker.name_any(), number);
    let state_of = |number| {
        let claim = claims.items.iter().find(|claim| claim.name_any() == name_of(number))?;
        Some(claim.annotations().get(RESTORED).map_or("", String::as_str))
    };
    // Claim 0 is marked last, so the backup is no longer needed.
    if state_of(0) != Some(&origin) {
        let refuse = |why: String| Err(ApplyError::Refused(format!("spec.storage.restore: {why}")));
        let is_foreign = |number| state_of(number).is_some_and(|it| it != PENDING && it != origin);
        if let Some(name) = (0..replicas).find(|number| is_foreign(*number)).map(name_of) {
            return refuse(format!(
                "the claim {name} has other data: rename the Broker, or remove the field"
            ));
        }
        if replicas == 0 || state_of(replicas) == Some(PENDING) {
            return refuse(format!(
                "the claim {} is not restored: raise spec.replicas",
                name_of(replicas)
            ));
        }
        let builder = jobs.builder(store, "spec.storage.restore.objects").await?;
        let (mut done, mut problem) = (0, None);
        for number in 0..replicas {
            let desired = builder.restore(restore, number).map_err(invalid)?;
            let job = existing.iter().find(|job| desired["metadata"]["name"] == job.name_any());
            let is_new = state_of(number).is_none();
            match job {
                // Its result went with the claim, or it is outdated.
                Some(job) if is_new || needs_repeating(job, &desired, context.clock.now_ms()) => {
                    jobs.delete(job).await?;
                }
                Some(job) if has_succeeded(job) => {
                    done += 1;
                    continue;
                }
                Some(job) if problem.is_none() => {
                    problem = jobs.problem(job).await?;
                    continue;
                }
                Some(_) => continue,
                None => {}
            }
            if is_new {
                create_claim(&api, broker, number).await?;
            }
            jobs.create(desired).await?;
        }
        if let Some(problem) = problem {
            return refuse(problem);
        }
        if done < replicas {
            let message = format!("{done} of {replicas} volumes are restored from {origin}");
            return Ok(Some(Outcome { reason: Reason::Restoring, message }));
        }
        let patch = Patch::Merge(json!({ "metadata": { "annotations": { RESTORED: origin } } }));
        for number in (0..replicas).rev() {
            check(api.patch(&name_of(number), &patching(), &patch).await, "mark a restored claim")?;
        }
    }
    // Their pods would keep the claims from ever being deleted.
    for job in &existing {
        jobs.delete(job).await?;
    }
    Ok(None)
}

async fn create_claim(
    api: &Api<PersistentVolumeClaim>,
    broker: &Broker,
    number: i32,
) -> Result<(), ApplyError> {
    let mut claim = claim(broker, number);
    claim["metadata"]["annotations"] = json!({ RESTORED: PENDING });
    let claim = serde_json::from_value(claim).unwrap_or_default();
    check(api.create(&PostParams::default(), &claim).await, "create a claim").map(drop)
}

fn invalid(spec: InvalidSpec) -> ApplyError {
    ApplyError::Refused(spec.to_string())
}

/// Tells the API server's rejections, which a user must correct, from its failures.
fn check<T>(result: kube::Result<T>, doing: &'static str) -> Result<T, ApplyError> {
    result.map_err(|error| match error {
        kube::Error::Api(status) if matches!(status.code, 400 | 403 | 422) => {
            ApplyError::Refused(format!("cannot {doing}: {}", status.message))
        }
        error => while_doing(doing)(error).into(),
    })
}

/// The Jobs of one Broker.
struct Jobs<'a> {
    broker: &'a Broker,
    context: &'a Context,
    namespace: String,
    api: Api<DynamicObject>,
}

impl<'a> Jobs<'a> {
    fn of(broker: &'a Broker, context: &'a Context) -> Self {
        let namespace = broker.namespace().unwrap_or_default();
        let api = Api::namespaced_with(context.client.clone(), &namespace, &jobs());
        Self { broker, context, namespace, api }
    }

    async fn builder(
        &self,
        store: &'a BackupStore,
        field: &'static str,
    ) -> Result<JobBuilder<'a>, ApiError> {
        let quotas = quotas::required(self.context, &self.namespace, &[]).await?;
        Ok(JobBuilder { broker: self.broker, store, field, images: &self.context.images, quotas })
    }

    /// Returns the Jobs of a component, sorted by name.
    async fn list(&self, component: &str) -> Result<Vec<DynamicObject>, ApplyError> {
        let params = ListParams::default().labels(&selector(component, &self.broker.name_any()));
        let mut jobs = check(self.api.list(&params).await, "list Jobs")?.items;
        jobs.sort_by_key(ResourceExt::name_any);
        Ok(jobs)
    }

    async fn create(&self, job: Value) -> Result<(), ApplyError> {
        let job = serde_json::from_value(job).map_err(kube::Error::SerdeError);
        let created = self.api.create(&PostParams::default(), &check(job, "build a Job")?).await;
        check(created, "create a Job").map(drop)
    }

    async fn delete(&self, job: &DynamicObject) -> Result<(), ApplyError> {
        match self.api.delete(&job.name_any(), &DeleteParams::background()).await {
            Err(kube::Error::Api(status)) if status.code == 404 => Ok(()),
            deleted => check(deleted, "delete a Job").map(drop),
        }
    }

    /// Returns why a Job has failed or cannot run.
    async fn problem(&self, job: &DynamicObject) -> Result<Option<String>, ApiError> {
        let (name, selector) =
            (job.name_any(), format!("{JOB_UID}={}", job.uid().unwrap_or_default()));
        let pods = pods::observe(self.context, &self.namespace, &selector, None).await?;
        let problem = match failure(job) {
            Some(condition) => {
                let summary = condition["message"].as_str().unwrap_or_default().to_owned();
                return Ok(Some(format!(
                    "Job {name} failed: {}",
                    pods.iter().find_map(last_error).unwrap_or(summary)
                )));
            }
            None if pods.is_empty() => {
                let refused = newest_warning(self.context, &self.namespace, "Job", &name).await;
                refused.map(|why| with_advice(&why))
            }
            None => pods.iter().find_map(ObservedPod::failure),
        };
        Ok(problem.map(|why| format!("Job {name} cannot run: {why}")))
    }
}

/// Returns the error that `waybill backup` printed, or else how its pod ended.
fn last_error(pod: &ObservedPod) -> Option<String> {
    let status = pod.pod.status.as_ref()?;
    let mut containers = status.container_statuses.iter().flatten();
    let ends = |it: &ContainerStatus| {
        it.state.as_ref()?.terminated.clone().filter(|end| end.exit_code != 0)
    };
    let Some(end) = containers.find_map(ends) else { return status.message.clone() };
    let output = end.message.unwrap_or_default();
    let lines: Vec<_> = output.lines().skip_while(|line| !line.starts_with("error: ")).collect();
    if lines.is_empty() {
        return Some(format!("{}, exit code {}", end.reason.unwrap_or_default(), end.exit_code));
    }
    let error = lines.iter().map(|line| line.trim()).collect::<Vec<_>>().join("; ");
    Some(error.trim_start_matches("error: ").chars().take(ERROR_MAX).collect())
}
