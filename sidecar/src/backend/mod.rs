//! The sidecar's client for brokers.
//!
//! [`MessageService`] is the only part that the `grpc` module uses. It speaks the remoting protocol
//! over a [`Transport`]: TCP ([`RemoteTransport`]) or direct calls to a broker in the same process
//! ([`LocalTransport`]).
//!
//! [`routes`] finds brokers, `broker_features` records how they differ, and `error` maps their
//! response codes. Acks and lease changes are queued in `leases` and sent from `batches`.

mod ack;
mod arrivals;
mod batches;
mod broker_features;
mod change;
mod consistent_hash;
mod error;
mod forward;
mod handles;
mod lease_changer;
mod leases;
mod local;
mod metadata;
mod metrics;
mod pop;
mod pop_anywhere;
mod pop_response;
mod recall;
mod remote;
mod replaced_handles;
pub mod routes;
mod send;
mod send_batches;
mod service;
mod transactions;
mod types;
mod vouch;

pub use waybill_net::remoting::{
    IncomingRequests, OnRequest, SigningTransport, Transport, TransportError,
    client::{RemoteOptions, RemoteTransport},
};

pub use self::{
    error::BackendError,
    local::LocalTransport,
    metrics::BackendMetrics,
    remote::{remote_options, tls_provider},
    service::MessageService,
    transactions::{Announcer, EndTransaction},
    types::*,
    vouch::Voucher,
};
pub(crate) use self::{
    error::{Subject, from_response},
    metrics::Outcome,
};
