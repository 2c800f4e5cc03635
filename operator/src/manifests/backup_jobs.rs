//! The Jobs that run `waybill backup` for a Broker, and their schedule; pure.
//!
//! The Jobs are the only record: the last one that succeeded stays until the next does.

use std::collections::BTreeSet;

use k8s_openapi::jiff::Timestamp;
use kube::ResourceExt;
use kube::api::DynamicObject;
use kube::core::{ApiResource, GroupVersionKind};
use serde_json::{Value, json};

use super::backups::{REQUEST, claim_name};
use super::broker::{DATA_DIR, STORE_DIR};
use super::users::{CLUSTER_USER, access_secret};
use super::{Authorities, Images, InvalidSpec, labels, metadata, pods};
use crate::api::{Backup, BackupStore, Broker, HasConditions, PodOverrides, Restore};
use crate::{hash, names};

/// The `app.kubernetes.io/component` labels of the Jobs.
pub(crate) const BACKUP: &str = "backup";
pub(crate) const RESTORE: &str = "restore";
/// The Job annotation with the place that it writes to or reads from.
const LOCATION: &str = "waybill.dev/location";
/// The Job annotation with the hash of its settings.
const SETTINGS: &str = "waybill.dev/settings";
const HOUR_MS: i64 = 3_600_000;
/// The pause after a failed Job.
const RETRY_MS: i64 = 600_000;
/// How long a backup waits for a broker that is not ready, before it saves the others.
const ABSENCE_MS: i64 = 600_000;
/// Defaults that apply only if a quota requires a value.
const RESOURCES: pods::Defaults = [("cpu", "100m", "1"), ("memory", "128Mi", "512Mi")];

/// Returns the Job API resource. The typed one would enlarge the program.
pub(crate) fn jobs() -> ApiResource {
    ApiResource::from_gvk_with_plural(&GroupVersionKind::gvk("batch", "v1", "Job"), "jobs")
}

/// The inputs that all Jobs of a Broker share.
pub(crate) struct JobBuilder<'a> {
    pub(crate) broker: &'a Broker,
    pub(crate) store: &'a BackupStore,
    /// The path of `store` in the spec.
    pub(crate) field: &'static str,
    pub(crate) images: &'a Images,
    pub(crate) quotas: BTreeSet<String>,
}

/// The parts of a pod that differ between Jobs.
#[derive(Default)]
struct Invocation {
    args: Vec<String>,
    env: Vec<Value>,
    volumes: Vec<Value>,
    mounts: Vec<Value>,
}

impl Invocation {
    /// Mounts a Secret for `option`. With `key` only that, because it may also have a private key.
    fn add_secret(&mut self, option: &str, name: &str, key: Option<&str>) {
        let (dir, mut secret) = (format!("/etc/waybill-{option}"), json!({ "secretName": name }));
        if let Some(key) = key {
            secret["items"] = json!([{ "key": key, "path": key }]);
        }
        self.args.push(format!("--{option}={dir}/{}", key.unwrap_or_default()));
        self.volumes.push(json!({ "name": option, "secret": secret }));
        self.mounts.push(json!({ "name": option, "mountPath": dir, "readOnly": true }));
    }
}

impl JobBuilder<'_> {
    /// Builds the Job that backs up the first `brokers` brokers at the time `now_ms`.
    pub(crate) fn backup(
        &self,
        backup: &Backup,
        brokers: i32,
        tls: Option<&Authorities>,
        now_ms: i64,
    ) -> Result<Value, InvalidSpec> {
        let (broker, owner) = (self.broker, self.broker.name_any());
        let location = repository(self.store, &owner);
        let mut run = Invocation::default();
        run.args.extend(["backup", "create"].map(str::to_owned));
        run.args.extend([format!("--to={location}"), format!("--keep={}", backup.keep)]);
        run.args.extend((0..brokers).map(|it| format!("--broker={}", names::remoting(broker, it))));
        match tls.zip(names::broker_certificate(broker)) {
            None => {}
            Some((Authorities::Unverified, _)) => run.args.push("--tls".to_owned()),
            Some((_, secret)) => run.add_secret("tls-ca", &secret, Some("ca.crt")),
        }
        if broker.spec.access_control.is_some() {
            let key = json!({ "name": access_secret(&owner), "key": "secretKey" });
            run.env = vec![
                json!({ "name": "WAYBILL_ACCESS_KEY", "value": CLUSTER_USER }),
                json!({ "name": "WAYBILL_SECRET_KEY", "valueFrom": { "secretKeyRef": key } }),
            ];
        }
        let now = Timestamp::from_millisecond(now_ms).unwrap_or(Timestamp::UNIX_EPOCH);
        let time = now.strftime("%Y%m%d-%H%M%S").to_string();
        let mut job = self.job(BACKUP, &time, &location, run)?;
        // After the hash, which must not change with the time.
        if let Some(args) = job["spec"]["template"]["spec"]["containers"][0]["args"].as_array_mut()
        {
            args.push(json!(format!("--name={time}")));
        }
        if let Some(request) = broker.annotations().get(REQUEST) {
            job["metadata"]["annotations"][REQUEST] = json!(request);
        }
        Ok(job)
    }

    /// Builds the Job that fills the volume of broker `number`.
    pub(crate) fn restore(&self, restore: &Restore, number: i32) -> Result<Value, InvalidSpec> {
        let claim = json!({ "claimName": claim_name(&self.broker.name_any(), number) });
        let run = Invocation {
            args: vec![
                "backup".to_owned(),
                "restore".to_owned(),
                format!("--from={}", repository(self.store, &restore.broker)),
                format!("--store={STORE_DIR}"),
                format!("--replica={number}/{}", self.broker.spec.replicas),
                restore.backup.clone(),
            ],
            env: Vec::new(),
            volumes: vec![json!({ "name": "data", "persistentVolumeClaim": claim })],
            mounts: vec![json!({ "name": "data", "mountPath": DATA_DIR })],
        };
        self.job(RESTORE, &number.to_string(), &origin(restore, self.store), run)
    }

    fn job(
        &self,
        component: &str,
        suffix: &str,
        location: &str,
        run: Invocation,
    ) -> Result<Value, InvalidSpec> {
        let (owner, pod) = (self.broker.name_any(), &self.broker.spec.pod);
        let labels = labels(component, &owner);
        let mut template = json!({ "metadata": { "labels": labels }, "spec": self.pod_spec(run)? });
        // A restored volume may be bound to its node, so the Jobs spread as brokers do.
        let mut affinity = pods::anti_affinity(&labels);
        if let Some(nodes) = pod.affinity.as_ref().and_then(|it| it.get("nodeAffinity")) {
            affinity["nodeAffinity"] = nodes.clone();
        }
        // The other settings refer to the brokers' pods and container.
        let overrides = PodOverrides {
            affinity: Some(affinity),
            topology_spread_constraints: Vec::new(),
            template: None,
            host_network: false,
            ..pod.clone()
        };
        template["spec"]["topologySpreadConstraints"] = pods::zone_spread(&labels);
        pods::override_pod(&mut template, "spec.pod", &overrides, self.images)?;
        let mut metadata = metadata(&format!("{owner}-{component}-{suffix}"), &labels, self.broker);
        metadata["annotations"] =
            json!({ LOCATION: location, SETTINGS: hash::of(&template.to_string()) });
        // The command retries requests, and the operator retries Jobs.
        let spec = json!({ "backoffLimit": 0, "template": template });
        Ok(json!({ "apiVersion": "batch/v1", "kind": "Job", "metadata": metadata, "spec": spec }))
    }

    fn pod_spec(&self, mut run: Invocation) -> Result<Value, InvalidSpec> {
        let Self { broker, store, field, images, quotas } = self;
        let image = store.image.as_ref().unwrap_or(&images.console);
        if image.is_empty() {
            let reason = "is absent, and the operator has no --console-image";
            return Err(InvalidSpec::new(format!("{field}.image"), reason));
        }
        let is_https = store.endpoint.as_ref().is_none_or(|url| url.contains("https://"));
        match &store.ca_secret_name {
            Some(name) => run.add_secret("s3-ca", name, Some("ca.crt")),
            None if is_https && store.image.is_none() => {
                let reason =
                    "needs caSecretName for HTTPS, because Waybill's image contains no CAs";
                return Err(InvalidSpec::new(*field, reason));
            }
            None => {}
        }
        match (&store.secret_name, store.instance_identity) {
            (Some(name), false) => run.add_secret("s3-credentials", name, None),
            (None, true) => run.args.push("--s3-instance-identity".to_owned()),
            _ => {
                return Err(InvalidSpec::new(
                    *field,
                    "needs either secretName or instanceIdentity",
                ));
            }
        }
        run.args.extend(store.endpoint.iter().map(|url| format!("--s3-endpoint={url}")));
        run.args.extend(store.region.iter().map(|name| format!("--s3-region={name}")));
        if store.virtual_hosted == Some(true) {
            run.args.push("--s3-virtual-hosted".to_owned());
        }
        // Outlasts the restart of a broker.
        run.args.push("--retry-for=2m".to_owned());
        let mut container = json!({
            "name": "waybill",
            "image": image,
            "imagePullPolicy": broker.spec.image_pull_policy.unwrap_or(images.pull_policy).as_str(),
            "args": run.args,
            "env": run.env,
            "volumeMounts": run.mounts,
            "securityContext": pods::container_security(),
            "terminationMessagePolicy": "FallbackToLogsOnError",
        });
        let resources = pods::with_quotas(&store.resources, quotas, &RESOURCES);
        if let Some(resources) = pods::resources(&format!("{field}.resources"), &resources)? {
            container["resources"] = resources;
        }
        let security = broker.spec.pod.security_context.as_ref();
        Ok(json!({
            "restartPolicy": "Never",
            // A cloud may tie an identity to it.
            "serviceAccountName": names::broker_set(&broker.name_any()),
            "automountServiceAccountToken": false,
            "enableServiceLinks": false,
            "securityContext": pods::pod_security_with_volumes(security, images),
            "containers": [container],
            "volumes": run.volumes,
        }))
    }
}

fn repository(store: &BackupStore, broker: &str) -> String {
    format!("{}/{broker}", store.url.trim_end_matches('/'))
}

/// Identifies the backup that a restore reads.
pub(crate) fn origin(restore: &Restore, store: &BackupStore) -> String {
    format!("{} in {}", restore.backup, repository(store, &restore.broker))
}

pub(crate) fn has_succeeded(job: &DynamicObject) -> bool {
    job.data["status"]["succeeded"].as_i64() > Some(0)
}

/// Returns the Job's condition `Failed`, if it holds.
pub(crate) fn failure(job: &DynamicObject) -> Option<&Value> {
    let mut conditions = job.data["status"]["conditions"].as_array().into_iter().flatten();
    conditions.find(|it| it["type"] == "Failed" && it["status"] == "True")
}

fn differs(job: &DynamicObject, desired: &Value, annotation: &str) -> bool {
    let value = desired["metadata"]["annotations"][annotation].as_str();
    value.is_some() && value != job.annotations().get(annotation).map(String::as_str)
}

fn millis(time: &str) -> Option<i64> {
    time.parse::<Timestamp>().ok().map(|time| time.as_millisecond())
}

fn created_ms(job: &DynamicObject) -> Option<i64> {
    job.creation_timestamp().map(|time| time.0.as_millisecond())
}

/// Returns whether the work of `job` must be done again by `desired`.
pub(crate) fn needs_repeating(job: &DynamicObject, desired: &Value, now_ms: i64) -> bool {
    let failed_ms = failure(job).and_then(|it| millis(it["lastTransitionTime"].as_str()?));
    match has_succeeded(job) {
        true => differs(job, desired, LOCATION),
        false => {
            differs(job, desired, SETTINGS) || failed_ms.is_some_and(|at| now_ms - at >= RETRY_MS)
        }
    }
}

/// The backup work that is due.
pub(crate) struct Schedule<'a> {
    /// Whether to create the desired Job.
    pub(crate) start: bool,
    pub(crate) delete: Vec<&'a DynamicObject>,
    /// The Job that is still at work.
    pub(crate) running: Option<&'a DynamicObject>,
    /// The last Job that failed, unless one has succeeded since.
    pub(crate) failed: Option<&'a DynamicObject>,
    /// Whether the last backup is an hour older than `everyHours`.
    pub(crate) is_overdue: bool,
}

/// Plans the backups of the first `brokers` brokers, given the `jobs` from oldest to newest.
pub(crate) fn schedule<'a>(
    broker: &Broker,
    backup: &Backup,
    brokers: i32,
    jobs: &'a [DynamicObject],
    desired: &Value,
    now_ms: i64,
) -> Schedule<'a> {
    let every_ms = HOUR_MS * i64::from(backup.every_hours);
    let ready = broker.status.as_ref().map_or(0, |status| status.ready_replicas);
    let are_all_ready = ready >= brokers;
    let unready_ms = || millis(&broker.conditions().first()?.last_transition_time);
    let has_waited = unready_ms().is_some_and(|at| now_ms - at >= ABSENCE_MS);
    let can_start = brokers > 0 && ready > 0 && (are_all_ready || has_waited);
    let has_ended = |job: &DynamicObject| has_succeeded(job) || failure(job).is_some();
    let is_due = |job: &DynamicObject| {
        let is_old = created_ms(job).is_some_and(|at| now_ms - at >= every_ms);
        // Every Job fails while a broker is away, and a repeat would read the other logs in vain.
        (are_all_ready && needs_repeating(job, desired, now_ms))
            || (has_ended(job) && (is_old || differs(job, desired, REQUEST)))
    };
    let start = can_start && jobs.last().is_none_or(is_due);
    let good = jobs.iter().rfind(|job| has_succeeded(job));
    let failed = jobs.iter().rfind(|job| has_ended(job)).filter(|job| !has_succeeded(job));
    let running = jobs.last().filter(|job| !start && !has_ended(job));
    let kept = [good, failed, running];
    let is_kept = |job: &DynamicObject| kept.iter().flatten().any(|it| std::ptr::eq(*it, job));
    // Without a Job, the wait began when the brokers stopped being ready.
    let since_ms = good.or(jobs.first()).map_or_else(unready_ms, created_ms);
    Schedule {
        start,
        delete: jobs.iter().filter(|job| !is_kept(job)).collect(),
        running,
        failed,
        is_overdue: (good.is_some() || !start)
            && broker.spec.replicas > 0
            && since_ms.is_some_and(|at| now_ms - at > every_ms + HOUR_MS),
    }
}
