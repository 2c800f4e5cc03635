//! What sidecar and broker tell each other of a client that holds messages: ours, beside what upstream's requests say. Others ignore it.
//!
//! In BATCH_CHANGE_MESSAGE_INVISIBLETIME the fields are keys of an entry, with the same names.

/// The ext field of POP_MESSAGE and CHANGE_MESSAGE_INVISIBLETIME: `true` if the client itself named the invisible duration, `false` if
/// its sidecar chose it and extends it. Silence of the client does not end early what it named itself.
pub const NAMED_BY_CLIENT: &str = "namedByClient";

/// The ext field of CHANGE_MESSAGE_INVISIBLETIME that releases a message because its holder died: the number of messages that the holder
/// held in all at that time, this one included, of every topic and broker. An ordinary end of a client is no death.
pub const HOLDER_DIED_WITH: &str = "holderDiedWith";

/// The ext field of POP_MESSAGE: the number of messages that the client holds already which are not of this group and topic on this
/// broker.
pub const HELD_ELSEWHERE: &str = "heldElsewhere";

/// The ext field of the answer to POP_MESSAGE: the most messages that the client may hold in all, of every topic and broker, as long as it
/// holds those of this answer. Not there: any number.
pub const HELD_MAX: &str = "heldMax";
