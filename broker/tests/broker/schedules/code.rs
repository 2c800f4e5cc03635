//! Schedules that workers' code or a JobQueue defines, and the ticks of 0.4.0.

use waybill_protocol::internal::schedules::{Declaration, Owner};
use waybill_protocol::remoting::VouchBody;

use super::*;

fn declaration(owner: Owner, is_start: bool, schedules: &[(&str, &str)]) -> Declaration {
    let schedules = schedules.iter().map(|(name, cron)| declared(name, Definition::new(cron)));
    let schedules = schedules.collect();
    Declaration { owner, schedules, is_start, tick: None, worker: None, is_leaving: false }
}

/// Sends the first list of a worker with this session.
async fn start(rig: &Rig, worker: &str, schedules: Vec<Declared>) -> ScheduleAnswer {
    let worker = Some(worker.to_owned());
    let list = Declaration { worker, schedules, ..declaration(Owner::Code, true, &[]) };
    ask(rig, ScheduleRequest::Declare(list)).await
}

async fn leave(rig: &Rig, worker: &str) {
    let worker = Some(worker.to_owned());
    let list = Declaration { worker, is_leaving: true, ..declaration(Owner::Code, false, &[]) };
    ask(rig, ScheduleRequest::Declare(list)).await;
}

fn with_body(cron: &str, body: &str) -> Definition {
    let mut definition = Definition::new(cron);
    definition.job.body = Some(body.into());
    definition
}

async fn state(rig: &Rig, is_start: bool, schedules: &[(&str, &str)]) -> ScheduleAnswer {
    ask(rig, ScheduleRequest::Declare(declaration(Owner::Code, is_start, schedules))).await
}

async fn crons(rig: &Rig) -> Vec<String> {
    let all = ask(rig, list()).await.schedules.into_iter();
    all.map(|one| format!("{} {}", one.name, one.definition.cron)).collect()
}

#[tokio::test]
async fn a_rollout_and_a_rollback_end_with_the_code_that_stays() {
    let rig = rig().await;
    let old = [("changed", "0 1 * * *"), ("removed", "0 2 * * *")];
    let new = [("added", "0 3 * * *"), ("changed", "0 4 * * *")];
    state(&rig, true, &old).await;
    ask(&rig, pause("changed", true)).await;
    state(&rig, true, &new).await;
    for _ in 0..10 {
        assert!(!state(&rig, false, &old).await.changed && !state(&rig, false, &new).await.changed);
        pass(&rig, MINUTE_MS).await;
        assert_eq!(
            crons(&rig).await,
            ["added 0 3 * * *", "changed 0 4 * * *", "removed 0 2 * * *"]
        );
    }
    // The new workers are taken back, and no old one restarts.
    for _ in 0..3 {
        state(&rig, false, &old).await;
        pass(&rig, MINUTE_MS).await;
    }
    assert_eq!(crons(&rig).await, ["changed 0 1 * * *", "removed 0 2 * * *"]);
    assert!(get(&rig, "changed").await.paused);
    // A pool at zero keeps its schedules. One short life of a worker without them ends them.
    pass(&rig, 7 * DAY_MS).await;
    assert_eq!(crons(&rig).await.len(), 2);
    state(&rig, true, &[]).await;
    pass(&rig, 3 * MINUTE_MS).await;
    assert_eq!(crons(&rig).await, [""; 0]);
}

#[tokio::test]
async fn a_schedule_waits_once_its_last_worker_has_missed_a_list() {
    let rig = rig().await;
    let old = [("s", EVERY_MINUTE)];
    state(&rig, true, &old).await;
    for _ in 0..2 {
        state(&rig, false, &[]).await;
        pass(&rig, MINUTE_MS).await;
    }
    assert_eq!(sent(&rig.broker), ["s/08:01"]);
    state(&rig, false, &old).await;
    pass(&rig, MINUTE_MS / 2).await;
    assert_eq!(sent(&rig.broker), ["s/08:01", "s/08:02"]);
}

#[tokio::test]
async fn the_last_list_before_a_pool_at_zero_does_not_undo_a_rollout() {
    let rig = rig().await;
    let old = [("changed", "0 1 * * *")];
    state(&rig, true, &old).await;
    state(&rig, true, &[("added", "0 3 * * *"), ("changed", "0 4 * * *")]).await;
    state(&rig, false, &old).await;
    pass(&rig, DAY_MS).await;
    assert_eq!(crons(&rig).await, ["added 0 3 * * *", "changed 0 4 * * *"]);
    assert_eq!(sent(&rig.broker).len(), 2);
}

#[tokio::test]
async fn a_pool_at_zero_runs_no_job_of_a_schedule_that_its_new_code_lacks() {
    let rig = rig().await;
    let old = [("kept", "0 9 * * *"), ("removed", "0 9 * * *")];
    state(&rig, true, &old).await;
    pass(&rig, 61 * MINUTE_MS).await;
    state(&rig, true, &old[..1]).await;
    assert_eq!(work(&rig).await, ["kept/09:00"]);
}

#[tokio::test]
async fn a_removed_schedule_sends_no_job_once_its_last_worker_has_drained() {
    let rig = rig().await;
    let old = || vec![declared("s", minutely(Missed::Latest))];
    rig.clock.advance(MINUTE_MS - 1_000);
    start(&rig, "old@1", old()).await;
    start(&rig, "old@2", old()).await;
    start(&rig, "new@3", Vec::new()).await;
    leave(&rig, "old@1").await;
    pass(&rig, 1_000).await;
    assert_eq!(sent(&rig.broker), ["s/08:01"]);
    // Its last list comes after that of the new worker.
    start(&rig, "old@2", old()).await;
    leave(&rig, "old@2").await;
    pass(&rig, MINUTE_MS).await;
    assert_eq!(sent(&rig.broker), ["s/08:01"]);
}

#[tokio::test]
async fn after_a_rollback_the_next_list_restores_the_old_definition() {
    let rig = rig().await;
    let old = [("s", "0 1 * * *")];
    state(&rig, true, &old).await;
    start(&rig, "new@2", vec![declared("s", Definition::new("0 2 * * *"))]).await;
    assert!(!state(&rig, false, &old).await.changed);
    leave(&rig, "new@2").await;
    state(&rig, false, &old).await;
    assert_eq!(crons(&rig).await, ["s 0 1 * * *"]);
}

#[tokio::test]
async fn a_list_ends_with_the_session_of_its_worker() {
    let rig = Rig::with(|config| config.client_gone_after = 30_000);
    rig.ok(create_queue(serde_json::json!({}))).await;
    start(&rig, "old@1", vec![declared("s", minutely(Missed::Latest))]).await;
    start(&rig, "new@2", Vec::new()).await;
    let session = vec!["old@1+q@session".to_owned()];
    let sidecar = VouchBody { sidecar_id: "sidecar".into(), ..VouchBody::default() };
    let alive = VouchBody { alive: session.clone(), ..sidecar.clone() };
    for body in [alive, VouchBody { gone: session, ..sidecar }] {
        rig.ok(Command::request(own::VOUCH_FOR_CLIENTS).with_json(&body)).await;
    }
    pass(&rig, MINUTE_MS).await;
    assert_eq!(sent(&rig.broker), [""; 0]);
}

#[tokio::test]
async fn a_pool_at_zero_runs_the_jobs_that_its_new_code_defines() {
    let rig = rig().await;
    let names = ["job", "kept", "times", "wider"];
    let old = names.map(|name| declared(name, with_body("0 9 * * *", "old")));
    start(&rig, "old@1", old.to_vec()).await;
    leave(&rig, "old@1").await;
    pass(&rig, 61 * MINUTE_MS).await;
    assert_eq!(sent(&rig.broker).len(), 4);
    let new = vec![
        declared("job", with_body("0 9 * * *", "new")),
        declared("kept", with_body("0 9 * * *", "old")),
        declared("times", with_body("0 10 * * *", "old")),
        declared("wider", with_body("0 9,12 * * *", "old")),
    ];
    start(&rig, "new@2", new).await;
    let rig = rig.reopen();
    pass(&rig, 0).await;
    assert_eq!(work(&rig).await, ["job/09:00/2", "kept/09:00", "wider/09:00"]);
    let job = stored(&rig.broker).pop().unwrap();
    assert_eq!(&job.body[..], b"new");
    assert_eq!(properties::get(&job.properties, "waybill-tick"), Some("2027-01-15T09:00:00Z"));
}

#[tokio::test]
async fn a_timeout_above_the_queues_is_refused_except_in_code() {
    let rig = Rig::new();
    rig.ok(create_queue(serde_json::json!({ "jobTimeoutMs": 60_000 }))).await;
    ask(&rig, put("equal", with_timeout(60_000))).await;
    let long = declared("long", with_timeout(60_001));
    let mut resource = declaration(Owner::Operator, true, &[]);
    resource.schedules.push(long.clone());
    for request in [put("long", with_timeout(60_001)), ScheduleRequest::Declare(resource)] {
        let (kind, text) = refusal(&rig, request).await;
        assert!(kind == Some(RefusalKind::Invalid) && text.contains("exceeds that of"), "{text}");
    }
    let answer = start(&rig, "worker@1", vec![long]).await;
    assert!(answer.changed && answer.warnings.concat().contains("exceeds that of"));
}

#[tokio::test]
async fn a_queue_without_a_timeout_has_that_of_the_sidecar() {
    let rig = rig().await;
    let definition = with_timeout(DAY_MS);
    assert_eq!(refusal(&rig, put("s", definition.clone())).await.0, Some(RefusalKind::Invalid));
    let schedule =
        Box::new(Declared { sidecar_timeout_ms: Some(DAY_MS), ..declared("s", definition) });
    assert!(ask(&rig, ScheduleRequest::Put { schedule, expected: Expected::Any }).await.changed);
}

fn with_timeout(timeout_ms: i64) -> Definition {
    let mut definition = Definition::new(EVERY_MINUTE);
    definition.job.properties.insert("WAYBILL_JOB_TIMEOUT_MS".into(), timeout_ms.to_string());
    definition
}

#[tokio::test]
async fn a_schedule_has_one_owner() {
    let rig = rig().await;
    let by_operator =
        |schedules| ScheduleRequest::Declare(declaration(Owner::Operator, true, schedules));
    ask(&rig, put("api", Definition::new("0 1 * * *"))).await;
    ask(&rig, by_operator(&[("resource", "0 2 * * *")])).await;
    let answer = state(&rig, true, &[("api", "0 9 * * *"), ("code", "0 3 * * *")]).await;
    assert!(answer.warnings.concat().contains("api of q belongs to a command"));
    for name in ["code", "resource"] {
        for change in [put(name, minutely(Missed::All)), delete(name)] {
            assert_eq!(refusal(&rig, change).await.0, Some(RefusalKind::Conflict));
        }
    }
    pass(&rig, 10 * MINUTE_MS).await;
    assert_eq!(crons(&rig).await, ["api 0 1 * * *", "code 0 3 * * *", "resource 0 2 * * *"]);
    ask(&rig, by_operator(&[])).await;
    ask(&rig, ScheduleRequest::Delete { name: "code".into(), force: true }).await;
    assert_eq!(crons(&rig).await, ["api 0 1 * * *"]);
}

#[tokio::test]
async fn the_ticks_and_jobs_of_an_old_library_double_and_lose_no_time() {
    let rig = rig().await;
    let hand_over = |time: &str| {
        let mut list = declaration(Owner::Code, false, &[]);
        list.schedules.push(declared("s", minutely(Missed::All)));
        list.tick = Some(("s".into(), format!("{DAY}T{time}:00Z")));
        ask(&rig, ScheduleRequest::Declare(list))
    };
    // An old worker has sent the job of 07:58, and has left the ticks from there on.
    rig.send("q", &format!("cron/s/{DAY}T07:58:00Z")).await;
    hand_over("07:58").await;
    assert_eq!(sent(&rig.broker), ["s/07:58", "s/07:59", "s/08:00"]);
    // Another one is quicker than the broker.
    rig.clock.advance(MINUTE_MS);
    rig.send("q", &format!("cron/s/{DAY}T08:01:00Z")).await;
    pass(&rig, MINUTE_MS).await;
    for time in ["07:59", "08:00", "08:01", "08:02"] {
        hand_over(time).await;
    }
    assert_eq!(sent(&rig.broker), ["s/07:58", "s/07:59", "s/08:00", "s/08:01", "s/08:02"]);
}

#[tokio::test]
async fn a_removed_schedule_shows_no_next_time() {
    let rig = rig().await;
    start(&rig, "old@1", vec![declared("s", minutely(Missed::Latest))]).await;
    start(&rig, "new@2", Vec::new()).await;
    assert_eq!(get(&rig, "s").await.next.len(), 3);
    leave(&rig, "old@1").await;
    let removed = get(&rig, "s").await;
    assert!(removed.next.is_empty() && removed.error.unwrap().contains("no longer have"));
}

/// Gives a new queue the schedule `s`, which sends to `q`.
async fn schedule_from(rig: &Rig, queue: &str, overlap: Overlap) {
    let definition = job_queue::Definition::new(queue, &Settings::default()).unwrap();
    rig.ok(QueueRequest::Complete(Box::new(definition)).command()).await;
    let definition = Definition { target: Some("q".into()), overlap, ..minutely(Missed::All) };
    let schedules = vec![declared("s", definition)];
    let list = Declaration { schedules, ..declaration(Owner::Code, true, &[]) };
    rig.ok(ScheduleRequest::Declare(list).command(queue)).await;
}

#[tokio::test]
async fn schedules_of_one_name_that_send_to_one_queue_share_no_id_and_no_key() {
    let rig = rig().await;
    ask(&rig, put("s", Definition { overlap: Overlap::Skip, ..minutely(Missed::All) })).await;
    for queue in ["eu", "us"] {
        schedule_from(&rig, queue, Overlap::Skip).await;
    }
    for _ in 0..2 {
        pass(&rig, MINUTE_MS).await;
        assert_eq!(sent(&rig.broker), ["eu/s/08:01", "s/08:01", "us/s/08:01"]);
    }
}

#[tokio::test]
async fn a_time_with_an_old_tick_keeps_its_id_in_another_queue() {
    let rig = rig().await;
    schedule_from(&rig, "eu", Overlap::Allow).await;
    rig.send("eu", &format!("tick/s/{DAY}T08:01:00Z")).await;
    rig.send("q", &format!("cron/s/{DAY}T08:01:00Z")).await;
    for _ in 0..2 {
        pass(&rig, MINUTE_MS).await;
    }
    assert_eq!(sent(&rig.broker), ["eu/s/08:02", "s/08:01"]);
}
