//! The console's views: pages of leases, the history of a message, and members.

use waybill_broker::core::{DeliveryRef, LeaseQuery};
use waybill_protocol::message::{BatchItem, encode_batch};
use waybill_protocol::remoting::admin::LeaseView;
use waybill_protocol::remoting::codes::{own, request};
use waybill_protocol::remoting::inspect::{
    GroupQuery, IdQuery, LeasesQuery, MessageHistory, MessageQuery, MessagesQuery, SummaryQuery,
    VIEW, View,
};
use waybill_protocol::remoting::{Command, SendMessageRequestHeader, SubscriptionGroupConfig};

use crate::support::{Got, Rig, START_MS};

async fn view<V: View>(rig: &Rig, query: &V) -> V::Answer {
    let mut command = Command::request(own::INSPECT).with_json(query);
    command.ext.set(VIEW, V::NAME);
    rig.ok(command).await.json().unwrap()
}

async fn fill(rig: &Rig, queue_id: i32, count: usize) {
    let header = SendMessageRequestHeader {
        topic: "t".into(),
        producer_group: "p".into(),
        queue_id,
        ..Default::default()
    };
    let items = vec![BatchItem { body: "x".into(), ..Default::default() }; count];
    let send = Command::request(request::SEND_BATCH_MESSAGE).with_header(&header);
    rig.ok(send.with_body(encode_batch(&items).unwrap())).await;
}

async fn pop_as(rig: &Rig, client: &str, invisible_ms: i64) -> Vec<Got> {
    let mut header = rig.pop_command("g", "t", 32, invisible_ms);
    header.client_id = Some(client.into());
    rig.got(&rig.pop_raw(header).await)
}

async fn history(rig: &Rig, id: &str) -> MessageHistory {
    let found = view(rig, &IdQuery { id: id.into(), from: 0 }).await;
    let position = found.messages[0].description.position;
    view(rig, &MessageQuery { topic: "t".into(), position }).await
}

/// Pages through the leases in every order, and compares them with a full scan.
async fn check_pages(rig: &Rig, client: &str) {
    let now = rig.broker.core().state.now();
    let mut all = rig.broker.core().inspect.leases(&LeaseQuery::default(), usize::MAX).unwrap();
    all.retain(|lease| client.is_empty() || lease.holder == client);
    let live = all.iter().filter(|lease| lease.deadline > now).count() as u64;
    for order in ["", "age", "attempts"] {
        let rank = |lease: &LeaseView| match order {
            "age" => (false, lease.pop_time),
            "attempts" => (false, -i64::from(lease.attempts)),
            _ => (lease.deadline <= now, lease.deadline),
        };
        all.sort_by_key(|lease| (rank(lease), lease.queue_id, lease.offset));
        let mut query = LeasesQuery {
            client: client.into(),
            order: order.into(),
            max: 50,
            ..Default::default()
        };
        for expected in all.chunks(50).chain([&[][..]]) {
            let page = view(rig, &query).await;
            assert_eq!((page.total, page.live), (all.len() as u64, live));
            query.after = page.leases.last().map(|row| row.cursor);
            let leases: Vec<_> = page.leases.into_iter().map(|row| row.lease).collect();
            assert_eq!(leases, expected, "{order} {client}");
        }
    }
}

#[tokio::test]
async fn pages_equal_a_full_scan_after_changes_and_as_time_passes() {
    let rig = Rig::new();
    rig.topic("t", 2).await;
    rig.group("g").await;
    fill(&rig, 0, 500).await;
    fill(&rig, 1, 500).await;
    let mut got = Vec::new();
    for round in 0..30 {
        got = pop_as(&rig, &format!("c{}", round % 3), 500 + round * 7 % 5 * 2_000).await;
        rig.clock.advance(round % 2 * 300);
    }
    for step in 0..4 {
        match step {
            1 => assert_eq!(rig.ack("g", "t", &got[0].handle).await, 0),
            2 => assert!(rig.change("g", "t", &got[1].handle, 0).await.is_ok()),
            _ => {
                rig.clock.advance(1_000);
            }
        }
        check_pages(&rig, "").await;
        check_pages(&rig, "c2").await;
    }
}

#[tokio::test]
async fn a_lease_ends_soon_by_the_clock_alone() {
    let (rig, _) = Rig::with_messages(1).await;
    for (ms, expected) in [(54_000, 0), (1, 1), (5_998, 1), (1, 0)] {
        rig.clock.advance(ms);
        let groups = view(&rig, &SummaryQuery {}).await.groups;
        let group = groups.iter().find(|group| group.group == "g").unwrap();
        assert_eq!(group.topics[0].ending_soon, expected, "{ms}");
    }
}

#[tokio::test]
async fn beyond_their_bounds_counts_and_history_say_what_they_lack() {
    let rig = Rig::with(|config| config.pop_inflight_message_threshold = 0);
    rig.topic("t", 1).await;
    rig.group("g").await;
    rig.send("t", "first").await;
    pop_as(&rig, "c", 1).await;
    rig.clock.advance(10);
    for _ in 0..33 {
        fill(&rig, 0, 1_024).await;
        futures::future::join_all((0..32).map(|_| pop_as(&rig, "c", 60_000))).await;
    }
    let counts = async |max| {
        let page = view(&rig, &LeasesQuery { max, ..Default::default() }).await;
        (page.total, page.counted_at, page.leases.first().map(|row| row.lease.offset))
    };
    assert_eq!(counts(1).await, (33_792, None, Some(0)));
    let handle = |offset| DeliveryRef { queue: 0, offset, pop_time_ms: START_MS + 10 };
    rig.broker.core().settle.ack("g", "t", &[handle(0)]).await.unwrap();
    assert_eq!(counts(1).await, (33_792, Some(START_MS + 10), Some(1)));
    view(&rig, &SummaryQuery {}).await;
    assert_eq!(counts(0).await, (33_791, None, None), "a sample recounts");

    let rest: Vec<_> = (1..33_792).map(handle).collect();
    rig.broker.core().settle.ack("g", "t", &rest).await.unwrap();
    let query = MessagesQuery { topic: "t".into(), until: START_MS, ..Default::default() };
    let position = view(&rig, &query).await.messages[0].description.position;
    let history = view(&rig, &MessageQuery { topic: "t".into(), position }).await;
    assert_eq!((history.acks_since, history.failures_since), (START_MS + 10, START_MS));
    let outcomes: Vec<_> = history.message.deliveries.iter().map(|past| &past.outcome).collect();
    assert_eq!(outcomes, ["expired"]);
    let first = view(&rig, &IdQuery { id: "first".into(), from: 0 }).await;
    assert_eq!((first.messages.len(), first.unfinished.len()), (1, 0));
}

#[tokio::test]
async fn a_history_has_each_holder_and_follows_a_clock_step() {
    let (rig, _) = Rig::with_messages(1).await;
    rig.clock.advance(70_000);
    let got = pop_as(&rig, "second", 5_000).await;
    rig.clock.step(3_600_000);
    let stepped = history(&rig, "m000").await;
    assert_eq!(stepped.date_shift, 3_600_000);
    assert_eq!(stepped.message.description.groups[0].until, Some(START_MS + 3_675_000));
    rig.clock.advance(250);
    rig.ack("g", "t", &got[0].handle).await;
    let deliveries = history(&rig, "m000").await.message.deliveries;
    let seen: Vec<_> = deliveries
        .iter()
        .map(|past| (past.attempt, &*past.holder, &*past.outcome, past.end_time - START_MS))
        .collect();
    assert_eq!(seen, [(1, "client-1", "expired", 60_000), (2, "second", "acked", 70_250)]);
    let restarted = history(&rig.reopen(), "m000").await;
    assert_eq!((restarted.message.deliveries.len(), restarted.acks_since), (0, restarted.now));
}

#[tokio::test]
async fn a_member_has_the_address_that_its_sidecar_reports() {
    let (rig, _) = Rig::with_messages(1).await;
    let body = r#"{"sidecarId":"s","alive":["client-1"],"addresses":{"client-1":"127.0.0.9:7"}}"#;
    rig.ok(Command::request(own::VOUCH_FOR_CLIENTS).with_body(body)).await;
    let client = &view(&rig, &GroupQuery { group: "g".into() }).await.clients["client-1"];
    assert_eq!((client.address, client.leases), ("127.0.0.9:7".parse().ok(), 1));
}

#[tokio::test]
async fn a_redrive_is_lag_only_for_its_own_group() {
    let (rig, _) = Rig::with_messages(3).await;
    let once = SubscriptionGroupConfig {
        group_name: "once".into(),
        retry_max_times: 0,
        ..Default::default()
    };
    rig.group_with(once).await;
    rig.pop("once", "t", 32, 1_000).await;
    rig.clock.advance(2_000);
    assert!(rig.pop("once", "t", 32, 1_000).await.is_empty());
    let mut redrive = Command::request(own::REDRIVE_DEAD_LETTERS);
    redrive.ext.set("consumerGroup", "once");
    redrive.ext.set("max", "2");
    let lag =
        |group| rig.broker.core().inspect.counts(Some(group), Some("t")).unwrap()[0].topics[0].lag;
    for lags in [[4, 3], [5, 5]] {
        rig.ok(redrive.clone()).await;
        rig.send("t", "plain").await;
        assert_eq!(["g", "once"].map(lag), lags);
    }
    assert_eq!((rig.pop("g", "t", 1, 1_000).await[0].id().as_str(), lag("g")), ("plain", 5));
}
