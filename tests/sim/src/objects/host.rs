//! A machine that watches the log, takes it over, and serves it with the real broker.
//!
//! The broker's own decision says when. Safety must not depend on that, so faults force takeovers.

use std::collections::BTreeMap;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use futures::StreamExt;
use parking_lot::Mutex;
use tokio::sync::{Notify, mpsc, oneshot};
use tokio::task::JoinHandle;
use tokio_stream::wrappers::UnboundedReceiverStream;
use waybill_broker::takeover::decide::{Move, Own, PeerEvent, Poll, Takeover};
use waybill_broker::takeover::watch::Sighting;
use waybill_broker::{Broker, BrokerConfig, Peer};
use waybill_protocol::remoting::codes::{request, response};
use waybill_protocol::remoting::{Command, HostPeer, HostStatus, HostedLog, LogState};
use waybill_store::{
    Drive, Health, MemoryObjects, ObjectOptions, Options, Store, StoreError, observe,
};

use super::link::Link;
use super::{LOG, is_final, pullers};
use crate::broker::SEGMENT;
use crate::clock::{MachineClock, ProcessClock};
use crate::known_bugs::Bug;
use crate::sim::Sim;

pub(super) const NAMES: [&str; 2] = ["host-0", "host-1"];
const TAKEOVER_AFTER_MS: u64 = 4_000;

type Call = (Command, oneshot::Sender<Command>);

pub(super) struct Host {
    sim: Arc<Sim>,
    pub(super) name: &'static str,
    dir: PathBuf,
    pub(super) clock: Arc<MachineClock>,
    pub(super) link: Arc<Link>,
    pub(super) peer: OnceLock<Weak<Host>>,
    /// The highest epoch that either machine has begun to serve.
    newest_epoch: Arc<AtomicU64>,
    /// Makes the watcher take the log from a living owner.
    pub(super) must_take: AtomicBool,
    pub(super) must_hand_over: Notify,
    must_freeze: Notify,
    /// The epoch that the broker believes it owns, and its port.
    serving: Mutex<Option<(u64, mpsc::UnboundedSender<Call>)>>,
    process: Mutex<Option<JoinHandle<()>>>,
}

impl Host {
    pub(super) fn new(
        sim: &Arc<Sim>,
        name: &'static str,
        dir: &Path,
        bucket: &MemoryObjects,
        newest_epoch: &Arc<AtomicU64>,
    ) -> Arc<Self> {
        Arc::new(Self {
            sim: sim.clone(),
            name,
            dir: dir.join(name),
            clock: Arc::default(),
            link: Arc::new(Link::new(sim, name, bucket)),
            peer: OnceLock::new(),
            newest_epoch: newest_epoch.clone(),
            must_take: AtomicBool::new(false),
            must_hand_over: Notify::new(),
            must_freeze: Notify::new(),
            serving: Mutex::default(),
            process: Mutex::default(),
        })
    }

    pub(super) fn epoch(&self) -> Option<u64> {
        self.serving.lock().as_ref().map(|(epoch, _)| *epoch)
    }

    pub(super) fn deliver(&self, command: Command) -> oneshot::Receiver<Command> {
        let (sender, answer) = oneshot::channel();
        if let Some((_, port)) = &*self.serving.lock() {
            let _ = port.send((command, sender));
        }
        answer
    }

    pub(super) fn start(self: &Arc<Self>) {
        let host = self.clone();
        *self.process.lock() = Some(tokio::spawn(async move {
            // The process is one future, which stands still while it is not polled.
            let mut process = Box::pin(host.run());
            loop {
                tokio::select! {
                    biased;
                    () = host.must_freeze.notified() => host.link.thaw().await,
                    () = &mut process => return,
                }
            }
        }));
    }

    /// Stops the process like SIGSTOP, until the true time `until`.
    pub(super) fn freeze(&self, until: i64) {
        self.link.frozen_until.fetch_max(until, SeqCst);
        self.must_freeze.notify_one();
    }

    /// Kills the process. Returns whether it was running.
    pub(super) async fn kill(&self) -> bool {
        let Some(process) = self.process.lock().take() else { return false };
        self.sim.log(self.name, format_args!("KILLED"));
        process.abort();
        if process.await.is_err_and(|error| error.is_panic()) {
            self.fail("panicked");
        }
        *self.serving.lock() = None;
        // The store's tasks end when they are polled next.
        self.sim.sleep(1).await;
        true
    }

    pub(super) fn lose_cache(&self) {
        self.sim.log(self.name, format_args!("CACHE LOST"));
        let _ = std::fs::remove_dir_all(&self.dir);
    }

    /// Zeroes a sector of each segment, as a power cut does to files that were never synced.
    pub(super) fn damage_cache(&self) {
        self.sim.log(self.name, format_args!("CACHE DAMAGED"));
        self.sim.audit().note("damaged_caches");
        let at = self.sim.rng().draw() % SEGMENT / 512 * 512;
        for entry in std::fs::read_dir(self.dir.join("log")).into_iter().flatten().flatten() {
            let file = std::fs::File::options().write(true).open(entry.path());
            file.and_then(|file| file.write_all_at(&[0; 512], at)).expect("a file in memory");
        }
    }

    fn fail(&self, what: &str) {
        // The directory differs between runs and must not appear in the trace.
        let what = what.replace(&*self.dir.to_string_lossy(), "<dir>");
        self.sim.audit().violation(format!("{} {what}", self.name));
    }

    async fn run(&self) {
        let mut takeover = Takeover::default();
        loop {
            let bell = Arc::new(Notify::new());
            let options = self.options(self.watch(&mut takeover).await, &bell);
            self.sim.log(self.name, format_args!("TAKES OVER"));
            match Store::acquire(&options).await {
                Ok(()) => {
                    self.decide(&mut takeover, PeerEvent::Opened(LOG));
                    self.serve(options, &bell).await
                }
                Err(StoreError::Fenced | StoreError::ObjectStore(_)) => {
                    self.decide(&mut takeover, PeerEvent::NotTaken(LOG));
                    self.sim.audit().note("lost_takeovers")
                }
                Err(error) => return self.fail(&format!("cannot take over: {error}")),
            }
            *self.serving.lock() = None;
            self.sim.log(self.name, format_args!("WATCHES"));
        }
    }

    /// Returns what a poll of this machine shows.
    fn status(&self) -> HostStatus {
        let peer = |name: &str| HostPeer {
            name: name.into(),
            instance: name.into(),
            ..Default::default()
        };
        let log = |epoch| HostedLog {
            name: LOG.into(),
            epoch,
            state: if self.link.is_cut() { LogState::Stalled } else { LogState::Serving },
            ..Default::default()
        };
        HostStatus {
            name: self.name.into(),
            instance: self.name.into(),
            logs: Vec::from_iter(self.epoch().map(log)),
            peers: NAMES.map(peer).into(),
            ..Default::default()
        }
    }

    fn respond(&self) -> Poll {
        let is_frozen = self.sim.now() < self.link.frozen_until.load(SeqCst);
        match self.process.lock().is_some() && !is_frozen {
            true => Poll::Reported(self.status()),
            false => Poll::Failed,
        }
    }

    fn decide(&self, takeover: &mut Takeover, event: PeerEvent<'_>) -> Vec<Move> {
        let status = self.status();
        let own = Own { status, takeover_after_ms: TAKEOVER_AFTER_MS, hand_back_after_ms: 0 };
        takeover.decide(self.sim.now().cast_unsigned(), &own, event)
    }

    /// Waits for a reason to take the log. Returns the epoch to succeed, or `None` for any.
    async fn watch(&self, takeover: &mut Takeover) -> Option<u64> {
        let peer = self.peer.get().and_then(Weak::upgrade).expect("a second machine");
        loop {
            self.sim.sleep_within(200..=1_500).await;
            if self.must_take.swap(false, SeqCst) {
                return None;
            }
            let healthy_epoch = peer.epoch().filter(|_| self.sim.is_healed());
            // Polls are lost as often as requests to the bucket.
            let poll = if self.link.meets("lost_polls") { Poll::Failed } else { peer.respond() };
            self.decide(takeover, PeerEvent::Polled(peer.name, poll));
            if !self.decide(takeover, PeerEvent::Due(LOG)).contains(&Move::Look) {
                continue;
            }
            let began_ms = self.sim.now().cast_unsigned();
            let Ok(status) = observe(self.link.clone(), Duration::from_secs(2)).await else {
                self.decide(takeover, PeerEvent::Outage(LOG));
                continue;
            };
            let (status, ended_ms) = (status?, self.sim.now().cast_unsigned());
            if status.sealed {
                return Some(status.epoch);
            }
            let sighting =
                Sighting { began_ms, ended_ms, epoch: status.epoch, chunk: status.chunk };
            if let Some(Move::Take { epoch, .. }) =
                self.decide(takeover, PeerEvent::Sighted(LOG, sighting)).pop()
            {
                self.sim.audit().note("decided_takeovers");
                if healthy_epoch == Some(epoch) {
                    self.fail("takes the log from a healthy owner");
                }
                return Some(epoch);
            }
        }
    }

    fn options(&self, after_epoch: Option<u64>, bell: &Arc<Notify>) -> Options {
        let mut rng = self.sim.rng();
        let objects = ObjectOptions {
            after_epoch,
            clock: Arc::new(ProcessClock::new(&self.sim, &self.clock)),
            probe: false,
            put_interval: Duration::from_millis(*rng.pick(&[0, 50])),
            puts_in_flight: *rng.pick(&[1, 8, 8]),
            cache_bytes_max: *rng.pick(&[SEGMENT, 100 * SEGMENT]),
            // A long limit keeps an owner that stood still from noticing it by time.
            stall_limit: Duration::from_secs(*rng.pick(&[3, 60])),
            ..ObjectOptions::new(self.link.clone(), "simulation")
        };
        Options {
            segment_bytes: SEGMENT,
            refused_is_fatal: true,
            drive: Drive::Manual { bell: bell.clone() },
            objects: Some(objects),
            ..Options::new(&self.dir)
        }
    }

    /// Serves the log until it is lost or handed over.
    async fn serve(&self, options: Options, bell: &Notify) {
        let config = BrokerConfig {
            broker_name: LOG.into(),
            store_path_root_dir: self.dir.clone(),
            client_gone_after: 0,
            ..BrokerConfig::default()
        };
        let clock = Arc::new(ProcessClock::new(&self.sim, &self.clock));
        let broker = match Broker::open_with(config, clock, |usual| *usual = options) {
            Ok(broker) => broker,
            Err(error) if error.to_string().contains(&StoreError::Fenced.to_string()) => return,
            Err(error) => return self.fail(&format!("does not start: {error}")),
        };
        pullers::forget(&self.sim, &broker).await;
        let store = broker.core().state.store().clone();
        let epoch = store.object_stats().unwrap_or_default().epoch;
        self.sim.log(self.name, format_args!("SERVES epoch {epoch}"));
        self.newest_epoch.fetch_max(epoch, SeqCst);
        let (port, calls) = mpsc::unbounded_channel();
        *self.serving.lock() = Some((epoch, port));
        // Clients that name themselves have a connection each, numbered in the order of arrival.
        let mut connections = BTreeMap::new();
        let calls = UnboundedReceiverStream::new(calls).map(|call: Call| {
            let next = connections.len() as u64 + 1;
            let client = call.0.ext.get(pullers::CLIENT).map(str::to_owned);
            (client.map_or(0, |client| *connections.entry(client).or_insert(next)), call)
        });
        let hand_over = async {
            tokio::select! {
                () = self.must_hand_over.notified() => {}
                () = self.drive(&store, bell) => return Ok(()),
            }
            // The store drives itself from here on, and may fail if the bucket is out of reach.
            store.hand_over().await
        };
        let fenced = async {
            store.fenced().await;
            // Connections stay open for a moment.
            self.sim.sleep_within(0..=500).await;
        };
        let housekeeping = broker.clone().run_housekeeping();
        tokio::select! {
            () = calls.for_each_concurrent(None, |call| self.handle(&broker, epoch, call)) => {}
            () = housekeeping => {}
            () = fenced => self.sim.audit().note("fenced_owners"),
            _ = hand_over => {}
        }
        let stats = store.object_stats().unwrap_or_default();
        for (count, event) in [(stats.cache_misses, "cache_misses"), (stats.evictions, "evictions")]
        {
            if count > 0 {
                self.sim.audit().note(event);
            }
        }
    }

    /// Does the work of the store's threads.
    async fn drive(&self, store: &Store, bell: &Notify) {
        loop {
            let _ = tokio::time::timeout(Duration::from_secs(1), bell.notified()).await;
            self.sim.sleep_within(0..=2).await;
            store.work();
            if store.health() == Health::Ok && self.sim.rng().chance(15) {
                // A failure shows in the health.
                let _ = store.checkpoint();
            }
            if let Health::Failed(reason) = store.health() {
                return self.fail(&format!("failed: {reason}"));
            }
        }
    }

    async fn handle(
        &self,
        broker: &Broker,
        epoch: u64,
        (connection, (command, sender)): (u64, Call),
    ) {
        let (sim, code) = (&self.sim, command.code);
        let is_deposed = self.newest_epoch.load(SeqCst) > epoch;
        // Dead letters have the names of their originals, and are reported separately. Pull
        // consumers check their own responses.
        let is_audited = connection == 0
            && !command.ext.get("topic").is_some_and(|topic| topic.starts_with('%'));
        let asked = is_audited.then(|| sim.audit().asked(LOG, broker.core().state.now(), &command));
        let peer = Peer { connection, ..Peer::local() };
        let handle = |command| broker.handle_boxed(&peer, command);
        let Some(mut answer) = broker.respond_as_owner(command, handle).await else { return };
        if connection != 0 {
            sim.log(
                self.name,
                format_args!("{code} of connection {connection} -> {}", answer.code),
            );
        }
        if is_deposed && code == request::ACK_MESSAGE && sim.has_bug(Bug::OldOwnerRejectsHandles) {
            answer.code = response::NO_MESSAGE;
        }
        if let Some((asked, line)) = asked {
            let result = sim.audit().answered(&asked, broker.core().state.now(), &answer);
            sim.log(self.name, format_args!("{line} {result}"));
            if is_deposed {
                sim.audit().note("requests_to_old_owners");
            }
            if is_deposed && is_final(&answer) {
                self.fail(&format!("responds after its successor has begun: {line} {result}"));
            } else if answer.code == response::SYSTEM_ERROR {
                self.fail(&format!("fails {line}: {:?}", answer.remark));
            }
        }
        // The client may have given up.
        let _ = sender.send(answer);
    }
}
