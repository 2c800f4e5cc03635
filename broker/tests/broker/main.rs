//! Tests of the broker through its requests and its program, one module for each subject.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::print_stdout,
    reason = "test helpers fail like tests"
)]

mod batches;
mod configuration;
mod counts;
mod deduplication;
mod delay;
mod deletion;
mod delivery;
mod durability;
mod every_request;
mod hostile;
mod imported_names;
mod inspect;
mod job_rules;
mod jobs;
mod kv_defects;
mod ledger;
mod lite;
mod lost_clients;
mod objects;
mod query;
mod queue_numbers;
mod reconfigure;
mod remoting;
mod requests;
mod retention;
mod schedules;
mod shipments;
mod snoozed;
mod support;
mod tls;
mod transactions;
mod transfer;
mod versions;
mod watch;
