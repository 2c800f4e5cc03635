//! DESCRIBE_LOG, CHECK_SEGMENT and READ_SEGMENT, with which `waybill backup` copies the log.
//!
//! The broker only reads. No request names a path, a host or keys, so no caller can make it write
//! anywhere. The log has every message, so these requests need a super user.
//!
//! For a backup of several brokers, DESCRIBE_LOG with `pause` also stops commits for a moment. The
//! end that it names counts only if DESCRIBE_LOG with `resume` then says that the pause has lasted.

use std::time::Duration;

use serde_json::{Value, json};
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};
use waybill_protocol::remoting::Command;

use crate::Broker;
use crate::error::BrokerError;
use crate::server::{HandlerResult, ok, optional_number, required_number};
use waybill_store::{LogOutline, Store, StoreError};

/// Limits the threads and the share of the disk that backups take from clients.
static READERS: Semaphore = Semaphore::const_new(2);
/// The longest wait for a reader or a sync.
const WAIT_MAX: Duration = Duration::from_secs(10);
const SYNC_POLL: Duration = Duration::from_millis(20);

pub(crate) async fn describe(broker: &Broker, command: &Command) -> HandlerResult {
    let store = broker.core().state.store().clone();
    if command.ext.get("pause").is_some() {
        // This answer must not wait for the disk. The one to `resume` does that.
        let pause = store.pause_commits();
        let mut body = description(broker, &store.outline()?);
        body["pause"] = json!(pause);
        return Ok(ok().with_body(body.to_string()));
    }
    let resumed = optional_number(command, "resume")?.map(|pause| store.resume_commits(pause));
    // A former owner lacks what its successor has confirmed.
    store.prove(store.moment(), WAIT_MAX).await?;
    let outline = store.outline()?;
    // After a power cut, other records could take the positions of those that were not synced.
    let durable = async {
        while store.stats().log_durable < outline.end {
            sleep(SYNC_POLL).await;
        }
    };
    timeout(WAIT_MAX, durable).await.map_err(|_| StoreError::Busy)?;
    let mut body = description(broker, &outline);
    if let Some(has_lasted) = resumed {
        body["hasLasted"] = json!(has_lasted);
    }
    Ok(ok().with_body(body.to_string()))
}

fn description(broker: &Broker, outline: &LogOutline) -> Value {
    json!({
        "cluster": broker.config().broker_cluster_name,
        "broker": broker.name(),
        "end": outline.end,
        "segments": outline.segments,
        "canPause": true,
    })
}

pub(crate) async fn check(broker: &Broker, command: &Command) -> HandlerResult {
    let (base, seed) = (required_number(command, "base")?, required_number(command, "seed")?);
    let end = required_number(command, "end")?;
    let contents = blocking(broker, move |store| store.check_segment(base, seed, end)).await?;
    Ok(ok().with_body(json!(contents).to_string()))
}

pub(crate) async fn read(broker: &Broker, command: &Command) -> HandlerResult {
    let (base, seed) = (required_number(command, "base")?, required_number(command, "seed")?);
    let (offset, bytes) = (required_number(command, "offset")?, required_number(command, "bytes")?);
    let part = blocking(broker, move |store| store.read_segment(base, seed, offset, bytes)).await?;
    Ok(ok().with_body(part))
}

async fn blocking<T: Send + 'static>(
    broker: &Broker,
    work: impl FnOnce(&Store) -> Result<T, StoreError> + Send + 'static,
) -> Result<T, BrokerError> {
    let store = broker.core().state.store().clone();
    let busy = |_| BrokerError::Busy("other backups are reading the log, retry".into());
    let permit = timeout(WAIT_MAX, READERS.acquire()).await.map_err(busy)?;
    let done = tokio::task::spawn_blocking(move || {
        let _permit = permit;
        work(&store)
    });
    Ok(done.await.map_err(|error| BrokerError::Internal(error.to_string()))??)
}
