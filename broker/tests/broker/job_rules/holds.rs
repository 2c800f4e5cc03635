//! The jobs of a held tenant wait, and those of all others run.

use serde_json::json;
use waybill_protocol::blocked::Blocked;
use waybill_protocol::group_settings::changes;
use waybill_protocol::internal::job_queue::set_held;
use waybill_protocol::job::JobOutcome;
use waybill_protocol::remoting::SubscriptionGroupConfig;

use super::job_queue::{end_next, job_queue, next, record};
use super::{HOUR, send};
use crate::support::Rig;

async fn hold(rig: &Rig, tenant: &str, is_held: bool) {
    let before = rig.broker.core().state.catalog().group("t").unwrap().config.clone();
    let mut attributes = before.attributes.clone();
    set_held(&mut attributes, tenant, is_held).unwrap();
    let attributes = changes(&before.attributes, &attributes);
    rig.group_with(SubscriptionGroupConfig { attributes, ..before }).await;
}

#[tokio::test]
async fn a_held_tenant_begins_no_attempt_until_it_is_released() {
    let rig = job_queue(json!({})).await;
    send(&rig, "retried", &[("tenant", "a, b")]).await;
    end_next(&rig, JobOutcome::Retry { delay_ms: Some(0) }).await;
    hold(&rig, "a, b", true).await;
    send(&rig, "urgent", &[("tenant", "a, b"), ("_SYS_MSG_PRIORITY_", "9")]).await;
    send(&rig, "new", &[("tenant", "a, b")]).await;
    send(&rig, "other", &[("tenant", "a")]).await;
    let rig = rig.reopen();
    assert_eq!(end_next(&rig, JobOutcome::Succeed).await.0, "other");
    assert!(next(&rig).await.is_none());
    for id in ["retried", "urgent", "new"] {
        let reason = record(&rig, id).await.status.reason;
        assert_eq!(reason, Some(Blocked::TenantHeld { tenant: "a, b".to_owned() }), "{id}");
    }
    let metrics = crate::requests::metrics(&rig);
    assert!(metrics.contains("reason=\"tenant_held\"} 3"), "{metrics}");
    assert!(
        metrics.contains("waybill_consumer_startable_messages{topic=\"t\",consumer_group=\"t\"} 0")
    );

    hold(&rig, "a, b", false).await;
    assert_eq!(rig.pop("t", "t", 9, HOUR).await.len(), 3);
}

#[tokio::test]
async fn a_waiting_worker_gets_the_jobs_of_others_and_those_of_a_released_tenant() {
    let rig = job_queue(json!({})).await;
    hold(&rig, "ann", true).await;
    send(&rig, "held", &[("tenant", "ann")]).await;
    for expected in ["free", "held"] {
        let (answer, ()) = tokio::join!(rig.poll("t", "t", 9), async {
            rig.until_waiting("t", "t", 1).await;
            if expected == "free" {
                send(&rig, "free", &[("tenant", "bob")]).await;
            } else {
                hold(&rig, "ann", false).await;
            }
        });
        assert_eq!(Vec::from_iter(rig.got(&answer).iter().map(|got| got.id())), [expected]);
    }
}
