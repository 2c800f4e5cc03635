//! The effect of `shutdownPolicy` on leases.

use std::time::Duration;

use waybill_protocol::grpc::v2::Code;
use waybill_protocol::remoting::codes::{request, response};
use waybill_protocol::remoting::{Command, PopMessageRequestHeader};
use waybill_sidecar::ShutdownOutcome;
use waybill_sidecar::backend::{RemoteTransport, Transport, remote_options};
use waybill_sidecar::config::Config;

use super::client::{Client, receive};
use super::rig::{BrokerRig, Sidecar, remoting_config, until};
use crate::support::PATIENCE;

/// Stops the sidecar with three messages leased and a fourth waiting, and acknowledges one during
/// the drain. Returns the other two handles while the drain continues.
async fn draining(rig: &BrokerRig, sidecar: &Sidecar) -> Vec<String> {
    let mut client = Client::new(&sidecar.endpoint, "c", "g").await;
    client.send(3).await;
    let mut handles = client.receive(3).await;
    client.send(1).await;
    until("brokers know", async || sidecar.is_ready().await).await;
    sidecar.stop.cancel();
    until("draining", async || !sidecar.is_ready().await).await;
    let asked = tokio::spawn(receive(client.again(), client.receive_request(1)));
    assert_eq!(client.ack(&handles.remove(0)).await, Some(Code::Ok), "acks are accepted");
    assert_eq!(
        asked.await.expect("an answer"),
        Vec::<String>::new(),
        "no new message is delivered"
    );
    assert!(rig.leases("g").await.len() <= 2, "the fourth was not leased");
    handles
}

#[tokio::test(flavor = "multi_thread")]
async fn draining_keeps_leases_and_reports_no_client_as_lost() {
    let rig = BrokerRig::start().await;
    let (first, second) = tokio::join!(
        rig.sidecar("first", "shutdownPolicy: leave\ngrpcShutdownTimeSeconds: 10\n"),
        rig.sidecar("second", ""),
    );
    let handles = draining(&rig, &first).await;
    let before = rig.leases("g").await;
    let told = first.recorder();
    assert_eq!(first.ended().await, ShutdownOutcome::Clean);
    assert_eq!(told.departures(), [], "the client may be at another sidecar soon");
    assert_eq!(rig.leases("g").await, before, "the leases are unchanged");
    assert_eq!(before.len(), 2);
    let mut moved = Client::new(&second.endpoint, "c", "g").await;
    for handle in &handles {
        assert_eq!(moved.ack(handle).await, Some(Code::Ok), "through another sidecar");
    }
    assert_eq!(moved.receive(1).await.len(), 1, "the fourth");
    assert_eq!(rig.leases("g").await.len(), 1, "and no other");
}

#[tokio::test(flavor = "multi_thread")]
async fn release_ends_the_leases() {
    let rig = BrokerRig::start().await;
    let lines =
        "shutdownPolicy: release\ngrpcShutdownTimeSeconds: 10\ninvisibleTimeMillisWhenClear: 0\n";
    let (first, second) = tokio::join!(rig.sidecar("first", lines), rig.sidecar("second", ""));
    let handles = draining(&rig, &first).await;
    assert_eq!(handles.len(), 2);
    let told = first.recorder();
    assert_eq!(first.ended().await, ShutdownOutcome::Clean);
    assert_eq!(told.departures(), []);
    let mut other = Client::new(&second.endpoint, "other", "g").await;
    assert_eq!(other.receive(3).await.len(), 3, "at once, not after a minute");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_drain_does_not_wait_for_clients_without_leases() {
    let rig = BrokerRig::start().await;
    let sidecar = rig.sidecar("s", "grpcShutdownTimeSeconds: 3600\n").await;
    let mut client = Client::new(&sidecar.endpoint, "c", "g").await;
    client.send(1).await;
    let handle = client.receive(1).await.remove(0);
    sidecar.stop.cancel();
    assert_eq!(client.ack(&handle).await, Some(Code::Ok));
    assert_eq!(sidecar.ended().await, ShutdownOutcome::Clean, "not after an hour");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_terminating_worker_gets_no_new_message_and_keeps_its_lease() {
    let rig = BrokerRig::start().await;
    let short = "defaultInvisibleTimeMills: 10000\nrenewAheadTimeMillis: 9000\n";
    let (own, shared) = tokio::join!(rig.sidecar("own", short), rig.sidecar("shared", ""));
    let mut worker = Client::new(&own.endpoint, "terminating", "g").await;
    worker.send(1).await;
    let handle = worker.receive(1).await.remove(0);
    let waiting = tokio::spawn(receive(worker.again(), worker.receive_request(1)));
    until("the poll waits", async || own.metrics().await.contains("waybill_receives_waiting 1"))
        .await;
    own.deliveries.cancel();
    let deadline = async || rig.leases("g").await[0]["deadline"].as_i64();
    let before = deadline().await;
    until("the lease is renewed", async || deadline().await > before).await;

    worker.send(1).await;
    let mut other = Client::new(&shared.endpoint, "other", "g").await;
    let theirs = other.receive(1).await;
    assert_eq!(waiting.await.expect("an answer"), Vec::<String>::new());
    assert_eq!(worker.ack(&handle).await, Some(Code::Ok));
    assert_eq!(other.ack_all(&theirs).await, Some(Code::Ok));
    assert!(rig.leases("g").await.is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn the_waiting_pop_of_a_terminating_remoting_consumer_leaves_its_message_to_others() {
    let rig = BrokerRig::named("a").await;
    rig.broker.core().state.topic_for_send("t", 1).await.expect("a topic");
    let remoting = "grpcServerHost: 127.0.0.1\nremotingListenPort: 0\n";
    let (own, shared) = tokio::join!(rig.sidecar("own", remoting), rig.sidecar("shared", ""));
    let mut pop = Command::request(request::POP_MESSAGE).with_header(&PopMessageRequestHeader {
        consumer_group: "g".into(),
        topic: "t".into(),
        queue_id: -1,
        max_msg_nums: 1,
        invisible_time: 3_600_000,
        poll_time: 25_000,
        ..Default::default()
    });
    pop.ext.set("bname", "a");
    let address = own.remoting.expect("a remoting port").to_string();
    let transport = RemoteTransport::new(remote_options(&Config::default()));
    let waiting = tokio::spawn(async move { transport.call(&address, pop, PATIENCE).await });
    until("the pop waits", async || !rig.broker.core().inspect.group_counts().is_empty()).await;
    own.deliveries.cancel();
    let mut other = Client::new(&shared.endpoint, "other", "g").await;
    other.send(1).await;
    let answer = waiting.await.expect("no panic").expect("an answer");
    assert!(answer.code != response::SUCCESS && answer.body.is_empty(), "{answer:?}");
    let released = tokio::time::timeout(PATIENCE / 3, other.receive(1)).await;
    assert!(released.is_ok(), "the message does not wait for its lease to expire");
}

#[tokio::test(flavor = "multi_thread")]
async fn without_a_broker_a_request_for_members_gets_no_error_that_looks_like_an_empty_list() {
    let rig = BrokerRig::start().await;
    let sidecar = rig.sidecar("own", &remoting_config(false)).await;
    let address = sidecar.remoting.expect("a remoting port").to_string();
    let transport = RemoteTransport::new(remote_options(&Config::default()));
    let call = |code, limit| {
        let ext = [("consumerGroup", "g"), ("clientID", "c")].into_iter().collect();
        transport.call(&address, Command { ext, ..Command::request(code) }, limit)
    };
    call(request::GET_CONSUMER_LIST_BY_GROUP, PATIENCE).await.expect("an answer");
    drop(rig);
    until("the broker is gone", async || {
        let answer = call(request::UNREGISTER_CLIENT, PATIENCE).await.expect("an answer");
        answer.code == response::SERVICE_NOT_AVAILABLE
    })
    .await;
    let answer = call(request::GET_CONSUMER_LIST_BY_GROUP, Duration::from_millis(500)).await;
    assert!(answer.is_err(), "{answer:?}");
}
