//! A worker that its own sidecar has lost gets back the jobs that nobody else has begun.

use serde_json::{Value, json};
use waybill_protocol::internal::members::SidecarReport;
use waybill_protocol::job::{JobState, Report, ReportBatch, ReportEntry};
use waybill_protocol::remoting::codes::{own, request};
use waybill_protocol::remoting::{
    CHANGED_BY, ChangeInvisibleTimeRequestHeader, ChangedBy, Command, HOLDER_DIED_WITH,
};

use super::sidecar_outages::{pass_without_polls, pop, restart, status, vouch, working};
use crate::support::{Got, Rig};

const PROGRAM: &str = "pod@waybill-work@1";
const SESSION: &str = "pod@1@session";
const PUSH: &str = "pod@1@0";

async fn send_report(rig: &Rig, mut fields: Value) {
    fields["sidecarId"] = "old".into();
    let report: SidecarReport = serde_json::from_value(fields).unwrap();
    rig.ok(Command::request(own::VOUCH_FOR_CLIENTS).with_json(&report)).await;
}

async fn list(rig: &Rig, client: &str, has_several_jobs: bool) {
    let member = json!({ "client": client, "group": "g", "hasSeveralJobs": has_several_jobs });
    send_report(rig, json!({ "memberList": { "version": 1, "members": [member] } })).await;
}

fn change(job: &Got, by: ChangedBy, died_with: Option<u32>) -> Command {
    let header = ChangeInvisibleTimeRequestHeader {
        consumer_group: "g".into(),
        topic: "t".into(),
        extra_info: job.handle.to_string(),
        offset: job.handle.offset,
        invisible_time: 1_000,
        ..Default::default()
    };
    let mut command = Command::request(request::CHANGE_MESSAGE_INVISIBLETIME).with_header(&header);
    command.ext.set(CHANGED_BY, by.word().unwrap());
    died_with.inspect(|leases| command.ext.set_number(HOLDER_DIED_WITH, *leases));
    command
}

/// Reports a departure and releases the client's job, as a sidecar does.
async fn depart(rig: &Rig, client: &str, job: &Got, reached_ms: u32) {
    pass_without_polls(rig, 1).await;
    send_report(rig, json!({ "gone": [client], "reachedMs": { client: reached_ms } })).await;
    rig.ok(change(job, ChangedBy::Return, Some(1))).await;
    pass_without_polls(rig, 1).await;
}

async fn departed(client: &str, retry_max_times: i32) -> (Rig, Got) {
    let (rig, mut jobs) = working(&[client], true, retry_max_times).await;
    depart(&rig, client, &jobs[0], 0).await;
    (rig, jobs.remove(0))
}

async fn is_back(rig: &Rig, client: &str) -> bool {
    let status = status(rig, client).await;
    (status.state, status.attempts) == (JobState::Running, 1)
}

#[tokio::test]
async fn a_job_goes_back_in_its_attempt_although_a_receive_comes_first() {
    for client in [PROGRAM, SESSION, PUSH] {
        for (retry_max_times, restarts) in [(16, false), (0, false), (16, true), (0, true)] {
            let (rig, _) = departed(client, retry_max_times).await;
            pass_without_polls(&rig, 100).await;
            let rig = if restarts { restart(rig).await } else { rig };
            list(&rig, client, false).await;
            assert!(!is_back(&rig, client).await);
            assert!(pop(&rig, client, true).await.is_none());
            assert_eq!(is_back(&rig, client).await, client != SESSION);
            vouch(&rig, "old", client).await;
            assert!(is_back(&rig, client).await, "{client}, {retry_max_times}, {restarts}");
        }
    }
}

#[tokio::test]
async fn neither_a_renewal_nor_an_orphans_report_keeps_the_job_of_a_dead_worker() {
    for client in [PROGRAM, SESSION] {
        let (rig, job) = departed(client, 16).await;
        rig.call(change(&job, ChangedBy::Renewal, None)).await;
        assert!(!is_back(&rig, client).await);
        let report = Report { checkpoint: Some("half".into()), ..Report::default() };
        let entries =
            vec![ReportEntry { queue_id: 0, offset: 0, pop_time: job.handle.pop_time, report }];
        let mut command = Command::request(own::REPORT_JOBS).with_json(&ReportBatch { entries });
        command.ext.set("consumerGroup", "g");
        command.ext.set("topic", "t");
        rig.ok(command).await;
        assert_eq!(pop(&rig, "new", true).await.is_some(), client == PROGRAM);
    }
}

#[tokio::test]
async fn only_a_worker_that_has_departed_too_waits_for_another() {
    for is_together in [false, true] {
        let (rig, jobs) = working(&[PUSH, PROGRAM], true, 16).await;
        depart(&rig, PUSH, &jobs[0], 0).await;
        if is_together {
            depart(&rig, PROGRAM, &jobs[1], 0).await;
        }
        pass_without_polls(&rig, 40).await;
        if is_together {
            assert!(pop(&rig, PROGRAM, true).await.is_none());
            pass_without_polls(&rig, 10).await;
        }
        assert_eq!(pop(&rig, PROGRAM, true).await.unwrap().id(), PUSH);
        assert!(vouch(&rig, "old", PUSH).await.leases.is_empty());
    }
}

#[tokio::test]
async fn a_job_that_may_be_unknown_to_its_worker_or_finished_does_not_go_back() {
    for (client, reached_ms, seconds, returning) in
        [(PUSH, 1_000, 1, 1), (PUSH, 1_001, 1, 0), (PUSH, 0, 300, 0), (PROGRAM, 0, 3_600, 1)]
    {
        let (rig, jobs) = working(&[client], true, 16).await;
        depart(&rig, client, &jobs[0], reached_ms).await;
        pass_without_polls(&rig, seconds).await;
        assert_eq!(
            vouch(&rig, "old", client).await.leases.len(),
            returning,
            "{reached_ms}, {seconds}"
        );
    }
}

#[tokio::test]
async fn a_job_whose_handler_has_died_meanwhile_does_not_go_back() {
    let (rig, job) = departed(PROGRAM, 16).await;
    rig.ok(change(&job, ChangedBy::Client, Some(2))).await;
    assert!(vouch(&rig, "old", PROGRAM).await.leases.is_empty());
}

#[tokio::test]
async fn a_death_with_the_sidecar_costs_no_attempt_beside_jobs_on_other_brokers() {
    for (has_several_jobs, attempts) in [(false, 2), (true, 1)] {
        let (rig, _) = working(&[PROGRAM], true, 16).await;
        list(&rig, PROGRAM, has_several_jobs).await;
        pass_without_polls(&rig, 40).await;
        pop(&rig, "new", true).await.unwrap();
        assert_eq!(status(&rig, PROGRAM).await.attempts, attempts);
    }
}
