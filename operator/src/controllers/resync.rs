//! Periodic reconciliation of resources that have not changed.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;
use std::time::Duration;

use futures::{Stream, StreamExt, stream};
use kube::Resource;
use kube::runtime::reflector::{ObjectRef, Store};
use tokio::sync::Notify;
use tokio::time::sleep;

use super::change_filter::select;
use crate::names::key;

/// Number of buckets in a round. Each resource belongs to one.
const BUCKETS: u32 = 64;
/// Time per resource in the fast round after a list: about as long as one reconciliation.
const INITIAL_SPACING: Duration = Duration::from_millis(3);

/// Yields each cached resource once per `period` (at least a second), and soon after `listed`
/// fires.
///
/// Resources are spread over the period. That avoids bursts of requests and keeps the controller's
/// queues short. Those queues never shrink, and would use more memory than the resources
/// themselves.
pub(crate) fn resync<K>(
    known: Store<K>,
    listed: Arc<Notify>,
    period: Duration,
) -> impl Stream<Item = ObjectRef<K>> + Send + 'static
where
    K: Resource<DynamicType = ()> + Clone + Send + Sync + 'static,
{
    let pause = period.max(Duration::from_secs(1)) / BUCKETS;
    // State: the next bucket, the buckets left in the fast round, and the time to wait.
    stream::unfold((0, 0, pause), move |(bucket, mut soon, wait)| {
        let (known, listed) = (known.clone(), listed.clone());
        async move {
            tokio::select! {
                () = listed.notified() => soon = BUCKETS,
                () = sleep(wait) => {}
            }
            let due = select(&known, |resource| bucket_of(&key(resource)) == bucket);
            soon = u32::saturating_sub(soon, 1);
            let wait = if soon == 0 {
                pause
            } else {
                INITIAL_SPACING * u32::try_from(due.len()).unwrap_or(BUCKETS)
            };
            Some((stream::iter(due), ((bucket + 1) % BUCKETS, soon, wait)))
        }
    })
    .flatten()
}

fn bucket_of(key: &str) -> u32 {
    let mut hasher = DefaultHasher::new();
    key.hash(&mut hasher);
    u32::try_from(hasher.finish() % u64::from(BUCKETS)).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use futures::FutureExt;
    use k8s_openapi::api::core::v1::ConfigMap;
    use kube::runtime::{reflector, watcher};
    use tokio::time::Instant;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn resyncs_come_once_per_period_and_are_spread_out() {
        const MANY: usize = 300;
        let period = Duration::from_secs(64);
        let (known, mut writer) = reflector::store::<ConfigMap>();
        for n in 0..MANY {
            let mut one = ConfigMap::default();
            one.metadata.name = Some(format!("m{n}"));
            writer.apply_watcher_event(&watcher::Event::Apply(one));
        }
        let began = Instant::now();
        let again = resync(known, Arc::default(), period);
        let twice: Vec<(String, Duration)> =
            again.take(2 * MANY).map(|one| (one.name, began.elapsed())).collect().await;
        let mut times: BTreeMap<String, Vec<Duration>> = BTreeMap::new();
        twice.into_iter().for_each(|(name, at)| times.entry(name).or_default().push(at));
        assert_eq!(times.len(), MANY);
        let mut at_once: BTreeMap<Duration, usize> = BTreeMap::new();
        for came in times.values() {
            let [first, second] = came.as_slice() else { panic!("not twice: {came:?}") };
            assert_eq!(*second - *first, period);
            *at_once.entry(*first).or_default() += 1;
        }
        assert!(at_once.len() > 50 && at_once.values().all(|many| *many < 20), "{at_once:?}");
    }
    #[tokio::test(start_paused = true)]
    async fn relisted_resources_arrive_soon_and_once() {
        let (known, mut writer) = reflector::store::<ConfigMap>();
        for n in 0..100 {
            let mut one = ConfigMap::default();
            one.metadata.name = Some(format!("m{n}"));
            writer.apply_watcher_event(&watcher::Event::Apply(one));
        }
        let listed = Arc::<Notify>::default();
        let mut again = std::pin::pin!(resync(known, listed.clone(), Duration::from_secs(6_400)));
        assert!(again.next().now_or_never().is_none());
        listed.notify_one();
        let began = Instant::now();
        let mut names: Vec<String> = again.by_ref().take(100).map(|one| one.name).collect().await;
        assert!(began.elapsed() < Duration::from_secs(1), "{:?}", began.elapsed());
        names.sort();
        names.dedup();
        assert_eq!(names.len(), 100);
        again.next().await;
        assert!(began.elapsed() > Duration::from_secs(50), "the normal period resumes");
    }
}
