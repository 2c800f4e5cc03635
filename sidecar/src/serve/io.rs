//! A client's connection as the gRPC server sees it.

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
use crate::link::Link;

/// The first bytes from every HTTP/2 client.
pub(super) const PREFACE: &[u8; 24] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

/// A connection that has sent the HTTP/2 preface.
pub struct ClientIo {
    socket: Stream,
    /// Bytes of the consumed preface that must still be replayed to the server.
    preface_left: usize,
    link: Arc<Link>,
    /// Counts against the connection limit and signals an abort.
    slot: ConnectionSlot,
}

impl ClientIo {
    /// Reads the preface, of which the caller has already consumed `seen`.
    pub(super) async fn new(
        mut socket: Stream,
        seen: &[u8],
        peer: SocketAddr,
        slot: ConnectionSlot,
    ) -> io::Result<Self> {
        read_preface(&mut seen.chain(&mut socket)).await?;
        let link = Arc::new(Link::new(peer));
        Ok(Self { socket, preface_left: PREFACE.len(), link, slot })
    }

    /// Admits a connection of a simulated network, where no limit applies.
    ///
    /// # Errors
    /// The client does not begin with the HTTP/2 preface.
    pub async fn in_memory(stream: DuplexStream, peer: SocketAddr) -> io::Result<Self> {
        Self::new(Stream::Memory(stream), &[], peer, ConnectionSlot::unlimited()).await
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

async fn read_preface(socket: &mut (impl AsyncRead + Unpin)) -> io::Result<()> {
    let mut seen = [0; PREFACE.len()];
    socket.read_exact(&mut seen).await?;
    if seen != *PREFACE {
        return Err(io::Error::new(io::ErrorKind::InvalidData, "the client does not speak HTTP/2"));
    }
    Ok(())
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
        if this.preface_left > 0 {
            let left = PREFACE.get(PREFACE.len() - this.preface_left..).unwrap_or_default();
            let taken = left.len().min(into.remaining());
            into.put_slice(left.get(..taken).unwrap_or_default());
            this.preface_left -= taken;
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
    }
}
