//! Brokers, a fake API server, and an operator that tests drive step by step.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kube::runtime::controller::Action;
use kube::runtime::{reflector, watcher};
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;
use waybill_broker::{Broker, BrokerConfig, Peer};
use waybill_operator::Scope;
use waybill_operator::admin::{Limits, UnresponsiveBrokers};
use waybill_operator::api::{
    AppliedStatus, Condition, ConditionType, ConsumerGroup, ImagePullPolicy, Reason, Topic,
};
use waybill_operator::leadership_fence::LeadershipFence;
use waybill_operator::manifests::{Images, Policies};
use waybill_operator::metrics::Metrics;
use waybill_operator::reconcile::{
    ApiError, BrokerResource, Context, Events, Intervals, KindContext, MarkedPods,
    PendingDeletions, Rollouts, UnwrittenUsers, count_groups, reconcile, reconcile_broker,
};
use waybill_ops::clock::ManualClock;
use waybill_protocol::remoting::codes::{request, response};
use waybill_protocol::remoting::{
    self, Command, SendMessageRequestHeader, SubscriptionGroupConfig, TopicConfig,
};

use crate::cluster::{Cluster, SharedPodFaults};
use crate::fake_api::FakeApi;

pub(crate) const START_MS: i64 = 1_800_000_000_000;
pub(crate) const TOPICS: &str = "topics";
pub(crate) const GROUPS: &str = "consumergroups";

pub(crate) struct TestBroker {
    pub(crate) broker: Arc<Broker>,
    pub(crate) address: String,
    stop: CancellationToken,
    _dir: tempfile::TempDir,
}

impl TestBroker {
    pub(crate) async fn start() -> Self {
        Self::named("broker-a").await
    }

    pub(crate) async fn named(name: &str) -> Self {
        Self::with(name, |_| {}).await
    }

    pub(crate) async fn with(name: &str, adjust: impl FnOnce(&mut BrokerConfig)) -> Self {
        Self::listening(TcpListener::bind("127.0.0.1:0").await.expect("a port"), name, adjust)
    }

    pub(crate) fn listening(
        listener: TcpListener,
        name: &str,
        adjust: impl FnOnce(&mut BrokerConfig),
    ) -> Self {
        let dir =
            tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).expect("a directory");
        let mut config = BrokerConfig {
            broker_name: name.to_owned(),
            store_path_root_dir: dir.path().to_owned(),
            mapped_file_size_commit_log: 1 << 20,
            max_message_size: 1 << 16,
            ..BrokerConfig::default()
        };
        adjust(&mut config);
        let broker = Broker::open(config).expect("a broker");
        let address = listener.local_addr().expect("an address").to_string();
        let stop = CancellationToken::new();
        let (serving, stopping) = (broker.clone(), stop.clone());
        tokio::spawn(async move { serving.serve(listener, stopping).await });
        Self { broker, address, stop, _dir: dir }
    }

    pub(crate) fn topic(&self, name: &str) -> Option<TopicConfig> {
        self.broker.core().state.catalog().topic(name).map(|topic| topic.config.clone())
    }

    pub(crate) fn group(&self, name: &str) -> Option<SubscriptionGroupConfig> {
        self.broker.core().state.catalog().group(name).map(|group| group.config.clone())
    }

    /// Returns the counts of create and update requests for topics and groups, including no-ops.
    pub(crate) fn changes(&self) -> Vec<String> {
        let mut text = String::new();
        let registry = self.broker.metrics().registry();
        prometheus_client::encoding::text::encode(&mut text, &registry.lock()).expect("text");
        let codes =
            [request::UPDATE_AND_CREATE_TOPIC, request::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP];
        let counts = |line: &&str| {
            codes.iter().any(|code| line.contains(&format!("request_code=\"{code}\"")))
        };
        text.lines().filter(counts).map(str::to_owned).collect()
    }

    /// Changes a topic without the operator's knowledge.
    pub(crate) async fn set_queues(&self, name: &str, queues: i32) {
        let set = |old: Option<&TopicConfig>| {
            Ok(TopicConfig {
                write_queue_nums: queues,
                read_queue_nums: queues,
                ..old.cloned().expect("the object exists")
            })
        };
        self.broker.core().manage.put_topic(name, set).await.expect("set");
    }

    /// Changes a topic attribute without the operator's knowledge; `None` removes it.
    pub(crate) async fn set_attribute(&self, name: &str, key: &str, value: Option<&str>) {
        let set = |old: Option<&TopicConfig>| {
            let mut config = old.cloned().expect("the object exists");
            match value {
                Some(value) => config.attributes.insert(key.to_owned(), value.to_owned()),
                None => config.attributes.remove(key),
            };
            Ok(config)
        };
        self.broker.core().manage.put_topic(name, set).await.expect("set");
    }

    pub(crate) async fn send(&self, topic: &str) {
        assert_eq!(self.send_with(topic, 0, "").await, response::SUCCESS);
    }

    /// Sends a message with these flags and extra properties (`NAME\u{1}value\u{2}`). Returns the
    /// response code.
    pub(crate) async fn send_with(&self, topic: &str, sys_flag: i32, more: &str) -> i32 {
        let header = SendMessageRequestHeader {
            producer_group: "p".into(),
            topic: topic.into(),
            default_topic: "TBW102".into(),
            default_topic_queue_nums: 4,
            queue_id: 0,
            sys_flag,
            born_timestamp: START_MS,
            properties: Some(format!("UNIQ_KEY\u{1}0100000000000000000000000000000001\u{2}{more}")),
            ..Default::default()
        };
        let command = Command::request(request::SEND_MESSAGE_V2).with_header(&header);
        let answer =
            self.broker.handle(&Peer::local(), command.with_body(Bytes::from_static(b"one"))).await;
        answer.expect("an answer").code
    }
}

impl Drop for TestBroker {
    fn drop(&mut self) {
        self.stop.cancel();
    }
}

/// Starts a server that answers every request with `code`.
pub(crate) async fn refuse_all(code: i32, remark: &'static str) -> String {
    answer_all(move |_asked| Command::response(code, remark)).await
}

/// Starts a server that answers with the given function.
pub(crate) async fn answer_all(answer: impl Fn(&Command) -> Command + Send + 'static) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let address = listener.local_addr().expect("an address").to_string();
    let answer = Arc::new(Mutex::new(answer));
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            let answer = answer.clone();
            tokio::spawn(async move {
                let mut read = bytes::BytesMut::new();
                while stream.read_buf(&mut read).await.is_ok_and(|bytes| bytes > 0) {
                    while let Ok(Some(asked)) =
                        remoting::decode(&mut read, remoting::DEFAULT_MAX_FRAME)
                    {
                        let mut frame = bytes::BytesMut::new();
                        remoting::encode(&answer.lock()(&asked).reply_to(&asked), &mut frame);
                        let _closed = stream.write_all(&frame).await;
                    }
                }
            });
        }
    });
    address
}

/// Returns an address with no listener.
pub(crate) fn unused_address() -> String {
    // The socket stays bound, so that no other test's server gets the port.
    let socket = Box::leak(Box::new(tokio::net::TcpSocket::new_v4().expect("a socket")));
    socket.bind(([127, 0, 0, 1], 0).into()).expect("a port");
    socket.local_addr().expect("an address").to_string()
}

pub(crate) struct Rig {
    pub(crate) clock: Arc<ManualClock>,
    pub(crate) api: FakeApi,
    pub(crate) addresses: Arc<Mutex<Vec<String>>>,
    pub(crate) pod_faults: SharedPodFaults,
    pub(crate) pending_deletions: PendingDeletions,
    pub(crate) unwritten_users: UnwrittenUsers,
    /// The default broker image.
    pub(crate) broker_image: String,
    pub(crate) policies: Option<Arc<Policies>>,
}

impl Rig {
    /// A Broker "main" whose brokers are at these addresses.
    pub(crate) fn new<'a>(addresses: impl IntoIterator<Item = &'a str>) -> Self {
        let clock = Arc::new(ManualClock::new(START_MS));
        let addresses: Vec<String> = addresses.into_iter().map(str::to_owned).collect();
        let rig = Self {
            api: FakeApi::new(clock.clone()),
            clock,
            addresses: Arc::default(),
            pod_faults: SharedPodFaults::default(),
            pending_deletions: PendingDeletions::default(),
            unwritten_users: UnwrittenUsers::default(),
            broker_image: "waybill-broker:1".to_owned(),
            policies: None,
        };
        rig.scale(addresses.len());
        *rig.addresses.lock() = addresses;
        rig
    }

    /// Sets the replicas of the Broker "main".
    pub(crate) fn scale(&self, replicas: usize) {
        self.api.put(&broker("main", replicas));
    }

    pub(crate) fn context(&self) -> Context {
        let client = self.api.client();
        let addresses = self.addresses.clone();
        Context {
            events: Events::new(client.clone()),
            client,
            clock: self.clock.clone(),
            limits: Limits::default(),
            unresponsive: UnresponsiveBrokers::default(),
            pending_deletions: self.pending_deletions.clone(),
            unwritten_users: self.unwritten_users.clone(),
            marked_pods: MarkedPods::default(),
            rollouts: Rollouts::default(),
            fence: LeadershipFence::default(),
            address: Arc::new(move |_broker, number| {
                let number = usize::try_from(number).expect("a number");
                addresses.lock().get(number).cloned().unwrap_or_else(|| "127.0.0.1:1".to_owned())
            }),
            configuration: self.cluster().asked(),
            images: Images {
                broker: self.broker_image.clone(),
                sidecar: "waybill-sidecar:1".to_owned(),
                console: "waybill:1".to_owned(),
                pull_policy: ImagePullPolicy::IfNotPresent,
                pull_secrets: Vec::new(),
                cluster_chooses_users: false,
            },
            metrics: Metrics::default(),
            scope: Scope::Cluster,
            policies: self.policies.clone(),
            intervals: Intervals {
                drain_recheck: Duration::from_millis(1),
                leaving: Duration::ZERO,
                ..Intervals::default()
            },
        }
    }

    /// Returns the simulated cluster that runs the pods.
    pub(crate) fn cluster(&self) -> Cluster {
        Cluster { api: self.api.clone(), pod_faults: self.pod_faults.clone() }
    }

    /// One reconciliation of the Broker "main".
    pub(crate) async fn broker(&self) -> Action {
        self.broker_or_error().await.expect("API requests succeed")
    }

    pub(crate) async fn broker_or_error(&self) -> Result<Action, ApiError> {
        let broker = Arc::new(self.api.typed("brokers", "main"));
        reconcile_broker(broker, Arc::new(self.context())).await
    }

    /// Reconciles the Broker "main" and steps the cluster until both are idle.
    pub(crate) async fn settle(&self) -> Action {
        for _round in 0..20 {
            let writes = self.api.writes().len();
            let next = self.broker().await;
            if !self.cluster().step() && self.api.writes().len() == writes {
                return next;
            }
        }
        panic!("reconciliation does not converge: {:#?}", self.api.writes());
    }

    /// One reconciliation, as the controller would do it.
    pub(crate) async fn reconcile<K>(&self, plural: &str, name: &str) -> Result<Action, ApiError>
    where
        K: BrokerResource,
    {
        self.reconcile_this(self.api.typed::<K>(plural, name)).await
    }

    /// Reconciles a possibly stale copy of a resource.
    pub(crate) async fn reconcile_this<K: BrokerResource>(
        &self,
        object: K,
    ) -> Result<Action, ApiError> {
        reconcile(Arc::new(object), Arc::new(self.kind())).await
    }

    /// Returns the context for reconciling kind `K`.
    pub(crate) fn kind<K: BrokerResource>(&self) -> KindContext<K> {
        let (known, mut writer) = reflector::store();
        let plural = K::plural(&());
        for object in self.api.all(&plural) {
            let object: K = serde_json::from_value(object).expect("its type");
            writer.apply_watcher_event(&watcher::Event::Apply(object));
        }
        KindContext::new(self.context(), known)
    }

    /// Updates the group counts once.
    pub(crate) async fn count_groups(&self) {
        count_groups(&self.kind()).await;
    }

    pub(crate) async fn topic(&self, name: &str) -> Action {
        self.reconcile::<Topic>(TOPICS, name).await.expect("API requests succeed")
    }

    pub(crate) async fn group(&self, name: &str) -> Action {
        self.reconcile::<ConsumerGroup>(GROUPS, name).await.expect("API requests succeed")
    }

    pub(crate) fn status(&self, plural: &str, name: &str) -> AppliedStatus {
        serde_json::from_value(
            self.api.get(plural, name).expect("the object exists")["status"].clone(),
        )
        .expect("a status")
    }

    /// Returns the true condition and its reason. If another is true beside `Ready`, returns that
    /// one.
    pub(crate) fn reported(&self, plural: &str, name: &str) -> (ConditionType, Reason, String) {
        let status = &self.api.get(plural, name).expect("the object exists")["status"];
        let conditions: Vec<Condition> =
            serde_json::from_value(status["conditions"].clone()).expect("conditions");
        let holds = |condition: &&Condition| {
            condition.status == waybill_operator::api::ConditionStatus::True
                && ![ConditionType::Stalled, ConditionType::WorkersAvailable]
                    .contains(&condition.kind)
        };
        let holding: Vec<_> = conditions.iter().filter(holds).collect();
        let (1 | 2, Some(one)) = (holding.len(), holding.last()) else { panic!("{status:#?}") };
        assert!(
            holding.len() == 1 || ["proxies", "brokers", "jobqueues", GROUPS].contains(&plural),
            "expected one true condition: {status:#?}"
        );
        (one.kind, one.reason, one.message.clone())
    }
}

pub(crate) fn broker(name: &str, replicas: usize) -> Value {
    json!({ "apiVersion": "waybill.dev/v1alpha1", "kind": "Broker", "metadata": { "name": name },
            "spec": { "replicas": replicas } })
}

/// Builds a Topic from `spec`, adding the reference to the Broker "main".
pub(crate) fn topic(name: &str, spec: Value) -> Value {
    resource("Topic", name, spec)
}

pub(crate) fn group(name: &str, spec: Value) -> Value {
    resource("ConsumerGroup", name, spec)
}

pub(crate) fn resource(kind: &str, name: &str, mut spec: Value) -> Value {
    if spec["brokerRef"].is_null() {
        spec["brokerRef"] = json!({ "name": "main" });
    }
    json!({ "apiVersion": "waybill.dev/v1alpha1", "kind": kind, "metadata": { "name": name }, "spec": spec })
}

/// Returns the action that requeues after `seconds`.
pub(crate) fn after(seconds: u64) -> Action {
    Action::requeue(Duration::from_secs(seconds))
}
