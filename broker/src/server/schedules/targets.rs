//! What a schedule must know of the job queue that gets its jobs, which may have another home.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use serde::{Deserialize, Serialize};
use waybill_protocol::internal::schedules::Definition;
use waybill_protocol::remoting::SubscriptionGroupConfig;

use super::peer::{self, PeerRequest};
use super::{Queue, jobs};
use crate::Broker;
use crate::error::BrokerError;

/// A job queue, as a broker that has it sees it.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Target {
    pub(super) group: SubscriptionGroupConfig,
    /// See [`jobs::seen_room_ms`].
    seen_room_ms: Option<i64>,
    /// Whether it has a worker now, however busy.
    #[serde(default)]
    pub(super) has_worker: bool,
}

impl Target {
    pub(super) fn here(broker: &Broker, name: &str) -> Option<Self> {
        let group = broker.core().state.catalog().group(name)?;
        Some(Self {
            group: group.config.clone(),
            seen_room_ms: jobs::seen_room_ms(broker, name),
            has_worker: broker.core().schedules.has_worker(name),
        })
    }
}

/// Finds the targets of schedules. It asks for each only once.
#[derive(Default)]
pub(super) struct Targets(BTreeMap<String, Result<Target, BrokerError>>);

impl Targets {
    /// # Errors
    /// The job queue does not exist, or its home does not respond.
    pub(super) async fn find(
        &mut self,
        queue: &Queue<'_>,
        definition: &Definition,
    ) -> Result<&Target, BrokerError> {
        let name = jobs::target(queue, definition);
        let found = match self.0.entry(name.to_owned()) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(new) => new.insert(look_up(queue, name).await),
        };
        found.as_ref().map_err(BrokerError::clone)
    }

    /// Returns the latest date at which a worker had room for a job of a schedule, or `i64::MIN`.
    pub(super) async fn room_ms(
        &mut self,
        queue: &Queue<'_>,
        definition: &Definition,
    ) -> Result<i64, BrokerError> {
        let seen_ms = self.find(queue, definition).await?.seen_room_ms;
        let target = definition.target.as_deref().unwrap_or_default();
        let stored_ms = queue.table.index().rooms.stored_ms(target);
        // A date in the future is from a clock that was wrong.
        let stored_ms = if stored_ms > queue.date() { i64::MIN } else { stored_ms };
        Ok(seen_ms.unwrap_or(stored_ms))
    }
}

async fn look_up(queue: &Queue<'_>, name: &str) -> Result<Target, BrokerError> {
    // The schedules of a queue that is moving go on until they have followed it.
    let home = if name == queue.name() { None } else { queue.core.state.other_home(name) };
    let found = match home {
        None => Target::here(queue.broker, name),
        Some(home) => {
            let request = PeerRequest::Describe { queue: name.to_owned() };
            peer::call(queue.broker, &home, &request).await?.target
        }
    };
    found.ok_or_else(|| BrokerError::TopicNotFound(name.to_owned()))
}
