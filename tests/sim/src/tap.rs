//! Lets a script count and delay the responses that brokers give to sidecars.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use waybill_protocol::remoting::Command;

/// A request, and the response that is about to leave the broker.
pub(crate) struct Exchange<'a> {
    pub(crate) sidecar: &'a str,
    pub(crate) broker: &'a str,
    pub(crate) request: &'a Command,
    pub(crate) response: &'a Command,
}

/// Applies to the matching exchanges until it is dropped.
pub(crate) struct Tap {
    matches: fn(&Exchange<'_>) -> bool,
    delay_ms: i64,
    count: AtomicUsize,
}

impl Tap {
    pub(crate) fn count(&self) -> usize {
        self.count.load(Ordering::SeqCst)
    }
}

#[derive(Default)]
pub(crate) struct Taps(Mutex<Vec<Weak<Tap>>>);

impl Taps {
    pub(crate) fn observe(&self, matches: fn(&Exchange<'_>) -> bool) -> Arc<Tap> {
        self.delay(0, matches)
    }

    pub(crate) fn delay(&self, delay_ms: i64, matches: fn(&Exchange<'_>) -> bool) -> Arc<Tap> {
        let tap = Arc::new(Tap { matches, delay_ms, count: AtomicUsize::new(0) });
        self.0.lock().push(Arc::downgrade(&tap));
        tap
    }

    /// Counts an exchange. Returns the delay of its response in milliseconds.
    pub(crate) fn record(&self, exchange: &Exchange<'_>) -> i64 {
        let mut delay_ms = 0;
        for tap in self.0.lock().iter().filter_map(Weak::upgrade) {
            if (tap.matches)(exchange) {
                tap.count.fetch_add(1, Ordering::SeqCst);
                delay_ms += tap.delay_ms;
            }
        }
        delay_ms
    }
}
