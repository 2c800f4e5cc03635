//! Checks and repairs a log in an object store, for `waybill store`.
//!
//! ```text
//! inspect  reads every object that the log needs
//! tail     the chunks after the checkpoint, past any damage
//! derive   a lost checkpoint, from the parts
//! repair   replaces objects without loss; or copies the log to a volume, for the volume's repair,
//!          and continues from the result in a new epoch
//! ```

mod derive;
pub(crate) mod inspect;
pub(crate) mod repair;
mod tail;

use bytes::Bytes;

use crate::objects::format::{Extent, IndexObject};

/// A damaged or missing object.
#[derive(Debug, Clone)]
pub struct ObjectProblem {
    /// The name within the log.
    pub name: String,
    /// What is wrong with it.
    pub description: &'static str,
    /// `None` if it cannot be replaced.
    remedy: Option<Remedy>,
}

impl ObjectProblem {
    /// Returns true if a repair may lose changes that were in this object.
    #[must_use]
    pub fn loses_data(&self) -> bool {
        self.remedy.is_none()
    }

    fn new(name: &str, exists: bool, remedy: Option<Remedy>) -> Self {
        let description = if exists { "it is damaged" } else { "it is missing" };
        Self { name: name.to_owned(), description, remedy }
    }
}

/// What takes the place of an object.
#[derive(Debug, Clone)]
enum Remedy {
    Put(Bytes),
    Remove,
    CachedPart(Extent),
    CachedIndexFile(IndexObject),
    /// The checkpoint drops its index, and the next owner rebuilds that.
    DropIndex,
}
