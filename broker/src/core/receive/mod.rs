//! Pops, notifications and pulls, within the limits of their group.

pub(crate) mod candidates;
pub(crate) mod limits;
pub(crate) mod lite;
pub(crate) mod pop;
pub(crate) mod pull;
