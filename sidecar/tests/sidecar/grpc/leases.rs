//! Acks, changes and forwards over the real gRPC server.

use crate::grpc::common::broker::{BROKERS, Fault};
use crate::grpc::common::*;
use waybill_protocol::grpc::v2::{self, Code};
use waybill_protocol::remoting::{
    AckMessageRequestHeader, ChangeInvisibleTimeRequestHeader,
    codes::{request, response},
};

/// A bad entry does not affect the others.
#[tokio::test]
async fn entries_of_an_ack_are_judged_one_by_one_and_in_order() {
    let world = World::new().await;
    world.brokers.topic("two", "NORMAL", 2);
    let mut a = world.client("a", consumer("g", "two", v2::ClientType::SimpleConsumer)).await;
    for n in 0..8 {
        let message = v2::Message { topic: Some(resource("two")), ..message(&format!("M{n}")) };
        assert_eq!(code(a.send(vec![message]).await.status), Code::Ok);
    }
    let request = v2::ReceiveMessageRequest {
        message_queue: Some(v2::MessageQueue {
            topic: Some(resource("two")),
            ..Default::default()
        }),
        ..receive()
    };
    let mut handles = Vec::new();
    for _ in 0..2 {
        handles.extend(a.receive(request.clone()).await.handles());
    }
    assert_eq!(handles.len(), 8);
    assert!(BROKERS.iter().all(|broker| handles.iter().any(|handle| handle.contains(broker))));

    // The seventh message is now leased to another client and the eighth to none. The ack has six
    // valid handles, garbage, a stale handle and a duplicate.
    let stale = handles[6].clone();
    let mut entries = handles[..6].to_vec();
    entries.insert(2, "garbage".into());
    entries.insert(4, stale);
    entries.push(handles[0].clone());
    world.brokers.group(group("g"));
    let keep = handles[..6].to_vec();
    for handle in &keep {
        let answer = a
            .client
            .change_invisible_duration(request_of("a", change("two", "g", handle, 60_000)))
            .await;
        assert_eq!(code(answer.expect("an answer").into_inner().status), Code::Ok);
    }
    world.clock.advance(31_000);
    let mut again = 0;
    for _ in 0..2 {
        again += a.receive(request.clone()).await.messages.len();
    }
    assert_eq!(again, 2);

    let answer = a
        .client
        .ack_message(request_of("a", ack("two", "g", &entries)))
        .await
        .expect("an answer")
        .into_inner();
    assert_eq!(code(answer.status), Code::MultipleResults);
    let echoed =
        answer.entries.iter().map(|entry| entry.receipt_handle.clone()).collect::<Vec<_>>();
    assert_eq!(echoed, entries);
    let ids = answer.entries.iter().map(|entry| entry.message_id.clone()).collect::<Vec<_>>();
    assert_eq!(ids, (0..9).map(|n| format!("id{n}")).collect::<Vec<_>>());
    let codes = answer.entries.into_iter().map(|entry| code(entry.status)).collect::<Vec<_>>();
    let (ok, bad) = (Code::Ok, Code::InvalidReceiptHandle);
    assert_eq!(codes, [ok, ok, bad, ok, bad, ok, ok, ok, ok]);
    assert_eq!(world.brokers.acked("g"), 6);

    world.clock.advance(600_000);
    let mut left = 0;
    for _ in 0..2 {
        left += a.receive(request.clone()).await.messages.len();
    }
    assert_eq!(left, 2, "only unacknowledged messages are redelivered");
}

/// A handle is enough.
#[tokio::test]
async fn an_ack_needs_no_settings() {
    let world = World::new().await;
    let mut known = world.client("known", simple()).await;
    known.send(messages(1)).await;
    let handles = known.receive(receive()).await.handles();
    let mut stranger = world.peer("stranger").await;
    assert_eq!(code(stranger.ack(&handles).await.status), Code::Ok);
    assert_eq!(world.brokers.acked("g"), 1);
}

#[tokio::test]
async fn an_ack_that_a_busy_broker_missed_is_retryable_and_is_repeated_for_the_client() {
    let world = World::new().await;
    let mut peer = world.client("c", push()).await;
    for (n, (fault, wanted)) in [
        (Fault::Code(response::SYSTEM_BUSY), Code::TooManyRequests),
        (Fault::Timeout, Code::ProxyTimeout),
        (Fault::Code(response::SYSTEM_ERROR), Code::InternalServerError),
    ]
    .into_iter()
    .enumerate()
    {
        peer.send(messages(1)).await;
        let request = v2::ReceiveMessageRequest { auto_renew: true, ..receive() };
        let handles = peer.receive(request).await.handles();
        world.brokers.fail(request::ACK_MESSAGE, fault);
        assert_eq!(code(peer.ack(&handles).await.status), wanted);
        world.until("the lease ends", || world.receipts.stats().tracked == 0).await;
        assert_eq!(world.brokers.acked("g"), n + 1, "the sidecar has repeated the ack");
        assert_eq!(code(peer.ack(&handles).await.status), Code::Ok, "a repeated ack is harmless");
    }
}

/// Both handles name the same lease.
#[tokio::test]
async fn an_extended_message_is_acked_with_the_new_or_the_old_handle() {
    let world = World::new().await;
    for auto_renew in [false, true] {
        for use_new in [true, false] {
            let mut peer = world.client(&format!("c-{auto_renew}-{use_new}"), simple()).await;
            peer.send(messages(1)).await;
            let old =
                peer.receive(v2::ReceiveMessageRequest { auto_renew, ..receive() }).await.handles();
            let answer = peer.change(&old[0], 10_000).await;
            assert_eq!(code(answer.status), Code::Ok);
            let handle = if use_new { answer.receipt_handle } else { old[0].clone() };
            let acked = world.brokers.acked("g");
            assert_eq!(code(peer.ack(&[handle]).await.status), Code::Ok);
            assert_eq!(world.brokers.acked("g"), acked + 1, "an OK has an effect");
            world.clock.advance(61_000);
            assert_eq!(peer.receive(receive()).await.messages.len(), 0, "and it never comes back");
        }
    }
}

#[tokio::test]
async fn a_change_to_zero_makes_the_message_visible_and_suspend_does_not_count() {
    let world = World::new().await;
    let mut peer = world.client("c", simple()).await;
    peer.send(messages(1)).await;
    let attempt = |received: &ReceivedLease| {
        received.messages[0].system_properties.as_ref().map(|system| system.delivery_attempt())
    };
    let first = peer.receive(receive()).await;
    assert_eq!(attempt(&first), Some(1));
    assert_eq!(code(peer.change(&first.handles()[0], 0).await.status), Code::Ok);
    let second = peer.receive(receive()).await;
    assert_eq!(attempt(&second), Some(2));
    let mut request = change("t", "g", &second.handles()[0], 0);
    request.suspend = Some(true);
    let answer =
        peer.client.change_invisible_duration(request_of("c", request)).await.expect("an answer");
    assert_eq!(code(answer.into_inner().status), Code::Ok);
    assert_eq!(attempt(&peer.receive(receive()).await), Some(2));
}

#[tokio::test]
async fn a_change_under_load_keeps_the_clients_handle() {
    let world = World::new().await;
    let mut peer = world.client("c", simple()).await;
    peer.send(messages(1)).await;
    let handle = peer.receive(receive()).await.handles().remove(0);
    world.brokers.fail(request::CHANGE_MESSAGE_INVISIBLETIME, Fault::Code(response::SYSTEM_BUSY));
    let answer = peer.change(&handle, 20_000).await;
    assert_eq!(
        (code(answer.status), answer.receipt_handle),
        (Code::TooManyRequests, handle.clone())
    );
    world.brokers.fail(request::CHANGE_MESSAGE_INVISIBLETIME, Fault::Timeout);
    let answer = peer.change(&handle, 20_000).await;
    assert_eq!((code(answer.status), answer.receipt_handle), (Code::ProxyTimeout, handle));
}

#[tokio::test]
async fn a_forwarded_message_is_dead_lettered_once() {
    let world = World::new().await;
    let mut peer = world.client("c", push()).await;
    peer.send(messages(1)).await;
    let handle = peer
        .receive(v2::ReceiveMessageRequest { auto_renew: true, ..receive() })
        .await
        .handles()
        .remove(0);
    assert_eq!(world.receipts.stats().tracked, 1);
    let forward = v2::ForwardMessageToDeadLetterQueueRequest {
        group: Some(resource("g")),
        topic: Some(resource("t")),
        receipt_handle: handle,
        message_id: "M0".into(),
        ..Default::default()
    };
    for _ in 0..2 {
        let answer = peer
            .client
            .forward_message_to_dead_letter_queue(request_of("c", forward.clone()))
            .await;
        assert_eq!(code(answer.expect("an answer").into_inner().status), Code::Ok);
    }
    let dead = world.brokers.stored("%DLQ%g");
    assert_eq!(dead.len(), 1);
    assert_eq!(dead[0].body, "body of M0");
    assert_eq!((world.receipts.stats().tracked, world.brokers.leased("g")), (0, 0));
}

#[tokio::test]
async fn requests_name_the_group_the_topic_and_the_lease() {
    let world = World::new().await;
    let mut peer = world.client("c", simple()).await;
    peer.send(messages(1)).await;
    let handle = peer.receive(receive()).await.handles().remove(0);
    peer.change(&handle, 15_000).await;
    peer.ack(std::slice::from_ref(&handle)).await;
    let change: ChangeInvisibleTimeRequestHeader =
        world.brokers.seen(request::CHANGE_MESSAGE_INVISIBLETIME)[0]
            .header()
            .expect("a change header");
    assert_eq!((change.consumer_group.as_str(), change.topic.as_str()), ("g", "t"));
    assert_eq!((change.extra_info.as_str(), change.invisible_time), (handle.as_str(), 15_000));
    let ack: AckMessageRequestHeader =
        world.brokers.seen(request::ACK_MESSAGE)[0].header().expect("an ack header");
    assert_eq!((ack.consumer_group.as_str(), ack.topic.as_str()), ("g", "t"));
}

#[tokio::test]
async fn a_failed_nack_of_an_untracked_lease_is_retried_with_or_without_settings() {
    let world = World::new().await;
    let mut receiver = world.client("receiver", simple()).await;
    receiver.send(messages(2)).await;
    let handles = receiver.receive(receive()).await.handles();
    let peers = [world.client("known", push()).await, world.peer("unknown").await];
    for (n, mut peer) in peers.into_iter().enumerate() {
        world.brokers.fail(request::CHANGE_MESSAGE_INVISIBLETIME, Fault::Timeout);
        assert_eq!(code(peer.change(&handles[n], 1).await.status), Code::ProxyTimeout);
        let sent = || world.brokers.seen(request::CHANGE_MESSAGE_INVISIBLETIME).len();
        world.until("the nack is sent again", || sent() == 2 * (n + 1)).await;
    }
}
