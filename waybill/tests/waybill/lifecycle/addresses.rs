//! Clients and brokers with IPv6 addresses.

use waybill_ops::address::with_port;
use waybill_protocol::grpc::v2;
use waybill_protocol::grpc::v2::Code;

use super::client::Client;
use super::rig::BrokerRig;
use crate::support::client::{Grpc, received, resource, signed};

fn port_of(endpoint: &str) -> u16 {
    endpoint.rsplit(':').next().and_then(|port| port.parse().ok()).expect("a port")
}

/// Queries the route of topic `t` with the given endpoints.
async fn route(grpc: &mut Grpc, told: &v2::Endpoints) -> Vec<v2::MessageQueue> {
    let request = v2::QueryRouteRequest { topic: resource("t"), endpoints: Some(told.clone()) };
    let answer = grpc.query_route(signed("c", request)).await.expect("an answer").into_inner();
    assert_eq!(answer.status.as_ref().map(v2::Status::code), Some(Code::Ok), "{answer:?}");
    answer.message_queues
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs IPv6; make unit runs it where it can"]
async fn a_message_travels_end_to_end_by_ipv6() {
    let broker = BrokerRig::at("[::1]:0", |_| ()).await;
    assert_eq!(
        broker.broker.announced_address(),
        broker.address,
        "the announced address is reachable"
    );
    let sidecar = broker.sidecar_at("[::1]:0", "ipv6", "").await;
    let mut client = Client::new(&sidecar.endpoint, "c", "g").await;
    client.send(1).await;

    let address = v2::Address { host: "::1".into(), port: port_of(&sidecar.endpoint).into() };
    let told = v2::Endpoints { scheme: v2::AddressScheme::IPv6.into(), addresses: vec![address] };
    let queues = route(&mut client.again(), &told).await;
    assert!(!queues.is_empty());
    for queue in queues {
        assert_eq!(
            queue.broker.and_then(|broker| broker.endpoints).as_ref(),
            Some(&told),
            "clients stay with their address"
        );
    }

    let system =
        received(client.again(), client.receive_request(1)).await.pop().expect("a message");
    assert_eq!(system.born_host, "::1");
    assert_eq!(system.store_host, broker.address);
    assert_eq!(client.ack(system.receipt_handle()).await, Some(Code::Ok));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ipv4_clients_of_a_dual_stack_listener_keep_their_address() {
    assert_dual_stack_listener_sees("127.0.0.1").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs IPv6; make unit runs it where it can"]
async fn ipv6_clients_of_a_dual_stack_listener_keep_their_address() {
    assert_dual_stack_listener_sees("::1").await;
}

async fn assert_dual_stack_listener_sees(host: &str) {
    let broker = BrokerRig::start().await;
    let sidecar = broker.sidecar_at("[::]:0", "both", "").await;
    let port = port_of(&sidecar.endpoint);
    let endpoint = format!("http://{}", with_port(host, port));
    let mut client = Client::new(&endpoint, "c", "g").await;
    client.send(1).await;
    let mut hosts = Vec::new();
    for system in received(client.again(), client.receive_request(1)).await {
        assert_eq!(client.ack(system.receipt_handle()).await, Some(Code::Ok));
        hosts.push(system.born_host);
    }
    assert_eq!(hosts, [host]);
}
