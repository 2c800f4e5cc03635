//! Concurrent sends share requests, and each caller gets its own result.

use std::sync::Arc;

use futures::{FutureExt as _, future::join_all};
use waybill_protocol::{
    message::decode_batch,
    remoting::codes::{request, response},
};
use waybill_sidecar::backend::{BackendError, SendRequest, SendResult, TransportError};

use super::scripted::{Scripted, refuse, service, two_brokers};
use super::service::{send_request, sent};

fn message(body: &str) -> SendRequest {
    let mut request = send_request(1);
    request.messages[0].body = body.to_owned().into();
    request
}

async fn send_all(
    brokers: &Arc<Scripted>,
    requests: impl IntoIterator<Item = SendRequest>,
) -> Vec<Result<SendResult, BackendError>> {
    let service = service(brokers.clone(), |_| {}).service;
    join_all(requests.into_iter().map(|request| service.send_plain(request))).await
}

/// Returns the numbers of single and of batch requests.
fn requests(brokers: &Scripted) -> (usize, usize) {
    (brokers.count(request::SEND_MESSAGE_V2), brokers.count(request::SEND_BATCH_MESSAGE))
}

#[tokio::test]
async fn concurrent_sends_share_a_request_and_get_their_own_offsets() {
    let brokers = two_brokers(|_, _| Ok(sent(3)));
    let results = send_all(&brokers, ["a", "b", "c"].map(message)).await;
    let locations: Vec<_> =
        results.iter().flatten().map(|it| (it.queue_offset, it.offset_msg_ids.concat())).collect();
    assert_eq!(locations, [(41, "ID0".into()), (42, "ID1".into()), (43, "ID2".into())]);
    assert_eq!(requests(&brokers), (0, 1));
    let (_, batch) = brokers.asked(request::SEND_BATCH_MESSAGE).remove(0);
    let items = decode_batch(batch.body).expect("a batch");
    assert_eq!(items.into_iter().map(|item| item.body).collect::<Vec<_>>(), ["a", "b", "c"]);
}

#[tokio::test]
async fn messages_that_differ_in_the_header_or_are_large_go_alone() {
    for other in [
        SendRequest { born_timestamp: 78, ..message("b") },
        SendRequest { sys_flag: 0, ..message("b") },
        message(&"b".repeat(100_000)),
    ] {
        let brokers = two_brokers(|_, _| Ok(sent(1)));
        send_all(&brokers, [message("a"), other]).await;
        assert_eq!(requests(&brokers), (2, 0));
    }
}

#[tokio::test]
async fn a_message_never_joins_the_batch_of_another_topic() {
    let other = SendRequest { topic: "missing".into(), ..message("b") };
    let results = send_all(&two_brokers(|_, _| Ok(sent(1))), [message("a"), other]).await;
    assert!(matches!(results[..], [Ok(_), Err(BackendError::TopicNotFound(_))]), "{results:?}");
}

#[tokio::test]
async fn a_burst_is_split_over_several_requests() {
    let brokers = two_brokers(|_, _| Ok(sent(32)));
    send_all(&brokers, vec![message("a"); 65]).await;
    assert_eq!(requests(&brokers), (1, 2));
}

#[tokio::test]
async fn a_rejected_message_fails_alone() {
    let brokers = two_brokers(|_, command| match command.body.windows(3).any(|it| it == b"bad") {
        true => refuse(response::MESSAGE_ILLEGAL, "why"),
        false => Ok(sent(1)),
    });
    let results = send_all(&brokers, ["a", "bad", "c"].map(message)).await;
    assert_eq!(results.iter().map(Result::is_ok).collect::<Vec<_>>(), [true, false, true]);
}

#[tokio::test]
async fn a_batch_that_may_be_stored_is_not_repeated() {
    let brokers = two_brokers(|_, _| Err(TransportError::Timeout));
    let results = send_all(&brokers, ["a", "b"].map(message)).await;
    assert!(results.iter().all(|result| matches!(result, Err(BackendError::Timeout))));
    assert_eq!(requests(&brokers), (0, 1));
}

#[tokio::test(start_paused = true)]
async fn a_send_waits_neither_for_a_timer_nor_for_a_caller_that_left() {
    let service = service(two_brokers(|_, _| Ok(sent(2))), |_| {}).service;
    let began = tokio::time::Instant::now();
    assert!(service.send_plain(message("left")).now_or_never().is_none());
    assert_eq!(service.send_plain(message("stayed")).await.expect("stored").queue_offset, 42);
    assert!(began.elapsed().is_zero());
}

#[tokio::test]
async fn batches_can_be_switched_off() {
    let brokers = two_brokers(|_, _| Ok(sent(1)));
    let service = service(brokers.clone(), |config| config.enable_batch_send = false).service;
    join_all(["a", "b"].map(|body| service.send_plain(message(body)))).await;
    assert_eq!(requests(&brokers), (2, 0));
}
