//! Keeps the tracked leases of sessions equal to those that the brokers list.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::join_all;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};
use waybill_protocol::internal::sessions::{
    KnownSession, SESSIONS_MAX, SessionQuery, SessionState,
};

use super::followed::{BrokerNews, Session};
use crate::backend::BackendError;
use crate::limits;
use crate::messaging::Messaging;

impl Messaging {
    /// Asks each broker about all followed sessions, until it is dropped.
    pub(crate) async fn follow_sessions(self: Arc<Self>) {
        // One round at a time for each broker, so that a silent one delays no other.
        let mut rounds: HashMap<String, JoinHandle<()>> = HashMap::new();
        self.followed.added.notified().await;
        loop {
            sleep(limits::SESSION_SYNC_PERIOD).await;
            let brokers = self.sessions.brokers().await;
            let busy_groups = self.followed.sweep(&brokers, |client| {
                self.receipts.hand_over(client);
                self.sessions.members().leave(client);
            });
            let Some(busy_groups) = busy_groups else {
                self.followed.added.notified().await;
                continue;
            };
            // A busy worker makes no receive that would refresh its group's job timeout.
            for group in busy_groups {
                let _refreshing = self.messages.group_config(&group, None).now_or_never();
            }
            rounds.retain(|_, round| !round.is_finished());
            for broker in brokers {
                let begin =
                    |broker: &String| tokio::spawn(Arc::clone(&self).sync_all(broker.clone()));
                rounds.entry(broker).or_insert_with_key(begin);
            }
        }
    }

    async fn sync_all(self: Arc<Self>, broker: String) {
        let mut rest = self.followed.known_from(&broker);
        while !rest.is_empty() {
            self.sync(&broker, rest.split_off(rest.len().saturating_sub(SESSIONS_MAX))).await;
        }
    }

    /// Asks all brokers about one session now. Returns whether all have answered.
    pub(super) async fn sync_session(&self, session: &Session) -> bool {
        let brokers = self.sessions.brokers().await;
        let answers =
            join_all(brokers.iter().map(|it| self.sync(it, vec![session.known_from(it)]))).await;
        !answers.contains(&false)
    }

    async fn sync(&self, broker: &str, sessions: Vec<KnownSession>) -> bool {
        let (asked_at, query) = (Instant::now(), SessionQuery { sessions });
        match self.messages.sync_sessions(broker, &query).await {
            Ok(updates) => {
                updates.sessions.into_iter().for_each(|it| self.apply(broker, it, asked_at))
            }
            Err(BackendError::NotSupported) => {
                for session in query.sessions.iter().filter_map(|it| self.followed.find(&it.client))
                {
                    session.record(
                        broker,
                        BrokerNews { is_unsupported: true, ..BrokerNews::default() },
                    );
                }
            }
            Err(error) => {
                tracing::debug!(broker, %error, "cannot ask for the jobs of sessions");
                return false;
            }
        }
        true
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
                has_jobs: !leases.is_empty(),
                has_suspects,
                is_unsupported,
                ends_at,
                stops,
            },
        );
    }
}
