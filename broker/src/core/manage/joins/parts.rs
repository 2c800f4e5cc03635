//! Stores the calls and the ends of a join as messages that its rows pin, and reads them.

use waybill_protocol::internal::joins::JoinPart;
use waybill_protocol::job::JobRecord;
use waybill_protocol::message::StoredMessage;
use waybill_protocol::remoting::JsonBody as _;
use waybill_store::{Admit, Batch, Commit, Keyspace, QueueKey};

use crate::core::append::send::{encode, own_message};
use crate::core::manage::Manager;
use crate::core::state::joins::{JoinKey, JoinTable, kind_of};
use crate::error::BrokerError;
use crate::rows::join::{self, JOIN_TOPIC, PartRow};

/// The most bytes of calls and results that one join keeps.
pub(super) const JOIN_BYTES_MAX: u64 = 1 << 30;
/// The size at which a further end goes into the next part.
const PART_BYTES: usize = 128 * 1024;

/// Returns about the bytes of a child's end in a part or a response.
fn size_of(end: &JobRecord) -> usize {
    let status = &end.status;
    let errors = end.history.iter().filter_map(|attempt| attempt.error.as_ref());
    let texts: usize = errors.chain(&status.error).chain(&status.checkpoint).map(String::len).sum();
    512 + texts + status.result.as_ref().map_or(0, |result| result.len().div_ceil(3) * 4)
}

impl Manager {
    /// Returns the id of the topic for parts. No client can read or write it.
    pub(crate) async fn join_topic(&self) -> Result<u32, BrokerError> {
        self.state.hidden_topic(JOIN_TOPIC).await
    }

    /// Adds what is new in a part to its join. Returns the last write, if there was any.
    pub(in crate::core::manage) fn add_part(
        &self,
        table: &mut JoinTable,
        (topic, key): (u32, &JoinKey),
        part: JoinPart,
    ) -> Result<Option<Commit>, BrokerError> {
        match part {
            JoinPart::Calls { first, end, calls } => {
                let Some(growing) = table.joins.get(key) else { return Ok(None) };
                if first != growing.row.stored || end <= first || end > growing.row.count {
                    return Ok(None);
                }
                self.state.store.admit(Admit::Append)?;
                let row = PartRow { calls: first..end, ..PartRow::default() };
                let commit = self.append_part(
                    table,
                    (topic, key),
                    &JoinPart::Calls { first, end, calls },
                    row,
                )?;
                let too_large = "the calls of this join are too large; store large data elsewhere, and pass its address";
                commit.map(Some).ok_or_else(|| BrokerError::InvalidParameter(too_large.into()))
            }
            JoinPart::Ends(ends) => self.add_ends(table, (topic, key), ends),
        }
    }

    fn add_ends(
        &self,
        table: &mut JoinTable,
        (topic, key): (u32, &JoinKey),
        mut ends: Vec<(u32, JobRecord)>,
    ) -> Result<Option<Commit>, BrokerError> {
        let Some(open) = table.joins.get(key).filter(|open| !open.row.is_too_large) else {
            return Ok(None);
        };
        ends.retain(|(index, end)| open.is_news(*index, end));
        let mut rest = ends.into_iter().peekable();
        let mut last = None;
        while rest.peek().is_some() {
            let mut row = PartRow::default();
            let mut ends = Vec::new();
            let mut bytes = 0;
            while let Some((index, end)) =
                rest.next_if(|(_, next)| bytes == 0 || bytes + size_of(next) <= PART_BYTES)
            {
                let size = size_of(&end);
                bytes += size;
                row.ends.push((
                    index,
                    kind_of(&end),
                    end.status.ended_at.unwrap_or(0),
                    size as u32,
                ));
                ends.push((index, end));
            }
            // Like a result, a copy lets a job end, and so may use the reserve of a full disk.
            self.state.store.admit(Admit::End(u32::try_from(bytes).unwrap_or(u32::MAX)))?;
            table.checks.insert((0, key.0));
            self.state.joins.signals.checks.notify_one();
            last = self.append_part(table, (topic, key), &JoinPart::Ends(ends), row)?;
            if last.is_none() {
                table.joins.entry(key.clone()).and_modify(|open| open.row.is_too_large = true);
                let mut batch = Batch::new();
                table.save_join(key, &mut batch);
                return Ok(Some(self.state.store.submit(batch)));
            }
        }
        Ok(last)
    }

    /// Returns `None` if the part exceeds a write, or the bound of its join.
    fn append_part(
        &self,
        table: &mut JoinTable,
        (topic, key): (u32, &JoinKey),
        part: &JoinPart,
        mut row: PartRow,
    ) -> Result<Option<Commit>, BrokerError> {
        let now = self.state.date();
        let host = self.state.store_host();
        let message = encode(&own_message(JOIN_TOPIC, host, now, part.to_json(), String::new()))?;
        let bytes = message.payload.len();
        let Some(growing) = table.joins.get_mut(key).filter(|growing| {
            bytes <= self.state.payload_bytes_max()
                && growing.bytes + bytes as u64 <= JOIN_BYTES_MAX
        }) else {
            return Ok(None);
        };
        row.bytes = bytes as u32;
        let mut batch = Batch::new();
        if !row.calls.is_empty() {
            growing.row.stored = row.calls.end;
            table.save_join(key, &mut batch);
        }
        let counter = self.state.topic_queues(topic).next_offset(0, &self.state.store);
        let mut next = counter.lock();
        batch.append(QueueKey { topic, queue: 0 }, *next, message.meta, &message.payload);
        batch.put(Keyspace::Meta, &join::part_key(key.0, &key.1, *next), &join::encode(&row));
        table.insert_part(key, *next, &row);
        *next += 1;
        Ok(Some(self.state.store.submit(batch)))
    }

    /// Reads a part that has been committed. Returns `None` if it is damaged or gone.
    pub(in crate::core::manage) async fn read_part(
        &self,
        offset: u64,
    ) -> Result<Option<JoinPart>, BrokerError> {
        let Some(topic) = self.state.catalog.topic(JOIN_TOPIC) else { return Ok(None) };
        let Some(mut found) = self.state.job_message(topic.id, (0, offset)).await? else {
            return Ok(None);
        };
        let message = StoredMessage::decode(&mut found.payload).ok();
        Ok(message.and_then(|message| JoinPart::from_json(&message.body).ok()))
    }
}
