//! The status of a job, the wait for its end, and lists.

use waybill_protocol::deduplication::{BY, UNFINISHED, WINDOW};
use waybill_protocol::expiry::DEADLINE;
use waybill_protocol::group_settings::ON_EXPIRY;
use waybill_protocol::job::{Progress, WAIT_MS_MAX};
use waybill_protocol::remoting::CreateTopicRequestHeader;

use super::*;
use crate::lite;

#[tokio::test]
async fn each_state_shows_by_id_by_key_and_in_its_list() {
    let ids = ["running", "retrying", "succeeded", "failed", "cancelled", "waiting"];
    for switches in [&[RESULTS][..], &[]] {
        let rig = rig(switches, &ids).await;
        assert_eq!(status(&rig, "waiting").await.reason.unwrap().label(), "no_consumer");
        let later = [(properties::KEYS, "key-scheduled"), (properties::TIMER_DELAY_SEC, "600")];
        rig.ok(send("scheduled", &later)).await;
        let progress = Some(Progress { fraction: Some(0.5), text: "pass 2".into() });
        let said = [
            Report { progress: progress.clone(), ..Report::default() },
            JobOutcome::Retry { delay_ms: Some(MINUTE) }.into(),
            JobOutcome::Succeed.into(),
            failure("hopeless"),
        ];
        rig.ok(reports(rig.pop("g", "t", 4, MINUTE).await.iter().zip(said))).await;
        rig.ok(cancel("cancelled")).await;
        for id in ids.into_iter().chain(["scheduled"]) {
            let (job, key) = (status(&rig, id).await, format!("key-{id}"));
            let by_key = rig.ok(status_request("g", "t", JobName::Key(&key), 0)).await;
            assert_eq!(by_key.json::<JobStatus>().unwrap(), job);
            if id == "succeeded" && switches.is_empty() {
                assert_eq!(job.state, JobState::Finished);
                continue;
            }
            assert_eq!(job.state.word(), id);
            let listed = list(&rig, job.state, 10).await.jobs;
            assert_eq!(listed.into_iter().flat_map(|job| job.keys).collect::<Vec<_>>(), [key]);
            assert!(list(&rig, job.state, 0).await.truncated, "{id}");
        }
        let running = status(&rig, "running").await;
        assert_eq!((running.progress, running.worker.unwrap()), (progress, "client-1".into()));
        assert_eq!(status(&rig, "failed").await.error.unwrap(), "hopeless");
    }
}

#[tokio::test]
async fn a_wait_ends_with_the_job_also_if_that_came_first_and_an_unknown_id_does_not_wait() {
    let rig = rig(&[RESULTS], &["job"]).await;
    let wait = |id| rig.woken(status_request("g", "t", JobName::Id(id), WAIT_MS_MAX));
    assert_eq!(wait("typo").await.code, response::QUERY_NOT_FOUND);
    let brief = rig.ok(status_request("g", "t", JobName::Id("job"), 1)).await;
    assert_eq!(brief.json::<JobStatus>().unwrap().state, JobState::Waiting);
    let work = async { report(&rig, &next(&rig).await, success("42")).await };
    let (early, _) = tokio::join!(wait("job"), work);
    rig.ok(command(own::PURGE_TOPIC, &[])).await;
    for answer in [early, wait("job").await] {
        assert_eq!(answer.json::<JobStatus>().unwrap().result.unwrap(), "42");
    }
}

#[tokio::test]
async fn a_job_whose_workers_said_nothing_still_has_a_cause() {
    for switches in [&[RESULTS][..], &[]] {
        let rig = rig(switches, &["job"]).await;
        for _ in 0..2 {
            report(&rig, &next(&rig).await, RETRY_NOW.into()).await;
        }
        assert!(rig.pop("g", "t", 1, MINUTE).await.is_empty());
        let job = status(&rig, "job").await;
        assert_eq!(job.state, JobState::Failed);
        assert!(job.error.unwrap().starts_with("no attempt is left"));
    }
}

#[tokio::test]
async fn a_key_names_its_unfinished_job_behind_many_finished_ones() {
    let rig = rig(&[], &[]).await;
    for id in 0..32 {
        rig.ok(send(&id.to_string(), &[(properties::KEYS, "same")])).await;
        rig.clock.advance(1);
    }
    let got = rig.pop("g", "t", 32, MINUTE).await;
    rig.ok(reports(got[2..].iter().map(|it| (it, JobOutcome::Succeed.into())))).await;
    let job: JobStatus =
        rig.ok(status_request("g", "t", JobName::Key("same"), 0)).await.json().unwrap();
    assert_eq!((job.message_id.as_str(), job.other_unfinished), ("1", 1));
}

#[tokio::test]
async fn a_key_names_a_delayed_job_that_has_joined_its_queue_behind_many_finished_ones() {
    let rig = rig(&[], &[]).await;
    let key = (properties::KEYS, "same");
    rig.ok(send("delayed", &[key, (properties::TIMER_DELAY_SEC, "60")])).await;
    futures::future::join_all((0..600).map(|id| rig.ok(send(&id.to_string(), &[key])))).await;
    reset(&rig, ResetTo::Latest).await;
    rig.ok(send("other", &[])).await;
    rig.clock.advance(2 * MINUTE);
    rig.broker.deliver_due().await.unwrap();
    let job = rig.ok(status_request("g", "t", JobName::Key("same"), 0)).await;
    assert_eq!(job.json::<JobStatus>().unwrap().message_id, "delayed");
}

#[tokio::test]
async fn a_unique_key_names_the_replacement_of_an_overdue_job() {
    let rig = rig(&[], &[]).await;
    let attributes = Some(format!("+{UNFINISHED}=true,+{BY}=key,+{WINDOW}=1000"));
    let header = CreateTopicRequestHeader { attributes, ..CreateTopicRequestHeader::new("t", 1) };
    rig.ok(Command::request(request::UPDATE_AND_CREATE_TOPIC).with_header(&header)).await;
    let mut expiring = group("g", &[RESULTS]);
    expiring.attributes.insert(ON_EXPIRY.key.into(), "drop".into());
    rig.group_with(expiring).await;
    assert!(rig.pop("g", "t", 1, MINUTE).await.is_empty());
    let (key, deadline) = ((properties::KEYS, "same"), (rig.clock_now() + MINUTE).to_string());
    rig.ok(send("old", &[key, (properties::TIMER_DELAY_SEC, "600"), (DEADLINE, &deadline)])).await;
    rig.clock.advance(2 * MINUTE);
    rig.ok(send("new", &[key])).await;
    report(&rig, &next(&rig).await, success("")).await;
    let job = rig.ok(status_request("g", "t", JobName::Key("same"), 0)).await;
    assert_eq!(job.json::<JobStatus>().unwrap().message_id, "new");
}

#[tokio::test]
async fn jobs_of_lite_topics_have_checkpoints_and_their_own_positions() {
    let rig = lite::prepared(Rig::new(), "", &[(RESULTS.key, "true")]).await;
    lite::subscribe(&rig, "c", &["b"]).await;
    lite::send(&rig, "a1 b1").await;
    let again = Report { outcome: RETRY_NOW, ..checkpoint("half") };
    report(&rig, &lite::pop(&rig, "c", 1).await[0], again).await;
    let got = lite::pop(&rig, "c", 1).await;
    assert_eq!(property(&got[0], CHECKPOINT), Some("half"));
    lite::ack(&rig, &got).await;
    for (id, state) in [("a1", JobState::Waiting), ("b1", JobState::Succeeded)] {
        let answer = rig.ok(status_request("g", "p", JobName::Id(id), 0)).await;
        assert_eq!(answer.json::<JobStatus>().unwrap().state, state);
    }
}
