//! Everything with a socket: listening, connecting, TLS and both ends of the remoting protocol.
//!
//! The crate names no program and no metric. Callers pass in their handlers and limits.

#![forbid(unsafe_code)]

pub mod accept;
pub mod admin_port;
pub mod connect;
pub mod listen;
pub mod remoting;
pub mod tls;
