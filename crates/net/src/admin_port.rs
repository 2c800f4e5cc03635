//! Reads a page from a program's admin port.

use std::io;

use bytes::Bytes;
use http_body_util::{BodyExt as _, Empty, Limited};
use hyper::client::conn::http1::handshake;
use hyper::header::{CONNECTION, HOST};
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use tokio::net::TcpStream;
use tokio_util::task::AbortOnDropHandle;

/// Sends a GET request to `address` (host:port). The caller adds a timeout.
///
/// # Errors
/// The connection fails. With [`io::ErrorKind::InvalidData`], the response is not HTTP, is cut
/// short, or has more than `bytes_max` bytes.
pub async fn get(address: &str, path: &str, bytes_max: usize) -> io::Result<Response<Bytes>> {
    let socket = TcpStream::connect(address).await?;
    let (mut sender, connection) = handshake(TokioIo::new(socket)).await.map_err(invalid)?;
    // The sender reports its errors.
    let _connection = AbortOnDropHandle::new(tokio::spawn(connection));
    let head = Request::get(path).header(HOST, address).header(CONNECTION, "close");
    let request = head.body(Empty::<Bytes>::new()).map_err(io::Error::other)?;
    let (head, body) = sender.send_request(request).await.map_err(invalid)?.into_parts();
    let body = Limited::new(body, bytes_max).collect().await.map_err(invalid)?;
    Ok(Response::from_parts(head, body.to_bytes()))
}

fn invalid(error: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error)
}
