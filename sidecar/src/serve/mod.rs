//! The client port, which serves both TLS and plaintext.
//!
//! The first byte decides, as the official clients expect. A connection reaches the gRPC server
//! only after it has sent the HTTP/2 preface.

mod accept;
mod coalescer;
mod io;
mod link;
mod proxy;
mod slot;
mod tls;

pub use self::{
    accept::{Limits, ServeMetrics, incoming},
    io::{ClientInfo, ClientIo},
    link::{Link, LinkState},
    tls::Tls,
};
