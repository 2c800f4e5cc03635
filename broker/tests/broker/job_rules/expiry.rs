//! No attempt of a job begins after its deadline.

use waybill_protocol::expiry::DEADLINE;
use waybill_protocol::message::properties;
use waybill_protocol::remoting::{
    HOLDER_DIED_WITH, HOLDER_WORKS_ON, PopMessageRequestHeader, SubscriptionGroupConfig,
};

use super::{DELAYED, HOUR, MINUTE, NONE, group, lag, nack, pop_one, read, rig_with, send};
use crate::jobs::release;
use crate::remoting::{messages, pull};
use crate::support::{Rig, START_MS};
use crate::transfer::scale_down;

const AFTER_A_MINUTE: (&str, &str) = ("expire.after", "60000");

async fn sweep(rig: &Rig) -> usize {
    rig.broker.core().settle.expire_jobs().await.unwrap()
}

#[tokio::test]
async fn a_sweep_ends_waiting_jobs_at_their_deadline_and_spares_the_running_one() {
    let rig = rig_with(&[("results", "true")]).await;
    for id in ["running", "retrying", "waiting"] {
        send(&rig, id, &[]).await;
    }
    send(&rig, "delayed", &[DELAYED]).await;
    let running = pop_one(&rig).await;
    nack(&rig, &pop_one(&rig).await).await;
    rig.group_with(group("g", &[AFTER_A_MINUTE])).await;
    rig.clock.advance(MINUTE - 1);
    assert_eq!(sweep(&rig).await, 0);
    rig.clock.advance(1);
    assert_eq!((sweep(&rig).await, lag(&rig)), (2, 1));
    let rig = rig.reopen();
    assert_eq!(sweep(&rig).await, 0);
    rig.ack("g", "t", &running.handle).await;
    assert_eq!(read(&rig, "%DLQ%g", "UNIQ_KEY").await, ["retrying", "waiting"]);
    assert_eq!(read(&rig, "%RESULT%g", "TAGS").await, ["expired", "expired", "succeeded"]);
    rig.clock.advance(HOUR);
    rig.broker.deliver_due().await.unwrap();
    assert_eq!(rig.drain_ids("g", "t").await, ["delayed"]);
}

#[tokio::test]
async fn a_deadline_counts_where_a_group_opts_in_and_a_redrive_clears_it() {
    let rig = rig_with(&[("expire.action", "dead-letter")]).await;
    rig.group("plain").await;
    send(&rig, "a", &[]).await;
    send(&rig, "late", &[(DEADLINE, &(START_MS + MINUTE).to_string())]).await;
    send(&rig, "z", &[(DEADLINE, &(START_MS + HOUR).to_string())]).await;
    rig.clock.advance(MINUTE);
    assert_eq!(rig.drain_ids("g", "t").await, ["a", "z"]);
    assert_eq!(rig.drain_ids("plain", "t").await, ["a", "late", "z"]);
    assert_eq!(read(&rig, "%DLQ%g", waybill_protocol::job::CAUSE).await, ["expired"]);
    rig.redrive("g").await;
    assert_eq!(rig.drain_ids("g", "t").await, ["late"]);
}

#[tokio::test]
async fn a_backlog_in_lanes_expires_by_sweep_or_by_pop() {
    for (is_ordered, is_swept) in [(true, true), (true, false), (false, true), (false, false)] {
        let rig = rig_with(&[AFTER_A_MINUTE, ("expire.action", "drop")]).await;
        let config = if is_ordered {
            SubscriptionGroupConfig { consume_message_orderly: true, ..group("g", &[]) }
        } else {
            group("g", &[("fairness.key", "tenant")])
        };
        rig.group_with(config).await;
        let sends = (0..300).map(async |number| {
            send(&rig, "old", &[("__SHARDINGKEY", "one"), ("tenant", ["a", "b"][number % 2])]).await
        });
        futures::future::join_all(sends).await;
        let mut running = vec![pop_one(&rig).await];
        running.extend(rig.pop("g", "t", 1, HOUR).await);
        rig.clock.advance(MINUTE);
        send(&rig, "new", &[("__SHARDINGKEY", "one"), ("tenant", "a")]).await;
        if is_swept {
            assert_eq!(sweep(&rig).await, 300 - running.len());
        }
        for job in running {
            rig.ack("g", "t", &job.handle).await;
        }
        assert_eq!(rig.drain_in_order("g", "t").await, ["new"]);
        let rig = rig.reopen();
        assert_eq!(lag(&rig), 0);
        assert!(rig.broker.core().state.catalog().topic("%DLQ%g").is_none());
    }
}

#[tokio::test]
async fn a_pull_skips_an_expired_job_and_ends_it_once() {
    let rig = rig_with(&[("expire.action", "dead-letter")]).await;
    send(&rig, "a", &[]).await;
    send(&rig, "late", &[(DEADLINE, &START_MS.to_string())]).await;
    send(&rig, "z", &[]).await;
    for _ in 0..2 {
        let pulled = messages(&rig.ok(pull(0, &[("sysFlag", "4"), ("subscription", "*")])).await);
        assert_eq!(Vec::from_iter(pulled.iter().map(|it| it.queue_offset)), [0, 2]);
    }
    assert_eq!(read(&rig, "%DLQ%g", "UNIQ_KEY").await, ["late"]);
}

#[tokio::test]
async fn a_message_that_the_filter_skips_is_no_expired_job() {
    let rig = rig_with(&[AFTER_A_MINUTE]).await;
    let pop = rig.pop_command("g", "t", 1, HOUR);
    rig.pop_raw(PopMessageRequestHeader { exp: Some("mine".into()), ..pop }).await;
    for tag in ["other", "mine"] {
        rig.send_tagged("t", tag, tag).await;
    }
    rig.clock.advance(HOUR);
    assert_eq!(sweep(&rig).await, 1);
    assert_eq!(read(&rig, "%DLQ%g", "UNIQ_KEY").await, ["mine"]);
    assert_eq!(rig.drain_ids("g", "t").await, NONE);
}

#[tokio::test]
async fn an_interrupted_job_resumes_after_its_deadline_until_it_fails_or_snoozes() {
    let (stops, itself) = ((HOLDER_WORKS_ON, "false"), ("changedBy", "client"));
    for scales_down in [false, true] {
        let rig = rig_with(&[AFTER_A_MINUTE]).await;
        for interruption in [&[stops][..], &[stops, itself], &[(HOLDER_DIED_WITH, "2")]] {
            send(&rig, "job", &[]).await;
            let later = [interruption, &[("invisibleTime", "1000")]].concat();
            release(&rig, &pop_one(&rig).await, &later).await;
        }
        send(&rig, "never begun", &[]).await;
        rig.clock.advance(HOUR);
        let mut rig = rig.reopen();
        if scales_down {
            rig = scale_down(rig, group("g", &[AFTER_A_MINUTE])).await;
        }
        sweep(&rig).await;
        let resumed = rig.pop("g", "t", 9, HOUR).await;
        assert_eq!(Vec::from_iter(resumed.iter().map(|it| it.id())), ["job"; 3]);
        nack(&rig, &resumed[0]).await;
        release(&rig, &resumed[1], &[itself, ("suspend", "true")]).await;
        release(&rig, &resumed[2], &[("suspend", "true")]).await;
        assert_eq!((sweep(&rig).await, lag(&rig)), (2, 1), "only the undelivered one stays");
    }
}

#[tokio::test]
async fn a_dead_letter_that_is_sent_again_runs_unless_it_gets_a_new_deadline() {
    let rig = rig_with(&[("expire.action", "dead-letter")]).await;
    send(&rig, "late", &[(DEADLINE, &(START_MS + MINUTE).to_string())]).await;
    rig.clock.advance(HOUR);
    assert!(rig.drain_ids("g", "t").await.is_empty());
    rig.group("reader").await;
    let letter = rig.pop("reader", "%DLQ%g", 1, HOUR).await.remove(0).message.properties;
    let own = properties::iter(&letter).filter(|(name, _)| !properties::is_reserved(name));
    let mut copied = Vec::from_iter(own);
    send(&rig, "copy", &copied).await;
    let deadline = (START_MS + 2 * MINUTE).to_string();
    copied.retain(|(name, _)| *name != DEADLINE);
    copied.push((DEADLINE, &deadline));
    send(&rig, "late-again", &copied).await;
    assert_eq!(rig.drain_ids("g", "t").await, ["copy"]);
}
