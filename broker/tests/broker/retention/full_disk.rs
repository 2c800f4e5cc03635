//! A full disk destroys nothing in vain, and recovers by itself.

use std::cell::RefCell;
use std::collections::BTreeSet;

use proptest::prelude::*;
use proptest::test_runner::{RngAlgorithm, TestRng, TestRunner};

use super::rows::{ALL_WORK, Work, kinds_of_rows, result, with_jobs};
use super::small_disk::{SMALL_SEGMENT, Site};
use super::*;

const SOON: [(&str, &str); 1] = [(properties::TIMER_DELAY_MS, "10000")];

#[tokio::test]
async fn a_disk_without_a_free_byte_loses_no_more_than_a_nearly_full_one() {
    if objects::is_on() {
        return;
    }
    let mut left = Vec::new();
    for free in [SMALL_SEGMENT / 2, 0] {
        let site = Site::new(40, 75).await;
        assert_eq!(site.burst("plain", 500, &[]).await, 500);
        site.crowd(free);
        site.settle().await;
        left.push(counts(&site.rig, "plain").lag);
        site.restart().accepts("plain", 100).await;
    }
    assert!(left[0] >= 280 && left[1] + 20 >= left[0], "{left:?}");
}

#[tokio::test]
async fn a_burst_of_delays_behind_a_few_long_ones_gives_its_space_back() {
    if objects::is_on() {
        return;
    }
    for (segments, is_deleted) in [(6, false), (24, false), (24, true)] {
        let site = Site::new(segments, 75).await;
        assert_eq!(site.burst("kept", 12, &LATER).await, 12);
        let sent = site.burst("delayed", usize::MAX, &SOON).await;
        site.settle().await;
        if is_deleted {
            let header = DeleteTopicRequestHeader { topic: "delayed".into(), only_if_empty: None };
            site.rig
                .ok(Command::request(request::DELETE_TOPIC_IN_BROKER).with_header(&header))
                .await;
        } else {
            site.rig.clock.advance(11_000);
            assert_eq!(site.rig.broker.deliver_due().await.unwrap(), sent);
            site.settle().await;
            assert_eq!(site.consume("delayed").await, sent);
        }
        site.accepts("plain", 60).await;
        site.rig.clock.advance(21 * HOUR);
        site.rig.broker.deliver_due().await.unwrap();
        assert_eq!(site.consume("kept").await, 12);
    }
}

#[tokio::test]
async fn delayed_messages_are_refused_at_the_limit_of_the_disk_and_others_are_not() {
    if objects::is_on() {
        return;
    }
    let site = Site::new(40, 50).await;
    let mut sent = 0;
    while site.burst("delayed", 1, &SOON).await == 1 {
        sent += 1;
        site.rig.broker.truncate_log().await.unwrap();
    }
    let remark = site.send("delayed", 1, &SOON).await.remark.unwrap();
    assert!(remark.contains("delayed messages fill the disk") && sent > 300, "{remark} {sent}");
    site.accepts("plain", 5).await;
    site.rig.clock.advance(11_000);
    assert_eq!(site.rig.broker.deliver_due().await.unwrap(), sent);
    assert_eq!(site.consume("delayed").await, sent);
    site.settle().await;
    assert_eq!(site.burst("delayed", 1, &SOON).await, 1);
}

#[tokio::test]
async fn unread_arrivals_on_a_full_disk_expire_although_their_segment_is_the_active_one() {
    if objects::is_on() {
        return;
    }
    let site = Site::new(12, 100).await;
    let sent = site.burst("delayed", usize::MAX, &SOON).await;
    site.rig.clock.advance(11_000);
    assert_eq!(site.rig.broker.deliver_due().await.unwrap(), sent);
    site.rig.clock.advance(71 * HOUR);
    site.settle().await;
    assert_eq!(counts(&site.rig, "delayed").lag, sent as u64);
    site.rig.clock.advance(2 * HOUR);
    site.accepts("plain", 20).await;
}

#[tokio::test]
async fn without_a_ratio_a_deleted_topic_is_freed_from_among_delayed_messages() {
    if objects::is_on() {
        return;
    }
    let (site, mut reminders) = (Site::new(16, 100).await, 0);
    while site.burst("delayed", 1, &LATER).await == 1 {
        reminders += 1;
        site.burst("fair", 4, &[]).await;
    }
    let header = DeleteTopicRequestHeader { topic: "fair".into(), only_if_empty: None };
    site.rig.ok(Command::request(request::DELETE_TOPIC_IN_BROKER).with_header(&header)).await;
    site.accepts("plain", 60).await;
    site.rig.clock.advance(21 * HOUR);
    site.rig.broker.deliver_due().await.unwrap();
    assert_eq!((site.consume("delayed").await, site.consume("plain").await), (reminders, 60));
}

/// A way to use up the disk, or something that happens meanwhile.
#[derive(Debug, Clone, Copy)]
enum Step {
    /// Other files leave this many quarters of a segment.
    Foreign(u64),
    Plain(usize),
    Unfinished(usize),
    ShortDelays(usize),
    LongDelays(usize),
    /// Hundreds of tenants, each with a lane.
    Lanes(usize),
    /// Hundreds of keys in the index.
    Keys(usize),
    /// Hundreds of leases, which later expire.
    Leases(usize),
    Work(Work, usize),
    TimePasses,
    Restart,
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let count = || prop_oneof![1..40_usize, 100..500_usize];
    let step = prop_oneof![
        prop_oneof![Just(0), 0..12_u64].prop_map(Step::Foreign),
        count().prop_map(Step::Plain),
        count().prop_map(Step::Unfinished),
        count().prop_map(Step::ShortDelays),
        count().prop_map(Step::LongDelays),
        (1..12_usize).prop_map(Step::Lanes),
        (1..20_usize).prop_map(Step::Keys),
        (1..4_usize).prop_map(Step::Leases),
        Just(Step::TimePasses),
        Just(Step::Restart),
    ];
    let work = (prop::sample::select(ALL_WORK.to_vec()), 2..100_usize);
    let work = work.prop_map(|(work, count)| Step::Work(work, count));
    prop::collection::vec(prop_oneof![2 => step, 1 => work], 5..11)
}

/// Removes the kinds of rows that it has stored from `unseen`.
async fn fill_and_recover(
    segments: u64,
    ratio: u64,
    steps: &[Step],
    unseen: &mut BTreeSet<String>,
) {
    let mut site = with_jobs(Site::new(segments, ratio).await).await;
    // Nothing may take a message of `kept`.
    let mut kept = 0;
    for (number, step) in steps.iter().enumerate() {
        match *step {
            Step::Foreign(quarters) => site.crowd(quarters * SMALL_SEGMENT / 4),
            Step::Plain(count) => _ = site.burst("plain", count, &[]).await,
            Step::Unfinished(count) => kept += site.burst("kept", count, &[]).await,
            Step::ShortDelays(count) => _ = site.burst("delayed", count, &SOON).await,
            Step::LongDelays(count) => kept += site.burst("kept", count, &LATER).await,
            Step::Lanes(hundreds) | Step::Leases(hundreds) => {
                for round in 0..hundreds {
                    // Twice, so that each tenant has a backlog.
                    site.send_tiny("fair", "tenant", number * 100 + round).await;
                    site.send_tiny("fair", "tenant", number * 100 + round).await;
                }
                let pops = if matches!(step, Step::Leases(_)) { 3 * hundreds } else { 1 };
                for _ in 0..pops {
                    site.lease("fair", 32).await;
                }
            }
            Step::Keys(hundreds) => {
                for round in 0..hundreds {
                    site.send_tiny("plain", properties::KEYS, number * 100 + round).await;
                }
            }
            Step::Work(work, count) => site.work(work, count).await,
            Step::TimePasses => {
                site.rig.clock.advance(11_000);
                _ = site.rig.broker.deliver_due().await;
            }
            Step::Restart => site = site.restart(),
        }
        unseen.retain(|kind| !site.has_rows(kind));
        site.settle().await;
    }

    // The causes end: the delays pass, the workers catch up, and the other files are removed.
    site.rig.clock.advance(21 * HOUR);
    let mut finished = 0;
    for round in 0..20 {
        _ = site.rig.broker.deliver_due().await;
        finished += site.consume("kept").await;
        site.consume("delayed").await;
        site.consume("q").await;
        site.run_jobs(0, &[result(2)]).await;
        site.settle().await;
        site.remove_foreign_files();
        // The leases whose acks were refused expire. Without a ratio, only age limits the log.
        site.rig.clock.advance(if ratio == 100 { 73 * HOUR } else { HOUR + 1 });
        let lag = counts(&site.rig, "delayed").lag + counts(&site.rig, "g").lag;
        if round > 0 && finished >= kept && lag == 0 {
            break;
        }
    }
    assert_eq!(finished, kept);
    assert_eq!(counts(&site.rig, "g").lag, 0);
    site.accepts("plain", 30).await;
    site.accepts("kept", 5).await;
}

/// `PROPTEST_CASES` runs more of the same sequence.
#[test]
fn however_a_disk_fills_nothing_is_dropped_in_vain_and_sends_resume() {
    if objects::is_on() {
        return;
    }
    let cases = std::env::var("PROPTEST_CASES").map_or(24, |cases| cases.parse().unwrap());
    let config = ProptestConfig {
        cases,
        max_shrink_iters: 0,
        failure_persistence: None,
        ..ProptestConfig::default()
    };
    let seeded = TestRng::deterministic_rng(RngAlgorithm::ChaCha);
    let disks = (12..24_u64, prop_oneof![Just(75), Just(90), Just(100)], steps());
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let unseen = RefCell::new(kinds_of_rows());
    // On a large disk, no request is refused by chance.
    let mut each = ALL_WORK.map(|work| Step::Work(work, 4)).to_vec();
    each.extend([Step::Lanes(1), Step::ShortDelays(1), Step::TimePasses, Step::Restart]);
    // The leases from before a restart are copied once their workers have stayed away.
    each.extend([Step::Work(Work::Checkpoints, 4), Step::Restart, Step::Work(Work::Outage, 4)]);
    runtime.block_on(fill_and_recover(40, 75, &each, &mut unseen.borrow_mut()));
    let result =
        TestRunner::new_with_rng(config, seeded).run(&disks, |(segments, ratio, steps)| {
            runtime.block_on(fill_and_recover(segments, ratio, &steps, &mut unseen.borrow_mut()));
            Ok(())
        });
    result.unwrap_or_else(|failure| panic!("{failure}"));
    assert!(unseen.borrow().is_empty(), "add a step that stores these rows: {unseen:?}");
}
