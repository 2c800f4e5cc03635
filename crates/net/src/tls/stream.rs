//! A TCP connection with optional TLS. Plaintext uses the bare socket, without locks or copies.

use std::io::{self, IoSlice};
use std::net::SocketAddr;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use socket2::SockRef;
use tokio::io::{AsyncRead, AsyncWrite, DuplexStream, ReadBuf};
use tokio::net::TcpStream;
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio_rustls::TlsStream;

/// A connection.
#[derive(Debug)]
pub enum Stream {
    /// Without TLS.
    Plain(TcpStream),
    /// With TLS, after the handshake.
    Tls(Box<TlsStream<TcpStream>>),
    /// Within this process, for a simulated network.
    Memory(DuplexStream),
}

/// The reading half of a [`Stream`].
#[derive(Debug)]
pub enum ReadHalf {
    /// Without TLS.
    Plain(OwnedReadHalf),
    /// With TLS.
    Tls(tokio::io::ReadHalf<TlsStream<TcpStream>>),
    /// Within this process.
    Memory(tokio::io::ReadHalf<DuplexStream>),
}

/// The writing half of a [`Stream`]. Flush after writing, because TLS buffers data.
#[derive(Debug)]
pub enum WriteHalf {
    /// Without TLS.
    Plain(OwnedWriteHalf),
    /// With TLS.
    Tls(tokio::io::WriteHalf<TlsStream<TcpStream>>),
    /// Within this process.
    Memory(tokio::io::WriteHalf<DuplexStream>),
}

impl Stream {
    /// Returns the address of the socket's other end, or `None` within this process.
    ///
    /// # Errors
    /// The connection has broken.
    pub fn peer_address(&self) -> io::Result<Option<SocketAddr>> {
        match self {
            Self::Plain(socket) => socket.peer_addr().map(Some),
            Self::Tls(stream) => stream.get_ref().0.peer_addr().map(Some),
            Self::Memory(_) => Ok(None),
        }
    }

    /// Returns the address of this end, unless the stream is in memory.
    ///
    /// # Errors
    /// The connection has broken.
    pub fn local_address(&self) -> io::Result<Option<SocketAddr>> {
        match self {
            Self::Plain(socket) => socket.local_addr().map(Some),
            Self::Tls(stream) => stream.get_ref().0.local_addr().map(Some),
            Self::Memory(_) => Ok(None),
        }
    }

    /// Splits the stream for a reader task and a writer task.
    #[must_use]
    pub fn into_split(self) -> (ReadHalf, WriteHalf) {
        match self {
            Self::Plain(socket) => {
                let (read, write) = socket.into_split();
                (ReadHalf::Plain(read), WriteHalf::Plain(write))
            }
            Self::Tls(stream) => {
                let (read, write) = tokio::io::split(*stream);
                (ReadHalf::Tls(read), WriteHalf::Tls(write))
            }
            Self::Memory(stream) => {
                let (read, write) = tokio::io::split(stream);
                (ReadHalf::Memory(read), WriteHalf::Memory(write))
            }
        }
    }

    /// Joins the halves that [`Stream::into_split`] returned.
    pub(crate) fn reunite(read: ReadHalf, write: WriteHalf) -> Option<Self> {
        match (read, write) {
            (ReadHalf::Plain(read), WriteHalf::Plain(write)) => {
                read.reunite(write).ok().map(Self::Plain)
            }
            (ReadHalf::Tls(read), WriteHalf::Tls(write)) if read.is_pair_of(&write) => {
                Some(Self::Tls(Box::new(read.unsplit(write))))
            }
            _ => None,
        }
    }

    /// Sets whether closing the socket, also by the death of the process, resets the connection.
    pub(crate) fn set_reset_on_close(&self, reset: bool) {
        let socket = match self {
            Self::Plain(socket) => socket,
            Self::Tls(stream) => stream.get_ref().0,
            Self::Memory(_) => return,
        };
        // This fails only on a connection that has already ended.
        let _set = SockRef::from(socket).set_linger(reset.then_some(Duration::ZERO));
    }

    /// Whether the stream uses TLS.
    #[must_use]
    pub fn is_tls(&self) -> bool {
        matches!(self, Self::Tls(_))
    }
}

impl From<tokio_rustls::server::TlsStream<TcpStream>> for Stream {
    fn from(stream: tokio_rustls::server::TlsStream<TcpStream>) -> Self {
        Self::Tls(Box::new(TlsStream::Server(stream)))
    }
}

impl From<tokio_rustls::client::TlsStream<TcpStream>> for Stream {
    fn from(stream: tokio_rustls::client::TlsStream<TcpStream>) -> Self {
        Self::Tls(Box::new(TlsStream::Client(stream)))
    }
}

/// Implements `AsyncRead` by passing each call to the variant.
macro_rules! delegate_read {
    ($type:ty) => {
        impl AsyncRead for $type {
            fn poll_read(
                self: Pin<&mut Self>,
                context: &mut Context<'_>,
                into: &mut ReadBuf<'_>,
            ) -> Poll<io::Result<()>> {
                match self.get_mut() {
                    Self::Plain(read) => Pin::new(read).poll_read(context, into),
                    Self::Tls(read) => Pin::new(read).poll_read(context, into),
                    Self::Memory(read) => Pin::new(read).poll_read(context, into),
                }
            }
        }
    };
}

/// Implements `AsyncWrite` by passing each call to the variant.
macro_rules! delegate_write {
    ($type:ty) => {
        impl AsyncWrite for $type {
            fn poll_write(
                self: Pin<&mut Self>,
                context: &mut Context<'_>,
                bytes: &[u8],
            ) -> Poll<io::Result<usize>> {
                match self.get_mut() {
                    Self::Plain(write) => Pin::new(write).poll_write(context, bytes),
                    Self::Tls(write) => Pin::new(write).poll_write(context, bytes),
                    Self::Memory(write) => Pin::new(write).poll_write(context, bytes),
                }
            }

            fn poll_write_vectored(
                self: Pin<&mut Self>,
                context: &mut Context<'_>,
                bytes: &[IoSlice<'_>],
            ) -> Poll<io::Result<usize>> {
                match self.get_mut() {
                    Self::Plain(write) => Pin::new(write).poll_write_vectored(context, bytes),
                    Self::Tls(write) => Pin::new(write).poll_write_vectored(context, bytes),
                    Self::Memory(write) => Pin::new(write).poll_write_vectored(context, bytes),
                }
            }

            fn is_write_vectored(&self) -> bool {
                match self {
                    Self::Plain(write) => write.is_write_vectored(),
                    Self::Tls(write) => write.is_write_vectored(),
                    Self::Memory(write) => write.is_write_vectored(),
                }
            }

            fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
                match self.get_mut() {
                    Self::Plain(write) => Pin::new(write).poll_flush(context),
                    Self::Tls(write) => Pin::new(write).poll_flush(context),
                    Self::Memory(write) => Pin::new(write).poll_flush(context),
                }
            }

            fn poll_shutdown(
                self: Pin<&mut Self>,
                context: &mut Context<'_>,
            ) -> Poll<io::Result<()>> {
                match self.get_mut() {
                    Self::Plain(write) => Pin::new(write).poll_shutdown(context),
                    Self::Tls(write) => Pin::new(write).poll_shutdown(context),
                    Self::Memory(write) => Pin::new(write).poll_shutdown(context),
                }
            }
        }
    };
}

delegate_read!(Stream);
delegate_read!(ReadHalf);
delegate_write!(Stream);
delegate_write!(WriteHalf);
