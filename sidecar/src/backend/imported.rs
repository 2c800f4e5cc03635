//! Finds out whether a name in a namespace means an imported topic or group.

use std::time::Duration;

use futures::future::join_all;
use waybill_protocol::internal::imported::{NameMatch, NameQuery};
use waybill_protocol::remoting::codes::{own, response};
use waybill_protocol::remoting::{Command, JsonBody as _};

use super::error::{BackendError, Subject, from_response, unreadable};
use super::routes::{CacheAges, seconds};
use super::service::MessageService;

/// The timeout of a lookup.
const LOOKUP: Duration = Duration::from_secs(3);

impl MessageService {
    /// Returns whether the plain name applies, cached for `topicConfigCacheRefreshSeconds`.
    ///
    /// # Errors
    /// The answer depends on a broker that has never responded.
    pub(crate) async fn is_imported(&self, query: NameQuery) -> Result<bool, BackendError> {
        let config = self.inner.config.get();
        let ages = CacheAges {
            refresh: seconds(config.topic_config_cache_refresh_seconds),
            expire: seconds(config.topic_config_cache_expired_seconds),
        };
        let key = format!("{} {} {}", query.namespace, query.name, query.is_group);
        let load = || {
            let service = self.clone();
            let key = key.clone();
            async move {
                let matches = service.look_up_name(&query).await;
                let before = service.inner.imported.peek(&key).map(|known| *known);
                // The cache forgets a missing name at once, since an import may follow.
                decide(&matches, before)?.ok_or(BackendError::TopicNotFound(query.name))
            }
        };
        match self.inner.imported.get(&key, ages, load).await {
            Ok(is_imported) => Ok(*is_imported),
            Err(BackendError::TopicNotFound(_)) => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Asks every broker.
    async fn look_up_name(&self, query: &NameQuery) -> Vec<Result<NameMatch, BackendError>> {
        let cluster = match self.inner.routes.cluster().await {
            Ok(cluster) => cluster,
            Err(error) => return vec![Err(error)],
        };
        let brokers = cluster.names(&self.inner.config.get().cluster_name);
        let mut matches = join_all(brokers.iter().map(|name| self.match_name(name, query))).await;
        matches.extend(cluster.silent.clone().map(Err));
        matches
    }

    async fn match_name(&self, broker: &str, query: &NameQuery) -> Result<NameMatch, BackendError> {
        let request = Command::request(own::RESOLVE_NAME).with_json(query);
        let answer = self.call(broker, "", request, LOOKUP).await?;
        match answer.code {
            response::SUCCESS => NameMatch::from_json(&answer.body).map_err(unreadable),
            // Apache's broker has imported nothing.
            response::REQUEST_CODE_NOT_SUPPORTED => Ok(NameMatch::Own),
            _ => Err(from_response(&answer, Subject::topic(&query.name))),
        }
    }
}

/// Returns whether the plain name applies, or `None` if the name does not exist.
///
/// A broker that does not respond may be the only one with the namespace's own topic, so a client
/// then leaves its namespace only if it has done so `before`. It may also be the only one with the
/// imported topic, so such a client stays there, or its send would create the namespace's own.
fn decide(
    matches: &[Result<NameMatch, BackendError>],
    before: Option<bool>,
) -> Result<Option<bool>, BackendError> {
    let has = |wanted: NameMatch| matches.contains(&Ok(wanted));
    let failure = matches.iter().find_map(|found| found.as_ref().err());
    if has(NameMatch::Own) {
        return Ok(Some(false));
    }
    match failure {
        None if has(NameMatch::Imported) => Ok(Some(true)),
        Some(_) if before == Some(true) => Ok(before),
        Some(error) if has(NameMatch::Imported) || !has(NameMatch::Missing) => {
            before.map(Some).ok_or_else(|| error.clone())
        }
        _ => Ok(None),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use NameMatch::{Imported, Missing, Own};

    #[test]
    fn a_silent_broker_lets_no_client_out_of_its_namespace() {
        let silent = || Err(BackendError::Timeout);
        for (matches, before, wanted) in [
            ([Ok(Imported), Ok(Missing)], None, Ok(Some(true))),
            ([Ok(Imported), Ok(Own)], Some(true), Ok(Some(false))),
            ([Ok(Imported), silent()], None, Err(BackendError::Timeout)),
            ([Ok(Imported), silent()], Some(false), Ok(Some(false))),
            ([silent(), silent()], Some(true), Ok(Some(true))),
            ([Ok(Missing), silent()], Some(true), Ok(Some(true))),
            ([Ok(Missing), silent()], None, Ok(None)),
            ([Ok(Missing), Ok(Missing)], Some(true), Ok(None)),
        ] {
            assert_eq!(decide(&matches, before), wanted, "{matches:?} after {before:?}");
        }
    }
}
