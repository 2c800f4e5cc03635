//! Workloads without pods and jobs cost one request a round, together.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use serde_json::json;
use tokio::net::{TcpListener, TcpStream};

use super::{Farm, deployment};
use crate::rig::{TestBroker, group, topic};

const QUEUES: usize = 25;

/// Returns an address that leads to `target`, and the number of connections to it.
async fn counting_relay(target: String) -> (String, Arc<AtomicUsize>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let address = listener.local_addr().expect("an address").to_string();
    let connections = Arc::new(AtomicUsize::new(0));
    let counter = connections.clone();
    tokio::spawn(async move {
        while let Ok((mut near, _)) = listener.accept().await {
            counter.fetch_add(1, Ordering::Relaxed);
            let mut far = TcpStream::connect(&target).await.expect("a broker");
            near.set_nodelay(true).and(far.set_nodelay(true)).expect("an option");
            tokio::spawn(async move { tokio::io::copy_bidirectional(&mut near, &mut far).await });
        }
    });
    (address, connections)
}

fn requests(broker: &TestBroker) -> u64 {
    let mut text = String::new();
    let registry = broker.broker.metrics().registry();
    prometheus_client::encoding::text::encode(&mut text, &registry.lock()).expect("text");
    let counts = text.lines().filter(|line| line.starts_with("waybill_broker_requests_total{"));
    counts.map(|line| line.rsplit(' ').next().unwrap().parse::<u64>().unwrap()).sum()
}

#[tokio::test]
async fn idle_queues_share_one_connection_and_one_request_and_each_wakes_at_once() {
    let mut farm = Farm::scaled(0, 5).await;
    for name in (0..QUEUES).map(|number| format!("queue-{number}")) {
        let mut workers = deployment("default", json!({}));
        workers["metadata"]["name"] = json!(name);
        workers["spec"]["replicas"] = json!(0);
        let workload = json!({ "name": name, "replicas": { "max": 2 } });
        let reader = group(&name, json!({ "topics": [name], "workload": workload }));
        [workers, topic(&name, json!({})), reader].iter().for_each(|made| farm.rig.api.put(made));
        farm.rig.topic(&name).await;
        farm.rig.group(&name).await;
    }
    let (relay, connections) = counting_relay(farm.brokers[0].address.clone()).await;
    farm.rig.addresses.lock()[0] = relay;
    for _ in 0..2 {
        farm.rig.clock.advance(5_000);
        farm.rounds().await;
    }
    let asked = requests(&farm.brokers[0]);
    let written = farm.rig.api.writes();
    for _ in 0..10 {
        farm.rig.clock.advance(1_000);
        farm.round().await;
    }
    assert_eq!(requests(&farm.brokers[0]) - asked, 10);
    assert_eq!((connections.load(Ordering::Relaxed), farm.rig.api.writes()), (1, written));

    farm.brokers[1].send("queue-7").await;
    farm.round().await;
    assert_eq!(farm.rig.api.get("deployments", "queue-7").unwrap()["spec"]["replicas"], 1);
}
