//! Delayed messages: what a message asks for, and when those that wait are moved to their queues. Pure: it is told the time and what
//! happened, and says what to do; `core::delay` does it.

pub(super) mod deliver;
pub(super) mod properties;
pub(super) mod recall;
pub(super) mod recall_key;
pub(super) mod schedule;

pub use properties::{DelayError, DelayRequest, LEVELS_MS, level_ms, parse_delay};
pub use schedule::{RecallError, Timer, TimerStep};
