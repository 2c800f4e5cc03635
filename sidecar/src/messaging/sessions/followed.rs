//! The sessions that this sidecar follows, and what brokers have said of them.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;
use waybill_protocol::internal::sessions::{KnownSession, Siblings, StoppedJob};

use super::missed::MissedAnswers;
use super::queues::QueueTurn;
use super::shares::{SessionShare, shares_of};
use crate::limits;
use crate::messaging::{Problem, Profile};

/// One broker's latest answer, without the leases.
#[derive(Default)]
pub(super) struct BrokerNews {
    pub(super) version: u64,
    pub(super) concurrency: Option<u16>,
    pub(super) is_connected: bool,
    pub(super) leases: usize,
    pub(super) has_suspects: bool,
    pub(super) is_unsupported: bool,
    pub(super) ends_at: Option<Instant>,
    pub(super) stops: Vec<StoppedJob>,
}

#[derive(Default)]
pub(super) struct SessionNews {
    pub(super) brokers: Vec<(String, BrokerNews)>,
    /// As a stream at this sidecar has stated it.
    pub(super) concurrency: Option<u16>,
    /// Its stuck slots, from the time that a stream at this sidecar has stated some.
    pub(super) stuck: Option<u16>,
    /// The number of clean stops, each of which ends the open streams.
    pub(super) closes: u64,
    /// The number of streams that have asked for pings, each of which ends the earlier ones.
    pub(super) pinged_streams: u64,
}

pub(super) struct Session {
    pub(super) client: Arc<str>,
    pub(super) group: Arc<str>,
    pub(super) news: watch::Sender<SessionNews>,
    /// Signals that the worker has stopped or is lost.
    pub(super) departed: Notify,
    pub(super) missed: Mutex<MissedAnswers>,
    pub(super) turn: Mutex<QueueTurn>,
}

impl Session {
    pub(super) fn has_broker(&self, test: impl Fn(&BrokerNews) -> bool) -> bool {
        self.news.borrow().brokers.iter().any(|(_, it)| test(it))
    }

    pub(super) fn profile(&self) -> Profile {
        let news = self.news.borrow();
        let concurrency =
            news.concurrency.or_else(|| news.brokers.iter().find_map(|(_, it)| it.concurrency));
        Profile { group: Some(Arc::clone(&self.group)), concurrency, ..Profile::default() }
    }

    pub(super) fn known_from(&self, broker: &str) -> KnownSession {
        let news = self.news.borrow();
        KnownSession {
            client: self.client.to_string(),
            group: self.group.to_string(),
            version: news.brokers.iter().find(|it| it.0 == broker).map_or(0, |it| it.1.version),
            concurrency: news.concurrency,
        }
    }

    pub(super) fn record(&self, broker: &str, newer: BrokerNews) {
        self.news.send_modify(|news| {
            let older = news.brokers.extract_if(.., |it| it.0 == broker).next();
            if older.is_some_and(|(_, it)| it.is_connected) && !newer.is_connected {
                self.departed.notify_waiters();
            }
            news.brokers.reserve_exact(1);
            news.brokers.push((broker.to_owned(), newer));
        });
    }
}

/// The sessions that need a new request to one broker.
#[derive(Default)]
pub(super) struct DueSessions {
    pub(super) clients: Mutex<BTreeSet<Arc<str>>>,
    pub(super) added: Notify,
}

impl DueSessions {
    pub(super) fn add(&self, client: &Arc<str>) {
        self.clients.lock().insert(Arc::clone(client));
        self.added.notify_one();
    }
}

struct Entry {
    /// Streams and calls hold further references.
    session: Arc<Session>,
    used_at: Instant,
}

#[derive(Default)]
pub(in crate::messaging) struct FollowedSessions {
    entries: Mutex<HashMap<Arc<str>, Entry>>,
    /// By broker. Locked after `entries`.
    due: Mutex<BTreeMap<String, Arc<DueSessions>>>,
    pub(super) added: Notify,
}

impl FollowedSessions {
    /// Also returns whether the session is new here.
    pub(super) fn find_or_add(
        &self,
        client: &str,
        group: &str,
    ) -> Result<(Arc<Session>, bool), Problem> {
        let mut entries = self.entries.lock();
        if let Some(Entry { session, used_at }) = entries.get_mut(client) {
            if *session.group != *group {
                return Err(Problem::SessionOfOtherGroup);
            }
            *used_at = Instant::now();
            return Ok((Arc::clone(session), false));
        }
        if entries.len() >= limits::CLIENTS {
            return Err(Problem::TooManyClients);
        }
        let (news, departed) = (watch::Sender::default(), Notify::new());
        let session = Arc::new(Session {
            client: client.into(),
            group: group.into(),
            news,
            departed,
            missed: Mutex::default(),
            turn: Mutex::default(),
        });
        let entry = Entry { session: Arc::clone(&session), used_at: Instant::now() };
        entries.insert(Arc::clone(&session.client), entry);
        self.ask_again(&session, None);
        self.added.notify_one();
        Ok((session, true))
    }

    pub(super) fn find(&self, client: &str) -> Option<Arc<Session>> {
        self.entries.lock().get(client).map(|entry| Arc::clone(&entry.session))
    }

    /// Returns the other sessions of a worker with several queues. Scans all sessions.
    pub(super) fn siblings_of(&self, client: &str) -> Vec<Arc<Session>> {
        let Some(siblings) = Siblings::of(client) else { return Vec::new() };
        let entries = self.entries.lock();
        let others = entries.iter().filter(|(id, _)| ***id != *client && siblings.contains(id));
        others.map(|(_, entry)| Arc::clone(&entry.session)).collect()
    }

    pub(super) fn set_concurrency(&self, session: &Session, concurrency: Option<u16>) {
        let change = |news: &mut SessionNews| {
            std::mem::replace(&mut news.concurrency, concurrency) != concurrency
        };
        if session.news.send_if_modified(change) {
            self.ask_again(session, None);
        }
    }

    pub(super) fn set_stuck(&self, session: &Session, stuck: u16) {
        if session.news.borrow().stuck.unwrap_or(0) != stuck {
            session.news.send_modify(|news| news.stuck = Some(stuck));
        }
    }

    /// Replaces the waiting request about a session, at one broker or at all.
    pub(super) fn ask_again(&self, session: &Session, broker: Option<&str>) {
        for (name, due) in self.due.lock().iter() {
            if broker.is_none_or(|broker| broker == name) {
                due.add(&session.client);
            }
        }
    }

    /// Begins to collect the sessions that are due at a broker, which at first are all.
    pub(super) fn add_broker(&self, broker: &str) -> Arc<DueSessions> {
        let due = Arc::new(DueSessions::default());
        self.due.lock().insert(broker.to_owned(), Arc::clone(&due));
        self.entries.lock().keys().for_each(|client| due.add(client));
        due
    }

    pub(super) fn remove_broker(&self, broker: &str) {
        self.due.lock().remove(broker);
        for Entry { session, .. } in self.entries.lock().values() {
            session.news.send_modify(|news| news.brokers.retain(|(name, _)| name != broker));
        }
    }

    pub(super) fn shares(&self) -> Vec<SessionShare> {
        let entries = self.entries.lock();
        shares_of(&Vec::from_iter(entries.values().map(|entry| &*entry.session)))
    }

    /// Drops the sessions that are no longer used here.
    ///
    /// Returns the groups of those that have jobs, or `None` if no session remains.
    pub(super) fn tidy(&self, dropped: impl Fn(&str)) -> Option<BTreeSet<Arc<str>>> {
        let now = Instant::now();
        let mut entries = self.entries.lock();
        let mut busy_groups = BTreeSet::new();
        entries.retain(|client, Entry { session, used_at }| {
            if Arc::strong_count(session) > 1 {
                *used_at = now;
            }
            let stays = now - *used_at < limits::SESSION_FOLLOWED_FOR;
            if !stays {
                dropped(client);
            } else if session.has_broker(|news| news.leases > 0) {
                busy_groups.insert(Arc::clone(&session.group));
            }
            stays
        });
        if entries.is_empty() { None } else { Some(busy_groups) }
    }
}
