//! Delayed messages.
//!
//! `properties` and `schedule` are pure: they parse a delay and decide when messages move.
//! `deliver` and `recall` apply those decisions to the store. `held` uses them for the new jobs of an
//! ordered queue that is moving.

pub(in crate::core) mod deliver;
pub(in crate::core) mod held;
pub(in crate::core) mod properties;
pub(in crate::core) mod recall;
pub(in crate::core) mod recall_key;
pub(in crate::core) mod schedule;

pub use properties::{DelayError, DelayRequest, level_ms, parse_delay};
pub(in crate::core) use properties::{has_timer, leveled, note_timer};
pub use schedule::{RecallError, Timer, TimerStep};
