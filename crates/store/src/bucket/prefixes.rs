//! The first part of the name of each kind of object. A database chooses its connection by it.

pub(crate) const CLAIMS: &str = "epoch/";
pub(crate) const CHUNKS: &str = "log/";
pub(crate) const PARTS: &str = "part/";
pub(crate) const INDEX: &str = "index/";
pub(crate) const CHECKPOINTS: &str = "checkpoint/";
pub(crate) const PROBES: &str = "probe/";
pub(crate) const RESERVE: &str = "reserve/";
