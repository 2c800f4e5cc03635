//! The operator against an API server in this process and real brokers on loopback.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, missing_docs)]

mod api_failures;
mod brokers;
mod cluster;
mod conflicts;
mod conventions;
mod convergence;
mod crds;
mod deletion;
mod fake_api;
mod generated;
mod group_counts;
mod group_pauses;
mod injection;
mod job_queues;
mod leader_election;
mod locked_down;
mod metrics;
mod outdated_crds;
mod proxies;
mod proxy_rig;
mod rig;
mod teams;
mod users;
mod webhook;
mod whole;
mod workloads;
