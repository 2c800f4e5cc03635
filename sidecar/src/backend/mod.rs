//! The sidecar's client for brokers.
//!
//! [`MessageService`] is the only part that higher layers use. It speaks the remoting protocol
//! over a [`Transport`]: TCP ([`RemoteTransport`]) or direct calls to a broker in the same process
//! ([`LocalTransport`]).
//!
//! [`routes`] finds brokers, `broker_features` records how they differ, and `error` maps their
//! response codes. Imports run one way: `send`, `receive` and `leases` → `service` → `state` and
//! `routes` → `error` and `types`.

mod all_brokers;
mod broker_features;
mod browse;
mod error;
mod finished_jobs;
mod imported;
mod job_count;
mod job_queues;
mod job_sets;
mod jobs;
mod joins;
mod leases;
mod lite;
mod local;
mod metadata;
mod metrics;
mod output;
pub(crate) mod receive;
mod remote;
pub mod routes;
mod send;
mod service;
mod sessions;
mod state;
mod types;
mod users;
mod vouch;
mod wrong_keys;

pub use waybill_net::remoting::{
    IncomingRequests, OnRequest, SigningTransport, Transport, TransportError,
    client::{RemoteOptions, RemoteTransport},
};

pub(crate) use self::all_brokers::AllBrokers;
pub(crate) use self::browse::{QueueBrowser, QueuePage};
pub use self::error::BackendError;
pub(crate) use self::job_count::{JobCount, Jobs};
pub(crate) use self::job_queues::QueueSurvey;
pub(crate) use self::job_sets::TopicBrokers;
pub(crate) use self::jobs::{FoundJobs, JobQuery, RejectedReport};
pub use self::local::LocalTransport;
pub use self::metrics::BackendMetrics;
pub use self::remote::{remote_options, tls_provider};
pub(crate) use self::send::RepeatCheck;
pub use self::send::transactions::{Announcer, EndTransaction};
pub use self::service::MessageService;
pub(crate) use self::state::arrivals::{Receiver, Sleep};
pub(crate) use self::state::pending_lease::{LeaseRequest, LeaseResult};
pub(crate) use self::state::pending_reports::CarriedReports;
pub use self::state::pending_reports::PendingReports;
pub use self::types::*;
pub(crate) use self::users::UserFollower;
pub use self::vouch::Voucher;
