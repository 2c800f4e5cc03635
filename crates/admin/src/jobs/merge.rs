//! Merges one page of each broker into one list. Pure.

use std::collections::BTreeMap;

use waybill_protocol::internal::jobs::{JobPage, ListCursor};
use waybill_protocol::job::JobRecord;

/// Takes up to `max` jobs by rank, and moves the brokers' cursors past exactly those.
///
/// Also returns whether more jobs may follow.
pub(super) fn merge(
    mut pages: Vec<(String, JobPage)>,
    cursors: &mut BTreeMap<String, ListCursor>,
    max: usize,
) -> (Vec<(String, JobRecord)>, bool) {
    pages.iter_mut().for_each(|(_, page)| page.jobs.reverse());
    let mut jobs = Vec::new();
    while jobs.len() < max {
        let open = pages.iter_mut().filter_map(|(broker, page)| {
            let rank = page.jobs.last().map(|job| job.rank).or(page.reached)?;
            Some(((rank, page.jobs.is_empty()), broker, page))
        });
        let Some((_, broker, page)) = open.min_by_key(|(rank, ..)| *rank) else { break };
        // Without a job, this broker has to search on before any later job can follow.
        let Some(listed) = page.jobs.pop() else { break };
        cursors.entry(broker.clone()).or_default().extend([listed.next]);
        jobs.push((broker.clone(), listed.job));
    }
    let has_more = pages.iter().any(|(_, page)| !page.jobs.is_empty() || page.reached.is_some());
    let used_up = pages.into_iter().filter(|(_, page)| page.jobs.is_empty());
    cursors.extend(used_up.map(|(broker, page)| (broker, page.next)));
    (jobs, has_more)
}
