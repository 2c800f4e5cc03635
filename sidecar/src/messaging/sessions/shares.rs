//! Divides a worker's concurrency among its sessions, for views and autoscalers.

use std::collections::HashMap;
use std::sync::Arc;

use waybill_protocol::internal::members::SlotShare;
use waybill_protocol::internal::sessions::worker_of;

use super::followed::Session;

pub(super) struct SessionShare {
    pub(super) client: Arc<str>,
    pub(super) group: Arc<str>,
    /// Absent while the group can use all slots.
    pub(super) share: Option<SlotShare>,
}

/// Returns the shares of the sessions that serve one of several queues, or have had stuck slots.
pub(super) fn shares_of(sessions: &[&Session]) -> Vec<SessionShare> {
    let mut workers: HashMap<&str, Vec<&Session>> = HashMap::new();
    for session in sessions {
        let worker = worker_of(&session.client);
        if worker != &*session.client || session.news.borrow().stuck.is_some() {
            workers.entry(worker).or_default().push(session);
        }
    }
    let mut shares = Vec::new();
    for siblings in workers.values() {
        let all_jobs: usize = siblings.iter().map(|session| jobs_of(session)).sum();
        for session in siblings {
            let elsewhere = all_jobs.saturating_sub(jobs_of(session));
            shares.push(SessionShare {
                client: Arc::clone(&session.client),
                group: Arc::clone(&session.group),
                share: share_of(session, elsewhere.try_into().unwrap_or(u32::MAX)),
            });
        }
    }
    shares
}

/// A job that was told to stop keeps its slot until its worker reports on it.
fn jobs_of(session: &Session) -> usize {
    session.news.borrow().brokers.iter().map(|(_, news)| news.leases + news.stops.len()).sum()
}

fn share_of(session: &Session, elsewhere: u32) -> Option<SlotShare> {
    let stuck = u32::from(session.news.borrow().stuck.unwrap_or(0));
    if stuck == 0 && elsewhere == 0 {
        return None;
    }
    let concurrency = session.profile().concurrency.map_or(u32::MAX, u32::from);
    let left = concurrency.saturating_sub(stuck).saturating_sub(elsewhere);
    Some(SlotShare { left, stuck, elsewhere })
}
