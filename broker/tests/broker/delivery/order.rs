//! Ordered consumption within message groups, tested through requests to a real broker.

use crate::support::{Got, Rig, got};
use waybill_protocol::remoting::codes::{request, response};
use waybill_protocol::remoting::{
    Command, NAMED_BY_CLIENT, PopMessageRequestHeader, SubscriptionGroupConfig,
};

async fn rig(queues: i32) -> Rig {
    let rig = Rig::new();
    rig.topic("t", queues).await;
    let group_name = "g".into();
    rig.group_with(SubscriptionGroupConfig {
        group_name,
        consume_message_orderly: true,
        ..Default::default()
    })
    .await;
    rig
}

fn ids(got: &[Got]) -> Vec<String> {
    got.iter().map(Got::id).collect()
}

/// A hundred messages of one group stay in order across twenty cold starts, each of which loses a
/// client and its current batch.
#[tokio::test]
async fn one_group_comes_in_order_through_twenty_cold_starts() {
    let mut rig = rig(4).await;
    let all: Vec<String> = (1..=100).map(|n| format!("m{n:03}")).collect();
    for id in &all {
        rig.send_in_group("t", id, "orders").await;
    }
    let mut done = Vec::new();
    for start in 0..20 {
        if start > 0 {
            // The lost batch comes first, and blocks the rest until it is done.
            let again = rig.pop("g", "t", 7, 10_000).await;
            assert_eq!(ids(&again), all[done.len()..(done.len() + 2).min(100)], "start {start}");
            for got in &again {
                assert_eq!(rig.ack("g", "t", &got.handle).await, response::SUCCESS);
                done.push(got.id());
            }
        }
        let batch = rig.pop("g", "t", 7, 10_000).await;
        assert_eq!(ids(&batch), all[done.len()..(done.len() + 7).min(100)], "start {start}");
        assert!(
            rig.pop("g", "t", 32, 10_000).await.is_empty(),
            "no delivery while an earlier message is leased"
        );
        for got in batch.iter().take(5) {
            assert_eq!(rig.ack("g", "t", &got.handle).await, response::SUCCESS);
            done.push(got.id());
        }
        rig = rig.reopen();
        assert!(rig.pop("g", "t", 32, 10_000).await.is_empty(), "nor after a restart");
        rig.clock.advance(10_000);
    }
    assert_eq!(done, all);
    assert!(rig.pop("g", "t", 32, 10_000).await.is_empty());
}

/// A client leases three messages for 10 s, extends the first to 20 s, and polls again at 12 s.
#[tokio::test]
async fn extending_the_first_lease_blocks_later_messages() {
    let mut rig = rig(1).await;
    for id in ["1", "2", "3"] {
        rig.send_in_group("t", id, "orders").await;
    }
    let first = rig.pop("g", "t", 3, 10_000).await;
    rig.change("g", "t", &first[0].handle, 20_000).await.expect("the message is leased");
    rig.clock.advance(12_000);
    assert!(rig.pop("g", "t", 3, 10_000).await.is_empty());
    rig = rig.reopen();
    rig.clock.advance(7_999);
    assert!(rig.pop("g", "t", 3, 10_000).await.is_empty());
    rig.clock.advance(1);
    let again = rig.pop("g", "t", 3, 10_000).await;
    assert_eq!(
        (ids(&again), again[0].attempt()),
        (vec!["1".to_owned(), "2".to_owned(), "3".to_owned()], 2)
    );
}

/// A repeatedly retried head blocks its own successors, but not another group in the queue.
#[tokio::test]
async fn the_retry_of_a_head_blocks_its_group_only() {
    let mut rig = rig(1).await;
    for n in 0..6 {
        rig.send_in_group("t", &format!("slow{n}"), "slow").await;
        rig.send_in_group("t", &format!("fast{n}"), "fast").await;
    }
    let mut fast = Vec::new();
    for retry in 1..=3 {
        let head = rig.pop("g", "t", 1, 10_000).await.remove(0);
        assert_eq!((head.id(), head.attempt()), ("slow0".to_owned(), retry));
        rig.change("g", "t", &head.handle, 60_000).await.expect("a live lease");
        for _ in 0..2 {
            let next = rig.pop("g", "t", 1, 10_000).await.remove(0);
            assert_eq!(rig.ack("g", "t", &next.handle).await, response::SUCCESS);
            fast.push(next.id());
        }
        rig = rig.reopen();
        rig.clock.advance(60_000);
    }
    assert_eq!(fast, (0..6).map(|n| format!("fast{n}")).collect::<Vec<_>>());
    assert_eq!(
        rig.drain_in_order("g", "t").await,
        (0..6).map(|n| format!("slow{n}")).collect::<Vec<_>>()
    );
}

/// Removing and adding queues keeps the order, and a leased message still blocks its successors.
#[tokio::test]
async fn order_is_kept_when_the_number_of_queues_changes() {
    let mut rig = rig(4).await;
    for id in ["1", "2", "3"] {
        rig.send_in_group("t", id, "orders").await;
    }
    let leased = rig.pop("g", "t", 1, 60_000).await.remove(0);
    for (queues, id) in [(1, "4"), (8, "5")] {
        rig.topic("t", queues).await;
        rig.send_in_group("t", id, "orders").await;
        rig = rig.reopen();
        assert!(rig.pop("g", "t", 32, 60_000).await.is_empty(), "{queues} queues");
    }
    assert_eq!(rig.ack("g", "t", &leased.handle).await, response::SUCCESS);
    assert_eq!(rig.drain_in_order("g", "t").await, ["2", "3", "4", "5"]);
}

/// A receive repeated after a lost response gets the same delivery, even across a broker restart.
#[tokio::test]
async fn a_repeated_receive_gets_the_same_batch() {
    for orderly in [true, false] {
        let mut rig = Rig::new();
        rig.topic("t", 1).await;
        let config = SubscriptionGroupConfig {
            group_name: "g".into(),
            consume_message_orderly: orderly,
            ..Default::default()
        };
        rig.group_with(config).await;
        for id in ["1", "2", "3"] {
            rig.send_in_group("t", id, "orders").await;
        }
        let ask = |rig: &Rig, attempt: &str| PopMessageRequestHeader {
            attempt_id: Some(attempt.into()),
            order: Some(orderly),
            ..rig.pop_command("g", "t", 2, 60_000)
        };
        let lost = got(&rig.pop_raw(ask(&rig, "attempt-1")).await);
        rig.clock.advance(1_000);
        rig = rig.reopen();
        let again = got(&rig.pop_raw(ask(&rig, "attempt-1")).await);
        assert_eq!(
            (ids(&again), ids(&lost)),
            (vec!["1".to_owned(), "2".into()], vec!["1".to_owned(), "2".into()])
        );
        assert!(again.iter().all(|got| got.attempt() == 1), "not counted twice");
        for got in &again {
            assert_eq!(rig.ack("g", "t", &got.handle).await, response::SUCCESS);
        }
        let next = got(&rig.pop_raw(ask(&rig, "attempt-2")).await);
        assert_eq!(ids(&next), ["3"], "acknowledged messages are not redelivered");
    }
}

#[tokio::test]
async fn blocked_messages_beyond_the_in_flight_limit_do_not_stop_another_message_group() {
    let rig = Rig::with(|config| config.pop_inflight_message_threshold = 5);
    rig.topic("t", 1).await;
    let (group_name, consume_message_orderly) = ("g".into(), true);
    rig.group_with(SubscriptionGroupConfig {
        group_name,
        consume_message_orderly,
        ..Default::default()
    })
    .await;
    for number in 0..30 {
        rig.send_in_group("t", &format!("a{number}"), "a").await;
    }
    rig.send_in_group("t", "b0", "b").await;
    let mut batch = rig.pop("g", "t", 1, 60_000).await;
    assert_eq!(ids(&batch), ["a0"]);
    assert_eq!(ids(&rig.pop("g", "t", 1, 60_000).await), ["b0"]);

    // These exceed the rows that blocked messages may have.
    for number in 30..120 {
        rig.send_in_group("t", &format!("a{number}"), "a").await;
    }
    rig.send_in_group("t", "c0", "c").await;
    assert_eq!(ids(&rig.pop("g", "t", 1, 60_000).await), ["c0"]);

    let (rig, mut done) = (rig.reopen(), Vec::new());
    assert!(rig.pop("g", "t", 1, 60_000).await.is_empty());
    while !batch.is_empty() {
        for got in &batch {
            assert_eq!(rig.ack("g", "t", &got.handle).await, response::SUCCESS);
            done.push(got.id());
        }
        batch = rig.pop("g", "t", 3, 60_000).await;
    }
    assert_eq!(done, (0..120).map(|number| format!("a{number}")).collect::<Vec<_>>());
}

/// Java's hash is the same for these names.
const COLLIDING: [&str; 3] = ["AaAa", "AaBB", "BBBB"];

/// The backlogs are long enough for lanes, and the names outlast each other in turn.
#[tokio::test]
async fn message_groups_with_equal_hashes_are_served_side_by_side_and_in_order() {
    for first_done in 0..COLLIDING.len() {
        let mut rig = rig(1).await;
        for number in 0..70 {
            for name in COLLIDING {
                rig.send_in_group("t", &format!("{name}-{number:02}"), name).await;
            }
        }
        let mut leased = Vec::new();
        for name in COLLIDING {
            leased.extend(rig.pop("g", "t", 1, 60_000).await);
            assert_eq!(leased.last().map(Got::id), Some(format!("{name}-00")));
        }
        assert!(rig.pop("g", "t", 32, 60_000).await.is_empty());
        for turn in 0..COLLIDING.len() {
            rig = rig.reopen();
            let at = (first_done + turn) % COLLIDING.len();
            let name = COLLIDING[at];
            // The hash may be free by now, but the name still has a lease.
            rig.send_in_group("t", &format!("{name}-70"), name).await;
            assert!(rig.pop("g", "t", 32, 60_000).await.is_empty());
            assert_eq!(rig.ack("g", "t", &leased[at].handle).await, response::SUCCESS);
            let rest: Vec<_> = (1..=70).map(|number| format!("{name}-{number:02}")).collect();
            assert_eq!(rig.drain_in_order("g", "t").await, rest);
        }
    }
}

/// A simple consumer cannot run the first message, and must not begin the others before it.
#[tokio::test]
async fn the_followers_of_a_stopped_batch_keep_their_attempts() {
    for (retry_max_times, is_swept) in [(0, false), (0, true), (2, false), (2, true)] {
        let mut rig = rig(1).await;
        rig.group_with(SubscriptionGroupConfig {
            group_name: "g".into(),
            consume_message_orderly: true,
            retry_max_times,
            ..Default::default()
        })
        .await;
        for id in ["bad", "2", "3"] {
            rig.send_in_group("t", id, "orders").await;
        }
        let receive = async |rig: &Rig| {
            let header = rig.pop_command("g", "t", 32, 10_000);
            let mut pop = Command::request(request::POP_MESSAGE).with_header(&header);
            pop.ext.set(NAMED_BY_CLIENT, "true");
            got(&rig.ok(pop).await)
        };
        for attempt in 1..=retry_max_times + 1 {
            let batch = receive(&rig).await;
            assert_eq!((batch[0].id(), batch[0].attempt()), ("bad".to_owned(), attempt));
            rig.clock.advance(10_000);
            rig = rig.reopen();
        }
        if is_swept {
            rig.broker.core().settle.end_last_attempts().await.unwrap();
        }
        let rest = receive(&rig).await;
        assert_eq!(ids(&rest), ["2", "3"]);
        assert_eq!(Vec::from_iter(rest.iter().map(Got::attempt)), [1, 1]);
        rig.group("reader").await;
        assert_eq!(rig.drain_ids("reader", "%DLQ%g").await, ["bad"]);
    }
}
