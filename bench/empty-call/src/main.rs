//! A server that does nothing, on the sidecar's stack: the least that a gRPC call can cost.
//!
//! It decodes each SendMessage and confirms it, and lets each ReceiveMessage wait in vain. Only the
//! topic `stream` delivers: as many copies of its last message as were sent, from memory.
//! `empty-call HOST:PORT` prints a line when it listens, and ends on SIGTERM.
#![allow(
    clippy::print_stdout,
    clippy::expect_used,
    reason = "a measurement stops where it cannot go on"
)]

use std::sync::Arc;
use std::time::Duration;

use futures::stream;
use hyper::{Request, body::Incoming};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::Mutex;
use tokio_util::sync::CancellationToken;
use waybill_protocol::grpc::v2;
use waybill_sidecar::config::Config;
use waybill_sidecar::grpc::call::{self, Reply, Requests};
use waybill_sidecar::link::Link;
use waybill_sidecar::serve::{Http2Server, Limits, ResponseFuture, ServeMetrics, Tls, incoming};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const STREAM: &str = "stream";

/// The last message of [`STREAM`], and how many copies are still to be delivered.
static BACKLOG: Mutex<(Option<v2::Message>, usize)> = Mutex::const_new((None, 0));

fn main() {
    let address = std::env::args().nth(1).expect("usage: empty-call HOST:PORT");
    waybill_ops::runtime::build().expect("a runtime").block_on(async {
        let listener = tokio::net::TcpListener::bind(&address).await.expect("a free port");
        let limits = Limits {
            connections: 65_536,
            handshakes: 1,
            handshake_timeout: Duration::from_secs(10),
            proxy_protocol: false,
        };
        let (never, metrics) = (CancellationToken::new(), ServeMetrics::default());
        let clients = incoming(listener, Tls::off(), limits, metrics, never.clone(), never.clone());
        let mut terminate = signal(SignalKind::terminate()).expect("a signal handler");
        println!("listening on {address}");
        // Only an orderly exit writes the profile that scripts/pgo needs.
        tokio::select! {
            () = Http2Server::new(&Config::default(), respond).serve(clients, never) => {}
            _signal = terminate.recv() => {}
        }
    });
}

fn ok() -> Option<v2::Status> {
    Some(v2::Status { code: v2::Code::Ok.into(), message: "OK".into() })
}

fn respond(request: Request<Incoming>, _link: &Arc<Link>) -> ResponseFuture {
    let (head, body) = request.into_parts();
    let requests = Requests::new(&head.headers, body, usize::MAX).expect("no compression");
    match head.uri.path().rsplit('/').next() {
        Some("SendMessage") => call::respond(|| confirm(requests)),
        Some("ReceiveMessage") => call::respond(|| deliver(requests)),
        Some("AckMessage") => call::respond(|| acknowledge(requests)),
        Some("Telemetry") => {
            let echo = stream::try_unfold(requests, async |mut requests| {
                Ok(requests.message::<v2::TelemetryCommand>().await?.map(|sent| (sent, requests)))
            });
            call::respond(|| async { Ok(call::streaming(echo)) })
        }
        // Routes, heartbeats and goodbyes: every response has its status in the same field.
        _ => call::respond(|| async {
            requests.single::<()>().await?;
            call::unary(&v2::HeartbeatResponse { status: ok() })
        }),
    }
}

async fn confirm(requests: Requests) -> Reply {
    let request: v2::SendMessageRequest = requests.single().await?;
    for message in request.messages.iter().filter(|one| is_stream(one.topic.as_ref())) {
        let mut backlog = BACKLOG.lock().await;
        *backlog = (Some(message.clone()), backlog.1 + 1);
    }
    let systems = request.messages.into_iter().flat_map(|message| message.system_properties);
    let entries = systems.map(|system| v2::SendResultEntry {
        status: ok(),
        transaction_id: system.message_id.clone(),
        message_id: system.message_id,
        ..Default::default()
    });
    call::unary(&v2::SendMessageResponse { status: ok(), entries: entries.collect() })
}

fn is_stream(topic: Option<&v2::Resource>) -> bool {
    topic.is_some_and(|topic| topic.name == STREAM)
}

/// Takes at most `most` messages from the backlog. They share one body.
async fn take(most: usize) -> Vec<v2::Message> {
    let mut backlog = BACKLOG.lock().await;
    let count = most.min(backlog.1);
    backlog.1 -= count;
    backlog.0.iter().cycle().take(count).cloned().collect()
}

async fn deliver(requests: Requests) -> Reply {
    let request: v2::ReceiveMessageRequest = requests.single().await?;
    let topic = request.message_queue.and_then(|queue| queue.topic);
    let most = usize::try_from(request.batch_size).unwrap_or(0);
    let messages = if is_stream(topic.as_ref()) { take(most).await } else { Vec::new() };
    if messages.is_empty() {
        let seconds = request.long_polling_timeout.unwrap_or_default().seconds;
        tokio::time::sleep(Duration::from_secs(seconds.unsigned_abs())).await;
        return call::unary(&v2::ReceiveMessageResponse::default());
    }
    let responses = messages.into_iter().map(|message| {
        let content = Some(v2::receive_message_response::Content::Message(message));
        Ok(v2::ReceiveMessageResponse { content })
    });
    Ok(call::streaming(stream::iter(responses)))
}

async fn acknowledge(requests: Requests) -> Reply {
    let request: v2::AckMessageRequest = requests.single().await?;
    let entry = v2::AckMessageResultEntry { status: ok(), ..Default::default() };
    let entries = vec![entry; request.entries.len()];
    call::unary(&v2::AckMessageResponse { status: ok(), entries })
}
