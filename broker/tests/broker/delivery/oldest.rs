//! The oldest job goes first, over queues, retries and topics.

use waybill_protocol::group_settings::{FAIRNESS_KEY, MAX_KEY_LEASES, MAX_LEASES, Setting};
use waybill_protocol::message::properties;
use waybill_protocol::remoting::codes::request;
use waybill_protocol::remoting::{
    Command, OVERTAKING_MS, SendMessageRequestHeader, SubscriptionGroupConfig,
};

use crate::support::{Got, Rig};

const DAY_MS: i64 = 86_400_000;

/// Starts a broker with the topics `t` and `u`, and the group `g`.
pub(super) async fn start(settings: &[(Setting, &str)]) -> Rig {
    let rig = Rig::new();
    rig.topic("t", 16).await;
    rig.topic("u", 16).await;
    set(&rig, settings).await;
    rig
}

pub(super) async fn set(rig: &Rig, settings: &[(Setting, &str)]) {
    let attributes = settings.iter().map(|(it, value)| (it.key.into(), (*value).into())).collect();
    let group_name = "g".into();
    rig.group_with(SubscriptionGroupConfig { group_name, attributes, ..Default::default() }).await;
}

/// Sends a job whose tenant is the first letter of its id.
pub(super) async fn send(rig: &Rig, topic: &str, queue_id: i32, id: &str) {
    let properties = properties::encode([(properties::UNIQ_KEY, id), ("tenant", &id[..1])]).ok();
    let header = SendMessageRequestHeader {
        topic: topic.into(),
        queue_id,
        properties,
        ..Default::default()
    };
    rig.ok(Command::request(request::SEND_MESSAGE_V2).with_header(&header).with_body("job")).await;
}

pub(super) async fn next(rig: &Rig, topic: &str, max: i32) -> Vec<String> {
    rig.pop("g", topic, max, DAY_MS).await.iter().map(Got::id).collect()
}

#[tokio::test]
async fn small_pops_keep_the_order_of_arrival_and_large_ones_the_bound() {
    let fair = [(FAIRNESS_KEY, "tenant")];
    for (settings, max, gap_ms) in [(&[][..], 1, 0), (&[], 8, 0), (&fair, 32, 0), (&[], 32, 100)] {
        let rig = start(settings).await;
        for number in 0..64 {
            send(&rig, "t", 15 - number * number % 13, &format!("a{number}")).await;
            rig.clock.advance(gap_ms);
        }
        let mut order = Vec::<i64>::new();
        for _ in 0..64 / max {
            order.extend(
                next(&rig, "t", max).await.iter().map(|id| id[1..].parse::<i64>().unwrap()),
            );
        }
        assert_eq!(order.len(), 64);
        let bound = OVERTAKING_MS.checked_div(gap_ms).unwrap_or(0);
        for (at, job) in order.iter().enumerate() {
            assert!(order[..at].iter().all(|earlier| *earlier <= job + bound), "{order:?}");
        }
    }
}

#[tokio::test]
async fn a_clock_that_is_set_back_lets_no_new_job_overtake() {
    let rig = start(&[]).await;
    send(&rig, "t", 5, "old").await;
    rig.clock.step(-3_600_000);
    send(&rig, "t", 0, "new").await;
    assert_eq!(next(&rig, "t", 2).await, ["old", "new"]);
}

#[tokio::test]
async fn retries_go_first_in_the_order_in_which_they_became_due() {
    for settings in [&[][..], &[(FAIRNESS_KEY, "tenant")]] {
        let rig = start(settings).await;
        for queue in 0..4 {
            send(&rig, "t", queue, &format!("a{queue}")).await;
        }
        for invisible_ms in [300, 100, 200] {
            rig.pop("g", "t", 1, invisible_ms).await;
        }
        rig.clock.advance(300);
        assert_eq!(next(&rig, "t", 4).await, ["a1", "a2", "a0", "a3"]);
    }
}

#[tokio::test]
async fn a_freed_lease_goes_to_the_topic_whose_job_is_next() {
    let fair = (FAIRNESS_KEY, "tenant");
    for (settings, jobs) in [
        (&[(MAX_LEASES, "1")][..], [("u", "a-next"), ("t", "a-younger")]),
        (&[fair, (MAX_KEY_LEASES, "1")], [("u", "a-next"), ("t", "a-younger")]),
        (&[fair, (MAX_LEASES, "1")], [("t", "a-noisy"), ("u", "b-next")]),
    ] {
        let rig = start(settings).await;
        send(&rig, "t", 0, "a-running").await;
        let running = rig.pop("g", "t", 1, DAY_MS).await;
        for (topic, id) in jobs {
            send(&rig, topic, 0, id).await;
        }
        let mut poll = Box::pin(rig.poll("g", "u", 1));
        tokio::select! {
            _ = &mut poll => panic!("the limit is exceeded"),
            () = rig.until_waiting("g", "u", 1) => {}
        }
        rig.ack("g", "t", &running[0].handle).await;
        assert_eq!(next(&rig, "t", 1).await, [""; 0]);
        assert!(rig.got(&poll.await)[0].id().ends_with("next"));
    }
}

#[tokio::test]
async fn a_topic_whose_receives_take_nothing_keeps_the_lease_for_a_second() {
    let rig = start(&[(MAX_LEASES, "1")]).await;
    send(&rig, "u", 0, "older").await;
    send(&rig, "t", 0, "younger").await;
    let mut other_queue = rig.pop_command("g", "u", 1, DAY_MS);
    (other_queue.queue_id, other_queue.poll_time) = (1, 60_000);
    let mut poll = Box::pin(rig.pop_raw(other_queue));
    tokio::select! {
        _ = &mut poll => panic!("the queue is empty"),
        () = rig.until_waiting("g", "u", 1) => {}
    }
    assert_eq!(next(&rig, "t", 1).await, [""; 0]);
    rig.clock.advance(1_000);
    assert_eq!(next(&rig, "t", 1).await, ["younger"]);
}

#[tokio::test]
async fn thousands_of_idle_workers_may_wait() {
    let rig = start(&[]).await;
    let mut polls: futures::stream::FuturesUnordered<_> =
        (0..2_000).map(|_| rig.poll("g", "t", 1)).collect();
    tokio::select! {
        answer = futures::StreamExt::next(&mut polls) => panic!("{answer:?}"),
        () = rig.until_waiting("g", "t", 2_000) => {}
    }
}
