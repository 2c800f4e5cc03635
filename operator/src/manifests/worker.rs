//! The injected `waybill work --url`, which makes a web application a worker; pure.

use serde_json::{Value, json};
use waybill_protocol::names::{validate_group, validate_topic};

use super::injectable::{CONCURRENCY, has};
use super::injected::probe_command;
use super::teams::SHARED_PROXY;
use super::{ENDPOINTS, Images, Ports, SIDECAR, Sidecar, worker_pod};
use crate::api::QUEUE_LABEL;
use crate::names::is_object_name;

/// The name of the worker in a pod.
pub(crate) const WORKER: &str = "waybill-worker";
/// Precedes each of [`SETTINGS`] in a pod's annotations.
pub(crate) const PREFIX: &str = "waybill.dev/worker-";
const SETTINGS: [&str; 12] = [
    "topic",
    "group",
    "port",
    "path",
    "result",
    "envelope",
    "fail-on",
    "content-type",
    "secret",
    "ready-path",
    "keep-open",
    "stop-timeout",
];
/// Kubernetes' default `terminationGracePeriodSeconds`.
pub(crate) const GRACE_SECONDS: u64 = 30;
/// The end of the grace period, in which the worker releases the jobs that have not finished.
const RELEASE_SECONDS: u64 = 10;
pub(crate) const CONCURRENCY_MAX: u16 = 1_024;
pub(crate) const GROUP: &str = "waybill.dev/worker-group";
/// The annotation that names a Secret with keys, and the variables that get them.
pub(crate) const SECRET: &str = "waybill.dev/worker-secret";
pub(crate) const ACCESS_KEY: &str = "WAYBILL_ACCESS_KEY";
pub(crate) const SECRET_KEY: &str = "WAYBILL_SECRET_KEY";

/// An injected worker.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Worker {
    pub(crate) container: Value,
    /// The port at which a hook can wait for the end of the jobs.
    pub(crate) hook_port: u16,
}

/// A pod's annotations.
#[derive(Clone, Copy)]
struct Settings<'a>(&'a Value);

impl<'a> Settings<'a> {
    /// Returns a valid setting. `advice` completes an error's "use …".
    fn optional(
        self,
        name: &str,
        is_valid: impl Fn(&str) -> bool,
        advice: &str,
    ) -> Result<Option<&'a str>, String> {
        match self.0[format!("{PREFIX}{name}")].as_str() {
            Some(text) if !is_valid(text) => {
                Err(format!("{PREFIX}{name} is {text:.40}: use {advice}"))
            }
            found => Ok(found),
        }
    }

    fn required(
        self,
        name: &str,
        is_valid: impl Fn(&str) -> bool,
        advice: &str,
    ) -> Result<&'a str, String> {
        let found = self.optional(name, is_valid, advice)?;
        found.ok_or_else(|| format!("{PREFIX}{name} is missing: use {advice}"))
    }
}

fn given_settings(pod: &Value) -> impl Iterator<Item = &str> {
    let annotations = pod["metadata"]["annotations"].as_object().into_iter().flatten();
    annotations.filter_map(|(name, _)| name.strip_prefix(PREFIX))
}

/// Returns whether the annotations ask for a worker. Any pod of a job queue may name its keys.
pub(crate) fn asks_for_worker(pod: &Value) -> bool {
    given_settings(pod).any(|it| it != "secret" || pod["metadata"]["labels"][QUEUE_LABEL].is_null())
}

/// Builds the worker that the annotations of `pod` ask for, unless the pod has it already.
///
/// It is an ordinary container, so it gets SIGTERM as soon as the pod is deleted.
pub(crate) fn worker(
    pod: &Value,
    job_queue: Option<&str>,
    keys: &[Value],
    sidecar: &Sidecar,
    ports: Ports,
    images: &Images,
) -> Result<Option<Worker>, String> {
    if !asks_for_worker(pod) {
        return Ok(None);
    }
    if let Some(unknown) = given_settings(pod).find(|name| !SETTINGS.contains(name)) {
        return Err(format!("{PREFIX}{unknown:.40} is unknown: use {}", SETTINGS.join(", ")));
    }
    let (containers, init) = (&pod["spec"]["containers"], &pod["spec"]["initContainers"]);
    let is_reviewed =
        has(init, SIDECAR) || pod["metadata"]["annotations"][SHARED_PROXY].is_string();
    if has(init, WORKER) || (has(containers, WORKER) && !is_reviewed) {
        return Err(format!("one of its containers is called {WORKER}"));
    }
    if has(containers, WORKER) {
        return Ok(None);
    }
    if images.console.is_empty() {
        return Err("its worker needs the operator's --console-image".to_owned());
    }
    let (mut args, port) = arguments(Settings(&pod["metadata"]["annotations"]), job_queue, ports)?;
    let grace = pod["spec"]["terminationGracePeriodSeconds"].as_u64().unwrap_or(GRACE_SECONDS);
    args.push(format!("--drain-timeout={}s", (grace - RELEASE_SECONDS.min(grace / 2)).max(1)));
    args.push(format!("--endpoint={}", sidecar.endpoints));
    let hook_port = worker_pod::hook_port(pod, ports, port);
    // A second review of the pod would otherwise add this.
    let mut variables = vec![json!({ "name": ENDPOINTS, "value": sidecar.endpoints })];
    variables.extend_from_slice(keys);
    variables.extend(worker_pod::variables(pod, hook_port));
    let mut container = json!({
        "name": WORKER,
        "image": images.console,
        "imagePullPolicy": images.pull_policy.as_str(),
        "args": args,
        "env": variables,
        // The pod is unready until the handler is found, however long the application loads.
        "startupProbe": {
            "exec": probe_command("/waybill", hook_port.into()),
            "periodSeconds": 2,
            "timeoutSeconds": 5,
            "failureThreshold": i32::MAX,
        },
    });
    for shared in ["resources", "securityContext", "terminationMessagePolicy"] {
        if let Some(value) = sidecar.container.get(shared) {
            container[shared] = value.clone();
        }
    }
    Ok(Some(Worker { container, hook_port }))
}

/// Returns the arguments, and the handler's port.
fn arguments(
    settings: Settings<'_>,
    job_queue: Option<&str>,
    ports: Ports,
) -> Result<(Vec<String>, u16), String> {
    let are_topics = |text: &str| text.split(',').all(|topic| validate_topic(topic).is_ok());
    let topics = settings.required("topic", are_topics, "topics, separated by commas")?;
    let group = settings.required("group", |it| validate_group(it).is_ok(), "a consumer group")?;
    let is_port = |text: &str| {
        number(text).is_some_and(|port| ![0, ports.clients, ports.admin].contains(&port.into()))
    };
    let port = settings.required("port", is_port, "the number of the application's port")?;
    // Without the slash, a path could name another host.
    let is_path =
        |text: &str| text.starts_with('/') && text.bytes().all(|it| it.is_ascii_graphic());
    let path = settings.required("path", is_path, "a path such as /jobs")?;
    let mut args = vec!["work".to_owned(), "--log-format=json".to_owned()];
    // With --topic, a worker that is quicker than the operator could create a plain topic.
    if job_queue == Some(group) && topics == group {
        args.push(format!("--queue={group}"));
    } else {
        args.extend([format!("--topic={topics}"), format!("--group={group}")]);
    }
    args.push(format!("--url=http://127.0.0.1:{port}{path}"));
    if let Some(text) = settings.0[CONCURRENCY].as_str() {
        if !matches!(number(text), Some(1..=CONCURRENCY_MAX)) {
            return Err(format!("{CONCURRENCY} is {text:.20}: a worker takes 1 to 1024"));
        }
        args.push(format!("--concurrency={text}"));
    }
    if let Some(path) = settings.optional("ready-path", is_path, "a path such as /ready")? {
        args.push(format!("--ready-path={path}"));
    }
    let is_duration = |text: &str| {
        let count = text.strip_suffix(['s', 'm', 'h']).filter(|it| !it.starts_with('+'));
        count.is_some_and(|it| it.parse::<u32>().is_ok())
    };
    if let Some(limit) = settings.optional("stop-timeout", is_duration, "a time such as 10m")? {
        args.push(format!("--stop-timeout={limit}"));
    }
    for flag in ["result", "envelope", "keep-open"] {
        let is_bool = |text: &str| matches!(text, "true" | "false");
        if settings.optional(flag, is_bool, "true or false")? == Some("true") {
            args.push(format!("--{flag}"));
        }
    }
    let are_statuses = |text: &str| text.split(',').all(|it| matches!(number(it), Some(300..=599)));
    if let Some(statuses) =
        settings.optional("fail-on", are_statuses, "statuses such as 400,422")?
    {
        args.push(format!("--fail-on={statuses}"));
    }
    let has_envelope = args.iter().any(|arg| arg == "--envelope");
    let is_type =
        |text: &str| !has_envelope && text.contains('/') && !text.contains(char::is_control);
    if let Some(kind) =
        settings.optional("content-type", is_type, "a media type, and no envelope")?
    {
        args.push(format!("--content-type={kind}"));
    }
    // Kubernetes would expand $(NAME).
    Ok((args.iter().map(|arg| arg.replace('$', "$$")).collect(), number(port).unwrap_or_default()))
}

fn number(text: &str) -> Option<u16> {
    text.parse().ok().filter(|_| !text.starts_with('+'))
}

/// Returns the variables with the keys in the Secret that the pod names, if it does.
pub(crate) fn annotated_keys(pod: &Value, is_required: bool) -> Result<Vec<Value>, String> {
    let settings = Settings(&pod["metadata"]["annotations"]);
    if !is_required && settings.0[SECRET].is_null() {
        return Ok(Vec::new());
    }
    let advice = "the name of a Secret with a user's accessKey and secretKey";
    let secret = settings.required("secret", is_object_name, advice)?;
    Ok(vec![
        secret_variable(ACCESS_KEY, secret, "accessKey"),
        secret_variable(SECRET_KEY, secret, "secretKey"),
    ])
}

pub(crate) fn secret_variable(name: &str, secret: &str, key: &str) -> Value {
    json!({ "name": name, "valueFrom": { "secretKeyRef": { "name": secret, "key": key } } })
}
