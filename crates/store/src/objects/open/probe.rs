//! Tests whether an object store can fence. Some ignore the condition of a put, or race on it.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::TryStreamExt;
use tokio::time::{Instant, sleep, timeout as within};

use crate::bucket::interface::{Creation, Objects};
use crate::bucket::prefixes;
use crate::error::StoreError;
use crate::objects::client::Client;
use crate::objects::format::random_id;
use crate::objects::tasks::concurrently;

/// The number of concurrent puts of one name.
const WRITERS: u8 = 16;
/// The race is repeated, because puts on new connections seldom arrive together.
const ROUNDS: usize = 3;
/// No further round starts after this time.
const TIME_LIMIT: Duration = Duration::from_millis(500);
/// How long a listing may lack a new object. Tencent documents such a delay for COS.
pub const LISTING_DELAY_MAX: Duration = Duration::from_secs(10);
/// The pause between two listings that wait for an object.
pub const LISTING_PAUSE: Duration = Duration::from_millis(250);
/// No running probe has an object of this age.
const LEFT_MS: i64 = 3_600_000;
/// The leftovers that one round removes.
const REMOVALS_MAX: usize = 16;
/// The usual size of the largest objects, which are tables of the index.
pub const LARGE_PUT_BYTES: usize = 10 * 1024 * 1024;
/// A large put that fails this often, while small ones succeed, is too large.
const LARGE_ATTEMPTS: usize = 6;

/// Checks that only one of many puts creates an object, and that it can be listed and removed.
///
/// # Errors
/// [`StoreError::Unusable`] if not, [`StoreError::ObjectStore`] if a request takes over `timeout`.
pub async fn probe(objects: Arc<dyn Objects>, timeout: Duration) -> Result<(), StoreError> {
    let remedy = objects.fence_remedy();
    let (client, started) = (Client::new(objects, timeout), Instant::now());
    for _ in 0..ROUNDS {
        let name = format!("{}{:032x}", prefixes::PROBES, random_id()?);
        let defect = find_defect(&client, &name).await?;
        let is_unlisted = defect.is_none() && !wait_until_listed(&client, &name).await?;
        client.remove(&name).await?;
        if is_unlisted {
            return Err(client.unusable(&format!(
                "a listing still omits a new object after {} s; use a store with consistent \
                 listings, and remove any cache before it",
                LISTING_DELAY_MAX.as_secs()
            )));
        }
        if let Some(defect) = defect {
            let reason = format!("it cannot fence a broker, because {defect}; {remedy}");
            return Err(client.unusable(&reason));
        }
        if started.elapsed() > TIME_LIMIT {
            break;
        }
    }
    Ok(())
}

/// Checks that the object store, and any gateway before it, accepts a put of `bytes`.
///
/// # Errors
/// [`StoreError::Unusable`] if not, [`StoreError::ObjectStore`] if a request takes over `timeout`.
pub async fn probe_size(
    objects: Arc<dyn Objects>,
    bytes: usize,
    timeout: Duration,
) -> Result<(), StoreError> {
    let client = Client::new(objects.clone(), timeout);
    let name = format!("{}{:032x}", prefixes::PROBES, random_id()?);
    let (zeros, mut cause) = (Bytes::from(vec![0; bytes]), String::new());
    for _ in 0..LARGE_ATTEMPTS {
        // A gateway may close the connection instead of responding, so any failure counts.
        match within(timeout, objects.create(&name, zeros.clone())).await {
            Ok(Ok(_)) => return client.remove(&name).await,
            Ok(Err(error)) => cause = error.to_string(),
            Err(_) => return Err(client.unavailable()),
        }
        client.try_create(&name, Bytes::from_static(b"put")).await?;
        client.remove(&name).await?;
        if client.stats().failures > 0 {
            return Err(client.unavailable());
        }
    }
    Err(client.unusable(&format!(
        "it accepts small puts, but not one of {} MiB ({cause}); allow bodies of 64 MiB and of \
         maxMessageSize in any gateway before it, and check its quota",
        bytes.div_ceil(1 << 20)
    )))
}

/// Returns false if the wait was in vain. After it, listings have caught up with earlier owners.
async fn wait_until_listed(client: &Client, name: &str) -> Result<bool, StoreError> {
    let deadline = Instant::now() + LISTING_DELAY_MAX;
    while !is_listed(client, name).await? {
        if Instant::now() >= deadline {
            return Ok(false);
        }
        sleep(LISTING_PAUSE).await;
    }
    Ok(true)
}

/// Also removes what earlier probes left: a repeated put can arrive after its object's removal.
async fn is_listed(client: &Client, name: &str) -> Result<bool, StoreError> {
    let all = client.list(prefixes::PROBES).await?;
    let Some(own) = all.iter().find(|object| object.name == name) else { return Ok(false) };
    let left = all.iter().filter(|it| own.modified_ms.saturating_sub(it.modified_ms) > LEFT_MS);
    for object in left.take(REMOVALS_MAX) {
        client.remove(&object.name).await?;
    }
    Ok(true)
}

async fn find_defect(client: &Client, name: &str) -> Result<Option<String>, StoreError> {
    let contents = |writer: u8| Bytes::from(vec![writer; 64]);
    let puts = (0..WRITERS).map(|writer| client.create(name, contents(writer), None));
    let conflicts: Vec<_> = concurrently(WRITERS.into(), puts).try_collect().await?;
    let winners = (0..WRITERS).zip(conflicts).filter(|(_, conflict)| conflict.is_none());
    let winners: Vec<_> = winners.map(|(writer, _)| contents(writer)).collect();
    let defect = if client.try_create(name, contents(WRITERS)).await? == Creation::Created {
        "a conditional put overwrote an object".to_owned()
    } else if winners.len() != 1 {
        format!("{} of {WRITERS} concurrent puts of one name succeeded", winners.len())
    } else if client.read(name, 0).await?.as_ref() != winners.first() {
        "a rejected put changed an object".to_owned()
    } else {
        return Ok(None);
    };
    Ok(Some(defect))
}
