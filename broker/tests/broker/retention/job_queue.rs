//! A job queue keeps its jobs, whatever the other topics do.

use waybill_protocol::deduplication::REPEATS;
use waybill_protocol::internal::job_queue::{Definition, FIELDS, QueueRequest, Settings};
use waybill_protocol::internal::joins::PARENT;
use waybill_protocol::internal::repeats::TaggedReceipts;
use waybill_protocol::internal::schedules::{self, Declared, Expected, ScheduleRequest};
use waybill_protocol::job::{JobName, JobOutcome, JobState, JobStatus, Report, status_request};

use super::pins::{next_round, rebuilt};
use super::*;
use crate::jobs::{codes, command, reports, send};

const DAY: i64 = 24 * HOUR;
const TENANT: &str = "tenant";

/// Creates the job queue `t`.
pub(super) async fn create(rig: &Rig, settings: &Settings) {
    let definition = Definition::new("t", settings).unwrap();
    rig.ok(QueueRequest::Complete(Box::new(definition)).command()).await;
}

pub(super) fn keeping_failed(days: i64) -> Settings {
    let mut settings = Settings::default();
    let field = FIELDS.iter().find(|field| field.name == "keepFailedMs").unwrap();
    settings.set(field, &(days * DAY).into()).unwrap();
    settings
}

/// Ends the next job.
pub(super) async fn end(rig: &Rig, outcome: JobOutcome) {
    let got = rig.pop("t", "t", 1, HOUR).await.pop().expect("a job");
    let error = matches!(outcome, JobOutcome::Fail).then(|| "broken".to_owned());
    let mut request = reports([(&got, Report { error, ..outcome.into() })]);
    request.ext.set("consumerGroup", "t");
    assert_eq!(codes(&rig.ok(request).await), [response::SUCCESS]);
}

pub(super) async fn status(rig: &Rig, id: &str) -> Option<JobStatus> {
    let answer = rig.call(status_request("t", "t", JobName::Id(id), 0)).await;
    (answer.code != response::QUERY_NOT_FOUND).then(|| answer.json().unwrap())
}

/// Sends a job once, and returns whether it was a repeat.
pub(super) async fn is_repeat(rig: &Rig, id: &str) -> bool {
    rig.ok(Command { code: own::SEND_ONCE, ..send(id, &[]) }).await.ext.get(REPEATS).is_some()
}

async fn pass(rig: &Rig, ms: i64) {
    rig.clock.advance(ms);
    rig.broker.apply_topic_retention().await.unwrap();
}

#[tokio::test]
async fn a_failed_job_stays_for_the_chosen_time_and_a_waiting_one_for_good() {
    let mut rig = rig();
    create(&rig, &keeping_failed(30)).await;
    for (id, outcome) in [("failed", JobOutcome::Fail), ("done", JobOutcome::Succeed)] {
        assert!(!is_repeat(&rig, id).await);
        end(&rig, outcome).await;
    }
    rig.send("t", "waiting").await;
    for _ in 0..2 {
        assert_eq!(next_round(&rig).await.moved, 2);
        rig = rebuilt(rig).await;
    }
    pass(&rig, 30 * DAY - 147 * HOUR).await;
    assert_eq!(bounds(&rig, "%DLQ%t").await, (0, 1));
    let failed = status(&rig, "failed").await.expect("the failed job");
    assert_eq!((failed.state, failed.error.as_deref()), (JobState::Failed, Some("broken")));
    assert!(is_repeat(&rig, "failed").await && is_repeat(&rig, "waiting").await);
    assert!(status(&rig, "done").await.is_none());
    pass(&rig, 2 * HOUR).await;
    assert_eq!(bounds(&rig, "%DLQ%t").await, (1, 1));
    assert_eq!(next_round(&rig).await.moved, 1);
    assert!(status(&rig, "failed").await.is_none());
    assert_eq!(rig.drain_ids("t", "t").await, ["waiting"]);
}

#[tokio::test]
async fn by_default_it_stays_until_it_is_redriven_which_needs_only_the_dead_letter() {
    let rig = rig();
    create(&rig, &Settings::default()).await;
    rig.send("t", "failed").await;
    end(&rig, JobOutcome::Fail).await;
    pass(&rig, 4_000 * DAY).await;
    assert_eq!(next_round(&rig).await.moved, 1);
    rig.redrive("t").await;
    assert_eq!(rig.drain_in_order("t", "t").await, ["failed"]);
    assert_eq!(next_round(&rig).await.moved, 0, "a redriven letter is not kept");
}

#[tokio::test]
async fn a_result_that_outlasts_its_message_still_makes_a_repeat() {
    let rig = rig();
    create(&rig, &Settings::default()).await;
    rig.send("t", "an id").await;
    end(&rig, JobOutcome::Succeed).await;
    rig.ok(command(own::PURGE_TOPIC, &[])).await;
    assert!(is_repeat(&rig, "an id").await);
    assert!(!is_repeat(&rig, "an_id").await, "its result has the same key");
}

#[tokio::test]
async fn another_group_keeps_a_job_only_while_its_lease_runs() {
    let rig = rig();
    create(&rig, &Settings::default()).await;
    rig.group("stray").await;
    rig.send("t", "done").await;
    assert_eq!(rig.pop("stray", "t", 1, 100 * HOUR).await.len(), 1);
    end(&rig, JobOutcome::Succeed).await;
    assert_eq!(next_round(&rig).await.moved, 1);
    assert_eq!(next_round(&rig).await.moved, 0);
    assert!(rig.pop("stray", "t", 1, HOUR).await.is_empty());
}

#[tokio::test]
async fn a_snooze_of_a_year_outlasts_retention() {
    let mut rig = rig();
    create(&rig, &Settings::default()).await;
    rig.send("t", "snoozed").await;
    end(&rig, JobOutcome::Snooze { delay_ms: Some(366 * DAY) }).await;
    for _round in 0..2 {
        assert_eq!(next_round(&rig).await.moved, 1);
        rig = rebuilt(rig).await;
    }
    pass(&rig, 366 * DAY - 147 * HOUR).await;
    assert_eq!(status(&rig, "snoozed").await.expect("the job").state, JobState::Retrying);
    assert!(rig.pop("t", "t", 1, HOUR).await.is_empty());
    pass(&rig, 2 * HOUR).await;
    assert_eq!(rig.drain_ids("t", "t").await, ["snoozed"]);
}

#[tokio::test]
async fn only_a_job_queue_takes_a_delay_of_a_year() {
    let delayed =
        |days: i64| send("due", &[(properties::TIMER_DELAY_MS, &(days * DAY).to_string())]);
    let (plain, rig) = (rig(), rig());
    plain.topic("t", 1).await;
    assert_eq!(plain.call(delayed(4)).await.code, response::MESSAGE_ILLEGAL);
    create(&rig, &Settings::default()).await;
    assert_eq!(rig.call(delayed(367)).await.code, response::MESSAGE_ILLEGAL);
    rig.ok(delayed(366)).await;
    assert_eq!(next_round(&rig).await.moved, 1);
    let rig = rebuilt(rig).await;
    assert!(is_repeat(&rig, "due").await);
    pass(&rig, 366 * DAY - 74 * HOUR).await;
    assert_eq!(rig.broker.deliver_due().await.unwrap(), 0);
    pass(&rig, HOUR).await;
    assert_eq!(rig.broker.deliver_due().await.unwrap(), 1);
    for _ in 0..2 {
        next_round(&rig).await;
    }
    assert_eq!(rig.drain_ids("t", "t").await, ["due"]);
}

#[tokio::test]
async fn an_old_failed_job_and_a_long_delay_cost_other_jobs_few_writes() {
    const JOBS: usize = 160;
    let rig = Rig::with(|config| {
        small(config);
        config.log_bytes_max = 4 * SEGMENT;
    });
    create(&rig, &Settings::default()).await;
    fill(&rig, "t", 0, 1).await;
    end(&rig, JobOutcome::Fail).await;
    let year = (365 * DAY).to_string();
    rig.ok(message("t", BODY, &[(properties::TIMER_DELAY_MS, &year)])).await;
    pass(&rig, 29 * DAY).await;
    let before = metric(&rig, "waybill_store_bytes_total");
    let mut segments = 0;
    for number in 1..=JOBS {
        fill(&rig, "t", number, 1).await;
        end(&rig, JobOutcome::Succeed).await;
        segments += dropped(&rig).await;
    }
    let written = metric(&rig, "waybill_store_bytes_total") - before;
    let sent = i64::try_from(JOBS * BODY).unwrap();
    assert!(segments >= 12, "the log has turned over three times");
    assert!(written * 100 <= sent * 125, "{written} bytes written for {sent}");
    assert_eq!(bounds(&rig, "%DLQ%t").await, (0, 1));
    pass(&rig, 337 * DAY).await;
    assert_eq!(rig.broker.deliver_due().await.unwrap(), 1);
}

#[tokio::test]
async fn failed_jobs_that_fill_the_log_stop_sends_until_they_are_dismissed() {
    let rig = Rig::with(|config| {
        small(config);
        config.log_bytes_max = 4 * SEGMENT;
    });
    create(&rig, &Settings::default()).await;
    let mut sent = 0;
    loop {
        rig.broker.truncate_log().await.unwrap();
        let job = Rig::send_command("t", &format!("m{sent}"), None, &"x".repeat(BODY));
        if rig.call(job).await.code == response::SERVICE_NOT_AVAILABLE {
            break;
        }
        end(&rig, JobOutcome::Fail).await;
        sent += 1;
        assert!(sent < 100, "no send is refused");
    }
    assert_eq!(bounds(&rig, "%DLQ%t").await, (0, sent));
    rig.ok(command(own::DISMISS_DEAD_LETTERS, &[("consumerGroup", "t")])).await;
    assert!(dropped(&rig).await > 0);
    rig.send("t", "accepted").await;
}

#[tokio::test]
async fn a_flood_displaces_no_result_and_no_reply_of_others() {
    let rig = Rig::with(|config| {
        small(config);
        config.log_bytes_max = 4 * SEGMENT;
    });
    let (replies, noisy) = ("%TRANSIENT%replies", "%TRANSIENT%noisy");
    create(&rig, &Settings::default()).await;
    rig.topic(replies, 1).await;
    rig.topic(noisy, 1).await;
    rig.send("t", "done").await;
    end(&rig, JobOutcome::Succeed).await;
    rig.send(replies, "reply").await;
    for round in 0..2 {
        fill(&rig, noisy, 50 * round, 50).await;
        assert!(dropped(&rig).await > 0);
    }
    let rig = rebuilt(rig).await;
    assert!(bounds(&rig, noisy).await.0 > 50);
    assert_eq!(bounds(&rig, replies).await, (0, 1));
    assert!(status(&rig, "done").await.expect("its result").ended_at.is_some());

    rig.clock.advance(73 * HOUR);
    fill(&rig, noisy, 100, 50).await;
    assert!(dropped(&rig).await > 0);
    assert!(status(&rig, "done").await.is_none(), "it still ages");
}

#[tokio::test]
async fn the_result_of_a_child_outlasts_its_retention_while_another_broker_is_down() {
    let rig = Rig::with(|config| {
        small(config);
        config.log_bytes_max = 4 * SEGMENT;
    });
    create(&rig, &Settings::default()).await;
    rig.dropping_topic("noisy").await;
    rig.ok(send("root/a/0", &[(PARENT, "t/root")])).await;
    end(&rig, JobOutcome::Succeed).await;

    // The other broker closes every connection.
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let cluster_brokers = listener.local_addr().unwrap().to_string();
    let other = tokio::spawn(async move { while listener.accept().await.is_ok() {} });
    let alone = rig.broker.config().clone();
    rig.broker.reconfigure(&BrokerConfig { cluster_brokers, ..alone.clone() }).unwrap();
    let tasks = tokio::spawn(rig.broker.clone().run_housekeeping());
    let noticed = async {
        while rig.broker.core().state.catalog().topic("rmq_sys_WAYBILL_JOINS").is_none() {
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    };
    tokio::time::timeout(crate::support::LIMIT, noticed).await.unwrap();
    // Without its tasks, the broker keeps what it has noticed, and only the test truncates.
    tasks.abort();
    tasks.await.unwrap_err();
    other.abort();
    rig.broker.reconfigure(&alone).unwrap();

    rig.clock.advance(73 * HOUR);
    fill(&rig, "noisy", 0, 50).await;
    assert!(dropped(&rig).await > 0);
    assert!(status(&rig, "root/a/0").await.expect("its result").ended_at.is_some());
}

#[tokio::test]
async fn a_schedule_outlives_the_segment_that_stored_it() {
    let rig = rig();
    create(&rig, &Settings::default()).await;
    let definition = schedules::Definition::new("0 0 * * *");
    let schedule = Box::new(Declared::new("s".into(), definition));
    rig.ok(ScheduleRequest::Put { schedule, expected: Expected::Any }.command("t")).await;
    next_round(&rig).await;
    let rig = rebuilt(rig).await;
    rig.broker.fire_schedules().await;
    let ids = rig.drain_ids("t", "t").await;
    assert!(matches!(&ids[..], [id] if id.starts_with("cron/s/")), "{ids:?}");
}

pub(super) fn rig_of(segments: u64) -> Rig {
    Rig::with(move |config| {
        small(config);
        config.log_bytes_max = segments * SEGMENT;
    })
}

pub(super) async fn succeed_with(rig: &Rig, bytes: usize) {
    let got = rig.pop("t", "t", 1, HOUR).await.pop().expect("a job");
    let mut request = reports([(&got, super::rows::result(bytes))]);
    request.ext.set("consumerGroup", "t");
    assert_eq!(codes(&rig.ok(request).await), [response::SUCCESS]);
}

/// Pushes everything that is not pinned out of a log of four segments.
pub(super) async fn displace(rig: &Rig) {
    fill(rig, "noisy", 0, 50).await;
    while dropped(rig).await > 0 {}
}

#[tokio::test]
async fn a_chosen_id_outlasts_its_result_until_the_retention_time_ends() {
    let mut rig = rig_of(4);
    create(&rig, &Settings::default()).await;
    rig.dropping_topic("noisy").await;
    let once = |id, own: &[(&str, &str)]| Command { code: own::SEND_ONCE, ..send(id, own) };
    rig.ok(once("order", &[(properties::TAGS, "charge")])).await;
    rig.ok(once("child", &[(PARENT, "t/root")])).await;
    rig.send("t", "generated").await;
    for _ in 0..600 {
        rig.send("t", "other").await;
    }
    // These results are more than the queue may pin.
    for _ in 0..603 {
        succeed_with(&rig, 1_000).await;
    }
    for _ in 0..3 {
        displace(&rig).await;
        rig = rebuilt(rig).await;
        assert!(status(&rig, "order").await.is_none());
        let repeat = rig.ok(once("order", &[])).await;
        let receipts = repeat.json::<TaggedReceipts>().unwrap().receipts;
        assert_eq!(receipts[0].receipt.message_id, "order");
        assert_eq!(receipts[0].tag.as_deref(), Some("charge"));
        rig.clock.advance(23 * HOUR);
    }
    assert!(!is_repeat(&rig, "child").await, "a join must be able to run a lost child again");
    assert!(!is_repeat(&rig, "generated").await);
    rig.clock.advance(4 * HOUR);
    displace(&rig).await;
    assert!(!is_repeat(&rig, "order").await);
}

#[tokio::test]
async fn a_small_queue_keeps_its_results_through_the_flood_of_another() {
    let rig = rig_of(4);
    create(&rig, &Settings::default()).await;
    rig.dropping_topic("noisy").await;
    // A tenth of the log, which is more than the share of the newest results.
    for number in 0..20 {
        rig.send("t", &format!("job-{number}")).await;
        succeed_with(&rig, 20_000).await;
    }
    for _ in 0..2 {
        displace(&rig).await;
        assert!(status(&rig, "job-0").await.expect("its result").ended_at.is_some());
    }
}

#[tokio::test]
async fn the_waiting_jobs_of_a_tenant_pin_no_finished_job() {
    let mut rig = rig_of(4);
    let mut settings = Settings::default();
    let field = FIELDS.iter().find(|field| field.name == "tenantRateLimit").unwrap();
    settings.set(field, &"1/h".into()).unwrap();
    create(&rig, &settings).await;
    for id in ["a", "b", "cancelled", "c"] {
        rig.ok(send(id, &[(TENANT, "acme")])).await;
    }
    end(&rig, JobOutcome::Succeed).await;
    let mut cancel = crate::jobs::cancel("cancelled");
    cancel.ext.set("consumerGroup", "t");
    rig.ok(cancel).await;
    // Three times the log passes, and no send is refused.
    for number in 0..120 {
        rig.ok(message("t", BODY, &[(TENANT, &format!("customer-{number}"))])).await;
        end(&rig, JobOutcome::Succeed).await;
        rig.broker.truncate_log().await.unwrap();
    }
    assert!(rig.broker.core().state.store().segments().len() <= 5);
    assert!(rig.pop("t", "t", 1, HOUR).await.is_empty(), "the rate still applies");
    assert_eq!(counts(&rig, "t").lag, 2);
    for id in ["b", "c"] {
        rig = rebuilt(rig).await;
        assert_eq!(status(&rig, id).await.expect("the job").state, JobState::Waiting);
        rig.clock.advance(HOUR + 60_000);
        assert_eq!(rig.drain_in_order("t", "t").await, [id]);
    }
    assert_eq!(counts(&rig, "t").lag, 0);
}

async fn scheduled(rig: &Rig) -> u64 {
    let request = command(own::BROWSE_JOBS, &[("consumerGroup", "t")]).with_body("{}");
    let answer: serde_json::Value = serde_json::from_slice(&rig.ok(request).await.body).unwrap();
    answer["counts"]["scheduled"].as_u64().unwrap_or(0)
}

#[tokio::test]
async fn cancelled_delays_are_not_counted_and_leave_with_their_segment() {
    let mut rig = rig();
    create(&rig, &Settings::default()).await;
    for (id, days) in [("soon", 1), ("late", 300), ("stays", 300)] {
        rig.ok(send(id, &[(properties::TIMER_DELAY_MS, &(days * DAY).to_string())])).await;
    }
    for id in ["soon", "late", "late"] {
        rig.call(command(own::CANCEL_MESSAGE, &[("consumerGroup", "t"), ("messageId", id)])).await;
    }
    assert_eq!(scheduled(&rig).await, 1);
    rig = rig.reopen();
    assert_eq!(scheduled(&rig).await, 1);
    rig.clock.advance(DAY + HOUR);
    assert_eq!(rig.broker.deliver_due().await.unwrap(), 1);
    assert!(rig.drain_ids("t", "t").await.is_empty());
    assert_eq!(scheduled(&rig).await, 1);
    assert_eq!(next_round(&rig).await.moved, 1, "only the job that is still wanted");
    assert_eq!(scheduled(&rig).await, 1);
}
