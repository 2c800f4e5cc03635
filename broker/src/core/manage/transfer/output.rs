//! Sends the output of jobs ahead of them, so that it precedes what they write at the target.
//!
//! A job's result and its dead letter take the output along too, since a reader goes to the broker
//! of whichever it finds. The target drops what it has already.

use std::collections::BTreeMap;

use bytes::Bytes;
use tokio::time::Instant;
use tracing::warn;
use waybill_protocol::internal::job_queue::queue_of;
use waybill_protocol::job::results;
use waybill_protocol::message::{peek_properties, properties};
use waybill_protocol::names::DLQ_PREFIX;

use super::outgoing::Transfer;
use super::{Destination, Extra, Shipment};
use crate::error::BrokerError;
use crate::rows::output::{self, OUTPUT_TOPIC};

/// The number of jobs with partly sent output at which that progress is forgotten.
const INTERRUPTED_MAX: usize = 16_384;

/// The group and the topic of a job.
type Subscription<'a> = (&'a str, &'a str);

/// Returns the job that a message of a shipment stands for, and its id.
///
/// `group` is that of a topic with results or dead letters.
fn job_of<'a>(
    destination: &'a Destination,
    group: &'a str,
    payload: &'a Bytes,
) -> Option<(Subscription<'a>, &'a str)> {
    let raw = peek_properties(payload).ok()?;
    let name = destination.topic.topic_name.as_str();
    let property = |name| properties::get(raw, name);
    if name.starts_with(DLQ_PREFIX) {
        return Some((
            (group, property(properties::RETRY_TOPIC)?),
            property(properties::UNIQ_KEY)?,
        ));
    }
    if name.contains(results::PREFIX) {
        return Some(((group, property(results::JOB_TOPIC)?), property(results::JOB_ID)?));
    }
    Some(((&destination.group.as_ref()?.group_name, name), property(properties::UNIQ_KEY)?))
}

impl<'a> Transfer<'a> {
    /// Returns whether the target has all output of a shipment's jobs.
    pub(super) async fn ship_output(&mut self, target: &'a str, shipment: &Shipment) -> bool {
        if self.manager.state.catalog.topic(OUTPUT_TOPIC).is_none() {
            return true;
        }
        let group = queue_of(&shipment.destination.topic.topic_name);
        let mut jobs: BTreeMap<Subscription<'_>, Vec<&str>> = BTreeMap::new();
        for (_, payload) in &shipment.messages {
            if let Some((of, id)) = job_of(&shipment.destination, &group, payload) {
                jobs.entry(of).or_default().push(id);
            }
        }
        let mut sent_below = BTreeMap::new();
        for (of, ids) in jobs {
            match self.ship_output_of(target, of, &ids, &mut sent_below).await {
                Ok(true) => {}
                Ok(false) => return false,
                Err(error) => {
                    self.failures.insert(target, error.to_string());
                    return false;
                }
            }
        }
        true
    }

    /// `sent_below` gets the progress for each job's key.
    async fn ship_output_of(
        &mut self,
        target: &'a str,
        (group, topic): Subscription<'_>,
        ids: &[&str],
        sent_below: &mut BTreeMap<String, u64>,
    ) -> Result<bool, BrokerError> {
        let manager = self.manager;
        let catalog = &manager.state.catalog;
        let Some((group, topic)) = catalog.group(group).zip(catalog.topic(topic)) else {
            return Ok(true);
        };
        let interrupted = &manager.sent_extras.output_below;
        let mut destination = Destination::new(&topic, 0, Some(&*group));
        destination.extra = Some(Extra::Output);
        let mut part = Shipment { destination, messages: Vec::new() };
        let mut bytes = 0;
        // The last words of a delivery may still await their commit.
        manager.state.store.barrier().await?;
        for id in ids {
            let job = output::key(group.id, topic.id, id);
            let from = interrupted.lock().remove(&(target.to_owned(), job.clone())).unwrap_or(0);
            sent_below.insert(job.clone(), from);
            for entry in manager.output_entries(&job, from).await? {
                if !self.taking_extras.contains(target) {
                    warn!(broker = target, id, "a job moves without its output to an older broker");
                    break;
                }
                let is_full = bytes + entry.len as usize > manager.shipment_bytes_max()
                    || part.messages.len() >= manager.shipment_messages_max();
                if is_full && !part.messages.is_empty() {
                    if !self.deliver(target, &part).await {
                        return Ok(false);
                    }
                    // The leases of the jobs must not expire meanwhile. The next request goes on.
                    if Instant::now() >= self.until {
                        self.keep_progress(target, sent_below);
                        return Ok(false);
                    }
                    part.messages.clear();
                    bytes = 0;
                }
                bytes += entry.len as usize;
                part.messages.extend(self.read(entry.position).await?.map(|chunk| (None, chunk)));
                sent_below.insert(job.clone(), entry.offset + 1);
            }
        }
        Ok(self.deliver(target, &part).await)
    }

    fn keep_progress(&self, target: &str, sent_below: &BTreeMap<String, u64>) {
        let mut interrupted = self.manager.sent_extras.output_below.lock();
        if interrupted.len() >= INTERRUPTED_MAX {
            interrupted.clear();
        }
        for (job, offset) in sent_below {
            interrupted.insert((target.to_owned(), job.clone()), *offset);
        }
    }
}
