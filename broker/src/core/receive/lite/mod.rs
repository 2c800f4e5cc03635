//! Receiving from lite topics.

pub(crate) mod choose;
pub(crate) mod subscribe;
