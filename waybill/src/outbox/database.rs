//! Connections to the application's database.
//!
//! They use no prepared statement, and no lock or setting of a session, so they pass any pooler.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::task::JoinHandle;
use tokio::time::timeout;
use tokio_postgres::types::{FromSql, ToSql, Type};
use tokio_postgres::{Client, Row};
use waybill_postgres::{
    Endpoint, Error, Login, Password, SettingNames, classify, find_primary, server_text,
};

use super::schema::Schema;
use super::url;
use crate::failure::Failure;

const URL_VARIABLE: &str = "WAYBILL_OUTBOX_URL";
const NAMES: SettingNames = SettingNames {
    url: "the URL",
    credentials: "the URL, --database-credentials or PGPASSWORD",
    ca: "--database-ca",
    schema: "--schema",
};
/// A deposed primary may go on answering, so a connection is replaced at this age.
const AGE_MAX: Duration = Duration::from_secs(60);
const ROLE: &str = "
SELECT current_setting('transaction_read_only')::bool,
  current_setting('synchronous_standby_names') <> '' AND NOT EXISTS (SELECT FROM pg_stat_replication)";

pub(super) type Parameter<'a> = (&'a (dyn ToSql + Sync), Type);

#[derive(Debug, clap::Args)]
pub(super) struct SchemaOption {
    /// The schema with the outbox's function and tables
    #[arg(long, value_name = "NAME", default_value = "waybill", value_parser = Schema::parse)]
    pub(super) schema: Schema,
}

#[derive(Debug, clap::Args)]
pub(super) struct DatabaseOptions {
    /// The application's database, as postgres://user:password@host/database, with commas between
    /// several hosts; by default WAYBILL_OUTBOX_URL
    url: Option<String>,
    #[command(flatten)]
    schema: SchemaOption,
    /// A file with the password, or a mounted Secret with username and password. By default, the
    /// password is that of the URL, or PGPASSWORD
    #[arg(long, value_name = "PATH")]
    database_credentials: Option<PathBuf>,
    /// PEM file with the authorities of the database's certificate; by default, the system's
    #[arg(long, value_name = "FILE")]
    database_ca: Option<PathBuf>,
}

pub(super) struct Database {
    pub(super) schema: Schema,
    login: Login,
    last_primary: Mutex<Option<Endpoint>>,
}

impl Database {
    /// Checks the options, without connecting.
    pub(super) fn new(options: DatabaseOptions) -> Result<Arc<Self>, Failure> {
        let variable = |name| std::env::var(name).ok().filter(|value| !value.is_empty());
        let Some(text) = options.url.or_else(|| variable(URL_VARIABLE)) else {
            let hint =
                format!("postgres://user@host/database, as an argument or in {URL_VARIABLE}");
            return Err(Failure::usage("the URL of the database is missing").hint(hint));
        };
        let (url, of_url) = url::parse(&text)
            .map_err(|why| Failure::usage(format!("the database's address {why}")))?;
        let password = match options.database_credentials {
            Some(path) => Password::Path(path),
            None => {
                of_url.or_else(|| variable("PGPASSWORD")).map_or(Password::None, Password::Text)
            }
        };
        let login = Login::new(url, password, options.database_ca, NAMES)
            .map_err(|invalid| Failure::usage(format!("{}: {}", invalid.key, invalid.reason)))?;
        Ok(Arc::new(Self { schema: options.schema.schema, login, last_primary: Mutex::default() }))
    }

    pub(super) fn location(&self) -> String {
        self.login.location()
    }

    /// Names the database in the error of a command.
    pub(super) fn failure(&self, error: &Error) -> Failure {
        let text = format!("{}: {error}", self.location());
        match error {
            Error::Unavailable(_) => Failure::unavailable(text),
            Error::Rejected(_) => Failure::failed(text),
        }
    }

    async fn connect(&self) -> Result<Session, Error> {
        let last = self.last_primary.lock().clone();
        let open = |endpoint| Session::open(&self.login, endpoint);
        let session =
            find_primary(&self.login, last, open, |session| session.lacks_standby).await?;
        *self.last_primary.lock() = Some(session.endpoint.clone());
        Ok(session)
    }
}

struct Session {
    client: Client,
    socket: JoinHandle<Result<(), tokio_postgres::Error>>,
    endpoint: Endpoint,
    opened_at: Instant,
    lacks_standby: bool,
}

impl Session {
    async fn open(login: &Login, endpoint: Endpoint) -> Result<Self, Error> {
        let (config, tls) = login
            .settings(&endpoint)
            .map_err(|invalid| Error::Rejected(format!("{}: {}", invalid.key, invalid.reason)))?;
        let (client, socket) =
            config.connect(tls).await.map_err(|error| classify(&error, NAMES))?;
        let socket = tokio::spawn(socket);
        let mut session =
            Self { client, socket, endpoint, opened_at: Instant::now(), lacks_standby: false };
        let rows = session.client.query_typed(ROLE, &[]).await;
        for row in rows.map_err(|error| classify(&error, NAMES))? {
            if column(&row, 0)? {
                return Err(Error::Unavailable("the server is a standby, or read-only".to_owned()));
            }
            session.lacks_standby = column(&row, 1)?;
        }
        Ok(session)
    }
}

/// A connection that opens when it is needed. Any error closes it, which ends its transaction.
pub(super) struct Connection {
    database: Arc<Database>,
    patience: Duration,
    session: Option<Session>,
}

impl Connection {
    /// `patience` is the longest wait for one statement.
    pub(super) fn new(database: &Arc<Database>, patience: Duration) -> Self {
        Self { database: database.clone(), patience, session: None }
    }

    pub(super) fn schema(&self) -> Schema {
        self.database.schema.clone()
    }

    /// Opens a connection unless there is a fresh one. Must not be called within a transaction.
    pub(super) async fn open(&mut self) -> Result<(), Error> {
        self.session
            .take_if(|session| session.client.is_closed() || session.opened_at.elapsed() > AGE_MAX);
        if self.session.is_none() {
            self.session = Some(self.database.connect().await?);
        }
        Ok(())
    }

    pub(super) async fn query(
        &mut self,
        text: &str,
        parameters: &[Parameter<'_>],
    ) -> Result<Vec<Row>, Error> {
        let response = timeout(self.patience, self.client()?.query_typed(text, parameters)).await;
        self.check(response.ok())
    }

    pub(super) async fn execute(&mut self, script: &str) -> Result<(), Error> {
        let response = timeout(self.patience, self.client()?.batch_execute(script)).await;
        self.check(response.ok())
    }

    fn client(&self) -> Result<&Client, Error> {
        let session = self.session.as_ref();
        let lost = || Error::Unavailable("the connection was lost".to_owned());
        session.map(|session| &session.client).ok_or_else(lost)
    }

    fn check<T>(&mut self, response: Option<Result<T, tokio_postgres::Error>>) -> Result<T, Error> {
        let error = match response {
            Some(Ok(value)) => return Ok(value),
            Some(Err(error)) => self.explain(&error),
            None => Error::Unavailable("no response in time".to_owned()),
        };
        // The driver would keep the socket until its statement ends.
        if let Some(session) = self.session.take() {
            session.socket.abort();
        }
        Err(error)
    }

    fn explain(&self, error: &tokio_postgres::Error) -> Error {
        let Some(of_server) = error.as_db_error() else { return classify(error, NAMES) };
        let schema = self.database.schema.name();
        let remedy = match of_server.code().code() {
            "3F000" | "42P01" | "42883" => format!(
                "this database has no outbox in schema {schema}: check the URL and --schema, or \
                 run the output of `waybill outbox sql` there"
            ),
            "42501" => "grant this role the rights in docs/outbox.md#permissions".to_owned(),
            _ => return classify(error, NAMES),
        };
        Error::Rejected(format!("{}; {remedy}", server_text(of_server)))
    }
}

pub(super) fn column<'a, T: FromSql<'a>>(row: &'a Row, index: usize) -> Result<T, Error> {
    row.try_get(index).map_err(|error| {
        Error::Rejected(format!("{error}; compare the tables with `waybill outbox sql`"))
    })
}
