//! Detects the protocol at an address after a failure, since a wrong port is the likeliest cause.

use std::time::Duration;

use bytes::BytesMut;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;
use waybill_protocol::remoting::codes::request;
use waybill_protocol::remoting::{self, Command};

use crate::failure::{Failure, Protocol};

/// Timeout of each of the three probes. A live server responds at once.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum bytes read from the response to a probe.
const ANSWER_BYTES_MAX: usize = 64 * 1024;
/// The HTTP/2 connection preface and an empty SETTINGS frame.
const HTTP2: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
const HTTP1: &[u8] = b"GET / HTTP/1.0\r\n\r\n";
/// Length of an HTTP/2 frame header. Servers start with a frame of type SETTINGS.
const HTTP2_HEAD: usize = 9;
const HTTP2_KIND_AT: usize = 3;
const HTTP2_SETTINGS: u8 = 4;

impl Protocol {
    fn describe(self) -> &'static str {
        match self {
            Self::Grpc => "a gRPC server, where clients connect,",
            Self::Remoting => "a broker or name server, which speaks remoting,",
            Self::Http => "a web server, such as an admin port,",
        }
    }

    /// Returns a description of the expected server and a hint on how to address it.
    fn expectation(self) -> (&'static str, &'static str) {
        match self {
            Self::Remoting => (
                "a broker's remoting port",
                "--broker with the broker's address, 127.0.0.1:10911 by default",
            ),
            Self::Grpc | Self::Http => (
                "a gRPC endpoint",
                "--endpoint with the address of a sidecar, 127.0.0.1:8081 by default",
            ),
        }
    }
}

/// Improves a connection failure if a different kind of server listens at the address.
pub(crate) async fn explain(failure: Failure) -> Failure {
    let Some((address, wanted)) = failure.expected_server() else { return failure };
    match protocol_at(address).await {
        Some(found) if found != wanted => {
            let (what, hint) = wanted.expectation();
            Failure::unavailable(format!("{} answers at {address}, not {what}", found.describe()))
                .hint(hint)
        }
        _nothing_new => failure,
    }
}

/// Returns the protocol spoken at `address`, or `None` if it is unreachable or unknown.
async fn protocol_at(address: &str) -> Option<Protocol> {
    // Try HTTP/1 first: web servers may speak HTTP/2, but gRPC servers never speak HTTP/1.
    let reply = probe(address, HTTP1, |reply| reply.len() >= HTTP2_HEAD).await?;
    if reply.starts_with(b"HTTP/") {
        return Some(Protocol::Http);
    }
    let reply = probe(address, HTTP2, |reply| reply.len() >= HTTP2_HEAD).await?;
    if reply.get(HTTP2_KIND_AT) == Some(&HTTP2_SETTINGS) {
        return Some(Protocol::Grpc);
    }
    let mut frame = BytesMut::new();
    remoting::encode(&Command::request(request::GET_BROKER_RUNTIME_INFO), &mut frame);
    let is_remoting = |reply: &[u8]| matches!(remoting::decode(&mut BytesMut::from(reply), ANSWER_BYTES_MAX), Ok(Some(answer)) if answer.is_response());
    is_remoting(&probe(address, &frame, is_remoting).await?).then_some(Protocol::Remoting)
}

/// Sends a probe and reads until `enough`, end of stream or timeout. `None` if it cannot connect.
async fn probe(address: &str, bytes: &[u8], enough: impl Fn(&[u8]) -> bool) -> Option<Vec<u8>> {
    let mut stream = timeout(PROBE_TIMEOUT, TcpStream::connect(address)).await.ok()?.ok()?;
    let mut reply = Vec::new();
    let answered = async {
        stream.write_all(bytes).await?;
        while !enough(&reply) && reply.len() < ANSWER_BYTES_MAX {
            if stream.read_buf(&mut reply).await? == 0 {
                break;
            }
        }
        Ok::<(), std::io::Error>(())
    };
    // After a reset or a timeout, the bytes read so far are the response.
    let _ended = timeout(PROBE_TIMEOUT, answered).await;
    Some(reply)
}
