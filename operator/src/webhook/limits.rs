//! Limits the memory that untrusted clients can make the webhook use.
//!
//! Any pod can reach the port, because the API server has no address that a network policy could
//! name.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;

use bytes::Bytes;
use http_body_util::{BodyExt, Limited};
use hyper::Request;
use hyper::body::{Body, Incoming};
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, SemaphorePermit};

/// Maximum connections per address, so that one pod cannot use them all. This is enough for an API
/// server that admits a hundred pods at once.
const CONNECTIONS_PER_ADDRESS: usize = 192;
/// Requests up to this many bytes may be read on every connection at once.
const SMALL: u64 = 256 << 10;
/// Maximum larger requests in progress; further ones wait.
const LARGE_AT_ONCE: usize = 2;
/// Maximum request size in bytes. The API server accepts no pod above 3 MiB.
const REQUEST_MAX: usize = 4 << 20;
/// Maximum requests of any size processed at once; further ones wait. Parsed JSON is several times
/// larger than its text.
const ANSWERED_AT_ONCE: usize = 8;
/// Maximum brackets, commas and colons outside strings; each may become a value of 100 bytes. A
/// typical pod has a few hundred, and 1,000 environment variables add 4,000.
const STRUCTURE_MAX: usize = 64 << 10;

/// Limits on connections and requests.
pub(super) struct RequestLimits {
    slots: Arc<Mutex<HashMap<IpAddr, usize>>>,
    large: Arc<Semaphore>,
    answering: Semaphore,
}

impl Default for RequestLimits {
    fn default() -> Self {
        Self {
            slots: Arc::default(),
            large: Arc::new(Semaphore::new(LARGE_AT_ONCE)),
            answering: Semaphore::new(ANSWERED_AT_ONCE),
        }
    }
}

/// A connection slot, released on drop.
pub(super) struct ConnectionSlot {
    slots: Arc<Mutex<HashMap<IpAddr, usize>>>,
    address: IpAddr,
}

impl Drop for ConnectionSlot {
    fn drop(&mut self) {
        let mut slots = self.slots.lock();
        let left = slots.get(&self.address).map_or(0, |taken| taken.saturating_sub(1));
        if left == 0 {
            slots.remove(&self.address)
        } else {
            slots.insert(self.address, left)
        };
    }
}

/// A raw request body, with its permit if it is large.
pub(super) struct RequestBody {
    pub(super) body: Bytes,
    _permit: Option<OwnedSemaphorePermit>,
}

impl RequestLimits {
    /// Returns a slot for a connection, or `None` if `address` is at its limit.
    pub(super) fn try_admit(&self, address: IpAddr) -> Option<ConnectionSlot> {
        let address = address.to_canonical();
        let mut slots = self.slots.lock();
        let taken = slots.entry(address).or_default();
        if *taken >= CONNECTIONS_PER_ADDRESS {
            return None;
        }
        *taken += 1;
        Some(ConnectionSlot { slots: self.slots.clone(), address })
    }

    /// Reads a request body. A large request first waits for a permit.
    ///
    /// # Errors
    /// The body is too large, or the connection broke.
    pub(super) async fn read(&self, request: Request<Incoming>) -> Result<RequestBody, String> {
        let large = request.body().size_hint().upper().is_none_or(|bytes| bytes > SMALL);
        let permit = match large {
            true => {
                Some(self.large.clone().acquire_owned().await.map_err(|error| error.to_string())?)
            }
            false => None,
        };
        let body = Limited::new(request.into_body(), REQUEST_MAX).collect().await;
        let body = body.map_err(|error| format!("cannot read the request: {error}"))?.to_bytes();
        Ok(RequestBody { body, _permit: permit })
    }

    /// Waits for a permit to process a request.
    pub(super) async fn acquire(&self) -> Option<SemaphorePermit<'_>> {
        self.answering.acquire().await.ok()
    }
}

/// Returns whether the JSON text is within [`STRUCTURE_MAX`].
pub(super) fn is_bounded(text: &[u8]) -> bool {
    let (mut parts, mut in_text, mut escaped) = (0_usize, false, false);
    for byte in text {
        match byte {
            _ if escaped => escaped = false,
            b'\\' if in_text => escaped = true,
            b'"' => in_text = !in_text,
            b',' | b':' | b'[' | b'{' if !in_text => parts += 1,
            _ => {}
        }
    }
    parts <= STRUCTURE_MAX
}

#[cfg(test)]
mod tests {
    use std::net::IpAddr;

    use super::{CONNECTIONS_PER_ADDRESS, RequestLimits, STRUCTURE_MAX, is_bounded};

    #[test]
    fn one_address_cannot_take_all_slots() {
        let (limits, one) = (RequestLimits::default(), IpAddr::from([10, 0, 0, 1]));
        let mut slots: Vec<_> =
            (0..CONNECTIONS_PER_ADDRESS).map(|_| limits.try_admit(one)).collect();
        assert!(slots.iter().all(Option::is_some));
        assert!(limits.try_admit(one).is_none());
        assert!(
            limits.try_admit(IpAddr::from([0, 0, 0, 0, 0, 0xffff, 0x0a00, 1])).is_none(),
            "the same in another form"
        );
        assert!(limits.try_admit(IpAddr::from([10, 0, 0, 2])).is_some());
        slots.pop();
        assert!(limits.try_admit(one).is_some());
        drop(slots);
        assert!(limits.slots.lock().is_empty(), "disconnected peers are forgotten");
    }

    #[test]
    fn parts_are_counted_outside_of_texts() {
        assert!(is_bounded(br#"{"a": ["b", {"c": 1}]}"#));
        let many = |part: &str, times: usize| format!("[{}0]", part.repeat(times));
        assert!(is_bounded(many("0,", STRUCTURE_MAX - 1).as_bytes()));
        assert!(!is_bounded(many("0,", STRUCTURE_MAX).as_bytes()));
        assert!(!is_bounded(many("[],", STRUCTURE_MAX / 2).as_bytes()));
        let text = format!(
            r#"{{"an annotation": "{}\"{}"}}"#,
            "{[,:".repeat(STRUCTURE_MAX),
            "]},:".repeat(STRUCTURE_MAX)
        );
        assert!(is_bounded(text.as_bytes()));
    }
}
