//! One connection. It runs one call at a time, so that each warning belongs to a known call.

use std::future::poll_fn;
use std::pin::pin;
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use tokio_postgres::error::{Severity, SqlState};
use tokio_postgres::tls::MakeTlsConnect;
use tokio_postgres::{AsyncMessage, Client, Connection, Error, Row, Socket, Statement};
use tokio_postgres_rustls::MakeRustlsConnect;
use waybill_ops::config::broker::PostgresHost;

use super::errors::{classify, rejected, unavailable};
use super::login::Login;
use super::statements::{CREATE_TABLE, Call, FACTS, HIDDEN_TABLE, HISTORY, first_column};
use crate::bucket::interface::ObjectError;
use crate::bucket::options::Replication;

/// A call that took this long may have waited for a standby that was then given up.
const SUSPECT_WAIT: Duration = Duration::from_millis(250);

/// The state of a server when a connection was opened.
#[derive(Debug, Clone, Copy)]
pub(super) struct Facts {
    /// `None` if the server withholds it.
    pub(super) history: Option<History>,
    pub(super) is_synchronous: bool,
    /// The connected standbys. An ordinary role cannot see which are synchronous.
    pub(super) standbys: i64,
    /// Whether a backend of this role waits for a standby or a lock.
    pub(super) has_waiters: bool,
    pub(super) has_autovacuum: bool,
    pub(super) has_table: bool,
}

impl Facts {
    pub(super) fn lacks_standby(&self) -> bool {
        self.is_synchronous && self.standbys == 0
    }
}

/// Names a primary: its cluster, and the number that each promotion raises.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct History {
    pub(super) system: i64,
    pub(super) timeline: i64,
}

pub(super) struct Session {
    // Dropped before `wire`, which then takes its leave of the server.
    client: Client,
    wire: Wire,
    /// Only puts are prepared. A plan that reads would outlive the table's size that it suits.
    put: Option<Statement>,
    can_prepare: bool,
    replication: Replication,
    pub(super) facts: Facts,
    pub(super) used_at: Instant,
}

impl Session {
    /// Connects to a server, and refuses it unless it is a primary that keeps what it confirms.
    pub(super) async fn open(login: &Login, host: &PostgresHost) -> Result<Self, ObjectError> {
        let (config, tls) = login
            .settings(host)
            .map_err(|it| ObjectError::Rejected(format!("{}: {}", it.key, it.reason)))?;
        let (client, connection) = config.connect(tls).await.map_err(classify)?;
        let mut wire = Wire { connection, warning: None, has_ended: false };
        let rows = wire.drive(client.query_typed(FACTS, &[])).await?.map_err(classify)?;
        if first_column(&rows, "is_read_only")? {
            return Err(unavailable("the server is a standby, or read-only"));
        }
        check_durability(&rows, login.replication)?;
        check_table(&rows)?;
        let history = match wire.drive(client.query_typed(HISTORY, &[])).await? {
            Ok(rows) => Some(History {
                system: first_column(&rows, "system_identifier")?,
                timeline: first_column(&rows, "timeline")?,
            }),
            Err(error) if is_withheld(&error) => None,
            Err(error) => return Err(classify(error)),
        };
        let facts = Facts {
            history,
            is_synchronous: first_column(&rows, "is_synchronous")?,
            standbys: first_column(&rows, "standbys")?,
            has_waiters: first_column(&rows, "has_waiters")?,
            has_autovacuum: first_column(&rows, "has_autovacuum")?,
            has_table: first_column(&rows, "has_table")?,
        };
        let (replication, used_at) = (login.replication, Instant::now());
        Ok(Self { client, wire, put: None, can_prepare: true, replication, facts, used_at })
    }

    /// Returns false if the server has closed the idle connection.
    pub(super) fn is_open(&mut self) -> bool {
        self.wire.poll(&mut Context::from_waker(Waker::noop()));
        !self.wire.has_ended
    }

    /// Fails if the table only seems to be missing.
    pub(super) async fn refuse_hidden_table(&mut self) -> Result<(), ObjectError> {
        // A second table would begin an empty log, and could not fence the owner of the first.
        let hidden = self.wire.drive(self.client.query_typed(HIDDEN_TABLE, &[])).await?;
        let hidden = hidden.map_err(classify)?;
        if !hidden.is_empty() {
            let name: &str = first_column(&hidden, "name")?;
            return Err(ObjectError::Rejected(format!(
                "the table {name} exists, but the role's search_path does not reach it; restore \
                 that path and USAGE on the schema, or choose a schema with \
                 options=-csearch_path%3DSCHEMA in objectStoreUrl"
            )));
        }
        Ok(())
    }

    /// Needs no fence, because that of the next call covers it.
    pub(super) async fn create_table(&mut self) -> Result<(), ObjectError> {
        match self.wire.drive(self.client.batch_execute(CREATE_TABLE)).await? {
            Err(error) if error.code() != Some(&SqlState::DUPLICATE_TABLE) => Err(classify(error)),
            _ => Ok(()),
        }
    }

    /// Returns the rows of a call once its commit is as safe as the configuration demands.
    pub(super) async fn call(&mut self, call: &Call) -> Result<Vec<Row>, ObjectError> {
        let began = Instant::now();
        let rows = self.commit(call).await?;
        // Emptying synchronous_standby_names ends all waits silently. Only a later call sees it.
        if began.elapsed() >= SUSPECT_WAIT && self.replication == Replication::Standby {
            self.commit(&Call::Barrier).await?;
        }
        self.used_at = Instant::now();
        Ok(rows)
    }

    async fn commit(&mut self, call: &Call) -> Result<Vec<Row>, ObjectError> {
        self.wire.warning = None;
        let rows = self.query(call).await?;
        if let Some(warning) = self.wire.warning.take() {
            let text = format!("the commit may not have reached a standby: {warning}");
            return Err(ObjectError::Unavailable(text));
        }
        check_durability(&rows, self.replication)?;
        Ok(rows)
    }

    /// Rows arrive before the commit. Both ways of querying return only after it.
    async fn query(&mut self, call: &Call) -> Result<Vec<Row>, ObjectError> {
        let (Self { client, wire, put, can_prepare, .. }, body) = (self, call.body());
        let parameters = call.parameters(&body);
        if *can_prepare && matches!(call, Call::Create { .. }) {
            let (values, types): (Vec<_>, Vec<_>) = parameters.iter().cloned().unzip();
            let prepared = async {
                let statement = match put.take() {
                    Some(statement) => statement,
                    None => client.prepare_typed(call.text(), &types).await?,
                };
                client.query(&*put.insert(statement), &values).await
            };
            match wire.drive(prepared).await? {
                Err(error) if is_from_pooler(&error) => *can_prepare = false,
                result => return result.map_err(classify),
            }
        }
        wire.drive(client.query_typed(call.text(), &parameters)).await?.map_err(classify)
    }
}

/// Returns whether a prepared statement failed because a pooler changed the backend.
fn is_from_pooler(error: &Error) -> bool {
    let codes = [SqlState::UNDEFINED_PSTATEMENT, SqlState::DUPLICATE_PSTATEMENT];
    error.code().is_some_and(|code| codes.contains(code))
}

/// Returns whether a function is unsupported, forbidden or switched off, as at hosted services.
fn is_withheld(error: &Error) -> bool {
    matches!(error.code().and_then(|code| code.code().get(..2)), Some("0A" | "42" | "55"))
}

fn check_durability(rows: &[Row], replication: Replication) -> Result<(), ObjectError> {
    if !first_column::<bool>(rows, "has_fsync")? {
        return Err(rejected("fsync is off, so a crash would lose confirmed messages; turn it on"));
    }
    if replication == Replication::Standby && !first_column::<bool>(rows, "is_synchronous")? {
        return Err(rejected(
            "the server has no synchronous standby, so a failover would lose confirmed messages; \
             set synchronous_standby_names, or set objectStoreReplication to storage if its disk \
             is replicated, or to none if it is one machine",
        ));
    }
    Ok(())
}

fn check_table(rows: &[Row]) -> Result<(), ObjectError> {
    if first_column(rows, "is_unlogged")? {
        return Err(rejected(
            "the table is unlogged, so a crash would empty it; run ALTER TABLE waybill_objects \
             SET LOGGED",
        ));
    }
    if first_column(rows, "is_missorted")? {
        return Err(rejected(
            "the table does not sort names by bytes; run ALTER TABLE waybill_objects ALTER name \
             TYPE text COLLATE \"C\"",
        ));
    }
    Ok(())
}

/// The socket's half of a connection. Awaiting it, as is usual, would only log warnings.
struct Wire {
    connection: Connection<Socket, <MakeRustlsConnect as MakeTlsConnect<Socket>>::Stream>,
    warning: Option<String>,
    has_ended: bool,
}

impl Wire {
    /// Moves bytes until `request` is done. A warning arrives before the end of its response.
    async fn drive<T>(&mut self, request: impl Future<Output = T>) -> Result<T, ObjectError> {
        let mut request = pin!(request);
        poll_fn(|context| {
            // The request comes first, so that it leaves in the same pass.
            if let Poll::Ready(response) = request.as_mut().poll(context) {
                return Poll::Ready(Ok(response));
            }
            self.poll(context);
            match request.as_mut().poll(context) {
                Poll::Pending if self.has_ended => {
                    Poll::Ready(Err(unavailable("the connection was lost")))
                }
                poll => poll.map(Ok),
            }
        })
        .await
    }

    fn poll(&mut self, context: &mut Context<'_>) {
        while !self.has_ended {
            match self.connection.poll_message(context) {
                Poll::Pending => return,
                Poll::Ready(Some(Ok(AsyncMessage::Notice(notice)))) => {
                    // The text may be translated, and the code is that of any warning.
                    if notice.parsed_severity().is_none_or(|it| it == Severity::Warning) {
                        self.warning = Some(notice.message().to_owned());
                    }
                }
                Poll::Ready(Some(Ok(_))) => {}
                Poll::Ready(_) => self.has_ended = true,
            }
        }
    }
}

impl Drop for Wire {
    fn drop(&mut self) {
        self.poll(&mut Context::from_waker(Waker::noop()));
    }
}
