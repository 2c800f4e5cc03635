//! The containers that the operator has seen fail, which explain the deaths of workers.
//!
//! The operator sees an exit seconds after the job has moved or failed, when its attempt is already
//! stored. So the reason is added when a status is read. The list is only in memory, and the
//! operator repeats what the pods still show. No other lock is taken under this one.

use std::collections::{HashSet, VecDeque};

use parking_lot::Mutex;
use waybill_protocol::internal::exits::{ContainerExit, EXITS_MAX};
use waybill_protocol::job::Attempt;
use waybill_protocol::remoting::DrainList;

use super::State;
use crate::core::workers::host_of;

/// The error of an attempt whose worker is presumed dead.
pub(super) const WORKER_DIED: &str = "its worker died";
const KEPT_MAX: usize = 10 * EXITS_MAX;
/// The kubelet rounds to seconds, and has another clock.
const SKEW_MS: i64 = 5_000;
/// A death is noticed within this time, even if the sidecar has died too.
const NOTICE_MS: i64 = 60_000;

/// By group id, the oldest first.
#[derive(Default)]
pub(in crate::core) struct Exits(Mutex<VecDeque<(u32, ContainerExit)>>);

impl Exits {
    /// Adds to each attempt whose worker died the exit that was nearest to its end.
    pub(in crate::core) fn explain<'a>(
        &self,
        group: u32,
        attempts: impl IntoIterator<Item = &'a mut Attempt>,
    ) {
        for attempt in attempts {
            if attempt.error.as_deref() != Some(WORKER_DIED) {
                continue;
            }
            let host = attempt.worker.as_deref().map(host_of);
            let ended_at = attempt.ended_at.unwrap_or(attempt.started_at);
            let times = attempt.started_at.max(ended_at - NOTICE_MS) - SKEW_MS..=ended_at + SKEW_MS;
            let exits = self.0.lock();
            let own = exits.iter().filter(|(id, exit)| {
                *id == group && Some(&*exit.host) == host && times.contains(&exit.ended_at)
            });
            if let Some((_, exit)) = own.min_by_key(|(_, exit)| exit.ended_at.abs_diff(ended_at)) {
                attempt.error = Some(describe(exit));
            }
        }
    }
}

fn describe(ContainerExit { container, reason, code, .. }: &ContainerExit) -> String {
    let reason = if reason.is_empty() { String::new() } else { format!(" ({reason})") };
    let text = format!("{WORKER_DIED}: its container {container} exited with code {code}{reason}");
    text.replace(char::is_control, " ")
}

impl State {
    /// Remembers the exits that are new. A group that this broker lacks has no job to explain.
    pub(crate) fn record_exits(&self, group: &str, mut exits: Vec<ContainerExit>) {
        let Some(group) = self.catalog.group(group) else { return };
        exits.truncate(EXITS_MAX);
        exits.retain(|exit| {
            exit.host.len() + exit.container.len() + exit.reason.len() <= DrainList::NAME_BYTES_MAX
        });
        let mut kept = self.exits.0.lock();
        let known: HashSet<_> =
            kept.iter().filter(|(id, _)| *id == group.id).map(|(_, exit)| exit).collect();
        exits.retain(|exit| !known.contains(exit));
        kept.extend(exits.into_iter().map(|exit| (group.id, exit)));
        let surplus = kept.len().saturating_sub(KEPT_MAX);
        kept.drain(..surplus);
    }
}
