//! The identity of this broker's log, and whether the broker has lost an earlier one or its end.
//!
//! [`waybill_protocol::internal::logs`] and `move_marks.rs` have the rules, and `server/logs.rs`
//! asks the other brokers.

use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use tokio::sync::{Notify, SetOnce};
use tracing::{error, info};
use waybill_protocol::internal::job_queue::Placement;
use waybill_protocol::internal::logs::OwnLog;
use waybill_store::{Admit, Batch, Commit, Keyspace, Store, StoreError};

use crate::core::Core;
use crate::error::BrokerError;
use crate::rows::logs::{self, LogsRow, Marks, MovesRow};
use crate::{Broker, BrokerConfig};

pub(crate) struct Identity {
    rows: Mutex<Rows>,
    /// Set once the broker has asked its peers, or if it has none or has met one under this name.
    asked: SetOnce<()>,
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

fn read_row<T: Default + DeserializeOwned>(store: &Store, key: &[u8]) -> Result<T, BrokerError> {
    let Some(value) = store.get(Keyspace::Meta, key)? else { return Ok(T::default()) };
    serde_json::from_slice(&value).map_err(|error| {
        let name = String::from_utf8_lossy(key);
        BrokerError::Internal(format!("row {name} is malformed: {error}"))
    })
}

impl Identity {
    pub(crate) fn load(core: &Core, config: &BrokerConfig) -> Result<Self, BrokerError> {
        let name = config.broker_name.as_str();
        let mut row: LogsRow = read_row(core.state.store(), logs::KEY)?;
        row.moves = read_row(core.state.store(), logs::MOVES_KEY)?;
        row.moves.own = Marks::opened(row.moves.own.latest, core.state.date());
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
        let has_peers = !config.cluster_brokers.is_empty() || !config.takeover_peers.is_empty();
        let must_ask = has_peers && (row.peers.is_empty() || is_renamed);
        Ok(Self {
            asked: if must_ask { SetOnce::new() } else { SetOnce::new_with(Some(())) },
            has_lost: AtomicBool::new(!row.own.lost.is_empty()),
            has_older_peer: AtomicBool::new(false),
            rows: Mutex::new(Rows { current: row, stored }),
            changed: Notify::new(),
        })
    }

    pub(crate) fn own(&self) -> OwnLog {
        self.rows.lock().current.report()
    }

    pub(crate) fn marks(&self) -> Marks {
        self.rows.lock().current.moves.own
    }

    /// Returns whether the broker reports a lost log or a gap.
    pub(crate) fn reports_loss(&self) -> bool {
        self.has_lost() || self.rows.lock().current.moves.missed.is_some()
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
        let _asked_before = self.asked.set(());
    }

    /// Waits until the peers have had their chance to report a loss.
    pub(crate) async fn asked(&self) {
        self.asked.wait().await;
    }

    /// Returns whether the broker has lost its log, or cannot know that yet.
    pub(crate) fn is_in_doubt(&self) -> bool {
        self.has_lost() || !self.asked.initialized()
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
        if self.current.moves != self.stored.moves {
            let value = serde_json::to_vec(&self.current.moves).unwrap_or_default();
            batch.put(Keyspace::Meta, logs::MOVES_KEY, &value);
        }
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
        let core = self.core();
        let now_ms = core.state.date();
        let mut rows = self.identity.rows.lock();
        let before = rows.current.report();
        edit(&mut rows.current);
        for id in &self.effective_config().accepted_log_losses {
            rows.current.accept(id, now_ms);
        }
        if self.gate.known_logs.is_ephemeral() {
            for id in rows.current.own.lost_ids() {
                rows.current.own.accept(&id);
            }
        }
        let own = rows.current.report();
        self.identity.has_lost.store(!own.lost.is_empty(), Ordering::Relaxed);
        let saved = rows.save(core.state.store());
        drop(rows);
        if own != before {
            self.identity.changed.notify_one();
            // The peers know the job queues that this log lacks.
            core.state.exchanges.due.notify_one();
        }
        let losses = own.loss_ids();
        let earlier = before.loss_ids();
        if losses.len() > earlier.len() {
            self.log_loss();
        } else if losses.len() < earlier.len() {
            info!(logs = ?earlier, "the loss of a log is accepted");
        }
        saved
    }

    /// Takes an agreed placement, and marks the log if that is a step of a move from or to here.
    ///
    /// The next barrier makes both durable.
    pub(crate) fn learn_placement(&self, queue: &str, new: &Placement) -> Result<(), BrokerError> {
        let core = self.core();
        let known = core.state.catalog().homes.placement(queue).unwrap_or_default();
        core.state.learn_placement(queue, new)?;
        let is_own_move = |placement: &Placement| {
            !placement.leaving.is_empty() && placement.includes(self.name())
        };
        if new.version > known.version && (is_own_move(&known) || is_own_move(new)) {
            let now_ms = core.state.date();
            // After a failed write, `share_logs` stores the row.
            drop(self.edit_logs(|row| row.mark_move(now_ms)));
            self.identity.changed.notify_one();
        }
        Ok(())
    }

    /// Returns the marks that a peer may hear of, since no crash takes them back.
    pub(crate) async fn durable_marks(&self) -> Option<Marks> {
        let marks = self.identity.marks();
        if marks.latest == 0 {
            return Some(marks);
        }
        let core = self.core();
        core.state.store().barrier().await.ok()?;
        // A write may have failed, or a full disk may have rejected it.
        let stored: MovesRow = read_row(core.state.store(), logs::MOVES_KEY).ok()?;
        Some(Marks { latest: marks.latest.min(stored.own.latest), ..marks })
    }

    /// Describes the loss of this broker's log and its remedies, if there is one.
    pub(crate) fn loss(&self) -> Option<String> {
        let own = self.identity.own();
        let Some(id) = own.lost_ids().into_iter().next() else {
            let id = own.gap?;
            return Some(format!(
                "the broker {} has lost the end of its log, with a move of a job queue, so that \
                 queue's jobs may repeat or be missing; restore a newer backup, restore all \
                 brokers together, or run `waybill broker accept-loss {id}`",
                self.name()
            ));
        };
        Some(format!(
            "the broker {} has lost its log {id}, with the jobs that it had confirmed; bring its \
             volume back, restore a backup, or run `waybill broker accept-loss {id}`",
            self.name()
        ))
    }

    pub(crate) fn log_loss(&self) {
        if let Some(loss) = self.loss() {
            let refuses = self.identity.has_lost() && self.effective_config().refuse_after_log_loss;
            error!(refuses, "{loss}");
        }
    }

    /// Returns why the broker must not serve, if it must not.
    ///
    /// A gap is no such reason, since a restore is the remedy for a broker that refuses.
    pub(crate) fn reason_to_refuse(&self) -> Option<String> {
        if !self.identity.is_in_doubt() || !self.effective_config().refuse_after_log_loss {
            return None;
        }
        if self.identity.has_lost() {
            return self.loss();
        }
        Some("the broker is asking its peers whether it had another log before".to_owned())
    }
}
