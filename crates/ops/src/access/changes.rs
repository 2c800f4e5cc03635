//! The differences between two versions of the users file, for the log. Pure.

use ring::hmac;

use super::{Action, Need, Resource, SecretKey, User, Users};
use crate::config::{Change, LOOSENS_ACCESS};

/// Returns one change per user.
pub(super) fn between(old: &Users, new: &Users) -> Vec<Change> {
    let change = |user: &User, detail: String, loosens: bool| Change {
        key: format!("user {}", user.access_key),
        detail,
        risk: loosens.then_some(LOOSENS_ACCESS),
        is_default: false,
    };
    if new.count() == 0 && old.count() > 0 {
        let (key, detail) = ("users".to_owned(), "none is left".to_owned());
        return vec![Change { key, detail, risk: Some("locks out every user"), is_default: true }];
    }
    let removed = old.all().iter().filter(|user| new.get(&user.access_key).is_none());
    let removed = removed.map(|user| change(user, "removed".to_owned(), false));
    let others = new.all().iter().filter_map(|user| {
        let Some(before) = old.get(&user.access_key) else {
            let detail = if user.super_user { "added as a super user" } else { "added" };
            return Some(change(user, detail.to_owned(), user.super_user));
        };
        let fields = changed_fields(before, user);
        (!fields.is_empty()).then(|| change(user, fields.join(", "), gains(before, user)))
    });
    removed.chain(others).collect()
}

fn changed_fields(old: &User, new: &User) -> Vec<&'static str> {
    let proof = |key: &SecretKey| hmac::sign(key.key(), b"").as_ref().to_vec();
    let second = |user: &User| user.second_secret_key.as_ref().map(proof);
    let fields = [
        ("secretKey", proof(&old.secret_key) != proof(&new.secret_key)),
        ("secondSecretKey", second(old) != second(new)),
        ("superUser", old.super_user != new.super_user),
        ("readOnly", old.read_only != new.read_only),
        ("enabled", old.enabled != new.enabled),
        ("permissions", old.permissions != new.permissions),
    ];
    fields.into_iter().filter(|(_, differs)| *differs).map(|(name, _)| name).collect()
}

/// Whether the user may do anything more than before.
///
/// The patterns of both versions are enough as names: no name has a `*`, so a prefix with it
/// stands for all names that no longer pattern matches.
fn gains(old: &User, new: &User) -> bool {
    let resources = old.permissions.iter().chain(&new.permissions).filter_map(|one| {
        one.topic.as_deref().map(Resource::Topic).or(one.group.as_deref().map(Resource::Group))
    });
    let actions: [&'static [Action]; 3] = [&[Action::Pub], &[Action::Sub], &[Action::Manage]];
    let needs = resources.flat_map(|resource| actions.map(|any_of| Need::new(resource, any_of)));
    let mut needs = needs.chain([Need::SUPER_USER]).flat_map(|need| [need, need.to_read()]);
    let is_gained = |need| new.may(need) && !old.may(need);
    new.enabled && (!old.enabled || needs.any(is_gained))
}
