//! Decides which job of a group is next. Brokers and sidecars both call it.
//!
//! The crate is pure, and no public interface. `docs/limits.md` states its rules for users.
//!
//! - `offer`, `usage`: the next jobs of a broker or topic, and the leases that limit them
//! - `rank`: the one comparison of offers, by level, share and age
//! - `brokers`, `topics`: that comparison among a topic's brokers, and among a group's topics
//! - `backlogs`: remembered offers, for receives that do not ask all brokers
//! - `rotation`: the deliveries that leave the usual order, so that nothing starves
//! - `throttle`: the arithmetic of rate limits
//! - `replicas`: the number of pods that the jobs need

mod backlogs;
mod brokers;
mod offer;
mod rank;
mod replicas;
mod rotation;
mod throttle;
mod topics;
mod usage;

pub use backlogs::{Backlogs, OlderBacklog};
pub use brokers::{Cutoff, Step, choose};
pub use offer::{Age, Head, NO_KEY, OVERTAKING_MS, Offer};
pub use replicas::{KnownSize, WaitingJobs};
pub use rotation::{LevelOrder, Order, Policy, Rotation, Rotations};
pub use throttle::{RateLimit, Throttle};
pub use topics::TopicOrder;
pub use usage::{KeyUsage, LeaseLimits, Shortfall, Usage, share_of};
