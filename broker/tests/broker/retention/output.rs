//! The output of a job stays as long as the job, within the share of its queue.

use waybill_protocol::group_settings::{KEEP_FAILED, KEEP_RESULTS, RESULTS, Setting};
use waybill_protocol::internal::unfinished::DEPTH;
use waybill_protocol::job::{JobOutcome, JobState, Report};
use waybill_store::{Batch, EntryMeta, QueueKey};

use super::pins::{next_round, rebuilt, set_attributes};
use super::*;
use crate::jobs::output::{read, read_in, write};
use crate::jobs::{command, report, status};
use crate::support::Got;
use crate::transfer::Pair;

const LOG_BYTES: u64 = 12 * SEGMENT;
const LONG: i64 = 1_000 * HOUR;

/// Creates the group `g` and its topics `t` and `noisy`, which keep their jobs as queues do.
async fn queues(rig: Rig, kept: &[Setting]) -> Rig {
    for topic in ["t", "noisy"] {
        set_attributes(&rig, topic, KEEP).await;
    }
    let times = [KEEP_FAILED].iter().chain(kept).map(|it| (it.key.into(), LONG.to_string()));
    let attributes = times.chain([(RESULTS.key.into(), "true".into())]).collect();
    let group_name = "g".into();
    rig.group_with(SubscriptionGroupConfig { group_name, attributes, ..Default::default() }).await;
    rig
}

fn bounded_log() -> Rig {
    Rig::with(|config| {
        small(config);
        config.log_bytes_max = LOG_BYTES;
    })
}

async fn running(rig: &Rig, topic: &str, id: &str) -> Got {
    rig.send(topic, id).await;
    rig.pop("g", topic, 1, HOUR).await.remove(0)
}

/// Lets a new job write and end. Returns whether all its text is kept.
async fn run(rig: &Rig, (topic, id): (&str, &str), text: &str, outcome: JobOutcome) -> bool {
    let got = running(rig, topic, id).await;
    let refusal = write(rig, &got, 0, text).await;
    report(rig, &got, outcome.into()).await;
    refusal.is_none()
}

/// Lets jobs write and fail until one is cut. Returns the bytes that the others have kept.
async fn fill_share(rig: &Rig, topic: &str) -> u64 {
    let text = "x".repeat(60_000);
    let mut jobs = 0;
    let (_, first) = bounds(rig, topic).await;
    while run(rig, (topic, &format!("loud-{first}-{jobs}")), &text, JobOutcome::Fail).await {
        jobs += 1;
        assert!(jobs < 100, "no output is refused");
    }
    jobs * 60_000
}

async fn dismiss(rig: &Rig) {
    rig.ok(command(own::DISMISS_DEAD_LETTERS, &[])).await;
    dropped(rig).await;
}

fn rows(rig: &Rig) -> usize {
    rig.broker.core().state.store().scan(Keyspace::Meta, b"output/").unwrap().len()
}

#[tokio::test]
async fn unfinished_and_failed_jobs_keep_their_output_at_any_age() {
    let mut rig = queues(rig(), &[]).await;
    run(&rig, ("t", "done"), "fine", JobOutcome::Succeed).await;
    run(&rig, ("t", "failed"), "broken", JobOutcome::Fail).await;
    let open = running(&rig, "t", "open").await;
    write(&rig, &open, 0, "one ").await;
    for _ in 0..2 {
        next_round(&rig).await;
        rig = rebuilt(rig).await;
        assert_eq!(read(&rig, "failed").await, "[1]broken");
        assert_eq!(read(&rig, "open").await, "[1]one ");
    }
    let open = rig.pop("g", "t", 1, HOUR).await.remove(0);
    write(&rig, &open, 0, "two").await;
    report(&rig, &open, JobOutcome::Succeed.into()).await;
    rig.redrive("g").await;
    dropped(&rig).await;
    assert_eq!(read(&rig, "open").await, "[1]one [2]two", "the end erases nothing");

    next_round(&rig).await;
    assert_eq!(status(&rig, "failed").await.state, JobState::Waiting);
    assert_eq!(read(&rig, "failed").await, "[1]broken");
    assert_eq!(rows(&rig), 1);
    report(&rig, &rig.pop("g", "t", 1, HOUR).await[0], JobOutcome::Fail.into()).await;
    dismiss(&rig).await;
    assert_eq!(next_round(&rig).await.moved, 0);
    assert_eq!(rows(&rig), 0);
}

#[tokio::test]
async fn output_is_pinned_at_the_broker_to_which_its_job_moves() {
    let source = queues(rig(), &[]).await;
    run(&source, ("t", "failed"), "broken", JobOutcome::Fail).await;
    next_round(&source).await;
    let pair = Pair::with_source(source).await;
    pair.transfer().await;
    dropped(&pair.target).await;
    pair.target.clock.advance(100 * HOUR);
    dropped(&pair.target).await;
    assert_eq!((read(&pair.target, "failed").await.as_str(), rows(&pair.target)), ("[1]broken", 1));
}

#[tokio::test]
async fn output_that_was_stored_without_a_tag_and_a_row_is_pinned_too() {
    let mut rig = queues(rig(), &[]).await;
    run(&rig, ("t", "failed"), "broken", JobOutcome::Fail).await;
    {
        let core = rig.broker.core();
        let store = core.state.store();
        let topic = core.state.catalog().topic("rmq_sys_WAYBILL_OUTPUT").unwrap().id;
        let queue = QueueKey { topic, queue: 0 };
        let entry = store.entries(queue, 0, 1).unwrap()[0];
        let meta = EntryMeta { tag_hash: 0, store_time_ms: entry.store_time_ms };
        let mut batch = Batch::new();
        batch.append(queue, 1, meta, &store.read(entry.position).unwrap());
        batch.delete(Keyspace::Meta, &store.scan(Keyspace::Meta, b"output/").unwrap()[0].0);
        store.submit(batch).await.unwrap();
        store.trim([(queue, 1)].into()).await.unwrap();
    }
    for _ in 0..2 {
        rig = rig.reopen();
        next_round(&rig).await;
    }
    assert_eq!(read(&rig, "failed").await, "[1]broken");
}

#[tokio::test]
async fn a_flood_displaces_its_own_old_output_and_its_readers_see_the_gap() {
    let rig = queues(bounded_log(), &[KEEP_RESULTS]).await;
    let text = "x".repeat(200_000);
    run(&rig, ("noisy", "quiet"), "a line", JobOutcome::Succeed).await;
    report(&rig, &running(&rig, "t", "silent").await, JobOutcome::Succeed.into()).await;
    let mut segments = 0;
    for number in 0..80 {
        assert!(run(&rig, ("t", &number.to_string()), &text, JobOutcome::Succeed).await);
        rig.clock.advance(1_000);
        segments += dropped(&rig).await;
    }
    assert!(segments > 0);
    assert_eq!(read(&rig, "0").await, "[1]…");
    assert_eq!(read(&rig, "silent").await, "");
    assert!(read(&rig, "79").await == format!("[1]{text}"));
    assert_eq!(read_in(&rig, "noisy", "quiet").await, "[1]a line");
}

#[tokio::test]
async fn each_queue_has_a_share_that_a_dismissal_or_a_deletion_frees() {
    let rig = queues(bounded_log(), &[]).await;
    let alone = fill_share(&rig, "t").await;
    assert!((LOG_BYTES / 20..=LOG_BYTES / 16).contains(&alone), "{alone}");
    let rig = rig.reopen();
    dropped(&rig).await;
    assert!(!run(&rig, ("t", "cut"), "a line", JobOutcome::Succeed).await);
    assert_eq!(read(&rig, "cut").await, "[1]…");
    assert!(fill_share(&rig, "noisy").await > alone / 3);

    let header = DeleteTopicRequestHeader { topic: "noisy".into(), only_if_empty: None };
    rig.ok(Command::request(request::DELETE_TOPIC_IN_BROKER).with_header(&header)).await;
    dismiss(&rig).await;
    assert_eq!(fill_share(&rig, "t").await, alone);
}

#[tokio::test]
async fn a_ceiling_counts_failed_jobs_kept_results_and_output() {
    let rig = Rig::with(|config| config.topic_unfinished_bytes_ceiling = 500_000);
    let rig = queues(rig, &[KEEP_RESULTS]).await;
    let room = async |depth| {
        let (sent, reason) = flood(&rig, &message("t", BODY, &[(DEPTH, depth)])).await;
        assert!(reason.contains("topicUnfinishedBytesCeiling"), "{reason}");
        sent
    };
    let end_all = async |end: Report| {
        for got in rig.pop("g", "t", 32, HOUR).await {
            report(&rig, &got, end.clone()).await;
        }
    };
    assert_eq!(fill_share(&rig, "t").await, 240_000, "output may take half");
    dropped(&rig).await;
    assert_eq!(room("0").await, 3);
    end_all(JobOutcome::Fail.into()).await;
    assert_eq!((room("0").await, room("1").await), (0, 0));
    dismiss(&rig).await;
    assert_eq!(room("0").await, 5);
    end_all(Report { result: Some("x".repeat(BODY).into()), ..JobOutcome::Succeed.into() }).await;
    assert_eq!(room("0").await, 0);
}

#[tokio::test]
async fn the_ceiling_on_jobs_counts_failed_ones_and_a_bound_does_not() {
    let rig = queues(Rig::with(|config| config.topic_unfinished_ceiling = 3), &[]).await;
    set_attributes(&rig, "t", "+waybill.max.unfinished=2").await;
    for (room, limit) in [(2, "bound of 2"), (1, "ceiling of 3"), (0, "ceiling of 3")] {
        let (sent, reason) = flood(&rig, &message("t", 1, &[])).await;
        assert!(sent == room && reason.contains(limit), "{sent}: {reason}");
        for got in rig.pop("g", "t", 32, HOUR).await {
            report(&rig, &got, JobOutcome::Fail.into()).await;
        }
    }
}
