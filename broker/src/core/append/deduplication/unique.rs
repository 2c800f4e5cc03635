//! Unique while unfinished: a message also counts beyond the window, until its job has ended.

use waybill_protocol::message::{StoredMessage, properties, sys_flag};
use waybill_store::Location;

use crate::core::append::Appender;
use crate::error::BrokerError;

/// The newest stored messages with a key that may be unfinished. Each was stored only after those
/// before it had ended, except for the copies of a transfer or a redrive.
pub(super) const TWINS_MAX: usize = 8;

impl Appender {
    /// Returns whether any group has yet to finish a message. Without a group, it waits for one.
    pub(super) fn is_open_job(
        &self,
        message: &StoredMessage,
        location: Location,
    ) -> Result<bool, BrokerError> {
        let (queue, offset) = match location {
            Location::Parked(_, row) => return Ok(!self.state.is_cancelled_by_all(&row)?),
            Location::Queued(queue, entry) => (queue, entry.offset),
        };
        let mut readers = self.state.topic_queues(queue.topic).group_topics();
        if message.sys_flag & sys_flag::FOR_ONE_GROUP != 0 {
            let only = properties::get(&message.properties, properties::ORIGIN_GROUP);
            readers.retain(|of| Some(of.group_name.as_str()) == only);
        } else if readers.is_empty() {
            return Ok(offset >= self.state.floor.bounds(queue, &self.state.store).0);
        }
        Ok(readers.iter().any(|of| {
            of.open_ledger()
                .is_some_and(|it| self.state.is_unfinished(of, &it, queue.queue, offset))
        }))
    }
}
