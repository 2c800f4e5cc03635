//! With the defaults, nothing unfinished is dropped, and a refusal says who holds the space.

use serde_json::json;
use waybill_protocol::group_settings::{KEEP_FAILED, RESULTS};
use waybill_protocol::internal::job_queue::{Definition, Settings};
use waybill_protocol::job::{JobOutcome, JobState, Report};

use super::job_queue::{create, end, keeping_failed, rig_of, status};
use super::pins::rebuilt;
use super::*;
use crate::jobs::{command, group, report};

/// Ends the next message of `t` for the group `g`.
async fn end_plain(rig: &Rig, outcome: JobOutcome) {
    let got = rig.pop("g", "t", 1, HOUR).await.remove(0);
    report(rig, &got, Report::from(outcome)).await;
}

/// Sends to `t` until that is refused. Returns the reason.
async fn refusal(rig: &Rig, after_each: impl AsyncFn()) -> String {
    for _ in 0..100 {
        dropped(rig).await;
        let answer = rig.call(message("t", BODY, &[])).await;
        if answer.code != response::SUCCESS {
            assert_eq!(answer.code, response::SERVICE_NOT_AVAILABLE);
            return answer.remark.unwrap();
        }
        after_each().await;
    }
    panic!("no send is refused");
}

async fn expect_space(rig: &Rig) {
    while dropped(rig).await > 0 {}
    rig.ok(message("t", BODY, &[])).await;
}

#[tokio::test]
async fn neither_time_nor_a_flood_ends_unfinished_messages() {
    let rig = rig_of(4);
    rig.topic("t", 1).await;
    rig.topic("without-group", 1).await;
    rig.group("g").await;
    rig.topic("%RETRY%g", 1).await;
    for id in ["done", "failed", "unread"] {
        rig.send("t", id).await;
    }
    end_plain(&rig, JobOutcome::Succeed).await;
    end_plain(&rig, JobOutcome::Fail).await;
    rig.send("without-group", "early").await;
    rig.send("%RETRY%g", "retry").await;
    for _ in 0..2 {
        assert_eq!(next_round(&rig).await.moved, 4);
        rig.broker.apply_topic_retention().await.unwrap();
    }
    let rig = rebuilt(rig).await;
    assert_eq!((bounds(&rig, "t").await, dead_letters(&rig)), ((2, 3), 1));
    assert_eq!(rig.drain_in_order("g", "t").await, ["unread"]);
    assert_eq!(rig.drain_in_order("g", "without-group").await, ["early"]);
    assert_eq!(rig.drain_in_order("g", "%RETRY%g").await, ["retry"]);
    // A plain group's dead letters are also dealt with by consuming them.
    rig.group("handler").await;
    assert_eq!(rig.drain_in_order("handler", "%DLQ%g").await.len(), 1);
    assert_eq!(next_round(&rig).await.moved, 0);
}

#[tokio::test]
async fn results_stay_for_a_group_that_reads_them() {
    let rig = rig();
    rig.topic("t", 1).await;
    rig.group_with(group("g", &[RESULTS])).await;
    rig.group("reader").await;
    for is_read in [false, true] {
        rig.send("t", "job").await;
        end_plain(&rig, JobOutcome::Succeed).await;
        assert_eq!(next_round(&rig).await.moved, u64::from(is_read));
        assert_eq!(rig.drain_in_order("reader", "%RESULT%g").await.len(), usize::from(is_read));
    }
}

#[tokio::test]
async fn a_refusal_names_the_holder_and_the_command_that_frees_the_space() {
    let rig = rig_of(4);
    rig.topic("t", 1).await;
    let reason = refusal(&rig, async || {}).await;
    assert!(reason.contains("no group reads it") && reason.contains("--retention"), "{reason}");
    for group in ["g", "abandoned"] {
        rig.group(group).await;
    }
    rig.pop("abandoned", "t", 1, HOUR).await;
    let reason = refusal(&rig, async || {}).await;
    assert!(reason.contains("group reset --group abandoned --topic t --to latest"), "{reason}");
    rig.drain_in_order("g", "t").await;
    let reason = refusal(&rig, async || {}).await;
    assert!(reason.contains("waybill group delete abandoned"), "{reason}");
    rig.broker.core().manage.delete_group("abandoned").await.unwrap();
    expect_space(&rig).await;
}

#[tokio::test]
async fn dead_letters_stop_the_sends_of_a_topic_that_drops() {
    let rig = rig_of(4);
    rig.dropping_topic("t").await;
    rig.group("g").await;
    let reason = refusal(&rig, async || end_plain(&rig, JobOutcome::Fail).await).await;
    assert!(reason.contains("waybill message dismiss --group g --all"), "{reason}");
    assert_eq!(bounds(&rig, "%DLQ%g").await.0, 0);
    rig.ok(command(own::DISMISS_DEAD_LETTERS, &[])).await;
    expect_space(&rig).await;
}

#[tokio::test]
async fn an_old_failure_keeps_no_newer_one_that_was_dismissed() {
    let rig = rig_of(4);
    create(&rig, &Settings::default()).await;
    let kept = ["m0000", "m0050"];
    // Five times the log passes, and no send is refused.
    for number in 0..100 {
        fill(&rig, "t", number, 1).await;
        end(&rig, JobOutcome::Fail).await;
        let id = format!("m{number:04}");
        if !kept.contains(&id.as_str()) {
            let dismiss = command(own::DISMISS_DEAD_LETTERS, &[("consumerGroup", "t")]);
            rig.ok(dismiss.with_body(json!({"ids": [id]}).to_string())).await;
        }
        dropped(&rig).await;
    }
    assert_eq!(next_round(&rig).await.moved, 2);
    let rig = rebuilt(rig).await;
    assert_eq!(rig.broker.core().inspect.dead_letters("t"), 2);
    for id in kept {
        assert_eq!(status(&rig, id).await.expect("the failed job").state, JobState::Failed);
    }
    rig.group("reader").await;
    assert_eq!(rig.drain_in_order("reader", "%DLQ%t").await, kept, "a reader passes the gaps");
    rig.redrive("t").await;
    assert_eq!(rig.drain_in_order("t", "t").await, kept);
    assert_eq!(next_round(&rig).await.moved, 0);
}

#[tokio::test]
async fn a_new_queue_gets_no_time_for_failed_jobs_when_its_store_opens() {
    let mut rig = rig();
    rig.group_with(Definition::new("usual", &Settings::default()).unwrap().group).await;
    rig.group_with(Definition::new("chosen", &keeping_failed(30)).unwrap().group).await;
    rig = rig.reopen();
    let time = |name| {
        let group = rig.broker.core().state.catalog().group(name).unwrap();
        KEEP_FAILED.number(&group.config.attributes)
    };
    assert_eq!(["usual", "chosen"].map(time), [None, Some(30 * 24 * HOUR)]);
}
