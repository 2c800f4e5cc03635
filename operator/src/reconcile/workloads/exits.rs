//! Finds the failures of containers, with which brokers explain the deaths of workers; pure.

use k8s_openapi::api::core::v1::ContainerStatus;
use waybill_protocol::internal::exits::{ContainerExit, EXITS_MAX};

/// Returns the failures that the status of a pod still shows.
pub(super) fn of_pod<'a>(
    pod: &str,
    containers: impl Iterator<Item = &'a ContainerStatus>,
) -> Vec<ContainerExit> {
    let mut exits = Vec::new();
    for container in containers {
        let states = container.state.iter().chain(&container.last_state);
        for end in states.filter_map(|state| state.terminated.as_ref()) {
            // The kubelet gives every other failure the reason `Error`.
            let reason = end.reason.as_ref().filter(|reason| *reason != "Error");
            if let Some(finished) = &end.finished_at
                && end.exit_code != 0
            {
                exits.push(ContainerExit {
                    host: pod.to_owned(),
                    container: container.name.clone(),
                    reason: reason.cloned().unwrap_or_default(),
                    code: end.exit_code,
                    ended_at: finished.0.as_millisecond(),
                });
            }
        }
    }
    exits
}

/// Returns as many as a report takes, the latest first.
pub(super) fn latest<'a>(exits: impl Iterator<Item = &'a ContainerExit>) -> Vec<ContainerExit> {
    let mut exits: Vec<_> = exits.cloned().collect();
    exits.sort_by_key(|exit| std::cmp::Reverse(exit.ended_at));
    exits.truncate(EXITS_MAX);
    exits
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_failures_are_reported() {
        let end = |code: i32, reason: &str, second: u8| {
            let at = format!("1970-01-01T00:00:0{second}Z");
            json!({ "terminated": { "exitCode": code, "reason": reason, "finishedAt": at } })
        };
        let containers: Vec<ContainerStatus> = serde_json::from_value(json!([
            { "name": "app", "state": end(1, "Error", 2), "lastState": end(137, "OOMKilled", 1) },
            { "name": "setup", "state": end(0, "Completed", 3) },
        ]))
        .unwrap();
        let exits = latest(of_pod("pod", containers.iter()).iter());
        let seen: Vec<_> = exits.iter().map(|one| (&*one.reason, one.code, one.ended_at)).collect();
        assert_eq!(seen, [("", 1, 2_000), ("OOMKilled", 137, 1_000)]);
    }
}
