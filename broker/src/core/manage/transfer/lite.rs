//! Leases a lite group's unfinished messages for their transfer, subscribed or not.

use std::sync::Arc;

use bytes::Bytes;

use super::TRANSFER_HOLDER;
use crate::core::ledger::{DeliveryRef, LITE_QUEUE, LeaseTerms};
use crate::core::manage::Manager;
use crate::core::receive::lite::choose::LiteDemand;
use crate::core::state::candidates::ResolvedPop;
use crate::core::state::filter::Filter;
use crate::error::BrokerError;
use crate::limits;
use crate::rows::group::GroupInfo;
use crate::rows::topic::TopicInfo;

/// Leased messages, in order within each lite topic.
#[derive(Default)]
pub(super) struct LiteShare {
    pub(super) leases: Vec<DeliveryRef>,
    pub(super) payloads: Vec<Bytes>,
    /// Whether another call may find messages although this one has none.
    pub(super) scans_on: bool,
}

impl Manager {
    /// Durably leases the next batches of lite topics that no consumer is working on.
    pub(super) async fn lease_lite_share(
        &self,
        group: &Arc<GroupInfo>,
        topic: &TopicInfo,
        invisible_ms: i64,
        bytes_max: usize,
    ) -> Result<LiteShare, BrokerError> {
        let resolved = ResolvedPop {
            group: Arc::clone(group),
            topic: self.state.topic(&topic.config.topic_name)?,
            queues: 0..0,
            filter: Filter::All,
            group_topic: self.state.open_group_topic(group, topic)?,
        };
        let terms =
            LeaseTerms { invisible_ms, holder: 0, attempt: 0, named: false, uncounted: true };
        let max = limits::POP_MAX_MESSAGES;
        let demand = LiteDemand {
            client: TRANSFER_HOLDER,
            reads_all: true,
            max,
            allowance: max,
            bytes_max,
            slot_epoch: None,
            terms,
        };
        let choice = self.receive.choose_lite(&resolved, demand)?;
        if let Some((commit, writes)) = choice.commit {
            commit.await?;
            resolved.group_topic.lite_state().settle(writes);
        }
        if let Some(position) = choice.away.filter(|_| choice.messages.is_empty()) {
            self.state.fetch_body(position).await?;
        }
        let pop_time_ms = choice.leased.pop_time_ms;
        let (leases, payloads) = (choice.messages.into_iter())
            .map(|(_, entry, payload)| {
                (DeliveryRef { queue: LITE_QUEUE, offset: entry.offset, pop_time_ms }, payload)
            })
            .unzip();
        Ok(LiteShare { leases, payloads, scans_on: choice.scans_on || choice.away.is_some() })
    }
}
