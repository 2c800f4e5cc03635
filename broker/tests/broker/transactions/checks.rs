//! Transaction checks, which ask producers about long-open transactions.

use std::sync::Arc;

use parking_lot::Mutex;
use waybill_broker::{Channel, Peer};
use waybill_protocol::message::StoredMessage;
use waybill_protocol::remoting::{
    CheckTransactionStateRequestHeader, HeartbeatData, JsonBody, ProducerData,
};

use super::*;

/// A producer that records the checks it receives.
struct Producer {
    asked: Arc<Mutex<Vec<Command>>>,
}

impl Producer {
    async fn new(rig: &Rig, id: &str, groups: &[&str], listens: bool) -> Self {
        Self::with_capacity(rig, id, groups, if listens { usize::MAX } else { 0 }).await
    }

    /// Its connection refuses the checks that it records beyond the first `capacity`.
    async fn with_capacity(rig: &Rig, id: &str, groups: &[&str], capacity: usize) -> Self {
        let asked: Arc<Mutex<Vec<Command>>> = Arc::default();
        let kept = Arc::clone(&asked);
        let channel = Channel::new(move |command| {
            let mut kept = kept.lock();
            kept.push(command);
            kept.len() <= capacity
        });
        let producer_data_set =
            groups.iter().map(|group| ProducerData { group_name: (*group).into() }).collect();
        let beat = HeartbeatData { client_id: id.into(), producer_data_set, ..Default::default() };
        let beat = Command::request(request::HEART_BEAT).with_body(beat.to_json());
        let answer = rig.broker.handle_boxed(&Peer::local_with(channel), beat).await.unwrap();
        assert_eq!(answer.code, response::SUCCESS);
        Self { asked }
    }

    fn take(&self) -> Vec<Command> {
        std::mem::take(&mut self.asked.lock())
    }
}

async fn check(rig: &Rig) -> u64 {
    rig.broker.check_transactions().await.unwrap()
}

#[tokio::test]
async fn a_transaction_check_has_all_that_its_answer_needs() {
    let rig = rig().await;
    let producer = Producer::new(&rig, "c", &[GROUP], true).await;
    let sent = send(&rig, half("m")).await;
    rig.clock.advance(5_999);
    assert_eq!(check(&rig).await, 0);
    rig.clock.advance(1);
    assert_eq!(check(&rig).await, 1);
    let asked = producer.take().remove(0);
    assert_eq!((asked.code, asked.is_oneway()), (request::CHECK_TRANSACTION_STATE, true));
    let header: CheckTransactionStateRequestHeader = asked.header().unwrap();
    assert_eq!(header.commit_log_offset, position(&sent));
    assert_eq!(header.tran_state_table_offset, sent.queue_offset);
    assert_eq!(
        (header.msg_id.as_deref(), header.transaction_id.as_deref()),
        (Some("m"), Some("m"))
    );
    assert_eq!(
        (header.offset_msg_id, header.broker_name.as_deref()),
        (Some(sent.msg_id.clone()), Some("broker-a"))
    );
    let message = StoredMessage::decode(&mut asked.body.clone()).unwrap();
    assert_eq!(
        (message.topic.as_str(), &message.body[..], message.queue_id),
        ("t", &b"m"[..], sent.queue_id)
    );
    assert_eq!(message.sys_flag & sys_flag::TRANSACTION, sys_flag::TRANSACTION_PREPARED);
    assert_eq!(properties::get(&message.properties, properties::TRAN_MSG), Some("true"));
    assert_eq!(message.born_timestamp, START_MS);
    assert_eq!(decide(&rig, &sent, COMMIT).await, response::SUCCESS);
    assert_eq!(delivered(&rig).await, ["m"]);
}

#[tokio::test]
async fn transaction_checks_run_on_schedule_and_end() {
    let mut rig = rig_with(|config| config.transaction_check_max = 4).await;
    let mut producer = Producer::new(&rig, "c", &[GROUP], true).await;
    let sent = send(&rig, half("m")).await;
    let mut at = Vec::new();
    for second in 1..=200 {
        rig.clock.advance(1_000);
        let told = check(&rig).await;
        assert_eq!(producer.take().len() as u64, told);
        if told > 0 {
            at.push(second);
        }
        if second % 50 == 0 {
            // The check count survives a restart, but the producer must reconnect.
            rig = rig.reopen();
            producer = Producer::new(&rig, "c", &[GROUP], true).await;
        }
    }
    assert_eq!(at, [6, 36, 66, 96]);
    assert_eq!(delivered(&rig).await, [""; 0]);
    let answer = rig.call(end(&sent, COMMIT)).await;
    assert_eq!(answer.code, response::ILLEGAL_OPERATION);
    assert!(answer.remark.unwrap_or_default().contains("lack of a decision"));
    assert_eq!(delivered(&rig).await, [""; 0]);
    // Abandoned half messages can be inspected.
    let given_up = rig.pop("g", "TRANS_CHECK_MAX_TIME_TOPIC", 32, 60_000).await;
    assert_eq!(
        given_up.iter().map(|got| (got.id(), &got.message.body[..])).collect::<Vec<_>>(),
        [("m".into(), &b"m"[..])]
    );
    assert_eq!(
        rig.ack("g", "TRANS_CHECK_MAX_TIME_TOPIC", &given_up[0].handle).await,
        response::SUCCESS
    );
}

/// A check that could not be sent to a slow producer is not counted.
#[tokio::test]
async fn an_unsent_transaction_check_does_not_count() {
    let rig = rig_with(|config| config.transaction_check_max = 2).await;
    let _deaf = Producer::new(&rig, "c", &[GROUP], false).await;
    let sent = send(&rig, half("m")).await;
    for _ in 0..5 {
        rig.clock.advance(30_000);
        assert_eq!(check(&rig).await, 0);
    }
    let rig = rig.reopen();
    let listening = Producer::new(&rig, "c", &[GROUP], true).await;
    rig.clock.advance(30_000);
    assert_eq!((check(&rig).await, listening.take().len()), (1, 1));
    assert_eq!(decide(&rig, &sent, COMMIT).await, response::SUCCESS);
    assert_eq!(delivered(&rig).await, ["m"]);
}

/// The producer commits during a check, and then responds to the check with another decision.
#[tokio::test]
async fn an_answer_that_comes_after_the_decision_changes_nothing() {
    let rig = rig().await;
    let producer = Producer::new(&rig, "c", &[GROUP], true).await;
    let sent = send(&rig, half("m")).await;
    rig.clock.advance(6_000);
    assert_eq!(check(&rig).await, 1);
    assert_eq!(decide(&rig, &sent, COMMIT).await, response::SUCCESS);
    let rig = rig.reopen();
    assert_eq!(decide(&rig, &sent, ROLLBACK).await, response::ILLEGAL_OPERATION);
    for _ in 0..180 {
        rig.clock.advance(1_000);
        assert_eq!(check(&rig).await, 0);
    }
    assert_eq!(producer.take().len(), 1);
    assert_eq!(delivered(&rig).await, ["m"]);
}

#[tokio::test]
async fn checks_wait_for_a_producer_and_go_to_the_next_that_connects() {
    let rig = rig_with(|config| {
        (config.transaction_check_max, config.transaction_give_up_after) = (1, 600_000)
    })
    .await;
    let sent = send(&rig, half("m")).await;
    let stranger = Producer::new(&rig, "other", &["q"], true).await;
    for _ in 0..300 {
        rig.clock.advance(1_000);
        assert_eq!(check(&rig).await, 0);
    }
    let metric_of = |name: &str| metric(&rig, name).and_then(|value| value.parse::<u64>().ok());
    assert_eq!(
        metric_of("waybill_broker_transaction_checks_unheard_total"),
        Some(10),
        "once in an interval"
    );
    let deaf = Producer::new(&rig, "a", &[GROUP], false).await;
    let producer = Producer::new(&rig, "b", &[GROUP], true).await;
    rig.clock.advance(30_000);
    assert_eq!(check(&rig).await, 1);
    assert_eq!(
        (deaf.take().len(), producer.take().len(), stranger.take().len()),
        (1, 1, 0),
        "the next producer gets the check"
    );
    assert_eq!(metric_of("waybill_broker_transaction_checks_total"), Some(1));
    assert_eq!(decide(&rig, &sent, COMMIT).await, response::SUCCESS);

    let lonely = send(&rig, half_with("lonely", "PGROUP", "nobody")).await;
    for _ in 0..20 {
        assert_eq!(rig.broker.core().append.open_halves().len(), 1);
        rig.clock.advance(30_000);
        assert_eq!(check(&rig).await, 0);
    }
    rig.clock.advance(30_000);
    assert_eq!(check(&rig).await, 0);
    assert!(rig.broker.core().append.open_halves().is_empty(), "too old");
    let mut late: EndTransactionRequestHeader = end(&lonely, COMMIT).header().unwrap();
    late.producer_group = "nobody".into();
    let late = rig.call(Command::request(request::END_TRANSACTION).with_header(&late)).await;
    assert_eq!(late.code, response::ILLEGAL_OPERATION);
}

#[tokio::test]
async fn checks_rotate_among_the_producers_of_a_group() {
    let rig = rig().await;
    let producers = [
        Producer::new(&rig, "a", &[GROUP], true).await,
        Producer::new(&rig, "b", &[GROUP], true).await,
    ];
    send(&rig, half("m")).await;
    let mut recipients = Vec::new();
    for wait in [6_000, 30_000, 30_000, 30_000] {
        rig.clock.advance(wait);
        assert_eq!(check(&rig).await, 1);
        recipients.push(producers.iter().map(|producer| producer.take().len()).collect::<Vec<_>>());
    }
    assert_eq!(recipients, [[1, 0], [0, 1], [1, 0], [0, 1]]);
}

#[tokio::test]
async fn the_message_sets_the_time_of_its_first_check() {
    let rig = rig().await;
    let producer = Producer::new(&rig, "c", &[GROUP], true).await;
    for (id, seconds) in [("soon", "1"), ("late", "60"), ("odd", "soon"), ("negative", "-1")] {
        send(&rig, half_with(id, properties::CHECK_IMMUNITY_TIME_IN_SECONDS, seconds)).await;
    }
    let mut asked = Vec::new();
    for second in 1..=60 {
        rig.clock.advance(1_000);
        check(&rig).await;
        let ids =
            producer.take().into_iter().map(|command| command.ext.get("msgId").unwrap().to_owned());
        asked.extend(ids.map(|id| (second, id)));
    }
    let first = |id: &str| asked.iter().find(|(_, asked)| asked == id).map(|(second, _)| *second);
    assert_eq!(
        ["soon", "late", "odd", "negative"].map(first),
        [Some(1), Some(60), Some(6), Some(6)]
    );
}

#[tokio::test]
async fn many_open_transactions_are_all_checked() {
    let rig = rig().await;
    let producer = Producer::new(&rig, "c", &[GROUP], true).await;
    let halves: Vec<_> = (0..600).map(|n| half(&format!("m{n:03}"))).collect();
    futures::future::join_all(halves.into_iter().map(|half| send(&rig, half))).await;
    rig.clock.advance(6_000);
    assert_eq!(check(&rig).await, 600);
    let mut asked: Vec<_> = producer
        .take()
        .iter()
        .map(|command| command.ext.get("msgId").unwrap().to_owned())
        .collect();
    asked.sort();
    asked.dedup();
    assert_eq!(asked.len(), 600);
    assert_eq!(check(&rig).await, 0);
}

#[tokio::test]
async fn checks_that_fill_a_connection_do_not_starve_the_later_ones() {
    let rig = rig().await;
    let producer = Producer::with_capacity(&rig, "c", &[GROUP], 2).await;
    let ids = ["a", "b", "c", "d", "e"];
    for id in ids {
        send(&rig, half(id)).await;
    }
    let mut asked = Vec::new();
    for _ in 0..30 {
        rig.clock.advance(1_000);
        check(&rig).await;
        asked.extend(
            producer.take().iter().take(2).map(|it| it.ext.get("msgId").unwrap().to_owned()),
        );
    }
    assert_eq!(asked, ids);
}
