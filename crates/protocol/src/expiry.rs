//! Expiry, a Waybill extension: no attempt of a job begins after its deadline.

use crate::group_settings::{Attributes, EXPIRE_AFTER, ON_EXPIRY};
use crate::message::properties;

/// The user property with a message's own deadline, in milliseconds since 1970.
pub const DEADLINE: &str = "WAYBILL_DEADLINE";
/// In a dead letter, a second copy of [`DEADLINE`].
///
/// A program that sends the letter again passes on both. The job would expire at once, so a
/// deadline that both name does not count if it has passed before the send.
pub const EARLIER_DEADLINE: &str = "WAYBILL_EARLIER_DEADLINE";

/// Reads a value of [`DEADLINE`]. One before 2001 is most likely in seconds, and so is invalid.
#[must_use]
pub fn parse_deadline(text: &str) -> Option<i64> {
    text.parse().ok().filter(|ms| *ms >= 1_000_000_000_000)
}

/// A group's settings for expiry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Expiry {
    /// The time that a job may spend in its queue. Without it, only [`DEADLINE`] counts.
    pub after_ms: Option<i64>,
    /// Whether an expired job becomes a dead letter.
    pub dead_letters: bool,
}

impl Expiry {
    /// Reads a group's attributes. Returns `None` if its jobs never expire.
    #[must_use]
    pub fn of(attributes: &Attributes) -> Option<Self> {
        let after_ms = EXPIRE_AFTER.number(attributes);
        let action = ON_EXPIRY.text(attributes);
        let expiry = Self { after_ms, dead_letters: action != Some("drop") };
        (after_ms.is_some() || action.is_some()).then_some(expiry)
    }

    /// Returns the deadline of a message that entered its queue at `queued_ms`, if it has one.
    #[must_use]
    pub fn deadline_ms(&self, queued_ms: i64, raw_properties: &str) -> Option<i64> {
        let time = |name| properties::get(raw_properties, name).and_then(parse_deadline);
        let own =
            time(DEADLINE).filter(|ms| *ms > queued_ms || time(EARLIER_DEADLINE) != Some(*ms));
        let of_group = self.after_ms.map(|after_ms| queued_ms.saturating_add(after_ms));
        own.into_iter().chain(of_group).min()
    }
}
