//! Assembles the users file of a Proxy from its Users and their Secrets.

use k8s_openapi::api::core::v1::Secret;
use kube::{Api, Resource, ResourceExt};

use super::credentials::{Credentials, MissingCredentials, credentials};
use super::{ApiError, Context, list, while_doing};
use crate::api::{Proxy, User};
use crate::manifests::users::{self, KeyedUser, OWNERS_FILE, USERS_FILE};

/// The users of a Proxy as they are now.
pub(super) struct UsersFile {
    pub(super) text: String,
    /// Whose each entry is: [`users::owners`].
    pub(super) owners: String,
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
            Err(MissingCredentials::Invalid(_outcome)) => {}
            Err(MissingCredentials::Unreadable(error)) => {
                found.extend(former_key(user, former).map(|secret_key| (user, secret_key)));
                // One that another try may mend is told before one that it does not.
                unread =
                    unread.filter(|before: &ApiError| before.forbidden().is_none()).or(Some(error));
            }
        }
    }
    let known: Vec<KeyedUser<'_>> =
        found.iter().map(|(user, secret_key)| KeyedUser { user, secret_key }).collect();
    Ok(UsersFile { text: users::file(&known), owners: users::owners(&known), unread })
}

/// The secret key that the file has of this very User, from the Secret that it still names.
fn former_key(user: &User, former: Option<&Secret>) -> Option<String> {
    let former = former?;
    let owners = former.data.as_ref()?.get(OWNERS_FILE)?;
    users::belongs_to(&owners.0, user)
        .then(|| users::secret_key(&file_of(former)?, &user.access_key()))
        .flatten()
}

/// The file in a Secret.
pub(super) fn file_of(secret: &Secret) -> Option<String> {
    let bytes = secret.data.as_ref()?.get(USERS_FILE)?;
    String::from_utf8(bytes.0.clone()).ok()
}
