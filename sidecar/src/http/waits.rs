//! Lets a waiting call give its connection to another caller when the port is full.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use futures::future::BoxFuture;
use hyper::Version;
use waybill_ops::budget::CONNECTIONS;

use super::call::Call;
use crate::messaging::Problem;

/// Returns `wait`, which may now end with 429. That is as harmless as a caller that hangs up.
///
/// An empty response would bring its caller back at once, to displace the next one, and an early
/// status would read as the end of the whole wait. A call that cannot wait is left to finish.
pub(super) fn displaceable<'a, T: Send + 'a, E: From<Problem> + Send + 'a>(
    call: &Call<'_>,
    may_wait: bool,
    wait: BoxFuture<'a, Result<T, E>>,
) -> BoxFuture<'a, Result<T, E>> {
    if !may_wait || call.head.version == Version::HTTP_2 {
        return wait;
    }
    let user = call.identity.access_key().unwrap_or_default();
    let Some(registered) = CONNECTIONS.displaceable_wait(user) else { return wait };
    let link = Arc::clone(call.link);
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
