//! Logs leases that are not tracked because of a limit: at once, then at most every few seconds.

use std::{sync::Arc, time::Duration};

use tokio_util::sync::CancellationToken;

use super::{
    core::{Limit, OverloadReport},
    shared::Shared,
};

/// The minimum interval between log lines per limit. Events in between are summed up.
const LOG_INTERVAL: Duration = Duration::from_secs(5);

pub(super) async fn run(shared: Arc<Shared>, stop: CancellationToken) {
    loop {
        tokio::select! {
            () = stop.cancelled() => return,
            () = shared.overload.notified() => {}
        }
        for report in shared.take_overload_reports() {
            let limit = shared.read(|core, _| match report.limit {
                Limit::PerClient => core.policy().max_handles_per_client,
                Limit::Total => core.policy().max_handles,
            });
            log_overload(&report, limit);
        }
        tokio::select! {
            () = stop.cancelled() => return,
            () = tokio::time::sleep(LOG_INTERVAL) => {}
        }
    }
}

fn log_overload(report: &OverloadReport, limit: u32) {
    let OverloadReport { client, group, of_client, handles, .. } = report;
    tracing::warn!(
        key = report.limit.key(),
        limit,
        handles,
        of_client,
        client = &**client,
        group = &**group,
        "too many leases are tracked: some are not renewed, but can be acknowledged until \
         they expire. Make clients cache fewer messages, or raise the limit"
    );
}
