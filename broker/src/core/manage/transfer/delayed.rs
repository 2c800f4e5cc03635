//! Sends the delayed messages, which keep their due time.

use std::collections::{BTreeMap, HashMap};

use tokio::time::Instant;
use waybill_store::{Admit, Keyspace, ParkedMessage, QueueKey};

use super::departure::Departure;
use super::outgoing::Transfer;
use super::{Destination, Shipment};
use crate::core::append::delay::deliver::readable;
use crate::error::BrokerError;
use crate::rows::shipment::{Cargo, Originals};
use crate::rows::topic::TopicInfo;

impl Transfer<'_> {
    pub(super) async fn move_delayed(
        &mut self,
        is_moving: &(dyn Fn(&str) -> bool + Sync),
    ) -> Result<(), BrokerError> {
        let manager = self.manager;
        for page in manager.state.store.pages(Keyspace::Timer, manager.shipment_messages_max()) {
            let mut by_queue: BTreeMap<QueueKey, Vec<ParkedMessage>> = BTreeMap::new();
            for row in readable(page?, &mut Vec::new()) {
                by_queue.entry(row.queue).or_default().push(row);
            }
            for (key, rows) in by_queue {
                let Some(topic) = manager.state.catalog.topic_by_id(key.topic) else { continue };
                if !is_moving(&topic.config.topic_name) {
                    continue;
                }
                let longest = rows.iter().map(|row| row.len as usize).max().unwrap_or(0);
                for rows in rows.chunks((manager.shipment_bytes_max() / longest.max(1)).max(1)) {
                    self.move_parked(&topic, key.queue, rows).await?;
                }
            }
            if Instant::now() >= self.until {
                break;
            }
            tokio::task::yield_now().await;
        }
        Ok(())
    }

    async fn move_parked(
        &mut self,
        topic: &TopicInfo,
        queue: u32,
        rows: &[ParkedMessage],
    ) -> Result<(), BrokerError> {
        let manager = self.manager;
        let Some(target) = self.target(topic, queue) else { return Ok(()) };
        manager.state.store.admit(Admit::State)?;
        let mut payloads = HashMap::new();
        for row in rows {
            payloads.insert(row.position, self.read(row.position).await?);
        }
        // From here on, neither the timer nor a recall touches these rows.
        let mut rows = manager.append.claim_delayed(rows);
        let cancelled = manager.state.cancellations_of(&rows);
        let is_cancelled = |row: &ParkedMessage| {
            cancelled.as_ref().map_or(true, |all| all.contains_key(&row.position))
        };
        // A copy would be for all groups. So if some still want it, it moves once it is due.
        let staying = rows.extract_if(.., |row| {
            is_cancelled(row) && !manager.state.is_cancelled_by_all(row).unwrap_or(false)
        });
        let staying: Vec<_> = staying.collect();
        manager.append.end_claim(staying, false).await?;
        let message =
            |row: &ParkedMessage| Some((Some(row.time_ms), payloads.remove(&row.position)??));
        let messages = rows.iter().filter(|row| !is_cancelled(row)).filter_map(message).collect();
        let destination = Destination::new(topic, queue, None);
        let rows = rows.iter().map(|row| (row.time_ms, row.position)).collect();
        let cargo = Cargo { topic: topic.id, queue, originals: Originals::Delayed { rows } };
        let departure = Departure::new(manager, cargo);
        self.ship(target, Shipment { destination, messages }, departure).await.map(drop)
    }
}
