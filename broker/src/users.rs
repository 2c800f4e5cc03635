//! Keeps the users that tools manage in the log.
//!
//! A process has one copy of them, in its `Gate`. Every log that it hosts adds its rows to that
//! copy and stores the result, so any one log of a cluster is enough to restore all users.

use std::time::Duration;

use futures::future::try_join_all;
use tracing::warn;
use waybill_ops::access::ManagedUsers;
use waybill_store::{Admit, Batch, Keyspace, Store};

use crate::Broker;
use crate::error::BrokerError;
use crate::rows::meta::{USERS, user_key};

/// Interval between checks for changes that came from other brokers.
const SAVE_INTERVAL: Duration = Duration::from_secs(1);

/// Reads the rows of a log.
pub(crate) fn load(store: &Store) -> Result<ManagedUsers, BrokerError> {
    let rows = store.scan(Keyspace::Meta, USERS)?;
    let rows = rows.iter().map(|(key, value)| (&key[USERS.len()..], &value[..]));
    ManagedUsers::from_rows(rows).map_err(|error| BrokerError::Internal(error.to_string()))
}

/// Returns the writes that turn `stored` into `next`, one batch for each user.
fn writes(stored: &ManagedUsers, next: &ManagedUsers) -> Vec<Batch> {
    let (stored, next) = (stored.records(), next.records());
    let forgotten = stored.keys().filter(|name| !next.contains_key(*name));
    let changed = next.keys().filter(|name| stored.get(*name) != next.get(*name));
    let write = |name: &String| {
        let mut batch = Batch::new();
        match next.get(name) {
            Some(record) => batch.put(Keyspace::Meta, &user_key(name), &record.encode()),
            None => batch.delete(Keyspace::Meta, &user_key(name)),
        }
        batch
    };
    changed.chain(forgotten).map(write).collect()
}

impl Broker {
    /// Changes the users. The change takes effect once it is durable.
    pub(crate) async fn change_users(
        &self,
        change: impl FnOnce(&ManagedUsers, i64) -> Result<ManagedUsers, BrokerError>,
    ) -> Result<(), BrokerError> {
        let mut saved_tag = self.saved_users.lock().await;
        let (core, access) = (self.core(), &self.gate.access);
        core.state.store().admit(Admit::State)?;
        let stored = load(core.state.store())?;
        access.update_managed(|known| known.merged(&stored));
        let next = change(&access.managed(), core.state.date())?;
        // A write that fails may have reached the log all the same.
        *saved_tag = None;
        let commits =
            writes(&stored, &next).into_iter().map(|batch| core.state.store().submit(batch));
        try_join_all(commits.collect::<Vec<_>>()).await?;
        access.update_managed(|known| known.merged(&next));
        *saved_tag = Some(next.tag().to_owned());
        Ok(())
    }

    /// Stores what the process learns from other brokers and logs, until the broker stops.
    pub(crate) async fn keep_users(&self) {
        let pause = || self.stopping().run_until_cancelled(tokio::time::sleep(SAVE_INTERVAL));
        while self.gate.access.is_enabled() && pause().await.is_some() {
            if let Err(error) = self.save_users().await {
                warn!(%error, "cannot store the users that tools manage, retrying");
            }
        }
    }

    /// Also deletes users that the file has taken over, or they would return when it drops them.
    async fn save_users(&self) -> Result<(), BrokerError> {
        let (file, known) =
            (self.gate.access.users().unwrap_or_default(), self.gate.access.managed());
        let names = known.users().map(|(name, _)| name);
        let replaced: Vec<_> = names.filter(|name| file.get(name).is_some()).collect();
        if replaced.is_empty() && self.saved_users.lock().await.as_deref() == Some(known.tag()) {
            return Ok(());
        }
        self.change_users(|users, now_ms| Ok(users.without(replaced.iter().copied(), now_ms)))
            .await?;
        for user in replaced {
            warn!(user, "the users file has replaced a user that tools managed");
        }
        Ok(())
    }
}
