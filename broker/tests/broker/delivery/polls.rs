//! Long polls that only an expired or changed lease can wake, and notifications.

use crate::support::{POLL_MS, Rig};
use waybill_broker::limits;
use waybill_protocol::remoting::codes::{request, response};
use waybill_protocol::remoting::{
    Command, NotificationRequestHeader, NotificationResponseHeader, PopMessageRequestHeader,
    SendMessageRequestHeader,
};

async fn one_message(rig: &Rig) {
    rig.topic("t", 2).await;
    rig.group("g").await;
    rig.send("t", "m").await;
}

async fn send_to(rig: &Rig, id: &str, queue: i32) {
    let command = Rig::send_command("t", id, None, id);
    let mut header = SendMessageRequestHeader::decode_v2(&command.ext).unwrap();
    header.queue_id = queue;
    rig.ok(Command::request(request::SEND_MESSAGE_V2).with_header(&header).with_body(command.body))
        .await;
}

fn assert_second_attempt(rig: &Rig, answer: &Command) {
    let got = rig.got(answer);
    assert_eq!((got[0].id(), got[0].attempt()), ("m".to_owned(), 2));
}

#[tokio::test]
async fn a_long_poll_waits_until_its_last_millisecond() {
    let rig = Rig::new();
    one_message(&rig).await;
    rig.drain_ids("g", "t").await;
    let poll = PopMessageRequestHeader { poll_time: 1, ..rig.pop_command("g", "t", 1, 1_000) };
    // The broker's clock stands still, so that millisecond never passes.
    let mut answer = Box::pin(rig.pop_raw(poll));
    tokio::select! {
        answer = &mut answer => panic!("the poll ended early: {answer:?}"),
        () = rig.until_waiting("g", "t", 1) => {}
    }
    rig.clock.advance(1);
    assert_eq!(answer.await.code, response::POLLING_TIMEOUT);
}

#[tokio::test]
async fn an_abandoned_poll_leaves_a_message_with_the_poll_that_repeats_it() {
    let rig = Rig::new();
    rig.topic("t", 1).await;
    rig.group("g").await;
    let ask = |poll_time| PopMessageRequestHeader {
        attempt_id: Some("same".into()),
        poll_time,
        ..rig.pop_command("g", "t", 1, 60_000)
    };
    let mut abandoned = Box::pin(rig.pop_raw(ask(1)));
    tokio::select! {
        answer = &mut abandoned => panic!("the poll ended early: {answer:?}"),
        () = rig.until_waiting("g", "t", 1) => {}
    }
    // The send wakes the first poll, which runs only after the second.
    rig.send("t", "m").await;
    let leased = rig.got(&rig.pop_raw(ask(0)).await).remove(0);
    rig.clock.advance(1);
    assert_eq!(abandoned.await.code, response::POLLING_TIMEOUT);
    assert_eq!(rig.ack("g", "t", &leased.handle).await, response::SUCCESS);
}

#[tokio::test]
async fn a_long_poll_is_answered_when_a_lease_expires() {
    let rig = Rig::new();
    one_message(&rig).await;
    assert_eq!(rig.pop("g", "t", 1, 300).await.len(), 1);
    let (answer, ()) = tokio::join!(rig.poll("g", "t", 1), async {
        rig.until_waiting("g", "t", 1).await;
        // Only the clock moves: no request comes.
        rig.clock.advance(300);
    });
    assert_second_attempt(&rig, &answer);
}

#[tokio::test]
async fn a_long_poll_is_answered_when_a_shortened_lease_expires() {
    let rig = Rig::new();
    one_message(&rig).await;
    let leased = rig.pop("g", "t", 1, 3_600_000).await.remove(0);
    let (answer, ()) = tokio::join!(rig.poll("g", "t", 1), async {
        rig.until_waiting("g", "t", 1).await;
        rig.change("g", "t", &leased.handle, 300).await.unwrap();
        // Let the poll, which runs in the same task, reset its timer.
        tokio::task::yield_now().await;
        rig.clock.advance(300);
    });
    assert_second_attempt(&rig, &answer);
    assert_eq!(rig.ack("g", "t", &leased.handle).await, response::NO_MESSAGE);
}

#[tokio::test]
async fn a_poll_of_one_queue_is_woken_despite_an_earlier_deadline_in_another() {
    let rig = Rig::new();
    rig.topic("t", 2).await;
    rig.group("g").await;
    let of_queue = |queue_id, poll_time, lease_ms| {
        let header = PopMessageRequestHeader {
            queue_id,
            poll_time,
            ..rig.pop_command("g", "t", 1, lease_ms)
        };
        Command::request(request::POP_MESSAGE).with_header(&header)
    };
    send_to(&rig, "other", 0).await;
    send_to(&rig, "m", 1).await;
    let other = rig.got(&rig.ok(of_queue(0, 0, 200)).await).remove(0);
    let leased = rig.got(&rig.ok(of_queue(1, 0, 3_600_000)).await).remove(0);
    let stays = rig.call(of_queue(0, POLL_MS, 10_000));
    let changes = async {
        rig.until_waiting("g", "t", 2).await;
        rig.change("g", "t", &other.handle, 3_600_000).await.unwrap();
        rig.change("g", "t", &leased.handle, 300).await.unwrap();
        tokio::task::yield_now().await;
        rig.clock.advance(300);
        std::future::pending::<()>().await;
    };
    tokio::select! {
        biased;
        answer = rig.woken(of_queue(1, POLL_MS, 10_000)) => assert_second_attempt(&rig, &answer),
        _answer = stays => panic!("the queue's message is leased for an hour"),
        () = changes => {}
    }
}

/// The poll began when the topic had one queue.
#[tokio::test]
async fn a_waiting_poll_gets_a_message_from_a_newly_added_queue() {
    let rig = Rig::new();
    rig.topic("t", 1).await;
    rig.group("g").await;
    let (answer, ()) = tokio::join!(rig.poll("g", "t", 1), async {
        rig.until_waiting("g", "t", 1).await;
        rig.topic("t", 2).await;
        send_to(&rig, "late", 1).await;
    });
    assert_eq!(rig.got(&answer)[0].id(), "late");
}

fn notification(queue_id: i32, poll_time: i64) -> Command {
    let header = NotificationRequestHeader {
        consumer_group: "g".into(),
        topic: "t".into(),
        queue_id,
        poll_time,
        ..Default::default()
    };
    Command::request(request::NOTIFICATION).with_header(&header)
}

/// (hasMsg, pollingFull)
fn told(answer: &Command) -> (bool, Option<bool>) {
    assert_eq!(answer.code, response::SUCCESS, "{:?}", answer.remark);
    let header: NotificationResponseHeader = answer.header().unwrap();
    (header.has_msg, header.polling_full)
}

#[tokio::test]
async fn an_arrival_fires_all_notifications_and_still_wakes_the_poll() {
    let rig = Rig::new();
    rig.topic("t", 2).await;
    rig.group("g").await;
    let (one, other, answer, ()) = tokio::join!(
        rig.woken(notification(-1, POLL_MS)),
        rig.woken(notification(-1, POLL_MS)),
        rig.poll("g", "t", 1),
        async {
            rig.until_waiting("g", "t", 3).await;
            // Send two, so that the notification finds one even if the poll receives the other
            // first.
            rig.send("t", "a").await;
            rig.send("t", "b").await;
        }
    );
    assert_eq!((told(&one), told(&other)), ((true, Some(false)), (true, Some(false))));
    assert_eq!(rig.got(&answer).len(), 1);
    rig.until_waiting("g", "t", 0).await;
}

#[tokio::test]
async fn released_and_expired_leases_are_reported() {
    for given_back in [true, false] {
        let rig = Rig::new();
        one_message(&rig).await;
        let leased = rig.pop("g", "t", 1, 300).await.remove(0);
        let (answer, ()) = tokio::join!(rig.woken(notification(-1, POLL_MS)), async {
            rig.until_waiting("g", "t", 1).await;
            if given_back {
                rig.change("g", "t", &leased.handle, 0).await.unwrap();
            } else {
                rig.clock.advance(300);
            }
        });
        assert_eq!(told(&answer), (true, Some(false)), "given back: {given_back}");
    }
}

/// A poll of another queue has an earlier timer, but the notification must be woken as well.
#[tokio::test]
async fn an_advanced_deadline_is_reported_despite_an_earlier_one_in_another_queue() {
    let rig = Rig::new();
    rig.topic("t", 2).await;
    rig.group("g").await;
    send_to(&rig, "m", 0).await;
    let leased = rig.pop("g", "t", 1, 3_600_000).await.remove(0);
    send_to(&rig, "n", 1).await;
    assert_eq!(rig.pop("g", "t", 1, 200).await.len(), 1);
    let header = PopMessageRequestHeader {
        queue_id: 1,
        poll_time: POLL_MS,
        ..rig.pop_command("g", "t", 1, 10_000)
    };
    let poll = Command::request(request::POP_MESSAGE).with_header(&header);
    let (answer, polled, ()) =
        tokio::join!(rig.woken(notification(0, POLL_MS)), rig.woken(poll), async {
            rig.until_waiting("g", "t", 2).await;
            rig.change("g", "t", &leased.handle, 300).await.unwrap();
            tokio::task::yield_now().await;
            rig.clock.advance(300);
        });
    assert_eq!(told(&answer), (true, Some(false)));
    assert_eq!(rig.got(&polled)[0].id(), "n");
}

#[tokio::test]
async fn waiting_notifications_count_towards_the_limit_and_excess_is_rejected() {
    let rig = Rig::with(|config| config.pop_polling_size = 3);
    rig.topic("t", 2).await;
    rig.group("g").await;
    let info =
        Command::request(request::POLLING_INFO).with_header(&rig.pop_command("g", "t", 1, 10_000));
    let (answers, polled, ()) = tokio::join!(
        futures::future::join_all((0..2).map(|_| rig.woken(notification(-1, POLL_MS)))),
        rig.poll("g", "t", 1),
        async {
            rig.until_waiting("g", "t", 3).await;
            assert_eq!(rig.ok(info).await.ext.get("pollingNum"), Some("3"));
            assert_eq!(told(&rig.woken(notification(-1, POLL_MS)).await), (false, Some(true)));
            assert_eq!(rig.poll("g", "t", 1).await.code, response::POLLING_FULL);
            assert_eq!(
                told(&rig.call(notification(-1, 0)).await),
                (false, Some(false)),
                "a request that does not wait is accepted"
            );
            rig.send("t", "a").await;
            rig.send("t", "b").await;
        }
    );
    assert!(answers.iter().all(|answer| told(answer) == (true, Some(false))), "{answers:?}");
    assert_eq!(polled.code, response::SUCCESS);
    // No request is waiting any more.
    rig.until_waiting("g", "t", 0).await;
    let rig = Rig::with(|config| config.max_pop_polling_size = 1);
    rig.topic("t", 1).await;
    rig.group("g").await;
    rig.group("h").await;
    let (answer, ()) = tokio::join!(rig.woken(notification(-1, POLL_MS)), async {
        rig.until_waiting("g", "t", 1).await;
        assert_eq!(
            rig.poll("h", "t", 1).await.code,
            response::POLLING_FULL,
            "the limit applies to the whole broker"
        );
        rig.send("t", "a").await;
    });
    assert_eq!(told(&answer), (true, Some(false)));
}

/// Neither a long `pollTime` nor a future `bornTime` makes a request wait past the limit.
#[tokio::test]
async fn no_request_waits_longer_than_the_bound() {
    const HOUR_MS: i64 = 3_600_000;
    for born_time in [0, crate::support::START_MS + HOUR_MS] {
        for kind in [request::POP_MESSAGE, request::NOTIFICATION] {
            let rig = Rig::new();
            one_message(&rig).await;
            let leased = rig.pop("g", "t", 1, 2 * HOUR_MS).await.remove(0);
            let header = PopMessageRequestHeader {
                poll_time: i64::MAX,
                born_time,
                ..rig.pop_command("g", "t", 1, 1)
            };
            let (answer, ()) =
                tokio::join!(rig.woken(Command::request(kind).with_header(&header)), async {
                    rig.until_waiting("g", "t", 1).await;
                    rig.clock.advance(limits::POLL_MS_MAX);
                    // Wake the poll so that it reads the manual clock; its timer runs on real time.
                    rig.change("g", "t", &leased.handle, HOUR_MS).await.unwrap();
                });
            match kind {
                request::POP_MESSAGE => assert_eq!(answer.code, response::POLLING_TIMEOUT),
                _ => assert_eq!(told(&answer), (false, Some(false))),
            }
        }
    }
}
