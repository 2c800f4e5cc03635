//! Chooses the resource requests and limits of an injected sidecar; pure.
//!
//! Without requests, the application's autoscaler stops working; without limits, a quota rejects
//! the pod. Limits follow the application's, because a sidecar with equal resources can carry all
//! its traffic. A worker has little traffic, so its pod reserves less.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::LimitRange;
use serde_json::Value;

use crate::api::{QUEUE_LABEL, Resources};
use crate::manifests::injectable::stated_concurrency;
use crate::quantity;

/// Defaults for one resource. Amounts are in thousandths.
struct Defaults {
    name: &'static str,
    request: &'static str,
    /// Whether to request the resource even if the application does not.
    always: bool,
    /// Minimum and maximum of the limit.
    limit: (i128, i128),
}

const MEBIBYTE: i128 = 1_000 << 20;
const DEFAULTS: [Defaults; 3] = [
    Defaults { name: "cpu", request: "10m", always: true, limit: (200, 1_000) },
    Defaults {
        name: "memory",
        request: "32Mi",
        always: true,
        limit: (128 * MEBIBYTE, 512 * MEBIBYTE),
    },
    // For the sidecar's log.
    Defaults {
        name: "ephemeral-storage",
        request: "32Mi",
        always: false,
        limit: (128 * MEBIBYTE, 128 * MEBIBYTE),
    },
];

/// Returns the sidecar's resources in `pod`: the Proxy's values, completed with defaults.
///
/// `ranged` names the resources that a LimitRange covers. The API server fills those in.
pub(super) fn resources(
    specified: &Resources,
    pod: &Value,
    ranged: &BTreeSet<String>,
) -> Resources {
    let mut all = specified.clone();
    // With pod-level resources, container values are optional and must not exceed them.
    if pod["spec"]["resources"].is_object() {
        return all;
    }
    let guaranteed = DEFAULTS
        .iter()
        .filter(|resource| resource.always)
        .all(|resource| is_fixed(pod, resource.name));
    for Defaults { name, request, always, limit: (least, most) } in DEFAULTS {
        if specified.limits.contains_key(name) || ranged.contains(name) {
            continue;
        }
        let limit = sum(pod, "limits", name).map(|limit| limit.clamp(least, most));
        if let Some(request) = specified.requests.get(name) {
            // A quota may require the limit, which must not be below the request.
            if let Some(limit) = limit.map(|limit| format_amount(name, limit)) {
                let larger = std::cmp::max_by_key(limit, request.clone(), |it| quantity::parse(it));
                all.limits.insert(name.to_owned(), larger);
            }
            continue;
        }
        if let Some(limit) = limit {
            let limit = if guaranteed { reserved(pod, name, limit) } else { limit };
            all.limits.insert(name.to_owned(), format_amount(name, limit));
        }
        // An absent request defaults to the limit, which keeps the pod in the Guaranteed QoS class.
        if !(guaranteed && limit.is_some()) && (always || sum(pod, "requests", name).is_some()) {
            all.requests.insert(name.to_owned(), request.to_owned());
        }
    }
    all
}

/// Lowers a limit that becomes a request too, if the pod has the label of a job queue.
fn reserved(pod: &Value, name: &str, limit: i128) -> i128 {
    let is_worker = pod["metadata"]["labels"][QUEUE_LABEL].is_string();
    let jobs = i128::from(stated_concurrency(pod).ok().flatten().unwrap_or(1));
    // A web application gets two containers, which together should not outweigh it.
    let half = sum(pod, "limits", name).unwrap_or(limit) / 2;
    match name {
        "cpu" if is_worker => (limit / 4).max(half.min(100)),
        // Each job may have a few copies of the largest body and result.
        "memory" if is_worker => {
            limit.min(((64 + 20 * jobs) * MEBIBYTE).max(half.min(128 * MEBIBYTE)))
        }
        _ => limit,
    }
}

/// Returns the resources that LimitRanges constrain per container.
pub(super) fn ranged(ranges: &[LimitRange]) -> BTreeSet<String> {
    let items = ranges.iter().filter_map(|range| range.spec.as_ref()).flat_map(|spec| &spec.limits);
    items
        .filter(|item| item.type_ == "Container")
        .flat_map(|item| [&item.default, &item.default_request, &item.min, &item.max])
        .flat_map(|amounts| amounts.iter().flat_map(|amounts| amounts.keys().cloned()))
        .collect()
}

/// Returns the sum over the application's containers, or `None` if one lacks the value.
fn sum(pod: &Value, which: &str, name: &str) -> Option<i128> {
    let containers =
        pod["spec"]["containers"].as_array().filter(|containers| !containers.is_empty())?;
    containers.iter().map(|container| amount(&container["resources"][which][name])).sum()
}

/// Returns whether each container has a limit that equals its request.
fn is_fixed(pod: &Value, name: &str) -> bool {
    let fixed = |container: &Value| {
        let [request, limit] =
            ["requests", "limits"].map(|which| amount(&container["resources"][which][name]));
        limit.is_some() && (request.is_none() || request == limit)
    };
    pod["spec"]["containers"].as_array().is_some_and(|containers| containers.iter().all(fixed))
}

/// Amounts may be written as numbers.
pub(super) fn amount(value: &Value) -> Option<i128> {
    match value {
        Value::String(text) => quantity::parse(text),
        Value::Number(number) => quantity::parse(&number.to_string()),
        _absent => None,
    }
}

fn format_amount(name: &str, thousandths: i128) -> String {
    if name == "cpu" { format!("{thousandths}m") } else { format!("{}Mi", thousandths / MEBIBYTE) }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn of(containers: Value, specified: Value, ranged: &[&str]) -> Value {
        let specified: Resources = serde_json::from_value(specified).expect("resources");
        let ranged = ranged.iter().map(|&name| name.to_owned()).collect();
        let pod = json!({ "spec": { "containers": containers } });
        json!(resources(&specified, &pod, &ranged))
    }

    #[test]
    fn requests_are_always_set_and_limits_follow_the_application() {
        let plain = json!([{ "name": "app" }]);
        let small = json!({ "cpu": "10m", "memory": "32Mi" });
        assert_eq!(of(plain.clone(), json!({}), &[]), json!({ "requests": small }));
        let limited = |cpu: &str, memory: &str| json!([{ "resources": { "requests": { "cpu": "50m" }, "limits": { "cpu": cpu, "memory": memory } } }]);
        let limits = |cpu: &str, memory: &str| json!({ "cpu": cpu, "memory": memory });
        for (cpu, memory, limits) in [
            ("100m", "64Mi", limits("200m", "128Mi")),
            ("500m", "256Mi", limits("500m", "256Mi")),
            ("8", "16Gi", limits("1000m", "512Mi")),
        ] {
            assert_eq!(
                of(limited(cpu, memory), json!({}), &[]),
                json!({ "requests": small, "limits": limits })
            );
        }
        // One container has no limit, so no quota can be requiring limits.
        let one = json!([{ "resources": { "limits": { "cpu": "1" } } }, {}]);
        assert_eq!(of(one, json!({}), &[]), json!({ "requests": small }));
        let disk = json!([{ "resources": { "requests": { "ephemeral-storage": "1Gi" } } }]);
        assert_eq!(of(disk, json!({}), &[])["requests"]["ephemeral-storage"], "32Mi");
    }

    #[test]
    fn a_guaranteed_pod_keeps_its_class() {
        let fixed = json!([{ "resources": { "limits": { "cpu": 2, "memory": "1Gi" }, "requests": { "cpu": "2000m" } } }]);
        assert_eq!(
            of(fixed, json!({}), &[]),
            json!({ "limits": { "cpu": "1000m", "memory": "512Mi" } })
        );
    }

    #[test]
    fn specified_requests_get_the_limits_that_a_quota_needs() {
        let limited = json!([{ "resources": { "limits": { "cpu": "500m", "memory": "64Mi" } } }]);
        let specified = json!({ "requests": { "cpu": "20m", "memory": "1Gi" } });
        assert_eq!(
            of(limited, specified, &[])["limits"],
            json!({ "cpu": "500m", "memory": "1Gi" })
        );
    }

    #[test]
    fn values_of_the_proxy_or_a_limit_range_take_effect() {
        let plain = json!([{ "name": "app" }]);
        let specified = json!({ "limits": { "cpu": "300m" } });
        let expected = json!({ "limits": { "cpu": "300m" }, "requests": { "memory": "32Mi" } });
        assert_eq!(of(plain.clone(), specified, &[]), expected);
        assert_eq!(of(plain, json!({}), &["cpu", "memory"]), json!({}));
        let range: LimitRange = serde_json::from_value(json!({ "spec": { "limits": [
            { "type": "Container", "min": { "cpu": "50m" } }, { "type": "Pod", "max": { "memory": "1Gi" } },
        ] } }))
        .expect("a LimitRange");
        assert_eq!(ranged(&[range]), BTreeSet::from(["cpu".to_owned()]));
        let whole =
            json!({ "spec": { "resources": { "limits": { "cpu": "1" } }, "containers": [{}] } });
        assert_eq!(json!(resources(&Resources::default(), &whole, &BTreeSet::new())), json!({}));
    }
}
