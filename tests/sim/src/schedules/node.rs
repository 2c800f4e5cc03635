//! The logs of a run with schedules, their processes, and the network between them.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, Weak};
use std::time::Duration;

use async_trait::async_trait;
use futures::StreamExt as _;
use parking_lot::Mutex;
use tokio::sync::{Notify, mpsc, oneshot};
use tokio::task::JoinHandle;
use tokio_stream::wrappers::UnboundedReceiverStream;
use waybill_broker::{Broker, BrokerConfig, Peer};
use waybill_net::remoting::{Transport, TransportError};
use waybill_protocol::remoting::Command;
use waybill_store::{Drive, MemoryObjects, ObjectOptions, Options, Store};

use crate::clock::ProcessClock;
use crate::sim::Sim;

const SEGMENT: u64 = 1 << 20;
/// The share of requests, and of responses, that the faults lose, in thousandths.
const LOSS: i64 = 20;

type Call = (Command, oneshot::Sender<Command>);
type Port = mpsc::UnboundedSender<Call>;

/// A log, on a volume or in a bucket.
pub(super) struct Log {
    pub(super) name: String,
    bucket: Option<MemoryObjects>,
    /// The process that was started last, and its broker once that serves.
    process: Mutex<Option<JoinHandle<()>>>,
    serving: Mutex<Option<(Weak<Broker>, Port)>>,
}

pub(super) struct Cluster {
    pub(super) sim: Arc<Sim>,
    pub(super) logs: Vec<Log>,
    dir: PathBuf,
    starts: AtomicUsize,
    /// The first logs, which belong to the cluster, and the first of those, which take jobs.
    members: AtomicUsize,
    writable: AtomicUsize,
    /// The time until which each cut link is silent.
    pub(super) cuts: Mutex<BTreeMap<(usize, usize), i64>>,
}

impl Cluster {
    pub(super) fn new(sim: &Arc<Sim>, logs: usize, on_objects: bool, dir: &Path) -> Arc<Self> {
        let log = |number| Log {
            name: format!("broker-{number}"),
            bucket: if on_objects { Some(MemoryObjects::default()) } else { None },
            process: Mutex::default(),
            serving: Mutex::default(),
        };
        Arc::new(Self {
            sim: sim.clone(),
            logs: (0..logs).map(log).collect(),
            dir: dir.to_owned(),
            starts: AtomicUsize::new(0),
            members: AtomicUsize::new(logs),
            writable: AtomicUsize::new(logs),
            cuts: Mutex::default(),
        })
    }

    pub(super) fn members(&self) -> usize {
        self.members.load(SeqCst)
    }

    pub(super) fn broker(&self, number: usize) -> Option<Arc<Broker>> {
        self.logs[number].serving.lock().as_ref()?.0.upgrade()
    }

    /// Tells the brokers how many of them there are, and how many take jobs.
    pub(super) fn resize(&self, members: usize, writable: usize) {
        self.sim.log("admin", format_args!("{members} brokers, {writable} writable"));
        self.members.store(members, SeqCst);
        self.writable.store(writable, SeqCst);
        for number in 0..members {
            if let Some(broker) = self.broker(number) {
                broker.reconfigure(&self.config(number)).expect("a valid configuration");
            }
        }
    }

    fn config(&self, number: usize) -> BrokerConfig {
        let members = &self.logs[..self.members().max(number + 1)];
        let addresses = Vec::from_iter(members.iter().map(|log| format!("{}:10911", log.name)));
        let leaving = self.logs.iter().skip(self.writable.load(SeqCst));
        BrokerConfig {
            broker_name: self.logs[number].name.clone(),
            broker_host: self.logs[number].name.clone(),
            store_path_root_dir: self.dir.join(number.to_string()),
            cluster_brokers: addresses.join(";"),
            read_only_brokers: leaving.map(|log| log.name.clone()).collect(),
            disk_max_used_space_ratio: 100,
            // No run loses a log, and the wait for the peers would change what each seed does.
            refuse_after_log_loss: false,
            ..BrokerConfig::default()
        }
    }

    /// Starts a process. In a bucket, it takes the log from any process that still serves it.
    pub(super) fn start(self: &Arc<Self>, number: usize) {
        let cluster = self.clone();
        let process = tokio::spawn(async move { cluster.serve(number).await });
        *self.logs[number].process.lock() = Some(process);
    }

    pub(super) async fn kill(&self, number: usize) {
        let Some(process) = self.logs[number].process.lock().take() else { return };
        self.sim.log(&self.logs[number].name, format_args!("KILLED"));
        process.abort();
        assert!(!process.await.is_err_and(|error| error.is_panic()), "a broker has panicked");
        // The store's tasks end when they are polled next.
        self.sim.sleep(1).await;
    }

    async fn serve(self: Arc<Self>, number: usize) {
        let log = &self.logs[number];
        let bell = Arc::new(Notify::new());
        let clock = Arc::new(ProcessClock::new(&self.sim, &Arc::default()));
        let mut options = Options {
            segment_bytes: SEGMENT,
            refused_is_fatal: true,
            drive: Drive::Manual { bell: bell.clone() },
            ..Options::new(self.dir.join(number.to_string()))
        };
        if let Some(bucket) = &log.bucket {
            options.dir = self.dir.join(format!("cache-{}", self.starts.fetch_add(1, SeqCst)));
            let usual = ObjectOptions::new(Arc::new(bucket.clone()), "simulation");
            options.objects = Some(ObjectOptions { clock: clock.clone(), probe: false, ..usual });
            Store::acquire(&options).await.expect("the log");
        }
        let link = Arc::new(Link { cluster: self.clone(), from: number });
        let broker =
            Broker::open_on_network(self.config(number), clock, link, |usual| *usual = options);
        let broker = broker.expect("a broker");
        let store = broker.core().state.store().clone();
        self.sim.log(&log.name, format_args!("SERVES"));
        let (port, calls) = mpsc::unbounded_channel();
        *log.serving.lock() = Some((Arc::downgrade(&broker), port));
        let requests = UnboundedReceiverStream::new(calls)
            .for_each_concurrent(None, |call| answer(broker.clone(), call));
        let commits = async {
            loop {
                let _ = tokio::time::timeout(Duration::from_secs(1), bell.notified()).await;
                self.sim.sleep_within(1..=15).await;
                store.work();
            }
        };
        // A broker whose log was taken goes on for a moment, and tries to fire.
        let deposed = async {
            store.fenced().await;
            self.sim.sleep_within(0..=3_000).await;
        };
        tokio::select! {
            biased;
            () = async { tokio::join!(requests, broker.clone().run_housekeeping()).0 } => {}
            () = commits => {}
            () = deposed => {}
        }
    }

    /// Carries a request and its response, unless the faults lose one.
    pub(super) async fn deliver(&self, to: usize, request: Command) -> Option<Command> {
        self.travel().await;
        let (caller, answer) = oneshot::channel();
        self.logs[to].serving.lock().as_ref()?.1.send((request, caller)).ok()?;
        let answer = answer.await.ok()?;
        self.travel().await;
        Some(answer)
    }

    async fn travel(&self) {
        self.sim.sleep_within(0..=10).await;
        if !self.sim.is_healed() && self.sim.rng().chance(LOSS) {
            std::future::pending::<()>().await;
        }
    }
}

async fn answer(broker: Arc<Broker>, (request, caller): Call) {
    if let Some(answer) = broker.handle_boxed(&Peer::local(), request).await {
        let _gone = caller.send(answer);
    }
}

/// One broker's way to the others.
struct Link {
    cluster: Arc<Cluster>,
    from: usize,
}

#[async_trait]
impl Transport for Link {
    async fn call(
        &self,
        address: &str,
        request: Command,
        timeout: Duration,
    ) -> Result<Command, TransportError> {
        let cluster = &self.cluster;
        let to = cluster.logs.iter().position(|log| address.starts_with(&log.name));
        let to = to.expect("the address of a log");
        let exchange = async {
            let until = cluster.cuts.lock().get(&(self.from, to)).copied();
            if until.is_some_and(|until| cluster.sim.now() < until) {
                std::future::pending::<()>().await;
            }
            cluster.deliver(to, request).await
        };
        let answer = tokio::time::timeout(timeout, exchange).await;
        let answer = answer.map_err(|_| TransportError::Timeout)?;
        answer.ok_or_else(|| TransportError::Connection("the broker is down".into()))
    }

    async fn oneway(
        &self,
        address: &str,
        request: Command,
        timeout: Duration,
    ) -> Result<(), TransportError> {
        self.call(address, request, timeout).await.map(drop)
    }
}
