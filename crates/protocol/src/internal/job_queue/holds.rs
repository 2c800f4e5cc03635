//! The tenants whose jobs are held: they stay in their queue, and no attempt of them begins. Pure.
//!
//! Each hold is its own attribute of the group, so that holding one tenant never undoes a
//! simultaneous change for another. An older broker rejects the attribute, and does not ignore it.

use std::ops::Bound;

use crate::group_settings::{Attributes, FAIRNESS_KEY};

/// The start of such an attribute's key. The tenant follows.
const PREFIX: &str = "waybill.held.tenant.";
/// The most tenants that one queue can hold at a time.
pub const HELD_MAX: usize = 64;
const TENANT_BYTES_MAX: usize = 256;

/// Returns the held tenants, in order.
pub fn held_tenants(attributes: &Attributes) -> impl Iterator<Item = &str> {
    let later = attributes.range::<str, _>((Bound::Included(PREFIX), Bound::Unbounded));
    later.map_while(|(key, _)| key.strip_prefix(PREFIX))
}

/// Holds or releases a tenant in the attributes of a group.
///
/// # Errors
/// The tenant cannot be held. The text says why.
pub fn set_held(attributes: &mut Attributes, tenant: &str, is_held: bool) -> Result<(), String> {
    let key = [PREFIX, tenant].concat();
    if !is_held {
        attributes.remove(&key);
        return Ok(());
    }
    if !attributes.contains_key(FAIRNESS_KEY.key) {
        return Err("an ordered job queue has no tenants; pause the whole queue".to_owned());
    }
    check_held_name(tenant)?;
    if !attributes.contains_key(&key) && held_tenants(attributes).count() >= HELD_MAX {
        return Err(format!(
            "{HELD_MAX} tenants are held, which is the limit; release one, or pause the whole queue"
        ));
    }
    attributes.insert(key, "true".to_owned());
    Ok(())
}

/// Checks the name of a tenant that is to be held.
///
/// # Errors
/// No queue can hold such a tenant. The text says why.
pub fn check_held_name(tenant: &str) -> Result<(), String> {
    if (1..=TENANT_BYTES_MAX).contains(&tenant.len()) {
        return Ok(());
    }
    Err(format!("a tenant that is held must have 1 to {TENANT_BYTES_MAX} bytes"))
}

/// Returns whether an attribute is a valid hold.
pub(crate) fn is_hold(key: &str, value: &str) -> bool {
    let tenant = key.strip_prefix(PREFIX).unwrap_or_default();
    (1..=TENANT_BYTES_MAX).contains(&tenant.len()) && value == "true"
}
