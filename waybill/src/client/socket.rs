//! The connection to a sidecar. Over HTTP/2, its writes share system calls.
//!
//! The HTTP/2 library makes one for every body of 256 bytes or more. That would cost the load
//! generator half of its time, and wake the server for each message.

use std::io;
use std::time::Duration;

use futures::FutureExt as _;
use http::{HeaderMap, HeaderValue, Version};
use socket2::{SockRef, Socket};
use tokio::io::{AsyncReadExt, AsyncWrite, AsyncWriteExt, DuplexStream, Join};
use tokio::net::TcpStream;
use tokio_util::either::Either;
use waybill_net::tls::{Connector, ReadHalf, Stream};
use waybill_sidecar::slots::stated;

use crate::profile;

/// The most bytes that wait to be written.
const PENDING_BYTES: usize = 256 * 1024;

/// The way in which a process ends the connections that it gives up.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Farewell {
    Close,
    /// A sidecar can then take a plain close, which the kernel makes, for the death of the process.
    Reset,
}

pub(super) type SharedWrites = Join<Either<ReadHalf, tokio::io::ReadHalf<Stream>>, DuplexStream>;

/// Makes the close of a socket a reset, when it is dropped.
struct ResetOnDrop(Socket);

impl Drop for ResetOnDrop {
    fn drop(&mut self) {
        let _broken = self.0.set_linger(Some(Duration::ZERO));
    }
}

/// Connects to `host:port`, with TLS if the profile says so.
pub(super) async fn open(endpoint: &str, version: Version) -> io::Result<Stream> {
    secure(TcpStream::connect(endpoint).await?, endpoint, version).await
}

async fn secure(socket: TcpStream, endpoint: &str, version: Version) -> io::Result<Stream> {
    socket.set_nodelay(true)?;
    let Some(trust) = profile::trust() else { return Ok(Stream::Plain(socket)) };
    let connector = Connector::new(&trust).map_err(io::Error::other)?;
    if version == Version::HTTP_2 {
        connector.connect_http2(socket, endpoint).await
    } else {
        connector.connect(socket, endpoint).await.map(Stream::from)
    }
}

/// Like [`open`], for HTTP/2 and with shared writes. With a reset, also returns the headers that
/// state the ends of the connection.
pub(super) async fn connect(
    endpoint: &str,
    farewell: Farewell,
) -> io::Result<(SharedWrites, HeaderMap)> {
    let socket = TcpStream::connect(endpoint).await?;
    // After a failure the pipe is closed, so the next write fails too.
    let (inlet, outlet) = tokio::io::duplex(PENDING_BYTES);
    if farewell == Farewell::Close {
        let (reader, writer) = secure(socket, endpoint, Version::HTTP_2).await?.into_split();
        tokio::spawn(forward(outlet, writer));
        return Ok((tokio::io::join(Either::Left(reader), inlet), HeaderMap::new()));
    }
    let mut ends = HeaderMap::new();
    for (name, address) in [
        (stated::LOCAL_ADDRESS, socket.local_addr()?),
        (stated::REMOTE_ADDRESS, socket.peer_addr()?),
    ] {
        ends.insert(name, HeaderValue::try_from(address.to_string()).map_err(io::Error::other)?);
    }
    let reset = ResetOnDrop(SockRef::from(&socket).try_clone()?);
    // The write half of `into_split` would send a FIN when it is dropped.
    let (reader, writer) = tokio::io::split(secure(socket, endpoint, Version::HTTP_2).await?);
    tokio::spawn(async move {
        let _reset = reset;
        forward(outlet, writer).await
    });
    Ok((tokio::io::join(Either::Right(reader), inlet), ends))
}

async fn forward(mut pipe: DuplexStream, mut socket: impl AsyncWrite + Unpin) -> io::Result<()> {
    let mut pending = Vec::new();
    while pipe.read_buf(&mut pending).await? > 0 {
        // Other runnable tasks may have calls to add. A lone call waits for nothing.
        tokio::task::yield_now().await;
        while pending.len() < PENDING_BYTES
            && matches!(pipe.read_buf(&mut pending).now_or_never(), Some(Ok(1..)))
        {}
        socket.write_all(&pending).await?;
        socket.flush().await?;
        pending.clear();
    }
    Ok(())
}
