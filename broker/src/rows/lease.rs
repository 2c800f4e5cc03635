//! Keyspaces `Lease` and `Progress`: the rows of a ledger.
//!
//! Keys are big-endian and start with the catalog ids of group and topic, so a ledger's rows share
//! a prefix. Varints have 7 bits per byte, lowest first, in their shortest form. Decoding rejects
//! anything that does not match exactly.
//!
//! # `Lease`: one row per open message
//!
//! The key is group u32, topic u32, queue u32, offset u64. The value usually has 14 to 24 bytes,
//! and at most [`LEASE_VALUE_MAX`]:
//!
//! - One byte with the version (high nibble, 1 or 2) and flags: 1 = uncounted, 2 = order group, 4 =
//!   last change known, 8 = attempt id.
//! - In version 2, a non-zero byte of further flags: 1 = duration chosen by the client, 2 = deaths,
//!   4 = lethal, 8 = unrenewed. A lease without these is written as version 1.
//! - Varints: pop time, invisible duration (zigzag), pop time − first pop time, attempts, changes,
//!   holder.
//! - If flagged, the order group: u32 big-endian.
//! - If flagged, the initiator of the last change and the number of renewals: one byte each.
//! - If flagged, the hash of the attempt id: u32 big-endian.
//! - If flagged, the number of deaths: varint.
//!
//! A row has no field for the [`LeaseState`]. The flag *uncounted* says that the state spares the
//! attempt, and reading infers the state from that flag and the last change.
//!
//! # `Progress`: one row per queue that a group has read
//!
//! The key is group u32, topic u32, queue u32. The value has at most 18 bytes:
//!
//! - One byte with the version (high nibble, 1) and flags: 1 = a reset is in progress, so all
//!   leases of the queue are void.
//! - Varints: `next`, pop floor.

use thiserror::Error;
use waybill_protocol::remoting::ChangedBy;

use super::lease_state::{Blame, LeaseState, ReleaseCause};

/// Maximum size of a lease's value in bytes.
pub const LEASE_VALUE_MAX: usize = 51;
/// Maximum number of bytes that one change adds to a batch.
pub const CHANGE_BYTES_MAX: u64 = 96;

const VERSION: u8 = 1 << 4;
const VERSION_2: u8 = 2 << 4;
const UNCOUNTED: u8 = 1;
const GROUPED: u8 = 2;
const CHANGED: u8 = 4;
const ATTEMPT: u8 = 8;
const FURTHER_NAMED: u8 = 1;
const FURTHER_DEATHS: u8 = 2;
const FURTHER_LETHAL: u8 = 4;
const FURTHER_UNRENEWED: u8 = 8;
const FURTHER_FLAGS: u8 = FURTHER_NAMED | FURTHER_DEATHS | FURTHER_LETHAL | FURTHER_UNRENEWED;
const BEING_RESET: u8 = 1;
/// The index in this array is the number on disk.
const CHANGED_BY: [ChangedBy; 7] = [
    ChangedBy::Unknown,
    ChangedBy::Renewal,
    ChangedBy::Client,
    ChangedBy::Return,
    ChangedBy::Operator,
    ChangedBy::Broker,
    ChangedBy::Extension,
];
/// Pop times can run slightly ahead of the clock, which is at most [`MAX_MS`].
const MAX_POP_MS: u64 = (MAX_MS as u64) * 2 - 1;

/// Times and durations are clamped to this value, about 8,900 years.
pub const MAX_MS: i64 = 1 << 48;

/// Attempt and change counters saturate at this value.
pub const MAX_COUNT: u32 = (1 << 28) - 1;

/// An open row: the latest delivery of an unfinished message, or a deferred message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaseRecord {
    /// The state, of which the bytes keep only a part.
    pub state: LeaseState,
    /// Delivery time, which identifies the delivery together with queue and offset. Extensions keep
    /// it.
    pub pop_time_ms: i64,
    /// Deadline − pop time. Can be negative if the pop time ran ahead of the clock.
    pub invisible_ms: i64,
    /// Time of the first delivery.
    pub first_pop_ms: i64,
    /// Attempts so far, including this one; 0 while deferred behind its message group.
    pub attempts: u32,
    /// Changes of the invisible duration of this delivery.
    pub changes: u32,
    /// Number of those changes that a sidecar marked as renewals; saturates at 255.
    pub renewals: u8,
    /// The initiator of the last change.
    pub changed_by: ChangedBy,
    /// The holder's number; 0 if unknown.
    pub holder: u32,
    /// Number of the message group; `None` if leased while consumption was unordered.
    pub order_group: Option<u32>,
    /// Number of earlier holders that stopped cleanly. In memory only.
    pub stops: u8,
    /// The job's own limit on attempts; 0 if its group's applies. On disk, only its note has it.
    pub own_attempts: u32,
    /// Hash of the receive's attempt id; 0 if it had none.
    pub attempt_id_hash: u32,
    /// Number of holders that died. Deaths count as attempts only if the message is `lethal`.
    pub deaths: u32,
    /// Whether a holder died with this message as its only lease.
    pub lethal: bool,
    /// Whether the client chose the invisible duration, which then outlasts that client.
    pub client_chose_duration: bool,
    /// Whether the message was delivered with renewal off, so that the lease outlasts its sidecar.
    pub is_unrenewed: bool,
}

impl LeaseRecord {
    /// The row of a message that was never delivered.
    pub const DEFERRED: Self = Self {
        state: LeaseState::Deferred,
        pop_time_ms: 0,
        invisible_ms: 0,
        first_pop_ms: 0,
        attempts: 0,
        changes: 0,
        renewals: 0,
        changed_by: ChangedBy::Unknown,
        holder: 0,
        order_group: None,
        stops: 0,
        own_attempts: 0,
        attempt_id_hash: 0,
        deaths: 0,
        lethal: false,
        client_chose_duration: false,
        is_unrenewed: false,
    };

    /// Returns the row that a restore from a backup leaves of a lease that sidecars renew.
    ///
    /// Its worker may have finished the job after the backup, and will not say so again. So no
    /// sidecar may adopt the lease, and its expiry uses no attempt.
    pub(crate) fn after_restore(&self) -> Option<Self> {
        let is_running = matches!(self.state, LeaseState::Running { .. });
        if !is_running || self.changed_by != ChangedBy::Renewal {
            return None;
        }
        Some(Self {
            state: LeaseState::InDoubt,
            changes: 0,
            renewals: 0,
            changed_by: ChangedBy::Unknown,
            ..*self
        })
    }

    /// Returns whether the deaths may all be those of earlier holders.
    pub(crate) fn may_have_earlier_deaths(&self) -> bool {
        self.deaths > 0 && self.pop_time_ms != self.first_pop_ms
    }
}

/// A group's position in a queue.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct QueuePosition {
    /// The first unread offset.
    pub next: u64,
    /// All pop times in the queue exceed this. A reset raises it to invalidate older handles.
    pub pop_floor_ms: i64,
}

/// The reason why a row is unreadable.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum RowError {
    /// The key has the wrong size for its keyspace.
    #[error("a key of {0} bytes has the wrong size")]
    Key(usize),
    /// Written by another version of this program.
    #[error("unknown version or flags {0:#04x}")]
    Version(u8),
    /// The value is too short, too long, or contains a number out of range.
    #[error("the value is damaged")]
    Value,
}

/// A row of keyspace `Lease`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaseRow {
    /// The group's catalog id.
    pub group: u32,
    /// The topic's catalog id.
    pub topic: u32,
    /// Queue id.
    pub queue: u32,
    /// Offset in the queue.
    pub offset: u64,
    /// The lease.
    pub lease: LeaseRecord,
}

/// A row of keyspace `Progress`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProgressRow {
    /// The group's catalog id.
    pub group: u32,
    /// The topic's catalog id.
    pub topic: u32,
    /// Queue id.
    pub queue: u32,
    /// The group's position.
    pub progress: QueuePosition,
    /// Whether a reset to this position is incomplete, which voids all leases of the queue.
    pub being_reset: bool,
}

/// Returns the key prefix of a group on a topic, in both keyspaces.
#[must_use]
pub fn prefix(group: u32, topic: u32) -> [u8; 8] {
    (u64::from(group) << 32 | u64::from(topic)).to_be_bytes()
}

/// Returns the key of a lease.
#[must_use]
pub fn lease_key(group: u32, topic: u32, queue: u32, offset: u64) -> [u8; 20] {
    let mut key = [0; 20];
    key[..12].copy_from_slice(&progress_key(group, topic, queue));
    key[12..].copy_from_slice(&offset.to_be_bytes());
    key
}

/// Returns the key of a queue's progress.
#[must_use]
pub fn progress_key(group: u32, topic: u32, queue: u32) -> [u8; 12] {
    let mut key = [0; 12];
    key[..8].copy_from_slice(&prefix(group, topic));
    key[8..].copy_from_slice(&queue.to_be_bytes());
    key
}

/// Reads a row of keyspace `Lease`.
///
/// # Errors
/// The row is not one that [`lease_key`] and [`write_lease`] produce.
pub fn read_lease(key: &[u8], value: &[u8]) -> Result<LeaseRow, RowError> {
    let mut key = Reader(exactly(key, 20)?);
    let (group, topic, queue, offset) =
        (key.u32()?, key.u32()?, key.u32()?, u64::from(key.u32()?) << 32 | u64::from(key.u32()?));
    let mut value = Reader(value);
    let head = value.u8()?;
    let further = match head & !(UNCOUNTED | GROUPED | CHANGED | ATTEMPT) {
        VERSION => 0,
        VERSION_2 => value.u8()?,
        _ => return Err(RowError::Version(head)),
    };
    if head & VERSION_2 != 0 && (further == 0 || further & !FURTHER_FLAGS != 0) {
        return Err(RowError::Version(further));
    }
    let pop_time = value.varint(MAX_POP_MS)?;
    let invisible = value.varint(4 * MAX_POP_MS)?;
    let since_first = value.varint(pop_time)?;
    let mut lease = LeaseRecord {
        state: LeaseState::Deferred,
        pop_time_ms: pop_time.cast_signed(),
        invisible_ms: (invisible >> 1).cast_signed() ^ -(invisible & 1).cast_signed(),
        first_pop_ms: (pop_time - since_first).cast_signed(),
        attempts: value.small(MAX_COUNT)?,
        changes: value.small(MAX_COUNT)?,
        renewals: 0,
        changed_by: ChangedBy::Unknown,
        holder: value.small(u32::MAX)?,
        order_group: if head & GROUPED != 0 { Some(value.u32()?) } else { None },
        stops: 0,
        own_attempts: 0,
        attempt_id_hash: 0,
        deaths: 0,
        lethal: further & FURTHER_LETHAL != 0,
        client_chose_duration: further & FURTHER_NAMED != 0,
        is_unrenewed: further & FURTHER_UNRENEWED != 0,
    };
    if head & CHANGED != 0 {
        lease.changed_by = *CHANGED_BY.get(usize::from(value.u8()?)).ok_or(RowError::Value)?;
        lease.renewals = value.u8()?;
        if !is_change_known(&lease) {
            return Err(RowError::Value);
        }
    }
    if head & ATTEMPT != 0 {
        lease.attempt_id_hash = value.u32()?;
        if lease.attempt_id_hash == 0 {
            return Err(RowError::Value);
        }
    }
    if further & FURTHER_DEATHS != 0 {
        lease.deaths = value.small(MAX_COUNT)?;
        if lease.deaths == 0 {
            return Err(RowError::Value);
        }
    }
    value.end()?;
    lease.state = infer_state(&lease, head & UNCOUNTED != 0);
    Ok(LeaseRow { group, topic, queue, offset, lease })
}

/// Returns the likeliest of the states that give this row. All of them cost the same attempts.
fn infer_state(lease: &LeaseRecord, uncounted: bool) -> LeaseState {
    use LeaseState::*;
    let is_own_death = lease.deaths > 0
        && (lease.changed_by == ChangedBy::Broker || !lease.may_have_earlier_deaths());
    match lease.changed_by {
        ChangedBy::Unknown if lease.changes == 0 && uncounted => InDoubt,
        ChangedBy::Unknown if lease.changes == 0 && lease.attempts == 0 => Deferred,
        ChangedBy::Unknown if lease.changes == 0 => Unconfirmed,
        ChangedBy::Unknown | ChangedBy::Renewal | ChangedBy::Extension | ChangedBy::Operator => {
            Running { counts: !uncounted }
        }
        ChangedBy::Client if uncounted => Released(ReleaseCause::Snoozed),
        ChangedBy::Client => Released(ReleaseCause::Failed),
        ChangedBy::Return | ChangedBy::Broker => match (uncounted, lease.lethal) {
            (true, false) if is_own_death => PresumedDead(Blame::Shared),
            (true, _) => Released(ReleaseCause::Undelivered),
            (false, true) if is_own_death && lease.deaths == 1 => PresumedDead(Blame::Sole),
            (false, true) if is_own_death => PresumedDead(Blame::Repeated),
            (false, _) => Released(ReleaseCause::Abandoned),
        },
    }
}

/// Reads a row of keyspace `Progress`.
///
/// # Errors
/// The key has the wrong size, or the value is not from [`write_progress`] or [`write_reset`].
pub fn read_progress(key: &[u8], value: &[u8]) -> Result<ProgressRow, RowError> {
    let mut key = Reader(exactly(key, 12)?);
    let (group, topic, queue) = (key.u32()?, key.u32()?, key.u32()?);
    let mut value = Reader(value);
    let head = value.u8()?;
    if head & !BEING_RESET != VERSION {
        return Err(RowError::Version(head));
    }
    let progress = QueuePosition {
        next: value.varint(u64::MAX)?,
        pop_floor_ms: value.varint(MAX_POP_MS)?.cast_signed(),
    };
    value.end()?;
    Ok(ProgressRow { group, topic, queue, progress, being_reset: head & BEING_RESET != 0 })
}

/// Appends a lease's value to `out`.
pub fn write_lease(lease: &LeaseRecord, out: &mut Vec<u8>) {
    let flag = |set, flag| if set { flag } else { 0 };
    let known = is_change_known(lease);
    let flags = flag(lease.state.spares_attempt(), UNCOUNTED)
        | flag(lease.order_group.is_some(), GROUPED)
        | flag(known, CHANGED);
    let flags = flags | flag(lease.attempt_id_hash != 0, ATTEMPT);
    let further = flag(lease.client_chose_duration, FURTHER_NAMED)
        | flag(lease.deaths != 0, FURTHER_DEATHS)
        | flag(lease.lethal, FURTHER_LETHAL)
        | flag(lease.is_unrenewed, FURTHER_UNRENEWED);
    match further {
        0 => out.push(VERSION | flags),
        further => out.extend_from_slice(&[VERSION_2 | flags, further]),
    }
    varint(lease.pop_time_ms.cast_unsigned(), out);
    varint(((lease.invisible_ms << 1) ^ (lease.invisible_ms >> 63)).cast_unsigned(), out);
    varint((lease.pop_time_ms - lease.first_pop_ms).cast_unsigned(), out);
    varint(u64::from(lease.attempts), out);
    varint(u64::from(lease.changes), out);
    varint(u64::from(lease.holder), out);
    if let Some(group) = lease.order_group {
        out.extend_from_slice(&group.to_be_bytes());
    }
    if known {
        let number = CHANGED_BY.iter().position(|by| *by == lease.changed_by).unwrap_or(0);
        out.extend_from_slice(&[u8::try_from(number).unwrap_or(0), lease.renewals]);
    }
    if lease.attempt_id_hash != 0 {
        out.extend_from_slice(&lease.attempt_id_hash.to_be_bytes());
    }
    if lease.deaths != 0 {
        varint(u64::from(lease.deaths), out);
    }
}

fn is_change_known(lease: &LeaseRecord) -> bool {
    lease.changed_by != ChangedBy::Unknown || lease.renewals > 0
}

/// Appends a progress value to `out`.
pub fn write_progress(progress: &QueuePosition, out: &mut Vec<u8>) {
    out.push(VERSION);
    varint(progress.next, out);
    varint(progress.pop_floor_ms.cast_unsigned(), out);
}

/// Appends a progress value that marks a reset as begun. The next plain value completes it.
pub fn write_reset(progress: &QueuePosition, out: &mut Vec<u8>) {
    let start = out.len();
    write_progress(progress, out);
    if let Some(head) = out.get_mut(start) {
        *head |= BEING_RESET;
    }
}

fn varint(mut n: u64, out: &mut Vec<u8>) {
    while n >= 0x80 {
        out.push(n as u8 | 0x80);
        n >>= 7;
    }
    out.push(n as u8);
}

fn exactly(key: &[u8], size: usize) -> Result<&[u8], RowError> {
    if key.len() == size { Ok(key) } else { Err(RowError::Key(key.len())) }
}

struct Reader<'a>(&'a [u8]);

impl Reader<'_> {
    fn u8(&mut self) -> Result<u8, RowError> {
        let (first, rest) = self.0.split_first().ok_or(RowError::Value)?;
        self.0 = rest;
        Ok(*first)
    }

    fn u32(&mut self) -> Result<u32, RowError> {
        let (first, rest) = self.0.split_first_chunk::<4>().ok_or(RowError::Value)?;
        self.0 = rest;
        Ok(u32::from_be_bytes(*first))
    }

    fn varint(&mut self, max: u64) -> Result<u64, RowError> {
        let mut n = 0_u64;
        for shift in (0..64).step_by(7) {
            let byte = self.u8()?;
            let bits = u64::from(byte & 0x7f);
            if bits << shift >> shift != bits {
                break;
            }
            n |= bits << shift;
            if byte < 0x80 {
                // A trailing zero byte would be an overlong encoding.
                return if n <= max && (byte != 0 || shift == 0) {
                    Ok(n)
                } else {
                    Err(RowError::Value)
                };
            }
        }
        Err(RowError::Value)
    }

    fn small(&mut self, max: u32) -> Result<u32, RowError> {
        u32::try_from(self.varint(u64::from(max))?).map_err(|_| RowError::Value)
    }

    fn end(&self) -> Result<(), RowError> {
        if self.0.is_empty() { Ok(()) } else { Err(RowError::Value) }
    }
}
