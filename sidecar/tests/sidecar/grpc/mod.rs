//! The gRPC service, against a broker in memory.

mod access;
mod apache_answers;
mod bodies;
pub(crate) mod common;
mod framing;
mod garbage;
mod leases;
mod namespaces;
mod receive;
mod reload;
mod retry;
mod service;
mod session;
mod transactions;
