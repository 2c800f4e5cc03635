//! What commands do to a store that they do not serve: check, repair, restore, read its version.

pub(crate) mod import;
pub(crate) mod objects;
mod version;
pub(crate) mod volume;
