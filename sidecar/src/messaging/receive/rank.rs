//! Ranks a receive among those that wait for the same jobs, here and at other sidecars.
//!
//! The consumer with the fewest leases goes first. In a scaled group it is the one with the most
//! that has a free thread, so that the other pods empty.

use std::time::Duration;

use tokio::time::timeout;
use waybill_protocol::internal::watchers::Rank;
use waybill_protocol::remoting::Slots;

use super::poll::LongPoll;
use crate::backend::Sleep;
use crate::messaging::Messaging;
use crate::slots::SlotPoll;

/// The interval at which a waiting receive counts its consumer's leases, which takes no request.
const RECOUNT: Duration = Duration::from_secs(1);

/// The consumer of a receive.
#[derive(Clone, Copy)]
pub(super) struct Claimant<'a> {
    pub(super) core: &'a Messaging,
    pub(super) client: &'a str,
    /// The jobs that it says it runs at once.
    pub(super) concurrency: Option<u16>,
}

impl Claimant<'_> {
    pub(super) fn rank(self, poll: &LongPoll<'_>) -> Rank {
        if !poll.is_contended() {
            return Rank::default();
        }
        let leases = poll.slots.as_ref().map_or(0, SlotPoll::leases);
        let running = match poll.demand.slots {
            Slots::Exact(slots) => Some(leases).filter(|leases| *leases < slots),
            Slots::Auto | Slots::Unlimited => self.session_jobs(),
        };
        let plain = signed(leases);
        Rank { plain, scaled: running.map_or(plain, |jobs| -signed(jobs)) }
    }

    /// Waits until the receive is woken, and moves it in line as its consumer's leases change.
    pub(super) async fn wait(self, poll: &LongPoll<'_>, sleep: &Sleep<'_>, rank: Rank) {
        let has_other_sources = poll.slots.as_ref().is_some_and(SlotPoll::has_several_sources);
        if rank == Rank::default() && !has_other_sources {
            return sleep.woken().await;
        }
        while timeout(RECOUNT, sleep.woken()).await.is_err() {
            sleep.rerank(self.rank(poll));
        }
    }

    /// A session is not in the table of slots. It asks only if it has a free thread.
    fn session_jobs(self) -> Option<usize> {
        let others = usize::from(self.concurrency?).saturating_sub(1);
        if others == 0 {
            return Some(0);
        }
        Some(self.core.receipts.unfinished(self.client).len().min(others))
    }
}

fn signed(count: usize) -> i32 {
    i32::try_from(count).unwrap_or(i32::MAX)
}
