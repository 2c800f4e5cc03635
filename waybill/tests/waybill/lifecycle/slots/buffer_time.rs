//! With renewal off, a lease is extended for the time that its job has spent in a buffer.

use std::time::Duration;

use waybill_protocol::group_settings::RENEW;
use waybill_protocol::grpc::v2::{self, Code};
use waybill_protocol::internal::FOR_BUFFER;
use waybill_protocol::remoting::{BatchChangeInvisibleEntry, ChangedBy};

use super::{BrokerRig, Client, poll, resource, served, signed, until};

/// The lease of 30 s is looked at after 15, which leaves a stalled machine as much again.
const SHORT_LEASES: &str =
    "maxInvisibleTimeMills: 30000\ndefaultInvisibleTimeMills: 30000\nrenewAheadTimeMillis: 15000\n";

/// Receives three jobs at one sidecar, and ends two of them at the same one or at another.
async fn last_job_is_extended(switch: &str, moves: bool) {
    let rig = BrokerRig::with_slots("a", "auto").await;
    let settings = format!("{SHORT_LEASES}{switch}: false\n");
    let first = rig.sidecar("1", &settings).await;
    let second = rig.sidecar("2", &settings).await;
    rig.fill("t", 3).await;
    let mut at_first = Client::new(&first.endpoint, "c", "g").await;
    let handles = at_first.receive(3).await;
    let mut at_second = None;
    if moves {
        let client = Client::new(&second.endpoint, "c", "g").await;
        rig.fill("u", 1).await;
        served(poll(&client, "u", "a")).await;
        at_second = Some(client);
    }
    let client = at_second.as_mut().unwrap_or(&mut at_first);
    tokio::time::sleep(Duration::from_secs(1)).await;
    assert_eq!(client.ack(&handles[0]).await, Some(Code::Ok));
    let forward = v2::ForwardMessageToDeadLetterQueueRequest {
        group: resource("g"),
        topic: resource("t"),
        receipt_handle: handles[1].clone(),
        message_id: "id".into(),
        ..Default::default()
    };
    let answer = client.again().forward_message_to_dead_letter_queue(signed("c", forward)).await;
    assert_eq!(answer.unwrap().into_inner().status.unwrap().code(), Code::Ok);
    until("the third lease is extended", async || {
        let leases = rig.leases("g").await;
        leases.iter().any(|lease| {
            let is_longer = lease["invisibleTime"].as_i64() > Some(30_900);
            lease["topic"] == "t" && lease["changedBy"] != "renewal" && is_longer
        })
    })
    .await;
}

async fn an_administrators_extension_stays() {
    const HOUR_MS: i64 = 3_600_000;
    let rig = BrokerRig::with_slots("a", "auto").await;
    rig.set(RENEW.key, "false").await;
    let sidecar = rig.sidecar("s", SHORT_LEASES).await;
    rig.fill("t", 2).await;
    let mut client = Client::new(&sidecar.endpoint, "c", "g").await;
    let handles = client.receive(2).await;
    tokio::time::sleep(Duration::from_secs(1)).await;
    client.ack(&handles[0]).await;
    let entry = BatchChangeInvisibleEntry {
        offset: 1,
        extra_info: handles[1].clone(),
        invisible_time: HOUR_MS,
        changed_by: ChangedBy::Operator.word().map(str::to_owned),
        ..Default::default()
    };
    rig.ok(waybill_admin::leases::change("g", "t", vec![entry]).command()).await;
    until("the sidecar extends it too", async || rig.leases("g").await[0]["changes"] == 2).await;
    assert!(rig.leases("g").await[0]["invisibleTime"].as_i64() >= Some(HOUR_MS));
}

/// The next sidecar takes over a lease that its predecessor has extended, and does not renew it.
async fn an_extended_lease_is_inherited(switch: &str) {
    let rig = BrokerRig::with_slots("a", "auto").await;
    let settings = format!("{SHORT_LEASES}{switch}: false\n");
    let first = rig.sidecar("1", &settings).await;
    let second = rig.sidecar("2", &settings).await;
    rig.fill("t", 1).await;
    let mut at_first = Client::new(&first.endpoint, "c", "g").await;
    let entry = BatchChangeInvisibleEntry {
        extra_info: at_first.receive(1).await.remove(0),
        invisible_time: 25_000,
        changed_by: Some(FOR_BUFFER.to_owned()),
        ..Default::default()
    };
    rig.ok(waybill_admin::leases::change("g", "t", vec![entry]).command()).await;
    let at_second = Client::new(&second.endpoint, "c", "g").await;
    rig.fill("u", 1).await;
    served(poll(&at_second, "u", "a")).await;
    until("the next sidecar extends it", async || {
        rig.leases("g").await[0]["changes"].as_u64() >= Some(2)
    })
    .await;
    assert_ne!(rig.leases("g").await[0]["changedBy"], "renewal");
}

/// The cases share the wait.
#[tokio::test(flavor = "multi_thread")]
async fn a_buffered_job_gets_its_whole_lease_also_from_another_sidecar() {
    tokio::join!(
        last_job_is_extended("enableGrpcChannelReceiptHandleRenew", false),
        last_job_is_extended("enableGrpcChannelReceiptHandleRenew", true),
        last_job_is_extended("enableProxyAutoRenew", false),
        an_administrators_extension_stays(),
        an_extended_lease_is_inherited("enableGrpcChannelReceiptHandleRenew"),
        an_extended_lease_is_inherited("enableProxyAutoRenew"),
    );
}
