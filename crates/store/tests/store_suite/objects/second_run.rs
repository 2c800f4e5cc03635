//! Runs the suite again on objects, with an empty cache at each opening.
//!
//! Tests that edit or count a volume's files and syncs are left out.

use std::cell::RefCell;
use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use waybill_store::{MemoryObjects, ObjectOptions, Objects};

use super::postgres::{Rows, block_on};

enum Backing {
    Memory(MemoryObjects),
    Database(Rows),
}

impl Backing {
    fn new() -> Self {
        Rows::empty().map_or_else(|| Self::Memory(MemoryObjects::default()), Self::Database)
    }

    fn objects(&self) -> Arc<dyn Objects> {
        match self {
            Self::Memory(bucket) => Arc::new(bucket.clone()),
            Self::Database(rows) => rows.objects.clone(),
        }
    }

    fn snapshot(&self) -> Self {
        match self {
            Self::Memory(bucket) => Self::Memory(bucket.snapshot()),
            Self::Database(rows) => Self::Database(rows.snapshot()),
        }
    }
}

thread_local! {
    /// The objects behind each directory, while this thread runs a test on objects.
    static BUCKETS: RefCell<Option<HashMap<PathBuf, Backing>>> = const { RefCell::new(None) };
}

/// Returns true if this test runs on objects.
pub(crate) fn is_active() -> bool {
    BUCKETS.with_borrow(Option::is_some)
}

/// Empties `dir` and returns the options for its objects, if this test runs on objects.
pub(crate) fn object_options(dir: &Path) -> Option<ObjectOptions> {
    let bucket = BUCKETS.with_borrow_mut(|all| {
        Some(all.as_mut()?.entry(dir.into()).or_insert_with(Backing::new).objects())
    })?;
    // A test that removes the index wants it rebuilt from the log.
    if !dir.join("index").exists() {
        block_on(async {
            for object in bucket.list("index/", "").await.unwrap() {
                bucket.remove(&object.name).await.unwrap();
            }
        });
    }
    std::fs::remove_dir_all(dir).unwrap();
    Some(ObjectOptions {
        put_interval: Duration::ZERO,
        stall_limit: Duration::from_secs(600),
        request_timeout: Duration::from_secs(600),
        close_timeout: Duration::from_secs(600),
        disk_timeout: Duration::from_secs(600),
        ..ObjectOptions::new(bucket, "test")
    })
}

/// Gives the copy of a directory a copy of its objects, if this test runs on objects.
pub(crate) fn copy_objects(from: &Path, to: &Path) {
    BUCKETS.with_borrow_mut(|all| {
        if let Some(all) = all {
            all.insert(to.into(), all[from].snapshot());
        }
    });
}

macro_rules! on_objects {
    ($($module:ident::$test:ident,)*) => {$(
        #[test]
        fn $test() {
            BUCKETS.set(Some(HashMap::new()));
            crate::$module::$test();
            BUCKETS.set(None);
        }
    )*};
}

on_objects! {
    basics::committed_data_is_readable,
    basics::a_parked_message_is_written_once_and_in_no_queue_until_linked,
    basics::a_payload_that_looks_like_a_message_is_not_one,
    basics::a_dropped_topic_is_forgotten_before_and_after_a_checkpoint,
    basics::a_failed_commit_changes_nothing,
    basics::another_segment_size_is_used_from_the_next_segment_on,
    basics::checkpoints_come_by_size_by_memory_and_by_time,
    basics::a_queue_of_many_blocks_is_read_from_anywhere,
    basics::rows_added_and_removed_between_checkpoints_never_reach_the_index,
    commits::the_order_of_submits_is_the_order_of_the_log,
    commits::work_continues_when_nobody_waits_for_it,
    commits::short_writes_are_continued,
    commits::readers_see_whole_batches_while_others_commit,
    disk_full::a_full_disk_rejects_messages_accepts_state_changes_and_recovers,
    disk_full::a_batch_without_disk_space_changes_and_blocks_nothing,
    disk_full::obsolete_rows_are_removed_in_several_batches,
    truncate::repeated_truncation_loses_nothing,
    moving::parked_messages_move_and_age_from_their_arrival,
    moving::pinned_entries_outlive_their_segments,
    moving::a_message_that_is_linked_during_its_move_is_queued_once,
    truncate::a_message_parked_after_the_plan_is_kept,
    truncate::rows_that_change_meanwhile_keep_their_last_value,
    truncate::only_one_truncation_runs_at_a_time,
    truncate::truncation_fails_without_disk_space_and_works_again_later,
    model::the_store_matches_the_model,
}
