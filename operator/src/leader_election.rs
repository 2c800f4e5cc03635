//! Leader election through a Kubernetes Lease.
//!
//! Only the holder reconciles. The other operators poll the Lease, and one takes over when it is
//! released or expires.

use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::MicroTime;
use k8s_openapi::jiff::Timestamp;
use kube::api::{Patch, PostParams};
use kube::{Api, Client, ResourceExt};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;
use tracing::{debug, info, warn};
use waybill_ops::clock::Clock;

use crate::api::{FIELD_MANAGER, patching};
use crate::leadership_fence::{LeadershipFence, RenewalAttempt};

/// The name of the Lease.
pub const LEASE: &str = "waybill-operator";

/// The timing of an election.
#[derive(Debug, Clone, Copy)]
pub struct Timing {
    /// A Lease expires when it has not been renewed for this long.
    pub duration: Duration,
    /// Interval between renewals. A third of `duration` tolerates two failures.
    pub renew: Duration,
    /// Interval between checks of another operator's Lease.
    pub poll: Duration,
}

impl Default for Timing {
    fn default() -> Self {
        Self {
            duration: Duration::from_secs(15),
            renew: Duration::from_secs(5),
            poll: Duration::from_secs(2),
        }
    }
}

/// Another operator took over, or may have, because the API server was unreachable for too long.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("leadership lost: another operator may be the leader")]
pub struct LeadershipLost;

/// One operator's part in the election.
pub struct Election {
    api: Api<Lease>,
    identity: String,
    clock: Arc<dyn Clock>,
    timing: Timing,
    fence: LeadershipFence,
}

impl std::fmt::Debug for Election {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Election").field("identity", &self.identity).finish_non_exhaustive()
    }
}

/// The last observed version of the Lease and when it first appeared. The time is local, because
/// other machines' clocks are not trusted.
type ObservedLease = Option<(String, Instant)>;

enum LeaseOwner {
    /// This operator holds the Lease.
    Ours,
    /// The named operator holds the Lease.
    Theirs(String),
}

impl Election {
    /// Creates a candidate for the Lease in `namespace`.
    ///
    /// `identity` must be unique among running operators. A restarted operator should reuse its
    /// identity, so that it resumes at once.
    #[must_use]
    pub fn new(
        client: Client,
        namespace: &str,
        identity: String,
        clock: Arc<dyn Clock>,
        timing: Timing,
    ) -> Self {
        let fence = LeadershipFence::new(timing.duration, clock.clone());
        Self { api: Api::namespaced(client, namespace), identity, clock, timing, fence }
    }

    /// Returns the fence that tracks this candidate's leadership.
    #[must_use]
    pub fn fence(&self) -> LeadershipFence {
        self.fence.clone()
    }

    /// Acquires the Lease, runs `work`, then releases the Lease.
    ///
    /// `work` gets a token that is cancelled with `stop`. If the Lease is lost, `work` is dropped
    /// at once.
    ///
    /// # Errors
    /// [`LeadershipLost`].
    pub async fn lead<F, W>(self, stop: &CancellationToken, work: F) -> Result<(), LeadershipLost>
    where
        F: FnOnce(CancellationToken) -> W,
        W: Future<Output = ()>,
    {
        let mut seen = None;
        let mut renewed = tokio::select! {
            () = stop.cancelled() => return Ok(()),
            attempt = self.acquire(&mut seen) => attempt,
        };
        info!(identity = self.identity, "became the leader");
        self.fence.record_renewal(&renewed);
        let mut work = std::pin::pin!(work(stop.child_token()));
        loop {
            tokio::select! {
                () = &mut work => break,
                () = sleep(self.timing.renew) => {}
            }
            let attempt = self.fence.begin_renewal();
            match timeout(self.timing.renew, self.try_acquire(&mut seen)).await {
                Ok(Ok(LeaseOwner::Ours)) => {
                    self.fence.record_renewal(&attempt);
                    renewed = attempt;
                }
                Ok(Ok(LeaseOwner::Theirs(holder))) => {
                    warn!(holder, "the lease was taken over");
                    self.fence.close();
                    return Err(LeadershipLost);
                }
                Ok(Err(error)) => warn!(%error, "the lease could not be renewed"),
                Err(_elapsed) => warn!("the lease could not be renewed in time"),
            }
            // The Lease could expire before the next renewal completes.
            if renewed.elapsed() + self.timing.renew >= self.timing.duration {
                return Err(LeadershipLost);
            }
        }
        self.fence.close();
        self.release().await;
        Ok(())
    }

    /// Waits for the Lease and returns the attempt that acquired it.
    async fn acquire(&self, seen: &mut ObservedLease) -> RenewalAttempt {
        let mut known = None;
        loop {
            let attempt = self.fence.begin_renewal();
            match timeout(self.timing.duration, self.try_acquire(seen)).await {
                Ok(Ok(LeaseOwner::Ours)) => return attempt,
                Ok(Ok(LeaseOwner::Theirs(holder))) => {
                    if known.as_ref() != Some(&holder) {
                        info!(holder, "another operator leads");
                        known = Some(holder);
                    }
                }
                Ok(Err(error)) => debug!(%error, "cannot acquire the leader lease, retrying"),
                Err(_elapsed) => warn!("the API server does not answer"),
            }
            sleep(self.timing.poll).await;
        }
    }

    /// Acquires or renews the Lease if it is ours, free or expired.
    async fn try_acquire(&self, seen: &mut ObservedLease) -> Result<LeaseOwner, kube::Error> {
        let Some(lease) = self.api.get_opt(LEASE).await? else {
            let new = json!({ "metadata": { "name": LEASE }, "spec": self.spec(true, 0) });
            let new: Lease = serde_json::from_value(new).map_err(kube::Error::SerdeError)?;
            self.api
                .create(
                    &PostParams {
                        field_manager: Some(FIELD_MANAGER.into()),
                        ..PostParams::default()
                    },
                    &new,
                )
                .await?;
            return Ok(LeaseOwner::Ours);
        };
        let version = lease.resource_version().unwrap_or_default();
        let known = seen.as_ref().filter(|(known, _)| *known == version).map(|(_, since)| *since);
        let since = known.unwrap_or_else(|| seen.insert((version.clone(), Instant::now())).1);
        let spec = lease.spec.unwrap_or_default();
        let holder = spec.holder_identity.unwrap_or_default();
        let duration = spec.lease_duration_seconds.and_then(|seconds| u64::try_from(seconds).ok());
        let duration = duration.map_or(self.timing.duration, Duration::from_secs);
        let ours = holder == self.identity;
        if !ours && !holder.is_empty() && since.elapsed() < duration {
            return Ok(LeaseOwner::Theirs(holder));
        }
        let transitions = spec.lease_transitions.unwrap_or(0).saturating_add(i32::from(!ours));
        // The resource version lets only one of two competing candidates succeed.
        let patch = json!({ "metadata": { "resourceVersion": version }, "spec": self.spec(!ours, transitions) });
        self.api.patch(LEASE, &patching(), &Patch::Merge(patch)).await?;
        Ok(LeaseOwner::Ours)
    }

    fn spec(&self, acquired: bool, transitions: i32) -> Value {
        let now = Timestamp::from_millisecond(self.clock.now_ms()).unwrap_or(Timestamp::UNIX_EPOCH);
        let mut spec = json!({
            "holderIdentity": self.identity,
            "leaseDurationSeconds": self.timing.duration.as_secs().max(1),
            "renewTime": MicroTime(now),
            "leaseTransitions": transitions,
        });
        if acquired {
            spec["acquireTime"] = json!(MicroTime(now));
        }
        spec
    }

    /// Releases the Lease, so that a successor need not wait for it to expire.
    async fn release(&self) {
        let release = async {
            let lease = self.api.get(LEASE).await?;
            if lease.spec.as_ref().and_then(|spec| spec.holder_identity.as_ref())
                != Some(&self.identity)
            {
                return Ok(());
            }
            let patch = json!({ "metadata": { "resourceVersion": lease.resource_version() }, "spec": { "holderIdentity": "" } });
            self.api.patch(LEASE, &patching(), &Patch::Merge(patch)).await.map(drop)
        };
        match timeout(self.timing.renew, release).await {
            Ok(Ok(())) => info!("released the leader lease"),
            Ok(Err(error)) => warn!(%error, "cannot release the leader lease"),
            Err(_elapsed) => warn!("timed out releasing the leader lease"),
        }
    }
}
