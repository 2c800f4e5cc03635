//! Every end or change of a lease.

pub(crate) mod ack;
pub(crate) mod adoption;
pub(crate) mod forward;
pub(crate) mod grace;
pub(crate) mod last_attempts;
pub(crate) mod origin;
pub(crate) mod release;
pub(crate) mod send_back;
