//! Tests of the wire formats. They share one program because each program links all of gRPC.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, unreachable_pub)]

mod blocked;
mod bodies;
mod codes;
mod descriptors;
mod filter;
mod frames;
mod golden;
mod group_settings;
mod handles;
mod headers;
mod messages;
mod mutations;
mod recall;
mod support;
mod transaction;
