//! The rule by which accounts share a budget. Pure.
//!
//! An account must leave free an amount that grows with its own use. So one account alone can use
//! most of a budget, and the largest is always the first to be rejected.

const MIB: usize = 1 << 20;
/// The most copies of a body that a charge allows for.
const COPIES_MAX: usize = 3;

/// The reason for a charge. An account's charges limit only its others of the same kind, so that
/// its waiting callers cannot block the work that would end their waits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// A large response, or the copies that the work on a large request makes.
    Payload,
    /// A large request as it arrives. It may then wait for its [`Self::Payload`].
    Upload,
    /// Like [`Self::Payload`], for a request that keeps or ends leases.
    LeasePayload,
    /// Like [`Self::Upload`], for such a request.
    LeaseUpload,
    /// A short call.
    Call,
    /// A short call that keeps or ends a lease.
    Lease,
    /// A connection or a waiting call.
    Wait,
    /// The next connection of a known worker, which may use a little more than a new wait.
    Reconnect,
}

impl Purpose {
    pub(super) fn is_body(self) -> bool {
        matches!(self, Self::Payload | Self::Upload | Self::LeasePayload | Self::LeaseUpload)
    }
}

/// The charges of one account, or of all.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Usage {
    payloads: usize,
    uploads: usize,
    lease_payloads: usize,
    lease_uploads: usize,
    calls: usize,
    leases: usize,
    pub(super) waits: usize,
}

impl Usage {
    pub(super) fn of(&mut self, purpose: Purpose) -> &mut usize {
        match purpose {
            Purpose::Payload => &mut self.payloads,
            Purpose::Upload => &mut self.uploads,
            Purpose::LeasePayload => &mut self.lease_payloads,
            Purpose::LeaseUpload => &mut self.lease_uploads,
            Purpose::Call => &mut self.calls,
            Purpose::Lease => &mut self.leases,
            Purpose::Wait | Purpose::Reconnect => &mut self.waits,
        }
    }
}

/// The state of a budget, as one account and purpose see it.
#[derive(Clone, Copy)]
pub(super) struct Balance {
    pub(super) capacity: usize,
    pub(super) used: usize,
    /// The account's charges for this purpose.
    pub(super) own: usize,
    /// The charges of all accounts for this purpose.
    pub(super) all: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Admit,
    /// The caller may wait for other charges to end.
    Wait,
    Reject,
}

impl Balance {
    /// Returns the amount to charge. The copies of a body are an upper estimate, so one that is too
    /// large for them still passes, alone, if it fits once.
    pub(super) fn reduce(self, purpose: Purpose, amount: usize) -> usize {
        let (free, once) = (self.capacity.saturating_sub(self.used), amount / COPIES_MAX);
        let is_alone = purpose == Purpose::Payload && self.all <= self.capacity / 16;
        match is_alone && amount > self.capacity / 8 && once <= free {
            true => (free - free / 4).clamp(once, amount),
            false => amount,
        }
    }

    pub(super) fn judge(self, purpose: Purpose, amount: usize) -> Verdict {
        let Self { capacity, used, own, all } = self;
        let (used_after, own_after) = (used.saturating_add(amount), own.saturating_add(amount));
        // However large the budget, more work in progress than the ceiling only delays the others.
        let (left_free, ceiling) = match purpose {
            Purpose::Payload | Purpose::LeasePayload => (own, 768 * MIB),
            Purpose::Upload | Purpose::LeaseUpload => (own / 4, 256 * MIB),
            Purpose::Call | Purpose::Lease => (own / 4, 416 * MIB),
            Purpose::Wait => (own / 16, usize::MAX),
            Purpose::Reconnect => (own / 32, usize::MAX),
        };
        if amount / COPIES_MAX > capacity || (own > 0 && own_after > ceiling) {
            return Verdict::Reject;
        }
        let overdraft = capacity / 32;
        let is_guaranteed = match purpose {
            Purpose::Lease => own_after <= overdraft,
            Purpose::LeasePayload | Purpose::LeaseUpload
                if all == 0 || all + amount <= overdraft =>
            {
                true
            }
            // Waits may last forever, so one payload at a time does not depend on their end.
            Purpose::Upload if all == 0 && amount <= capacity / 16 => true,
            Purpose::Payload if all == 0 && amount <= capacity / 8 => true,
            _ => own_after <= capacity / 256 && used_after <= capacity + capacity / 8,
        };
        match is_guaranteed || used_after.saturating_add(left_free) <= capacity {
            true => Verdict::Admit,
            false => Verdict::Wait,
        }
    }
}
