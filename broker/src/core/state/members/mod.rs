//! The one table of the groups' members, which views, scaler and `auto` read. Pure.
//!
//! - `reported`: the members that sidecars list
//! - `inferred`: the members that only their pops reveal, which a report replaces
//! - `draining`: the workers that have announced their drain

mod draining;
mod inferred;
mod reported;

use std::collections::{BTreeMap, BTreeSet};

use waybill_protocol::internal::members::{MemberState, SlotShare};

use self::draining::DrainingWorkers;
pub(in crate::core) use self::draining::worker_name;
use self::inferred::InferredMembers;
pub(in crate::core) use self::inferred::{MemberPoll, PollEvidence};
use self::reported::ReportedMembers;

/// One client in one group.
#[derive(Clone, Debug)]
pub(in crate::core) struct Member {
    /// Empty if they are unknown or too many.
    pub(in crate::core) topics: BTreeSet<String>,
    pub(in crate::core) slots: Option<u32>,
    pub(in crate::core) share: Option<SlotShare>,
    pub(in crate::core) state: MemberState,
    pub(in crate::core) source: MemberSource,
    /// The lease time of the last news of it.
    pub(in crate::core) seen_ms: i64,
}

/// The origin of the broker's knowledge of a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::core) enum MemberSource {
    /// A sidecar's list. The fields are those of the report.
    Report { is_auto: bool, is_remoting: bool },
    /// A pop of the last few seconds.
    RecentPop,
    /// An older pop, so the member may hang.
    OldPop,
}

/// The members of all groups, by the group's name: a sidecar may list a group before it exists here.
#[derive(Debug, Default)]
pub(crate) struct MemberTable {
    pub(crate) reported: ReportedMembers,
    pub(crate) inferred: InferredMembers,
    pub(crate) draining: DrainingWorkers,
}

impl MemberTable {
    /// Returns a group's members by client id.
    pub(in crate::core) fn of_group(
        &mut self,
        now_ms: i64,
        group: &str,
        evidence: &PollEvidence<'_>,
    ) -> BTreeMap<String, Member> {
        let mut members = self.inferred.of_group(now_ms, group, evidence);
        members.append(&mut self.reported.of_group(group));
        members
    }

    /// Returns whether a member has said that it drains.
    pub(in crate::core) fn has_announced_drain(&self, group: &str, client: &str) -> bool {
        self.draining.contains(group, client)
    }

    /// Returns the members that take a topic's jobs, now or after their current ones.
    pub(in crate::core) fn readers(&self, now_ms: i64, group: &str, topic: &str) -> Vec<String> {
        let reported = self.reported.of_group(group);
        let polling = self.inferred.pollers(now_ms, group, topic);
        let mut readers: Vec<_> =
            polling.filter(|id| !reported.contains_key(*id)).cloned().collect();
        for (id, member) in reported {
            let takes_jobs = match member.state {
                MemberState::Draining => false,
                // Without slots, a busy member looks like one that has stopped asking.
                MemberState::NotReceiving => member.slots.is_none(),
                _ => true,
            };
            if takes_jobs && (member.topics.is_empty() || member.topics.contains(topic)) {
                readers.push(id);
            }
        }
        readers
    }

    /// Returns whether a sidecar lists a member of a group.
    pub(in crate::core) fn has_reported(&self, group: &str) -> bool {
        !self.reported.id_hashes(group, 1).is_empty()
    }

    /// Returns whether a group has any member but `client`, which is empty for a remoting consumer.
    pub(in crate::core) fn has_other(&self, now_ms: i64, group: &str, client: &str) -> bool {
        self.reported.has_other(group, client) || self.inferred.has_other(now_ms, group, client)
    }
}
