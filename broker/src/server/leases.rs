//! Waybill's requests about leases and their holders: LIST_LEASES and DRAIN_WORKERS.

use std::collections::BTreeMap;

use waybill_protocol::internal::members::{LONG_OUTAGE_END, UPTIME_MS};
use waybill_protocol::remoting::admin::{GroupLeaseSettings, LeaseList};
use waybill_protocol::remoting::{
    CLIENT_SLOTS, Command, DrainList, GroupOverrides, HOLDER_ENDS_IN_MS, JsonBody as _, SLOT_EPOCH,
};

use super::{HandlerResult, bounded_body, ok, ok_json, optional_number, selector_field};
use crate::Broker;
use crate::core::LeaseQuery;
use crate::core::ledger::DeliveryRef;
use crate::error::BrokerError;
use crate::limits;

pub(super) fn drain_workers(broker: &Broker, command: &Command) -> HandlerResult {
    broker.core().state.drain_workers(&DrainList::from_json(bounded_body(command)?)?)?;
    Ok(ok())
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
            broker
                .record_work(command, std::iter::once(DeliveryRef { queue, offset, pop_time_ms }));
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
        watched: broker.vouched_for(leases.iter().map(|lease| lease.holder.as_str())),
        leases,
        truncated,
        now: broker.now(),
        broker_name: broker.name().to_owned(),
        batch_max_entries: broker.effective_config().batch_max_entries,
        groups,
    };
    let mut answer = ok_json(&answer);
    epoch.inspect(|epoch| answer.ext.set_number(SLOT_EPOCH, *epoch));
    let back_ms = query.client.and_then(|client| broker.long_outage_end_ms(&client));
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
        after,
    })
}

fn text(command: &Command, name: &str) -> Result<Option<String>, BrokerError> {
    Ok(selector_field(command, name)?.map(str::to_owned))
}
