//! A holder that is reported dead and proves alive costs its job nothing.

use waybill_protocol::job::{JobOutcome, Report};
use waybill_protocol::message::properties;
use waybill_protocol::remoting::codes::request;
use waybill_protocol::remoting::{
    CHANGED_BY, ChangeInvisibleTimeRequestHeader, Command, HOLDER_DIED_WITH, HOLDER_WORKS_ON,
    SubscriptionGroupConfig,
};

use crate::jobs::report;
use crate::support::{Got, Rig};

const LEASE_MS: i64 = 10_000;

async fn with_job(retry_max_times: i32) -> (Rig, Got) {
    let rig = Rig::new();
    rig.topic("t", 1).await;
    let group_name = "g".into();
    rig.group_with(SubscriptionGroupConfig { group_name, retry_max_times, ..Default::default() })
        .await;
    rig.send("t", "job").await;
    let got = next_delivery(&rig).await.unwrap();
    (rig, got)
}

async fn next_delivery(rig: &Rig) -> Option<Got> {
    rig.clock.advance(LEASE_MS);
    rig.pop("g", "t", 1, LEASE_MS).await.pop()
}

async fn change(rig: &Rig, got: &Got, by: &str, fields: &[(&'static str, &str)]) {
    let header = ChangeInvisibleTimeRequestHeader {
        consumer_group: "g".into(),
        topic: "t".into(),
        extra_info: got.handle.to_string(),
        invisible_time: LEASE_MS,
        ..Default::default()
    };
    let mut command = Command::request(request::CHANGE_MESSAGE_INVISIBLETIME).with_header(&header);
    command.ext.set(CHANGED_BY, by);
    for (name, value) in fields {
        command.ext.set(name, *value);
    }
    rig.ok(command).await;
}

/// Lets this holder and all later ones die with only the job. Returns their number, and the deaths
/// that the dead letter reports.
async fn die_until_dead_letter(rig: &Rig, got: Got) -> (u32, u32) {
    let (mut next, mut deliveries) = (Some(got), 0);
    while let Some(got) = next {
        deliveries += 1;
        assert!(deliveries < 10, "the job never becomes a dead letter");
        change(rig, &got, "return", &[(HOLDER_DIED_WITH, "1")]).await;
        next = next_delivery(rig).await;
    }
    rig.group("readers").await;
    let letter = rig.pop("readers", "%DLQ%g", 1, LEASE_MS).await.remove(0);
    let deaths = properties::get(&letter.message.properties, properties::HOLDER_DEATHS);
    (deliveries, deaths.unwrap().parse().unwrap())
}

#[tokio::test]
async fn every_sign_of_life_withdraws_a_death() {
    for (leases, restarts) in [("2", false), ("1", false), ("2", true), ("1", true)] {
        for sign in ["renewal", "extension", "report"] {
            let (mut rig, got) = with_job(1).await;
            change(&rig, &got, "return", &[(HOLDER_DIED_WITH, leases)]).await;
            if restarts {
                rig = rig.reopen();
            }
            if sign == "report" {
                let outcome = JobOutcome::Extend { invisible_ms: LEASE_MS };
                report(&rig, &got, Report { outcome, ..Report::default() }).await;
            } else {
                change(&rig, &got, sign, &[]).await;
            }
            let found = die_until_dead_letter(&rig, got).await;
            assert_eq!(found, (2, 2), "{leases} leases, {sign}, restart: {restarts}");
        }
    }
}

#[tokio::test]
async fn a_sign_of_life_keeps_the_death_of_an_earlier_holder() {
    let stop = [("suspend", "true"), (HOLDER_WORKS_ON, "false")];
    for release in [&stop[..], &[(HOLDER_DIED_WITH, "2")]] {
        for (sign, restarts) in [("renewal", false), ("renewal", true), ("extension", true)] {
            let (mut rig, first) = with_job(1).await;
            change(&rig, &first, "return", &[(HOLDER_DIED_WITH, "2")]).await;
            let second = next_delivery(&rig).await.unwrap();
            change(&rig, &second, "return", release).await;
            if restarts {
                rig = rig.reopen();
            }
            change(&rig, &second, sign, &[]).await;
            assert_eq!(die_until_dead_letter(&rig, second).await, (1, 2), "{release:?}, {sign}");
        }
    }
}

#[tokio::test]
async fn a_snooze_stays_free_when_somebody_else_moves_its_deadline() {
    for by in ["operator", "return"] {
        let (rig, got) = with_job(0).await;
        change(&rig, &got, "client", &[("suspend", "true")]).await;
        change(&rig, &got, by, &[]).await;
        assert_eq!(next_delivery(&rig).await.map(|got| got.attempt()), Some(1), "{by}");
    }
}
