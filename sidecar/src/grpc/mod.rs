//! The service that clients call: `apache.rocketmq.v2.MessagingService`.
//!
//! A call is parsed (`metadata`), and its file in `rpc` translates it for
//! [`crate::messaging`]. Every failure is a `Problem`, which `errors` maps to a code. The code
//! travels in the response body, and the gRPC status stays OK.

pub mod call;
mod client_kinds;
mod client_metrics;
mod convert;
mod errors;
pub mod framing;
mod implicit_settings;
mod lite;
mod metadata;
mod namespace;
mod permissions;
mod resource_names;
mod rpc;
mod scaler;
mod server;
mod service;
mod session;
mod settings;
mod transaction_checks;
mod validate;

pub use self::server::{GrpcServices, SERVICE, router};
pub use self::transaction_checks::TransactionChecks;
pub use crate::messaging::decompress;

/// The `protocol_type` in metrics.
const PROTOCOL: &str = "grpc";
