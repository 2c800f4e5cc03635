//! Applies a lowered job timeout to running jobs, whose next renewal may be an hour away.

use std::{sync::Arc, time::Duration};

use tokio_util::sync::CancellationToken;

use super::{changer::Changer, shared::Shared};

/// The interval between looks at the cached settings of the groups.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Slots examined per lock acquisition, so that acks never wait long.
const SLOTS_AT_ONCE: u32 = 1_024;

pub(super) async fn run(shared: Arc<Shared>, changer: Arc<dyn Changer>, stop: CancellationToken) {
    while stop.run_until_cancelled(tokio::time::sleep(CHECK_INTERVAL)).await.is_some() {
        for group in shared.read(|core, _| core.working_groups()) {
            if let Some(limit_ms) = changer.work_limit_ms(&group) {
                shared.with(|core, _| core.set_work_limit(&group, limit_ms));
            }
        }
        if !shared.with(|core, _| core.take_lowered_limit()) {
            continue;
        }
        let mut next = Some(0);
        while let Some(from) = next {
            next = shared.with(|core, now| core.apply_work_limits(now, from, SLOTS_AT_ONCE));
            tokio::task::yield_now().await;
        }
    }
}
