//! The state of a server when a connection was opened, and what it means for confirmed messages.

use std::time::{Instant, SystemTime};

use tokio_postgres::Row;

use super::statements::first_column;
use crate::bucket::interface::ObjectError;
use crate::bucket::options::Replication;

/// Commits nothing, so it is answered without a standby too. `$1` is the `application_name` of the
/// login, which a pooler either drops or applies with `SET`.
pub(super) const FACTS: &str = "
WITH own AS (SELECT * FROM pg_stat_activity WHERE usename = session_user)
SELECT current_setting('transaction_read_only')::bool AS is_read_only,
  names <> '' AS is_synchronous,
  current_setting('fsync')::bool AS has_fsync,
  current_setting('full_page_writes')::bool AS has_full_pages,
  current_setting('autovacuum')::bool AS has_autovacuum,
  current_setting('wal_level') = 'logical' AS can_capture,
  pg_postmaster_start_time() AS started,
  (SELECT count(*) FROM pg_stat_replication) AS standbys,
  EXISTS (SELECT FROM pg_stat_replication r JOIN pg_stat_activity a USING (pid)
    WHERE (a.datid IS NOT NULL OR r.application_name ~ 'receive_?wal')
      AND regexp_split_to_array(lower(names), '[ ,()\"]+')
        && ARRAY['*', nullif(lower(r.application_name), '')]) AS has_false_standby,
  EXISTS (SELECT FROM own WHERE wait_event = 'SyncRep' OR wait_event_type = 'Lock') AS has_waiters,
  EXISTS (SELECT FROM own WHERE wait_event = 'SyncRep'
    AND query_start < now() - interval '1 s') AS awaits_standby,
  ARRAY (SELECT left(query, 40) FROM own
    WHERE state <> 'idle' AND query LIKE '/* waybill %') AS running,
  EXISTS (SELECT FROM pg_settings
    WHERE name = 'application_name' AND source = 'client' AND setting = $1) AS is_direct
FROM current_setting('synchronous_standby_names') AS names";

pub(super) const HISTORY: &str = "
SELECT system_identifier,
  ('x' || left(pg_walfile_name(pg_current_wal_lsn()), 8))::bit(32)::int8 AS timeline
FROM pg_control_system()";

/// Names a primary: its cluster, and the number that each promotion raises.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct History {
    pub(super) system: i64,
    pub(super) timeline: i64,
}

#[derive(Debug)]
pub(super) struct Facts {
    /// The comment that begins each statement of this connection. Unlike the id of a backend, it
    /// identifies a call behind a pooler too.
    pub(super) tag: String,
    pub(super) asked_at: Instant,
    /// `None` if the server withholds it.
    pub(super) history: Option<History>,
    pub(super) started: SystemTime,
    /// Whether a backend of this role waits for a standby or a lock.
    pub(super) has_waiters: bool,
    /// The beginnings of the tagged statements in progress.
    running: Vec<String>,
    is_synchronous: bool,
    /// The connected standbys. An ordinary role cannot see which are synchronous.
    standbys: i64,
    awaits_standby: bool,
    /// Whether a reader of the WAL that cannot be promoted may confirm commits.
    has_false_standby: bool,
    has_fsync: bool,
    has_full_pages: bool,
    has_autovacuum: bool,
    can_capture: bool,
}

impl Facts {
    /// Reads the response to [`FACTS`].
    pub(super) fn read(
        rows: &[Row],
        history: Option<History>,
        tag: String,
        asked_at: Instant,
    ) -> Result<Self, ObjectError> {
        Ok(Self {
            tag,
            asked_at,
            history,
            started: first_column(rows, "started")?,
            has_waiters: first_column(rows, "has_waiters")?,
            running: first_column(rows, "running")?,
            is_synchronous: first_column(rows, "is_synchronous")?,
            standbys: first_column(rows, "standbys")?,
            awaits_standby: first_column(rows, "awaits_standby")?,
            has_false_standby: first_column(rows, "has_false_standby")?,
            has_fsync: first_column(rows, "has_fsync")?,
            has_full_pages: first_column(rows, "has_full_pages")?,
            has_autovacuum: first_column(rows, "has_autovacuum")?,
            can_capture: first_column(rows, "can_capture")?,
        })
    }

    pub(super) fn lacks_standby(&self) -> bool {
        self.is_synchronous && self.standbys == 0
    }

    /// Returns whether no backend works for another connection. A server that does not even show
    /// the query for these facts proves nothing.
    pub(super) fn lacks_call_of(&self, other: &Self) -> bool {
        let is_running = |tag: &str| self.running.iter().any(|text| text.starts_with(tag));
        is_running(&self.tag) && !is_running(&other.tag)
    }

    pub(super) fn standby_problem(&self) -> Option<&'static str> {
        if self.lacks_standby() {
            return Some(
                "commits wait for a synchronous standby, but none is connected; start one",
            );
        }
        self.awaits_standby.then_some(
            "commits wait for a synchronous standby, but none confirms them; compare \
             synchronous_standby_names with application_name and the lag in pg_stat_replication",
        )
    }

    /// Says what a confirmed commit is worth, and what else an operator should know.
    pub(super) fn advice(&self, replication: Replication) -> Vec<&'static str> {
        let remarks = [
            (true, self.guarantee(replication)),
            (
                self.is_synchronous && self.standbys == 1 && self.has_fsync,
                "Only one standby is connected, so the loss of either server stops sends.",
            ),
            (
                !self.has_autovacuum,
                "autovacuum is off, so the table will grow without limit: turn it on.",
            ),
            (
                self.can_capture,
                "wal_level is logical: change capture in this database sees an empty message with \
                 the prefix waybill for each read. Filter it out, or use another database.",
            ),
        ];
        remarks.into_iter().filter_map(|(applies, text)| applies.then_some(text)).collect()
    }

    fn guarantee(&self, replication: Replication) -> &'static str {
        if !self.has_fsync {
            "fsync is off. A crash loses confirmed messages, unless the service stores the WAL \
             elsewhere, as Neon does. That cannot be tested from here."
        } else if self.has_false_standby {
            "synchronous_standby_names also matches a logical subscriber or a WAL archiver, so a \
             failover can lose confirmed messages: name only the standbys there."
        } else if !self.has_full_pages && replication != Replication::Storage {
            "full_page_writes is off, so a crash can damage the table, unless the file system \
             writes pages atomically: turn it on."
        } else if self.is_synchronous {
            "Each commit waits for a synchronous standby. Confirmed messages survive the loss of \
             the primary, if a failover promotes a standby that has every commit."
        } else if replication == Replication::Storage {
            "No commit waits for a standby. Confirmed messages are as safe as the storage below \
             the server, which cannot be tested from here."
        } else {
            "No commit waits for a standby. Confirmed messages survive a restart of the server, \
             but neither the loss of its disk nor a failover."
        }
    }
}
