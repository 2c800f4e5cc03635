//! The users file: access keys, secret keys and permissions.

use std::collections::HashMap;

use crate::config::{Change, Invalid, Validate};
use serde::Deserialize;

use super::AccessError;
use super::rules::{Action, Need, Permission, permit};
use super::secret::SecretKey;
use super::signature::{ACCESS_KEY_BYTES, CallSignature};

/// A user.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct User {
    /// The name of the user.
    pub access_key: String,
    pub(super) secret_key: SecretKey,
    /// Also valid, so that clients can change keys one by one.
    pub(super) second_secret_key: Option<SecretKey>,
    /// A super user may do everything.
    #[serde(default)]
    pub super_user: bool,
    /// A read-only user may look at what its permissions cover, and change nothing.
    #[serde(default)]
    pub read_only: bool,
    /// A disabled user cannot authenticate.
    #[serde(default = "enabled")]
    pub enabled: bool,
    /// The permissions, which do not limit a super user.
    #[serde(default)]
    pub permissions: Vec<Permission>,
}

fn enabled() -> bool {
    true
}

impl User {
    /// Whether the user has the required permission.
    #[must_use]
    pub fn may(&self, need: Need<'_>) -> bool {
        self.may_if(true, need)
    }

    /// Like [`Self::may`], where permissions count only if `authorizes`. Read-only always counts.
    pub(super) fn may_if(&self, authorizes: bool, need: Need<'_>) -> bool {
        (need.only_reads || !self.read_only)
            && (!authorizes || self.super_user || permit(&self.permissions, need))
    }

    /// Whether any of the user's permissions has MANAGE.
    #[must_use]
    pub fn manages_queues(&self) -> bool {
        self.permissions.iter().any(|permission| permission.actions.contains(&Action::Manage))
    }

    /// Returns a value that changes with the keys that admit the user.
    pub(super) fn login_state(&self) -> (u64, Option<u64>, bool) {
        (self.secret_key.id(), self.second_secret_key.as_ref().map(SecretKey::id), self.enabled)
    }
}

/// All users.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct Users {
    /// Free text by which the file's author recognizes the effective version.
    revision: String,
    users: Vec<User>,
    /// Positions in `users`, by access key.
    #[serde(skip)]
    positions: HashMap<String, usize>,
}

impl Users {
    pub(super) fn of(users: Vec<User>) -> Self {
        let mut all = Self { users, ..Self::default() };
        all.index();
        all
    }

    /// Builds the index by access key. Call it after deserializing, before validation and lookups.
    pub fn index(&mut self) {
        self.positions = self.users.iter().map(|user| user.access_key.clone()).zip(0..).collect();
    }

    /// Returns the file's `revision`.
    #[must_use]
    pub fn revision(&self) -> &str {
        &self.revision
    }

    /// Returns the number of users.
    #[must_use]
    pub fn count(&self) -> usize {
        self.users.len()
    }

    /// Returns the users in the order of the file.
    #[must_use]
    pub fn all(&self) -> &[User] {
        &self.users
    }

    /// Looks up a user without authenticating the caller.
    #[must_use]
    pub fn get(&self, access_key: &str) -> Option<&User> {
        self.positions.get(access_key).and_then(|position| self.users.get(*position))
    }

    /// Returns the key that made the signature.
    ///
    /// # Errors
    /// The user is unknown or disabled, or the signature is wrong. An unknown user takes as long as
    /// a wrong signature.
    pub fn authenticate(&self, signed: &CallSignature) -> Result<&SecretKey, AccessError> {
        let user = self.get(signed.access_key());
        let keys =
            [user.map(|it| &it.secret_key), user.and_then(|it| it.second_secret_key.as_ref())];
        match (user, keys.into_iter().find(|key| signed.is_made_with(*key)).flatten()) {
            (None, _) => Err(AccessError::UnknownAccessKey),
            (_, None) => Err(AccessError::WrongSignature),
            (Some(user), _) if !user.enabled => Err(AccessError::Disabled),
            (_, Some(key)) => Ok(key),
        }
    }
}

/// Returns the first error in the JSON text of a users file, without quoting the text.
#[must_use]
pub fn find_error(text: &str) -> Option<String> {
    let Ok(mut users) = serde_json::from_str::<Users>(text) else {
        return Some("the text is not a valid users file".to_owned());
    };
    users.index();
    users.validate().err().map(|invalid| format!("{}: {}", invalid.key, invalid.reason))
}

impl Validate for Users {
    const SECRET: bool = true;

    fn recognize(text: &str) -> Option<&'static str> {
        let of_4x = ["accounts:", "globalWhiteRemoteAddresses:"];
        text.lines().any(|line| of_4x.iter().any(|key| line.starts_with(key))).then_some(
            "has the form of RocketMQ's plain_acl.yml; `waybill import plain_acl.yml --users users.yaml` writes the users that are \
             wanted here (docs/access-control.md)",
        )
    }

    fn changes(&self, next: &Self) -> Vec<Change> {
        super::changes::between(self, next)
    }

    fn validate(&self) -> Result<(), Invalid> {
        for (at, user) in self.users.iter().enumerate() {
            let invalid =
                |key: &str, reason: &str| Err(Invalid::new(format!("users[{at}].{key}"), reason));
            let key = &user.access_key;
            if let Some(reason) = access_key_problem(key) {
                return invalid("accessKey", reason);
            }
            if self.positions.get(key) != Some(&at) {
                return invalid("accessKey", "another user has the same access key");
            }
            if user.secret_key.is_empty() {
                return invalid("secretKey", "it is empty");
            }
            if user.second_secret_key.as_ref().is_some_and(SecretKey::is_empty) {
                return invalid("secondSecretKey", "it is empty");
            }
            for (number, permission) in user.permissions.iter().enumerate() {
                if let Some(problem) = permission.problem() {
                    return invalid(&format!("permissions[{number}]"), problem);
                }
            }
        }
        Ok(())
    }
}

/// Returns the reason why the `authorization` header cannot carry an access key, if it cannot.
pub(super) fn access_key_problem(key: &str) -> Option<&'static str> {
    let is_allowed = |byte: u8| byte.is_ascii_graphic() && !b",/=".contains(&byte);
    (key.is_empty() || key.len() > ACCESS_KEY_BYTES || !key.bytes().all(is_allowed)).then_some(
        "an access key has 1 to 128 visible ASCII characters, without comma, slash and equals sign",
    )
}
