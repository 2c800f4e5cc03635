//! Fields that describe a lease holder. They are Waybill extensions that other brokers ignore.
//!
//! In BATCH_CHANGE_MESSAGE_INVISIBLETIME the fields are keys of an entry, with the same names.

/// Ext field of POP_MESSAGE and CHANGE_MESSAGE_INVISIBLETIME: the origin of the invisible duration.
///
/// It is `true` if the client chose the duration, and `false` if the sidecar did. A duration that
/// the client chose is not cut short, whatever becomes of the client.
pub const NAMED_BY_CLIENT: &str = "namedByClient";

/// Ext field of POP_MESSAGE: `true` if the sidecar chose the duration and does not renew the lease.
///
/// Such a lease needs no heartbeats. It ends early only if a sidecar reports its client as gone.
pub const UNRENEWED: &str = "unrenewed";

/// Ext field of a CHANGE_MESSAGE_INVISIBLETIME that releases a message because its holder died.
///
/// The value is the holder's total number of leases at the time, across all topics and brokers and
/// including this one. A clean shutdown does not count as a death.
pub const HOLDER_DIED_WITH: &str = "holderDiedWith";

/// Ext field of the POP_MESSAGE response: a limit on the client's total number of leases.
///
/// The limit spans all topics and brokers, and applies while the client holds the messages of this
/// response. Without the field there is no limit.
pub const HELD_MAX: &str = "heldMax";

/// Ext field of a CHANGE_MESSAGE_INVISIBLETIME that ends a lease which its holder has not finished.
///
/// It is `true` at the limit on work: the holder keeps working, so its ack counts even after the
/// message has been redelivered. It is `false` if the holder or its sidecar has stopped cleanly:
/// the broker then follows `suspend` only a few times for each message.
pub const HOLDER_WORKS_ON: &str = "holderWorksOn";
