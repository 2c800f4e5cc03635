//! What a consumer needs that never joins, and so never learns its group's settings.

use std::time::Duration;

use waybill_protocol::remoting::{GroupOverrides, Slots};

use super::{Caller, Messaging, Problem, Subscription};
use crate::backend::BackendError;
use crate::clients::{ClientKind, MemberTerms};
use crate::receipts;

/// The start of the remark with which Waybill's and Apache's brokers refuse a paused group's pop.
const PAUSED: &str = "subscription group no permission";

impl Problem {
    /// Returns whether a receive has failed because its group is paused.
    pub(crate) fn is_pause(&self) -> bool {
        matches!(self, Self::Backend(BackendError::NoPermission(why)) if why.starts_with(PAUSED))
    }
}

impl Messaging {
    /// Makes the holder of a lease a member. It may have received through an earlier sidecar.
    pub(crate) fn join_stateless(&self, caller: &Caller, group: &str) {
        let client = &caller.client_id;
        let terms = MemberTerms { client, group, subscribed: "", slots: Slots::Unlimited };
        self.sessions.members().join(ClientKind::Stateless, terms);
    }

    /// Returns the group's length of a lease that nobody renews.
    pub(crate) async fn group_lease_ms(&self, of: Subscription<'_>) -> Result<i64, Problem> {
        let group = self.messages.group_config(of.group, Some(of.topic)).await?;
        let config = self.config.get();
        Ok(match GroupOverrides::understood(&group.attributes).invisible_ms {
            Some(ms) => {
                ms.max(config.min_invisible_time_ms_for_recv).min(config.max_invisible_time_ms)
            }
            None => receipts::group_lease_ms(&config, group.consume_timeout_minute.into()),
        })
    }

    /// Keeps the consumer of a paused group from polling in a tight loop, for `wait` at most.
    pub(crate) async fn delay_paused(&self, wait: Duration) {
        let _over = tokio::time::timeout(wait, self.call_limits.delay_rejection(&self.stop)).await;
    }
}
