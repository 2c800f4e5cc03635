//! The operator against an API server in this process and real brokers on loopback.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, missing_docs)]

mod api_failures;
mod backups;
mod broker_objects;
mod broker_port;
mod brokers;
mod cluster;
mod conflicts;
mod console;
mod convergence;
mod crds;
mod deletion;
mod drain;
mod fake_api;
mod generated;
mod generated_proxies;
mod group_counts;
mod injection;
mod injection_hostile;
mod injection_obstacles;
mod leader_election;
mod locked_down;
mod metrics;
mod object_store;
mod policies;
mod proxies;
mod proxy_rig;
mod rig;
mod rollouts;
mod shared_users;
mod tls;
mod users;
mod webhook;
mod webhook_certificates;
mod webhook_strangers;
mod whole;
