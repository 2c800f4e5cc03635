//! Lets remoting consumers continue where the previous owner of the log left them.

use std::collections::BTreeSet;

use crate::clients::absent::RETURN_MS;
use crate::clients::registry::{Clients, is_broadcasting};
use crate::config::BrokerConfig;
use crate::core::Core;
use crate::core::receive::pull::is_popping;
use crate::error::BrokerError;

/// Restores members and queue locks, and reserves for the members what they may have in hand.
pub(crate) fn restore_consumers(
    config: &BrokerConfig,
    core: &Core,
) -> Result<Clients, BrokerError> {
    let mut pulled = BTreeSet::new();
    let clients = Clients::restore(core.state.store(), core.state.now(), |member| {
        let group = core.state.catalog().group(&member.consumer.group_name);
        let Some(group) = group.filter(|_| !is_broadcasting(&member.consumer)) else { return };
        let topics = member.consumer.subscription_data_set.iter().map(|one| &one.topic);
        let topics = topics.filter(|topic| !is_popping(config, &group.config, topic));
        let topics = topics.filter_map(|topic| core.state.catalog().topic(topic));
        pulled.extend(topics.map(|topic| (group.id, topic.id)));
    })?;
    core.receive.resume_pulls(&pulled, RETURN_MS)?;
    Ok(clients)
}
