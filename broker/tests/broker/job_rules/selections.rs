//! Cancelling delayed jobs and many jobs, and retrying now.

use waybill_protocol::remoting::codes::{own, response};
use waybill_protocol::remoting::{JobSelection, SelectedJobs};
use waybill_store::Keyspace;

use super::{DELAYED, HOUR, NONE, cancel, lag, nack, pop_one, read, rig_with, send};
use crate::remoting::command;
use crate::support::Rig;

/// Returns the numbers of all, running and delayed jobs.
async fn walk(rig: &Rig, code: i32, mut selection: JobSelection) -> [u64; 3] {
    let mut sums = [0; 3];
    loop {
        let page: SelectedJobs =
            rig.ok(command(code, &[]).with_json(&selection)).await.json().unwrap();
        sums = [sums[0] + page.jobs, sums[1] + page.running, sums[2] + page.delayed];
        if page.next.is_none() {
            return sums;
        }
        selection.from = page.next;
    }
}

#[tokio::test]
async fn a_delayed_job_is_cancelled_for_one_group() {
    let rig = rig_with(&[("results", "true")]).await;
    for id in ["a", "b", "c"] {
        send(&rig, id, &[DELAYED, ("KEYS", &format!("all key-{id}"))]).await;
    }
    assert!(rig.call(cancel("key", "all")).await.remark.unwrap().contains("3 jobs have this key"));
    rig.ok(command(own::PREVIEW_CANCEL, &[("messageId", "c")])).await;
    for _ in 0..2 {
        rig.ok(cancel("messageId", "a")).await;
        rig.ok(cancel("key", "key-b")).await;
    }
    let rig = rig.reopen();
    rig.clock.advance(2 * HOUR);
    assert_eq!(rig.broker.deliver_due().await.unwrap(), 3);
    assert_eq!(lag(&rig), 1);
    let rig = rig.reopen();
    assert_eq!(rig.drain_ids("g", "t").await, ["c"]);
    rig.group("other").await;
    assert_eq!(rig.drain_ids("other", "t").await, ["a", "b", "c"]);
    assert_eq!(read(&rig, "%RESULT%g", "TAGS").await, ["cancelled", "cancelled"]);
    assert!(rig.broker.core().state.store().scan(Keyspace::Meta, b"undue/").unwrap().is_empty());
}

#[tokio::test]
async fn all_jobs_of_a_tenant_are_cancelled_over_several_pages() {
    let rig = rig_with(&[("fairness.key", "tenant")]).await;
    const ACME: (&str, &str) = ("tenant", "acme");
    for _ in 0..11 {
        futures::future::join_all((0..100).map(|_| send(&rig, "x", &[ACME]))).await;
    }
    rig.ack("g", "t", &pop_one(&rig).await.handle).await;
    pop_one(&rig).await;
    send(&rig, "later", &[ACME, DELAYED]).await;
    send(&rig, "stays", &[("tenant", "other")]).await;
    let acme =
        |dry_run| JobSelection { tenant: Some("acme".into()), dry_run, ..Default::default() };
    assert_eq!(walk(&rig, own::CANCEL_JOBS, acme(true)).await, [1_100, 1, 1]);
    assert_eq!(walk(&rig, own::CANCEL_JOBS, acme(false)).await, [1_100, 1, 1]);
    assert_eq!(walk(&rig, own::CANCEL_JOBS, acme(false)).await, [0; 3]);
    assert_eq!(lag(&rig), 1);
    let rig = rig.reopen();
    rig.clock.advance(2 * HOUR);
    rig.broker.deliver_due().await.unwrap();
    assert_eq!(rig.drain_ids("g", "t").await, ["stays"]);
}

#[tokio::test]
async fn a_selection_that_makes_no_sense_cancels_nothing() {
    let rig = rig_with(&[]).await;
    send(&rig, "a", &[]).await;
    for body in ["", r#"{"tenant":"a"}"#, r#"{"sql":"a ="}"#, r#"{"tags":" "}"#, r#"{"at":[0,9]}"#]
    {
        let answer = rig.call(command(own::CANCEL_JOBS, &[]).with_body(body)).await;
        assert_ne!(answer.code, response::SUCCESS, "{body}");
    }
    assert_eq!(lag(&rig), 1);
}

#[tokio::test]
async fn a_retry_wakes_a_poll_and_leaves_running_jobs_alone() {
    let rig = rig_with(&[]).await;
    for id in ["running", "a", "b"] {
        send(&rig, id, &[("KEYS", id)]).await;
    }
    for got in &rig.pop("g", "t", 3, HOUR).await[1..] {
        nack(&rig, got).await;
    }
    let preview = JobSelection { dry_run: true, ..Default::default() };
    assert_eq!(walk(&rig, own::RETRY_JOBS, preview).await, [2, 0, 0]);
    assert_eq!(rig.drain_ids("g", "t").await, NONE);
    let retry = async {
        rig.until_waiting("g", "t", 1).await;
        walk(&rig, own::RETRY_JOBS, JobSelection { key: Some("b".into()), ..Default::default() })
            .await
    };
    let (answer, retried) = tokio::join!(rig.poll("g", "t", 9), retry);
    let got = rig.got(&answer).remove(0);
    assert_eq!((retried[0], got.id().as_str(), got.attempt()), (1, "b", 2));
    assert_eq!(walk(&rig, own::RETRY_JOBS, JobSelection::default()).await, [1, 0, 0]);
    assert_eq!(rig.reopen().drain_ids("g", "t").await, ["a"]);
}
