//! Schedules at one broker, under a clock that the tests move.

pub(crate) mod cluster;
mod code;
mod model;

use waybill_broker::{Broker, BrokerConfig};
use waybill_protocol::internal::job_queue::{self, QueueRequest, Settings};
use waybill_protocol::internal::schedules::{
    Declared, Definition, Expected, Missed, Overlap, RefusalKind, Schedule, ScheduleAnswer,
    ScheduleRequest,
};
use waybill_protocol::job::JobState;
use waybill_protocol::message::{StoredMessage, properties};
use waybill_protocol::remoting::Command;
use waybill_protocol::remoting::codes::{own, request};
use waybill_store::{Keyspace, QueueKey};

use crate::support::{Rig, START_MS};

/// The tests begin at 08:00 UTC on this day.
const DAY: &str = "2027-01-15";
const MINUTE_MS: i64 = 60_000;
const DAY_MS: i64 = 1_440 * MINUTE_MS;
const EVERY_MINUTE: &str = "* * * * *";

pub(crate) fn create_queue(settings: serde_json::Value) -> Command {
    let mut stated = Settings::default();
    for field in job_queue::FIELDS.iter().filter(|field| settings.get(field.name).is_some()) {
        stated.set(field, &settings[field.name]).unwrap();
    }
    QueueRequest::Complete(Box::new(job_queue::Definition::new("q", &stated).unwrap())).command()
}

async fn rig() -> Rig {
    let rig = Rig::new();
    rig.ok(create_queue(serde_json::json!({}))).await;
    rig
}

fn declared(name: &str, definition: Definition) -> Declared {
    Declared::new(name.into(), definition)
}

pub(crate) fn put(name: &str, definition: Definition) -> ScheduleRequest {
    ScheduleRequest::Put { schedule: Box::new(declared(name, definition)), expected: Expected::Any }
}

fn minutely(missed: Missed) -> Definition {
    Definition { missed, ..Definition::new(EVERY_MINUTE) }
}

fn pause(name: &str, paused: bool) -> ScheduleRequest {
    ScheduleRequest::Pause { name: name.into(), paused }
}

fn delete(name: &str) -> ScheduleRequest {
    ScheduleRequest::Delete { name: name.into(), force: false }
}

fn list() -> ScheduleRequest {
    ScheduleRequest::List { after: None, max: 1_000 }
}

async fn ask(rig: &Rig, request: ScheduleRequest) -> ScheduleAnswer {
    rig.ok(request.command("q")).await.json().unwrap()
}

async fn refusal(rig: &Rig, request: ScheduleRequest) -> (Option<RefusalKind>, String) {
    let answer = rig.call(request.command("q")).await;
    (RefusalKind::of(&answer), answer.remark.unwrap_or_default())
}

async fn get(rig: &Rig, name: &str) -> Schedule {
    ask(rig, ScheduleRequest::Get { name: name.into() }).await.schedules.remove(0)
}

/// Lets time pass in which the broker does nothing, and then lets it catch up.
async fn pass(rig: &Rig, ms: i64) {
    rig.clock.advance(ms);
    rig.broker.fire_schedules().await;
}

/// Returns all jobs that a broker has ever stored.
fn stored(broker: &Broker) -> Vec<StoredMessage> {
    let core = broker.core();
    let store = core.state.store();
    let topic = core.state.catalog().topic("q").unwrap().id;
    let entries =
        (0..10).flat_map(|queue| store.entries(QueueKey { topic, queue }, 0, 9_999).unwrap());
    entries
        .map(|entry| StoredMessage::decode(&mut store.read(entry.position).unwrap()).unwrap())
        .collect()
}

/// Shortens an id of today to `NAME/HH:MM`.
fn short(id: &str) -> String {
    id.replace("cron/", "").replace(&format!("{DAY}T"), "").replace(":00Z", "")
}

fn sent(broker: &Broker) -> Vec<String> {
    let id = |job: StoredMessage| short(properties::get(&job.properties, "UNIQ_KEY").unwrap());
    let mut ids = Vec::from_iter(stored(broker).into_iter().map(id));
    ids.sort();
    ids
}

/// Receives the jobs that wait, and returns their short ids.
async fn work(rig: &Rig) -> Vec<String> {
    Vec::from_iter(rig.drain_ids("q", "q").await.iter().map(|id| short(id)))
}

fn metric(rig: &Rig, series: &str) -> f64 {
    let mut text = String::new();
    let registry = rig.broker.metrics().registry();
    prometheus_client::encoding::text::encode(&mut text, &registry.lock()).unwrap();
    let line = text.lines().find_map(|line| line.strip_prefix(series));
    line.unwrap_or_else(|| panic!("no {series}")).trim().parse().unwrap()
}

#[tokio::test]
async fn each_time_gets_one_job_also_through_a_restart() {
    let rig = rig().await;
    let mut definition = Definition::new("*/2 9 * * *");
    definition.timezone = "Europe/Berlin".into();
    definition.job.body = Some("eu".into());
    definition.job.tag = Some("report".into());
    definition.job.priority = Some(7);
    let next = ask(&rig, put("s", definition.clone())).await.schedules.remove(0).next;
    assert_eq!(next, [2, 4, 6].map(|minutes| START_MS + minutes * MINUTE_MS));
    assert!(!ask(&rig, put("s", definition)).await.changed);
    pass(&rig, 2 * MINUTE_MS - 1).await;
    assert_eq!(sent(&rig.broker), [""; 0]);
    pass(&rig, 1).await;
    assert_eq!(get(&rig, "s").await.last_job.unwrap().state, Some(JobState::Waiting));
    assert_eq!(work(&rig).await, ["s/08:02"]);
    let rig = rig.reopen();
    for _ in 0..3 {
        pass(&rig, MINUTE_MS).await;
    }
    assert_eq!(sent(&rig.broker), ["s/08:02", "s/08:04"]);
    let job = stored(&rig.broker).remove(0);
    let property = |name| properties::get(&job.properties, name).unwrap();
    assert_eq!((&job.body[..], job.queue_id, property("TAGS")), (&b"eu"[..], 7, "report"));
    assert_eq!(property("waybill-tick"), "2027-01-15T08:02:00Z");
}

#[tokio::test]
async fn an_outage_ends_in_neither_silence_nor_a_flood() {
    let rig = rig().await;
    for (name, missed) in [("latest", Missed::Latest), ("all", Missed::All), ("none", Missed::None)]
    {
        ask(&rig, put(name, Definition { missed, ..Definition::new("0 * * * *") })).await;
    }
    pass(&rig, 30 * DAY_MS + 6 * MINUTE_MS).await;
    let jobs = work(&rig).await;
    let count = |name: &str| jobs.iter().filter(|id| id.starts_with(name)).count();
    assert_eq!(["latest", "all", "none"].map(count), [1, 100, 0]);
    assert!(jobs.contains(&"latest/2027-02-14T08:00".to_owned()), "{jobs:?}");
    pass(&rig, 54 * MINUTE_MS).await;
    assert_eq!(work(&rig).await.len(), 3);
}

#[tokio::test]
async fn without_workers_the_jobs_do_not_pile_up() {
    let rig = rig().await;
    ask(&rig, put("all", minutely(Missed::All))).await;
    ask(&rig, put("latest", minutely(Missed::Latest))).await;
    ask(&rig, put("skip", Definition { overlap: Overlap::Skip, ..minutely(Missed::Latest) })).await;
    let early = Definition { missed: Missed::None, ..Definition::new("39,41 9 * * *") };
    ask(&rig, put("none", early)).await;
    pass(&rig, 98 * MINUTE_MS).await;
    for _ in 0..7 {
        pass(&rig, MINUTE_MS).await;
    }
    let mut jobs = work(&rig).await;
    jobs.sort();
    let others = jobs.split_off(100);
    assert_eq!((jobs[0].as_str(), jobs[99].as_str()), ("all/08:06", "all/09:45"));
    assert_eq!(others, ["latest/09:45", "none/09:41", "skip/09:45"]);
}

#[tokio::test]
async fn no_job_is_cancelled_while_the_workers_are_busy() {
    let rig = rig().await;
    rig.send("q", "long").await;
    assert_eq!(rig.pop("q", "q", 1, DAY_MS / 4).await.len(), 1);
    ask(&rig, put("latest", minutely(Missed::Latest))).await;
    ask(&rig, put("none", minutely(Missed::None))).await;
    for _ in 0..7 {
        pass(&rig, MINUTE_MS).await;
    }
    assert_eq!(work(&rig).await.len(), 14);
}

#[tokio::test]
async fn a_job_keeps_its_place_in_a_backlog_that_moves() {
    let rig = rig().await;
    for number in 0..10 {
        rig.send("q", &format!("backlog-{number}")).await;
    }
    ask(&rig, put("latest", Definition::new("1,2 * * * *"))).await;
    ask(&rig, put("none", Definition { missed: Missed::None, ..Definition::new("1 * * * *") }))
        .await;
    for _ in 0..10 {
        pass(&rig, MINUTE_MS / 2).await;
        assert_eq!(rig.pop("q", "q", 1, DAY_MS / 4).await.len(), 1);
        pass(&rig, MINUTE_MS / 2).await;
    }
    assert_eq!(work(&rig).await, ["latest/08:01", "latest/08:02", "none/08:01"]);
}

#[tokio::test]
async fn a_restart_takes_no_place_that_a_job_has_earned_and_gives_none() {
    for (has_had_room, expected) in [(true, &["s/08:01", "s/08:02"][..]), (false, &["s/08:02"][..])]
    {
        let rig = rig().await;
        rig.send("q", "backlog").await;
        ask(&rig, put("s", minutely(Missed::Latest))).await;
        pass(&rig, MINUTE_MS).await;
        pass(&rig, 1_000).await;
        if has_had_room {
            assert_eq!(rig.pop("q", "q", 1, DAY_MS / 4).await[0].id(), "backlog");
        }
        pass(&rig, 1_000).await;
        let rig = rig.reopen();
        pass(&rig, MINUTE_MS).await;
        let mut jobs = work(&rig).await;
        jobs.retain(|id| id != "backlog");
        assert_eq!(jobs, expected);
    }
}

#[tokio::test]
async fn with_a_free_worker_each_time_keeps_its_job_unless_it_overlaps() {
    let rig = rig().await;
    ask(&rig, put("allow", minutely(Missed::Latest))).await;
    ask(&rig, put("skip", Definition { overlap: Overlap::Skip, ..minutely(Missed::Latest) })).await;
    for _ in 0..3 {
        rig.clock.advance(MINUTE_MS);
        // The worker takes at most one job, and finishes none.
        rig.pop("q", "q", 1, DAY_MS / 4).await;
        pass(&rig, 0).await;
    }
    assert_eq!(sent(&rig.broker), ["allow/08:01", "allow/08:02", "allow/08:03", "skip/08:01"]);
    let times =
        |outcome| format!("waybill_schedule_times_total{{topic=\"q\",outcome=\"{outcome}\"}}");
    let counts = ["sent", "overlapped", "missed"].map(|outcome| metric(&rig, &times(outcome)));
    assert_eq!(counts, [4.0, 2.0, 0.0]);
}

#[tokio::test]
async fn a_change_a_pause_and_a_deletion_take_effect_at_once() {
    let rig = rig().await;
    let all = |cron| Definition { missed: Missed::All, ..Definition::new(cron) };
    ask(&rig, put("s", all("1,2 * * * *"))).await;
    // Both changes arrive after a time is due, and before it has fired.
    rig.clock.advance(MINUTE_MS + 5);
    ask(&rig, put("s", all("1,2,3 * * * *"))).await;
    pass(&rig, 0).await;
    rig.clock.advance(MINUTE_MS);
    ask(&rig, put("s", all("3-59 * * * *"))).await;
    pass(&rig, MINUTE_MS).await;
    assert!(ask(&rig, pause("s", true)).await.schedules[0].next.is_empty());
    ask(&rig, put("s", all(EVERY_MINUTE))).await;
    pass(&rig, 2 * MINUTE_MS).await;
    ask(&rig, pause("s", false)).await;
    pass(&rig, MINUTE_MS).await;
    assert!(ask(&rig, delete("s")).await.changed);
    pass(&rig, MINUTE_MS).await;
    ask(&rig, put("s", all(EVERY_MINUTE))).await;
    pass(&rig, MINUTE_MS).await;
    assert_eq!(sent(&rig.broker), ["s/08:01", "s/08:03", "s/08:06", "s/08:08"]);
}

#[tokio::test]
async fn a_run_by_hand_and_bulk_actions_leave_the_plan_alone() {
    let rig = rig().await;
    let next = ask(&rig, put("s", minutely(Missed::Latest))).await.schedules.remove(0).next;
    for _repetition in 0..2 {
        let run = ask(&rig, ScheduleRequest::Run { name: "s".into(), id: "by-hand".into() }).await;
        assert_eq!(run.job_id.unwrap(), "by-hand");
    }
    for (code, action) in
        [(own::CHANGE_JOBS, "run"), (own::CHANGE_JOBS, "cancel"), (own::PURGE_TOPIC, "")]
    {
        assert_eq!(sent(&rig.broker), ["by-hand"]);
        let mut bulk = Command::request(code).with_body("{}");
        for (name, value) in [("consumerGroup", "q"), ("topic", "q"), ("action", action)] {
            bulk.ext.set(name, value);
        }
        rig.ok(bulk).await;
    }
    assert_eq!(get(&rig, "s").await.next, next);
    pass(&rig, MINUTE_MS).await;
    assert_eq!(work(&rig).await, ["s/08:01"]);
}

#[tokio::test]
async fn a_full_queue_makes_a_schedule_late_and_does_not_end_it() {
    let rig = Rig::new();
    rig.ok(create_queue(serde_json::json!({ "maxUnfinished": 1 }))).await;
    ask(&rig, put("s", Definition::new("1 * * * *"))).await;
    rig.send("q", "filler").await;
    pass(&rig, MINUTE_MS).await;
    pass(&rig, 7 * MINUTE_MS).await;
    let late = get(&rig, "s").await;
    assert!(late.error.is_some_and(|error| error.contains("unfinished")));
    assert_eq!(late.next[0], START_MS + MINUTE_MS);
    assert_eq!(metric(&rig, "waybill_schedule_late_seconds{topic=\"q\"}"), 420.0);
    assert_eq!(rig.drain_in_order("q", "q").await, ["filler"]);
    pass(&rig, MINUTE_MS).await;
    assert_eq!(get(&rig, "s").await.error, None);
    assert_eq!(work(&rig).await, ["s/08:01"]);
    assert_eq!(metric(&rig, "waybill_schedule_late_seconds{topic=\"q\"}"), 0.0);
}

#[tokio::test]
async fn a_schedule_outlasts_retention_and_ends_with_its_queue() {
    let rig = Rig::with(|config| {
        config.mapped_file_size_commit_log = 1 << 20;
        config.max_message_size = 1 << 18;
    });
    rig.ok(create_queue(serde_json::json!({}))).await;
    ask(&rig, put("leap", Definition::new("0 0 29 2 *"))).await;
    rig.topic("filler", 1).await;
    for _ in 0..40 {
        rig.ok(Rig::send_command("filler", "id", None, &"x".repeat(100_000))).await;
    }
    let delete_topic = |name: &str| {
        let mut command = Command::request(request::DELETE_TOPIC_IN_BROKER);
        command.ext.set("topic", name);
        command
    };
    rig.ok(delete_topic("filler")).await;
    for _ in 0..100 {
        rig.clock.advance(DAY_MS / 24);
        rig.broker.truncate_log().await.unwrap();
    }
    assert!(rig.broker.core().state.store().read(0).is_err());
    let rig = rig.reopen();
    pass(&rig, 420 * DAY_MS).await;
    assert_eq!(work(&rig).await, ["leap/2028-02-29T00:00"]);
    rig.ok(delete_topic("q")).await;
    rig.ok(create_queue(serde_json::json!({}))).await;
    assert_eq!(ask(&rig, list()).await.schedules, []);
    pass(&rig, 0).await;
    assert_eq!(rig.broker.core().state.store().scan(Keyspace::Meta, b"schedule/").unwrap(), []);
}

#[tokio::test]
async fn a_clock_that_was_a_year_ahead_silences_no_schedule() {
    let rig = rig().await;
    ask(&rig, put("s", minutely(Missed::Latest))).await;
    rig.clock.step(365 * DAY_MS);
    pass(&rig, 0).await;
    rig.clock.step(-365 * DAY_MS);
    let rig = rig.reopen();
    pass(&rig, 0).await;
    pass(&rig, MINUTE_MS).await;
    assert_eq!(sent(&rig.broker), ["s/08:01", "s/2028-01-15T08:00"]);
}

#[tokio::test]
async fn a_schedule_goes_on_when_the_clock_goes_back_and_doubles_no_time() {
    let rig = rig().await;
    ask(&rig, put("s", minutely(Missed::Latest))).await;
    rig.clock.step(120 * MINUTE_MS);
    pass(&rig, 0).await;
    assert_eq!(work(&rig).await, ["s/10:00"]);
    rig.clock.step(-120 * MINUTE_MS);
    pass(&rig, 0).await;
    pass(&rig, MINUTE_MS).await;
    assert_eq!(work(&rig).await, ["s/08:01"]);
    pass(&rig, 119 * MINUTE_MS).await;
    pass(&rig, MINUTE_MS).await;
    assert_eq!(sent(&rig.broker), ["s/08:01", "s/10:00", "s/10:01"]);
}

#[tokio::test]
async fn invalid_and_surplus_schedules_are_refused_with_the_cause() {
    let rig = Rig::with(|config: &mut BrokerConfig| config.max_schedules_per_queue = 3);
    rig.ok(create_queue(serde_json::json!({}))).await;
    type Change = fn(&mut Definition);
    let cases: [(Change, &str); 8] = [
        (|wrong| wrong.cron = "0 0 30 2 *".into(), "never fires"),
        (|wrong| wrong.cron = "@daily".into(), "five fields"),
        (|wrong| wrong.cron = "61 * * * *".into(), "invalid cron expression"),
        (|wrong| wrong.timezone = "Europe/Atlantis".into(), "zone \"Europe/Atlantis\""),
        (|wrong| wrong.job.message_group = Some("key".into()), "not ordered"),
        (|wrong| wrong.job.tag = Some("a\u{1}b".into()), "control character"),
        (|wrong| drop(wrong.job.properties.insert("TAGS".into(), "x".into())), "system"),
        (|wrong| wrong.target = Some("q".into()), "another queue"),
    ];
    for (change, cause) in cases {
        let mut definition = minutely(Missed::Latest);
        change(&mut definition);
        let (kind, text) = refusal(&rig, put("s", definition)).await;
        assert!(kind == Some(RefusalKind::Invalid) && text.contains(cause), "{text}");
    }
    for name in ["c", "a", "b", "a"] {
        ask(&rig, put(name, minutely(Missed::Latest))).await;
    }
    assert_eq!(refusal(&rig, put("d", minutely(Missed::All))).await.0, Some(RefusalKind::TooMany));
    assert_eq!(refusal(&rig, pause("d", true)).await.0, Some(RefusalKind::NotFound));
    let first = ask(&rig, ScheduleRequest::List { after: None, max: 2 }).await;
    let rest = ask(&rig, ScheduleRequest::List { after: first.next, max: 2 }).await;
    let names = first.schedules.iter().chain(&rest.schedules).map(|one| one.name.as_str());
    assert_eq!((Vec::from_iter(names), &rest.next), (vec!["a", "b", "c"], &None));
}
