//! When a client dies with its sidecar, its leases are released early, after `clientGoneAfter`.

use crate::support::{Got, Rig, got};
use waybill_protocol::blocked::Explanation;
use waybill_protocol::remoting::admin::CountAnswer;
use waybill_protocol::remoting::codes::{own, request, response};
use waybill_protocol::remoting::{
    CHANGED_BY, ChangeInvisibleTimeRequestHeader, Command, ConfirmedDeliveries, Handover,
    PopMessageRequestHeader, SubscriptionGroupConfig, VouchAnswer, VouchBody,
};

const LEASE_MS: i64 = 900_000;

async fn held_by(rig: &Rig, client: Option<&str>, count: i32) -> Vec<Got> {
    let header = PopMessageRequestHeader {
        client_id: client.map(str::to_owned),
        ..rig.pop_command("g", "t", count, LEASE_MS)
    };
    got(&rig.pop_raw(header).await)
}

async fn rig_with(count: usize) -> Rig {
    let rig = Rig::with(|config| config.client_gone_after = 30_000);
    rig.topic("t", 1).await;
    rig.group("g").await;
    for n in 0..count {
        rig.send("t", &format!("m{n}")).await;
    }
    rig
}

async fn vouch(rig: &Rig, sidecar: &str, alive: &[&str], gone: &[&str]) -> VouchAnswer {
    let owned = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect();
    let body = VouchBody {
        sidecar_id: sidecar.into(),
        alive: owned(alive),
        gone: owned(gone),
        left: Vec::new(),
    };
    rig.ok(Command::request(own::VOUCH_FOR_CLIENTS).with_json(&body)).await.json().unwrap()
}

/// Advances time as a running broker would see it. Returns the number of leases released.
async fn pass(rig: &Rig, seconds: i64) -> u64 {
    let mut released = 0;
    for _ in 0..seconds {
        rig.clock.advance(1_000);
        released += rig.broker.release_lost_clients().await.unwrap();
    }
    released
}

#[tokio::test]
async fn a_member_that_hangs_does_not_hide_why_a_suspect_waits() {
    let rig = rig_with(2).await;
    rig.group_with(SubscriptionGroupConfig {
        group_name: "g".into(),
        retry_max_times: 1,
        ..Default::default()
    })
    .await;
    assert_eq!(held_by(&rig, Some("dead"), 2).await.len(), 2);
    assert_eq!(pass(&rig, 25).await, 0);
    assert!(rig.pop("g", "t", 2, LEASE_MS).await.is_empty(), "this member never asks again");
    assert_eq!(pass(&rig, 10).await, 2);
    assert_eq!(held_by(&rig, Some("works"), 2).await.len(), 1, "each must run alone");
    let answer = rig.ok(Explanation::request(Command::request(own::COUNT_MESSAGES))).await;
    let waiting = Explanation::of(&answer).unwrap().groups["g"].waiting();
    assert_eq!((waiting.deliverable, waiting.count("suspect")), (0, 1));
}

#[tokio::test]
async fn leases_of_a_lost_client_are_released_in_one_record() {
    let rig = rig_with(6).await;
    let dead = held_by(&rig, Some("dead"), 3).await;
    let alive = held_by(&rig, Some("alive"), 2).await;
    let stranger = held_by(&rig, None, 1).await;
    assert_eq!((dead.len(), alive.len(), stranger.len()), (3, 2, 1));
    vouch(&rig, "sidecar-1", &["dead", "alive"], &[]).await;
    assert_eq!(pass(&rig, 15).await, 0);
    assert_eq!(vouch(&rig, "sidecar-2", &["alive"], &[]).await.client_gone_after, 30_000);
    assert_eq!(pass(&rig, 14).await, 0, "not before the timeout");
    let before = rig.broker.core().state.store().stats();
    assert_eq!(pass(&rig, 1).await, 3);
    let after = rig.broker.core().state.store().stats();
    assert_eq!(after.records - before.records, 2, "one has the copies for the client's return");
    assert!((1..=2).contains(&(after.syncs - before.syncs)));
    let again = rig.pop("g", "t", 32, LEASE_MS).await;
    assert_eq!(
        again.iter().map(|got| (got.id(), got.attempt())).collect::<Vec<_>>(),
        [("m0".to_owned(), 1), ("m1".to_owned(), 1), ("m2".to_owned(), 1)],
        "the death counts as no attempt for several messages"
    );
    assert_eq!(rig.ack("g", "t", &alive[0].handle).await, response::SUCCESS);
    assert_eq!(rig.ack("g", "t", &stranger[0].handle).await, response::SUCCESS);
    assert_eq!(
        rig.ack("g", "t", &dead[0].handle).await,
        response::NO_MESSAGE,
        "the handle names an earlier delivery"
    );
    assert_eq!(pass(&rig, 16).await, 1, "then the leases of `alive` are released");
    assert_eq!(pass(&rig, 14).await, 3, "then the new holder's leases are released");
}

#[tokio::test]
async fn a_lost_client_can_still_acknowledge_until_the_next_delivery() {
    let rig = rig_with(1).await;
    let got = held_by(&rig, Some("slow"), 1).await;
    assert_eq!(pass(&rig, 30).await, 1);
    assert_eq!(rig.ack("g", "t", &got[0].handle).await, response::SUCCESS);
    assert!(rig.pop("g", "t", 1, LEASE_MS).await.is_empty());
}

#[tokio::test]
async fn a_client_that_polls_between_verdict_and_release_keeps_its_leases() {
    let rig = rig_with(3).await;
    held_by(&rig, Some("dead"), 1).await;
    held_by(&rig, Some("returns"), 1).await;
    assert_eq!(pass(&rig, 29).await, 0);
    rig.clock.advance(1_000);
    let gone = rig.broker.expired_clients();
    assert_eq!(held_by(&rig, Some("returns"), 1).await[0].id(), "m2");
    assert_eq!(rig.broker.release_expired(gone).await.unwrap(), 1);
    let again = held_by(&rig, None, 32).await;
    assert_eq!(again.iter().map(Got::id).collect::<Vec<_>>(), ["m0"]);
    assert_eq!(pass(&rig, 29).await, 0);
    assert_eq!(pass(&rig, 1).await, 2, "the client is still watched");
}

#[tokio::test]
async fn a_client_that_moves_between_verdict_and_release_keeps_its_renewed_lease() {
    let rig = rig_with(1).await;
    let got = held_by(&rig, Some("c"), 1).await;
    confirm(&rig, &got).await;
    vouch(&rig, "old", &["c"], &[]).await;
    assert_eq!(pass(&rig, 29).await, 0);
    rig.clock.advance(1_000);
    let gone = rig.broker.expired_clients();
    assert_eq!(gone.len(), 1);
    assert_eq!(offer(&rig, "new", "c").await.leases.len(), 1);
    assert_eq!(change_by(&rig, &got[0], "renewal").await, response::SUCCESS);
    assert_eq!(rig.broker.release_expired(gone).await.unwrap(), 0);
    assert!(rig.pop("g", "t", 1, LEASE_MS).await.is_empty());
}

#[tokio::test]
async fn a_client_that_moves_to_another_sidecar_is_not_lost() {
    let rig = rig_with(1).await;
    held_by(&rig, Some("c"), 1).await;
    vouch(&rig, "old", &["c", "other"], &[]).await;
    assert!(vouch(&rig, "old", &[], &["other", "unheard-of"]).await.elsewhere.is_empty());
    vouch(&rig, "new", &["c"], &[]).await;
    assert_eq!(vouch(&rig, "old", &[], &["c"]).await.elsewhere, ["c"]);
    for _ in 0..6 {
        assert_eq!(pass(&rig, 20).await, 0);
        vouch(&rig, "new", &["c"], &[]).await;
    }
    assert!(vouch(&rig, "new", &[], &["c"]).await.elsewhere.is_empty());
    assert_eq!(pass(&rig, 30).await, 1);
}

#[tokio::test]
async fn a_client_that_terminates_keeps_its_leases() {
    let rig = rig_with(1).await;
    let got = held_by(&rig, Some("c"), 1).await;
    vouch(&rig, "s", &["c"], &[]).await;
    let body = VouchBody { sidecar_id: "s".into(), left: vec!["c".into()], ..VouchBody::default() };
    rig.ok(Command::request(own::VOUCH_FOR_CLIENTS).with_json(&body)).await;
    assert_eq!(pass(&rig, 600).await, 0);
    assert_eq!(
        rig.ack("g", "t", &got[0].handle).await,
        response::SUCCESS,
        "any client with the handle can use it"
    );
}

async fn says_goodbye(rig: &Rig, sidecar: &str, client: &str) {
    let body =
        VouchBody { sidecar_id: sidecar.into(), left: vec![client.into()], ..VouchBody::default() };
    rig.ok(Command::request(own::VOUCH_FOR_CLIENTS).with_json(&body)).await;
}

#[tokio::test]
async fn a_client_that_terminates_after_moving_keeps_no_leases() {
    let rig = rig_with(2).await;
    held_by(&rig, Some("c"), 1).await;
    vouch(&rig, "old", &["c"], &[]).await;
    vouch(&rig, "new", &["c"], &[]).await;
    held_by(&rig, Some("c"), 1).await;
    assert_eq!(vouch(&rig, "old", &[], &["c"]).await.elsewhere, ["c"]);
    says_goodbye(&rig, "new", "c").await;
    assert_eq!(pass(&rig, 1).await, 2, "the old sidecar would renew its leases for hours");
}

#[tokio::test]
async fn a_client_lost_after_moving_keeps_no_leases() {
    let rig = rig_with(1).await;
    held_by(&rig, Some("c"), 1).await;
    vouch(&rig, "old", &["c"], &[]).await;
    vouch(&rig, "new", &["c"], &[]).await;
    assert_eq!(vouch(&rig, "old", &[], &["c"]).await.elsewhere, ["c"]);
    assert!(vouch(&rig, "new", &[], &["c"]).await.elsewhere.is_empty());
    assert_eq!(pass(&rig, 1).await, 1);
}

#[tokio::test]
async fn termination_after_a_sidecar_crash_or_broker_restart_releases_all_leases() {
    let rig = rig_with(2).await;
    held_by(&rig, Some("c"), 1).await;
    vouch(&rig, "dies", &["c"], &[]).await;
    vouch(&rig, "lives", &["c"], &[]).await;
    for _ in 0..4 {
        assert_eq!(pass(&rig, 10).await, 0);
        vouch(&rig, "lives", &["c"], &[]).await;
    }
    says_goodbye(&rig, "lives", "c").await;
    assert_eq!(pass(&rig, 1).await, 1);
    held_by(&rig, Some("d"), 1).await;
    vouch(&rig, "dies", &["d"], &[]).await;
    let rig = rig.reopen();
    vouch(&rig, "lives", &["d"], &[]).await;
    says_goodbye(&rig, "lives", "d").await;
    assert_eq!(pass(&rig, 1).await, 1);
}

#[tokio::test]
async fn a_restart_grants_everyone_the_full_time() {
    let rig = rig_with(2).await;
    held_by(&rig, Some("c"), 1).await;
    assert_eq!(pass(&rig, 29).await, 0);
    let rig = rig.reopen();
    assert_eq!(pass(&rig, 29).await, 0);
    assert_eq!(pass(&rig, 1).await, 1);
}

#[tokio::test]
async fn disabled_vouching_releases_nothing_and_is_reported() {
    let rig = Rig::with(|config| config.client_gone_after = 0);
    rig.topic("t", 1).await;
    rig.group("g").await;
    rig.send("t", "m").await;
    held_by(&rig, Some("c"), 1).await;
    let body =
        VouchBody { sidecar_id: "s".into(), alive: vec!["c".into()], ..VouchBody::default() };
    let answer = rig.call(Command::request(own::VOUCH_FOR_CLIENTS).with_json(&body)).await;
    assert_eq!(answer.code, response::REQUEST_CODE_NOT_SUPPORTED);
    assert_eq!(pass(&rig, 120).await, 0);
}

#[tokio::test]
async fn a_request_out_of_bounds_is_refused() {
    let rig = rig_with(0).await;
    let many = VouchBody {
        sidecar_id: "s".into(),
        alive: vec!["c".into(); 10_001],
        ..VouchBody::default()
    };
    for body in [VouchBody::default(), many] {
        let answer = rig.call(Command::request(own::VOUCH_FOR_CLIENTS).with_json(&body)).await;
        assert_eq!(answer.code, response::INVALID_PARAMETER);
    }
}

pub(crate) async fn confirm(rig: &Rig, got: &[Got]) {
    let deliveries =
        got.iter().map(|it| (0, it.handle.offset.cast_unsigned(), it.handle.pop_time)).collect();
    let body = ConfirmedDeliveries { group: "g".into(), topic: "t".into(), deliveries };
    rig.ok(Command::request(own::CONFIRM_DELIVERIES).with_json(&body)).await;
}

/// Vouches for a client and returns the leases to adopt.
pub(crate) async fn offer(rig: &Rig, sidecar: &str, client: &str) -> Handover {
    let body = VouchBody {
        sidecar_id: sidecar.into(),
        alive: vec![client.into()],
        ..VouchBody::default()
    };
    rig.ok(Command::request(own::VOUCH_FOR_CLIENTS).with_json(&body)).await.json().unwrap()
}

async fn change_by(rig: &Rig, got: &Got, by: &str) -> i32 {
    let header = ChangeInvisibleTimeRequestHeader {
        consumer_group: "g".into(),
        topic: "t".into(),
        extra_info: got.handle.to_string(),
        offset: got.handle.offset,
        invisible_time: LEASE_MS,
        ..Default::default()
    };
    let mut command = Command::request(request::CHANGE_MESSAGE_INVISIBLETIME).with_header(&header);
    command.ext.set(CHANGED_BY, by);
    rig.call(command).await.code
}

#[tokio::test]
async fn the_next_sidecar_is_offered_the_leases_that_the_client_received_and_kept() {
    let rig = rig_with(5).await;
    let got = held_by(&rig, Some("c"), 4).await;
    confirm(&rig, &got[..3]).await;
    confirm(&rig, &held_by(&rig, Some("other"), 1).await).await;
    assert_eq!(offer(&rig, "old", "c").await.leases, [], "the client has not moved");
    rig.clock.advance(3_000);
    assert_eq!(change_by(&rig, &got[1], "client").await, response::SUCCESS);
    rig.clock.advance(2_000);
    assert_eq!(rig.ack("g", "t", &got[2].handle).await, response::SUCCESS);
    rig.clock.advance(1_000);
    let Handover { leases, busy_ms, .. } = offer(&rig, "new", "c").await;
    let times: Vec<_> = leases.iter().map(|it| (it.age_ms, it.left_ms)).collect();
    assert_eq!((times, busy_ms["c"]), (vec![(6_000, LEASE_MS - 6_000)], 1_000));
    assert!(leases[0].handle.starts_with(&got[0].handle.to_string()), "{leases:?}");
    assert_eq!(offer(&rig, "new", "c").await.leases, []);
    rig.clock.advance(LEASE_MS - 30_000);
    assert_eq!(offer(&rig, "new", "c").await.leases.len(), 1, "again before the deadline");
    let rig = rig.reopen();
    assert_eq!(offer(&rig, "third", "c").await.leases.len(), 1, "the confirmation is durable");
}

#[tokio::test]
async fn a_nacked_lease_cannot_be_renewed_even_after_a_late_confirmation() {
    let rig = rig_with(1).await;
    let got = held_by(&rig, Some("c"), 1).await;
    for by in ["renewal", "client"] {
        assert_eq!(change_by(&rig, &got[0], by).await, response::SUCCESS);
    }
    confirm(&rig, &got).await;
    assert_eq!(change_by(&rig, &got[0], "renewal").await, response::NO_MESSAGE);
}

#[tokio::test]
async fn a_killed_client_is_no_member_although_its_leases_last() {
    let rig = rig_with(2).await;
    let members = async || {
        let answer = rig.ok(Command::request(own::COUNT_MESSAGES)).await;
        answer.json::<CountAnswer>().unwrap().groups[0].members
    };
    held_by(&rig, Some("killed"), 1).await;
    vouch(&rig, "sidecar", &["killed"], &[]).await;
    assert_eq!((pass(&rig, 1).await, members().await), (0, 1));
    vouch(&rig, "sidecar", &[], &["killed"]).await;
    assert_eq!((pass(&rig, 1).await, members().await), (0, 0));
}
