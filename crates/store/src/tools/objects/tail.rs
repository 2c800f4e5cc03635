//! Follows the chunks after a checkpoint, past those that are damaged or missing.
//!
//! Each record names the end of the one before it. So the next intact records show whether a lost
//! chunk was only a heartbeat. At the end of the log, nothing does.

use bytes::{Buf, Bytes};
use futures::StreamExt;

use super::{ObjectProblem, Remedy};
use crate::error::StoreError;
use crate::log::record::{self, Header};
use crate::log::segment::SEGMENT_HEADER;
use crate::objects::epochs::{self, EpochTail};
use crate::objects::format::{
    Checkpoint, Chunk, Claim, EXTENT_BYTES, Format, HEARTBEAT_BYTES, SEAL_BYTES, Seal, SegmentId,
};
use crate::objects::link::DOWNLOADS;
use crate::objects::names;
use crate::objects::open::reader::{LogEnd, Reader};
use crate::objects::read::export::first_damage;
use crate::objects::tasks::{blocking, concurrently};

/// The offsets of a chunk's segment and of its records, and the size of its checksum.
const SEGMENT_AT: usize = 56;
const RECORDS_AT: usize = HEARTBEAT_BYTES as usize - CRC_BYTES;
const CRC_BYTES: usize = 4;

/// Gets each chunk that has records, which may be damaged.
type Sink<'a> = &'a mut dyn FnMut(&Chunk) -> Result<(), StoreError>;

/// The log after a checkpoint.
pub(super) struct Tail {
    pub(super) log: LogEnd,
    pub(super) problems: Vec<ObjectProblem>,
    /// The chunks of unknown contents since the last records, with the numbers of their problems.
    unknown: Vec<(usize, Option<Chunk>)>,
}

pub(super) async fn walk(
    reader: &Reader<'_>,
    claim: &Claim,
    checkpoint: &Checkpoint,
    sink: Sink<'_>,
) -> Result<Tail, StoreError> {
    let mut tail = Tail { log: LogEnd::at(checkpoint), problems: Vec::new(), unknown: Vec::new() };
    for mut epoch in epochs::tails(checkpoint, claim.origin, claim.epoch + 1) {
        let first = epoch.end();
        reader.list(&mut epoch).await?;
        tail.walk_epoch(reader, &epoch, first, sink).await?;
    }
    Ok(tail)
}

impl Tail {
    /// Returns a position that the confirmed records did not pass.
    pub(super) fn end_max(&self) -> u64 {
        let chunk_max = self.log.segments.last().map_or(0, |last| last.size).min(EXTENT_BYTES);
        self.log.position + self.unknown.len() as u64 * chunk_max
    }

    async fn walk_epoch(
        &mut self,
        reader: &Reader<'_>,
        listed: &EpochTail,
        first: u64,
        sink: Sink<'_>,
    ) -> Result<(), StoreError> {
        let (client, epoch) = (reader.client, listed.epoch);
        let (confirmed, unreadable_last) = last_confirmed(reader, listed).await?;
        let numbers = (first..).take_while(|at| *at <= confirmed || listed.size_of(*at).is_some());
        let reads = numbers.map(|number| async move {
            let size = listed.size_of(number).unwrap_or(0);
            (number, client.find(&names::chunk(epoch, number), size).await)
        });
        let (mut reads, mut reached) = (concurrently(DOWNLOADS, reads), 0);
        while let Some((number, found)) = reads.next().await {
            let (name, note) = (names::chunk(epoch, number), reader.notes.get(epoch, number));
            let bytes = found?;
            reached = number;
            if let Some(chunk) = bytes.as_ref().and_then(|it| Chunk::decode(&name, it).ok()) {
                self.add(&chunk, sink)?;
                continue;
            }
            let is_seal = bytes.as_ref().is_some_and(|it| Seal::decode(&name, it).is_ok());
            let was_seal = || number > confirmed && bytes.as_deref().is_some_and(resembles_seal);
            if note.map_or_else(was_seal, |note| note.is_seal) {
                let seal = Remedy::Put(Seal { writer: 0, by_epoch: epoch + 1 }.encode());
                self.problems
                    .extend((!is_seal).then(|| ObjectProblem::new(&name, true, Some(seal))));
                break;
            }
            let copy = blocking(|| note?.chunk(&reader.files));
            self.add_lost(heartbeat(epoch, number), bytes.filter(|_| !is_seal), copy, sink)?;
        }
        // It was never confirmed, but a start reads it.
        if let Some(number) = unreadable_last.filter(|number| *number > reached) {
            let name = names::chunk(epoch, number);
            self.problems.push(ObjectProblem::new(&name, true, Some(Remedy::Remove)));
        }
        Ok(())
    }

    /// Adds an intact chunk.
    fn add(&mut self, chunk: &Chunk, sink: Sink<'_>) -> Result<(), StoreError> {
        let follows = self.log.follow(chunk, &[]).is_ok();
        if chunk.records.is_empty() {
            return Ok(());
        }
        if !follows && self.unknown.is_empty() {
            let name = names::chunk(chunk.epoch, chunk.number);
            let description = "the chunks before it are missing";
            self.problems.push(ObjectProblem { name, description, remedy: None });
        }
        self.place(chunk, follows, sink)
    }

    /// Continues the log after the records of `chunk`.
    fn place(&mut self, chunk: &Chunk, follows: bool, sink: Sink<'_>) -> Result<(), StoreError> {
        for (at, heartbeat) in self.unknown.drain(..).filter(|_| follows) {
            if let Some(problem) = self.problems.get_mut(at) {
                problem.remedy = heartbeat.map(|heartbeat| Remedy::Put(heartbeat.encode()));
            }
        }
        self.log.segments.retain(|segment| segment.base < chunk.segment.base);
        self.log.segments.push(chunk.segment);
        self.log.position = chunk.position + chunk.records.len() as u64;
        sink(chunk)
    }

    /// Adds what is left of the chunk that has the name of `blank`.
    fn add_lost(
        &mut self,
        blank: Chunk,
        damaged: Option<Bytes>,
        copy: Option<Chunk>,
        sink: Sink<'_>,
    ) -> Result<(), StoreError> {
        let (name, at) = (names::chunk(blank.epoch, blank.number), self.problems.len());
        let remains = damaged.as_ref().and_then(|bytes| self.remains(&blank, bytes));
        let is_intact = |(chunk, is_whole): &(Chunk, bool)| {
            *is_whole && first_damage(&chunk.records, chunk.position, chunk.segment.seed).is_none()
        };
        let intact = copy.or_else(|| remains.clone().filter(is_intact).map(|(chunk, _)| chunk));
        let intact = intact.map(|chunk| Chunk { confirmed: blank.confirmed, ..chunk });
        let remedy = intact.as_ref().map(|chunk| Remedy::Put(chunk.encode()));
        self.problems.push(ObjectProblem::new(&name, damaged.is_some(), remedy));
        match (intact, remains) {
            (Some(chunk), _) => self.add(&chunk, sink)?,
            (None, Some((chunk, is_whole))) => {
                self.place(&chunk, true, sink)?;
                self.unknown.extend((!is_whole).then_some((at, None)));
            }
            (None, None) => self.unknown.push((at, Some(blank))),
        }
        Ok(())
    }

    /// Returns the records of a damaged chunk if they continue the log, and whether none is cut.
    fn remains(&self, blank: &Chunk, bytes: &Bytes) -> Option<(Chunk, bool)> {
        let end = bytes.len().checked_sub(CRC_BYTES).filter(|end| *end >= RECORDS_AT)?;
        let (records, mut fields) = (bytes.slice(RECORDS_AT..end), bytes.slice(SEGMENT_AT..));
        let (named, named_position) =
            (SegmentId::read(&mut fields)?, fields.try_get_u64_le().ok()?);
        if records.is_empty() {
            // In a chunk that was cut to this size, neither is 0.
            return (named.size == 0 || named_position == 0).then(|| (blank.clone(), true));
        }
        let last = *self.log.segments.last()?;
        let next = SegmentId { base: last.end(), size: last.size, seed: named.seed };
        let starts = [(last, self.log.position), (next, next.base + SEGMENT_HEADER)];
        let (segment, position) = starts.into_iter().find(|&(segment, position)| {
            let first = Header::decode(&records, segment.seed).filter(|it| it.position == position);
            match first {
                Some(first) => first.previous_end() == Some(self.log.position),
                None => (segment, position) == (named, named_position) && segment == last,
            }
        })?;
        let mut rest = Some(&records[..]);
        while let Some(header) = rest.and_then(|rest| Header::decode(rest, segment.seed)) {
            rest = rest.and_then(|rest| rest.get(header.record_len() as usize..));
        }
        // After a cut between two records, the next one's start stands for the checksum.
        let is_whole =
            rest.is_some_and(<[u8]>::is_empty) && !bytes.ends_with(&record::MAGIC.to_le_bytes());
        let chunk = Chunk { segment, position, records: records.clone(), ..blank.clone() };
        segment.contains(position, records.len() as u64).then_some((chunk, is_whole))
    }
}

/// Returns the last chunk that later objects call confirmed, and the last one if it is damaged.
async fn last_confirmed(
    reader: &Reader<'_>,
    listed: &EpochTail,
) -> Result<(u64, Option<u64>), StoreError> {
    let by_seal = match listed.last_seal() {
        Some(number) => reader.confirmed_by_seal(listed.epoch, number).await?,
        None => 0,
    };
    let Some((last, size)) = listed.last_chunk() else { return Ok((by_seal, None)) };
    match reader.client.load::<Chunk>(names::chunk(listed.epoch, last), size).await {
        Ok(chunk) => Ok((by_seal.max(chunk.confirmed), None)),
        Err(StoreError::BadObject { .. }) => Ok((by_seal, Some(last))),
        Err(error) => Err(error),
    }
}

/// Returns false if the bytes may be the start of a chunk.
fn resembles_seal(bytes: &[u8]) -> bool {
    bytes.starts_with(Seal::MAGIC) && bytes.len() < HEARTBEAT_BYTES as usize
        || bytes.len() as u64 == SEAL_BYTES && !bytes.starts_with(Chunk::MAGIC)
}

/// Returns a chunk without records, for a number that was confirmed.
pub(super) fn heartbeat(epoch: u64, number: u64) -> Chunk {
    let (segment, records, confirmed) = (SegmentId::default(), Bytes::new(), number - 1);
    Chunk { epoch, number, writer: 0, time_ms: 0, confirmed, segment, position: 0, records }
}
