//! The task that sleeps until leases are due and sends their requests.

use std::{collections::HashMap, sync::Arc, time::Duration};

use futures::{StreamExt as _, stream};
use tokio::time::{sleep_until, timeout};
use tokio_util::sync::CancellationToken;
use waybill_protocol::handle::ReceiptHandle;

use super::{
    changer::{ChangeError, Changer},
    core::{Batch, BatchItem, Invisibility, Limits, RenewalStep},
    shared::Shared,
};
use crate::batching::LeaseChange;

/// Results applied per lock acquisition, so that acks never wait long.
const SETTLE_AT_ONCE: usize = 256;
/// The most questions about the deadlines of one batch that are open at a time.
const LOOKUPS_AT_ONCE: usize = 32;

pub(super) async fn run(shared: Arc<Shared>, changer: Arc<dyn Changer>, stop: CancellationToken) {
    loop {
        let (step, next) = shared.step(Limits {
            entries: &|broker| changer.batch_limit(broker),
            work_ms: &|group| changer.work_limit_ms(group),
            has_grace: &|broker| changer.has_grace(broker),
        });
        match step {
            RenewalStep::Send(batch) => {
                let limit = shared.read(|core, _| core.policy().request_timeout_ms);
                let limit = Duration::from_millis(u64::try_from(limit).unwrap_or(0));
                tokio::spawn(request(InFlight::new(shared.clone(), batch), changer.clone(), limit));
                continue;
            }
            RenewalStep::Again => {
                tokio::task::yield_now().await;
                continue;
            }
            RenewalStep::Idle => {}
        }
        let woken = shared.wake.notified();
        tokio::select! {
            () = stop.cancelled() => return,
            () = woken => {}
            () = async {
                match next {
                    Some(at) => sleep_until(shared.instant(at)).await,
                    None => std::future::pending().await,
                }
            } => {}
        }
    }
}

async fn request(mut batch: InFlight, changer: Arc<dyn Changer>, limit: Duration) {
    // A change may wait for one request before its own.
    let limit = limit + 2 * changer.extra_wait();
    let results = match timeout(limit, call(&mut batch, changer.as_ref())).await {
        Ok(results) => results,
        Err(_) => batch.asked.iter().map(|_| Err(ChangeError::Timeout)).collect(),
    };
    batch.settle(results);
}

/// Sends a batch and returns one result per item. Items that cannot be sent fail.
async fn call(
    batch: &mut InFlight,
    changer: &dyn Changer,
) -> Vec<Result<ReceiptHandle, ChangeError>> {
    let mut delays = HashMap::new();
    for (item, asked) in batch.batch.items.iter().zip(&mut batch.asked) {
        *asked = match item.invisibility {
            Invisibility::For(invisible_ms) | Invisibility::AtLeast(invisible_ms) => {
                Some(invisible_ms)
            }
            Invisibility::Forever => None,
            Invisibility::Backoff(times) => match delays.get(&times) {
                Some(delay) => *delay,
                None => {
                    let delay =
                        changer.retry_delay_ms(&batch.batch.group, &batch.batch.topic, times).await;
                    delays.insert(times, delay);
                    delay
                }
            },
        };
    }
    keep_later_deadlines(batch, changer).await;
    let with_duration = batch.batch.items.iter().zip(&batch.asked);
    let changes = with_duration
        .filter_map(|(item, asked)| {
            Some(LeaseChange {
                handle: item.handle.clone(),
                invisible_ms: (*asked)?,
                cause: item.cause,
            })
        })
        .collect::<Vec<_>>();
    let Batch { group, topic, items, .. } = &batch.batch;
    let is_ack = |item: &BatchItem| item.invisibility == Invisibility::Forever;
    let acks: Vec<_> = items.iter().filter(|it| is_ack(it)).map(|it| it.handle.clone()).collect();
    let (mut changed, mut acked) = (Vec::new().into_iter(), Vec::new().into_iter());
    if !changes.is_empty() {
        changed = changer.change_invisible(group, topic, changes).await.into_iter();
    }
    if !acks.is_empty() {
        acked = changer.acknowledge(group, topic, acks).await.into_iter();
    }
    let result = |(item, asked): (&BatchItem, &Option<i64>)| match asked {
        Some(_) => changed.next().unwrap_or(Err(ChangeError::Other)),
        None if is_ack(item) => {
            acked.next().unwrap_or(Err(ChangeError::Other)).map(|()| item.handle.clone())
        }
        // The backoff is unknown, so the lease is left to expire.
        None => Err(ChangeError::Refused),
    };
    items.iter().zip(&batch.asked).map(result).collect()
}

/// Raises the durations that would shorten a lease.
///
/// With renewal off, `waybill lease extend` is how an administrator saves a long job. This sidecar
/// does not hear of that, and its own extension would undo it.
async fn keep_later_deadlines(batch: &mut InFlight, changer: &dyn Changer) {
    let Batch { group, topic, items, .. } = &batch.batch;
    let mut lookups = Vec::new();
    for (item, asked) in items.iter().zip(&mut batch.asked) {
        if let Invisibility::AtLeast(_) = item.invisibility {
            lookups.push(async move {
                *asked = changer.left_ms(group, topic, &item.handle).await.max(*asked);
            });
        }
    }
    stream::iter(lookups).buffer_unordered(LOOKUPS_AT_ONCE).count().await;
}

/// A request whose items are settled exactly once, even if its task panics or is dropped.
struct InFlight {
    shared: Arc<Shared>,
    batch: Batch,
    /// The requested invisible durations, where known.
    asked: Vec<Option<i64>>,
}

impl InFlight {
    fn new(shared: Arc<Shared>, batch: Batch) -> Self {
        let asked = vec![None; batch.items.len()];
        Self { shared, batch, asked }
    }

    fn settle(mut self, results: Vec<Result<ReceiptHandle, ChangeError>>) {
        self.settle_all(results);
    }

    fn settle_all(&mut self, results: Vec<Result<ReceiptHandle, ChangeError>>) {
        let items = std::mem::take(&mut self.batch.items);
        let failed = results.iter().filter(|result| result.is_err()).count();
        if failed > 0 {
            let (broker, group, topic) =
                (&*self.batch.broker, &*self.batch.group, &*self.batch.topic);
            tracing::debug!(broker, group, topic, failed, of = items.len(), "leases not changed");
        }
        let results = results.into_iter().chain(std::iter::repeat(Err(ChangeError::Other)));
        let asked = self.asked.iter().map(|asked| asked.unwrap_or(0));
        let mut all = items
            .into_iter()
            .zip(asked)
            .zip(results)
            .map(|((item, ms), result)| (item, ms, result));
        loop {
            let some: Vec<(BatchItem, i64, _)> = all.by_ref().take(SETTLE_AT_ONCE).collect();
            if some.is_empty() {
                break;
            }
            self.shared.settle(self.batch.sent_at, some.into_iter());
        }
    }
}

impl Drop for InFlight {
    fn drop(&mut self) {
        if !self.batch.items.is_empty() {
            self.settle_all(Vec::new());
        }
        let lane = self.batch.lane;
        self.shared.with(|core, _| core.end_request(lane));
    }
}
