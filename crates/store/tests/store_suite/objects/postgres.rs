//! PostgreSQL's options, and the rows behind the second run if the environment names a database.
//!
//! tests/conformance/postgres/ starts the servers, and has the checks that disturb them.

use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, LazyLock};

use tokio_postgres::{Config, NoTls};
use waybill_ops::config::broker::PostgresUrl;
use waybill_store::{
    BucketCredentials, BucketOptions, ObjectFolder, Objects, Replication, open_objects,
};

const URL: &str = "WAYBILL_TEST_POSTGRES";
const PASSWORD_FILE: &str = "WAYBILL_TEST_POSTGRES_PASSWORD_FILE";

static DATABASE: LazyLock<Option<Arc<dyn ObjectFolder>>> = LazyLock::new(|| {
    let url = std::env::var(URL).ok()?;
    let credentials = BucketCredentials::Path(std::env::var(PASSWORD_FILE).unwrap().into());
    Some(open_objects(&BucketOptions { credentials, ..options(&url) }).unwrap())
});

fn options(url: &str) -> BucketOptions {
    BucketOptions {
        url: url.into(),
        endpoint: String::new(),
        region: String::new(),
        virtual_hosted: false,
        credentials: BucketCredentials::Path(PathBuf::new()),
        ca_path: None,
        replication: Replication::Standby,
        limits: Default::default(),
    }
}

pub(super) fn block_on<T>(work: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(work)
}

/// The rows of one log.
pub(super) struct Rows {
    folder: String,
    pub(super) objects: Arc<dyn Objects>,
}

impl Rows {
    /// Returns `None` without a database.
    pub(super) fn empty() -> Option<Self> {
        static NEXT: AtomicU64 = AtomicU64::new(0);
        let folder = format!("{}-{}", std::process::id(), NEXT.fetch_add(1, Ordering::Relaxed));
        Some(Self { objects: DATABASE.as_ref()?.folder(&folder), folder })
    }

    /// Copies with one statement, because the log is still being written.
    pub(super) fn snapshot(&self) -> Self {
        let copy = Self::empty().unwrap();
        let mut config: Config = std::env::var(URL).unwrap().parse().unwrap();
        config.password(std::fs::read(std::env::var(PASSWORD_FILE).unwrap()).unwrap());
        let statement = "INSERT INTO waybill_objects SELECT $2 || substr(name, length($1) + 1), \
                         bytes FROM waybill_objects WHERE starts_with(name, $1 || '/')";
        block_on(async {
            let (client, connection) = config.connect(NoTls).await.unwrap();
            tokio::spawn(connection);
            client.execute(statement, &[&self.folder, &copy.folder]).await.unwrap();
        });
        copy
    }
}

#[test]
fn urls_are_read_as_libpq_reads_them() {
    for (url, location) in [
        ("postgres://u@localhost/d", "localhost:5432/d?prefix=log"),
        ("postgresql://u@x@127.0.0.1:1,[::1]/a%20b", "127.0.0.1:1,[::1]:5432/a b?prefix=log"),
        ("postgres:///d?host=%2Fabsent&port=2&user=u", "/absent:2/d?prefix=log"),
        ("postgres://u@[::1]:3/d?sslmode=require&prefix=a/b", "[::1]:3/d?prefix=a/b/log"),
    ] {
        let log = open_objects(&options(url)).unwrap().folder("log");
        assert_eq!(log.location(), format!("postgres://{location}"));
    }
}

#[test]
fn urls_are_read_as_providers_print_them() {
    for (rest, host, port) in [
        ("u@/d?host=/cloudsql/shop:europe-west1:db", "/cloudsql/shop:europe-west1:db", 5432),
        ("u@/d?host=/run/postgresql:5433", "/run/postgresql", 5433),
        ("u@db.example/d?hostaddr=127.0.0.1&sslcert=a&sslkey=b", "db.example", 5432),
        ("u@ep-1.example/d?channel_binding=require&options=endpoint%3Dep-1", "ep-1.example", 5432),
        ("postgres.ref@db.example:6543/d?pgbouncer=true&supa=base-pooler.x", "db.example", 6543),
        ("u%40db@db.example/d?ssl=true&connect_timeout=0&keepalives=1", "db.example", 5432),
    ] {
        let url = PostgresUrl::parse(&format!("postgresql://{rest}")).unwrap();
        assert_eq!((&*url.hosts[0].name, url.hosts[0].port, url.search_path()), (host, port, None));
    }
}

#[test]
fn the_schema_is_found_in_every_spelling() {
    for (query, path) in [
        ("options=-csearch_path%3Da", "a"),
        ("options=-c%20SEARCH_PATH=a,%5C%20b%20-cwork_mem=1MB", "a, b"),
        ("options=-csearch_path=a%20--search-path=b", "b"),
        ("schema=A%22b&options=-csearch_path=a", r#""A""b""#),
    ] {
        let url = PostgresUrl::parse(&format!("postgres://localhost/d?{query}")).unwrap();
        assert_eq!(url.search_path().as_deref(), Some(path));
    }
}

#[test]
fn a_bad_url_is_explained_without_its_password() {
    for (rest, reason) in [
        ("u:hush@localhost/d", "has a password"),
        ("u:a/b?hush@c@localhost/d", "has a password"),
        ("u@localhost/d?password=hush", "has a password"),
        ("u@localhost/d;Password=hush", "has a password"),
        ("u@localhost/d;PWD=hush", "has a password"),
        ("u:hush/d", "invalid port"),
        ("u@/d", "invalid host"),
        ("localhost/d", "names no user"),
        ("u@localhost/d/shop", "?prefix="),
        ("u@localhost/d?prefix=..", "invalid prefix"),
        ("u@localhost/d%é", "escape"),
        ("u@localhost/d?sslmode=verify", "verify-full"),
        ("u@localhost/d?sslmode=verify-ca", "PEM file"),
        ("u@localhost/d?sslmode=disable&sslrootcert=ca", "not used"),
        ("u@localhost/d?sslkey=hush", "\"sslkey\""),
        ("u@localhost/d?sslcert=/absent&sslkey=/absent", "/absent"),
        ("u@localhost/d?gssencmode=require", "sslmode"),
        ("u@localhost/d?sslcrl=list", "unsupported"),
        ("u@a,b/d?hostaddr=127.0.0.1", "several hosts"),
        ("u@localhost/d?target_session_attrs=standby", "read-write"),
    ] {
        let said = open_objects(&options(&format!("postgres://{rest}"))).unwrap_err().reason;
        assert!(said.contains(reason) && !said.contains("hush"), "{rest}: {said}");
    }
}
