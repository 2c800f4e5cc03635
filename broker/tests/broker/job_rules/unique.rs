//! One job for a key until it has ended.

use waybill_protocol::expiry::DEADLINE;
use waybill_protocol::internal::job_queue::{
    Definition, FIELDS, QueueRequest, Settings, UNIQUE_KEY,
};
use waybill_protocol::job::JobOutcome;
use waybill_protocol::remoting::codes::{request, response};
use waybill_protocol::remoting::{Command, CreateTopicRequestHeader};

use super::{DELAYED, HOUR, cancel, group, nack, pop_one, send};
use crate::jobs::{record, report};
use crate::support::Rig;

const KEY: (&str, &str) = ("KEYS", "k");

async fn unique(window_ms: i64) -> Rig {
    let rig = Rig::new();
    let attributes = Some(format!(
        "+waybill.dedup.unfinished=true,+waybill.dedup.by=key,+waybill.dedup.window.ms={window_ms}"
    ));
    let header = CreateTopicRequestHeader { attributes, ..CreateTopicRequestHeader::new("t", 1) };
    rig.ok(Command::request(request::UPDATE_AND_CREATE_TOPIC).with_header(&header)).await;
    rig
}

#[tokio::test]
async fn a_key_is_taken_until_every_group_has_finished_its_job() {
    let rig = unique(0).await;
    assert!(send(&rig, "first", &[KEY]).await);
    assert!(!send(&rig, "no group yet", &[KEY]).await);
    rig.group_with(group("g", &[])).await;
    rig.group_with(group("slow", &[])).await;
    nack(&rig, &pop_one(&rig).await).await;
    rig.clock.advance(40 * 24 * HOUR);
    let rig = rig.reopen();
    assert!(!send(&rig, "much later", &[KEY]).await);
    assert_eq!(rig.drain_in_order("g", "t").await, ["first"]);
    assert!(!send(&rig, "one group left", &[KEY]).await);
    assert_eq!(record(&rig, "first").await.key_held_by, ["slow"]);
    assert_eq!(rig.drain_in_order("slow", "t").await, ["first"]);
    assert!(!send(&rig, "first", &[KEY]).await, "a retry of the same send");
    let twins = ["x", "y", "z"].map(|id| send(&rig, id, &[KEY]));
    assert_eq!(futures::future::join_all(twins).await.iter().filter(|it| **it).count(), 1);
}

#[tokio::test]
async fn a_cancellation_or_a_dead_letter_frees_the_key() {
    let rig = unique(0).await;
    rig.group_with(group("g", &[("expire.after", "60000")])).await;
    for (id, more) in [("delayed", &[KEY, DELAYED][..]), ("waiting", &[KEY])] {
        assert!(send(&rig, id, more).await);
        assert!(!send(&rig, "twin", &[KEY]).await);
        rig.ok(cancel("key", "k")).await;
    }
    assert!(send(&rig, "expires", &[KEY]).await);
    rig.clock.advance(HOUR);
    rig.broker.core().settle.expire_jobs().await.unwrap();
    assert!(send(&rig, "last", &[KEY]).await);
}

#[tokio::test]
async fn a_redriven_job_holds_its_key_but_opens_no_window() {
    let rig = unique(HOUR).await;
    rig.group_with(group("g", &[("expire.after", "60000")])).await;
    assert!(send(&rig, "first", &[KEY]).await);
    rig.clock.advance(2 * HOUR);
    rig.broker.core().settle.expire_jobs().await.unwrap();
    rig.redrive("g").await;
    assert!(!send(&rig, "twin", &[KEY]).await);
    assert_eq!(rig.drain_in_order("g", "t").await, ["first"]);
    assert!(send(&rig, "next", &[KEY]).await);
}

#[tokio::test]
async fn a_window_outlasts_a_quick_job() {
    let rig = unique(HOUR).await;
    rig.group("g").await;
    send(&rig, "quick", &[KEY]).await;
    assert_eq!(rig.drain_in_order("g", "t").await, ["quick"]);
    assert!(!send(&rig, "early", &[KEY]).await);
    rig.clock.advance(HOUR);
    assert!(send(&rig, "next", &[KEY]).await);
}

#[tokio::test]
async fn a_cancellation_for_the_wrong_group_blocks_no_key() {
    let rig = unique(0).await;
    rig.group_with(group("reader", &[])).await;
    rig.group("g").await;
    for id in ["first", "second", "third"] {
        assert!(send(&rig, id, &[KEY]).await);
        assert_eq!(rig.call(cancel("key", "k")).await.code, response::ILLEGAL_OPERATION);
        assert_eq!(rig.drain_in_order("reader", "t").await, [id]);
    }
}

#[tokio::test]
async fn a_redrive_returns_one_job_for_a_free_key_and_none_for_a_taken_one() {
    let rig = unique(0).await;
    rig.group_with(group("g", &[])).await;
    for id in ["monday", "tuesday"] {
        send(&rig, id, &[KEY]).await;
        report(&rig, &pop_one(&rig).await, JobOutcome::Fail.into()).await;
    }
    send(&rig, "today", &[KEY]).await;
    // Its jobs are no twins of those of `g`.
    rig.group_with(group("idle", &[])).await;
    for (running, left) in [("today", 2), ("monday", 1), ("tuesday", 0)] {
        let refused = rig.redrive("g").await.refused;
        assert_eq!(format!("{refused:?}").matches(&format!("job {running} has")).count(), left);
        assert_eq!(rig.drain_in_order("g", "t").await, [running]);
    }
}

#[tokio::test]
async fn a_job_that_cannot_run_any_more_takes_the_place_of_no_other() {
    let rig = unique(0).await;
    rig.group_with(group("g", &[("expire.action", "dead-letter")])).await;
    send(&rig, "backlog", &[]).await;
    for more in [&[KEY, DELAYED][..], &[KEY], &[KEY]] {
        assert!(send(&rig, "moved", more).await);
        assert!(!send(&rig, "moved", more).await);
        rig.ok(cancel("messageId", "moved")).await;
    }
    for (id, runs) in [("overdue", false), ("running", true)] {
        assert!(send(&rig, id, &[KEY, (DEADLINE, &(rig.clock_now() + 1).to_string())]).await);
        if runs {
            assert_eq!(rig.drain_ids("g", "t").await, ["backlog", "running"]);
        }
        rig.clock.advance(1);
    }
    assert!(!send(&rig, "twin", &[KEY]).await);
}

#[tokio::test]
async fn another_group_holds_neither_key_nor_space_of_a_job_queue() {
    let rig = Rig::with(|config| config.auto_create_subscription_group = true);
    let mut settings = Settings::default();
    let limit = FIELDS.iter().find(|field| field.name == "maxUnfinished").unwrap();
    settings.set(limit, &1.into()).unwrap();
    let queue = Definition::new("t", &settings).unwrap();
    rig.ok(QueueRequest::Complete(Box::new(queue)).command()).await;
    let unknown = rig.pop_raw(rig.pop_command("typo", "t", 1, HOUR)).await;
    assert_eq!(unknown.code, response::SUBSCRIPTION_GROUP_NOT_EXIST);
    rig.group("stray").await;
    assert!(rig.pop("stray", "t", 1, HOUR).await.is_empty());
    for id in ["first", "second", "third"] {
        assert!(send(&rig, id, &[(UNIQUE_KEY, "k")]).await);
        assert_eq!(rig.drain_in_order("t", "t").await, [id]);
        rig.clock.advance(HOUR);
    }
}
