//! Slow rates, the rates of keys, and what limits remember through a restart.

use waybill_protocol::blocked::{Blocked, Explanation};
use waybill_protocol::group_settings::{
    FAIRNESS_KEY, MAX_KEY_LEASES, MAX_KEY_RATE, MAX_LEASES, MAX_RATE,
};
use waybill_protocol::remoting::codes::{own, request, response};
use waybill_protocol::remoting::turns::{BrokerLeases, Elsewhere, GroupLoad, LoadQuery, TurnEnd};
use waybill_protocol::remoting::{Command, TurnClaim};

use super::oldest::{next, send, set, start};
use crate::support::Rig;

const NOTHING: [&str; 0] = [];

#[test]
fn a_rate_is_a_count_with_an_optional_unit() {
    for rate in ["1", "1000000", "5/s", "30/m", "1/h"] {
        assert!(MAX_RATE.accepts(rate), "{rate}");
    }
    for rate in ["", "0", "0/m", "-1/h", "1000001/h", "0.5", "1/", "/m", "1/d", "1/m/h"] {
        assert!(MAX_RATE.check(rate).unwrap_err().to_string().contains("30/m"), "{rate}");
    }
}

#[tokio::test]
async fn a_slow_rate_holds_through_a_restart_and_can_be_raised() {
    let rig = start(&[(MAX_RATE, "2/h")]).await;
    for id in ["a", "b", "c", "d"] {
        send(&rig, "t", 0, id).await;
    }
    assert_eq!(next(&rig, "t", 32).await, ["a"]);
    let rig = rig.reopen();
    rig.clock.advance(1_799_000);
    let reason = Blocked::of(&rig.pop_raw(rig.pop_command("g", "t", 1, 1)).await).unwrap();
    assert_eq!(reason.label(), "group_rate");
    assert!(reason.to_string().ends_with("(2 an hour)"), "{reason}");
    rig.clock.advance(1_000);
    assert_eq!(next(&rig, "t", 32).await, ["b"]);
    set(&rig, &[(MAX_RATE, "30/m")]).await;
    assert_eq!(next(&rig, "t", 32).await, NOTHING);
    rig.clock.advance(2_000);
    assert_eq!(next(&rig, "t", 32).await, ["c"]);
}

#[tokio::test]
async fn a_change_between_a_whole_and_a_slow_rate_allows_no_extra_job() {
    for (before, after) in [("40/m", "1"), ("1", "40/m")] {
        let rig = start(&[(MAX_RATE, before)]).await;
        for id in ["a", "b"] {
            send(&rig, "t", 0, id).await;
        }
        assert_eq!(next(&rig, "t", 32).await, ["a"]);
        set(&rig, &[(MAX_RATE, after)]).await;
        assert_eq!(next(&rig, "t", 32).await, NOTHING);
        rig.clock.advance(1_000);
        assert_eq!(next(&rig, "t", 32).await, ["b"]);
    }
}

#[tokio::test]
async fn the_limits_of_a_key_hold_over_topics_and_through_a_restart() {
    for (limit, later) in [((MAX_KEY_RATE, "1/m"), &["a3"][..]), ((MAX_KEY_LEASES, "1"), &[])] {
        let rig = start(&[(FAIRNESS_KEY, "tenant"), limit]).await;
        for (topic, id) in [("t", "a1"), ("t", "a2"), ("t", "b1"), ("u", "a3"), ("u", "c1")] {
            send(&rig, topic, 0, id).await;
        }
        assert_eq!(next(&rig, "t", 32).await, ["a1", "b1"]);
        let rig = rig.reopen();
        assert_eq!(next(&rig, "u", 32).await, ["c1"]);
        rig.clock.advance(60_000);
        assert_eq!(next(&rig, "u", 32).await, later);
    }
}

/// Asks for the load in a turn that reaches no other broker.
async fn load(rig: &Rig, id: u64, giver: u64) -> GroupLoad {
    let claim = Some(TurnClaim { id, giver, messages: 1 });
    let query = LoadQuery { group: "g".into(), topic: "t".into(), claim, ..LoadQuery::default() };
    rig.ok(Command::request(own::QUERY_LOAD).with_json(&query)).await.json().unwrap()
}

async fn end_turn(rig: &Rig, claim: u64, known: Vec<BrokerLeases>) {
    let end = TurnEnd { group: "g".into(), claim, known, ..TurnEnd::default() };
    rig.ok(Command::request(own::END_TURN).with_json(&end)).await;
}

#[tokio::test]
async fn the_leases_of_a_silent_broker_count_for_a_minute_from_its_silence() {
    let rig = start(&[(MAX_LEASES, "3")]).await;
    let count = |leases, version| BrokerLeases {
        broker: "b".into(),
        leases,
        version,
        ..BrokerLeases::default()
    };
    end_turn(&rig, 0, vec![count(3, 2)]).await;
    end_turn(&rig, 0, vec![count(2, 1)]).await;
    rig.broker.core().receive.save_limits();
    let rig = rig.reopen();
    for (wait_ms, leases) in [(3_600_000, 3), (59_999, 3), (1, 0)] {
        rig.clock.advance(wait_ms);
        assert_eq!(load(&rig, 1, 1).await.known[0].leases, leases);
    }
}

#[tokio::test]
async fn turns_of_different_givers_see_each_other_and_a_late_pop_gets_nothing() {
    let rig = start(&[(MAX_LEASES, "2")]).await;
    send(&rig, "t", 0, "a").await;
    for (id, giver, claimed) in [(1, 7, 0), (2, 7, 0), (3, 8, 2)] {
        assert_eq!(load(&rig, id, giver).await.claimed, claimed);
    }
    end_turn(&rig, 3, Vec::new()).await;
    let GroupLoad { claimed, counted_ms, .. } = load(&rig, 4, 7).await;
    assert_eq!(claimed, 0);
    rig.clock.advance(2_001);
    let mut pop =
        Command::request(request::POP_MESSAGE).with_header(&rig.pop_command("g", "t", 1, 1));
    Elsewhere { counted_ms, ..Elsewhere::default() }.add_to(&mut pop);
    assert_eq!(rig.call(pop).await.code, response::POLLING_TIMEOUT);
}

#[tokio::test]
async fn a_job_that_waits_for_the_leases_of_a_silent_broker_has_the_limit_as_its_reason() {
    let rig = start(&[(MAX_LEASES, "2")]).await;
    for id in ["a", "b"] {
        send(&rig, "t", 0, id).await;
    }
    assert_eq!(next(&rig, "t", 1).await, ["a"]);
    let count = BrokerLeases { broker: "b".into(), leases: 1, ..BrokerLeases::default() };
    end_turn(&rig, 0, vec![count]).await;
    let at_limit = async || {
        let mut counts = Command::request(own::COUNT_MESSAGES);
        counts.ext.set("consumerGroup", "g");
        let explanation = Explanation::of(&rig.ok(Explanation::request(counts)).await).unwrap();
        explanation.groups["g"].waiting().count("group_leases")
    };
    assert_eq!(at_limit().await, 0);
    load(&rig, 1, 1).await;
    assert_eq!(at_limit().await, 1);
    rig.clock.advance(60_000);
    assert_eq!(at_limit().await, 0);
}
