//! Logs move, and a sidecar follows them with the same receipt handles.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use waybill_broker::hosting::HostError;
use waybill_net::remoting::cluster::merge;
use waybill_ops::clock::SystemClock;
use waybill_protocol::remoting::codes::{own, request, response};
use waybill_protocol::remoting::{
    ClusterInfo, Command, LOG_NAME, LogState, TopicRouteData, encode,
};
use waybill_sidecar::backend::{BackendError, MessageService, PoppedMessage};

use super::rig::{Pair, Process, ack, call, retry};
use crate::batching::rig::{PATIENCE, send, take, until};

/// Returns two running brokers, and three leased messages of `a`.
async fn busy(pair: &Pair) -> (Process, Process, MessageService, Vec<PoppedMessage>) {
    let (a, b) = (pair.start("a").await, pair.start("b").await);
    let sidecar = pair.sidecar();
    send(&sidecar, 3).await;
    let leased = take(&sidecar, "client", 3, 3_600_000).await;
    a.sees_its_peers().await;
    b.sees_its_peers().await;
    (a, b, sidecar, leased)
}

fn leases(pair: &Pair) -> usize {
    pair.run("a", &["lease", "list"]).json()["leases"].as_array().unwrap().len()
}

#[tokio::test]
async fn a_killed_brokers_log_is_taken_over_and_returns_with_its_broker() {
    let pair = Pair::new();
    let (a, mut b, sidecar, leased) = busy(&pair).await;
    drop(a);
    b.take_over("a").await;
    ack(&sidecar, &leased[0]).await;
    // The dead source no longer casts doubt on a lookup.
    retry(async || match sidecar.route("unknown").await {
        Err(BackendError::TopicNotFound(_)) => Ok(()),
        other => Err(other),
    })
    .await;

    let _a = pair.start("a").await;
    ack(&sidecar, &leased[1]).await;
    assert_eq!((leases(&pair), pair.epochs("a"), pair.epochs("b")), (1, 3, 1));
    let cache = b.config.store_path_root_dir.join("hosted/a");
    until("the peer removes its cache", || !cache.exists()).await;
}

#[tokio::test]
async fn a_stopping_broker_hands_over_every_log() {
    let pair = Pair::new();
    let (a, mut b, sidecar, leased) = busy(&pair).await;
    pair.run("a", &["broker", "take", "b"]).ok();
    b.reaches("b", None).await;
    a.terminate().await;
    for log in ["a", "b"] {
        b.hosts(log).await;
        assert_eq!(b.host.status().log(log).unwrap().reason, "handOver");
    }
    ack(&sidecar, &leased[0]).await;

    let mut for_another_log = Command::request(own::COUNT_LEFT);
    for_another_log.ext.set("bname", "b");
    let address = b.host.broker("a").unwrap().announced_address();
    assert_eq!(call(&address, for_another_log).await.code, response::SERVICE_NOT_AVAILABLE);

    b.configure(|config| config.read_only_brokers = vec!["a".into()]);
    let permission = |log| b.host.broker(log).unwrap().effective_config().permission();
    assert_eq!((permission("a"), permission("b")), (4, 6));
    b.configure(|config| config.takeover_peers = format!("b={}", pair.address("b")));
    b.reaches("a", None).await;
}

#[tokio::test]
async fn a_frozen_owner_is_replaced_and_only_asks_for_its_log_when_it_wakes() {
    let pair = Pair::new();
    let (mut a, mut b, sidecar, leased) = busy(&pair).await;
    let mut client = tokio::net::TcpStream::connect(pair.address("a")).await.unwrap();
    let mut frame = bytes::BytesMut::new();
    encode(&Command::request(own::COUNT_LEFT), &mut frame);
    client.write_all(&frame).await.unwrap();
    client.read_u8().await.unwrap();

    let frozen = a.freeze();
    tokio::join!(b.take_over("a"), ack(&sidecar, &leased[0]));

    // Until its next put, the former owner still names the log in its routes.
    drop(frozen);
    let address = b.host.broker("a").unwrap().announced_address();
    for code in [request::GET_ROUTEINFO_BY_TOPIC, request::GET_BROKER_CLUSTER_INFO] {
        let mut lookup = Command::request(code);
        lookup.ext.set("topic", "t");
        let old = call(&pair.address("a"), lookup.clone()).await;
        let new = call(&pair.address("b"), lookup).await;
        for responses in [vec![old.clone(), new.clone()], vec![new, old]] {
            let merged = merge(code, responses).unwrap();
            let mut named = merged.json::<TopicRouteData>().unwrap().broker_datas;
            named.extend(merged.json::<ClusterInfo>().unwrap().broker_addr_table.remove("a"));
            assert_eq!(named[0].broker_addrs[&0], address);
        }
    }

    a.reject_puts(false);
    let closed = tokio::time::timeout(PATIENCE, client.read_to_end(&mut Vec::new())).await;
    assert!(closed.is_ok(), "a fenced log closes its connections");
    a.reaches("a", None).await;
    ack(&sidecar, &leased[1]).await;
    assert!(a.host.ready().is_err());
    assert_eq!(pair.epochs("a"), 2);

    a.configure(|config| (config.hand_back_after, config.takeover_after) = (100, 20_000));
    a.hosts("a").await;
    assert_eq!((leases(&pair), pair.epochs("a")), (1, 3));
}

#[tokio::test]
async fn nobody_takes_over_while_the_object_store_rejects_puts() {
    let pair = Pair::new();
    let (a, mut b, sidecar, leased) = busy(&pair).await;
    a.reject_puts(true);
    b.reject_puts(true);
    b.configure(|config| config.takeover_after = 300);
    a.reaches("a", Some(LogState::Stalled)).await;
    until("b has looked long enough", || b.link.rejected_probes.load(Ordering::SeqCst) > 5).await;
    assert_eq!((a.host.ready(), b.host.status().log("a")), (Ok(()), None));
    assert!(pair.run("a", &["top"]).ok().out.contains("a cannot write to its object store"));

    // Now only the owner is cut off.
    b.reject_puts(false);
    b.hosts("a").await;
    ack(&sidecar, &leased[0]).await;
}

#[tokio::test]
async fn a_log_without_an_owner_keeps_its_handles_valid() {
    let pair = Pair::new();
    let (_a, mut b, sidecar, leased) = busy(&pair).await;
    let mut release = Command::request(own::RELEASE_LOG);
    release.ext.set(LOG_NAME, "a");
    assert_eq!(call(&pair.address("a"), release).await.code, response::SUCCESS);
    let early = sidecar.ack(vec![super::rig::lease(&leased[0])]).await.remove(0);
    assert!(early.is_err_and(|error| error.is_retryable()));
    assert_eq!(sidecar.route("t").await.unwrap().broker_names(), ["a"]);
    b.take_over("a").await;
    ack(&sidecar, &leased[0]).await;
}

#[tokio::test]
async fn a_cache_that_disappears_is_fetched_again() {
    let pair = Pair::new();
    let (a, _b, sidecar, leased) = busy(&pair).await;
    let cache = &a.config.store_path_root_dir;
    std::fs::rename(cache, cache.with_file_name("lost")).unwrap();
    until("the log is claimed again", || pair.epochs("a") > 1).await;
    a.hosts("a").await;
    ack(&sidecar, &leased[0]).await;
    assert_eq!(leases(&pair), 2);
}

#[tokio::test]
async fn a_log_of_another_cluster_ends_the_start_and_stays_with_its_peer() {
    let mut pair = Pair::new();
    let (a, b, ..) = busy(&pair).await;
    a.terminate().await;
    b.hosts("a").await;
    pair.config.broker_cluster_name = "other".into();
    let mut a = pair.spawn("a", Arc::new(SystemClock::new()));
    let ended = (&mut a.serving).await.unwrap();
    assert!(
        matches!(&ended, Err(HostError::Unusable(why)) if why.contains("DefaultCluster")),
        "{ended:?}"
    );
    b.hosts("a").await;
}
