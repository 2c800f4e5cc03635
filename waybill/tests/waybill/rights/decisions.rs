//! Decisions that reach the wrong broker, and rejections that their senders do not read.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::stream::{FuturesUnordered, StreamExt};
use waybill_broker::Peer;
use waybill_net::remoting::Transport;
use waybill_ops::access::remoting::Credentials;
use waybill_ops::clock::ManualClock;
use waybill_protocol::remoting::Command;
use waybill_protocol::remoting::codes::request::{
    END_TRANSACTION, SEND_MESSAGE, UPDATE_CONSUMER_OFFSET,
};
use waybill_protocol::remoting::codes::response::{
    INVALID_PARAMETER, NO_PERMISSION, QUERY_NOT_FOUND, SERVICE_NOT_AVAILABLE, SUCCESS,
};

use super::rig::{Guarded, command};
use crate::support::PATIENCE;
use crate::support::broker::BrokerRig;
use crate::support::process::{Dir, Standalone, reserve, until};

const HALF: &str = "sysFlag=4 properties=PGROUP\u{1}p\u{2}UNIQ_KEY\u{1}id\u{2}TRAN_MSG\u{1}true";
const COMMITTED: &str = "rocketmq_commit_messages_total{part=\"broker\"} 1\n";

/// Returns a commit as Flink sends it, without a topic.
fn commit(broker: &str, position: i64) -> Command {
    let offsets = format!("commitLogOffset={position} tranStateTableOffset={position}");
    command(
        END_TRANSACTION,
        &format!("topic= bname={broker} msgId=id commitOrRollback=8 {offsets}"),
    )
}

/// Starts a broker that knows `peer`, and signs its requests as the super user.
async fn name_server(dir: &Dir, peer: &str) -> Guarded {
    let keys = dir.file("keys.yaml", "accessKey: root\nsecretKey: s");
    let keys = keys.display();
    let config =
        format!("brokerName: front\nclusterBrokers: {peer}\nbrokerCredentialsPath: {keys}");
    Guarded::with_broker_config(&config).await
}

/// Waits until a part of the server has counted one rejection of this kind, and has logged it.
fn until_reported(server: &Standalone, part: &str, request: &str, code: i32) {
    let labels = [format!("part=\"{part}\""), format!("\"{request}\",response_code=\"{code}\"")];
    until(&format!("a count with {labels:?}"), || {
        let metrics = server.get("/metrics");
        let mut counts = metrics.lines().filter(|it| it.starts_with("waybill_unread_rejections"));
        counts.any(|line| labels.iter().all(|it| line.contains(it)) && line.ends_with(" 1"))
    });
    until("a warning", || {
        server.log().lines().any(|line| line.contains("may not notice") && line.contains(request))
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn a_decision_reaches_its_broker_with_the_permissions_of_its_sender() {
    let (dir, owner) = (Dir::new(), Guarded::start().await);
    let front = name_server(&dir, &owner.ports[0]).await;
    let position = owner.send(&owner.ports[0], "root", HALF).await;
    let decide = |user, broker| front.call(&front.ports[0], user, commit(broker, position));

    assert_eq!(decide("no-pub", "broker-a").await.code, NO_PERMISSION);
    until_reported(&front.waybill, "broker", "END_TRANSACTION", NO_PERMISSION);
    assert_eq!(decide("no-sub", "unlisted").await.code, QUERY_NOT_FOUND);
    until("the remedy", || front.waybill.log().contains("add that one to clusterBrokers"));
    assert!(owner.pull("g", "t").await.is_empty());

    for _ in 0..2 {
        assert_eq!(decide("no-sub", "broker-a").await.code, SUCCESS);
    }
    assert_eq!(owner.pull("g", "t").await.len(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_decision_outlasts_a_crash_of_its_broker() {
    let dir = Dir::new();
    let owner = Standalone::start(dir.path(), &[]);
    let front = Arc::new(name_server(&dir, &owner.broker).await);
    let position = front.send(&owner.broker, "root", HALF).await;
    let address = owner.broker.clone();
    drop(owner);
    let reserved = reserve(&address);
    let (rig, decision) = (Arc::clone(&front), commit("broker-a", position));
    let deciding = tokio::spawn(async move { rig.call(&rig.ports[0], "root", decision).await });
    until("a warning", || front.waybill.log().contains("broker is unavailable, retrying"));
    drop(reserved);
    let owner = Standalone::start_again(&address, dir.path());
    assert_eq!(deciding.await.unwrap().code, SUCCESS);
    assert!(owner.get("/metrics").contains(COMMITTED));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_sidecar_keeps_a_one_way_decision_until_its_broker_is_back() {
    let dir = Dir::new();
    let (owner, client) = (Standalone::start(dir.path(), &[]), Guarded::start().await);
    let address = owner.broker.clone();
    let (_, relay) = crate::keys::sidecar_of(address.clone()).await;
    let position = client.send(&relay, "root", HALF).await;
    drop(owner);
    let reserved = reserve(&address);
    client.transport.oneway(&relay, commit("broker-a", position), PATIENCE).await.unwrap();
    // A later request fails, so the decision has met the outage too.
    assert_ne!(client.call(&relay, "root", command(SEND_MESSAGE, "")).await.code, SUCCESS);
    drop((client, reserved));
    let owner = Standalone::start_again(&address, dir.path());
    until("the commit", || owner.get("/metrics").contains(COMMITTED));
}

#[tokio::test]
async fn a_burst_of_decisions_reaches_its_broker_beside_those_for_a_dead_one() {
    const BURST: usize = 2_100;
    let (dead, owner) = (reserve("127.0.0.1:0"), BrokerRig::named("owner").await);
    let clock = Arc::new(ManualClock::new(1_000_000));
    let front = BrokerRig::with_clock("127.0.0.1:0", clock, |config| {
        config.cluster_brokers = format!("{};{}", dead.local_addr().unwrap(), owner.address);
    })
    .await;
    let peer = Peer::local();
    let burst = |name| {
        let decide = |_| front.broker.handle_boxed(&peer, commit(name, 0));
        (0..BURST).map(decide).collect::<FuturesUnordered<_>>()
    };
    let mut waiting = burst("dead");
    tokio::select! {
        biased;
        answer = waiting.next() => panic!("a decision did not wait: {answer:?}"),
        answers = burst("owner").collect::<Vec<_>>() => for answer in answers {
            // Only the owner can say that it has no such transaction.
            let answer = answer.unwrap();
            assert_eq!(answer.code, QUERY_NOT_FOUND, "{answer:?}");
            assert!(!answer.remark.unwrap().contains("clusterBrokers"));
        },
    }
}

#[tokio::test]
async fn a_decision_waits_for_a_minute_or_until_the_broker_stops() {
    for stops in [false, true] {
        let (silent, clock) = (reserve("127.0.0.1:0"), Arc::new(ManualClock::new(1_000_000)));
        let front = BrokerRig::with_clock("127.0.0.1:0", clock.clone(), |config| {
            config.cluster_brokers = silent.local_addr().unwrap().to_string();
            // The first poll must reach the decision, and not wait for the peer's word on the log.
            config.refuse_after_log_loss = false;
        })
        .await;
        let peer = Peer::local();
        let mut deciding = pin!(front.broker.handle_boxed(&peer, commit("silent", 0)));
        assert!(futures::poll!(&mut deciding).is_pending());
        if stops {
            front.broker.close();
        } else {
            clock.advance(60_000);
        }
        let answer = tokio::time::timeout(PATIENCE, deciding).await.unwrap().unwrap();
        assert_eq!(answer.code, SERVICE_NOT_AVAILABLE);
        assert!(answer.remark.unwrap().contains("transaction id to broker silent"));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rejected_one_way_request_is_logged_and_counted_where_it_ends() {
    let (rig, dir) = (Guarded::start().await, Dir::new());
    let open = Standalone::start(dir.path(), &["--flush", "async"]);
    let [broker, sidecar] = &rig.ports;
    let send = || command(SEND_MESSAGE, "").with_body(&b"body"[..]);
    let negative = || command(UPDATE_CONSUMER_OFFSET, "commitOffset=-1");
    assert_eq!(rig.call(broker, "no-pub", send()).await.code, NO_PERMISSION);
    assert!(!rig.waybill.get("/metrics").contains("waybill_unread_rejections_total{"));
    for (port, mut request, server, part, code) in [
        (broker, send(), &rig.waybill, "broker", NO_PERMISSION),
        (sidecar, send(), &rig.waybill, "sidecar", NO_PERMISSION),
        (sidecar, negative(), &rig.waybill, "broker", INVALID_PARAMETER),
        (sidecar, commit("unlisted", 0), &rig.waybill, "sidecar", SERVICE_NOT_AVAILABLE),
        (&open.broker, negative(), &open, "broker", INVALID_PARAMETER),
    ] {
        let name = waybill_protocol::remoting::codes::request::name(request.code).unwrap();
        Credentials::new("no-pub", "s").sign(&mut request);
        rig.transport.oneway(port, request, Duration::from_secs(60)).await.unwrap();
        until_reported(server, part, name, code);
    }
}
