//! Only what a job queue must keep takes room: unfinished jobs, and results with a stated time.

use serde_json::{Value, json};
use waybill_protocol::internal::job_queue::{FIELDS, Settings};
use waybill_protocol::job::{JobOutcome, JobState};

use super::job_queue::{create, displace, end, rig_of, status, succeed_with};
use super::pins::{next_round, rebuilt};
use super::*;
use crate::jobs::send;

const DAY: i64 = 24 * HOUR;

fn settings(stated: &Value) -> Settings {
    let mut settings = Settings::default();
    for field in FIELDS {
        if let Some(value) = stated.get(field.name) {
            settings.set(field, value).unwrap();
        }
    }
    settings
}

/// A reason for which single jobs wait while the rest of their queue flows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Wait {
    Running,
    Delay,
    Retry,
    Snooze,
    /// Behind a running job of their tenant, or with their order key.
    BusyKey,
    TenantRate,
}

impl Wait {
    /// Leaves jobs waiting, and returns their ids.
    async fn begin(self, rig: &Rig, key: &str) -> Vec<String> {
        let first = format!("{self:?}-0");
        let mut own = vec![(key, first.as_str())];
        if self == Self::Delay {
            own = LATER.to_vec();
        }
        let count = if matches!(self, Self::BusyKey | Self::TenantRate) { 3 } else { 1 };
        let mut ids = Vec::from_iter((0..count).map(|number| format!("{self:?}-{number}")));
        for id in &ids {
            // As a sidecar does, this puts the jobs of a key into one message queue.
            let mut request = send(id, &own);
            request.ext.set("e", "0");
            rig.ok(request).await;
        }
        let delay_ms = Some(DAY);
        match self {
            Self::Delay => {}
            Self::Running | Self::BusyKey => assert_eq!(rig.pop("t", "t", 1, HOUR).await.len(), 1),
            Self::Retry => end(rig, JobOutcome::Retry { delay_ms }).await,
            Self::Snooze => end(rig, JobOutcome::Snooze { delay_ms }).await,
            Self::TenantRate => {
                end(rig, JobOutcome::Succeed).await;
                ids.remove(0);
            }
        }
        ids
    }
}

#[tokio::test]
async fn for_whatever_reason_jobs_wait_they_pin_only_themselves() {
    for (stated, key, own_wait) in [
        (json!({"tenantRateLimit": "1/h"}), "tenant", Wait::TenantRate),
        (json!({"tenantConcurrencyLimit": 1}), "tenant", Wait::BusyKey),
        (json!({"ordered": true}), properties::SHARDING_KEY, Wait::BusyKey),
    ] {
        let rig = rig_of(4);
        create(&rig, &settings(&stated)).await;
        let mut waiting = Vec::new();
        // Twice the log passes, and no send is refused.
        for wait in [own_wait, Wait::Running, Wait::Delay, Wait::Retry, Wait::Snooze] {
            waiting.extend(wait.begin(&rig, key).await);
            for number in 0..18 {
                rig.ok(message("t", BODY, &[(key, &format!("{wait:?}-other-{number}"))])).await;
                end(&rig, JobOutcome::Succeed).await;
                rig.broker.truncate_log().await.unwrap();
            }
        }
        assert!(rig.broker.core().state.store().segments().len() <= 5, "{stated}");
        let rig = rebuilt(rig).await;
        for id in waiting {
            let job = status(&rig, &id).await;
            assert!(job.is_some_and(|job| job.ended_at.is_none()), "{id} with {stated}");
        }
    }
}

#[tokio::test]
async fn results_stay_for_the_stated_time_through_floods_and_beyond_the_retention_time() {
    let mut rig = rig_of(4);
    create(&rig, &settings(&json!({"keepResultsMs": 5 * DAY}))).await;
    rig.dropping_topic("noisy").await;
    // A quarter of the log, which is more than a queue keeps otherwise.
    for number in 0..50 {
        rig.send("t", &format!("job-{number}")).await;
        succeed_with(&rig, 20_000).await;
    }
    for _ in 0..2 {
        displace(&rig).await;
        rig = rebuilt(rig).await;
        assert_eq!(status(&rig, "job-0").await.expect("its result").state, JobState::Succeeded);
    }
    next_round(&rig).await;
    rig.broker.apply_topic_retention().await.unwrap();
    assert_eq!(status(&rig, "job-0").await.expect("its result").state, JobState::Succeeded);
    next_round(&rig).await;
    assert!(status(&rig, "job-0").await.is_none());
}

#[tokio::test]
async fn kept_results_stop_the_sends_of_their_own_queue_until_their_time_ends() {
    let rig = rig_of(4);
    create(&rig, &settings(&json!({"keepResultsMs": HOUR}))).await;
    rig.topic("other", 1).await;
    super::pins::set_attributes(&rig, "other", KEEP).await;
    let mut sent = 0;
    while rig.call(send(&format!("job-{sent}"), &[])).await.code == response::SUCCESS {
        succeed_with(&rig, 50_000).await;
        rig.broker.truncate_log().await.unwrap();
        sent += 1;
        assert!(sent < 200, "the results have twice the log");
    }
    assert!(status(&rig, "job-0").await.is_some());
    rig.send("other", "accepted").await;
    rig.clock.advance(2 * HOUR);
    while dropped(&rig).await > 0 {}
    rig.send("t", "later").await;
}
