//! The client port, which serves both TLS and plaintext.
//!
//! The first byte decides, as the official clients expect. A connection reaches the server only
//! after it has sent the HTTP/2 preface or begun an HTTP/1 request.

mod accept;
mod body;
mod http1;
mod http2;
mod io;
mod proxy;
mod slot;
mod tls;

pub use self::{
    accept::{Limits, ServeMetrics, incoming},
    body::{Chunk, ResponseBody, whole},
    http2::{Handler, Http2Server, ResponseFuture, after_others},
    io::ClientIo,
    tls::Tls,
};
