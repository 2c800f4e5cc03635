//! Leases a lite group's unfinished messages for their transfer, subscribed or not.

use std::sync::Arc;

use bytes::Bytes;

use super::TRANSFER_HOLDER;
use crate::core::ledger::{DeliveryRef, LITE_QUEUE, LeaseTerms, Mode};
use crate::core::manage::Manager;
use crate::core::receive::pick::Demand;
use crate::core::state::candidates::ResolvedPop;
use crate::core::state::job_message::with_facts;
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
        let topic = self.state.topic(&topic.config.topic_name)?;
        let group_topic = self.state.open_group_topic(group, &topic)?;
        let resolved = ResolvedPop::unfiltered(group, &topic, &group_topic);
        let demand = Demand {
            mode: Mode::Lease,
            client: Some(TRANSFER_HOLDER),
            max: limits::POP_MAX_MESSAGES,
            bytes_max,
            terms: LeaseTerms { invisible_ms, is_transfer: true, ..LeaseTerms::default() },
            reads_all_lite: true,
            ..Demand::question()
        };
        // A transfer runs no job, so the limits of the whole group do not apply.
        let allowance = self.receive.facts(group, &topic).into();
        let mut pick = self.receive.pick(&resolved, &demand, &allowance)?;
        pick.wait_durable(&resolved).await?;
        if let Some(position) = pick.away.filter(|_| pick.payloads.is_empty()) {
            self.state.fetch_body(position).await?;
        }
        let pop_time_ms = pick.batch.pop_time_ms;
        let scans_on = pick.batch.more || pick.away.is_some();
        let mut share = LiteShare { scans_on, ..LiteShare::default() };
        let mut checkpoints = pick.checkpoints.into_iter();
        for (entry, payload) in pick.payloads {
            share.leases.push(DeliveryRef { queue: LITE_QUEUE, offset: entry.offset, pop_time_ms });
            let checkpoint = checkpoints.next().transpose()?.flatten();
            share.payloads.push(with_facts(payload, checkpoint.as_deref(), None));
        }
        Ok(share)
    }
}
