//! A server that does nothing, on the sidecar's stack: the least that a gRPC call can cost.
//!
//! It decodes each SendMessage and confirms it, and lets each ReceiveMessage wait in vain.
//! `empty-call HOST:PORT` prints a line when it listens.
#![allow(
    clippy::print_stdout,
    clippy::expect_used,
    reason = "a measurement stops where it cannot go on"
)]

use std::future::ready;
use std::time::Duration;

use hyper::{Request, body::Incoming};
use tokio_util::sync::CancellationToken;
use tonic::{Response, Streaming, server::Grpc};
use tower::service_fn;
use waybill_protocol::grpc::{Codec, v2};
use waybill_sidecar::config::Config;
use waybill_sidecar::serve::{Http2Server, Limits, ResponseFuture, ServeMetrics, Tls, incoming};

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
        println!("listening on {address}");
        Http2Server::new(&Config::default(), respond).serve(clients, never).await;
    });
}

fn ok() -> Option<v2::Status> {
    Some(v2::Status { code: v2::Code::Ok.into(), message: "OK".into() })
}

fn respond(request: Request<Incoming>) -> ResponseFuture {
    if request.uri().path().ends_with("/Telemetry") {
        let echo = service_fn(|call: tonic::Request<Streaming<v2::TelemetryCommand>>| {
            ready(Ok(Response::new(call.into_inner())))
        });
        return Box::pin(
            async move { Ok(Grpc::new(Codec::default()).streaming(echo, request).await) },
        );
    }
    if request.uri().path().ends_with("/SendMessage") {
        let confirm = service_fn(|call: tonic::Request<v2::SendMessageRequest>| {
            let systems = call.into_inner().messages.into_iter().flat_map(|m| m.system_properties);
            let entries = systems.map(|system| v2::SendResultEntry {
                status: ok(),
                transaction_id: system.message_id.clone(),
                message_id: system.message_id,
                ..Default::default()
            });
            let response = v2::SendMessageResponse { status: ok(), entries: entries.collect() };
            ready(Ok(Response::new(response)))
        });
        return Box::pin(
            async move { Ok(Grpc::new(Codec::default()).unary(confirm, request).await) },
        );
    }
    if request.uri().path().ends_with("/ReceiveMessage") {
        let wait = service_fn(async |call: tonic::Request<v2::ReceiveMessageRequest>| {
            let seconds = call.into_inner().long_polling_timeout.unwrap_or_default().seconds;
            tokio::time::sleep(Duration::from_secs(seconds.unsigned_abs())).await;
            Ok(Response::new(v2::ReceiveMessageResponse::default()))
        });
        return Box::pin(async move { Ok(Grpc::new(Codec::default()).unary(wait, request).await) });
    }
    // Routes, heartbeats and goodbyes: every response has its status in the same field.
    let accept = service_fn(|_: tonic::Request<()>| {
        ready(Ok(Response::new(v2::HeartbeatResponse { status: ok() })))
    });
    Box::pin(async move { Ok(Grpc::new(Codec::default()).unary(accept, request).await) })
}
