//! Moves logs between processes: at the start, on request, and at shutdown.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::future::join_all;
use tokio::time::{Instant, sleep, timeout};
use tracing::{error, info, warn};
use waybill_protocol::remoting::codes::own;
use waybill_protocol::remoting::{Command, HostStatus, HostedLog, LOG_NAME};

use super::decide::{Move, PeerEvent, is_member, reaches};
use super::peers::check_puts;
use super::state::{Reason, SEALED_EPOCH};
use super::tenure::Tenure;
use super::watch::succession_key;
use super::{Host, HostError};
use waybill_store::{LARGE_PUT_BYTES, StoreError, observe, probe, probe_size};

const PROBE_TIMEOUT: Duration = Duration::from_secs(60);
/// A chunk with one message exceeds the message by less than this.
const CHUNK_OVERHEAD_BYTES: usize = 128 * 1024;
const START_RETRY: Duration = Duration::from_secs(1);
/// A new pod's name may resolve to the old pod for this long.
const VISIBILITY_TIMEOUT: Duration = Duration::from_secs(30);
const VISIBILITY_INTERVAL: Duration = Duration::from_millis(200);
/// Time that a peer gets to release a log, or all peers together to take one.
pub(super) const MOVE_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) fn request(code: i32, log: &str) -> Command {
    let mut command = Command::request(code);
    command.ext.set(LOG_NAME, log);
    command
}

impl Host {
    /// Takes the own log, retrying while the object store is unreachable.
    pub(super) async fn start(self: &Arc<Self>) -> Result<(), HostError> {
        if self.config.load().can_fill_database() {
            warn!(
                "the log has no limit, so a backlog can fill the database's disk; set logBytesMax \
                 and postgresBytesMax"
            );
        }
        let mut lost_races = 0;
        loop {
            match self.try_start().await {
                // Only another process of the same name keeps taking the log while it opens.
                Err(HostError::Fenced) if lost_races < 2 => lost_races += 1,
                Err(HostError::Unavailable(error)) => warn!(error, "cannot open the log, retrying"),
                outcome => return outcome,
            }
            sleep(START_RETRY).await;
        }
    }

    async fn try_start(self: &Arc<Self>) -> Result<(), HostError> {
        let objects = (self.objects)(&self.name);
        probe(Arc::clone(&objects), PROBE_TIMEOUT).await?;
        let has_log = match observe(Arc::clone(&objects), PROBE_TIMEOUT).await {
            Err(StoreError::BadObject { .. }) => true,
            status => status?.is_some_and(|status| !status.moved_out),
        };
        let largest = self.config.load().max_message_size + CHUNK_OVERHEAD_BYTES;
        let large_put = probe_size(objects, largest.max(LARGE_PUT_BYTES), PROBE_TIMEOUT);
        if !has_log {
            large_put.await?;
            return self.take_own(false).await;
        }
        // Messages that are stored already must stay within reach, also at a full quota.
        self.take_own(true).await?;
        tokio::spawn(async move {
            if let Err(error @ StoreError::Unusable(_)) = large_put.await {
                error!(%error, "a large message or checkpoint will stop the log");
            }
        });
        Ok(())
    }

    async fn take_own(self: &Arc<Self>, has_log: bool) -> Result<(), HostError> {
        let deadline = Instant::now() + VISIBILITY_TIMEOUT;
        loop {
            self.poll_all().await;
            let reason = match self.owner(&self.name) {
                // Sidecars are unlikely to reach a process that its peer cannot reach.
                Some((host, _)) if !reaches(&host, &self.instance) && Instant::now() < deadline => {
                    sleep(VISIBILITY_INTERVAL).await;
                    continue;
                }
                Some(_) => Reason::HandBack,
                None if has_log => Reason::Start,
                None => {
                    self.check_location().await?;
                    Reason::Start
                }
            };
            return self.take_from_anyone(&self.name, reason).await.map(drop);
        }
    }

    /// Keeps a mistyped `objectStoreUrl` from starting a second log, if a peer reveals it.
    async fn check_location(&self) -> Result<(), HostError> {
        let config = self.config.load_full();
        let served = config.peers().into_iter().find(|(log, _)| self.owner(log).is_some());
        if let Some((log, _)) = served {
            self.check_shared(log).await?;
        }
        Ok(())
    }

    /// Takes a log in an orderly way if its owner responds, and by fencing otherwise.
    pub(super) async fn take_from_anyone(
        self: &Arc<Self>,
        log: &str,
        reason: Reason,
    ) -> Result<HostedLog, HostError> {
        self.check_can_take(log)?;
        if let Some(hosted) = self.confirm_tenure(log).await? {
            return Ok(hosted);
        }
        let previous = self.owner(log).filter(|_| self.tenure(log).is_none());
        if let Some((owner, _)) = &previous {
            // A take that is bound to fail must not interrupt the log.
            if !self.has_space() {
                let (name, owner) = (&self.name, &owner.name);
                return Err(HostError::Unavailable(format!(
                    "the disk of {name} has no space for a cache, so {log} stays at {owner}"
                )));
            }
            self.check_shared(log).await?;
            check_puts(&(self.objects)(log)).await?;
            if let Err(error) = self.request_release(owner, log).await {
                warn!(log, owner = owner.name, %error, "a peer did not release a log, fencing it");
            }
        }
        let taken = self.take(log, reason, None).await;
        if let (Err(_), Some((_, released))) = (&taken, previous) {
            // Otherwise the log would wait for `takeoverAfter`, in each round of a crash loop.
            let _offered = timeout(MOVE_TIMEOUT, self.offer(log, released.epoch)).await;
        }
        taken
    }

    /// Returns the log if this process owns it. A tenure alone may be one that was fenced unawares.
    async fn confirm_tenure(&self, log: &str) -> Result<Option<HostedLog>, HostError> {
        match self.tenure(log) {
            Some(tenure) => tenure.confirm().await,
            None => Ok(None),
        }
    }

    /// Checks that this process is configured to find a log that a peer serves.
    pub(super) async fn check_shared(&self, log: &str) -> Result<(), HostError> {
        let objects = (self.objects)(log);
        let location = objects.location();
        let found = match observe(objects, PROBE_TIMEOUT).await {
            // The peer that serves the log writes its claim again.
            Err(error @ StoreError::BadObject { .. }) => {
                return Err(HostError::Unavailable(error.to_string()));
            }
            found => found?,
        };
        let cluster = self.config.load().broker_cluster_name.clone();
        let problem = match found {
            Some(status) if status.cluster == cluster => return Ok(()),
            Some(status) => format!("it belongs to cluster {}, not {cluster}", status.cluster),
            None => format!("{location} has no log"),
        };
        Err(HostError::Unusable(format!(
            "a peer serves {log}, but {problem}; give all peers the same objectStoreUrl and \
             brokerClusterName"
        )))
    }

    async fn request_release(&self, owner: &HostStatus, log: &str) -> Result<(), HostError> {
        let answer = self.call(&owner.address, request(own::RELEASE_LOG, log), MOVE_TIMEOUT).await;
        answer.map(drop).map_err(HostError::Unavailable)
    }

    /// Asks for the own log some time after it was taken. Never fences its owner.
    pub(super) async fn ask_back_if_due(self: &Arc<Self>) {
        let Some(Move::AskBack { owner, epoch }) = self.decide(PeerEvent::OwnDue).pop() else {
            return;
        };
        if !self.has_space() || check_puts(&(self.objects)(&self.name)).await.is_err() {
            return;
        }
        let asking = async {
            self.request_release(&owner, &self.name).await?;
            self.take(&self.name, Reason::HandBack, Some(epoch)).await
        };
        if let Err(error) = asking.await {
            warn!(owner = owner.name, %error, "cannot get this broker's log back, retrying");
            self.decide(PeerEvent::OwnLost);
        }
    }

    fn check_can_take(&self, log: &str) -> Result<(), HostError> {
        let name = &self.name;
        if log != name && !(self.may_host(log) && is_member(&self.status())) {
            return Err(HostError::Unusable(format!(
                "{name} does not host {log:.127}; list both in takeoverPeers first"
            )));
        }
        self.check_is_running(log)
    }

    fn check_is_running(&self, log: &str) -> Result<(), HostError> {
        let name = &self.name;
        if self.stopping.is_cancelled() || (log != name && !self.started.load(Ordering::Relaxed)) {
            let reason = format!("{name} is starting or stopping; retry, or use another broker");
            return Err(HostError::Unavailable(reason));
        }
        Ok(())
    }

    /// Hosts a log, unless it has an epoch above `after_epoch`. Goes on if the future is dropped.
    pub(super) async fn take(
        self: &Arc<Self>,
        log: &str,
        reason: Reason,
        after_epoch: Option<u64>,
    ) -> Result<HostedLog, HostError> {
        if let Some(hosted) = self.confirm_tenure(log).await? {
            return Ok(hosted);
        }
        self.check_can_take(log)?;
        let tenure = {
            // Checked again under the lock, so that a shutdown finds every log.
            let mut tenures = self.tenures.write();
            self.check_is_running(log)?;
            let begin = || Tenure::begin(self, log, reason, after_epoch);
            Arc::clone(tenures.entry(log.to_owned()).or_insert_with(begin))
        };
        tenure.opened().await
    }

    /// Seals all logs and offers each to its successors.
    pub(super) async fn hand_over_all(&self) {
        self.stopping.cancel();
        join_all(self.all_tenures().into_iter().map(|tenure| self.hand_over(tenure))).await;
    }

    async fn hand_over(&self, tenure: Arc<Tenure>) {
        if let Some(broker) = tenure.broker() {
            crate::server::announce_taken_keys(&broker).await;
        }
        // A log that is already leaving has a successor.
        let is_leaving = tenure.release.is_cancelled();
        if let Ok(epoch) = tenure.close().await
            && !is_leaving
            && timeout(MOVE_TIMEOUT, self.offer(&tenure.name, epoch)).await.is_err()
        {
            warn!(log = tenure.name, "no peer has opened the log yet, stopping anyway");
        }
        tenure.removed.cancelled().await;
    }

    /// Returns the names and addresses of the peers, in the order in which they get a log.
    pub(super) fn successors(&self, log: &str) -> Vec<(String, String)> {
        let config = self.config.load_full();
        let mut peers = config.peers();
        peers.retain(|(peer, _)| *peer != self.name);
        peers.sort_by_cached_key(|(peer, _)| {
            (self.takeover.lock().instance_of(peer).is_none(), succession_key(log, peer))
        });
        peers.into_iter().map(|(peer, address)| (peer.to_owned(), address.to_owned())).collect()
    }

    async fn offer(&self, log: &str, epoch: u64) {
        let mut command = request(own::TAKE_LOG, log);
        command.ext.set_number(SEALED_EPOCH, epoch);
        for (peer, address) in self.successors(log) {
            match self.call(&address, command.clone(), MOVE_TIMEOUT).await {
                Ok(_) => return info!(log, peer, "handed the log over"),
                Err(error) => info!(log, peer, error, "a peer did not take the log"),
            }
        }
    }
}
