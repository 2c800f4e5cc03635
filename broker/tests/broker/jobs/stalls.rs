//! Reports keep a job with its worker, and their absence ends the attempt.

use waybill_protocol::group_settings::STALL_TIMEOUT;
use waybill_protocol::internal::jobs::{HandleReport, HandleReports};
use waybill_protocol::internal::members::{MemberList, MemberReport, SidecarReport};
use waybill_protocol::job::Progress;
use waybill_protocol::remoting::{NAMED_BY_CLIENT, VouchBody, VouchRequest};

use super::*;

const PUSH: &str = "host@1@0";
pub(crate) const POLLER: &str = "host@http";
const PROGRAM: &str = "host@1@waybill-work";

fn progress() -> Report {
    Report { progress: Some(Progress::default()), ..Report::default() }
}

/// Returns a rig whose group has a stall timeout of 5 s.
async fn watched(ids: &[&str]) -> Rig {
    let (rig, mut group) = (rig(&[], ids).await, group("g", &[]));
    group.attributes.insert(STALL_TIMEOUT.key.into(), "5000".into());
    rig.group_with(group).await;
    rig
}

pub(crate) async fn receive(rig: &Rig, client: &str, lease_ms: i64) -> Vec<Got> {
    let mut header = rig.pop_command("g", "t", 8, lease_ms);
    header.client_id = Some(client.to_owned()).filter(|id| !id.is_empty());
    let mut pop = Command::request(request::POP_MESSAGE).with_header(&header);
    pop.ext.set(NAMED_BY_CLIENT, (client == POLLER).to_string());
    rig.got(&rig.ok(pop).await)
}

async fn vouch(rig: &Rig, client: &str) {
    let member = MemberReport { client: client.into(), group: "g".into(), ..Default::default() };
    let body =
        VouchBody { sidecar_id: "s".into(), alive: vec![client.into()], ..Default::default() };
    let liveness: VouchRequest = serde_json::from_value(serde_json::json!(body)).unwrap();
    let member_list = Some(MemberList { version: 1, members: vec![member] });
    let report = SidecarReport { liveness, member_list, reached_ms: [].into() };
    rig.ok(Command::request(own::VOUCH_FOR_CLIENTS).with_json(&report)).await;
}

/// Lets time pass, and returns whether the job `a` still runs.
async fn runs_after(rig: &Rig, seconds: u32, vouched: Option<&str>) -> bool {
    for _ in 0..seconds {
        rig.clock.advance(1_000);
        if let Some(client) = vouched {
            vouch(rig, client).await;
        }
        rig.broker.core().settle.end_stalled_attempts();
    }
    status(rig, "a").await.state == JobState::Running
}

#[tokio::test]
async fn only_reports_put_off_a_stall_and_only_a_success_undoes_it() {
    for client in [PUSH, POLLER, PROGRAM, ""] {
        let rig = watched(&["a"]).await;
        let got = receive(&rig, client, MINUTE).await.remove(0);
        for said in [progress(), checkpoint("1"), progress()] {
            assert!(runs_after(&rig, 5, None).await, "{client}");
            report(&rig, &got, said).await;
        }
        assert!(runs_after(&rig, 4, None).await);
        rig.change("g", "t", &got.handle, MINUTE).await.unwrap();
        assert!(!runs_after(&rig, 2, None).await, "{client}");
        let late = try_report(&rig, &got, checkpoint("on SIGTERM")).await;
        assert_eq!(late.code == response::NO_MESSAGE, client == POLLER);
        rig.topic("written-after-the-stall", 1).await;

        let rig = rig.reopen();
        let handle = got.handle.to_string();
        for by in ["renewal", "extension"] {
            let lease = [("extraInfo", handle.as_str()), ("queueId", "0"), ("offset", "0")];
            let fields = [&lease[..], &[("invisibleTime", "60000"), ("changedBy", by)]].concat();
            let change = command(request::CHANGE_MESSAGE_INVISIBLETIME, &fields);
            assert_eq!(rig.call(change).await.code, response::NO_MESSAGE, "{by}");
        }
        assert!(status(&rig, "a").await.error.unwrap().ends_with("--stall-timeout"));
        rig.clock.advance(MINUTE);
        assert_eq!(next(&rig).await.attempt(), 2);
        assert_eq!(rig.ack("g", "t", &got.handle).await, response::SUCCESS);
        assert_eq!(status(&rig, "a").await.state, JobState::Finished);
    }
}

#[tokio::test]
async fn the_time_begins_anew_after_an_outage_of_sidecar_or_broker() {
    let rig = watched(&["a"]).await;
    receive(&rig, PUSH, 10 * MINUTE).await;
    assert!(runs_after(&rig, 4, Some(PUSH)).await);
    assert!(runs_after(&rig, 20, None).await, "the sidecar is frozen");
    assert!(runs_after(&rig, 5, Some(PUSH)).await);
    let rig = rig.reopen();
    assert!(runs_after(&rig, 20, None).await, "the sidecar has yet to find the broker");
    assert!(runs_after(&rig, 5, Some(PUSH)).await);
    assert!(!runs_after(&rig, 2, Some(PUSH)).await);
}

#[tokio::test]
async fn a_job_does_not_stall_while_it_may_wait_in_a_buffer() {
    for client in [PUSH, POLLER, PROGRAM] {
        let rig = watched(&["first", "a"]).await;
        let first = receive(&rig, client, MINUTE).await.remove(0);
        for said in [progress(), progress(), JobOutcome::Succeed.into()] {
            runs_after(&rig, 4, None).await;
            report(&rig, &first, said).await;
        }
        assert_eq!(runs_after(&rig, 5, None).await, client != PROGRAM, "{client}");
        assert!(!runs_after(&rig, 2, None).await);
    }
}

#[tokio::test]
async fn a_report_renews_a_pollers_lease_by_its_length_until_it_has_ended() {
    let rig = rig(&[], &["a"]).await;
    let got = receive(&rig, POLLER, MINUTE).await.remove(0);
    let left_after = async |rig: &Rig, said: Report| {
        rig.clock.advance(40_000);
        report(rig, &got, said).await.until.unwrap() - rig.clock_now()
    };
    assert_eq!(left_after(&rig, progress()).await, MINUTE);
    assert_eq!(left_after(&rig, checkpoint("1")).await, MINUTE);
    left_after(&rig, JobOutcome::Extend { invisible_ms: 10 * MINUTE }.into()).await;
    let rig = rig.reopen();
    rig.clock.advance(5 * MINUTE);
    assert_eq!(left_after(&rig, progress()).await, 10 * MINUTE);
    rig.change("g", "t", &got.handle, 60 * MINUTE).await.unwrap();
    assert_eq!(left_after(&rig, progress()).await, 60 * MINUTE - 40_000, "it is never shortened");
    rig.clock.advance(60 * MINUTE);
    assert_eq!(try_report(&rig, &got, checkpoint("2")).await.code, response::NO_MESSAGE);
    assert_eq!(status(&rig, "a").await.checkpoint.unwrap(), "1");
}

#[tokio::test]
async fn an_outage_does_not_change_the_length_by_which_a_report_renews() {
    // After an outage, a short lease lasts longer than its length, so the first report keeps it.
    for length_ms in [MINUTE, 3_000] {
        let rig = rig(&[], &["a"]).await;
        let mut got = receive(&rig, POLLER, length_ms).await.remove(0);
        let rig = crate::delivery::outages::restart(rig, true, 60 * MINUTE);
        let mut left_ms = Vec::new();
        for _ in 0..3 {
            rig.clock.advance(2_000);
            let entries = vec![HandleReport {
                queue_id: got.handle.queue_id.cast_unsigned(),
                offset: got.handle.offset.cast_unsigned(),
                pop_time: got.handle.pop_time,
                handle_ms: Some(got.handle.invisible_time),
                report: progress(),
                cause: Default::default(),
            }];
            let request = command(own::REPORT_JOBS, &[]).with_json(&HandleReports { entries });
            let answer = rig.ok(request).await.json::<ReportAnswers>().unwrap().entries.remove(0);
            got.handle.invisible_time = answer.invisible_time.unwrap();
            left_ms.push(answer.until.unwrap() - rig.clock_now());
        }
        assert_eq!(left_ms[0] > length_ms, length_ms < MINUTE, "{left_ms:?}");
        assert_eq!(left_ms[1..], [length_ms; 2]);
    }
}

#[tokio::test]
async fn a_report_leaves_a_renewed_lease_to_its_sidecar() {
    let rig = rig(&[], &["a"]).await;
    let got = receive(&rig, PUSH, MINUTE).await.remove(0);
    rig.clock.advance(40_000);
    assert_eq!(report(&rig, &got, progress()).await.until, Some(rig.clock_now() + 20_000));
}
