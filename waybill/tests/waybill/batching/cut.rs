//! Clients that reset a receive, or whose connection breaks, while messages are written.

use futures::future::join_all;
use waybill_ops::config::Live;
use waybill_protocol::grpc::v2::receive_message_response::Content;
use waybill_protocol::grpc::v2::{ReceiveMessageRequest, ReceiveMessageResponse};
use waybill_protocol::remoting::codes::request;
use waybill_sidecar::config::Config;

use super::gates::Gate;
use super::grpc::{Client, Sidecar, announce, receive_request, signed};
use super::rig::{BrokerRig, introduce, send_to, take};

const COUNT: usize = 1_000;
const OF_RECEIVE: usize = 32;
const MOST: usize = 256;
/// Concurrent release requests per broker.
const IN_FLIGHT: u64 = 8;
/// The client's flow control window, much smaller than a response.
const WINDOW: u32 = 65_535;
const BODY: &str = match std::str::from_utf8(&[b'x'; 16 * 1024]) {
    Ok(body) => body,
    Err(_) => "",
};

/// A response read up to its first message. The server is blocked writing the rest.
struct Half {
    client: Client,
    answer: tonic::Streaming<ReceiveMessageResponse>,
}

async fn half(sidecar: &Sidecar, request: ReceiveMessageRequest) -> Half {
    let endpoint = sidecar.endpoint.clone();
    let narrow = endpoint.initial_stream_window_size(WINDOW).initial_connection_window_size(WINDOW);
    let mut client = Client::connect(narrow).await.expect("a connection");
    let mut answer = client.receive_message(signed(request)).await.expect("a stream").into_inner();
    while let Some(element) = answer.message().await.expect("an element") {
        if let Some(Content::Message(message)) = element.content {
            assert_eq!(message.body.len(), BODY.len());
            return Half { client, answer };
        }
    }
    panic!("no message came");
}

#[tokio::test(flavor = "multi_thread")]
async fn messages_of_a_cut_response_are_released_uncounted() {
    let rig = BrokerRig::start().await;
    let direct = rig.service(rig.remote(), |_| {});
    introduce(&direct, &["g"], "t").await;
    for _ in 0..COUNT / 100 {
        send_to(&direct, "t", 100, BODY).await;
    }
    let changes =
        [request::CHANGE_MESSAGE_INVISIBLETIME, request::BATCH_CHANGE_MESSAGE_INVISIBLETIME];
    let gate = Gate::shut(rig.remote(), changes);
    let config = Config {
        enable_batch_change_invisible_time: true,
        batch_change_invisible_time_max_num: MOST as i64,
        ..rig.config()
    };
    let sidecar = Sidecar::start(Live::fixed(config), gate.clone()).await;
    let mut known = sidecar.client().await;
    let _telemetry = announce(&mut known).await;
    // Cover leases with and without renewal.
    let requests =
        (0..).map(|n| ReceiveMessageRequest { auto_renew: n % 2 == 0, ..receive_request() });
    let halves = requests.take(COUNT / OF_RECEIVE).map(|request| half(&sidecar, request));
    let halves = join_all(halves).await;
    // Clients alternate between resetting the call and dropping the connection.
    let mut kept = Vec::new();
    for (n, Half { client, answer }) in halves.into_iter().enumerate() {
        drop(answer);
        if n % 4 < 2 {
            kept.push(client);
        }
    }
    let leased = (COUNT / OF_RECEIVE * OF_RECEIVE) as u64;
    sidecar.until("waybill_messages_undelivered_total", leased).await;
    assert_eq!(rig.changes(), (0, 0), "the gate is shut");
    gate.open();
    // The leases were for at least ten minutes, so none has simply expired.
    let again = take(&direct, "d", COUNT, 600_000).await;
    assert!(
        again.iter().all(|message| message.message.reconsume_times == 0),
        "the deliveries are not counted"
    );
    let (single, batches) = rig.changes();
    assert_eq!(single, 0);
    let few = IN_FLIGHT + (COUNT - OF_RECEIVE).div_ceil(MOST) as u64;
    assert!(batches <= few, "{batches} requests");
    sidecar.stop().await;
}
