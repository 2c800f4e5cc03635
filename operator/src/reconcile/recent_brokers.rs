//! The Brokers that Topics and ConsumerGroups have just looked up.
//!
//! Thousands of them refer to one Broker. A request for each would be much of the load that an
//! idle operator puts on itself and on the API server.

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::OnceCell;

use super::{ApiError, Context, broker_of};
use crate::api::Broker;

/// Bounds the age of a lookup while the watch of Brokers is down.
const AGE_MAX_MS: u64 = 30_000;

struct Lookup {
    began_ms: i64,
    found: OnceCell<Option<Arc<Broker>>>,
}

/// Lookups by namespace and name.
#[derive(Default)]
pub(crate) struct RecentBrokers(Mutex<HashMap<(String, String), Arc<Lookup>>>);

impl RecentBrokers {
    /// Returns the Broker of this name, if there is one.
    pub(super) async fn get(
        &self,
        context: &Context,
        namespace: &str,
        name: &str,
    ) -> Result<Option<Arc<Broker>>, ApiError> {
        let lookup = {
            let (mut lookups, now_ms) = (self.0.lock(), context.clock.now_ms());
            lookups.retain(|_, lookup| lookup.began_ms.abs_diff(now_ms) < AGE_MAX_MS);
            let new = || Arc::new(Lookup { began_ms: now_ms, found: OnceCell::new() });
            lookups.entry((namespace.to_owned(), name.to_owned())).or_insert_with(new).clone()
        };
        let fetch = async || Ok(broker_of(context, namespace, name).await?.map(Arc::new));
        lookup.found.get_or_try_init(fetch).await.cloned()
    }

    /// Discards all lookups, including those in progress, because a Broker has changed.
    pub(crate) fn clear(&self) {
        self.0.lock().clear();
    }
}
