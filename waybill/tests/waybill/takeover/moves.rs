//! Logs move, and a sidecar follows them with the same receipt handles.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use waybill_broker::takeover::HostError;
use waybill_net::remoting::cluster::merge;
use waybill_ops::clock::SystemClock;
use waybill_protocol::remoting::codes::{own, request, response};
use waybill_protocol::remoting::{
    ClusterInfo, Command, EndTransactionRequestHeader, HostedLog, LOG_NAME, Language, LogState,
    TopicRouteData, encode,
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
        assert_eq!(b.host.hosting().unwrap().log(log).unwrap().reason, "handOver");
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

/// Moves the log `a` to `b`, while the old owner cannot put and so does not notice.
async fn depose_unnoticed(pair: &Pair, a: &Process) {
    a.reject_puts(true);
    assert_eq!(call(&pair.address("b"), take_log(Some(1))).await.code, response::SUCCESS);
    assert!(a.host.broker("a").is_some());
}

fn take_log(sealed_epoch: Option<u64>) -> Command {
    let mut command = Command::request(own::TAKE_LOG);
    command.ext.set(LOG_NAME, "a");
    sealed_epoch.iter().for_each(|epoch| command.ext.set_number("epoch", *epoch));
    command
}

#[tokio::test]
async fn a_deposed_owner_that_has_not_noticed_takes_its_log_anew() {
    for sealed_epoch in [None, Some(2)] {
        let pair = Pair::new();
        let (a, b, ..) = busy(&pair).await;
        depose_unnoticed(&pair, &a).await;
        let address = pair.address("a");
        // The old owner closes only connections that have used the log.
        let mut taking = Box::pin(call(&address, take_log(sealed_epoch)));
        let early = tokio::time::timeout(Duration::from_millis(200), &mut taking).await;
        assert!(early.is_err(), "{early:?}");
        a.reject_puts(false);
        assert_eq!(taking.await.json::<HostedLog>().unwrap().epoch, 3);
        b.reaches("a", None).await;
        assert_eq!(leases(&pair), 3);
    }
}

#[tokio::test]
async fn a_deposed_owner_that_has_not_noticed_answers_no_read() {
    let pair = Pair::new();
    let (a, b, ..) = busy(&pair).await;
    let fields = [
        ("consumerGroup", "TOOLS_CONSUMER"),
        ("topic", "t"),
        ("queueId", "0"),
        ("queueOffset", "0"),
        ("maxMsgNums", "32"),
        ("sysFlag", "4"),
        ("subscription", "*"),
    ];
    let codes = [
        request::PULL_MESSAGE,
        request::GET_MAX_OFFSET,
        request::GET_ALL_TOPIC_CONFIG,
        own::LIST_LEASES,
    ];
    let rejections = async |address: String| {
        let read = |code| Command { ext: fields.into_iter().collect(), ..Command::request(code) };
        let answers = futures::future::join_all(codes.map(|code| call(&address, read(code)))).await;
        answers.iter().filter(|answer| answer.code == response::SERVICE_NOT_AVAILABLE).count()
    };
    a.reject_puts(true);
    assert_eq!(rejections(pair.address("a")).await, 0, "reads need no put");
    depose_unnoticed(&pair, &a).await;
    assert_eq!(rejections(pair.address("a")).await, codes.len());
    assert_eq!(rejections(b.host.broker("a").unwrap().announced_address()).await, 0);
}

#[tokio::test]
async fn a_log_leaves_a_full_disk_only_for_a_peer_with_space() {
    let pair = Pair::new();
    let (mut a, b, sidecar, leased) = busy(&pair).await;
    fill_cache(&pair, &a).await;
    let mut offer = take_log(None);
    offer.ext.set(LOG_NAME, "b");
    offer.ext.set("needsSpace", "true");
    assert!(call(&pair.address("a"), offer).await.remark.unwrap().contains("no space"));

    a.configure(|config| config.takeover_after = 400);
    a.reaches("a", None).await;
    a.configure(|config| config.takeover_after = 0);
    ack(&sidecar, &leased[0]).await;
    b.hosts("a").await;
    assert_eq!(b.host.hosting().unwrap().log("a").unwrap().reason, "handOver");
}

/// Keeps `a` from creating segments, and sends until it needs one.
async fn fill_cache(pair: &Pair, a: &Process) {
    let unfinished = a.config.store_path_root_dir.join("log/next.tmp");
    until("no segment is being created", || std::fs::create_dir(&unfinished).is_ok()).await;
    let mut send = Command::request(request::SEND_MESSAGE_V2).with_body(vec![b'x'; 60_000]);
    let fields = [("a", "p"), ("b", "t"), ("c", ""), ("d", "1"), ("e", "0")];
    send.ext = fields.into_iter().chain(["f", "g", "h"].map(|name| (name, "0"))).collect();
    let mut answer = Command::response(response::SUCCESS, "");
    while answer.code == response::SUCCESS {
        answer = call(&pair.address("a"), send.clone()).await;
    }
    assert!(answer.remark.as_ref().unwrap().contains("disk is full"), "{answer:?}");
}

#[tokio::test]
async fn an_owner_that_writes_but_that_most_brokers_cannot_reach_is_replaced() {
    let mut pair = Pair::new();
    pair.config.takeover_peers += &format!(";c={}", pair.address("c"));
    let _c = pair.start("c").await;
    let (a, mut b, sidecar, leased) = busy(&pair).await;
    // The store has threads of its own, so the heartbeats go on.
    let _frozen = a.freeze();
    a.reject_puts(false);
    b.take_over("a").await;
    ack(&sidecar, &leased[0]).await;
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
    assert_eq!((a.host.ready(), b.host.hosting().unwrap().log("a")), (Ok(()), None));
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

#[tokio::test]
async fn a_mistyped_url_starts_no_second_log_while_a_peer_runs() {
    let mut pair = Pair::new();
    let _b = pair.start("b").await;
    pair.mistype_url();
    let mut a = pair.spawn("a", Arc::new(SystemClock::new()));
    let ended = (&mut a.serving).await.unwrap();
    assert!(
        matches!(&ended, Err(HostError::Unusable(why)) if why.contains("same objectStoreUrl")),
        "{ended:?}"
    );
    assert_eq!(pair.epochs("a"), 0);
}

#[tokio::test]
async fn a_mistyped_url_does_not_interrupt_the_log_at_a_peer() {
    let mut pair = Pair::new();
    let (a, mut b, _sidecar, _leased) = busy(&pair).await;
    drop(a);
    b.take_over("a").await;
    let address = pair.address("b");
    let epoch = async || {
        let mut take = Command::request(own::TAKE_LOG);
        take.ext.set(LOG_NAME, "a");
        let answer = call(&address, take).await;
        serde_json::from_slice::<HostedLog>(&answer.body).unwrap().epoch
    };
    let before = epoch().await;
    pair.mistype_url();
    let mut a = pair.spawn("a", Arc::new(SystemClock::new()));
    assert!(matches!((&mut a.serving).await.unwrap(), Err(HostError::Unusable(_))));
    assert_eq!(epoch().await, before);
}

#[tokio::test]
async fn a_name_server_whose_log_has_moved_forwards_decisions() {
    let pair = Pair::new();
    let (a, _b, _sidecar, _leased) = busy(&pair).await;
    pair.run("b", &["broker", "take", "a"]).ok();
    a.reaches("a", None).await;
    for log in ["a", "b"] {
        let header = EndTransactionRequestHeader {
            commit_or_rollback: 8,
            broker_name: Some(log.into()),
            ..Default::default()
        };
        let commit = Command::request(request::END_TRANSACTION).with_header(&header);
        let answer = call(&pair.address("a"), Command { language: Language::Java, ..commit }).await;
        // Only the log's owner can say that it has no such transaction.
        assert_eq!(answer.code, response::QUERY_NOT_FOUND, "{log}: {answer:?}");
    }
}
