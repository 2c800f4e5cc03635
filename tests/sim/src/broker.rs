//! A broker machine: the real broker, which can be killed and restarted, on a simulated disk.

use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use async_trait::async_trait;
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use waybill_broker::{Broker, BrokerConfig, Channel, Peer};
use waybill_net::remoting::server::Handler;
use waybill_protocol::deduplication;
use waybill_protocol::group_settings as settings;
use waybill_protocol::message::StoredMessage;
use waybill_protocol::names::dlq_topic;
use waybill_protocol::remoting::codes::{request, response};
use waybill_protocol::remoting::overrides::SLOTS;
use waybill_protocol::remoting::turns::GroupLimits;
use waybill_protocol::remoting::{
    Command, CreateTopicRequestHeader, ExponentialRetryPolicy, GroupRetryPolicy,
    GroupRetryPolicyType, JsonBody, PopMessageRequestHeader, Slots, SubscriptionGroupConfig,
};
use waybill_sidecar::backend::remote_options;
use waybill_sidecar::config::Config;
use waybill_store::{Drive, Options};

use crate::apache_handles::{HandleReplacer, Interception, found_no_lease};
use crate::audit::message_name;
use crate::clock::{HOUR_MS, MachineClock, ProcessClock};
use crate::disk::SimDisk;
use crate::known_bugs::{Bug, BugInjector, housekeeping_without_dead_letters};
use crate::net::Net;
use crate::plan::{GROUPS, PARKED_TOPIC, Plan, RETRY_DELAY_MAX_MS, Scenario, TOPIC};
use crate::sim::Sim;
use crate::stored::stored_messages;
use crate::transport::SimTransport;

/// How long a sync of a slow disk takes, in milliseconds.
pub const SLOW_SYNC_MS: RangeInclusive<i64> = 200..=2_000;

/// Log segment size, small enough that a run spans many segments.
pub(crate) const SEGMENT: u64 = 64 << 10;
/// Interval between a broker's checks for free space.
const SPACE_RETRY: Duration = Duration::from_secs(2);

/// A broker machine.
pub struct BrokerNode {
    sim: Arc<Sim>,
    /// The broker's name.
    pub name: String,
    /// The broker's address.
    pub address: String,
    /// The machine's clocks.
    pub clock: Arc<MachineClock>,
    /// Its disk.
    pub disk: Arc<SimDisk>,
    dir: PathBuf,
    running: Mutex<Option<Process>>,
    starts: AtomicU64,
    /// For each of [`GROUPS`], the number of dead letters that the auditor has seen.
    letters_seen: [AtomicU64; 2],
    injector: Arc<BugInjector>,
    /// Present if the broker imitates Apache's handles.
    handles: Option<HandleReplacer>,
    /// Present if the broker knows the others.
    net: OnceLock<Weak<Net>>,
}

/// One process.
struct Process {
    broker: Arc<Broker>,
    /// Closes all connections.
    ended: CancellationToken,
    tasks: JoinSet<()>,
}

impl BrokerNode {
    /// Creates a machine without starting its broker.
    #[must_use]
    pub fn new(sim: &Arc<Sim>, number: usize, dir: PathBuf) -> Arc<Self> {
        let name = format!("broker-{number}");
        Arc::new(Self {
            sim: sim.clone(),
            address: format!("{name}:10911"),
            clock: Arc::default(),
            disk: Arc::new(SimDisk::new(sim, &name)),
            injector: Arc::new(BugInjector::new(sim.bug)),
            handles: sim.plan.moving.then(HandleReplacer::default),
            name,
            dir,
            running: Mutex::new(None),
            net: OnceLock::new(),
            letters_seen: Default::default(),
            starts: AtomicU64::new(0),
        })
    }

    /// Lets the broker reach the others from its next start on.
    pub(crate) fn introduce(&self, net: &Arc<Net>) {
        self.net.get_or_init(|| Arc::downgrade(net));
    }

    /// Starts the broker, which recovers its store. Retries if the disk fails.
    pub async fn start(&self) {
        let mut tries = 0;
        while tries < 5 {
            match self.try_start() {
                Ok(()) => return,
                Err(error) => {
                    // The broker may refuse to start for as long as the disk is full.
                    tries += usize::from(!self.disk.is_full());
                    // The directory differs between runs and must not appear in the trace.
                    let error = error.to_string().replace(&*self.dir.to_string_lossy(), "<dir>");
                    self.sim.log(&self.name, format_args!("DOES NOT START {error}"));
                }
            }
            self.sim.sleep(500).await;
        }
        self.sim.audit().violation(format!("{} does not start any more", self.name));
    }

    fn try_start(&self) -> Result<(), waybill_broker::BrokerError> {
        let bell = Arc::new(Notify::new());
        let clock = Arc::new(ProcessClock::new(&self.sim, &self.clock));
        let oversized = self.sim.plan.scenario == Scenario::Oversized;
        let mut config = BrokerConfig {
            broker_name: self.name.clone(),
            broker_host: self.name.clone(),
            store_path_root_dir: self.dir.clone(),
            client_gone_after: if self.handles.is_some() {
                0
            } else {
                self.sim.plan.gone_after_ms.cast_unsigned()
            },
            max_message_size: if oversized { 128 << 10 } else { 4096 },
            // Keep the host's real disk usage from affecting the run.
            disk_max_used_space_ratio: 100,
            // No run loses a log, and the wait for the peers would change what each seed does.
            refuse_after_log_loss: false,
            ..BrokerConfig::default()
        };
        let adjust = |options: &mut Options| {
            options.segment_bytes = if oversized { 16 * SEGMENT } else { SEGMENT };
            options.disk = self.disk.clone();
            options.drive = Drive::Manual { bell: bell.clone() };
        };
        let ended = CancellationToken::new();
        let broker = if let Some(net) = self.net.get().and_then(Weak::upgrade) {
            config.cluster_brokers =
                Vec::from_iter(net.brokers().iter().map(|node| &*node.address)).join(";");
            // `PUT /v1/queues` needs both.
            config.auto_create_topic_enable = true;
            config.auto_create_subscription_group = true;
            let options = remote_options(&Config::default());
            let transport = SimTransport::new(&self.sim, &net, &self.name, options, ended.clone());
            Broker::open_on_network(config, clock, Arc::new(transport), adjust)?
        } else {
            Broker::open_with(config, clock, adjust)?
        };
        let start = self.starts.fetch_add(1, Ordering::SeqCst) + 1;
        self.sim.log(&self.name, format_args!("STARTED {start}"));
        self.sim.audit().broker_started(&self.name, broker.core().state.now());
        self.injector.started();
        let mut tasks = JoinSet::new();
        if self.sim.has_bug(Bug::DeadLetterWaitsForPoll) {
            tasks.spawn(housekeeping_without_dead_letters(broker.clone()));
        } else {
            tasks.spawn(broker.clone().run_housekeeping());
        }
        tasks.spawn(commit(self.sim.clone(), broker.clone(), self.disk.clone(), bell));
        tasks.spawn(checkpoint(self.sim.clone(), broker.clone(), self.disk.clone()));
        if start > 1 && self.injector.forgets_order() {
            tasks.spawn(forget_order(broker.clone(), self.sim.plan.attempts));
        }
        *self.running.lock() = Some(Process { broker, ended, tasks });
        Ok(())
    }

    /// Kills the broker like `kill -9`. Returns whether it was running.
    pub async fn kill(&self) -> bool {
        let Some(mut running) = self.running.lock().take() else { return false };
        self.end_tasks(&mut running).await;
        running.ended.cancel();
        true
    }

    async fn end_tasks(&self, running: &mut Process) {
        self.sim.log(&self.name, format_args!("KILLED"));
        running.tasks.shutdown().await;
        self.sim.audit().broker_killed(&self.name, running.broker.core().state.now());
    }

    /// Stops the broker cleanly.
    pub async fn stop(&self) {
        let Some(mut running) = self.running.lock().take() else { return };
        // Requests in progress finish: a send, and then the pop that it wakes.
        for _ in 0..2 {
            running.broker.core().state.store().work();
            self.sim.sleep(1).await;
        }
        self.end_tasks(&mut running).await;
        running.broker.close();
        // Responses that are under way arrive ahead of the close.
        self.sim.sleep(self.sim.plan.delay_ms + 1).await;
        running.ended.cancel();
    }

    /// Cuts the power of a machine whose broker was killed, and reboots it.
    pub fn cut_power(&self) {
        self.disk.cut_power();
        self.clock.reboot(self.sim.now());
        self.sim.audit().rebooted(&self.name);
    }

    fn broker(&self) -> Option<Arc<Broker>> {
        self.running.lock().as_ref().map(|running| running.broker.clone())
    }

    /// Accepts a connection, which closes when the process ends. Returns `None` if it is down.
    #[must_use]
    pub fn accept(&self, connection: u64) -> Option<Peer> {
        let closed = self.running.lock().as_ref()?.ended.child_token();
        let address = ([10, 0, 0, 1], 40_000).into();
        Some(Peer {
            address,
            connection,
            closed,
            channel: Channel::none(),
            origin: Default::default(),
        })
    }

    /// Reports that the far side has closed or reset a connection.
    pub fn close(&self, peer: &Peer) {
        // The process that had the connection may have ended.
        if peer.closed.is_cancelled() {
            return;
        }
        peer.closed.cancel();
        if let Some(broker) = self.broker() {
            self.sim.audit().connection_closed(&self.name);
            broker.on_close(peer, true);
        }
    }

    /// Shows the auditor the lease time and new dead letters, without a poll that could cause them.
    pub fn inspect(&self) {
        let Some(broker) = self.broker() else { return };
        for (group, seen) in GROUPS.iter().zip(&self.letters_seen) {
            let from = seen.load(Ordering::SeqCst);
            for letter in stored_messages(&broker, &dlq_topic(group), 0, from) {
                seen.fetch_add(1, Ordering::SeqCst);
                let name = message_name(&letter.body);
                self.sim.log(&self.name, format_args!("dead letter {name} of {group}"));
                self.sim.audit().dead_letter(&self.name, group, &letter);
            }
        }
        self.sim.audit().check_lease_time(&self.name, broker.core().state.now(), false);
    }

    /// Runs a retention pass at once.
    pub async fn truncate_log(&self) {
        if let Some(broker) = self.broker() {
            let dropped = broker.truncate_log().await.map_or(0, |report| report.dropped);
            self.sim.log(&self.name, format_args!("dropped {dropped} segments"));
        }
    }

    /// Returns the number of the running process, starting at 1, or `None` if it is down.
    #[must_use]
    pub fn process(&self) -> Option<u64> {
        self.running.lock().as_ref().map(|_| self.starts.load(Ordering::SeqCst))
    }

    /// Passes a request to the broker, which responds unless it is killed first.
    pub fn deliver(
        self: &Arc<Self>,
        peer: Peer,
        command: Command,
    ) -> Option<oneshot::Receiver<Command>> {
        let mut running = self.running.lock();
        let running = running.as_mut()?;
        let broker = running.broker.clone();
        let asked_outside = command.clone();
        let command = match self.handles.as_ref().map(|handles| handles.intercept_request(command))
        {
            None => asked_outside.clone(),
            Some(Interception::Forward(command)) => command,
            Some(Interception::Respond(answer)) => {
                self.sim.log(
                    &self.name,
                    format_args!("{} -> {} here", asked_outside.code, answer.code),
                );
                self.note_hollow(&asked_outside, answer.code);
                let (sender, receiver) = oneshot::channel();
                let _ = sender.send(answer);
                return Some(receiver);
            }
        };
        let asked_at = broker.core().state.now();
        let (asked, said) = self.sim.audit().asked(&self.name, asked_at, &command);
        self.sim.log(&self.name, format_args!("{said}"));
        let (sender, answer) = oneshot::channel();
        let node = self.clone();
        running.tasks.spawn(async move {
            let Some(command) = node
                .injector
                .clone()
                .handle(&broker, broker.core().state.now(), &peer, command)
                .await
            else {
                return;
            };
            let said = node.sim.audit().answered(&asked, broker.core().state.now(), &command);
            node.sim.log(&node.name, format_args!("{said}"));
            if node.disk.has_refused()
                && asked_outside.code == request::SEND_MESSAGE_V2
                && command.code != response::SUCCESS
            {
                node.sim.audit().note("refused_for_space");
            }
            let command = match &node.handles {
                Some(handles) => {
                    if found_no_lease(&command) {
                        node.note_hollow(&asked_outside, response::SUCCESS);
                    }
                    let answer = handles.rewrite_response(asked_at, &asked_outside, command);
                    if asked_outside.code == request::CHANGE_MESSAGE_INVISIBLETIME
                        && answer.code == response::SUCCESS
                    {
                        node.sim.audit().note("moved_handles");
                    }
                    answer
                }
                None => command,
            };
            // The sidecar may be gone.
            let _ = sender.send(command);
        });
        Some(answer)
    }

    /// Tells the auditor about a confirmed ack that had no effect.
    fn note_hollow(&self, asked: &Command, code: i32) {
        if asked.code == request::ACK_MESSAGE && code == response::SUCCESS {
            self.sim.audit().hollow_ok(&self.name, asked);
        }
    }

    /// Sends a request to the broker, bypassing the network.
    pub async fn call(self: &Arc<Self>, command: Command) -> Option<Command> {
        let answer = self.deliver(Peer::local(), command)?;
        answer.await.ok()
    }

    /// Like [`Self::call`], for requests that the auditor does not know.
    pub(crate) async fn call_unaudited(&self, command: Command) -> Option<Command> {
        let (sender, answer) = oneshot::channel();
        {
            let mut process = self.running.lock();
            let running = process.as_mut()?;
            let broker = running.broker.clone();
            running.tasks.spawn(async move {
                let _ = sender.send(broker.handle_boxed(&Peer::local(), command).await);
            });
        }
        answer.await.ok()?
    }

    /// Creates the topics and the consumer groups.
    pub async fn prepare(self: &Arc<Self>, groups: &[&str]) {
        for command in preparations(&self.sim.plan, groups) {
            let answer = self.call(command).await.map(|answer| answer.code);
            assert_eq!(answer, Some(response::SUCCESS), "the run cannot begin");
        }
    }
}

/// A broker as a client without a sidecar sees it.
#[async_trait]
pub trait Endpoint: Sync {
    /// The broker's name.
    fn name(&self) -> &str;

    /// Sends a request. Returns `None` if no response arrives.
    async fn request(&self, command: Command) -> Option<Command>;

    /// Leases a group's next messages for an hour.
    async fn pop(&self, group: &str, topic: &str) -> Option<Vec<StoredMessage>> {
        let header = PopMessageRequestHeader {
            consumer_group: group.into(),
            topic: topic.into(),
            queue_id: -1,
            max_msg_nums: 32,
            invisible_time: HOUR_MS,
            init_mode: 0,
            ..Default::default()
        };
        let answer =
            self.request(Command::request(request::POP_MESSAGE).with_header(&header)).await?;
        (answer.code == response::SUCCESS)
            .then(|| StoredMessage::decode_all(answer.body).unwrap_or_default())
    }
}

#[async_trait]
impl Endpoint for Arc<BrokerNode> {
    fn name(&self) -> &str {
        &self.name
    }

    async fn request(&self, command: Command) -> Option<Command> {
        self.call(command).await
    }
}

/// Returns the requests that create the topics and the consumer groups.
pub(crate) fn preparations(plan: &Plan, groups: &[&str]) -> Vec<Command> {
    let in_order = plan.message_groups > 0;
    let kind = in_order.then_some("FIFO").or(plan.has_levels.then_some("PRIORITY"));
    let attributes = kind.into_iter().map(|kind| format!("+message.type={kind},"));
    let topic = CreateTopicRequestHeader {
        // A topic that keeps its messages would hide a downtime that counts as their age.
        attributes: Some(attributes.chain(["+waybill.keep.unfinished=false".to_owned()]).collect()),
        ..CreateTopicRequestHeader::new(TOPIC, plan.queues)
    };
    let promised = CreateTopicRequestHeader {
        topic: PARKED_TOPIC.into(),
        attributes: Some(format!("+{}={}", deduplication::WINDOW, 24 * HOUR_MS)),
        ..topic.clone()
    };
    let mut commands: Vec<_> = [topic, promised]
        .iter()
        .map(|topic| Command::request(request::UPDATE_AND_CREATE_TOPIC).with_header(topic))
        .collect();
    for group in groups {
        let is_audited = GROUPS.contains(group);
        let command = make_group(group, (plan.attempts, plan.slots), in_order && is_audited);
        commands.push(if is_audited { with_limits(command, plan.limits) } else { command });
    }
    commands
}

fn with_limits(command: Command, limits: GroupLimits) -> Command {
    let mut group: SubscriptionGroupConfig = command.json().expect("a group");
    let text = |number: Option<u32>| number.map(|number| number.to_string());
    for (setting, value) in [
        (settings::MAX_LEASES, text(limits.max_leases)),
        (settings::MAX_RATE, text(limits.max_rate)),
        (settings::FAIRNESS_KEY, limits.is_fair.then(|| "tenant".to_owned())),
        (settings::MAX_KEY_LEASES, text(limits.max_key_leases)),
    ] {
        group.attributes.extend(value.map(|value| (setting.key.to_owned(), value)));
    }
    command.with_json(&group)
}

/// Commits pending batches after a random delay.
async fn commit(sim: Arc<Sim>, broker: Arc<Broker>, disk: Arc<SimDisk>, bell: Arc<Notify>) {
    loop {
        // Also wake periodically, to check for free space.
        let _ = tokio::time::timeout(SPACE_RETRY, bell.notified()).await;
        let takes = if disk.is_slow() { SLOW_SYNC_MS } else { 0..=sim.plan.sync_ms };
        sim.sleep_within(takes).await;
        broker.core().state.store().work();
    }
}

/// Takes checkpoints at random intervals.
async fn checkpoint(sim: Arc<Sim>, broker: Arc<Broker>, disk: Arc<SimDisk>) {
    loop {
        sim.sleep_within(3_000..=20_000).await;
        // The index has no space either. The store's real thread would retry later.
        if disk.is_full() {
            continue;
        }
        if let Err(error) = broker.core().state.store().checkpoint() {
            sim.audit().violation(format!("a checkpoint failed: {error}"));
        }
    }
}

pub(crate) fn make_group(name: &str, (attempts, slots): (i32, Slots), in_order: bool) -> Command {
    let group = SubscriptionGroupConfig {
        group_name: name.to_owned(),
        consume_message_orderly: in_order,
        retry_max_times: attempts - 1,
        consume_timeout_minute: 1,
        attributes: [(SLOTS.to_owned(), slots.to_string())].into(),
        group_retry_policy: GroupRetryPolicy {
            kind: GroupRetryPolicyType::Exponential,
            exponential_retry_policy: Some(ExponentialRetryPolicy {
                initial: 500,
                max: RETRY_DELAY_MAX_MS,
                multiplier: 2,
            }),
            ..Default::default()
        },
        ..Default::default()
    };
    Command::request(request::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP).with_body(group.to_json())
}

/// Injects a known bug: groups lose their ordered setting in a restart.
async fn forget_order(broker: Arc<Broker>, attempts: i32) {
    for group in GROUPS {
        broker
            .handle_boxed(&Peer::local(), make_group(group, (attempts, Slots::Unlimited), false))
            .await;
    }
}
