//! One connection. It runs one call at a time, so that each warning belongs to a known call.

use std::future::poll_fn;
use std::hash::{BuildHasher, RandomState};
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use tokio_postgres::error::{Severity, SqlState};
use tokio_postgres::tls::MakeTlsConnect;
use tokio_postgres::types::Type;
use tokio_postgres::{AsyncMessage, Client, Connection, Error, Row, Socket, Statement};
use tokio_postgres_rustls::MakeRustlsConnect;
use waybill_postgres::{Endpoint, Login};

use super::errors::{classify, rejected, unavailable};
use super::facts::{FACTS, Facts, HISTORY, History};
use super::statements::{Call, Parameter, first_column};
use crate::bucket::interface::ObjectError;
use crate::bucket::options::Replication;

/// A call that took this long may have waited for a standby that was then given up.
const SUSPECT_WAIT: Duration = Duration::from_millis(250);

pub(super) struct Session {
    // Dropped before `wire`, which then takes its leave of the server.
    client: Client,
    wire: Wire,
    /// Only puts are prepared. A plan that reads would outlive the table's size that it suits.
    put: Option<Statement>,
    /// Behind a pooler, the name of a statement may mean another client's, for another table.
    can_prepare: bool,
    replication: Replication,
    pub(super) facts: Arc<Facts>,
    pub(super) is_new: bool,
    pub(super) has_checked_table: bool,
    pub(super) used_at: Instant,
}

impl Session {
    /// Connects to a server, and refuses it unless it is a primary that keeps what it confirms.
    pub(super) async fn open(
        login: &Login,
        replication: Replication,
        endpoint: &Endpoint,
    ) -> Result<Self, ObjectError> {
        let (config, tls) = login
            .settings(endpoint)
            .map_err(|it| ObjectError::Rejected(format!("{}: {}", it.key, it.reason)))?;
        let (client, connection) = config.connect(tls).await.map_err(classify)?;
        let mut wire = Wire { connection, warning: None, has_ended: false };
        let tag = format!("/* waybill {:016x} */", RandomState::new().hash_one(0));
        let (text, asked_at) = (format!("{tag}{FACTS}"), Instant::now());
        let name = config.get_application_name();
        let rows = wire
            .drive(client.query_typed(&text, &[(&name, Type::TEXT)]))
            .await?
            .map_err(classify)?;
        if first_column(&rows, "is_read_only")? {
            return Err(unavailable("the server is a standby, or read-only"));
        }
        check_durability(&rows, replication)?;
        let history = match wire.drive(client.query_typed(HISTORY, &[])).await? {
            Ok(rows) => Some(History {
                system: first_column(&rows, "system_identifier")?,
                timeline: first_column(&rows, "timeline")?,
            }),
            Err(error) if is_withheld(&error) => None,
            Err(error) => return Err(classify(error)),
        };
        Ok(Self {
            client,
            wire,
            put: None,
            can_prepare: first_column(&rows, "is_direct")?,
            replication,
            facts: Arc::new(Facts::read(&rows, history, tag, asked_at)?),
            is_new: true,
            has_checked_table: false,
            used_at: Instant::now(),
        })
    }

    /// Returns false if the server has closed the idle connection.
    pub(super) fn is_open(&mut self) -> bool {
        self.wire.poll(&mut Context::from_waker(Waker::noop()));
        !self.wire.has_ended
    }

    /// Runs a query, without any check of its commit.
    pub(super) async fn ask(
        &mut self,
        text: &str,
        parameters: &[Parameter<'_>],
    ) -> Result<Vec<Row>, ObjectError> {
        let text = format!("{}{text}", self.facts.tag);
        self.wire.drive(self.client.query_typed(&text, parameters)).await?.map_err(classify)
    }

    /// Runs a script likewise. It is no error if another process has created a table first.
    pub(super) async fn execute(&mut self, script: &str) -> Result<(), ObjectError> {
        let script = format!("{}{script}", self.facts.tag);
        match self.wire.drive(self.client.batch_execute(&script)).await? {
            Err(error) if error.code() != Some(&SqlState::DUPLICATE_TABLE) => Err(classify(error)),
            _ => Ok(()),
        }
    }

    /// Returns the rows of a call once its commit is as safe as the configuration demands.
    pub(super) async fn call(&mut self, table: &str, call: &Call) -> Result<Vec<Row>, ObjectError> {
        let began = Instant::now();
        let rows = self.commit(table, call).await?;
        // Emptying synchronous_standby_names ends all waits silently. Only a later call sees it.
        if began.elapsed() >= SUSPECT_WAIT && self.replication == Replication::Standby {
            self.commit(table, &Call::Barrier).await?;
        }
        Ok(rows)
    }

    async fn commit(&mut self, table: &str, call: &Call) -> Result<Vec<Row>, ObjectError> {
        self.wire.warning = None;
        let rows = self.query(table, call).await?;
        if let Some(warning) = self.wire.warning.take() {
            let text = format!("the commit may not have reached a standby: {warning}");
            return Err(ObjectError::Unavailable(text));
        }
        check_durability(&rows, self.replication)?;
        Ok(rows)
    }

    /// Rows arrive before the commit. Both ways of querying return only after it.
    pub(super) async fn query(
        &mut self,
        table: &str,
        call: &Call,
    ) -> Result<Vec<Row>, ObjectError> {
        let (Self { client, wire, put, can_prepare, facts, .. }, body) = (&mut *self, call.body());
        let parameters = call.parameters(&table, &body);
        if *can_prepare && matches!(call, Call::Create { .. }) {
            let (values, types): (Vec<_>, Vec<_>) = parameters.iter().cloned().unzip();
            let prepared = async {
                let statement = match put.take() {
                    Some(statement) => statement,
                    None => {
                        client
                            .prepare_typed(&(facts.tag.clone() + &call.text(table)), &types)
                            .await?
                    }
                };
                client.query(&*put.insert(statement), &values).await
            };
            match wire.drive(prepared).await? {
                Err(error) if is_from_pooler(&error) => *can_prepare = false,
                result => return result.map_err(classify),
            }
        }
        self.ask(&call.text(table), &parameters).await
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
    // Neon runs without fsync, because a commit waits for its storage servers instead.
    if replication != Replication::Storage && !first_column::<bool>(rows, "has_fsync")? {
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
