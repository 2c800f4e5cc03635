//! The bounds, the views and a restart, with small limits and a clock that the test moves.

use std::collections::BTreeSet;

use waybill_protocol::internal::job_queue::{Definition, QueueRequest, Settings};
use waybill_protocol::job::CHECKPOINT;
use waybill_protocol::remoting::inspect::{GroupQuery, LeasesQuery};

use super::*;

/// Finishes all jobs that can begin, and returns them.
async fn drain(queue: JobQueue<'_>) -> Vec<Got> {
    let mut finished = Vec::new();
    while let all = queue.receive(32).await
        && !all.is_empty()
    {
        queue.report(&all, |_| JobOutcome::Succeed.into()).await;
        finished.extend(all);
    }
    finished
}

#[tokio::test]
async fn they_outlast_a_restart_and_a_truncation_and_all_run_once_due() {
    // More than any view judges one by one.
    const JOBS: usize = 2_100;
    for kind in KINDS {
        let rig = Rig::with(|config| {
            config.pop_inflight_message_threshold = 700;
            (config.mapped_file_size_commit_log, config.max_message_size) = (4 << 20, 512 << 10);
            config.disk_max_used_space_ratio = 100;
        });
        JobQueue::new(&rig, kind).create().await.put_off(JOBS, 8).await;
        rig.dropping_topic("filler").await;
        for _ in 0..10 {
            rig.ok(Rig::send_command("filler", "f", None, &"x".repeat(500_000))).await;
        }
        rig.clock.advance(DELAY_MS - HOUR_MS);
        assert_eq!(rig.broker.truncate_log().await.unwrap().moved, JOBS as u64, "{kind:?}");
        let rig = rig.reopen();
        let queue = JobQueue::new(&rig, kind);
        queue.run_fresh_job(0).await;
        assert!(queue.receive(32).await.is_empty(), "{kind:?}");
        let waiting = queue.waiting().await;
        assert_eq!([waiting.count("retry_delay"), waiting.total()], [JOBS as u64; 2], "{kind:?}");
        let tenants = queue.view(&GroupQuery { group: "t".into() }).await.fairness;
        let of_noisy = tenants.map(|tenants| tenants.keys[0].waiting_retry);
        assert_eq!(of_noisy, (kind == Kind::Fair).then_some(JOBS as u64));

        rig.clock.advance(HOUR_MS);
        queue.view(&GroupQuery { group: "t".into() }).await;
        let waiting = queue.waiting().await;
        assert_eq!(waiting.count("retry_delay"), 0);
        if kind == Kind::Fair {
            assert_eq!((waiting.startable(), waiting.count("key_leases")), (600, 1_500));
        } else {
            assert!(waiting.startable() >= JOBS as u64, "{kind:?}: {waiting:?}");
        }
        let finished = drain(queue).await;
        let ids: BTreeSet<_> = finished.iter().map(Got::id).collect();
        assert_eq!((ids.len(), finished.len()), (JOBS, JOBS), "{kind:?}");
        for job in &finished {
            let expected = if job.attempt() == 1 { Some("page 7") } else { None };
            assert_eq!(properties::get(&job.message.properties, CHECKPOINT), expected);
        }
    }
}

#[tokio::test]
async fn at_the_brokers_limit_only_a_queue_with_many_waits_and_says_why() {
    for kind in KINDS {
        let rig = Rig::with(|config| {
            (config.pop_inflight_message_threshold, config.max_retrying_messages) = (4, 10);
        });
        let queue = JobQueue::new(&rig, kind).create().await;
        queue.put_off(7, 1).await;
        rig.broker.core().state.count_retry_backlog();
        queue.run_fresh_job(0).await;
        queue.neighbour().create().await.put_off(3, 1).await;
        rig.broker.core().state.count_retry_backlog();
        queue.neighbour().run_fresh_job(0).await;
        queue.send("quiet", 1..2).await;
        assert!(queue.receive(1).await.is_empty(), "{kind:?}");
        let waiting = queue.waiting().await;
        assert_eq!((waiting.count("retry_backlog"), waiting.startable()), (1, 0), "{kind:?}");
        rig.clock.advance(DELAY_MS);
        assert_eq!(drain(queue).await.len(), 8, "{kind:?}");
    }
}

#[tokio::test]
async fn the_in_flight_limit_counts_running_jobs_and_a_snooze_wakes_its_polls() {
    let rig = Rig::with(|config| config.pop_inflight_message_threshold = 2);
    let queue = JobQueue::new(&rig, Kind::Plain).create().await;
    queue.put_off(5, 1).await;
    queue.send("quiet", 0..4).await;
    let running = queue.receive(32).await;
    assert_eq!((running.len(), queue.occupied_slots().await), (2, 2));
    assert_eq!(queue.waiting().await.count("in_flight"), 2);
    for order in ["", "age"] {
        let page =
            queue.view(&LeasesQuery { order: order.into(), max: 50, ..Default::default() }).await;
        assert_eq!((page.total, page.waiting, page.leases.len()), (7, 5, 7), "{order}");
    }
    let (answer, ()) = tokio::join!(rig.poll("t", "t", 32), async {
        rig.until_waiting("t", "t", 1).await;
        queue
            .report(&running[..1], |_| JobOutcome::Snooze { delay_ms: Some(DELAY_MS) }.into())
            .await;
    });
    assert_eq!(got(&answer).len(), 1);
}

/// Returns a broker whose file has these lines.
fn with_file(yaml: &str) -> Rig {
    let file = tempfile::Builder::new().suffix(".yaml").tempfile().unwrap();
    std::fs::write(&file, yaml).unwrap();
    let read: waybill_broker::BrokerConfig = waybill_ops::config::read(file.path()).unwrap();
    Rig::with(|config| {
        config.pop_inflight_message_threshold = read.pop_inflight_message_threshold;
        config.threshold_counts_retries = read.threshold_counts_retries;
    })
}

/// Fails every job that begins, and returns their number.
async fn fail_all(queue: JobQueue<'_>) -> usize {
    let mut failed = 0;
    while let all = queue.receive(2).await
        && !all.is_empty()
    {
        queue.report(&all, |_| JobOutcome::Retry { delay_ms: Some(DELAY_MS) }.into()).await;
        failed += all.len();
    }
    failed
}

#[tokio::test]
async fn an_explicit_in_flight_limit_counts_them_and_so_spares_the_backlog() {
    for kind in KINDS {
        let rig = with_file("popInflightMessageThreshold: 5");
        let queue = JobQueue::new(&rig, kind).create().await;
        queue.send("noisy", 0..20).await;
        assert_eq!(fail_all(queue).await, 5, "{kind:?}");
        assert_eq!(queue.waiting().await.count("in_flight"), 15, "{kind:?}");
        rig.clock.advance(DELAY_MS);
        assert_eq!(drain(queue).await.len(), 20, "{kind:?}");
    }
}

#[tokio::test]
async fn a_limit_that_a_tool_has_set_is_explicit_too() {
    let rig = Rig::new();
    let change = Command::request(request::UPDATE_BROKER_CONFIG);
    rig.ok(change.with_body("popInflightMessageThreshold=5")).await;
    let queue = JobQueue::new(&rig, Kind::Plain).create().await;
    queue.send("noisy", 0..20).await;
    assert_eq!(fail_all(queue).await, 5);
}

#[tokio::test]
async fn it_does_not_count_them_beside_their_own_limit_or_in_a_job_queue() {
    let rig = with_file("popInflightMessageThreshold: 5\nmaxRetryingMessages: 1200000");
    JobQueue::new(&rig, Kind::Plain).create().await.put_off(20, 1).await;

    let rig = with_file("popInflightMessageThreshold: 5");
    let definition = Definition::new("t", &Settings::default()).unwrap();
    rig.ok(QueueRequest::Complete(Box::new(definition)).command()).await;
    JobQueue::new(&rig, Kind::Fair).put_off(20, 1).await;
}
