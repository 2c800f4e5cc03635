//! A client's connection as the server sees it.

use std::{
    io,
    net::SocketAddr,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, DuplexStream, ReadBuf};
use waybill_net::tls::Stream;

use super::slot::ConnectionSlot;
use crate::limits;
use crate::link::Link;

/// The first bytes from every HTTP/2 client.
pub(super) const PREFACE: &[u8; 24] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
/// The `waybill` command takes a port that answers this for an admin port.
const PORT_PROBE: &[u8] = b"GET / HTTP/1.0\r\n\r\n";

/// A connection that has sent the HTTP/2 preface, or begun an HTTP/1 request.
pub struct ClientIo {
    socket: Stream,
    /// The consumed bytes that must still be replayed to the server.
    opening: Vec<u8>,
    link: Arc<Link>,
    /// Counts against the connection limit and signals an abort.
    slot: ConnectionSlot,
}

impl ClientIo {
    /// Reads the first bytes, of which the caller has already consumed `seen`.
    pub(super) async fn new(
        mut socket: Stream,
        seen: &[u8],
        peer: SocketAddr,
        slot: ConnectionSlot,
    ) -> io::Result<Self> {
        let opening = read_opening(&mut seen.chain(&mut socket)).await?;
        let bytes = match opening == PREFACE {
            true => limits::HTTP2_CONNECTION_BYTES,
            false => limits::HTTP1_CONNECTION_BYTES,
        };
        let bytes = bytes + if socket.is_tls() { limits::TLS_BYTES } else { 0 };
        let far_end = socket.peer_address()?.unwrap_or(peer);
        let link = Arc::new(Link::new(peer, far_end, socket.local_address()?, bytes));
        Ok(Self { socket, opening, link, slot })
    }

    /// Admits a connection of a simulated network, where no limit applies.
    ///
    /// # Errors
    /// The client does not speak HTTP.
    pub async fn in_memory(stream: DuplexStream, peer: SocketAddr) -> io::Result<Self> {
        Self::new(Stream::Memory(stream), &[], peer, ConnectionSlot::unlimited()).await
    }

    /// Only valid before the first read.
    pub(super) fn is_http2(&self) -> bool {
        self.opening == PREFACE
    }

    pub(super) fn link(&self) -> &Arc<Link> {
        &self.link
    }

    fn record_failure<T>(&self, done: Poll<io::Result<T>>) -> Poll<io::Result<T>> {
        if let Poll::Ready(Err(error)) = &done {
            self.link.failed(error);
        }
        done
    }

    fn write_half(self: Pin<&mut Self>) -> Pin<&mut Stream> {
        Pin::new(&mut self.get_mut().socket)
    }
}

/// Reads until the bytes are the HTTP/2 preface, or differ from it.
async fn read_opening(socket: &mut (impl AsyncRead + Unpin)) -> io::Result<Vec<u8>> {
    let mut seen = Vec::with_capacity(PREFACE.len());
    let mut socket = socket.take(PREFACE.len() as u64);
    while seen != PREFACE && PREFACE.starts_with(&seen) {
        if socket.read_buf(&mut seen).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
    if !seen.first().is_some_and(u8::is_ascii_uppercase) || seen == PORT_PROBE {
        return Err(io::Error::new(io::ErrorKind::InvalidData, "the client makes no HTTP call"));
    }
    Ok(seen)
}

impl AsyncRead for ClientIo {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if this.slot.poll_abort(context) {
            return Poll::Ready(Err(io::ErrorKind::ConnectionAborted.into()));
        }
        if !this.opening.is_empty() {
            let taken = this.opening.len().min(into.remaining());
            into.put_slice(this.opening.drain(..taken).as_slice());
            // A first read with only these bytes would double the connection's buffer for good.
            if into.remaining() > 0
                && let Poll::Ready(Err(error)) = Pin::new(&mut this.socket).poll_read(context, into)
            {
                this.link.failed(&error);
            }
            return Poll::Ready(Ok(()));
        }
        let before = into.filled().len();
        let read = Pin::new(&mut this.socket).poll_read(context, into);
        if matches!(read, Poll::Ready(Ok(())))
            && into.filled().len() == before
            && into.remaining() > 0
        {
            this.link.mark_closed_by_peer();
        }
        this.record_failure(read)
    }
}

impl AsyncWrite for ClientIo {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = self.as_mut().write_half().poll_write(context, bytes);
        self.record_failure(written)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = self.as_mut().write_half().poll_write_vectored(context, bytes);
        self.record_failure(written)
    }

    fn is_write_vectored(&self) -> bool {
        self.socket.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let flushed = self.as_mut().write_half().poll_flush(context);
        self.record_failure(flushed)
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.write_half().poll_shutdown(context)
    }
}

impl Drop for ClientIo {
    fn drop(&mut self) {
        self.link.mark_closed_locally();
        self.link.share.release();
    }
}
