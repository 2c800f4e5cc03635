//! Keeps the tracked leases of sessions equal to those that the brokers list.
//!
//! Each session is in one request that waits at each broker, until the broker has news. So an idle
//! pod costs a broker two requests a minute, and a stop arrives at once.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _};
use tokio::time::{Instant, sleep, sleep_until};
use tokio_util::task::AbortOnDropHandle;
use waybill_protocol::internal::sessions::{SESSIONS_MAX, SessionQuery, SessionState, WAIT_MS_MAX};

use super::followed::{BrokerNews, DueSessions, Session};
use super::shares::SessionShare;
use crate::backend::BackendError;
use crate::limits;
use crate::messaging::Messaging;

/// The end of a request about sessions.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Response {
    /// The broker waits for news, so it can be asked again at once.
    Awaited,
    /// The broker is older, or is stopping.
    Immediate,
    Missing,
}

impl Messaging {
    /// Keeps each broker's news of all followed sessions coming, until it is dropped.
    pub(crate) async fn follow_sessions(self: Arc<Self>) {
        let mut listeners = BTreeMap::<String, AbortOnDropHandle<()>>::new();
        self.followed.added.notified().await;
        loop {
            let brokers = self.sessions.brokers().await;
            for broker in listeners.keys().filter(|broker| !brokers.contains(broker)) {
                self.followed.remove_broker(broker);
            }
            listeners.retain(|broker, _| brokers.contains(broker));
            for broker in brokers {
                listeners.entry(broker).or_insert_with_key(|broker| {
                    let due = self.followed.add_broker(broker);
                    let listening = Arc::clone(&self).listen_to(broker.clone(), due);
                    AbortOnDropHandle::new(tokio::spawn(listening))
                });
            }
            sleep(limits::SESSION_SYNC_PERIOD).await;
            let busy_groups = self.followed.tidy(|client| {
                self.receipts.hand_over(client);
                self.sessions.members().leave(client);
            });
            let Some(busy_groups) = busy_groups else {
                self.followed.added.notified().await;
                continue;
            };
            // A busy worker makes no receive that would refresh its group's job timeout.
            for group in &busy_groups {
                let _refreshing = self.messages.group_config(group, None).now_or_never();
            }
            for SessionShare { client, group, share } in self.followed.shares() {
                self.sessions.members().set_share(&client, &group, share);
            }
        }
    }

    /// Sends one broker a request for the sessions that are due, which are due again at its end.
    async fn listen_to(self: Arc<Self>, broker: String, due: Arc<DueSessions>) {
        let began = Instant::now();
        let mut requests = FuturesUnordered::new();
        // By session, the number of the request that counts. An earlier one may still be waiting.
        let mut latest = HashMap::<Arc<str>, u64>::new();
        let mut number = 0;
        let mut pause = limits::SESSION_GATHERING;
        let mut ask_at = None;
        loop {
            tokio::select! {
                biased;
                () = sleep_until(ask_at.unwrap_or(began)), if ask_at.is_some() => {
                    ask_at = None;
                    // All requests end together, so that their sessions share the next one.
                    let waited_ms = u64::try_from(began.elapsed().as_millis()).unwrap_or(0);
                    let wait_ms = WAIT_MS_MAX - waited_ms % WAIT_MS_MAX;
                    let clients = std::mem::take(&mut *due.clients.lock());
                    let sessions: Vec<_> =
                        clients.iter().filter_map(|client| self.followed.find(client)).collect();
                    for some in sessions.chunks(SESSIONS_MAX) {
                        number += 1;
                        latest.extend(some.iter().map(|one| (Arc::clone(&one.client), number)));
                        let sessions = some.iter().map(|one| one.known_from(&broker)).collect();
                        let request = self.sync(&broker, SessionQuery { sessions, wait_ms });
                        requests.push(request.map(move |response| (number, response)));
                    }
                }
                Some((ended, response)) = requests.next() => {
                    pause = match response {
                        Response::Awaited => limits::SESSION_GATHERING,
                        Response::Immediate | Response::Missing => limits::SESSION_SYNC_PERIOD,
                    };
                    for (client, _) in latest.extract_if(|_, number| *number == ended) {
                        due.add(&client);
                    }
                }
                () = due.added.notified(), if ask_at.is_none() => {
                    ask_at = Some(Instant::now() + pause);
                }
            }
        }
    }

    /// Asks the brokers of its queue about one session now. Returns whether all have answered.
    pub(super) async fn sync_session(&self, session: &Session) -> bool {
        let route = self.messages.routes().known_home(&session.group);
        let brokers = match route.as_ref().and_then(|route| route.home()) {
            Some(placement) => placement.brokers().cloned().collect(),
            None => self.sessions.brokers().await,
        };
        let responses = join_all(brokers.iter().map(|broker| async move {
            let known = session.known_from(broker);
            let version = known.version;
            let response =
                self.sync(broker, SessionQuery { sessions: vec![known], wait_ms: 0 }).await;
            // The waiting request would take a return to its older version for no news.
            if session.known_from(broker).version != version {
                self.followed.ask_again(session, Some(broker));
            }
            response
        }));
        !responses.await.contains(&Response::Missing)
    }

    async fn sync(&self, broker: &str, query: SessionQuery) -> Response {
        let sent_at = Instant::now();
        match self.messages.sync_sessions(broker, &query).await {
            Ok(updates) => {
                // The broker has read the leases at this time or later.
                let waited = Duration::from_millis(updates.waited_ms.unwrap_or(0));
                let asked_at = sent_at + waited.min(sent_at.elapsed());
                updates.sessions.into_iter().for_each(|state| self.apply(broker, state, asked_at));
                if updates.waited_ms.is_some() { Response::Awaited } else { Response::Immediate }
            }
            Err(BackendError::NotSupported) => {
                let clients = query.sessions.iter().map(|known| &known.client);
                for session in clients.filter_map(|client| self.followed.find(client)) {
                    session
                        .record(broker, BrokerNews { is_unsupported: true, ..Default::default() });
                }
                Response::Immediate
            }
            Err(error) => {
                tracing::debug!(broker, %error, "cannot ask for the jobs of sessions");
                Response::Missing
            }
        }
    }

    fn apply(&self, broker: &str, state: SessionState, asked_at: Instant) {
        let SessionState {
            client,
            version,
            concurrency,
            is_connected,
            has_suspects,
            ends_in_ms,
            leases,
            stops,
        } = state;
        let Some(session) = self.followed.find(&client) else { return };
        self.receipts.sync_leases((&client, broker), &leases, asked_at.elapsed());
        let missed = session.missed.lock().set_leases(Instant::now(), broker, &leases);
        self.release_missed(&session, missed);
        let ends_at = ends_in_ms
            .and_then(|ms| asked_at.checked_add(Duration::from_millis(ms.unsigned_abs())));
        let is_unsupported = false;
        session.record(
            broker,
            BrokerNews {
                version,
                concurrency,
                is_connected,
                leases: leases.len(),
                has_suspects,
                is_unsupported,
                ends_at,
                stops,
            },
        );
    }
}
