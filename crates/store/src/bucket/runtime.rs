//! The threads that own the connections to object stores.

use std::sync::LazyLock;

use tokio::runtime::{Builder, Handle, Runtime};

use crate::error::StoreError;

/// The runtime of all stores with threads. Callers may block their own runtime to open or close a
/// store, and pooled connections must outlive the store that opened them.
static RUNTIME: LazyLock<Result<Runtime, StoreError>> = LazyLock::new(|| start("store-objects", 2));

/// The runtime of quick puts. A second worker would be woken at each step of each put, and other
/// tasks would keep them waiting.
static CHUNK_RUNTIME: LazyLock<Result<Runtime, StoreError>> =
    LazyLock::new(|| start("store-chunks", 1));

fn start(name: &str, workers: usize) -> Result<Runtime, StoreError> {
    let mut builder = Builder::new_multi_thread();
    builder.worker_threads(workers).thread_name(name).enable_all();
    builder.build().map_err(|error| StoreError::io("starting a thread", error))
}

pub(crate) fn chunk_runtime() -> Result<Handle, StoreError> {
    Ok(CHUNK_RUNTIME.as_ref().map_err(Clone::clone)?.handle().clone())
}

pub(crate) fn shared_runtime() -> Result<Handle, StoreError> {
    Ok(RUNTIME.as_ref().map_err(Clone::clone)?.handle().clone())
}
