//! A duration that the application chose stands: a simple consumer's own, or the consume timeout of
//! a group with renewal off.

use serde_json::json;
use waybill_broker::Peer;
use waybill_net::remoting::server::Handler as _;
use waybill_protocol::remoting::codes::{own, request};
use waybill_protocol::remoting::{
    CHANGED_BY, ChangeInvisibleTimeRequestHeader, ChangedBy, Command, NAMED_BY_CLIENT,
    PopMessageRequestHeader, UNRENEWED,
};

use super::outages::restart;
use crate::support::{Got, Rig};

const LEASE_S: i64 = 200;
const CLIENT: &str = "pod@1";

/// Gives the client so many messages through the first sidecar, whose pop has this `flag`.
async fn working(flag: &str, messages: i32) -> (Rig, Vec<Got>) {
    let rig = Rig::new();
    rig.topic("t", 1).await;
    rig.group("g").await;
    for number in 0..messages {
        rig.send("t", &format!("m{number}")).await;
    }
    let header = PopMessageRequestHeader {
        client_id: Some(CLIENT.into()),
        ..rig.pop_command("g", "t", messages, LEASE_S * 1_000)
    };
    let mut pop = Command::request(request::POP_MESSAGE).with_header(&header);
    pop.ext.set(flag, "true");
    let jobs = rig.got(&rig.ok(pop).await);
    report(&rig, 1, "alive").await;
    (rig, jobs)
}

fn peer(sidecar: u64) -> Peer {
    Peer { connection: sidecar, ..Peer::local() }
}

/// Has a sidecar list the client as `alive`, `gone` or `left`.
async fn report(rig: &Rig, sidecar: u64, list: &str) {
    let body = json!({ "sidecarId": sidecar.to_string(), list: [CLIENT] });
    let command = Command::request(own::VOUCH_FOR_CLIENTS).with_body(body.to_string());
    rig.broker.handle_boxed(&peer(sidecar), command).await.unwrap();
}

/// Lets time pass, and returns the attempts of the messages that another consumer then gets.
async fn attempts_after(rig: &Rig, seconds: i64) -> Vec<i32> {
    for _ in 0..seconds {
        rig.clock.advance(1_000);
        rig.broker.release_lost_clients().await.unwrap();
    }
    rig.pop("g", "t", 32, 1_000).await.iter().map(Got::attempt).collect()
}

#[tokio::test]
async fn a_lease_that_nobody_renews_outlasts_its_sidecar() {
    for flag in [UNRENEWED, NAMED_BY_CLIENT] {
        for is_cut in [true, false] {
            let (rig, _) = working(flag, 1).await;
            rig.broker.on_close(&peer(1), is_cut);
            assert!(attempts_after(&rig, LEASE_S - 1).await.is_empty(), "{flag}, {is_cut}");
            assert_eq!(attempts_after(&rig, 2).await, [2], "{flag}, {is_cut}");
        }
    }
}

#[tokio::test]
async fn a_lease_that_nobody_renews_outlasts_its_sidecar_and_a_restart() {
    for is_clean in [true, false] {
        let (rig, _) = working(UNRENEWED, 1).await;
        let rig = restart(rig, is_clean, 20_000);
        assert!(attempts_after(&rig, LEASE_S - 1).await.is_empty(), "{is_clean}");
        assert_eq!(attempts_after(&rig, 30).await.len(), 1, "{is_clean}");
    }
}

#[tokio::test]
async fn the_next_sidecar_of_a_push_consumer_still_reports_its_end() {
    for end in ["gone", "left"] {
        let (rig, _) = working(UNRENEWED, 1).await;
        rig.broker.on_close(&peer(1), true);
        assert!(attempts_after(&rig, 60).await.is_empty());
        report(&rig, 2, "alive").await;
        report(&rig, 2, end).await;
        assert_eq!(attempts_after(&rig, 1).await.len(), 1, "{end}");
    }
}

#[tokio::test]
async fn a_postponed_message_stays_away_when_its_consumer_ends() {
    for (sidecar, end) in [(1, "gone"), (1, "left"), (2, "gone"), (2, "left")] {
        let (rig, jobs) = working(NAMED_BY_CLIENT, 1).await;
        let header = ChangeInvisibleTimeRequestHeader {
            consumer_group: "g".into(),
            topic: "t".into(),
            extra_info: jobs[0].handle.to_string(),
            invisible_time: 300_000,
            ..Default::default()
        };
        let mut postpone =
            Command::request(request::CHANGE_MESSAGE_INVISIBLETIME).with_header(&header);
        postpone.ext.set(CHANGED_BY, ChangedBy::Extension.word().unwrap());
        rig.ok(postpone).await;
        if sidecar == 2 {
            rig.broker.on_close(&peer(1), true);
            report(&rig, 2, "alive").await;
        }
        report(&rig, sidecar, end).await;
        assert!(attempts_after(&rig, 100).await.is_empty(), "{sidecar}, {end}");
        let rig = restart(rig, true, 0);
        assert!(attempts_after(&rig, 199).await.is_empty(), "{sidecar}, {end}");
        assert_eq!(attempts_after(&rig, 2).await, [2], "{sidecar}, {end}");
    }
}

#[tokio::test]
async fn the_death_of_a_simple_consumer_costs_its_batch_no_attempt() {
    let (rig, _) = working(NAMED_BY_CLIENT, 2).await;
    report(&rig, 1, "gone").await;
    assert!(attempts_after(&rig, LEASE_S - 1).await.is_empty());
    assert_eq!(attempts_after(&rig, 2).await, [1, 1]);
}
