//! A worker that outlives its sidecar gets back the jobs that nobody else has begun.

use waybill_protocol::internal::members::{LONG_OUTAGE_END, UPTIME_MS};
use waybill_protocol::remoting::codes::{own, request, response};
use waybill_protocol::remoting::{
    Command, ConfirmedDeliveries, Handover, NAMED_BY_CLIENT, PopMessageRequestHeader, VouchBody,
};

use crate::support::{Got, Rig};

const LEASE_MS: i64 = 12_000;

/// Pops as a sidecar that has just started.
async fn pop(rig: &Rig, client: &str, is_managed: bool) -> Option<Got> {
    let client_id = Some(client.to_owned());
    let header = PopMessageRequestHeader { client_id, ..rig.pop_command("g", "t", 1, LEASE_MS) };
    let mut pop = Command::request(request::POP_MESSAGE).with_header(&header);
    pop.ext.set(UPTIME_MS, "0");
    pop.ext.set(NAMED_BY_CLIENT, (!is_managed).to_string());
    let answer = Some(rig.call(pop).await).filter(|it| it.code != response::POLLING_TIMEOUT)?;
    let got = rig.got(&answer).pop()?;
    let deliveries = vec![(0, got.handle.offset.cast_unsigned(), got.handle.pop_time)];
    let body = ConfirmedDeliveries { group: "g".into(), topic: "t".into(), deliveries };
    rig.ok(Command::request(own::CONFIRM_DELIVERIES).with_json(&body)).await;
    Some(got)
}

async fn vouch(rig: &Rig, sidecar: &str, client: &str) -> Handover {
    let alive = vec![client.to_owned()];
    let body = VouchBody { sidecar_id: sidecar.into(), alive, ..Default::default() };
    rig.ok(Command::request(own::VOUCH_FOR_CLIENTS).with_json(&body)).await.json().unwrap()
}

async fn pass(rig: &Rig, seconds: i64) {
    for _ in 0..seconds {
        rig.clock.advance(1_000);
        rig.broker.release_lost_clients().await.unwrap();
    }
}

/// Gives the workers `a` and `b` a job each, and lets their sidecar be silent for some seconds.
async fn outage(is_managed: bool, seconds: i64) -> Rig {
    let rig = Rig::with(|config| config.client_gone_after = 30_000);
    rig.topic("t", 1).await;
    rig.group("g").await;
    for client in ["a", "b"] {
        rig.send("t", client).await;
        pop(&rig, client, is_managed).await.unwrap();
        vouch(&rig, "old", client).await;
    }
    pass(&rig, seconds).await;
    rig
}

#[tokio::test]
async fn a_new_worker_gets_a_job_exactly_when_its_holder_is_lost() {
    let rig = outage(true, 29).await;
    assert!(pop(&rig, "new", true).await.is_none());
    pass(&rig, 1).await;
    assert_eq!(pop(&rig, "new", true).await.unwrap().id(), "a");
    assert!(vouch(&rig, "next", "a").await.leases.is_empty(), "another worker has begun its job");
}

#[tokio::test]
async fn the_first_worker_that_returns_leaves_the_others_time_to_reconnect() {
    let rig = outage(true, 100).await;
    assert!(pop(&rig, "a", true).await.is_none());
    let own = vouch(&rig, "next", "a").await.leases;
    assert_eq!(own.iter().map(|lease| lease.reconsume_times).collect::<Vec<_>>(), [0]);
    rig.change("g", "t", &own[0].handle.parse().unwrap(), 600_000).await.unwrap();
    for _ in 0..84 {
        pass(&rig, 1).await;
        assert!(pop(&rig, "a", true).await.is_none());
    }
    pass(&rig, 1).await;
    assert_eq!(pop(&rig, "a", true).await.unwrap().id(), "b", "its holder has died");
}

#[tokio::test]
async fn a_duration_that_the_client_chose_has_the_time_that_it_had_left() {
    let rig = outage(false, 100).await;
    assert!(pop(&rig, "a", false).await.is_none());
    pass(&rig, 11).await;
    assert!(pop(&rig, "a", false).await.is_none());
    pass(&rig, 1).await;
    assert!(pop(&rig, "a", false).await.is_some());
}

#[tokio::test]
async fn a_count_of_slots_learns_of_a_long_outage() {
    for (seconds, is_long) in [(200, false), (400, true)] {
        let rig = outage(true, seconds).await;
        let mut count = Command::request(own::LIST_LEASES);
        count.ext.set("clientId", "a");
        count.ext.set(UPTIME_MS, "0");
        assert_eq!(rig.ok(count).await.ext.get(LONG_OUTAGE_END).is_some(), is_long);
    }
}
