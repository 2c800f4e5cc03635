//! Consumer groups: create, change, delete, look up.

use std::collections::{BTreeMap, BTreeSet};

use futures::future::join_all;
use waybill_ops::access::Operation;
use waybill_protocol::internal::TOPIC_TO_READ;
use waybill_protocol::internal::job_queue::{SharedChange, is_queue_group};
use waybill_protocol::remoting::{
    Command, DeleteSubscriptionGroupRequestHeader, GetSubscriptionGroupConfigRequestHeader,
    JsonBody, SubscriptionGroupConfig, SubscriptionGroupList, SubscriptionGroupTable,
};

use super::{paging, topics};
use crate::Broker;
use crate::core::state::create::new_group_attributes;
use crate::error::BrokerError;
use crate::server::access::visibility;
use crate::server::{HandlerResult, bounded_body, homes, job_queues, ok, ok_json};

pub(crate) async fn create(broker: &Broker, command: &Command) -> HandlerResult {
    let config: SubscriptionGroupConfig = command.json()?;
    // A tool that changes a job queue on every broker also brings it to those that have no part.
    if broker.core().state.other_home(&config.group_name).is_some()
        && broker.core().state.catalog().group(&config.group_name).is_none()
        && is_queue_group(&apply_entry(None, &config).attributes)
    {
        return Ok(ok());
    }
    let name = &config.group_name;
    let shared = SharedChange::of(command);
    broker
        .core()
        .manage
        .change_group(name, shared.as_ref(), |old| Ok(apply_entry(old, &config)))
        .await?;
    Ok(ok())
}

/// UPDATE_AND_CREATE_SUBSCRIPTIONGROUP_LIST. One invalid entry rejects the whole list.
pub(crate) async fn create_all(broker: &Broker, command: &Command) -> HandlerResult {
    let list = SubscriptionGroupList::from_json(bounded_body(command)?)?.group_config_list;
    let (core, mut names) = (broker.core(), BTreeSet::new());
    for entry in &list {
        let name = &entry.group_name;
        let reject = |reason: String| {
            BrokerError::InvalidParameter(format!("group[{name}]: {reason}; nothing was changed"))
        };
        if !names.insert(name) {
            return Err(reject("it is listed twice".into()));
        }
        let old = core.state.catalog().group(name);
        let wanted = apply_entry(old.as_ref().map(|old| &old.config), entry);
        core.manage
            .check_group(old.as_deref(), &wanted)
            .map_err(|error| reject(error.to_string()))?;
    }
    for part in list.chunks(topics::CREATED_AT_ONCE) {
        let mut puts = Vec::new();
        for entry in part {
            puts.push(core.manage.put_group(&entry.group_name, |old| Ok(apply_entry(old, entry))));
        }
        join_all(puts).await.into_iter().try_for_each(|put| put.map(drop))?;
        tokio::task::yield_now().await;
    }
    Ok(ok())
}

/// Returns the settings for a request, whose attributes are changes: `+key` or `-key`.
pub(crate) fn apply_entry(
    old: Option<&SubscriptionGroupConfig>,
    entry: &SubscriptionGroupConfig,
) -> SubscriptionGroupConfig {
    let mut attributes = old.map_or_else(new_group_attributes, |old| old.attributes.clone());
    for (key, value) in &entry.attributes {
        match key.split_at_checked(1) {
            Some(("+", key)) => drop(attributes.insert(key.to_owned(), value.clone())),
            Some(("-", key)) => drop(attributes.remove(key)),
            _ => drop(attributes.insert(key.clone(), value.clone())),
        }
    }
    SubscriptionGroupConfig { attributes, ..entry.clone() }
}

pub(crate) async fn delete(broker: &Broker, command: &Command) -> HandlerResult {
    let header: DeleteSubscriptionGroupRequestHeader = command.header()?;
    broker.core().manage.delete_group(&header.group_name).await?;
    homes::release_if_deleted(broker, &header.group_name).await;
    Ok(ok())
}

/// DELETE_SUBSCRIPTION_GROUP_LIST. A missing group counts as deleted.
pub(crate) async fn delete_all(broker: &Broker, command: &Command) -> HandlerResult {
    for name in topics::listed_names(command, "groupNameList")? {
        broker.core().manage.delete_group(&name).await?;
    }
    Ok(ok())
}

pub(crate) async fn get(broker: &Broker, command: &Command) -> HandlerResult {
    let header: GetSubscriptionGroupConfigRequestHeader = command.header()?;
    job_queues::adopt_for_group(broker, &header.group).await?;
    let topic = command.ext.get(TOPIC_TO_READ).unwrap_or_default();
    let group = broker.core().state.group_to_read(&header.group, topic).await?;
    Ok(ok_json(&group.config))
}

pub(crate) fn all(broker: &Broker, command: &Command) -> HandlerResult {
    let mut groups = broker.core().state.catalog().groups();
    let is_visible = visibility(broker, command, Operation::SeeGroup);
    groups.retain(|group| is_visible(&group.config.group_name));
    let page = groups[paging::range(command, "groupSeq", "maxGroupNum", groups.len())?].iter();
    let mut answer = ok_json(&SubscriptionGroupTable {
        subscription_group_table: page
            .map(|group| (group.config.group_name.clone(), group.config.clone()))
            .collect(),
        forbidden_table: BTreeMap::new(),
        data_version: paging::version(groups.iter().map(|group| group.id)),
    });
    answer.ext.set_number("totalGroupNum", groups.len());
    Ok(answer)
}
