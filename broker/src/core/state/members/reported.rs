//! The members that sidecars list. A list lasts while its sidecar keeps reporting.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use waybill_protocol::internal::members::{MemberList, MemberReport};
use waybill_store::KeyHash;

use super::{Member, MemberSource};
use crate::limits;

#[derive(Debug)]
struct Sidecar {
    version: u64,
    heard_ms: i64,
    groups: BTreeSet<String>,
    has_remoting: bool,
    bytes: usize,
}

/// The clients that only a lost sidecar listed, each with the time of the loss.
type UnlistedClients = BTreeMap<Arc<str>, i64>;

/// The lists of all sidecars.
#[derive(Debug, Default)]
pub(crate) struct ReportedMembers {
    sidecars: BTreeMap<Arc<str>, Sidecar>,
    /// By group, and then by sidecar.
    groups: BTreeMap<String, BTreeMap<Arc<str>, Vec<MemberReport>>>,
    /// The latest loss of a sidecar with remoting consumers.
    remoting_lost_ms: Option<i64>,
    bytes: usize,
}

impl ReportedMembers {
    /// Records a report, with or without a new list. Returns the version of the list that is kept.
    ///
    /// Returns `None` if the list does not fit, so that its members have to be inferred.
    pub(crate) fn record(
        &mut self,
        now_ms: i64,
        sidecar: &str,
        list: Option<MemberList>,
    ) -> Option<u64> {
        let Some(MemberList { version, members }) = list else {
            let Some(known) = self.sidecars.get_mut(sidecar) else { return Some(0) };
            known.heard_ms = now_ms;
            return Some(known.version);
        };
        self.remove(sidecar);
        if members.is_empty() {
            return Some(0);
        }
        let bytes = sidecar.len() + members.iter().map(estimated_bytes).sum::<usize>();
        if self.bytes + bytes > limits::MEMBER_BYTES_MAX {
            return None;
        }
        self.bytes += bytes;
        let sidecar: Arc<str> = sidecar.into();
        let groups = members.iter().map(|member| member.group.clone()).collect();
        let has_remoting = members.iter().any(|member| member.is_remoting);
        for member in members {
            let group = self.groups.entry(member.group.clone()).or_default();
            group.entry(Arc::clone(&sidecar)).or_default().push(member);
        }
        let known = Sidecar { version, heard_ms: now_ms, groups, has_remoting, bytes };
        self.sidecars.insert(sidecar, known);
        Some(version)
    }

    /// Drops the lists of sidecars whose connection has ended.
    pub(crate) fn lose_sidecars(&mut self, now_ms: i64, ids: &[Arc<str>]) -> UnlistedClients {
        self.lose(ids.iter().map(|id| (Arc::clone(id), now_ms)).collect())
    }

    /// Drops the lists of the sidecars that have not reported after `oldest_ms`.
    pub(crate) fn expire(&mut self, oldest_ms: i64) -> UnlistedClients {
        let silent = self.sidecars.iter().filter(|(_, sidecar)| sidecar.heard_ms <= oldest_ms);
        self.lose(silent.map(|(id, sidecar)| (Arc::clone(id), sidecar.heard_ms)).collect())
    }

    /// Returns the last time that remoting consumers lost a sidecar. One that has not reported
    /// after `oldest_ms` counts as lost.
    pub(crate) fn remoting_lost_ms(&self, oldest_ms: i64) -> Option<i64> {
        let silent =
            self.sidecars.values().filter(|it| it.has_remoting && it.heard_ms <= oldest_ms);
        silent.map(|it| it.heard_ms).max().max(self.remoting_lost_ms)
    }

    fn lose(&mut self, sidecars: BTreeMap<Arc<str>, i64>) -> UnlistedClients {
        let mut clients = UnlistedClients::new();
        for (id, lost_ms) in sidecars {
            let Some(Sidecar { groups, has_remoting, .. }) = self.sidecars.get(&id) else {
                continue;
            };
            for lists in groups.iter().filter_map(|group| self.groups.get(group)) {
                let own = lists.get(&id).into_iter().flatten();
                clients.extend(own.map(|member| (member.client.as_str().into(), lost_ms)));
                for member in lists.iter().filter(|(other, _)| **other != id).flat_map(|it| it.1) {
                    clients.remove(member.client.as_str());
                }
            }
            if *has_remoting {
                self.remoting_lost_ms = self.remoting_lost_ms.max(Some(lost_ms));
            }
            self.remove(&id);
        }
        clients
    }

    fn remove(&mut self, sidecar: &str) {
        let Some(old) = self.sidecars.remove(sidecar) else { return };
        self.bytes -= old.bytes;
        for name in &old.groups {
            let Some(group) = self.groups.get_mut(name) else { continue };
            group.remove(sidecar);
            if group.is_empty() {
                self.groups.remove(name);
            }
        }
    }

    /// A client at several sidecars reads the topics of all, and has the best of its states.
    pub(super) fn of_group(&self, group: &str) -> BTreeMap<String, Member> {
        let mut members = BTreeMap::new();
        for (sidecar, reports) in self.groups.get(group).into_iter().flatten() {
            let seen_ms = self.sidecars.get(sidecar).map_or(0, |sidecar| sidecar.heard_ms);
            for report in reports {
                let &MemberReport { slots, share, state, is_auto, is_remoting, .. } = report;
                let source = MemberSource::Report { is_auto, is_remoting };
                let first =
                    Member { topics: BTreeSet::new(), slots, share, state, source, seen_ms };
                let member = members.entry(report.client.clone()).or_insert(first);
                member.topics.extend(report.topics.iter().cloned());
                member.share = member.share.into_iter().chain(share).min();
                if state < member.state {
                    (member.slots, member.state, member.source) = (slots, state, source);
                }
            }
        }
        members
    }

    /// Returns for each of a group's members the time by which all its sidecars were last heard.
    ///
    /// Remoting consumers share the empty id, as their leases do.
    pub(in crate::core) fn heard_ms(&self, group: &str) -> BTreeMap<String, i64> {
        let mut heard = BTreeMap::<String, i64>::new();
        for (sidecar, reports) in self.groups.get(group).into_iter().flatten() {
            let heard_ms = self.sidecars.get(sidecar).map_or(0, |sidecar| sidecar.heard_ms);
            for report in reports {
                let id = if report.is_remoting { String::new() } else { report.client.clone() };
                heard.entry(id).and_modify(|ms| *ms = heard_ms.min(*ms)).or_insert(heard_ms);
            }
        }
        heard
    }

    /// Returns the hashes of at most `max` of the ids that [`Self::heard_ms`] lists.
    pub(in crate::core) fn id_hashes(&self, group: &str, max: usize) -> BTreeSet<u64> {
        let mut reports = self.groups.get(group).into_iter().flat_map(|it| it.values().flatten());
        let mut hashes = BTreeSet::new();
        while let Some(report) = reports.next().filter(|_| hashes.len() < max) {
            hashes.insert(KeyHash::of(if report.is_remoting { "" } else { &report.client }).0);
        }
        hashes
    }

    pub(super) fn has_other(&self, group: &str, client: &str) -> bool {
        let mut reports = self.groups.get(group).into_iter().flat_map(|it| it.values().flatten());
        let Some(first) = reports.next() else { return false };
        let is_own = first.client == client || (client.is_empty() && first.is_remoting);
        !is_own || reports.any(|other| other.client != first.client)
    }
}

fn estimated_bytes(member: &MemberReport) -> usize {
    const ENTRY_BYTES: usize = 512;
    let topics = member.topics.iter().map(|topic| topic.len() + size_of::<String>());
    ENTRY_BYTES + member.client.len() + 3 * member.group.len() + topics.sum::<usize>()
}
