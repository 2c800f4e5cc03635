//! Who makes a call, and whether they may.

use std::sync::Arc;
use std::time::Duration;

use futures::{FutureExt as _, future::Either};
use tokio::time::{Instant, timeout_at};

use super::{Messaging, Problem, permissions, rules};
use crate::access::{CallerIdentity, Need, Operation, Origin};
use crate::backend::BackendError;
use crate::clients::Profile;
use crate::limits;
use crate::link::Link;

/// The authenticated origin of a call.
#[derive(Clone, Debug)]
pub struct Caller {
    /// The identity of the client everywhere, and the holder of its leases.
    pub(crate) client_id: String,
    /// The identity used for access control.
    pub(crate) identity: CallerIdentity,
    /// The connection that the call came over.
    pub(crate) link: Arc<Link>,
    /// When the call stops waiting for a slow disk; see [`Messaging::answer_by`].
    pub(crate) answer_by: Option<Instant>,
}

impl Caller {
    /// Creates a caller with the `identity` from [`Messaging::authenticate`].
    ///
    /// # Errors
    /// The client id is empty or too long.
    pub fn new(
        client_id: &str,
        identity: CallerIdentity,
        link: Arc<Link>,
    ) -> Result<Self, Problem> {
        if client_id.is_empty() {
            return Err(Problem::ClientIdRequired);
        }
        if client_id.len() > limits::CLIENT_ID_BYTES {
            return Err(Problem::ClientIdTooLong);
        }
        Ok(Self { client_id: client_id.to_owned(), identity, link, answer_by: None })
    }

    /// Makes `work` time out while the client still waits for the response. It may take effect.
    pub(crate) fn in_time<T, E: From<BackendError>>(
        &self,
        work: impl Future<Output = Result<T, E>>,
    ) -> impl Future<Output = Result<T, E>> {
        let Some(end) = self.answer_by else { return Either::Left(work) };
        // Boxed, so that the future of a usual call stays small.
        let limited = Box::pin(timeout_at(end, work));
        Either::Right(limited.map(|it| it.unwrap_or_else(|_| Err(BackendError::Timeout.into()))))
    }
}

/// A topic as one consumer group reads it.
#[derive(Clone, Copy, Debug)]
pub struct Subscription<'a> {
    /// The consumer group.
    pub group: &'a str,
    /// The topic; never a retry topic.
    pub topic: &'a str,
}

impl<'a> Subscription<'a> {
    /// Returns the permissions to consume. Blank names need none, as validation rejects them.
    pub(super) fn needs(self) -> impl Iterator<Item = Need<'a>> {
        let needs = permissions::consuming(self.topic, self.group);
        let named = needs.into_iter().zip([self.topic, self.group]);
        named.filter(|(_, name)| !name.trim().is_empty()).map(|(need, _)| need)
    }

    /// Returns the permissions for an operation, unless validation rejects a blank name.
    pub(super) fn needs_to(self, operation: Operation) -> impl Iterator<Item = Need<'a>> {
        let is_named = [self.topic, self.group].iter().all(|name| !name.trim().is_empty());
        operation.needs(self.group, self.topic).filter(move |_| is_named)
    }

    pub(super) fn validate(self) -> Result<(), Problem> {
        rules::topic(self.topic)?;
        rules::group(self.group)?;
        Ok(())
    }
}

impl Messaging {
    /// Returns when a call that begins now must stop waiting for a slow disk, or `None` if none is
    /// slow. A client that gives up after `deadline` would otherwise never learn the cause.
    pub(crate) fn answer_by(&self, deadline: Duration) -> Option<Instant> {
        if self.messages.extra_wait().is_zero() {
            return None;
        }
        let wait = deadline.saturating_sub(limits::RESPONSE_TIME).max(self.broker_timeout());
        Instant::now().checked_add(wait)
    }

    /// Checks the signature in `authorization`, which covers `date_time`.
    ///
    /// # Errors
    /// Authentication is on, and the signature is missing or wrong.
    pub fn authenticate(
        &self,
        origin: &Origin,
        authorization: Option<&str>,
        date_time: Option<&str>,
    ) -> Result<CallerIdentity, Problem> {
        Ok(self.access.authenticate(origin, authorization, date_time)?)
    }

    /// Registers a client that keeps no stream open. It counts as alive while it keeps calling.
    ///
    /// A client that is already registered keeps its profile.
    ///
    /// # Errors
    /// The group is invalid or not permitted, or there are too many clients.
    pub fn join(&self, caller: &Caller, profile: Profile) -> Result<(), Problem> {
        self.authorize_client_id(caller)?;
        if let Some(group) = &profile.group {
            self.access
                .authorize(&caller.identity, [permissions::in_group(rules::group(group)?)])?;
        }
        let registered = self.sessions.register_inferred(&caller.client_id, profile);
        registered.map_err(|_full| Problem::TooManyClients)?;
        self.record_activity(caller)
    }

    /// Removes a client that stops, and releases its leases without counting an attempt.
    ///
    /// # Errors
    /// The client is unknown, or its group is not permitted.
    pub fn leave(&self, caller: &Caller) -> Result<(), Problem> {
        self.authorize_client_id(caller)?;
        if self.sessions.terminate(&caller.client_id) { Ok(()) } else { Err(Problem::NoSettings) }
    }

    /// Checks that the user may use this client id, which requires access to that client's group.
    fn authorize_client_id(&self, caller: &Caller) -> Result<(), Problem> {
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
}
