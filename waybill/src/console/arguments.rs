//! The start of the arguments of listed jobs.

use std::collections::HashMap;

use futures::FutureExt as _;
use parking_lot::Mutex;
use waybill_protocol::job::JobState;
use waybill_protocol::remoting::inspect::MessagesQuery;

use super::queue_set::{FoundJob, in_turns};
use super::visit::Visit;
use crate::commands::lease::table::printable;
use crate::monitor::counted;
use crate::readable;

/// The jobs that are remembered, which is enough for 80 open pages.
const REMEMBERED_MAX: usize = 4_096;
/// The messages with one id that are compared with a job. A redrive adds one.
const COPIES_MAX: usize = 4;

/// The broker, the queue, the id and the store time of a job.
type JobKey = (String, String, String, i64);

/// Arguments never change, so a page that updates itself asks only about its new rows.
#[derive(Default)]
pub(super) struct ArgumentCache(Mutex<HashMap<JobKey, String>>);

/// Returns a text for each job, which is empty outside job queues and after retention.
pub(super) async fn starts(visit: &Visit, jobs: &[FoundJob]) -> Vec<String> {
    let mut calls = Vec::new();
    for job in jobs {
        calls.push(start(visit, job).map(Option::unwrap_or_default).boxed());
    }
    in_turns(calls).await
}

async fn start(visit: &Visit, job: &FoundJob) -> Option<String> {
    let status = &job.record.status;
    if !visit.sees_queue(&status.topic) || status.message_id.is_empty() {
        return None;
    }
    let cache = &visit.state.arguments.0;
    let key =
        (job.broker.clone(), status.topic.clone(), status.message_id.clone(), status.stored_at);
    if let Some(known) = cache.lock().get(&key) {
        return Some(known.clone());
    }
    let query = MessagesQuery {
        topic: status.topic.clone(),
        id: status.message_id.clone(),
        delayed: status.state == JobState::Scheduled,
        max: COPIES_MAX,
        ..MessagesQuery::default()
    };
    let broker = visit.broker(&job.broker).ok()?;
    let page = visit.ask_one(&broker, &query).await.ok()??;
    // Two jobs can share an id.
    let nearest = page.messages.iter().min_by_key(|row| {
        let is_other = status.position != Some(row.description.position);
        (is_other, row.description.store_timestamp.abs_diff(status.stored_at))
    });
    let text = match nearest {
        Some(row) if !row.preview.is_empty() => printable(&readable::json(&row.preview)),
        Some(row) if row.description.body_bytes > 0 => {
            counted(row.description.body_bytes as u64, "byte")
        }
        _ => String::new(),
    };
    let mut cache = cache.lock();
    if cache.len() >= REMEMBERED_MAX {
        cache.clear();
    }
    cache.insert(key, text.clone());
    Some(text)
}
