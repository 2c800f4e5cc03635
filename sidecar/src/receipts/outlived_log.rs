//! Logs leases that were ended because they exceeded the processing time limit.

use std::{sync::Arc, time::Duration};

use tokio_util::sync::CancellationToken;

use super::{changer::Changer, core::OutlivedLease, shared::Shared};

/// The minimum interval between rounds of logging.
const LOG_INTERVAL: Duration = Duration::from_secs(1);

pub(super) async fn run(shared: Arc<Shared>, changer: Arc<dyn Changer>, stop: CancellationToken) {
    loop {
        tokio::select! {
            () = stop.cancelled() => return,
            () = shared.outlived.notified() => {}
        }
        for outlived in shared.take_outlived() {
            let lookup = changer.message_id(&outlived.topic, &outlived.handle);
            log_outlived(&outlived, stop.run_until_cancelled(lookup).await.flatten());
        }
        tokio::select! {
            () = stop.cancelled() => return,
            () = tokio::time::sleep(LOG_INTERVAL) => {}
        }
    }
}

fn log_outlived(outlived: &OutlivedLease, message_id: Option<String>) {
    let OutlivedLease { group, topic, client, handle, limit_ms } = outlived;
    tracing::warn!(
        group = &**group,
        topic = &**topic,
        message_id = message_id.as_deref().unwrap_or("unknown"),
        broker = handle.broker_name,
        queue = handle.queue_id,
        offset = handle.offset,
        client = &**client,
        limit_ms,
        "a consumer works on a message for longer than renewMaxTimeMillis allows: the lease is \
         ended and the message is redelivered after the group's retry delay. If processing needs \
         that long, raise the group's limit with `waybill group create --update --job-timeout`"
    );
}
