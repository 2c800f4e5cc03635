//! Tests of the sidecar, one module for each subject.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::print_stdout,
    reason = "test helpers fail like tests"
)]

mod backend;
mod batching;
mod compatibility;
mod grpc;
mod load_shapes;
mod messaging;
mod receipts;
mod slots;
