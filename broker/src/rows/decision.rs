//! The rows of transactions in the store: those of open halves are the store's own ([`ParkedMessage`], in [`Keyspace::Half`]), what else is
//! known of a transaction is in [`Keyspace::Decision`].
//!
//! ```text
//! Key:   position of the half u64, big-endian
//! Value: 0 u8 · checks u32 · next check i64                          open, and its producer was asked
//!        1, 2 or 3 u8 · time i64                                     committed, rolled back, given up
//! ```
//! Numbers in values are little-endian, times in milliseconds since 1970.

/// What became of a half.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Decision {
    /// The message goes to its queue.
    Commit,
    /// It never does, says its producer.
    Rollback,
    /// It never does, for its producer did not say.
    GivenUp,
}

/// What is written about a transaction, under the position of its half.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DecisionRow {
    /// It is open, and its producer was asked.
    Checked {
        /// How often.
        checks: u32,
        /// When it is asked next.
        next_check_ms: i64,
    },
    /// It is decided.
    Decided {
        /// How.
        decision: Decision,
        /// When.
        at_ms: i64,
    },
}

/// Returns the key for the half message at `position`.
#[must_use]
pub fn key(position: u64) -> [u8; 8] {
    position.to_be_bytes()
}

/// Reads a row of [`Keyspace::Decision`]; `None` if it is damaged or of a newer version.
#[must_use]
pub fn read(key: &[u8], value: &[u8]) -> Option<(u64, DecisionRow)> {
    let position = u64::from_be_bytes(key.try_into().ok()?);
    let (kind, rest) = value.split_first()?;
    let row = match kind {
        0 => {
            let (checks, next) = rest.split_first_chunk()?;
            DecisionRow::Checked {
                checks: u32::from_le_bytes(*checks),
                next_check_ms: i64::from_le_bytes(next.try_into().ok()?),
            }
        }
        kind => {
            let decision = match kind {
                1 => Decision::Commit,
                2 => Decision::Rollback,
                3 => Decision::GivenUp,
                _ => return None,
            };
            DecisionRow::Decided { decision, at_ms: i64::from_le_bytes(rest.try_into().ok()?) }
        }
    };
    Some((position, row))
}

/// The value of a row.
#[must_use]
pub fn value(row: DecisionRow) -> Vec<u8> {
    match row {
        DecisionRow::Checked { checks, next_check_ms } => {
            [&[0], &checks.to_le_bytes()[..], &next_check_ms.to_le_bytes()[..]].concat()
        }
        DecisionRow::Decided { decision, at_ms } => {
            let kind = match decision {
                Decision::Commit => 1,
                Decision::Rollback => 2,
                Decision::GivenUp => 3,
            };
            [&[kind], &at_ms.to_le_bytes()[..]].concat()
        }
    }
}
