//! Sends garbage to every method alongside a valid client. The server must respond and not panic.

use std::sync::atomic::{AtomicUsize, Ordering};

use crate::grpc::common::*;
use bytes::{Buf, BufMut, Bytes};
use prost::Message as _;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tonic::Status;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use waybill_protocol::grpc::v2::Code;

const METHODS: [&str; 15] = [
    "QueryRoute",
    "Heartbeat",
    "SendMessage",
    "QueryAssignment",
    "ReceiveMessage",
    "AckMessage",
    "ForwardMessageToDeadLetterQueue",
    "PullMessage",
    "UpdateOffset",
    "EndTransaction",
    "Telemetry",
    "NotifyClientTermination",
    "ChangeInvisibleDuration",
    "RecallMessage",
    "SyncLiteSubscription",
];
const ROUNDS: usize = 60;

/// A codec that passes bytes through.
#[derive(Clone, Copy, Default)]
struct Raw;

impl Codec for Raw {
    type Encode = Bytes;
    type Decode = Bytes;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        Self
    }

    fn decoder(&mut self) -> Self {
        Self
    }
}

impl Encoder for Raw {
    type Item = Bytes;
    type Error = Status;

    fn encode(&mut self, item: Bytes, to: &mut EncodeBuf<'_>) -> Result<(), Status> {
        to.put(item);
        Ok(())
    }
}

impl Decoder for Raw {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, from: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(from.copy_to_bytes(from.remaining())))
    }
}

/// Returns valid requests to corrupt.
fn good_requests() -> Vec<Bytes> {
    let handle = format!("0 {START} 60000 0 0 broker-a 0 0 0");
    vec![
        waybill_protocol::grpc::v2::SendMessageRequest { messages: messages(3) }
            .encode_to_vec()
            .into(),
        receive().encode_to_vec().into(),
        ack("t", "g", std::slice::from_ref(&handle)).encode_to_vec().into(),
        change("t", "g", &handle, 30_000).encode_to_vec().into(),
        command(simple()).encode_to_vec().into(),
    ]
}

fn garbage(random: &mut StdRng, good: &[Bytes]) -> Bytes {
    if random.random_bool(0.3) {
        return (0..random.random_range(0..200)).map(|_| random.random::<u8>()).collect();
    }
    let mut bytes = good[random.random_range(0..good.len())].to_vec();
    for _ in 0..random.random_range(0..6) {
        let at = random.random_range(0..bytes.len());
        bytes[at] = random.random();
    }
    bytes.truncate(random.random_range(bytes.len() / 2..=bytes.len()));
    bytes.into()
}

#[tokio::test]
async fn garbage_bytes_harm_no_other_client() {
    static PANICS: AtomicUsize = AtomicUsize::new(0);
    let quiet = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        PANICS.fetch_add(1, Ordering::SeqCst);
        quiet(panic);
    }));
    let world = World::new().await;
    let mut good = world.client("good", simple()).await;
    let mut random = StdRng::seed_from_u64(29);
    let requests = good_requests();
    for _ in 0..ROUNDS {
        let mut calls = tonic::client::Grpc::new(world.channel().await);
        for method in METHODS {
            calls.ready().await.expect("a connection");
            let path =
                format!("/apache.rocketmq.v2.MessagingService/{method}").parse().expect("a path");
            let garbage = [garbage(&mut random, &requests), garbage(&mut random, &requests)];
            let call = calls.streaming(request_of("bad", tokio_stream::iter(garbage)), path, Raw);
            // Any answer will do, an error too; but there must be one.
            let answered = tokio::time::timeout(PATIENCE, async {
                if let Ok(answer) = call.await {
                    let mut elements = answer.into_inner();
                    while let Ok(Some(_element)) = elements.message().await {}
                }
            });
            assert!(answered.await.is_ok(), "{method} gave no answer");
        }
        let mut socket =
            tokio::net::TcpStream::connect(world.address.trim_start_matches("http://"))
                .await
                .expect("a port");
        let noise = (0..500).map(|_| random.random()).collect::<Vec<u8>>();
        socket.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n").await.expect("a write");
        let _closed = socket.write_all(&noise).await;
        let mut end = Vec::new();
        let _reset = tokio::time::timeout(PATIENCE, socket.read_to_end(&mut end))
            .await
            .expect("the connection is closed");
        assert_eq!(good.heartbeat().await, Code::Ok);
    }
    assert_eq!(code(good.send(messages(1)).await.status), Code::Ok);
    assert!(!good.receive(receive()).await.messages.is_empty());
    assert_eq!(PANICS.load(Ordering::SeqCst), 0);
}

/// A frame of HTTP/2.
fn frame(bytes: &mut Vec<u8>, kind: u8, flags: u8, stream: u32, payload: &[u8]) {
    bytes.extend_from_slice(&u32::try_from(payload.len()).expect("short").to_be_bytes()[1..]);
    bytes.extend_from_slice(&[kind, flags]);
    bytes.extend_from_slice(&stream.to_be_bytes());
    bytes.extend_from_slice(payload);
}

/// After a stall, the server reads at once all calls that clients started and cancelled meanwhile.
#[tokio::test]
async fn calls_cancelled_before_dispatch_do_not_close_the_connection() {
    const HEADERS: u8 = 1;
    const RESET: u8 = 3;
    const SETTINGS: u8 = 4;
    const PING: u8 = 6;
    const GO_AWAY: u8 = 7;
    let world = World::new().await;
    let mut bytes = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec();
    frame(&mut bytes, SETTINGS, 0, 0, &[]);
    for call in 0..1_000 {
        // POST, http and a literal path.
        frame(&mut bytes, HEADERS, 4, 2 * call + 1, b"\x83\x86\x04\x02/x");
        frame(&mut bytes, RESET, 0, 2 * call + 1, &[0, 0, 0, 8]);
    }
    frame(&mut bytes, PING, 0, 0, &[7; 8]);
    let address = world.address.trim_start_matches("http://");
    let mut socket = tokio::net::TcpStream::connect(address).await.expect("a connection");
    socket.write_all(&bytes).await.expect("written");
    loop {
        let mut head = [0; 9];
        socket.read_exact(&mut head).await.expect("the connection lives");
        let length = u32::from_be_bytes([0, head[0], head[1], head[2]]);
        let mut payload = vec![0; usize::try_from(length).expect("short")];
        socket.read_exact(&mut payload).await.expect("a frame");
        assert_ne!(head[3], GO_AWAY, "{payload:?}");
        if (head[3], head[4]) == (PING, 1) {
            break;
        }
    }
}
