//! Keeps unique keys taken while their broker restarts.

use std::time::Duration;

use tracing::warn;
use waybill_protocol::remoting::Command;
use waybill_protocol::remoting::codes::own;

use super::{FirstSends, FirstSendsQuery, peers};
use crate::Broker;
use crate::absent_keys::{KEYS_MAX, TakenKeys};
use crate::core::append::deduplication::{Digest, DigestText};
use crate::error::BrokerError;

/// The longest search for keys, which delays the stop.
const SEARCH_TIME: Duration = Duration::from_secs(1);

/// Tells the other brokers which keys stay taken while this one is away.
pub(crate) async fn announce_taken_keys(broker: &Broker) {
    if !peers::has_any(broker) {
        return;
    }
    broker.absent_keys.lock().is_leaving = true;
    let (core, mut keys) = (broker.core(), Vec::new());
    let search = core.append.list_taken_keys(&mut keys, KEYS_MAX);
    let is_complete = matches!(tokio::time::timeout(SEARCH_TIME, search).await, Ok(Ok(())));
    if !is_complete || keys.len() >= KEYS_MAX {
        warn!(keys = keys.len(), "cannot list all unique keys; the others may get a second job");
    }
    let mut taken = TakenKeys::new();
    for (topic, key) in keys {
        taken.entry(topic).or_default().insert(key);
    }
    if !taken.is_empty() {
        let query = FirstSendsQuery { from: broker.name().to_owned(), taken, ..Default::default() };
        let request = Command::request(own::FIND_FIRST_SENDS).with_json(&query);
        peers::ask::<FirstSends>(broker, &request).await;
    }
}

/// Rejects a batch whose new messages all have keys that stopped brokers have announced.
///
/// Any other batch is stored, as it has one answer and may combine the sends of several callers.
pub(super) fn check_keys(
    broker: &Broker,
    topic: &str,
    keys: impl Iterator<Item = Option<Digest>>,
) -> Result<(), BrokerError> {
    let now_ms = broker.now();
    let holder_of = |key: Option<Digest>| {
        let key = DigestText::of(key?);
        broker.absent_keys.lock().holder(now_ms, topic, key.as_str()).map(str::to_owned)
    };
    match keys.map(holder_of).collect::<Option<Vec<_>>>().unwrap_or_default().first() {
        None => Ok(()),
        Some(holder) => Err(BrokerError::Busy(format!(
            "broker {holder} has stopped with an unfinished job of this unique key; retry"
        ))),
    }
}
