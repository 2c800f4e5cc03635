//! What clients call: the service `apache.rocketmq.v2.MessagingService`, one file per RPC.
//!
//! A call is read (`metadata`), let in (`call_limits`), answered by its own file, and counted ([`Metrics`]). What goes wrong
//! on the way is a `Problem`, and what that means to a client is said in `errors` and nowhere else. The gRPC status of
//! an answer is OK even then: the code is in the body.

mod call_limits;
mod convert;
mod decompress;
mod errors;
mod implicit_settings;
mod metadata;
mod metrics;
mod permissions;
mod resource_names;
mod rpc;
mod server;
mod service;
mod transaction_checks;
mod validate;

use std::sync::Arc;
use std::time::Duration;

use tokio_util::sync::CancellationToken;
use waybill_ops::{clock::Clock, config::Live};
use waybill_protocol::remoting::RetrySchedule;

use self::call_limits::CallLimits;
use self::errors::Problem;
use self::metadata::Caller;
pub use self::metrics::Metrics;
pub use self::server::{GrpcServices, SERVICE, router};
pub use self::service::Messaging;
pub use self::transaction_checks::TransactionChecks;
use crate::access::Access;
use crate::backend::MessageService;
use crate::config::Config;
use crate::limits;
use crate::receipts::{Holder, Receipts};
use crate::session::Sessions;

/// What the gRPC room works with.
#[derive(Clone)]
pub struct ServiceParts {
    /// What may be asked of brokers.
    pub messages: MessageService,
    /// The leases that are kept for clients.
    pub receipts: Receipts,
    /// The clients.
    pub sessions: Sessions,
    /// Who may do what.
    pub access: Access,
    /// The configuration, which may change at any time.
    pub config: Arc<Live<Config>>,
    /// Tells the time.
    pub clock: Arc<dyn Clock>,
    /// What is counted.
    pub metrics: Metrics,
    /// From then on nothing is given out; everything else is still answered.
    pub draining: CancellationToken,
    /// Ends telemetry streams and receives that wait; answers to other calls are finished.
    pub stop: CancellationToken,
}

/// [`ServiceParts`], and what all calls share.
struct ServiceContext {
    messages: MessageService,
    receipts: Receipts,
    sessions: Sessions,
    access: Access,
    config: Arc<Live<Config>>,
    clock: Arc<dyn Clock>,
    metrics: Metrics,
    draining: CancellationToken,
    stop: CancellationToken,
    call_limits: CallLimits,
    resets: rpc::receive_message::StreamResets,
}

impl ServiceContext {
    fn new(parts: ServiceParts) -> Self {
        let ServiceParts {
            messages,
            receipts,
            sessions,
            access,
            config,
            clock,
            metrics,
            draining,
            stop,
        } = parts;
        let (call_limits, resets) =
            (CallLimits::default(), rpc::receive_message::StreamResets::default());
        Self {
            messages,
            receipts,
            sessions,
            access,
            config,
            clock,
            metrics,
            draining,
            stop,
            call_limits,
            resets,
        }
    }

    /// Whether the caller is the client that it names, as far as users go: that client consumes in a group that the user may consume in.
    fn authorize_client_id(&self, caller: &Caller) -> Result<(), Problem> {
        if !self.access.is_enabled() {
            return Ok(());
        }
        let group = self.sessions.profile(&caller.client_id).and_then(|profile| profile.group);
        Ok(self.access.authorize(&caller.pass, group.as_deref().map(permissions::in_group))?)
    }

    /// Takes a call as a sign of life of the client that it names, which only that client may give: a user that could keep another's
    /// dead client alive would keep its messages from everybody.
    fn record_activity(&self, caller: &Caller) -> Result<(), Problem> {
        self.authorize_client_id(caller)?;
        self.sessions.record_activity_on(&caller.client_id, caller.connection.0.as_ref());
        Ok(())
    }

    /// How long a message rests as its group's policy says, after so many deliveries before the last.
    async fn backoff_ms(&self, holder: Holder<'_>, earlier_deliveries: i32) -> Option<i64> {
        let config = self.messages.group_config(holder.group, Some(holder.topic)).await.ok()?;
        let failures = u32::try_from(earlier_deliveries).unwrap_or_default().saturating_add(1);
        Some(RetrySchedule::of(&config).delay_ms(failures))
    }

    /// How long a broker may take to answer what it does not wait for.
    fn broker_timeout(&self) -> Duration {
        Duration::from_millis(
            u64::try_from(self.config.get().backend_request_timeout_ms).unwrap_or_default(),
        )
    }

    /// How many bytes a body may have that is decompressed for a client.
    fn body_max(&self) -> usize {
        let limit = usize::try_from(self.config.get().max_message_size).ok();
        limit.filter(|limit| *limit > 0).unwrap_or(limits::BODY_BYTES_MAX)
    }
}
