//! Keeps leases through the outage of a broker that prolongs them afterwards.
//!
//! The deadline that this sidecar knows says nothing then, so only the broker ends a lease.

use super::{ReceiptTable, entry::DueAction, renew::round_down};
use crate::receipts::changer::ChangeError;

const RETRY_MIN_MS: i64 = 300;
/// Below the time for which a lost client is not reported, so that its own releases come first.
const RETRY_MAX_MS: i64 = 4_000;
/// The time after the known deadline at which a broker is taken to be gone for good.
const OUTAGE_MAX_MS: i64 = 24 * 3_600_000;

impl ReceiptTable {
    /// Returns whether an entry's broker prolongs leases after an outage, as only Waybill's does.
    pub(super) fn has_grace(&self, slot: u32) -> bool {
        let target = self.entries.get(slot).and_then(|entry| self.names.targets.get(entry.target));
        target.is_some_and(|target| self.schedule.has_grace(target.lane))
    }

    /// Returns whether an entry has a request to make that its broker may accept after an outage.
    pub(super) fn outlasts_outage(&self, now: i64, slot: u32) -> bool {
        let Some(entry) = self.entries.get(slot) else { return false };
        let has_request = match entry.action {
            DueAction::Renew | DueAction::Release | DueAction::Nack => true,
            DueAction::Keep | DueAction::RenewalFailed | DueAction::Relinquished => false,
        };
        has_request
            && self.draining.is_none()
            && self.has_grace(slot)
            && now < entry.deadline.saturating_add(OUTAGE_MAX_MS)
    }

    /// Schedules a retry that is not counted, if an outage explains the error. Returns whether so.
    pub(super) fn retry_in_outage(&mut self, now: i64, slot: u32, error: ChangeError) -> bool {
        let is_outage = match error {
            ChangeError::Busy | ChangeError::Timeout | ChangeError::Unavailable => true,
            ChangeError::Gone | ChangeError::Other | ChangeError::Refused => false,
        };
        if !is_outage || !self.outlasts_outage(now, slot) {
            return false;
        }
        if let Some(entry) = self.entries.get(slot).filter(|entry| entry.operations == 0) {
            // A short outage leaves little time, so the retries are closest around the deadline.
            let delay_ms =
                (entry.deadline.saturating_sub(now).abs() / 4).clamp(RETRY_MIN_MS, RETRY_MAX_MS);
            self.wait_until(slot, round_down(now.saturating_add(delay_ms)));
        }
        true
    }
}
