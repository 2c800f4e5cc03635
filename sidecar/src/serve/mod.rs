//! The client port, which serves both TLS and plaintext.
//!
//! The first byte decides, as the official clients expect. A connection reaches the gRPC server
//! only after it has sent the HTTP/2 preface.

mod accept;
mod http2;
mod io;
mod proxy;
mod slot;
mod tls;

pub use self::{
    accept::{Limits, ServeMetrics, incoming},
    http2::{Http2Server, ResponseFuture, after_others},
    io::ClientIo,
    tls::Tls,
};
