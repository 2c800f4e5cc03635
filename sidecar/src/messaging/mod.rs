//! The sidecar's core: sends, receives and settles for clients of any protocol.
//!
//! An adapter parses a request, authenticates its [`Caller`], calls [`Messaging`] and encodes the
//! result or the [`Problem`]. It has no loop, lease table or limit of its own.

mod call_limits;
mod metrics;
pub mod permissions;
mod problem;
mod resets;

use std::sync::Arc;
use std::time::Duration;

use tokio_util::sync::CancellationToken;
use waybill_ops::{clock::Clock, config::Live};
use waybill_protocol::remoting::RetrySchedule;

use self::call_limits::CallLimits;
pub use self::call_limits::{Family, Permit};
pub use self::metrics::Metrics;
pub use self::problem::{Problem, ResourceKind};
use self::resets::StreamResets;
use crate::access::{Access, CallerIdentity};
use crate::backend::MessageService;
use crate::clients::Sessions;
use crate::config::Config;
use crate::limits;
use crate::link::Link;
use crate::receipts::{Holder, Receipts};

/// The dependencies of [`Messaging`].
#[derive(Clone)]
pub struct ServiceParts {
    /// The interface to brokers.
    pub messages: MessageService,
    /// The leases tracked for clients.
    pub receipts: Receipts,
    /// The clients.
    pub sessions: Sessions,
    /// Access control.
    pub access: Access,
    /// The configuration, which may change at any time.
    pub config: Arc<Live<Config>>,
    /// The clock.
    pub clock: Arc<dyn Clock>,
    /// The call metrics.
    pub metrics: Metrics,
    /// Stops deliveries. All other calls are still served.
    pub draining: CancellationToken,
    /// Ends telemetry streams and waiting receives. Other calls run to completion.
    pub stop: CancellationToken,
}

/// The state shared by all calls: [`ServiceParts`] plus limits and reset tracking.
pub struct Messaging {
    pub(crate) messages: MessageService,
    pub(crate) receipts: Receipts,
    pub(crate) sessions: Sessions,
    pub(crate) access: Access,
    pub(crate) config: Arc<Live<Config>>,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) metrics: Metrics,
    pub(crate) draining: CancellationToken,
    pub(crate) stop: CancellationToken,
    pub(crate) call_limits: CallLimits,
    pub(crate) resets: StreamResets,
}

/// The authenticated origin of a call.
#[derive(Clone, Debug, Default)]
pub struct Caller {
    /// The identity of the client everywhere, and the holder of its leases.
    pub client_id: String,
    /// The identity used for access control.
    pub identity: CallerIdentity,
    /// The connection that the call came over.
    pub link: Arc<Link>,
}

impl Messaging {
    /// Creates the core that all adapters of a sidecar share.
    #[must_use]
    pub fn new(parts: ServiceParts) -> Arc<Self> {
        Arc::new(Self {
            messages: parts.messages,
            receipts: parts.receipts,
            sessions: parts.sessions,
            access: parts.access,
            config: parts.config,
            clock: parts.clock,
            metrics: parts.metrics,
            draining: parts.draining,
            stop: parts.stop,
            call_limits: CallLimits::default(),
            resets: StreamResets::default(),
        })
    }

    /// Checks that the user may use this client id, which requires access to that client's group.
    pub(crate) fn authorize_client_id(&self, caller: &Caller) -> Result<(), Problem> {
        if !self.access.is_enabled() {
            return Ok(());
        }
        let group = self.sessions.profile(&caller.client_id).and_then(|profile| profile.group);
        Ok(self.access.authorize(&caller.identity, group.as_deref().map(permissions::in_group))?)
    }

    /// Records the call as a sign of life of its client.
    ///
    /// This needs authorization: a user who could keep another's dead client alive would block its
    /// messages.
    pub(crate) fn record_activity(&self, caller: &Caller) -> Result<(), Problem> {
        self.authorize_client_id(caller)?;
        self.sessions.record_activity_on(&caller.client_id, Some(&caller.link));
        Ok(())
    }

    /// Returns the group's retry delay for a message with this many earlier deliveries.
    pub(crate) async fn backoff_ms(
        &self,
        holder: Holder<'_>,
        earlier_deliveries: i32,
    ) -> Option<i64> {
        let config = self.messages.group_config(holder.group, Some(holder.topic)).await.ok()?;
        let failures = u32::try_from(earlier_deliveries).unwrap_or_default().saturating_add(1);
        Some(RetrySchedule::of(&config).delay_ms(failures))
    }

    /// Returns the timeout of broker requests other than long polls.
    pub(crate) fn broker_timeout(&self) -> Duration {
        Duration::from_millis(
            u64::try_from(self.config.get().backend_request_timeout_ms).unwrap_or_default(),
        )
    }

    /// Returns the maximum size of a decompressed body.
    pub(crate) fn body_max(&self) -> usize {
        let limit = usize::try_from(self.config.get().max_message_size).ok();
        limit.filter(|limit| *limit > 0).unwrap_or(limits::BODY_BYTES_MAX)
    }
}
