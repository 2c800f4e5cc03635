//! The sessions that this sidecar follows, and what brokers have said of them.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;
use waybill_protocol::internal::sessions::{KnownSession, SESSIONS_MAX, SessionQuery, StoppedJob};
use waybill_protocol::remoting::JsonBody as _;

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

    fn known_from(&self, broker: &str) -> KnownSession {
        let news = self.news.borrow();
        KnownSession {
            client: self.client.to_string(),
            group: self.group.to_string(),
            version: news.brokers.iter().find(|it| it.0 == broker).map_or(0, |it| it.1.version),
            concurrency: news.concurrency,
        }
    }

    fn record(&self, broker: &str, newer: BrokerNews) {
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

/// Encodes the question to a broker about some sessions.
pub(super) fn query(broker: &str, sessions: &[&Session]) -> Bytes {
    let sessions = sessions.iter().map(|it| it.known_from(broker)).collect();
    SessionQuery { sessions }.to_json()
}

/// What each round of questions needs to know of all sessions.
#[derive(Default)]
pub(super) struct Round {
    /// The encoded questions, by broker.
    pub(super) queries: Vec<(String, Vec<Bytes>)>,
    /// The groups of the sessions that have jobs.
    pub(super) busy_groups: BTreeSet<Arc<str>>,
    pub(super) shares: Vec<SessionShare>,
}

impl Round {
    /// Also drops the news of brokers that have left.
    fn new(brokers: &[String], sessions: &[&Session]) -> Self {
        let mut round = Self::default();
        for session in sessions {
            session.news.send_if_modified(|news| {
                news.brokers.retain(|(name, _)| brokers.contains(name));
                false
            });
            if session.has_broker(|news| news.leases > 0) {
                round.busy_groups.insert(Arc::clone(&session.group));
            }
        }
        for broker in brokers {
            let queries = sessions.chunks(SESSIONS_MAX).map(|some| query(broker, some));
            round.queries.push((broker.clone(), queries.collect()));
        }
        round.shares = shares_of(sessions);
        round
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
    /// Kept until a session changes, so that idle ones cost little. Locked after `entries`.
    round: Mutex<Option<Arc<Round>>>,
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
        self.round.lock().take();
        self.added.notify_one();
        Ok((session, true))
    }

    pub(super) fn find(&self, client: &str) -> Option<Arc<Session>> {
        self.entries.lock().get(client).map(|entry| Arc::clone(&entry.session))
    }

    pub(super) fn record(&self, session: &Session, broker: &str, news: BrokerNews) {
        session.record(broker, news);
        self.round.lock().take();
    }

    pub(super) fn set_concurrency(&self, session: &Session, concurrency: Option<u16>) {
        let change = |news: &mut SessionNews| {
            std::mem::replace(&mut news.concurrency, concurrency) != concurrency
        };
        if session.news.send_if_modified(change) {
            self.round.lock().take();
        }
    }

    pub(super) fn set_stuck(&self, session: &Session, stuck: u16) {
        if session.news.borrow().stuck.unwrap_or(0) != stuck {
            session.news.send_modify(|news| news.stuck = Some(stuck));
            self.round.lock().take();
        }
    }

    /// Drops the sessions that are no longer used here. Returns `None` if none remains.
    pub(super) fn next_round(
        &self,
        brokers: &[String],
        dropped: impl Fn(&str),
    ) -> Option<Arc<Round>> {
        let (now, mut entries) = (Instant::now(), self.entries.lock());
        let mut round = self.round.lock();
        entries.retain(|client, Entry { session, used_at }| {
            if Arc::strong_count(session) > 1 {
                *used_at = now;
            }
            let stays = now - *used_at < limits::SESSION_FOLLOWED_FOR;
            if !stays {
                dropped(client);
                *round = None;
            }
            stays
        });
        round.take_if(|it| it.queries.iter().map(|(broker, _)| broker).ne(brokers));
        let round = round.get_or_insert_with(|| {
            let sessions: Vec<_> = entries.values().map(|it| &*it.session).collect();
            Arc::new(Round::new(brokers, &sessions))
        });
        (!entries.is_empty()).then(|| Arc::clone(round))
    }
}
