//! The wire formats of RocketMQ clients, the sidecar and brokers, without I/O, tasks or clocks.
#![forbid(unsafe_code)]

pub mod blocked;
pub mod deduplication;
pub mod expiry;
pub mod filter;
pub mod group_settings;
pub mod grpc;
pub mod handle;
#[doc(hidden)]
pub mod internal;
pub mod job;
pub mod lite;
pub mod message;
pub mod names;
pub mod recall;
pub mod remoting;
pub mod topic;
pub mod transaction;
