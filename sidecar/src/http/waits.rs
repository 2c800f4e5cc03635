//! Lets a waiting call give its connection to another caller when the port is full.

use std::sync::atomic::Ordering;

use futures::future::BoxFuture;
use hyper::Version;
use waybill_ops::budget::CONNECTIONS;

use super::call::Call;
use super::errors::Reply;
use crate::link::Link;
use crate::messaging::Problem;

/// Returns `wait`, which may now end with 429. That is as harmless as a caller that hangs up.
pub(super) fn displaceable<'a>(
    call: &Call<'_>,
    link: &'a Link,
    wait: BoxFuture<'a, Reply>,
) -> BoxFuture<'a, Reply> {
    if call.head.version == Version::HTTP_2 {
        return wait;
    }
    let user = call.identity.access_key().unwrap_or_default();
    let Some(registered) = CONNECTIONS.displaceable_wait(user) else { return wait };
    Box::pin(async move {
        tokio::select! {
            biased;
            exhausted = registered.displaced() => {
                link.is_displaced.store(true, Ordering::Relaxed);
                Err(Problem::from(exhausted).into())
            }
            reply = wait => reply,
        }
    })
}
