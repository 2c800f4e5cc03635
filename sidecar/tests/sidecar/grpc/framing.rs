//! Calls whose gRPC framing or headers are unusual.

use bytes::Bytes;
use http_body_util::{BodyExt as _, StreamBody};
use hyper::{HeaderMap, Request, body::Frame};
use tonic::{Code, Status, body::Body};
use tower::ServiceExt as _;
use waybill_protocol::grpc::v2;
use waybill_sidecar::config::Config;
use waybill_sidecar::grpc::SERVICE;
use waybill_sidecar::grpc::framing::encode;

use crate::grpc::common::*;

/// Sends each chunk in a frame of its own. Returns the body and the headers that end the call.
async fn call(world: &World, method: &str, encoding: &str, chunks: &[&[u8]]) -> (Bytes, HeaderMap) {
    let frame = |chunk: &&[u8]| Ok::<_, Status>(Frame::data(Bytes::copy_from_slice(chunk)));
    let frames = futures::stream::iter(chunks.iter().map(frame).collect::<Vec<_>>());
    let request = Request::post(format!("/{SERVICE}{method}"))
        .header("content-type", "application/grpc")
        .header("grpc-encoding", encoding)
        .header("x-mq-client-id", "c")
        .body(Body::new(StreamBody::new(frames)));
    let response = world.channel().await.oneshot(request.expect("a request")).await;
    let (head, body) = response.expect("a response").into_parts();
    assert_eq!(head.headers["content-type"], "application/grpc");
    let body = body.collect().await.expect("a body");
    let last = body.trailers().cloned().unwrap_or(head.headers);
    (body.to_bytes(), last)
}

fn code(headers: &HeaderMap) -> Code {
    Status::from_header_map(headers).expect("a status").code()
}

fn query() -> Bytes {
    let (topic, endpoints) = (Some(resource("t")), Some(endpoints()));
    encode(&v2::QueryRouteRequest { topic, endpoints }).expect("a frame")
}

#[tokio::test]
async fn a_request_may_arrive_byte_by_byte_or_twice() {
    let (world, query) = (World::new().await, query());
    let (whole, last) = call(&world, "/QueryRoute", "identity", &[&query]).await;
    let route: v2::QueryRouteResponse = prost::Message::decode(&whole[5..]).expect("a route");
    assert_eq!((code(&last), route.message_queues.is_empty()), (Code::Ok, false));
    for chunks in [query.chunks(1).collect(), vec![&query[..]; 2]] {
        assert_eq!(call(&world, "/QueryRoute", "identity", &chunks).await.0, whole);
    }
}

#[tokio::test]
async fn a_call_that_cannot_be_read_ends_with_a_grpc_status() {
    let config = Config { grpc_max_inbound_message_size: 1 << 20, ..config() };
    let (world, query) = (World::with(config).await, query());
    let cases: [(&str, &[u8], Code); 8] = [
        ("/QueryRoute", b"", Code::Internal),
        ("/QueryRoute", &query[..3], Code::Internal),
        ("/QueryRoute", &query[..query.len() - 1], Code::Internal),
        ("/QueryRoute", b"\x01\0\0\0\0", Code::Internal),
        ("/QueryRoute", b"\0\0\0\0\x01\xff", Code::Internal),
        ("/ReceiveMessage", b"\0\0\x10\0\x01", Code::OutOfRange),
        ("/Other", &query, Code::Unimplemented),
        ("2/QueryRoute", &query, Code::Unimplemented),
    ];
    for (method, body, expected) in cases {
        let (_, last) = call(&world, method, "identity", &[body]).await;
        assert_eq!(code(&last), expected, "{method} {body:?}");
    }
    let (_, last) = call(&world, "/QueryRoute", "gzip", &[&query]).await;
    assert_eq!(code(&last), Code::Unimplemented);
    assert_eq!(last["grpc-accept-encoding"], "identity");
}
