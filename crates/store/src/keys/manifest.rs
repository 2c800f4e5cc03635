//! What a checkpoint stores about the index by key, besides the runs.

use serde::{Deserialize, Serialize};
use waybill_protocol::internal::facets;

use super::gaps::Gaps;
use super::run::RunInfo;

/// The row that describes the index by key, as JSON.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Manifest {
    /// The end of the indexed records. A version without this index does not advance it.
    pub(super) position: u64,
    pub(super) runs: Vec<RunInfo>,
    pub(super) run_ids: u64,
    pub(super) property_scopes: u32,
    /// By topic and queue, like `backlog`.
    pub(super) properties: Vec<((u32, u32), Vec<Property>)>,
    pub(super) backlog: Vec<((u32, u32), Gaps)>,
    pub(super) parked_backlog: Option<ParkedCursor>,
}

/// A property by which a queue is indexed.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Property {
    pub(super) name: String,
    pub(crate) scope: u32,
    pub(crate) gaps: Gaps,
    /// Whether its values are computed, and not read from a property of that name.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_computed: bool,
}

impl Property {
    pub(super) fn new(name: &str, scope: u32, gaps: Gaps) -> Self {
        Self { name: name.to_owned(), scope, gaps, is_computed: name == facets::CAUSE }
    }

    /// Returns whether its postings are right.
    ///
    /// After a downgrade, an older version indexes every cause as an absent property. Its
    /// checkpoints then lack the mark, which it does not know.
    pub(super) fn is_sound(&self) -> bool {
        self.is_computed == (self.name == facets::CAUSE)
    }
}

/// A keyspace of parked messages, and the key of the first row there that is not indexed.
pub(crate) type ParkedCursor = (u8, Vec<u8>);
