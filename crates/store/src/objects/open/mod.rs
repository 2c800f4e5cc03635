//! Opens a log in an object store: probes the store, takes the log and fills the cache.

pub(crate) mod acquire;
pub(crate) mod claims;
pub(crate) mod marker;
pub(crate) mod move_in;
pub(crate) mod move_out;
pub(crate) mod observe;
pub(crate) mod probe;
pub(crate) mod reader;
pub(crate) mod restore;
