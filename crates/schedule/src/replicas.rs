//! The number of pods that a group's jobs need. The operator and KEDA's scaler both ask here.

/// The jobs that are not running in a pod that stays.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WaitingJobs {
    /// The jobs that enough workers would begin now.
    pub startable: u64,
    /// The part of `startable` that today's workers are able to begin.
    pub deliverable: u64,
}

impl WaitingJobs {
    /// Returns the pods that have jobs, plus enough further ones for the jobs that wait.
    ///
    /// `running` has the jobs of each pod that may get more, and `slots` is the most of one pod.
    #[must_use]
    pub fn pods_needed(self, slots: u64, running: impl IntoIterator<Item = u64>) -> u64 {
        let (mut busy, mut free) = (0_u64, 0_u64);
        for jobs in running.into_iter().filter(|jobs| *jobs > 0) {
            busy += 1;
            free = free.saturating_add(slots.saturating_sub(jobs));
        }
        // A free slot is of no use beside a poison job, or in a worker that has stopped receiving.
        let left = self.startable.saturating_sub(free.min(self.deliverable));
        busy.saturating_add(left.div_ceil(slots.max(1)))
    }
}

/// The signs of a Deployment's size that a scaler has while the operator is away.
#[derive(Clone, Copy, Debug)]
pub struct KnownSize {
    /// The replicas in the operator's last report, if that was for this autoscaler.
    pub reported: Option<u64>,
    /// The replicas that the scaler's last answer asked for.
    pub answered: Option<u64>,
    /// The pods that have a worker. Terminating ones are among them, as nobody lists those now.
    pub connected: u64,
}

impl KnownSize {
    /// Returns the replicas that neither shrink the Deployment nor double it in a rollout.
    #[must_use]
    pub fn replicas(self) -> u64 {
        let latest = self.answered.unwrap_or(self.connected);
        // Without a report, the answers may be for something else, such as a ScaledJob.
        self.reported.map_or(latest.min(self.connected), |reported| reported.max(latest))
    }
}
