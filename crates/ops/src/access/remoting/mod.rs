//! Admits requests at the remoting ports of brokers and sidecars.

mod audit;
mod commands;
mod effects;
mod positions;
mod requests;
mod results;
mod signature;

use serde::{Deserialize, Serialize};
use waybill_protocol::deduplication::SENDER;
use waybill_protocol::remoting::codes::{canonical, own, request};
use waybill_protocol::remoting::{Command, Treatment};

pub use self::audit::{AuditedRequest, COMMAND, Step, UNSENT_ACTION};
pub use self::effects::Effect;
pub use self::requests::{
    BODY_BYTES_MAX, Destination, HALF_TOPIC, RequestError, RequestPlan, TOOLS_GROUP,
};
pub use self::results::{READER, Reader, ResultsIn};
pub use self::signature::{BODY_TAG, Credentials, gains_from_body_tag};
use super::rules::permit;
use super::{Access, Action, CallerIdentity, Decision, Need, Origin, Permission, User, rights};

/// The field of a heartbeat, an unregistration, the end of a transaction or a filtered list that
/// carries its [`Principal`] as JSON.
pub const PRINCIPAL: &str = "waybillPrincipal";
/// The field of a send to a retry or dead-letter topic by a user with limited permissions. The
/// original topic that its messages name is a mere claim.
pub const UNVERIFIED_ORIGIN: &str = "waybillUnverifiedOrigin";
/// The field of a pop that names the holder of its leases.
const HOLDER: &str = "clientId";

/// The program that owns a remoting port.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Port {
    /// Serves clients, and administration by super users.
    Broker,
    /// Relays the requests of clients.
    Sidecar,
}

/// The user behind a remoting client, as established by the port that admitted it.
#[derive(Debug, Serialize, Deserialize)]
pub struct Principal {
    /// The access key.
    pub user: String,
    /// The permissions to send, from a sidecar, whose users the broker need not know.
    permissions: Option<Vec<Permission>>,
}

impl Principal {
    /// Reads the principal of an admitted request.
    #[must_use]
    pub fn of(request: &Command) -> Option<Self> {
        serde_json::from_str(request.ext.get(PRINCIPAL)?).ok()
    }

    /// Returns whether the user may send to the topic. `access` is that of the broker.
    #[must_use]
    pub fn may_send(&self, topic: &str, access: &Access) -> bool {
        self.may(rights::sending(topic), access)
    }

    /// Returns whether the user has a permission. `access` is that of the broker.
    #[must_use]
    pub fn may(&self, need: Need<'_>, access: &Access) -> bool {
        let may = |user: &User| user.enabled && user.may_if(access.authorizes(), need);
        match &self.permissions {
            Some(permissions) => permit(permissions, need),
            None => access
                .users_for(&self.user)
                .is_none_or(|users| users.get(&self.user).is_some_and(may)),
        }
    }
}

impl Access {
    /// Checks a request's signature and permissions, and removes its credentials.
    ///
    /// # Errors
    /// The request is denied, or too malformed to tell which permissions it needs.
    pub fn admit(
        &self,
        port: Port,
        origin: &Origin,
        request: &mut Command,
    ) -> Result<(CallerIdentity, RequestPlan), RequestError> {
        let caller = self.authenticate_any(origin, signature::readings(request))?;
        let users = caller.access_key().and_then(|key| self.users_for(key));
        let user = caller.access_key().and_then(|key| users.as_ref()?.get(key));
        let is_read_only = user.is_some_and(|user| user.read_only);
        let is_unlimited =
            !is_read_only && (user.is_some_and(|user| user.super_user) || !self.authorizes());
        // Other users are told that they need a super user, which is right for a plain topic too.
        let manages_queues = !is_unlimited && user.is_some_and(User::manages_queues);
        let plan = RequestPlan::of(port, request, !is_unlimited, manages_queues)?;
        self.authorize(&caller, plan.needs())?;
        let code = canonical(request.code);
        // Backups have keys only once tools have stored some.
        let has_keys =
            plan.guards_keys || (code == own::READ_SEGMENT && !self.managed().is_empty());
        // Some changes name neither a topic nor a group, and so have needed nothing so far.
        if has_keys || (is_read_only && !plan.only_reads) {
            self.require_super_user(&caller)?;
        }
        // Only sidecars may speak for other users and clients, and they are super users.
        let is_trusted = port == Port::Broker && is_unlimited;
        let is_claim = |name: &str| {
            name == PRINCIPAL || name == SENDER || (name == HOLDER && code == request::POP_MESSAGE)
        };
        let is_removed =
            |name: &str| signature::FIELDS.contains(&name) || (!is_trusted && is_claim(name));
        if request.ext.iter().any(|(name, _)| is_removed(name)) {
            request.ext = request.ext.iter().filter(|(name, _)| !is_removed(name)).collect();
        }
        if !is_unlimited
            && let Some(reader) =
                results::filtered_topic(request).and_then(|topic| self.reader(&caller, topic))
        {
            request.ext.set(READER, reader.encode());
        }
        if plan.claims_origin && !is_unlimited {
            request.ext.set(UNVERIFIED_ORIGIN, "true");
        }
        // A sidecar that names no user, as older ones do, is not the sender itself.
        if plan.is_send
            && !(is_trusted && request.is_from_waybill())
            && request.ext.get(SENDER).is_none()
            && let Some(key) = caller.access_key()
        {
            request.ext.set(SENDER, key);
        }
        if (Treatment::of(code).names_principal || plan.is_filtered)
            && request.ext.get(PRINCIPAL).is_none()
            && let Some(key) = caller.access_key()
        {
            let permissions = (port == Port::Sidecar).then(|| send_permissions(user, is_unlimited));
            let principal = Principal { user: key.to_owned(), permissions };
            request.ext.set(PRINCIPAL, serde_json::json!(principal).to_string());
        }
        Ok((caller, plan))
    }

    /// Returns whether a request claims to come from a user that tools manage.
    #[must_use]
    pub fn names_managed_user(&self, request: &Command) -> bool {
        request.ext.get(signature::ACCESS_KEY).is_some_and(|key| self.managed().get(key).is_some())
    }

    /// Signs an admitted request again as its user, for a broker that has the same users.
    pub fn sign_as(&self, caller: &CallerIdentity, request: &mut Command) {
        if let Some(key) = caller.access_key()
            && let Some(users) = self.users_for(key)
            && let Some(user) = users.get(key)
        {
            signature::sign(request, key, &user.secret_key);
        }
    }
}

fn send_permissions(user: Option<&User>, is_unlimited: bool) -> Vec<Permission> {
    if is_unlimited {
        let (topic, actions) = (Some("*".to_owned()), vec![Action::Pub]);
        return vec![Permission { topic, group: None, actions, decision: Decision::Allow }];
    }
    let all = user.into_iter().flat_map(|user| &user.permissions);
    all.filter(|one| one.actions.contains(&Action::Pub)).cloned().collect()
}
