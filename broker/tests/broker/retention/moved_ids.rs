//! Chosen ids whose results are gone move with their queue.

use waybill_protocol::internal::job_queue::{Definition, HomeChoice, QueueRequest, Settings};
use waybill_protocol::remoting::LeftBody;

use super::job_queue::{create, displace, is_repeat, rig_of, status, succeed_with};
use super::pins::rebuilt;
use super::*;
use crate::jobs::command;
use crate::schedules::cluster::Cluster;
use crate::transfer::Pair;

/// Runs the job `order` in the queue `t`, and pushes its result out of the log.
async fn keep_only_the_id(rig: &Rig) {
    rig.dropping_topic("noisy").await;
    assert!(!is_repeat(rig, "order").await);
    succeed_with(rig, 1_000).await;
    // These results are more than the queue may pin.
    for _ in 0..60 {
        rig.send("t", "other").await;
        succeed_with(rig, 10_000).await;
    }
    displace(rig).await;
    assert!(status(rig, "order").await.is_none());
    rig.ok(command(request::DELETE_TOPIC_IN_BROKER, &[("topic", "noisy")])).await;
}

async fn is_drained(rig: &Rig) -> bool {
    let report = rig.ok(command(own::COUNT_LEFT, &[("transfers", "true")])).await;
    report.json::<LeftBody>().unwrap().is_nothing()
}

#[tokio::test]
async fn an_id_outlasts_two_scale_downs_and_is_stored_once() {
    let first = rig_of(4);
    create(&first, &Settings::default()).await;
    keep_only_the_id(&first).await;
    let mut pair = Pair::with_source(first).await;
    // Its result topic gets the number that the one of `t` has at the source.
    let other = Definition::new("other", &Settings::default()).unwrap();
    pair.target.ok(QueueRequest::Complete(Box::new(other)).command()).await;
    for _restart in 0..2 {
        assert!(!is_drained(&pair.source).await);
        pair.transfer().await;
        assert!(is_drained(&pair.source).await);
        pair.source = pair.source.reopen();
    }
    let catalog = pair.target.broker.core().state.catalog().topic("rmq_sys_WAYBILL_IDS");
    let ids = waybill_store::QueueKey { topic: catalog.unwrap().id, queue: 0 };
    assert_eq!(pair.target.broker.core().state.store().bounds(ids), (0, 1));
    assert!(is_repeat(&pair.target, "order").await);
    let same_id = Rig::send_command("other", "order", None, "x");
    let answer = pair.target.ok(Command { code: own::SEND_ONCE, ..same_id }).await;
    assert!(answer.ext.get(waybill_protocol::deduplication::REPEATS).is_none());

    let pair = Pair::with_source(rebuilt(pair.target).await).await;
    pair.transfer().await;
    assert!(is_repeat(&pair.target, "order").await);
    assert!(!is_repeat(&pair.target, "new").await);
}

#[tokio::test]
async fn an_id_follows_its_queue_to_a_home() {
    let cluster = Cluster::with(serde_json::json!({}), |config| {
        small(config);
        config.log_bytes_max = 4 * SEGMENT;
    })
    .await;
    let [old, home, _] = &cluster.rigs[..] else { panic!() };
    create(old, &Settings::default()).await;
    keep_only_the_id(old).await;
    let choice = Some(HomeChoice::Broker("b".into()));
    old.ok(QueueRequest::Place { name: "t".into(), home: choice }.command()).await;
    let moved = async {
        while old.broker.core().state.catalog().topic("t").is_some() {
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    };
    tokio::select! {
        moved = tokio::time::timeout(crate::support::LIMIT, moved) => moved.unwrap(),
        () = old.broker.clone().run_housekeeping() => panic!("the broker has stopped"),
    }
    assert!(is_repeat(home, "order").await);
}
