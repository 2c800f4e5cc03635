//! Finds the primary among the hosts of the URL, and notices when another has replaced it.

use std::sync::Arc;

use futures::TryFutureExt as _;
use parking_lot::Mutex;
use tracing::info;
use waybill_ops::config::Invalid;
use waybill_ops::config::broker::PostgresUrl;
use waybill_postgres::{Endpoint, Login, Password, address, find_primary};

use super::errors::{KEYS, for_search, of_connection, unavailable};
use super::facts::Facts;
use super::session::Session;
use crate::bucket::interface::ObjectError;
use crate::bucket::options::{BucketCredentials, BucketOptions, Replication};

pub(super) struct Primary {
    pub(super) login: Login,
    pub(super) replication: Replication,
    known: Mutex<Known>,
}

/// The findings of the newest connection.
#[derive(Default)]
struct Known {
    endpoint: Option<Endpoint>,
    facts: Option<Arc<Facts>>,
    failovers: u64,
}

impl Primary {
    /// Checks the options and the files that they name.
    pub(super) fn new(options: &BucketOptions) -> Result<Self, Invalid> {
        let url = PostgresUrl::parse(&options.url).map_err(|why| Invalid::new(KEYS.url, why))?;
        if let Some(key) = options.key_of_buckets() {
            return Err(Invalid::new(key, "has no meaning for postgres://; remove it"));
        }
        let password = match &options.credentials {
            BucketCredentials::Path(path) if !path.as_os_str().is_empty() => {
                Password::Path(path.clone())
            }
            _ => Password::None,
        };
        let login = Login::new(url, password, options.ca_path.clone(), KEYS)?;
        Ok(Self { login, replication: options.replication, known: Mutex::default() })
    }

    pub(super) fn facts(&self) -> Option<Arc<Facts>> {
        self.known.lock().facts.clone()
    }

    pub(super) fn failovers(&self) -> u64 {
        self.known.lock().failovers
    }

    /// Returns whether the newest connection has found the same running server as an earlier one.
    pub(super) fn is_current(&self, old: &Facts) -> bool {
        self.facts().is_some_and(|new| (new.history, new.started) == (old.history, old.started))
    }

    pub(super) async fn connect(&self) -> Result<Session, ObjectError> {
        let last = self.known.lock().endpoint.clone();
        let open = |endpoint| self.connect_to(endpoint).map_err(for_search);
        let lacks_standby = |session: &Session| session.facts.lacks_standby();
        find_primary(&self.login, last, open, lacks_standby).await.map_err(of_connection)
    }

    async fn connect_to(&self, endpoint: Endpoint) -> Result<Session, ObjectError> {
        let session = Session::open(&self.login, self.replication, &endpoint).await?;
        let mut known = self.known.lock();
        if let (Some(old), Some(new)) =
            (known.facts.as_ref().and_then(|it| it.history), session.facts.history)
            && old != new
        {
            if new.system == old.system && new.timeline < old.timeline {
                return Err(unavailable("the server was deposed: another has a later timeline"));
            }
            let host = address(&endpoint.host);
            info!(host, timeline = new.timeline, "the database has a new primary");
            known.failovers += 1;
        }
        known.endpoint = Some(endpoint);
        known.facts = Some(session.facts.clone());
        Ok(session)
    }
}
