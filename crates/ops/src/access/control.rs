//! Authenticates and authorizes calls.
//!
//! Nothing is cached: verifying a call costs about a microsecond, so a changed file takes effect at
//! once. Telemetry streams and long polls end through [`Access::revoked`].

use std::future::pending;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Instant;

use prometheus_client::registry::Registry;
use serde_json::{Value as Json, json};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::directory::Directory;
use super::metrics::{self, Metrics};
use super::rules::permit;
use super::{
    AccessError, Action, CallSignature, ManagedUsers, Need, Origin, Resource, User, Users,
};
use crate::config::sidecar::Config;
use crate::config::{ConfigError, Live};

/// The verified signature of a caller; empty if authentication is off.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CallerIdentity(Option<CallSignature>);

impl CallerIdentity {
    /// Returns the caller's access key, or `None` if authentication is off.
    #[must_use]
    pub fn access_key(&self) -> Option<&str> {
        self.0.as_ref().map(CallSignature::access_key)
    }
}

/// The access control of a sidecar or a broker. Cheap to clone.
#[derive(Clone)]
pub struct Access {
    /// `None` if authentication is off, which allows everything.
    users: Option<Arc<Directory>>,
    /// Returns the effective value of `authorizationEnabled`.
    authorizes: Arc<dyn Fn() -> bool + Send + Sync>,
    /// Announces that this value may have changed.
    generations: watch::Receiver<u64>,
    has_strict_logins: bool,
    metrics: Metrics,
}

impl std::fmt::Debug for Access {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Access").field("enabled", &self.is_enabled()).finish_non_exhaustive()
    }
}

impl Access {
    /// Loads a sidecar's users if authentication is on. That switch is read once; users and
    /// authorization can change later.
    ///
    /// # Errors
    /// Authentication is on and the users file is unusable.
    pub fn new(config: Arc<Live<Config>>) -> Result<Self, ConfigError> {
        let (now, generations) = (config.get(), config.subscribe());
        let file = now.authentication_enabled.then(|| Path::new(&now.users_file_path));
        let access = Self::with_users(file, move || config.get().authorization_enabled)?;
        Ok(Self { generations, ..access }.with_strict_logins(now.strict_logins_enabled))
    }

    /// Demands the credentials of the users in `file`, and their permissions while `authorizes`.
    ///
    /// # Errors
    /// The file is unusable.
    pub fn with_users(
        file: Option<&Path>,
        authorizes: impl Fn() -> bool + Send + Sync + 'static,
    ) -> Result<Self, ConfigError> {
        let users = file.map(|file| Live::load_adjusted(file, Users::index)).transpose()?;
        Ok(Self {
            users: users.map(Directory::new).map(Arc::new),
            authorizes: Arc::new(authorizes),
            generations: watch::channel(0).1,
            has_strict_logins: false,
            metrics: Metrics::default(),
        })
    }

    /// Applies `strictLoginsEnabled`.
    #[must_use]
    pub fn with_strict_logins(self, has_strict_logins: bool) -> Self {
        Self { has_strict_logins, ..self }
    }

    /// Returns the users of the file, if authentication is on.
    #[must_use]
    pub fn users(&self) -> Option<Arc<Users>> {
        self.users.as_ref().map(|users| users.file.get())
    }

    /// Returns the users that decide about an access key, if authentication is on.
    pub(super) fn users_for(&self, access_key: &str) -> Option<Arc<Users>> {
        self.users.as_ref().map(|users| users.users_for(access_key))
    }

    /// Returns the users that tools manage. Without authentication there are none.
    #[must_use]
    pub fn managed(&self) -> Arc<ManagedUsers> {
        self.users.as_ref().map(|users| Arc::clone(&users.managed.borrow())).unwrap_or_default()
    }

    /// Replaces the users that tools manage, if authentication is on. That takes effect at once.
    pub fn update_managed(&self, change: impl FnOnce(&ManagedUsers) -> ManagedUsers) {
        if let Some(users) = &self.users {
            users.update(change);
        }
    }

    /// Resolves when the users that tools manage no longer have this tag.
    pub async fn managed_changed(&self, tag: &str) {
        let Some(users) = &self.users else { return pending().await };
        // `self` keeps the sender alive, so the wait does not fail.
        drop(users.managed.subscribe().wait_for(|now| now.tag() != tag).await);
    }

    /// Checks that the caller is a super user, even while authorization is off.
    ///
    /// # Errors
    /// The caller is another user.
    pub fn require_super_user(&self, caller: &CallerIdentity) -> Result<(), AccessError> {
        let Some(key) = caller.access_key() else { return Ok(()) };
        let users = self.users_for(key);
        let refusal = match users.as_ref().and_then(|all| all.get(key)) {
            Some(user) if user.may(Need::SUPER_USER) => return Ok(()),
            Some(user) => forbidden(user, Need::SUPER_USER),
            None => AccessError::UnknownAccessKey,
        };
        self.metrics.refused(&refusal);
        Err(refusal)
    }

    /// Checks permissions even while authorization is off. Without users, nobody has any.
    ///
    /// # Errors
    /// The first missing permission.
    pub fn require<'a>(
        &self,
        caller: &CallerIdentity,
        needs: impl IntoIterator<Item = Need<'a>>,
    ) -> Result<(), AccessError> {
        let key = caller.access_key().ok_or(AccessError::Unsigned)?;
        let users = self.users_for(key).ok_or(AccessError::Unsigned)?;
        let user = users.get(key).ok_or(AccessError::UnknownAccessKey)?;
        match needs.into_iter().find(|need| !user.may(*need)) {
            Some(need) => Err(forbidden(user, need)),
            None => Ok(()),
        }
    }

    /// Whether a rule of the caller grants a permission, which being a super user does not.
    #[must_use]
    pub fn is_granted(&self, caller: &CallerIdentity, need: Need<'_>) -> bool {
        let Some(key) = caller.access_key() else { return false };
        let users = self.users_for(key);
        let user = users.as_ref().and_then(|users| users.get(key));
        user.is_some_and(|user| user.may(need) && permit(&user.permissions, need))
    }

    pub(super) fn authorizes(&self) -> bool {
        (self.authorizes)()
    }

    /// Whether authentication is on.
    #[must_use]
    #[inline]
    pub fn is_enabled(&self) -> bool {
        self.users.is_some()
    }

    /// Verifies the headers `authorization` and `x-mq-date-time`, if authentication is on.
    ///
    /// # Errors
    /// The credentials are missing or invalid.
    #[inline]
    pub fn authenticate(
        &self,
        origin: &Origin,
        authorization: Option<&str>,
        date_time: Option<&str>,
    ) -> Result<CallerIdentity, AccessError> {
        let Some(users) = &self.users else { return Ok(CallerIdentity::default()) };
        let signed = CallSignature::read(authorization, date_time)
            .inspect_err(|refusal| self.metrics.refused(refusal))?;
        self.log_in(users, origin, signed)
    }

    /// Verifies the first genuine one of several readings of a remoting request's signature.
    pub(super) fn authenticate_any(
        &self,
        origin: &Origin,
        readings: impl Iterator<Item = Result<CallSignature, AccessError>>,
    ) -> Result<CallerIdentity, AccessError> {
        let Some(users) = &self.users else { return Ok(CallerIdentity::default()) };
        let is_genuine = |signed: &CallSignature| {
            matches!(users.authenticate(signed), Ok(()) | Err(AccessError::Disabled))
        };
        let chosen = readings
            .reduce(|one, next| if one.as_ref().is_ok_and(is_genuine) { one } else { next });
        let signed = chosen
            .unwrap_or(Err(AccessError::Unsigned))
            .inspect_err(|refusal| self.metrics.refused(refusal))?;
        self.log_in(users, origin, signed)
    }

    fn log_in(
        &self,
        directory: &Directory,
        origin: &Origin,
        signed: CallSignature,
    ) -> Result<CallerIdentity, AccessError> {
        let users = directory.users_for(signed.access_key());
        let Err(refusal) = directory.throttle.log_in(
            Instant::now,
            self.has_strict_logins,
            origin,
            &users,
            &signed,
        ) else {
            return Ok(CallerIdentity(Some(signed)));
        };
        // The metrics are public, and must not show a right guess either.
        let counted = match (&refusal, users.get(signed.access_key())) {
            (AccessError::Slowed { .. }, None) => AccessError::UnknownAccessKey,
            (AccessError::Slowed { .. }, Some(user)) if !user.enabled => AccessError::Disabled,
            (AccessError::Slowed { .. }, Some(_)) => AccessError::WrongSignature,
            (other, _) => other.clone(),
        };
        self.metrics.refused_as(Some(signed.access_key()), &counted);
        Err(refusal)
    }

    /// Checks that the caller has all required permissions.
    ///
    /// Resources have their names on the brokers, so resolve namespaces first.
    ///
    /// # Errors
    /// The first missing permission.
    pub fn authorize<'a>(
        &self,
        caller: &CallerIdentity,
        needs: impl IntoIterator<Item = Need<'a>>,
    ) -> Result<(), AccessError> {
        self.allowed(caller, needs).inspect_err(|refusal| self.metrics.refused(refusal))
    }

    /// Whether the caller has a permission. Lacking it is not counted as a refusal.
    #[must_use]
    pub fn allows(&self, caller: &CallerIdentity, need: Need<'_>) -> bool {
        self.allowed(caller, [need]).is_ok()
    }

    /// Whether the caller is read-only, or is no super user while permissions are enforced.
    #[must_use]
    pub fn limits(&self, caller: &CallerIdentity) -> bool {
        self.allowed(caller, [Need::SUPER_USER]).is_err()
    }

    /// Resolves when the caller's credentials or permissions are revoked; never without access
    /// control.
    pub async fn revoked<'a, N>(&self, caller: &CallerIdentity, needs: N) -> AccessError
    where
        N: IntoIterator<Item = Need<'a>> + Clone,
    {
        let (Some(users), Some(signed)) = (&self.users, &caller.0) else { return pending().await };
        let (mut file_changed, mut managed_changed) =
            (users.file.subscribe(), users.managed.subscribe());
        let mut config_changed = self.generations.clone();
        loop {
            let still =
                users.authenticate(signed).and_then(|()| self.allowed(caller, needs.clone()));
            if let Err(refusal) = still {
                self.metrics.refused_as(Some(signed.access_key()), &refusal);
                return refusal;
            }
            // `self` keeps the senders of the users alive, so those waits do not fail.
            tokio::select! {
                _file = file_changed.changed() => {}
                _managed = managed_changed.changed() => {}
                Ok(()) = config_changed.changed() => {}
            }
        }
    }

    fn allowed<'a>(
        &self,
        caller: &CallerIdentity,
        needs: impl IntoIterator<Item = Need<'a>>,
    ) -> Result<(), AccessError> {
        let Some(users) = &self.users else { return Ok(()) };
        let signed = caller.0.as_ref().ok_or(AccessError::Unsigned)?;
        let users = users.users_for(signed.access_key());
        let user = users.get(signed.access_key()).ok_or(AccessError::UnknownAccessKey)?;
        let authorizes = self.authorizes();
        match needs.into_iter().find(|need| !user.may_if(authorizes, *need)) {
            Some(need) => Err(forbidden(user, need)),
            None => Ok(()),
        }
    }

    /// Reloads the users file on change, until `stop`.
    pub async fn watch(self, stop: CancellationToken) {
        match self.users {
            Some(users) => Arc::clone(&users.file).watch(stop).await,
            None => stop.cancelled().await,
        }
    }

    /// Returns the state of the users file for `/config`; null if authentication is off.
    #[must_use]
    pub fn status(&self) -> Json {
        let Some(users) = &self.users else { return Json::Null };
        let (now, status) = (users.file.get(), users.file.status());
        json!({
            "revision": now.revision(),
            "count": now.count(),
            "managed": self.managed().users().count(),
            "generation": status.generation,
            "error": status.error,
        })
    }

    /// Adds the metrics to `registry`.
    pub fn register(&self, registry: &mut Registry) {
        self.metrics.register(registry);
        if let Some(users) = &self.users {
            users.file.register_as(registry, metrics::USERS_FILE);
        }
    }
}

/// Warns if a program without authentication serves clients beyond loopback. Call it once.
pub fn warn_if_open(address: SocketAddr, authenticates: bool) {
    if !authenticates && !address.ip().to_canonical().is_loopback() {
        tracing::warn!(
            %address,
            "listening beyond loopback without access control: whoever reaches this address can \
             read and send all messages; set authenticationEnabled (docs/access-control.md) or \
             restrict the network"
        );
    }
}

fn forbidden(user: &User, need: Need<'_>) -> AccessError {
    let Need { resource, any_of, only_reads } = need;
    let what = match (resource, any_of) {
        _ if user.read_only && !only_reads => "make this call, because it is read-only".to_owned(),
        (_, []) => "administer a broker, which needs superUser".to_owned(),
        (Resource::Topic(queue), [Action::Manage]) => {
            format!("manage the job queue {queue}, which needs MANAGE on its topic, or superUser")
        }
        (_, [Action::Pub]) => format!("send to {resource}"),
        (Resource::Group(_), _) => format!("consume in {resource}"),
        (_, [Action::Sub]) => format!("consume {resource}"),
        _ => format!("send to or consume {resource}"),
    };
    AccessError::Forbidden { access_key: user.access_key.clone(), what }
}
