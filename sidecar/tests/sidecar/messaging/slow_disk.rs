//! A gRPC client hears of a timeout before its own deadline, however slow the disk is.

use std::time::Duration;

use futures::FutureExt;
use hyper_util::rt::TokioIo;
use tokio::time::{Instant, sleep};
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::{Request, transport::Endpoint};
use waybill_protocol::grpc::v2::{self, Code};
use waybill_protocol::internal::EXTRA_WAIT_MS;
use waybill_protocol::remoting::codes::request;
use waybill_protocol::transaction::TransactionId;
use waybill_sidecar::{config::Config, grpc::router, serve::ClientIo};

use super::{lookup, messaging};
use crate::backend::scripted::{Scripted, lease, ok};
use crate::backend::service::sent;
use crate::grpc::common::{self, Client, Peer, ReceivedLease, code, resource};

/// Returns a client of a sidecar which knows that each write of broker `a` takes `write_ms`.
async fn client(write_ms: u64) -> Client {
    let transport = Scripted::waiting(move |address, command| {
        async move {
            let is_slow = address.starts_with('a');
            let mut answer = match lookup(&command, &["a"], "0") {
                Some(answer) => answer?,
                None if !is_slow || command.code == request::HEART_BEAT => ok(),
                None => {
                    sleep(Duration::from_millis(write_ms)).await;
                    sent(1)
                }
            };
            if is_slow {
                answer.ext.set_number(EXTRA_WAIT_MS, 7_000_u32);
            }
            Ok(answer)
        }
        .boxed()
    });
    let served = router(messaging(transport), &Config::default()).await.expect("services");
    let (connections, incoming) = tokio::sync::mpsc::channel(1);
    tokio::spawn(served.router.serve(ReceiverStream::new(incoming), CancellationToken::new()));
    let connector = tower::service_fn(move |_| {
        let ((near, far), connections) = (tokio::io::duplex(1 << 16), connections.clone());
        tokio::spawn(async move {
            let connection = ClientIo::in_memory(far, ([127, 0, 0, 1], 1).into()).await;
            connections.send(connection).await.expect("a server");
        });
        async { std::io::Result::Ok(TokioIo::new(near)) }
    });
    let channel = Endpoint::from_static("http://sidecar").connect_with_connector(connector).await;
    let mut client = Client::new(channel.expect("a connection"));
    send(&mut client, 60_000).await;
    client
}

/// The client fails a call that outlasts this deadline.
fn within<Q>(deadline_ms: u64, message: Q) -> Request<Q> {
    let mut request = common::request_of("client-1", message);
    request.set_timeout(Duration::from_millis(deadline_ms));
    request
}

/// Returns the code, and the milliseconds until then.
async fn send(client: &mut Client, deadline_ms: u64) -> (Code, u128) {
    let began = Instant::now();
    let request = within(deadline_ms, v2::SendMessageRequest { messages: common::messages(1) });
    let answer = client.send_message(request).await.expect("an answer in time").into_inner();
    (code(answer.status), began.elapsed().as_millis())
}

#[tokio::test(start_paused = true)]
async fn a_send_waits_as_long_as_its_deadline_allows() {
    let mut client = client(4_000).await;
    assert_eq!(send(&mut client, 3_000).await, (Code::ProxyTimeout, 2_500));
    assert_eq!(send(&mut client, 2_100).await, (Code::ProxyTimeout, 2_000));
    assert_eq!(send(&mut client, 5_000).await, (Code::Ok, 4_000));
}

#[tokio::test(start_paused = true)]
async fn every_kind_of_write_times_out_before_the_deadline() {
    let mut client = client(8_000).await;
    let handle = lease("a", 1).handle.to_string();

    let ack = within(3_000, common::ack("t", "g", std::slice::from_ref(&handle)));
    let acked = client.ack_message(ack).await.expect("an answer in time").into_inner();
    let entries: Vec<_> = acked.entries.into_iter().map(|it| code(it.status)).collect();
    assert_eq!((code(acked.status), entries), (Code::ProxyTimeout, vec![Code::ProxyTimeout]));

    let change = within(3_000, common::change("t", "g", &handle, 60_000));
    let changed = client.change_invisible_duration(change).await.expect("an answer in time");
    assert_eq!(changed.get_ref().receipt_handle, handle);
    assert_eq!(code(changed.into_inner().status), Code::ProxyTimeout);

    let forward = v2::ForwardMessageToDeadLetterQueueRequest {
        group: Some(resource("g")),
        topic: Some(resource("t")),
        receipt_handle: handle,
        message_id: "id".into(),
        ..Default::default()
    };
    let forwarded = client.forward_message_to_dead_letter_queue(within(3_000, forward)).await;
    assert_eq!(code(forwarded.expect("an answer in time").into_inner().status), Code::ProxyTimeout);

    let id = TransactionId {
        broker_name: "a".into(),
        topic: "t".into(),
        tran_state_table_offset: 1,
        commit_log_offset: 1,
    };
    let commit = v2::EndTransactionRequest {
        topic: Some(resource("t")),
        transaction_id: id.to_string(),
        resolution: v2::TransactionResolution::Commit.into(),
        ..Default::default()
    };
    let ended = client.end_transaction(within(3_000, commit)).await.expect("an answer in time");
    assert_eq!(code(ended.into_inner().status), Code::ProxyTimeout);
}

#[tokio::test(start_paused = true)]
async fn a_receive_with_a_short_wait_ends_before_the_deadline() {
    let client = client(20_000).await;
    let mut peer = Peer { client, id: "client-1".into(), credentials: None, telemetry: None };
    peer.open(common::simple()).await.expect("settings");
    let began = Instant::now();
    let stream =
        peer.client.receive_message(within(8_000, common::receive())).await.expect("a stream");
    assert_eq!(ReceivedLease::read(stream.into_inner()).await.code(), Code::ProxyTimeout);
    assert_eq!(began.elapsed().as_millis(), 7_500);
}
