//! Shows users and permissions to RocketMQ's tools. Without authentication there are none.

use serde_json::{Value, json};
use waybill_ops::access::{Action, Decision, Permission};
use waybill_protocol::remoting::{Command, UNLESS_TAG};

use super::counts::json_body;
use crate::error::BrokerError;
use crate::server::{HandlerResult, Peer, ok, required_field};
use crate::{Broker, limits};

const SUBJECT_PREFIX: &str = "User:";
/// Turns a user's name into that of its second key. No access key has a slash.
pub(super) const SECOND_KEY_SUFFIX: &str = "/second";

/// A user without its keys.
struct User {
    access_key: String,
    super_user: bool,
    enabled: bool,
    permissions: Vec<Permission>,
}

/// Returns the users of the file, then those that tools manage, each followed by its second key.
fn users(broker: &Broker) -> Vec<User> {
    let (file, managed) =
        (broker.gate.access.users().unwrap_or_default(), broker.gate.access.managed());
    let from_file = file.all().iter().map(|user| User {
        access_key: user.access_key.clone(),
        super_user: user.super_user,
        enabled: user.enabled,
        permissions: user.permissions.clone(),
    });
    let mut all: Vec<_> = from_file.collect();
    for (name, user) in managed.users().filter(|(name, _)| file.get(name).is_none()) {
        let (super_user, enabled) = (user.super_user, user.enabled);
        let row = |access_key, permissions| User { access_key, super_user, enabled, permissions };
        all.push(row(name.to_owned(), user.permissions.clone()));
        if user.second_secret_key.is_some() {
            all.push(row(format!("{name}{SECOND_KEY_SUFFIX}"), Vec::new()));
        }
    }
    all
}

fn find(broker: &Broker, name: &str) -> Option<User> {
    users(broker).into_iter().find(|user| user.access_key == name)
}

/// Returns the name in the field `subject`.
pub(super) fn subject_name(command: &Command) -> Result<&str, BrokerError> {
    required_field(command, "subject")?.strip_prefix(SUBJECT_PREFIX).ok_or_else(|| {
        BrokerError::InvalidParameter(format!(
            "the subject must have the form {SUBJECT_PREFIX}NAME"
        ))
    })
}

/// AUTH_GET_USER.
pub(crate) fn get(broker: &Broker, command: &Command) -> HandlerResult {
    optional_body(find(broker, required_field(command, "username")?).as_ref().map(user_info))
}

/// AUTH_LIST_USER.
pub(crate) fn list(broker: &Broker, command: &Command) -> HandlerResult {
    let (users, part) = (users(broker), filter(command, "filter"));
    let matching = users.iter().filter(|user| user.access_key.contains(part));
    json_body(&matching.map(user_info).collect::<Vec<_>>())
}

/// AUTH_GET_ACL.
pub(crate) fn get_acl(broker: &Broker, command: &Command) -> HandlerResult {
    optional_body(find(broker, subject_name(command)?).and_then(|user| acl_info(&user, "")))
}

/// AUTH_LIST_ACL.
pub(crate) fn list_acls(broker: &Broker, command: &Command) -> HandlerResult {
    let users = users(broker);
    let subject_part = filter(command, "subjectFilter");
    let resource_part = filter(command, "resourceFilter");
    let matching = users.iter().filter(|user| subject(user).contains(subject_part));
    json_body(&matching.filter_map(|user| acl_info(user, resource_part)).collect::<Vec<_>>())
}

/// GET_MANAGED_USERS.
pub(crate) async fn managed(broker: &Broker, peer: &Peer, command: &Command) -> HandlerResult {
    let (access, core) = (&broker.gate.access, broker.core());
    let users = access.managed();
    if command.ext.get(UNLESS_TAG).unwrap_or_default() != users.tag() {
        return Ok(ok().with_body(users.encode()));
    }
    if command.ext.get("wait").is_some() {
        let changed = access.managed_changed(users.tag());
        tokio::select! {
            _changed = tokio::time::timeout(limits::USERS_WAIT_MAX, changed) => {}
            () = peer.closed.cancelled() => {}
            () = core.receive.polls_stopped() => return Err(BrokerError::Stopping),
        }
    }
    // The caller may have lost its rights meanwhile, so the keys take another request.
    Ok(ok())
}

/// Returns the text that a name must contain.
fn filter<'a>(command: &'a Command, name: &str) -> &'a str {
    command.ext.get(name).unwrap_or_default().trim()
}

/// Tools expect SUCCESS without a body if nothing was found.
fn optional_body(found: Option<Value>) -> HandlerResult {
    match found {
        Some(value) => json_body(&value),
        None => Ok(ok()),
    }
}

fn subject(user: &User) -> String {
    format!("{SUBJECT_PREFIX}{}", user.access_key)
}

/// Omits the password. `mqadmin copyUser` would make a mask the real password at its target.
fn user_info(user: &User) -> Value {
    let kind = if user.super_user { "Super" } else { "Normal" };
    let status = if user.enabled { "enable" } else { "disable" };
    json!({"username": user.access_key, "userType": kind, "userStatus": status})
}

/// Returns the user's permissions on resources that contain `part`, if there are any.
fn acl_info(user: &User, part: &str) -> Option<Value> {
    let entries: Vec<Value> = user.permissions.iter().filter_map(|one| entry(one, part)).collect();
    if entries.is_empty() {
        return None;
    }
    let policy = json!({"policyType": "Custom", "entries": entries});
    Some(json!({"subject": subject(user), "policies": [policy]}))
}

fn entry(permission: &Permission, part: &str) -> Option<Value> {
    let (resource, actions): (String, Vec<&str>) = match &permission.topic {
        Some(topic) => (
            format!("Topic:{topic}"),
            permission.actions.iter().copied().map(action_name).collect(),
        ),
        None => (format!("Group:{}", permission.group.as_ref()?), vec![action_name(Action::Sub)]),
    };
    if !resource.contains(part) {
        return None;
    }
    let decision = match permission.decision {
        Decision::Allow => "Allow",
        Decision::Deny => "Deny",
    };
    // The dashboard fails without the list of addresses.
    Some(json!({"resource": resource, "actions": actions, "sourceIps": [], "decision": decision}))
}

fn action_name(action: Action) -> &'static str {
    match action {
        Action::Pub => "Pub",
        Action::Sub => "Sub",
        // The nearest of RocketMQ's actions.
        Action::Manage => "Update",
    }
}
