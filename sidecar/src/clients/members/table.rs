//! The members of this sidecar, and the list that brokers get of them. Pure.
//!
//! Receives only leave marks. A periodic sample turns those into states, and lists a state once it
//! has lasted, so that quick jobs cause no report.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use waybill_protocol::internal::members::{
    MEMBERS_MAX, MemberList, MemberReport, MemberState, SlotShare, TOPICS_MAX,
};
use waybill_protocol::remoting::Slots;

/// The time for which a change must last before it is listed.
const DEBOUNCE_MS: i64 = 500;
/// The time without a call after which a client that has no session is no member any more.
const IDLE_MS: i64 = 60_000;
/// A longer list changes at most once for each millisecond and two members.
const SMALL_LIST: usize = 100;
/// The most bytes of a list. Brokers infer the members beyond that from their pops.
const LIST_BYTES_MAX: usize = 3 << 20;
/// No topic has a longer name. That of a relayed pop is not validated here.
const TOPIC_BYTES_MAX: usize = 255;
/// The encoded size of a member without its names.
const ENTRY_BYTES: usize = 100;

/// A member's slots, and the number of them that are busy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SlotUsage {
    /// The number of slots.
    pub slots: usize,
    /// The number of leases, over all brokers.
    pub leases: usize,
}

/// A member's slots if they are counted, and [`MemberReport::has_several_jobs`].
pub(super) type MemberLoad = (Option<SlotUsage>, bool);

/// The way in which a client's membership ends.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ClientKind {
    /// It is registered, and leaves with its session.
    Session,
    /// It leaves with its connection. Brokers know it under this id.
    Remoting(Arc<str>),
    /// It only makes calls, and leaves when they cease.
    Stateless,
}

/// What a registration or a receive says about a member.
#[derive(Clone, Copy, Debug)]
pub(crate) struct MemberTerms<'a> {
    pub(crate) client: &'a str,
    pub(crate) group: &'a str,
    /// All its topics, joined by commas; empty if they are unknown.
    pub(crate) subscribed: &'a str,
    pub(crate) slots: Slots,
}

#[derive(Debug)]
struct Client {
    kind: ClientKind,
    /// The number of its member in each group.
    members: BTreeMap<String, u64>,
}

/// One client in one group.
#[derive(Debug, Default)]
pub(super) struct Member {
    client: String,
    group: String,
    subscribed: String,
    /// Grows to one more than [`TOPICS_MAX`].
    topics: Vec<String>,
    /// As of its last receive, which applies the group's setting.
    slots: Slots,
    /// The concurrency that its session has stated. After a restart of the sidecar, a worker's
    /// receive may come before its stream, and be its last for hours.
    stated_slots: Option<usize>,
    share: Option<SlotShare>,
    /// Its open receives, and those of them that wait because of a suspect.
    pub(super) receives: usize,
    pub(super) beside_suspect: usize,
    pub(super) is_draining: bool,
    /// A receive has ended since the last sample.
    pub(super) has_received: bool,
    /// The generation of connections in which a broker has last seen a pop of this member.
    pub(super) popped_in: Option<u64>,
    /// The generation for which such a pop has last been planned.
    pub(super) introduced_in: Option<u64>,
    /// It waits without a lease and is listed so, which only an event can change.
    is_idle: bool,
    listed: Option<MemberReport>,
    /// The time of the last sample that agreed with `listed`.
    agreed_ms: i64,
    /// The time of its last call, to within one sample.
    called_ms: i64,
}

impl Member {
    fn subscribe(&mut self, subscribed: &str) {
        if !subscribed.is_empty() && self.subscribed != subscribed {
            subscribed.clone_into(&mut self.subscribed);
            self.topics = subscribed.split(',').take(TOPICS_MAX + 1).map(Into::into).collect();
        }
    }

    fn observe(&self, kind: &ClientKind, (usage, has_several_jobs): MemberLoad) -> MemberReport {
        let slots = match self.slots {
            Slots::Exact(most) => Some(self.stated_slots.map_or(most, |stated| stated.min(most))),
            Slots::Auto => self.stated_slots.or(usage.map(|usage| usage.slots)),
            Slots::Unlimited => self.stated_slots,
        };
        let is_asking = self.receives > 0 || self.has_received;
        // The leases of a stateless client end unnoticed until its next receive.
        let is_counted = is_asking || *kind != ClientKind::Stateless;
        let state = match slots.zip(usage) {
            _ if self.is_draining => MemberState::Draining,
            _ if self.beside_suspect > 0 => MemberState::BesideSuspect,
            Some((slots, usage)) if is_counted && usage.leases >= slots => MemberState::Full,
            _ if is_asking => MemberState::Receiving,
            _ => MemberState::NotReceiving,
        };
        MemberReport {
            client: match kind {
                ClientKind::Remoting(id) => id.to_string(),
                ClientKind::Session | ClientKind::Stateless => self.client.clone(),
            },
            group: self.group.clone(),
            topics: if self.topics.len() > TOPICS_MAX { Vec::new() } else { self.topics.clone() },
            slots: slots.and_then(|slots| slots.try_into().ok()),
            is_auto: self.slots == Slots::Auto && self.stated_slots.is_none(),
            is_remoting: matches!(kind, ClientKind::Remoting(_)),
            has_several_jobs,
            share: self.share,
            state,
        }
    }

    /// Takes a sample. Returns whether the list changes.
    fn sample(&mut self, now_ms: i64, kind: &ClientKind, load: MemberLoad) -> bool {
        let (seen, (usage, has_several_jobs)) = (self.observe(kind, load), load);
        let is_waiting = self.receives > 0 && seen.state == MemberState::Receiving;
        // Jobs must not be said to lack a worker while one waits for them.
        let has_more_room = |old: &MemberReport| old.state != seen.state || old.slots < seen.slots;
        let is_news = self.listed.as_ref() != Some(&seen);
        let is_due = now_ms - self.agreed_ms >= DEBOUNCE_MS
            || (is_waiting && self.listed.as_ref().is_none_or(has_more_room));
        self.has_received = false;
        if is_news && !is_due {
            return false;
        }
        self.is_idle =
            is_waiting && !has_several_jobs && usage.is_none_or(|usage| usage.leases == 0);
        (self.listed, self.agreed_ms) = (Some(seen), now_ms);
        is_news
    }
}

/// All members.
#[derive(Debug, Default)]
pub(super) struct MemberTable {
    clients: HashMap<String, Client>,
    members: BTreeMap<u64, Member>,
    /// The members that are not idle. Only they are sampled.
    active: Vec<u64>,
    /// The last number of a member or version of a list.
    counter: u64,
    sampled_ms: i64,
    list: Arc<MemberList>,
    is_list_outdated: bool,
    has_had_member: bool,
    list_frozen_until_ms: Option<i64>,
}

impl MemberTable {
    pub(super) fn has_session(&self, client: &str) -> bool {
        self.clients.get(client).is_some_and(|client| client.kind == ClientKind::Session)
    }

    /// Adds a client to a group, unless the table is full.
    pub(super) fn join(&mut self, now_ms: i64, kind: ClientKind, terms: MemberTerms<'_>) {
        if let Some(client) = self.clients.get_mut(terms.client) {
            client.kind = kind.clone();
        }
        let number = self.find_or_add(now_ms, Some(kind), terms);
        if let Some(member) = number.and_then(|number| self.member(number)) {
            member.subscribe(terms.subscribed);
            member.stated_slots = match terms.slots {
                Slots::Exact(slots) => Some(slots),
                Slots::Auto | Slots::Unlimited => None,
            };
        }
    }

    pub(super) fn has_had_member(&self) -> bool {
        self.has_had_member
    }

    pub(super) fn has_remoting_client(&self) -> bool {
        self.clients.values().any(|client| matches!(client.kind, ClientKind::Remoting(_)))
    }

    /// Records the start of a receive. An unknown client joins if `kind` is given.
    pub(super) fn begin_receive(
        &mut self,
        kind: Option<ClientKind>,
        terms: MemberTerms<'_>,
        topic: &str,
        now_ms: i64,
    ) -> Option<u64> {
        let number = self.find_or_add(now_ms, kind, terms)?;
        let member = self.member(number)?;
        member.subscribe(terms.subscribed);
        let fits = member.topics.len() <= TOPICS_MAX && topic.len() <= TOPIC_BYTES_MAX;
        if fits && !member.topics.iter().any(|it| it == topic) {
            member.topics.push(topic.to_owned());
        }
        member.slots = terms.slots;
        member.receives += 1;
        Some(number)
    }

    fn find_or_add(
        &mut self,
        now_ms: i64,
        kind: Option<ClientKind>,
        terms: MemberTerms<'_>,
    ) -> Option<u64> {
        let MemberTerms { client, group, slots, .. } = terms;
        let known = self.clients.get(client);
        if let Some(number) = known.and_then(|known| known.members.get(group)) {
            return Some(*number);
        }
        let kind = known.map(|known| known.kind.clone()).or(kind);
        let kind = kind.filter(|_| self.members.len() < MEMBERS_MAX)?;
        self.counter += 1;
        let (client, group) = (client.to_owned(), group.to_owned());
        let new = Client { kind, members: BTreeMap::new() };
        self.clients
            .entry(client.clone())
            .or_insert(new)
            .members
            .insert(group.clone(), self.counter);
        let member = Member {
            client,
            group,
            slots,
            agreed_ms: now_ms,
            called_ms: now_ms,
            ..Member::default()
        };
        self.members.insert(self.counter, member);
        self.has_had_member = true;
        self.active.push(self.counter);
        Some(self.counter)
    }

    /// Returns a member for a change, unless it has left.
    pub(super) fn member(&mut self, number: u64) -> Option<&mut Member> {
        let member = self.members.get_mut(&number)?;
        if std::mem::take(&mut member.is_idle) {
            member.agreed_ms = self.sampled_ms;
            self.active.push(number);
        }
        Some(member)
    }

    /// Keeps a stateless client's membership of a group.
    pub(super) fn record_call(&mut self, now_ms: i64, client: &str, group: &str) {
        let number = self.clients.get(client).and_then(|known| known.members.get(group));
        if let Some(member) = number.and_then(|number| self.members.get_mut(number)) {
            member.called_ms = now_ms;
        }
    }

    /// Records the part of a member's slots that its group cannot use.
    pub(super) fn set_share(&mut self, client: &str, group: &str, share: Option<SlotShare>) {
        let number = self.clients.get(client).and_then(|known| known.members.get(group)).copied();
        if let Some(number) = number
            && self.members.get(&number).is_some_and(|member| member.share != share)
            && let Some(member) = self.member(number)
        {
            member.share = share;
        }
    }

    /// Removes a client from all its groups.
    pub(super) fn leave(&mut self, client: &str) {
        for number in self.clients.remove(client).iter().flat_map(|it| it.members.values()) {
            let member = self.members.remove(number);
            self.is_list_outdated |= member.is_some_and(|member| member.listed.is_some());
        }
    }

    /// Samples all members. Returns whether the list is outdated.
    pub(super) fn sample(&mut self, now_ms: i64, load: impl Fn(&str, &str) -> MemberLoad) -> bool {
        self.sampled_ms = now_ms;
        self.active.retain(|number| {
            let Some(member) = self.members.get_mut(number) else { return false };
            let Some(client) = self.clients.get_mut(&member.client) else { return false };
            if member.receives > 0 || member.has_received {
                member.called_ms = now_ms;
            }
            if client.kind != ClientKind::Stateless || now_ms - member.called_ms < IDLE_MS {
                let load = load(&member.client, &member.group);
                self.is_list_outdated |= member.sample(now_ms, &client.kind, load);
                return !member.is_idle;
            }
            client.members.remove(&member.group);
            if client.members.is_empty() {
                self.clients.remove(&member.client);
            }
            self.members.remove(number);
            self.is_list_outdated = true;
            false
        });
        self.is_list_outdated
    }

    /// Returns the list for the brokers.
    pub(super) fn list(&mut self, now_ms: i64) -> Arc<MemberList> {
        if self.is_list_outdated && self.list_frozen_until_ms <= Some(now_ms) {
            let mut bytes = 0;
            let fits = |member: &MemberReport| {
                let names = member.topics.iter().chain([&member.client, &member.group]);
                bytes += ENTRY_BYTES + names.map(String::len).sum::<usize>();
                bytes <= LIST_BYTES_MAX
            };
            let listed = self.members.values().filter_map(|member| member.listed.clone());
            let members: Vec<_> = listed.take_while(fits).collect();
            let pause_ms = i64::try_from(members.len() / 2).unwrap_or(0);
            self.list_frozen_until_ms = (members.len() > SMALL_LIST).then_some(now_ms + pause_ms);
            self.counter += 1;
            let version = if members.is_empty() { 0 } else { self.counter };
            (self.list, self.is_list_outdated) = (Arc::new(MemberList { version, members }), false);
        }
        Arc::clone(&self.list)
    }
}
