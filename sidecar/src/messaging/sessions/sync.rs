//! Keeps the tracked leases of sessions equal to those that the brokers list.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt as _;
use futures::future::join_all;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};
use waybill_protocol::internal::sessions::{SessionQuery, SessionState};
use waybill_protocol::remoting::JsonBody as _;

use super::followed::{BrokerNews, Session, query};
use super::shares::SessionShare;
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
            let round = self.followed.next_round(&brokers, |client| {
                self.receipts.hand_over(client);
                self.sessions.members().leave(client);
            });
            let Some(round) = round else {
                self.followed.added.notified().await;
                continue;
            };
            // A busy worker makes no receive that would refresh its group's job timeout.
            for group in &round.busy_groups {
                let _refreshing = self.messages.group_config(group, None).now_or_never();
            }
            for SessionShare { client, group, share } in &round.shares {
                self.sessions.members().set_share(client, group, *share);
            }
            rounds.retain(|_, round| !round.is_finished());
            for (broker, queries) in &round.queries {
                rounds.entry(broker.clone()).or_insert_with(|| {
                    tokio::spawn(Arc::clone(&self).sync_all(broker.clone(), queries.clone()))
                });
            }
        }
    }

    async fn sync_all(self: Arc<Self>, broker: String, queries: Vec<Bytes>) {
        for query in queries {
            self.sync(&broker, query).await;
        }
    }

    /// Asks all brokers about one session now. Returns whether all have answered.
    pub(super) async fn sync_session(&self, session: &Session) -> bool {
        let brokers = self.sessions.brokers().await;
        let answers = join_all(brokers.iter().map(|it| self.sync(it, query(it, &[session])))).await;
        !answers.contains(&false)
    }

    async fn sync(&self, broker: &str, query: Bytes) -> bool {
        let asked_at = Instant::now();
        match self.messages.sync_sessions(broker, query.clone()).await {
            Ok(updates) => {
                updates.sessions.into_iter().for_each(|it| self.apply(broker, it, asked_at))
            }
            Err(BackendError::NotSupported) => {
                let query = SessionQuery::from_json(&query).unwrap_or_default();
                for session in query.sessions.iter().filter_map(|it| self.followed.find(&it.client))
                {
                    self.followed.record(
                        &session,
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
        self.followed.record(
            &session,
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
