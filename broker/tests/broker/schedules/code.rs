//! Schedules that workers' code or a JobQueue defines, and the ticks of 0.4.0.

use waybill_protocol::internal::schedules::{Declaration, Owner};

use super::*;

fn declaration(owner: Owner, is_start: bool, schedules: &[(&str, &str)]) -> Declaration {
    let schedules = schedules.iter().map(|(name, cron)| declared(name, Definition::new(cron)));
    Declaration { owner, schedules: schedules.collect(), is_start, tick: None }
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
