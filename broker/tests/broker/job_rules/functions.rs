//! The outcomes and times of each function, and the ages that alerts watch.

use std::collections::BTreeMap;

use serde_json::json;
use waybill_protocol::internal::function_stats::{FunctionStats, OTHER_FUNCTIONS, QueueFunctions};
use waybill_protocol::job::JobOutcome;
use waybill_protocol::remoting::codes::own;

use super::job_queue::{end_next, job_queue, next};
use super::searches::request;
use super::{MINUTE, send};
use crate::jobs::{checkpoint, reports};
use crate::support::Rig;

async fn stats(rig: &Rig) -> BTreeMap<String, FunctionStats> {
    let all: QueueFunctions = rig.ok(request(own::FUNCTION_STATS, "")).await.json().unwrap();
    all.functions.into_iter().map(|stats| (stats.function.clone(), stats)).collect()
}

/// Returns the values of a metric's series that have a label.
fn values(rig: &Rig, name: &str, label: &str) -> Vec<f64> {
    let text = crate::requests::metrics(rig);
    let lines = text.lines().filter(|line| line.starts_with(name) && line.contains(label));
    lines.map(|line| line.rsplit(' ').next().unwrap().parse().unwrap()).collect()
}

#[tokio::test]
async fn each_function_has_its_own_outcomes_and_times() {
    let rig = job_queue(json!({})).await;
    send(&rig, "a", &[("TAGS", "mail")]).await;
    send(&rig, "b", &[("TAGS", "b\"ill")]).await;
    rig.clock.advance(16_000);
    end_next(&rig, JobOutcome::Succeed).await;
    end_next(&rig, JobOutcome::Fail).await;
    let stats = stats(&rig).await;
    let outcomes = |function: &str| {
        let counted = stats[function].outcomes.iter().filter(|(_, count)| **count > 0);
        Vec::from_iter(counted.map(|(outcome, count)| format!("{count} {outcome}")))
    };
    assert_eq!(outcomes("mail"), ["1 succeeded"]);
    assert_eq!(outcomes("b\"ill"), ["1 dead", "1 failed"]);
    assert_eq!(stats["mail"].waits.sum_ms, 16_000);
    assert_eq!(stats["b\"ill"].runs.count(), 1);
    let failed = r#"function="b\"ill",outcome="failed""#;
    assert_eq!(values(&rig, "waybill_function_outcomes_total", failed), [1.0]);
}

#[tokio::test]
async fn a_job_that_has_run_through_a_restart_counts_for_its_function() {
    let rig = job_queue(json!({})).await;
    send(&rig, "a", &[("TAGS", "mail")]).await;
    let got = next(&rig).await.unwrap();
    let rig = rig.reopen();
    rig.ack("t", "t", &got.handle).await;
    assert_eq!(stats(&rig).await["mail"].outcomes["succeeded"], 1);
}

#[tokio::test]
async fn functions_beyond_the_bound_are_counted_together() {
    let rig = job_queue(json!({})).await;
    for number in 0..53 {
        send(&rig, &number.to_string(), &[("TAGS", &format!("order-{number}"))]).await;
        end_next(&rig, JobOutcome::Succeed).await;
    }
    let stats = stats(&rig).await;
    assert_eq!(stats.len(), 51);
    assert_eq!(stats[OTHER_FUNCTIONS].outcomes["succeeded"], 3);
}

#[tokio::test]
async fn a_running_job_is_silent_until_it_reports_and_never_counts_as_waiting() {
    let rig = job_queue(json!({"lateAfterMs": 5 * MINUTE})).await;
    let waiting = || values(&rig, "waybill_job_oldest_waiting_seconds", "topic=\"t\"");
    let silence = || values(&rig, "waybill_function_silence_seconds", "function=\"mail\"");
    send(&rig, "first", &[("TAGS", "mail")]).await;
    rig.clock.advance(MINUTE);
    assert_eq!(waiting(), [60.0], "before any worker has come");
    assert_eq!(values(&rig, "waybill_job_late_after_seconds", "topic=\"t\""), [300.0]);
    let got = next(&rig).await.unwrap();
    send(&rig, "second", &[("TAGS", "mail")]).await;
    rig.clock.advance(2 * MINUTE);
    assert_eq!(waiting(), [120.0]);
    assert_eq!(silence(), [120.0]);
    let mut report = reports([(&got, checkpoint("half"))]);
    report.ext.set("consumerGroup", "t");
    rig.ok(report).await;
    assert_eq!(silence(), [0.0]);
}
