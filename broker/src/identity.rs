//! The identity of this broker's log, and whether the broker has lost an earlier one.
//!
//! [`waybill_protocol::internal::logs`] has the rules, and `server/logs.rs` asks the other brokers.

use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use tokio::sync::Notify;
use tracing::{error, info};
use waybill_protocol::internal::logs::OwnLog;
use waybill_store::{Admit, Batch, Commit, Keyspace, Store, StoreError};

use crate::Broker;
use crate::core::Core;
use crate::error::BrokerError;
use crate::rows::logs::{self, LogsRow};

pub(crate) struct Identity {
    rows: Mutex<Rows>,
    /// Whether the broker has asked its peers since its start, or has met one under this name.
    has_asked: AtomicBool,
    /// Spares each request the lock.
    has_lost: AtomicBool,
    /// Whether a peer has last answered as a release up to 0.4.0 does.
    has_older_peer: AtomicBool,
    /// Signals that the peers must be told again, or that they may be others.
    pub(crate) changed: Notify,
}

struct Rows {
    current: LogsRow,
    /// It lags behind while the disk is full.
    stored: LogsRow,
}

impl Identity {
    pub(crate) fn load(core: &Core, name: &str) -> Result<Self, BrokerError> {
        let mut row = match core.state.store().get(Keyspace::Meta, logs::KEY)? {
            Some(value) => serde_json::from_slice(&value).map_err(|error| {
                BrokerError::Internal(format!("row logs is malformed: {error}"))
            })?,
            None => LogsRow::default(),
        };
        if row.own.record.id.is_empty() {
            row.own.record.id = core.append.recall_key.log_id();
        }
        if row.broker.is_empty() {
            name.clone_into(&mut row.broker);
        }
        let stored = row.clone();
        // A loss belongs to a name. After volumes were mixed up, it must not follow one of them back
        // to its own broker, and only the peers know which log the present name should have.
        let is_renamed = row.broker != name;
        if is_renamed {
            name.clone_into(&mut row.broker);
            row.own.lost.clear();
        }
        Ok(Self {
            has_asked: AtomicBool::new(!row.peers.is_empty() && !is_renamed),
            has_lost: AtomicBool::new(!row.own.lost.is_empty()),
            has_older_peer: AtomicBool::new(false),
            rows: Mutex::new(Rows { current: row, stored }),
            changed: Notify::new(),
        })
    }

    pub(crate) fn own(&self) -> OwnLog {
        self.rows.lock().current.own.clone()
    }

    pub(crate) fn has_lost(&self) -> bool {
        self.has_lost.load(Ordering::Relaxed)
    }

    pub(crate) fn has_older_peer(&self) -> bool {
        self.has_older_peer.load(Ordering::Relaxed)
    }

    pub(crate) fn set_older_peer(&self, has_any: bool) {
        self.has_older_peer.store(has_any, Ordering::Relaxed);
    }

    pub(crate) fn note_asked(&self) {
        self.has_asked.store(true, Ordering::Relaxed);
    }
}

impl Rows {
    fn save(&mut self, store: &Store) -> Result<Option<Commit>, StoreError> {
        if self.current == self.stored {
            return Ok(None);
        }
        store.admit(Admit::State)?;
        let mut batch = Batch::new();
        batch.put(
            Keyspace::Meta,
            logs::KEY,
            &serde_json::to_vec(&self.current).unwrap_or_default(),
        );
        self.stored = self.current.clone();
        Ok(Some(store.submit(batch)))
    }
}

impl Broker {
    /// Changes what the broker knows about logs, and returns the write of that.
    ///
    /// # Errors
    /// The store rejects writes. The change holds in memory, and the next call stores it.
    pub(crate) fn edit_logs(
        &self,
        edit: impl FnOnce(&mut LogsRow),
    ) -> Result<Option<Commit>, StoreError> {
        let mut rows = self.identity.rows.lock();
        let before = rows.current.own.clone();
        edit(&mut rows.current);
        for id in &self.effective_config().accepted_log_losses {
            rows.current.own.accept(id);
        }
        if self.gate.known_logs.is_ephemeral() {
            for id in rows.current.own.lost_ids() {
                rows.current.own.accept(&id);
            }
        }
        let own = rows.current.own.clone();
        self.identity.has_lost.store(!own.lost.is_empty(), Ordering::Relaxed);
        let saved = rows.save(self.core().state.store());
        drop(rows);
        if own != before {
            self.identity.changed.notify_one();
        }
        if own.lost.len() > before.lost.len() {
            self.log_loss();
        } else if own.lost.len() < before.lost.len() {
            info!(logs = ?before.lost_ids(), "the loss of a log is accepted");
        }
        saved
    }

    /// Describes the loss of this broker's log and its remedies, if there is one.
    pub(crate) fn loss(&self) -> Option<String> {
        let id = self.identity.own().lost_ids().into_iter().next()?;
        Some(format!(
            "the broker {} has lost its log {id}, with the jobs that it had confirmed; bring its \
             volume back, restore a backup, or run `waybill broker accept-loss {id}`",
            self.name()
        ))
    }

    pub(crate) fn log_loss(&self) {
        if let Some(loss) = self.loss() {
            error!(refuses = self.effective_config().refuse_after_log_loss, "{loss}");
        }
    }

    /// Returns why `refuseAfterLogLoss` keeps the broker from serving, if it does.
    pub(crate) fn reason_to_refuse(&self) -> Option<String> {
        if !self.identity.has_lost() && self.identity.has_asked.load(Ordering::Relaxed) {
            return None;
        }
        let config = self.effective_config();
        if !config.refuse_after_log_loss {
            return None;
        }
        if self.identity.has_lost() {
            return self.loss();
        }
        if config.cluster_brokers.is_empty() && config.takeover_peers.is_empty() {
            return None;
        }
        Some("the broker is asking its peers whether it had another log before".to_owned())
    }
}
