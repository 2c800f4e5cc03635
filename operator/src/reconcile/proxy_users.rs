//! The Secret with the users of a Proxy: written whole, from all Users that are for it.

use std::collections::HashMap;
use std::sync::Arc;

use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::{Pod, Secret};
use kube::api::{ListParams, Patch, PatchParams};
use kube::runtime::controller::Action;
use kube::{Api, Resource, ResourceExt};
use parking_lot::Mutex;
use serde_json::{Value, json};
use tracing::warn;

use super::compare::covers;
use super::credentials::{Credentials, Without, credentials};
use super::ownership::{Ownership, adopt, ownership};
use super::proxy::Proxies;
use super::shared_users;
use super::status::Outcome;
use super::user::file_of;
use super::{ApiError, Context, after_api_error, key, list, while_doing};
use crate::api::{FIELD_MANAGER, Proxy, Reason, User};
use crate::manifests::users::{self, Known, OWNERS_FILE, USERS_FILE};
use crate::manifests::{self, MANAGED_BY};

/// The annotation of pods with the version of the Secret that they are to have.
const USERS_VERSION: &str = "waybill.dev/users";

/// Why the users of Proxies cannot be written, by `namespace/name`. Their sidecars go on with those from before, so the Proxies report it.
#[derive(Debug, Clone, Default)]
pub struct UnwrittenUsers(Arc<Mutex<HashMap<String, Outcome>>>);

impl UnwrittenUsers {
    /// Returns why those of this Proxy cannot be written.
    pub(super) fn of(&self, proxy: &Proxy) -> Option<Outcome> {
        self.0.lock().get(&key(proxy)).cloned()
    }

    fn set(&self, proxy: &Proxy, outcome: Option<Outcome>) {
        let mut all = self.0.lock();
        match outcome {
            Some(outcome) => drop(all.insert(key(proxy), outcome)),
            None => drop(all.remove(&key(proxy))),
        }
    }
}

/// Writes the users of a Proxy into its Secret, if it asks for users or did so before.
///
/// # Errors
/// The API server does not do its part. One Secret of a User that cannot be had holds up no other User.
pub async fn reconcile_proxy_users(
    proxy: Arc<Proxy>,
    proxies: Arc<Proxies>,
) -> Result<Action, ApiError> {
    let context = &proxies.context;
    if proxy.meta().deletion_timestamp.is_some() {
        context.unwritten_users.set(&proxy, None);
        return Ok(Action::await_change());
    }
    let namespace = proxy.namespace().unwrap_or_default();
    let secrets: Api<Secret> = Api::namespaced(context.client.clone(), &namespace);
    let name = users::users_secret(&proxy.name_any());
    let mut live = secrets.get_opt(&name).await.map_err(while_doing("read a Secret"))?;
    if live.is_none() && !proxy.asks_for_users() {
        context.unwritten_users.set(&proxy, None);
        return Ok(Action::await_change());
    }
    if let Some(found) = &live {
        match ownership(found, &*proxy) {
            Ownership::Current => {}
            whose
                if whose == Ownership::Former || (whose == Ownership::Nobody && is_made(found)) =>
            {
                live = Some(adopt(&secrets, found, proxy.controller_owner_ref(&())).await?);
            }
            _others if !proxy.asks_for_users() => return Ok(Action::await_change()),
            _others => {
                let message =
                    format!("the Secret {name} is there and belongs to somebody else: remove it");
                return Ok(unwritten(&proxy, context, Reason::ObjectConflict, message).await);
            }
        }
    }
    let UsersFile { text: file, owners, unread } = file(&proxy, live.as_ref(), context).await?;
    let wanted = secret(&proxy, &name, &file, &owners);
    if !live
        .is_some_and(|live| covers(&json!(live), &wanted) && file_of(&live).as_ref() == Some(&file))
    {
        let params = PatchParams::apply(FIELD_MANAGER).force();
        let written = match secrets.patch(&name, &params, &Patch::Apply(&wanted)).await {
            Ok(written) => written,
            // Too many users for one Secret, or a rule about Secrets.
            Err(kube::Error::Api(status)) if matches!(status.code, 400 | 403 | 413 | 422) => {
                let message = format!("Secret {name}: {}", status.message);
                return Ok(unwritten(&proxy, context, Reason::ObjectRefused, message).await);
            }
            Err(error) => return Err(while_doing("write the users of a Proxy")(error)),
        };
        hurry(&proxy, context, &namespace, &written.resource_version().unwrap_or_default()).await;
    }
    context.unwritten_users.set(&proxy, None);
    let (changed, done) = shared_users::spread(&proxy, &file, &proxies).await;
    for (namespace, version) in changed {
        hurry(&proxy, context, &namespace, &version).await;
    }
    done?;
    match unread {
        // Rights come by hands.
        Some(error) if error.forbidden().is_some() => Ok(Action::requeue(context.pace.retry_max)),
        Some(error) => Err(error),
        None => Ok(context.pace.resync(&key(&*proxy))),
    }
}

/// Lets the kubelets notice at once: they look after a pod when its metadata changes, and else about once a minute. Pods that are not
/// told so have the users a little later.
async fn hurry(proxy: &Proxy, context: &Context, namespace: &str, version: &str) {
    let pods: Api<Pod> = Api::namespaced(context.client.clone(), namespace);
    let (home, name) = (proxy.namespace().unwrap_or_default(), proxy.name_any());
    let of_proxy = (home == namespace).then(|| manifests::selector("proxy", &name));
    let injected = match home == namespace {
        true => format!("{}={name}", manifests::INJECT),
        false => format!("{}={name},{}={home}", manifests::INJECT, manifests::INJECT_NAMESPACE),
    };
    for selector in of_proxy.into_iter().chain([injected]) {
        let found = match pods.list_metadata(&ListParams::default().labels(&selector)).await {
            Ok(found) => found.items,
            Err(error) => return warn!(%error, "the pods of a Proxy could not be listed"),
        };
        for pod in found {
            let patch = json!({ "metadata": { "annotations": { USERS_VERSION: version } } });
            let params = PatchParams {
                field_manager: Some(FIELD_MANAGER.to_owned()),
                ..PatchParams::default()
            };
            if let Err(error) =
                pods.patch_metadata(&pod.name_any(), &params, &Patch::Merge(patch)).await
            {
                warn!(%error, pod = pod.name_any(), "a pod could not be told of changed users");
            }
        }
    }
}

/// What to do when the API server did not do its part.
pub fn on_proxy_users_error(proxy: Arc<Proxy>, error: &ApiError, proxies: Arc<Proxies>) -> Action {
    warn!(kind = "users of a Proxy", resource = key(&*proxy), %error, "tried again");
    after_api_error(error, proxies.context.pace)
}

/// The users of a Proxy as they are now.
pub(super) struct UsersFile {
    pub(super) text: String,
    /// Whose each entry is: [`users::owners`].
    owners: String,
    /// Secrets could not be had, for this reason. Who is in the file that there was has the secret key from there: a hiccup, or a right that is
    /// missing, locks nobody out who was let in.
    pub(super) unread: Option<ApiError>,
}

/// The file with the users of a Proxy, where `former` is the Secret with the one that there was.
pub(super) async fn file(
    proxy: &Proxy,
    former: Option<&Secret>,
    context: &Context,
) -> Result<UsersFile, ApiError> {
    let namespace = proxy.namespace().unwrap_or_default();
    // One that cannot be read is no user: what it may do is not known.
    let mut all: Vec<User> = list(Api::namespaced(context.client.clone(), &namespace))
        .await
        .map_err(while_doing("list Users"))?;
    all.retain(|user| user.meta().deletion_timestamp.is_none());
    let (mut found, mut unread) = (Vec::new(), None);
    for user in users::of_proxy(&all, proxy) {
        match credentials(user, context).await {
            Ok(Credentials { secret_key }) => found.push((user, secret_key)),
            // It is no user; its own status says why.
            Err(Without::Any(_outcome)) => {}
            Err(Without::Reading(error)) => {
                found.extend(former_key(user, former).map(|secret_key| (user, secret_key)));
                // One that another try may mend is told before one that it does not.
                unread =
                    unread.filter(|before: &ApiError| before.forbidden().is_none()).or(Some(error));
            }
        }
    }
    let known: Vec<Known<'_>> =
        found.iter().map(|(user, secret_key)| Known { user, secret_key }).collect();
    Ok(UsersFile { text: users::file(&known), owners: users::owners(&known), unread })
}

/// The secret key that the file has of this very User, from the Secret that it still names.
fn former_key(user: &User, former: Option<&Secret>) -> Option<String> {
    let former = former?;
    let owners = former.data.as_ref()?.get(OWNERS_FILE)?;
    users::is_of(&owners.0, user)
        .then(|| users::secret_key(&file_of(former)?, &user.access_key()))
        .flatten()
}

/// Whether the operator made a Secret that has no owner: it has the label, or the files.
fn is_made(secret: &Secret) -> bool {
    let labelled = secret.labels().get(MANAGED_BY).is_some_and(|manager| manager == FIELD_MANAGER);
    let has = |file: &str| secret.data.as_ref().is_some_and(|data| data.contains_key(file));
    labelled || (has(USERS_FILE) && has(OWNERS_FILE))
}

/// Reports that the users of a Proxy stay as they were.
async fn unwritten(proxy: &Proxy, context: &Context, reason: Reason, message: String) -> Action {
    let message = format!("changes of Users do not reach the proxies: {message}");
    warn!(resource = key(proxy), "{message}");
    context.events.warning(proxy, &format!("{reason:?}"), message.clone()).await;
    context.unwritten_users.set(proxy, Some(Outcome { reason, message }));
    Action::requeue(context.pace.retry_max)
}

fn secret(proxy: &Proxy, name: &str, file: &str, owners: &str) -> Value {
    let metadata = manifests::metadata(name, &manifests::labels("proxy", &proxy.name_any()), proxy);
    let bytes = |text: &str| ByteString(text.as_bytes().to_vec());
    let data = json!({ USERS_FILE: bytes(file), OWNERS_FILE: bytes(owners) });
    manifests::object::<Secret>(&metadata, json!({ "type": "Opaque", "data": data })).value
}
