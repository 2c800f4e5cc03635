//! A server that does nothing, on the sidecar's stack: the least that a gRPC call can cost.
//!
//! It decodes each SendMessage and confirms it, and lets each ReceiveMessage wait in vain.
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
use tokio_util::sync::CancellationToken;
use waybill_protocol::grpc::v2;
use waybill_sidecar::config::Config;
use waybill_sidecar::serve::call::{self, Reply, Requests};
use waybill_sidecar::serve::{
    Http2Server, Limits, Link, ResponseFuture, ServeMetrics, Tls, incoming,
};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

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
        Some("SendMessage") => call::respond(confirm(requests)),
        Some("ReceiveMessage") => call::respond(wait(requests)),
        Some("Telemetry") => {
            let echo = stream::try_unfold(requests, async |mut requests| {
                Ok(requests.message::<v2::TelemetryCommand>().await?.map(|sent| (sent, requests)))
            });
            call::respond(async { Ok(call::streaming(echo)) })
        }
        // Routes, heartbeats and goodbyes: every response has its status in the same field.
        _ => call::respond(async {
            requests.single::<()>().await?;
            call::unary(&v2::HeartbeatResponse { status: ok() })
        }),
    }
}

async fn confirm(requests: Requests) -> Reply {
    let request: v2::SendMessageRequest = requests.single().await?;
    let systems = request.messages.into_iter().flat_map(|message| message.system_properties);
    let entries = systems.map(|system| v2::SendResultEntry {
        status: ok(),
        transaction_id: system.message_id.clone(),
        message_id: system.message_id,
        ..Default::default()
    });
    call::unary(&v2::SendMessageResponse { status: ok(), entries: entries.collect() })
}

async fn wait(requests: Requests) -> Reply {
    let request: v2::ReceiveMessageRequest = requests.single().await?;
    let seconds = request.long_polling_timeout.unwrap_or_default().seconds;
    tokio::time::sleep(Duration::from_secs(seconds.unsigned_abs())).await;
    call::unary(&v2::ReceiveMessageResponse::default())
}
