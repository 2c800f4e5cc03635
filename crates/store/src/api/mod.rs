//! The public interface of an open store. Every method of [`Store`] is in this folder.

mod driver;
mod export;
pub(crate) mod find;
mod objects;
mod open;
mod read;
pub(crate) mod read_ahead;
pub(crate) mod status;
#[cfg(test)]
mod tests;
pub(crate) mod truncate;
mod write;

use std::sync::Arc;

use parking_lot::Mutex;

use self::driver::Driver;
use crate::engine::Shared;
use crate::objects::link::Link;

/// A handle to an open store. Clones share the store.
///
/// The store closes when the last handle is dropped, or on [`Store::close`].
#[derive(Clone)]
pub struct Store(Arc<OpenStore>);

struct OpenStore {
    shared: Arc<Shared>,
    /// Set if the log is in an object store. The engine has it too, as its `RemoteLog`.
    link: Option<Arc<Link>>,
    /// `None` once closed.
    driver: Mutex<Option<Driver>>,
}

impl Store {
    fn shared(&self) -> &Arc<Shared> {
        &self.0.shared
    }

    fn link(&self) -> Option<&Arc<Link>> {
        self.0.link.as_ref()
    }
}
