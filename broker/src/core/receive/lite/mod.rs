//! Receiving from lite topics.
//!
//! - `source`, `survey`: the names that may have work, for a pick and for a view
//! - `subscribe`: changes of subscriptions and start positions

pub(super) mod source;
pub(crate) mod subscribe;
pub(super) mod survey;

use std::sync::Arc;

use tokio::sync::Notify;
use waybill_protocol::lite::LiteGroup;

use super::Receiver;
use crate::core::state::candidates::ResolvedPop;
use crate::core::state::lite::check_bound;
use crate::core::state::lite::group_state::LiteState;
use crate::core::state::lite::readers::Client;
use crate::error::BrokerError;

impl Receiver {
    /// Returns whether a member's next name has another reader in line, with fewer leases.
    pub(super) fn has_idler_reader(&self, resolved: &ResolvedPop, client: &str) -> bool {
        let line = &resolved.group_topic.waiters.line;
        let leases_of = |client: &str| line.leases_of(self.state.holders.find(Some(client)));
        let Some(own) = leases_of(client).filter(|leases| *leases > 0) else { return false };
        let readers = &resolved.group_topic.lite_state().readers;
        if LiteGroup::of(&resolved.group.config.attributes).is_wildcard {
            let has_work = readers.everyone.as_ref().is_some_and(|names| names.len() > 0);
            return has_work && line.has_fewer_than(own);
        }
        let name = readers.members.get(client).and_then(|member| member.ready.iter().next());
        let mut subscribers = name.into_iter().flat_map(|name| readers.subscribers(name));
        subscribers.any(|other| leases_of(other).is_some_and(|leases| leases < own))
    }

    /// Records a member's request, and returns the signal of its new work.
    pub(in crate::core) fn join_lite_group(
        &self,
        resolved: &ResolvedPop,
        client: &str,
    ) -> Result<Arc<Notify>, BrokerError> {
        check_bound(&resolved.group, &resolved.topic)?;
        let mut state = self.state.open_lite(&resolved.group, &resolved.group_topic);
        let client = self.admit_member(&mut state, client)?;
        Ok(Arc::clone(&state.contacts.entry(client).or_default().wakeup))
    }

    /// Records a sign of life. Returns the client id, shared with the group's state.
    pub(in crate::core) fn admit_member(
        &self,
        state: &mut LiteState,
        client: &str,
    ) -> Result<Client, BrokerError> {
        let (members, max) =
            (&state.readers.members, self.state.config.load().max_lite_subscription_count);
        let client = match members.get_key_value(client) {
            Some((known, _)) => Client::clone(known),
            None if !(1..=255).contains(&client.len()) => {
                return Err(BrokerError::InvalidParameter("clientId needs 1 to 255 bytes".into()));
            }
            None if members.len() >= max => {
                return Err(BrokerError::LiteSubscriptionQuota(format!(
                    "a lite group may have {max} members; raise maxLiteSubscriptionCount"
                )));
            }
            None => client.into(),
        };
        state.readers.touch(&client, self.state.now());
        Ok(client)
    }
}
