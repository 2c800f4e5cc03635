//! A worker that outlives its sidecar gets back the jobs that nobody else has begun.

use waybill_broker::core::DeliveryStep;
use waybill_protocol::blocked::Explanation;
use waybill_protocol::deduplication::{BY, UNFINISHED, WINDOW};
use waybill_protocol::group_settings::{
    EXPIRE_AFTER, FAIRNESS_KEY, MAX_KEY_LEASES, MAX_LEASES, RESULTS,
};
use waybill_protocol::internal::members::{
    LONG_OUTAGE_END, MemberList, MemberReport, MemberState, SidecarReport, UPTIME_MS,
};
use waybill_protocol::internal::turns::{EndedLeases, LeaseCount};
use waybill_protocol::job::{
    JobName, JobOutcome, JobState, JobStatus, Report, ReportAnswers, ReportBatch, ReportEntry,
    status_request,
};
use waybill_protocol::remoting::codes::{own, request, response};
use waybill_protocol::remoting::turns::{BrokerLeases, GroupLoad, LoadQuery, TurnEnd};
use waybill_protocol::remoting::{
    Command, ConfirmedDeliveries, CreateTopicRequestHeader, Handover, NAMED_BY_CLIENT,
    PopMessageRequestHeader, SubscriptionGroupConfig, VouchBody, VouchRequest,
};

use crate::jobs::{end_in, new_results, send};
use crate::lite;
use crate::support::{Got, Rig};

const LEASE_MS: i64 = 12_000;

/// Pops as a sidecar that has just started.
pub(super) async fn pop(rig: &Rig, client: &str, is_managed: bool) -> Option<Got> {
    pop_after(rig, client, is_managed, 0).await
}

async fn pop_after(rig: &Rig, client: &str, is_managed: bool, uptime_ms: i64) -> Option<Got> {
    let client_id = Some(client.to_owned()).filter(|id| !id.is_empty());
    let header = PopMessageRequestHeader { client_id, ..rig.pop_command("g", "t", 1, LEASE_MS) };
    let mut pop = Command::request(request::POP_MESSAGE).with_header(&header);
    pop.ext.set_number(UPTIME_MS, uptime_ms);
    pop.ext.set(NAMED_BY_CLIENT, (!is_managed).to_string());
    let answer = Some(rig.call(pop).await).filter(|it| it.code != response::POLLING_TIMEOUT)?;
    let got = rig.got(&answer).pop()?;
    let deliveries = vec![(0, got.handle.offset.cast_unsigned(), got.handle.pop_time)];
    let body = ConfirmedDeliveries { group: "g".into(), topic: "t".into(), deliveries };
    rig.ok(Command::request(own::CONFIRM_DELIVERIES).with_json(&body)).await;
    Some(got)
}

pub(super) async fn vouch(rig: &Rig, sidecar: &str, client: &str) -> Handover {
    let alive = vec![client.to_owned()];
    let body = VouchBody { sidecar_id: sidecar.into(), alive, ..Default::default() };
    rig.ok(Command::request(own::VOUCH_FOR_CLIENTS).with_json(&body)).await.json().unwrap()
}

async fn pass(rig: &Rig, seconds: i64) {
    for _ in 0..seconds {
        rig.clock.advance(1_000);
        rig.broker.release_lost_clients().await.unwrap();
    }
}

/// Gives the workers `a` and `b` a job each, and lets their sidecar be silent for some seconds.
async fn outage(is_managed: bool, seconds: i64) -> Rig {
    let (rig, _) = working(&["a", "b"], is_managed, 16).await;
    pass(&rig, seconds).await;
    rig
}

/// Gives each of these workers a job with its name.
pub(super) async fn working(
    clients: &[&str],
    is_managed: bool,
    retry_max_times: i32,
) -> (Rig, Vec<Got>) {
    let rig = Rig::with(|config| config.client_gone_after = 30_000);
    rig.topic("t", 1).await;
    rig.group_with(SubscriptionGroupConfig {
        group_name: "g".into(),
        retry_max_times,
        ..Default::default()
    })
    .await;
    let mut jobs = Vec::new();
    for client in clients {
        rig.send("t", client).await;
        jobs.push(pop(&rig, client, is_managed).await.unwrap());
        vouch(&rig, "old", client).await;
    }
    (rig, jobs)
}

pub(super) async fn restart(rig: Rig) -> Rig {
    // This write follows those that nothing awaits.
    rig.topic("other", 1).await;
    rig.reopen()
}

async fn report(rig: &Rig, job: &Got, report: Report) {
    let (offset, pop_time) = (job.handle.offset.cast_unsigned(), job.handle.pop_time);
    let entries = vec![ReportEntry { queue_id: 0, offset, pop_time, report }];
    let mut command = Command::request(own::REPORT_JOBS).with_json(&ReportBatch { entries });
    command.ext.set("consumerGroup", "g");
    command.ext.set("topic", "t");
    let answers: ReportAnswers = rig.ok(command).await.json().unwrap();
    assert_eq!(answers.entries[0].code, response::SUCCESS);
}

pub(super) async fn status(rig: &Rig, id: &str) -> JobStatus {
    rig.ok(status_request("g", "t", JobName::Id(id), 0)).await.json().unwrap()
}

/// Lets an outage end the only attempt of worker `a`, which has a checkpoint.
async fn dead_lettered() -> (Rig, Got) {
    let (rig, mut jobs) = working(&["a"], true, 0).await;
    report(&rig, &jobs[0], Report { checkpoint: Some("half".into()), ..Report::default() }).await;
    pass(&rig, 30).await;
    assert!(pop(&rig, "new", true).await.is_none());
    assert_eq!(status(&rig, "a").await.state, JobState::Failed);
    pass(&rig, 100).await;
    (rig, jobs.remove(0))
}

/// Like [`pass`], and dead-letters the last attempts as they end.
pub(super) async fn pass_without_polls(rig: &Rig, seconds: i64) {
    for _ in 0..seconds {
        pass(rig, 1).await;
        let settle = &rig.broker.core().settle;
        while let DeliveryStep::Moved(_) = settle.end_last_attempts().await.unwrap() {}
    }
}

fn without_retries() -> SubscriptionGroupConfig {
    SubscriptionGroupConfig { group_name: "g".into(), retry_max_times: 0, ..Default::default() }
}

#[tokio::test]
async fn a_dead_letter_goes_back_before_a_successor_that_has_not_begun() {
    for other in ["b", "new"] {
        let (rig, _) = working(&[], true, 0).await;
        rig.group_with(SubscriptionGroupConfig {
            consume_message_orderly: true,
            ..without_retries()
        })
        .await;
        rig.send_in_group("t", "first", "same").await;
        let job = pop(&rig, "a", true).await.unwrap();
        rig.send_in_group("t", "second", "same").await;
        for client in ["a", "b"] {
            vouch(&rig, "old", client).await;
        }
        pass_without_polls(&rig, 100).await;
        assert_eq!(status(&rig, "first").await.state, JobState::Failed);
        // Only a worker that was cut off too waits.
        assert_eq!(pop(&rig, other, true).await.is_none(), other == "b");
        assert_eq!(vouch(&rig, "next", "a").await.leases.len(), usize::from(other == "b"));
        assert!(pop(&rig, "third", true).await.is_none());
        rig.ack("g", "t", &job.handle).await;
        assert_eq!(pop(&rig, "third", true).await.is_some(), other == "b");
    }
}

#[tokio::test]
async fn a_dead_letter_goes_back_into_its_lite_topic() {
    let rig = lite::prepared(Rig::new(), "", &[("lite.sub.wildcard", "true")]).await;
    let group = rig.broker.core().state.catalog().group("g").unwrap().config.clone();
    rig.group_with(SubscriptionGroupConfig { retry_max_times: 0, ..group }).await;
    lite::send(&rig, "a1 a2").await;
    let job = lite::pop(&rig, "a@waybill-work", 1).await;
    vouch(&rig, "old", "a@waybill-work").await;
    pass_without_polls(&rig, 100).await;
    assert_eq!(end_in(&rig, "p", "a1").await, "failed");
    vouch(&rig, "next", "a@waybill-work").await;
    assert_eq!(end_in(&rig, "p", "a1").await, "running");
    assert!(lite::pop(&rig, "new", 1).await.is_empty());
    lite::ack(&rig, &job).await;
    assert_eq!(lite::pop(&rig, "new", 1).await[0].id(), "a2");
}

#[tokio::test]
async fn a_dead_letter_goes_back_unless_a_send_has_taken_its_unique_key() {
    for is_resent in [false, true] {
        let (rig, _) = working(&[], true, 0).await;
        let attributes = Some(format!("+{UNFINISHED}=true,+{BY}=key,+{WINDOW}=1000"));
        let header =
            CreateTopicRequestHeader { attributes, ..CreateTopicRequestHeader::new("t", 1) };
        rig.ok(Command::request(request::UPDATE_AND_CREATE_TOPIC).with_header(&header)).await;
        rig.ok(send("first", &[("KEYS", "same")])).await;
        pop(&rig, "a", true).await.unwrap();
        vouch(&rig, "old", "a").await;
        pass_without_polls(&rig, 100).await;
        assert_eq!(status(&rig, "first").await.state, JobState::Failed);
        if is_resent {
            rig.ok(send("second", &[("KEYS", "same")])).await;
        }
        let rig = restart(rig).await;
        assert_eq!(vouch(&rig, "next", "a").await.leases.is_empty(), is_resent);
        assert_eq!(pop(&rig, "new", true).await.is_some(), is_resent);
    }
}

#[tokio::test]
async fn a_last_attempt_goes_back_that_expired_before_the_silence_was_noticed() {
    let (rig, jobs) = working(&["a@http"], false, 0).await;
    pass_without_polls(&rig, 100).await;
    let mut wait = status_request("g", "t", JobName::Id("a@http"), 0);
    wait.ext.set_number(UPTIME_MS, 600_000);
    assert_eq!(rig.ok(wait).await.json::<JobStatus>().unwrap().state, JobState::Waiting);
    report(&rig, &jobs[0], JobOutcome::Extend { invisible_ms: LEASE_MS }.into()).await;
}

#[tokio::test]
async fn a_wait_at_a_new_sidecar_leaves_the_worker_time_to_reconnect() {
    let (mut rig, _) = dead_lettered().await;
    rig.peer.connection = 1;
    for (uptime_ms, has_ended) in [(0, false), (100_000, true), (600_000, true)] {
        let mut wait = status_request("g", "t", JobName::Id("a"), 1);
        wait.ext.set_number(UPTIME_MS, uptime_ms);
        assert_eq!(rig.ok(wait).await.json::<JobStatus>().unwrap().state.has_ended(), has_ended);
    }
}

#[tokio::test]
async fn a_return_withdraws_the_dead_letter_of_a_last_attempt_also_after_a_restart() {
    for restarts in [false, true] {
        let (rig, job) = dead_lettered().await;
        let rig = if restarts { restart(rig).await } else { rig };
        assert_eq!(vouch(&rig, "next", "a").await.leases.len(), 1);
        let rig = restart(rig).await;
        let JobStatus { state, attempts, error, checkpoint, .. } = status(&rig, "a").await;
        assert_eq!((state, attempts, error), (JobState::Running, 1, None));
        assert_eq!(checkpoint.as_deref(), Some("half"));
        report(&rig, &job, JobOutcome::Fail.into()).await;
        rig.redrive("g").await;
        assert_eq!(rig.drain_ids("g", "t").await, ["a"], "only the second dead letter counts");
    }
}

#[tokio::test]
async fn a_dead_letter_that_was_redriven_does_not_go_back_to_its_worker() {
    let (rig, _) = dead_lettered().await;
    rig.redrive("g").await;
    assert!(vouch(&rig, "next", "a").await.leases.is_empty());
}

#[tokio::test]
async fn leases_go_back_only_as_far_as_others_have_left_the_limit_unused() {
    for (here, on_peer, returning) in [(0, 0, 3), (1, 0, 2), (3, 0, 0), (0, 1, 2), (0, 3, 0)] {
        let (rig, _) = working(&["a", "a", "a"], true, 16).await;
        super::oldest::set(&rig, &[(MAX_LEASES, "3")]).await;
        pass(&rig, 40).await;
        rig.topic("u", 1).await;
        for _ in 0..here {
            rig.send("u", "other").await;
            assert_eq!(rig.pop("g", "u", 1, LEASE_MS).await.len(), 1);
        }
        turn(&rig, "new", "peer", [&"x".repeat(on_peer), ""]).await;
        assert_eq!(vouch(&rig, "next", "a").await.leases.len(), returning, "{here}, {on_peer}");
    }
}

#[tokio::test]
async fn the_first_worker_that_returns_leaves_the_others_their_part_of_a_limit() {
    for retry_max_times in [0, 16] {
        let (rig, jobs) = working(&["a", "b"], true, retry_max_times).await;
        let attributes = [(MAX_LEASES.key.into(), "2".into())].into();
        rig.group_with(SubscriptionGroupConfig {
            attributes,
            retry_max_times,
            ..without_retries()
        })
        .await;
        rig.send("t", "next").await;
        pass_without_polls(&rig, 100).await;
        for (client, leases) in [("a", 2), ("new", 1)] {
            assert_eq!(turn(&rig, client, "peer", ["", ""]).await, leases);
        }
        assert!(pop(&rig, "a", true).await.is_none());
        assert_eq!(vouch(&rig, "next", "b").await.leases.len(), 1);
        rig.ack("g", "t", &jobs[0].handle).await;
        assert_eq!(pop(&rig, "a", true).await.unwrap().id(), "next");
    }
}

/// Takes a turn after which the broker `peer` has live and ended leases, with a letter for each
/// one's tenant. Returns the count of this broker.
async fn turn(rig: &Rig, client: &str, peer: &str, [live, ended]: [&str; 2]) -> u32 {
    let (group, topic, client_id) = ("g".into(), "t".into(), Some(client.into()));
    let query = LoadQuery { group, topic, client_id, ..Default::default() };
    let mut query = Command::request(own::QUERY_LOAD).with_json(&query);
    query.ext.set_number(UPTIME_MS, 0);
    let answer = rig.ok(query).await;
    let GroupLoad { leases, key_leases, .. } = answer.json().unwrap();
    let [live, others] = [live, ended].map(|tenants| {
        let mut count = LeaseCount::default();
        tenants.matches(|_| true).for_each(|it| count.add(Some(waybill_store::KeyHash::of(it).0)));
        count
    });
    let name = rig.broker.config().broker_name.clone();
    let count = |broker: &str, leases, key_leases| BrokerLeases {
        broker: broker.into(),
        leases,
        key_leases,
        ..Default::default()
    };
    let known = vec![
        count(&name, leases, key_leases),
        count(peer, live.leases, live.keys.into_iter().collect()),
    ];
    let end = TurnEnd { group: "g".into(), known, ..Default::default() };
    let mut end = Command::request(own::END_TURN).with_json(&end);
    EndedLeases::of(&answer, "").add_to(&mut end, &name);
    EndedLeases { others, ..Default::default() }.add_to(&mut end, peer);
    rig.ok(end).await;
    leases
}

/// Cuts off the idle worker `idle` together with `late`, which has a job of tenant `x`.
async fn tenant_outage(limit: &str, retry_max_times: i32) -> Rig {
    let (rig, _) = working(&[], true, 0).await;
    let attributes =
        [(limit.into(), "2".into()), (FAIRNESS_KEY.key.into(), "tenant".into())].into();
    rig.group_with(SubscriptionGroupConfig { attributes, retry_max_times, ..without_retries() })
        .await;
    super::oldest::send(&rig, "t", 0, "x1").await;
    pop(&rig, "late", true).await.unwrap();
    for client in ["idle", "late"] {
        vouch(&rig, "old", client).await;
    }
    pass_without_polls(&rig, 100).await;
    rig
}

#[tokio::test]
async fn a_missing_worker_keeps_no_more_of_a_limit_than_its_leases() {
    for (limit, expected) in [(MAX_LEASES, &["y1"][..]), (MAX_KEY_LEASES, &["x2", "y1", "y2"])] {
        for retry_max_times in [0, 16] {
            let rig = tenant_outage(limit.key, retry_max_times).await;
            for id in ["y1", "y2", "y3", "x2", "x3"] {
                super::oldest::send(&rig, "t", 0, id).await;
            }
            let mut begun = Vec::new();
            while let Some(job) = pop(&rig, "idle", true).await {
                begun.push(job.id().to_owned());
            }
            begun.sort();
            assert_eq!(begun, expected, "{retry_max_times}");
            assert_eq!(vouch(&rig, "next", "late").await.leases.len(), 1);
        }
    }
}

#[tokio::test]
async fn brokers_divide_the_rest_of_a_limit_among_ended_leases_also_after_a_restart() {
    // The names `0` and `~` come before and after this broker's.
    for case @ (limit, client, peer, leases, returning) in [
        (MAX_LEASES.key, "new", "0", ["y", ""], 1),
        (MAX_LEASES.key, "new", "0", ["y", "y"], 0),
        (MAX_LEASES.key, "new", "~", ["y", "y"], 1),
        (MAX_LEASES.key, "idle", "0", ["y", "y"], 1),
        (MAX_LEASES.key, "idle", "~", ["yy", ""], 0),
        (MAX_KEY_LEASES.key, "new", "0", ["xyy", "z"], 1),
        (MAX_KEY_LEASES.key, "new", "0", ["x", "x"], 0),
        (MAX_KEY_LEASES.key, "idle", "~", ["xx", ""], 0),
    ] {
        for (retry_max_times, restarts) in [(16, false), (0, true)] {
            let rig = tenant_outage(limit, retry_max_times).await;
            turn(&rig, client, peer, leases).await;
            rig.broker.core().receive.save_limits();
            let rig = if restarts { restart(rig).await } else { rig };
            assert_eq!(
                vouch(&rig, "next", "late").await.leases.len(),
                returning,
                "{case:?}, {restarts}"
            );
        }
    }
}

#[tokio::test]
async fn a_dead_letter_keeps_its_part_of_a_limit_through_a_long_outage() {
    for limit in [MAX_LEASES, MAX_KEY_LEASES] {
        let rig = tenant_outage(limit.key, 0).await;
        pass_without_polls(&rig, 700).await;
        for _ in 0..2 {
            turn(&rig, "new", "0", ["x", ""]).await;
        }
        assert_eq!(vouch(&rig, "next", "late").await.leases.len(), 1, "{}", limit.key);
    }
}

#[tokio::test]
async fn a_lowered_limit_lets_running_jobs_go_back_unless_another_has_begun() {
    for (on_peer, returning) in [(None, 3), (Some(["", "x"]), 3), (Some(["y", "x"]), 1)] {
        let (rig, _) = working(&["a", "a", "a"], true, 16).await;
        super::oldest::set(&rig, &[(MAX_LEASES, "2")]).await;
        if on_peer.is_some() {
            turn(&rig, "new", "~", ["x", ""]).await;
        }
        pass(&rig, 1).await;
        vouch(&rig, "old", "a").await;
        pass(&rig, 40).await;
        if let Some(leases) = on_peer {
            turn(&rig, "new", "~", leases).await;
        }
        assert_eq!(vouch(&rig, "next", "a").await.leases.len(), returning, "{on_peer:?}");
    }
}

#[tokio::test]
async fn of_two_leases_that_had_the_same_place_only_one_goes_back() {
    for (peer, returning) in [("0", 0), ("~", 1)] {
        let (rig, _) = working(&["a"], true, 16).await;
        super::oldest::set(&rig, &[(MAX_LEASES, "1")]).await;
        // An earlier outage has ended the peer's lease.
        turn(&rig, "a", peer, ["", "x"]).await;
        pass(&rig, 1).await;
        vouch(&rig, "old", "a").await;
        pass(&rig, 40).await;
        turn(&rig, "new", peer, ["", "x"]).await;
        assert_eq!(vouch(&rig, "next", "a").await.leases.len(), returning, "{peer}");
    }
}

#[tokio::test]
async fn a_worker_that_only_seems_to_return_adds_no_second_failure() {
    for is_alive in [false, true] {
        let (rig, jobs) = working(&["a"], true, 0).await;
        let attributes = [(RESULTS.key.into(), "true".into())].into();
        rig.group_with(SubscriptionGroupConfig { attributes, ..without_retries() }).await;
        pass_without_polls(&rig, 100).await;
        assert_eq!(new_results(&rig).await.len(), 1);
        vouch(&rig, "thawed", "a").await;
        assert_eq!(status(&rig, "a").await.state, JobState::Running);
        if is_alive {
            report(&rig, &jobs[0], JobOutcome::Fail.into()).await;
        }
        pass_without_polls(&rig, 100).await;
        assert_eq!(status(&rig, "a").await.state, JobState::Failed);
        assert_eq!(new_results(&rig).await.len(), usize::from(is_alive));
    }
}

#[tokio::test]
async fn a_lease_that_a_pop_has_brought_back_lasts_until_the_next_vouch() {
    let rig = restart(outage(true, 100).await).await;
    assert!(pop(&rig, "a", true).await.is_none());
    rig.clock.advance(11_000);
    assert_eq!(vouch(&rig, "next", "a").await.leases.len(), 1);
}

#[tokio::test]
async fn a_workers_only_job_outlasts_its_deadline_in_an_outage() {
    let (rig, _) = working(&["a"], true, 16).await;
    super::oldest::set(&rig, &[(EXPIRE_AFTER, "10000")]).await;
    pass(&rig, 40).await;
    assert_eq!(pop(&rig, "new", true).await.unwrap().id(), "a");
}

#[tokio::test]
async fn the_return_of_a_simple_consumer_leaves_its_dead_letter() {
    for (client, state) in [("a@http", JobState::Running), ("a", JobState::Failed)] {
        let (rig, _) = working(&[client], false, 0).await;
        pass(&rig, 40).await;
        assert!(pop(&rig, "new", false).await.is_none());
        assert_eq!(status(&rig, client).await.state, JobState::Failed);
        assert!(pop(&rig, client, false).await.is_none());
        assert_eq!(status(&rig, client).await.state, state);
    }
}

#[tokio::test]
async fn a_lease_that_expired_in_an_outage_goes_back_after_a_restart() {
    let (rig, jobs) = working(&["a@http"], false, 16).await;
    pass(&rig, 100).await;
    rig.send("t", "later").await;
    rig.group("others").await;
    assert_eq!(rig.pop("others", "t", 1, LEASE_MS).await.len(), 1, "it dates the restart");
    let rig = restart(rig).await;
    assert_eq!(pop(&rig, "a@http", false).await.unwrap().id(), "later");
    report(&rig, &jobs[0], JobOutcome::Extend { invisible_ms: LEASE_MS }.into()).await;
}

#[tokio::test]
async fn the_first_calls_after_a_restart_prolong_no_other_lease() {
    let (rig, jobs) = working(&["a", "a"], false, 16).await;
    let rig = restart(rig).await;
    pass(&rig, 10).await;
    report(&rig, &jobs[0], JobOutcome::Extend { invisible_ms: 60_000 }.into()).await;
    assert!(pop_after(&rig, "a", false, 600_000).await.is_none());
    pass(&rig, 2).await;
    assert_eq!(pop(&rig, "new", false).await.unwrap().handle.offset, 1);
}

#[tokio::test]
async fn a_return_keeps_no_job_from_a_worker_that_was_not_cut_off() {
    let rig = outage(true, 300).await;
    assert!(pop(&rig, "a", true).await.is_none());
    assert_eq!(pop(&rig, "new", true).await.unwrap().id(), "b");
}

#[tokio::test]
async fn a_worker_that_reconnects_at_once_is_awaited_for_ten_seconds() {
    let (rig, jobs) = working(&["a", "pod@waybill-work@1"], true, 16).await;
    pass(&rig, 300).await;
    rig.ack("g", "t", &jobs[0].handle).await;
    for _ in 0..10 {
        assert!(pop(&rig, "a", true).await.is_none());
        pass(&rig, 1).await;
    }
    assert!(pop(&rig, "a", true).await.is_some());
}

#[tokio::test]
async fn the_lease_of_a_remoting_consumer_lasts_until_its_sidecar_is_lost() {
    let (rig, _) = working(&[], true, 16).await;
    rig.send("t", "job").await;
    pop(&rig, "", true).await.unwrap();
    let member = MemberReport {
        client: "java".into(),
        group: "g".into(),
        is_remoting: true,
        ..Default::default()
    };
    let member_list = Some(MemberList { version: 1, members: vec![member] });
    let clients = VouchBody { sidecar_id: "old".into(), ..Default::default() };
    let liveness = VouchRequest { clients, addresses: Default::default() };
    let body = SidecarReport { liveness, member_list, reached_ms: [].into() };
    rig.ok(Command::request(own::VOUCH_FOR_CLIENTS).with_json(&body)).await;
    pass(&rig, 29).await;
    assert!(pop(&rig, "new", true).await.is_none());
    pass(&rig, 1).await;
    assert!(pop(&rig, "new", true).await.is_some());
}

#[tokio::test]
async fn a_new_worker_gets_a_job_exactly_when_its_holder_is_lost() {
    let rig = outage(true, 29).await;
    assert!(pop(&rig, "new", true).await.is_none());
    pass(&rig, 1).await;
    assert_eq!(pop(&rig, "new", true).await.unwrap().id(), "a");
    assert!(vouch(&rig, "next", "a").await.leases.is_empty(), "another worker has begun its job");
}

#[tokio::test]
async fn the_first_worker_that_returns_leaves_the_others_time_to_reconnect() {
    let rig = outage(true, 100).await;
    assert!(pop(&rig, "a", true).await.is_none());
    let own = vouch(&rig, "next", "a").await.leases;
    assert_eq!(own.iter().map(|lease| lease.reconsume_times).collect::<Vec<_>>(), [0]);
    rig.change("g", "t", &own[0].handle.parse().unwrap(), 600_000).await.unwrap();
    for _ in 0..84 {
        pass(&rig, 1).await;
        assert!(pop(&rig, "a", true).await.is_none());
    }
    pass(&rig, 1).await;
    assert_eq!(pop(&rig, "a", true).await.unwrap().id(), "b", "its holder has died");
}

#[tokio::test]
async fn a_job_that_is_left_to_a_missing_worker_has_a_reason_until_a_new_worker_comes() {
    let rig = outage(true, 100).await;
    vouch(&rig, "next", "a").await;
    for (version, clients, expected) in [(1, &["a"][..], (0, 1)), (2, &["a", "new"], (1, 0))] {
        let member = |id: &&str| MemberReport {
            client: (*id).to_owned(),
            group: "g".into(),
            state: MemberState::Receiving,
            ..Default::default()
        };
        let members = MemberList { version, members: clients.iter().map(member).collect() };
        let clients = VouchBody { sidecar_id: "next".into(), ..Default::default() };
        let liveness = VouchRequest { clients, addresses: Default::default() };
        let body = SidecarReport { liveness, member_list: Some(members), reached_ms: [].into() };
        rig.ok(Command::request(own::VOUCH_FOR_CLIENTS).with_json(&body)).await;
        let answer = rig.ok(Explanation::request(Command::request(own::COUNT_MESSAGES))).await;
        let waiting = Explanation::of(&answer).unwrap().groups["g"].waiting();
        assert_eq!((waiting.deliverable, waiting.count("suspect")), expected);
    }
}

#[tokio::test]
async fn a_duration_that_the_client_chose_has_the_time_that_it_had_left() {
    let rig = outage(false, 100).await;
    assert!(pop(&rig, "a", false).await.is_none());
    pass(&rig, 11).await;
    assert!(pop(&rig, "a", false).await.is_none());
    pass(&rig, 1).await;
    assert!(pop(&rig, "a", false).await.is_some());
}

#[tokio::test]
async fn a_count_of_slots_learns_of_a_long_outage() {
    for (seconds, is_long) in [(200, false), (400, true)] {
        let rig = outage(true, seconds).await;
        let mut count = Command::request(own::LIST_LEASES);
        count.ext.set("clientId", "a");
        count.ext.set(UPTIME_MS, "0");
        assert_eq!(rig.ok(count).await.ext.get(LONG_OUTAGE_END).is_some(), is_long);
    }
}
