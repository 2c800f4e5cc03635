//! Finds the jobs of answers that a session has missed. Pure.
//!
//! A repeated receive usually gets them again. If a pause, a rate or an outage prevents that, they
//! would be renewed although nobody runs them.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::time::Instant;
use waybill_protocol::handle::ReceiptHandle;
use waybill_protocol::internal::sessions::SessionLease;

/// Bounds on the receives that are remembered for a broker that is away.
const RECEIVES_MAX: usize = 1_024;
const REMEMBERED_FOR: Duration = Duration::from_secs(600);
/// A worker repeats a receive at once, so it is among the latest.
const LATEST_RECEIVES: usize = 64;
/// Covers the rounding of a lease's age.
const ROUNDING_MS: i64 = 2;

pub(super) struct KnownLease {
    pub(super) topic: String,
    pub(super) handle: ReceiptHandle,
    attempt: u32,
    /// The latest time at which it can have been popped.
    popped_by: Instant,
}

impl KnownLease {
    fn is_repeated_by(&self, receive: &EndedReceive) -> bool {
        self.attempt == receive.attempt
            && self.popped_by < receive.began
            && Some(self.handle.pop_time) != receive.pop_time
    }
}

/// A receive that was answered, with or without jobs.
#[derive(Clone, Copy)]
pub(super) struct EndedReceive {
    pub(super) attempt: u32,
    pub(super) began: Instant,
    /// That of its own jobs, which no step of a clock may make look older.
    pub(super) pop_time: Option<i64>,
}

/// Both methods return the leases whose receive was repeated after their pop.
#[derive(Default)]
pub(super) struct MissedAnswers {
    /// The latest first.
    receives: VecDeque<EndedReceive>,
    leases: Vec<KnownLease>,
}

impl MissedAnswers {
    /// Returns whether a receive is known to have got jobs before.
    pub(super) fn has_delivered(&self, attempt: u32) -> bool {
        let mut latest = self.receives.iter().take(LATEST_RECEIVES);
        self.leases.iter().any(|lease| lease.attempt == attempt)
            || latest.any(|receive| receive.attempt == attempt && receive.pop_time.is_some())
    }

    pub(super) fn add_receive(&mut self, receive: EndedReceive) -> Vec<KnownLease> {
        let recent = self.receives.partition_point(|it| receive.began - it.began < REMEMBERED_FOR);
        self.receives.truncate(recent.min(RECEIVES_MAX - 1));
        self.receives.push_front(receive);
        self.leases.extract_if(.., |it| it.is_repeated_by(&receive)).collect()
    }

    pub(super) fn set_leases(
        &mut self,
        now: Instant,
        broker: &str,
        listed: &[SessionLease],
    ) -> Vec<KnownLease> {
        self.leases.retain(|it| it.handle.broker_name != broker);
        self.leases.extend(listed.iter().filter(|it| it.attempt != 0).filter_map(|it| {
            // A thousandth allows for clocks that run at different speeds.
            let age_ms = it.lease.age_ms - it.lease.age_ms / 1_000 - ROUNDING_MS;
            Some(KnownLease {
                topic: it.lease.topic.clone(),
                handle: it.lease.handle.parse().ok()?,
                attempt: it.attempt,
                popped_by: now.checked_sub(Duration::from_millis(age_ms.max(0).unsigned_abs()))?,
            })
        }));
        self.leases
            .extract_if(.., |lease| self.receives.iter().any(|it| lease.is_repeated_by(it)))
            .collect()
    }
}
