//! The connection to a sidecar. Over HTTP/2, its writes share system calls.
//!
//! The HTTP/2 library makes one for every body of 256 bytes or more. That would cost the load
//! generator half of its time, and wake the server for each message.

use std::io;

use futures::FutureExt as _;
use http::Version;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, Join};
use tokio::net::TcpStream;
use waybill_net::tls::{Connector, ReadHalf, Stream, WriteHalf};

use crate::profile;

/// The most bytes that wait to be written.
const PENDING_BYTES: usize = 256 * 1024;

/// Connects to `host:port`, with TLS if the profile says so.
pub(super) async fn open(endpoint: &str, version: Version) -> io::Result<Stream> {
    let socket = TcpStream::connect(endpoint).await?;
    socket.set_nodelay(true)?;
    let Some(trust) = profile::trust() else { return Ok(Stream::Plain(socket)) };
    let connector = Connector::new(&trust).map_err(io::Error::other)?;
    if version == Version::HTTP_2 {
        connector.connect_http2(socket, endpoint).await
    } else {
        connector.connect(socket, endpoint).await.map(Stream::from)
    }
}

/// Like [`open`], for HTTP/2 and with shared writes.
pub(super) async fn connect(endpoint: &str) -> io::Result<Join<ReadHalf, DuplexStream>> {
    let (reader, writer) = open(endpoint, Version::HTTP_2).await?.into_split();
    let (inlet, outlet) = tokio::io::duplex(PENDING_BYTES);
    // After a failure the pipe is closed, so the next write fails too.
    tokio::spawn(forward(outlet, writer));
    Ok(tokio::io::join(reader, inlet))
}

async fn forward(mut pipe: DuplexStream, mut socket: WriteHalf) -> io::Result<()> {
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
