//! Waybill's requests about leases and their holders: LIST_LEASES and DRAIN_WORKERS.

use std::collections::BTreeMap;

use waybill_protocol::internal::members::{
    LONG_OUTAGE_END, REVOKED_JOBS, REVOKED_MEMBERS, UPTIME_MS,
};
use waybill_protocol::internal::pools::{PROGRESS, WorkloadReport};
use waybill_protocol::remoting::admin::{GroupLeaseSettings, LeaseList};
use waybill_protocol::remoting::{
    CLIENT_SLOTS, Command, GroupOverrides, HOLDER_ENDS_IN_MS, JsonBody as _, SLOT_EPOCH,
};

use super::{HandlerResult, bounded_body, ok, ok_json, optional_number, selector_field};
use crate::Broker;
use crate::core::LeaseQuery;
use crate::core::ledger::DeliveryRef;
use crate::core::workers::SignOfWork;
use crate::error::BrokerError;
use crate::limits;

pub(super) fn drain_workers(broker: &Broker, command: &Command) -> HandlerResult {
    let WorkloadReport { drains, pool, exits } = WorkloadReport::from_json(bounded_body(command)?)?;
    let state = &broker.core().state;
    state.drain_workers(&drains)?;
    state.set_pool(&drains.group, pool.as_ref())?;
    state.record_exits(&drains.group, exits);
    let mut answer = ok();
    answer.ext.set(PROGRESS, state.group_progress(&drains.group).to_string());
    Ok(answer)
}

pub(super) fn list(broker: &Broker, command: &Command) -> HandlerResult {
    let query = query(command)?;
    let core = broker.core();
    // A sidecar asks on behalf of a worker, unlike a tool.
    if command.ext.get(UPTIME_MS).is_some() {
        broker.record_contact(command, query.client.as_slice());
        if let Some((queue, offset)) = query.queue.zip(query.offset)
            && let Some(pop_time_ms) = optional_number(command, "popTime")?
        {
            let delivery = DeliveryRef { queue, offset, pop_time_ms };
            broker.record_work(command, std::iter::once((delivery, SignOfWork::Call)));
        }
    }
    // From here on, no pop of another sidecar adds a lease that the list lacks.
    let epoch = match (&query.group, &query.client, optional_number(command, SLOT_EPOCH)?) {
        (Some(group), Some(client), Some(bid)) => {
            Some(core.receive.limits.epochs.raise(group, client, bid))
        }
        _ => None,
    };
    let mut leases = core.inspect.leases(&query, limits::LEASE_LIST_MAX + 1)?;
    if let (Some(group), Some(client), Some(slots)) =
        (&query.group, &query.client, optional_number(command, CLIENT_SLOTS)?)
    {
        core.receive.note_full_member(group, client, slots);
    }
    let truncated = leases.len() > limits::LEASE_LIST_MAX;
    leases.truncate(limits::LEASE_LIST_MAX);
    let mut groups = BTreeMap::new();
    for lease in &leases {
        if !groups.contains_key(&lease.group)
            && let Some(group) = core.state.catalog().group(&lease.group)
        {
            let own = GroupOverrides::understood(&group.config.attributes);
            let settings = GroupLeaseSettings {
                consume_timeout_minutes: group.config.consume_timeout_minute,
                renew: own.renew,
                invisible_time: own.invisible_ms,
                renew_max_time: own.renew_max_ms,
                batch_max: own.batch_max,
            };
            groups.insert(lease.group.clone(), settings);
        }
    }
    let checked = leases.first().filter(|_| query.offset.is_some());
    let ends_in_ms = checked.and_then(|it| core.state.client_ends_in_ms(&it.group, &it.holder));
    let answer = LeaseList {
        watched: broker.last_heard(leases.iter().map(|lease| lease.holder.as_str())),
        leases,
        truncated,
        now: broker.now(),
        broker_name: broker.name().to_owned(),
        batch_max_entries: broker.effective_config().batch_max_entries,
        groups,
    };
    let mut answer = ok_json(&answer);
    epoch.inspect(|epoch| answer.ext.set_number(SLOT_EPOCH, *epoch));
    let revoked = core.inspect.revoked_at_work(&query);
    if !revoked.is_empty() {
        answer.ext.set(REVOKED_JOBS, serde_json::json!(revoked).to_string());
    }
    if let Some(members) = core.inspect.revoked_members(&query) {
        answer.ext.set(REVOKED_MEMBERS, serde_json::json!(members).to_string());
    }
    let back_ms = query.client.and_then(|client| broker.worker(&client)?.long_outage_end_ms);
    back_ms.inspect(|ms| answer.ext.set_number(LONG_OUTAGE_END, *ms));
    ends_in_ms.inspect(|ms| answer.ext.set_number(HOLDER_ENDS_IN_MS, *ms));
    Ok(answer)
}

fn query(command: &Command) -> Result<LeaseQuery, BrokerError> {
    let after = match (text(command, "afterGroup")?, text(command, "afterTopic")?) {
        (Some(group), Some(topic)) => {
            let (queue, offset) = (
                optional_number(command, "afterQueueId")?,
                optional_number(command, "afterOffset")?,
            );
            Some((group, topic, queue.unwrap_or(0), offset.unwrap_or(0)))
        }
        _ => None,
    };
    Ok(LeaseQuery {
        group: text(command, "consumerGroup")?,
        topic: text(command, "topic")?,
        client: text(command, "clientId")?,
        queue: optional_number(command, "queueId")?,
        offset: optional_number(command, "offset")?,
        // Only a sidecar that counts slots sends their number.
        skips_released: command.ext.get(CLIENT_SLOTS).is_some(),
        repeated_attempt: command.ext.get("attemptId").map(str::to_owned),
        after,
    })
}

fn text(command: &Command, name: &str) -> Result<Option<String>, BrokerError> {
    Ok(selector_field(command, name)?.map(str::to_owned))
}
