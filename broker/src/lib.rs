//! The Waybill broker: stores messages and delivers them under leases until they are acknowledged.
//!
//! Imports run from top to bottom:
//!
//! - [`Node`]: the process, with its ports and its logs
//! - [`takeover`]: with an object store, the logs of one process and their moves between peers
//! - `run`, `verify`, `scrape`: startup and periodic work; metrics read at each scrape
//! - [`server`]: remoting requests, one file per family
//! - `users`: keeps the users that tools manage in the log
//! - `identity`, `move_marks`: the id of the log, and the loss of an earlier one or of its end
//! - [`Broker`]: a core, the clients and the effective configuration
//! - `gate`: the certificate and the users of a process
//! - `overrides`, `rates`: configuration that tools have set; sampled counters for tools
//! - `resume`: the remoting consumers of the log's previous owner
//! - [`core`]: topics, delivery, delays, transactions, dead letters and retention
//! - `clients`: connected clients
//! - [`waybill_store`]: the segmented log and its index, group commit and recovery
//! - [`rows`]: every row on disk

#![forbid(unsafe_code)]

mod absent_keys;
mod backlog;
mod broker;
mod clients;
pub mod config;
pub mod core;
mod error;
mod gate;
mod identity;
mod large_sends;
pub mod limits;
mod metrics;
mod move_marks;
mod node;
mod overrides;
mod peer_list;
mod rates;
mod resume;
pub mod rows;
mod run;
mod scrape;
mod scrape_jobs;
mod scrape_lite;
mod scrape_schedules;
mod scrape_topics;
pub mod server;
pub mod takeover;
mod users;
mod verify;

pub use broker::Broker;
pub use config::{BrokerConfig, FlushDiskType, TlsServerMode};
pub use error::BrokerError;
pub use metrics::Metrics;
pub use node::{Node, OpenError};
pub use waybill_net::remoting::server::{Channel, Peer};
