//! Neither the broker's absence nor a consumer's clean stop costs a job.

use std::sync::Arc;
use std::time::Duration;

use waybill_broker::Broker;
use waybill_ops::clock::{Clock, ManualClock};
use waybill_protocol::remoting::codes::{own, request, response};
use waybill_protocol::remoting::{
    CHANGED_BY, ChangeInvisibleTimeRequestHeader, Command, ConfirmedDeliveries, HOLDER_WORKS_ON,
    NAMED_BY_CLIENT, SubscriptionGroupConfig, VouchBody,
};

use crate::support::{Got, Rig, objects};

const MINUTE: i64 = 60_000;
const HOUR: i64 = 60 * MINUTE;

/// Creates jobs for a group that never retries, so that a counted attempt is a dead letter.
async fn with_jobs(rig: Rig, jobs: &[&str]) -> Rig {
    rig.topic("t", 1).await;
    let group = SubscriptionGroupConfig {
        group_name: "g".into(),
        retry_max_times: 0,
        ..Default::default()
    };
    rig.group_with(group).await;
    for job in jobs {
        rig.send("t", job).await;
    }
    rig
}

/// Leases a job as a sidecar does for a push consumer.
async fn begin(rig: &Rig, ms: i64) -> Got {
    let got = rig.pop("g", "t", 1, ms).await.remove(0);
    let delivery = (0, got.handle.offset.cast_unsigned(), got.handle.pop_time);
    let body =
        ConfirmedDeliveries { group: "g".into(), topic: "t".into(), deliveries: vec![delivery] };
    rig.ok(Command::request(own::CONFIRM_DELIVERIES).with_json(&body)).await;
    got
}

/// Stops the broker, cleanly or not, and starts it again `ms` later.
pub(crate) fn restart(rig: Rig, is_clean: bool, ms: i64) -> Rig {
    if is_clean {
        rig.broker.close();
    }
    let config = rig.broker.config().clone();
    drop(rig.broker);
    rig.clock.advance(ms);
    Rig { broker: objects::open(config, &rig.clock, |_| {}), ..rig }
}

async fn can_renew(rig: &Rig, got: &Got) -> bool {
    rig.change("g", "t", &got.handle, MINUTE).await.is_ok()
}

#[tokio::test]
async fn leases_that_were_live_get_a_grace_period_after_a_stop_or_a_crash() {
    for is_clean in [true, false] {
        let rig = with_jobs(Rig::new(), &["expired", "renewed", "finished", "idle"]).await;
        let expired = begin(&rig, 10_000).await;
        rig.clock.advance(20_000);
        let mut running = Vec::new();
        for _ in 0..3 {
            running.push(begin(&rig, 10_000).await);
        }
        // A broker that starts and dies at once takes nothing away.
        let rig = restart(restart(rig, is_clean, HOUR), is_clean, HOUR);
        rig.reconnect().await;
        rig.clock.advance(29_000);
        assert!(!can_renew(&rig, &expired).await, "it had expired before the outage");
        assert!(rig.pop("g", "t", 32, MINUTE).await.is_empty());
        assert!(can_renew(&rig, &running[0]).await, "clean: {is_clean}");
        assert_eq!(rig.ack("g", "t", &running[1].handle).await, response::SUCCESS);
        // A start saves the millisecond before it, so the second outage counts one more.
        rig.clock.advance(2_001);
        assert!(!can_renew(&rig, &running[2]).await, "the grace period ends");
    }
}

#[tokio::test]
async fn a_duration_that_the_client_chose_keeps_the_time_that_it_had_left() {
    let rig = with_jobs(Rig::new(), &["extended", "idle"]).await;
    let header = rig.pop_command("g", "t", 2, MINUTE);
    let mut pop = Command::request(request::POP_MESSAGE).with_header(&header);
    pop.ext.set(NAMED_BY_CLIENT, "true");
    let got = rig.got(&rig.call(pop).await);
    rig.clock.advance(20_000);
    let rig = restart(restart(rig, true, HOUR), false, HOUR);
    rig.clock.advance(39_000);
    assert!(can_renew(&rig, &got[0]).await);
    rig.clock.advance(2_000);
    assert!(!can_renew(&rig, &got[1]).await);
}

#[tokio::test]
async fn a_crash_loop_gives_a_lease_no_more_time_than_it_had_left() {
    let mut rig = with_jobs(Rig::new(), &["renewed", "idle"]).await;
    let running = [begin(&rig, MINUTE).await, begin(&rig, MINUTE).await];
    for _ in 0..5 {
        rig = restart(rig, false, MINUTE);
        assert!(futures::poll!(Arc::clone(&rig.broker).run_housekeeping()).is_pending());
    }
    rig.reconnect().await;
    rig.clock.advance(MINUTE - 1_000);
    assert!(can_renew(&rig, &running[0]).await);
    rig.clock.advance(2_000);
    assert!(!can_renew(&rig, &running[1]).await, "the lease has grown");
}

#[tokio::test]
async fn a_delivery_that_a_crash_may_have_swallowed_costs_no_attempt() {
    let rig = with_jobs(Rig::new(), &["received", "swallowed"]).await;
    rig.clock.advance(1_000);
    begin(&rig, MINUTE).await;
    assert_eq!(rig.pop("g", "t", 1, MINUTE).await.len(), 1);
    let rig = restart(rig, false, 1_000);
    rig.clock.advance(MINUTE);
    let again = rig.pop("g", "t", 32, MINUTE).await;
    let again: Vec<_> = again.iter().map(|got| (got.id(), got.attempt())).collect();
    assert_eq!(again, [("swallowed".to_owned(), 1)]);
}

#[tokio::test]
async fn a_swallowed_delivery_is_not_blamed_for_the_loss_of_its_client() {
    let rig = with_jobs(Rig::new(), &["swallowed"]).await;
    rig.clock.advance(1_000);
    assert_eq!(rig.pop("g", "t", 1, MINUTE).await.len(), 1);
    let rig = restart(rig, false, 1_000);
    for _ in 0..31 {
        rig.clock.advance(1_000);
        rig.broker.release_lost_clients().await.unwrap();
    }
    let again = rig.pop("g", "t", 32, MINUTE).await;
    assert_eq!(again.iter().map(Got::attempt).collect::<Vec<_>>(), [1]);
}

#[tokio::test]
async fn a_reboot_that_sets_the_date_back_leaves_the_grace_period() {
    let rig = with_jobs(Rig::new(), &["job"]).await;
    let running = begin(&rig, 10_000).await;
    rig.broker.close();
    rig.clock.step(-HOUR);
    let clock = Arc::new(MachineClock(Arc::clone(&rig.clock)));
    let broker = Broker::open_with_clock(rig.broker.config().clone(), clock).unwrap();
    let rig = Rig { broker, ..rig };
    rig.clock.advance(29_000);
    assert!(can_renew(&rig, &running).await);
}

#[tokio::test]
async fn clients_whose_sidecar_was_away_too_get_the_time_to_reconnect() {
    let kinds = [("pod@1@0", 85), ("pod@waybill-work@1", 30), ("pod@1@session", 30)];
    for (client, expected_s) in kinds {
        let rig = with_jobs(Rig::new(), &["job"]).await;
        super::sidecar_outages::pop(&rig, client, true).await.unwrap();
        let rig = restart(rig, true, 100_000);
        rig.broker.wait_for_reconnects();
        let mut waited_s = 0;
        while waited_s < 200 && rig.broker.release_lost_clients().await.unwrap() == 0 {
            rig.clock.advance(1_000);
            waited_s += 1;
        }
        assert_eq!(waited_s, expected_s, "the lease is live until its holder counts as lost");
    }
}

/// A clock whose jumps look like those after a frozen process.
struct MachineClock(Arc<ManualClock>);

impl Clock for MachineClock {
    fn now_ms(&self) -> i64 {
        self.0.now_ms()
    }
}

#[tokio::test]
async fn a_frozen_broker_lets_no_lease_expire_before_it_has_noticed() {
    let rig = Rig::new();
    rig.broker.close();
    let clock = Arc::new(MachineClock(Arc::clone(&rig.clock)));
    let broker = Broker::open_with_clock(rig.broker.config().clone(), clock).unwrap();
    let rig = with_jobs(Rig { broker, ..rig }, &["job"]).await;
    let running = begin(&rig, MINUTE).await;
    let mut housekeeping = Arc::clone(&rig.broker).run_housekeeping();
    assert!(futures::poll!(&mut housekeeping).is_pending());
    let woke_ms = rig.clock.advance(HOUR);
    // This request overtakes the housekeeping, and would dead-letter an expired job.
    assert!(rig.pop("g", "t", 1, MINUTE).await.is_empty());
    let caught_up = async {
        while rig.broker.core().state.now() < woke_ms {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::select! {
        () = housekeeping => panic!("the housekeeping has ended"),
        ended = tokio::time::timeout(crate::support::LIMIT, caught_up) => ended.unwrap(),
    }
    assert!(can_renew(&rig, &running).await);
}

#[tokio::test]
async fn a_clean_stop_that_the_broker_hears_of_after_a_restart_is_no_death() {
    let rig = with_jobs(Rig::new(), &["job"]).await;
    begin(&rig, MINUTE).await;
    let rig = restart(rig, true, HOUR);
    let left = vec!["client-1".to_owned()];
    let body = VouchBody { sidecar_id: "s".into(), left, ..Default::default() };
    rig.ok(Command::request(own::VOUCH_FOR_CLIENTS).with_json(&body)).await;
    rig.clock.advance(1_000);
    assert_eq!(rig.broker.release_lost_clients().await.unwrap(), 1);
    assert_eq!(rig.pop("g", "t", 1, MINUTE).await.pop().map(|got| got.attempt()), Some(1));
}

#[tokio::test]
async fn clean_stops_cost_no_attempt_until_the_job_seems_to_cause_them() {
    let rig = with_jobs(Rig::new(), &["job"]).await;
    let mut attempts = Vec::new();
    while let Some(got) = rig.pop("g", "t", 1, MINUTE).await.pop() {
        attempts.push(got.attempt());
        assert!(attempts.len() < 20, "the job stops its workers for good");
        let header = ChangeInvisibleTimeRequestHeader {
            consumer_group: "g".into(),
            topic: "t".into(),
            extra_info: got.handle.to_string(),
            invisible_time: 1_000,
            suspend: Some(true),
            ..Default::default()
        };
        let mut stop = Command::request(request::CHANGE_MESSAGE_INVISIBLETIME).with_header(&header);
        stop.ext.set(CHANGED_BY, waybill_protocol::remoting::ChangedBy::Return.word().unwrap());
        stop.ext.set(HOLDER_WORKS_ON, "false");
        // A sidecar repeats a release whose response was lost.
        rig.ok(stop.clone()).await;
        rig.ok(stop).await;
        rig.clock.advance(1_000);
    }
    assert_eq!(attempts, [1; 9]);
    rig.group("readers").await;
    assert_eq!(rig.drain_ids("readers", "%DLQ%g").await, ["job"]);
}
