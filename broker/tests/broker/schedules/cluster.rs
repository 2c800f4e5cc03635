//! Schedules on three brokers. The simulation adds crashes and lost messages at any moment.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::future::join_all;
use parking_lot::Mutex;
use waybill_broker::Peer;
use waybill_net::remoting::{Transport, TransportError};
use waybill_ops::clock::ManualClock;
use waybill_protocol::internal::consistent_hash::bucket_of;
use waybill_protocol::message::java_hash;
use waybill_protocol::remoting::LeftBody;
use waybill_protocol::remoting::codes::response;

use super::*;

const NAMES: [&str; 3] = ["a", "b", "c"];

/// The brokers that can be reached, by name.
#[derive(Default)]
struct Network {
    brokers: Mutex<BTreeMap<String, Arc<Broker>>>,
    /// The address of a broker that knows no identities of logs, like one of 0.4.0.
    older: Mutex<Option<&'static str>>,
    /// Whether the next broker that stores a shipment is lost before its response.
    loses_receiver: AtomicBool,
    /// The last page of a move of schedules, and the address that it went to.
    last_page: Mutex<Option<(String, Command)>>,
}

#[async_trait::async_trait]
impl Transport for Network {
    async fn call(
        &self,
        address: &str,
        request: Command,
        _timeout: Duration,
    ) -> Result<Command, TransportError> {
        if request.code == own::SHARE_LOGS && *self.older.lock() == Some(address) {
            return Ok(Command::response(response::REQUEST_CODE_NOT_SUPPORTED, "unknown"));
        }
        if request.code == own::SHARE_SCHEDULES && request.body.starts_with(b"{\"receive\"") {
            *self.last_page.lock() = Some((address.to_owned(), request.clone()));
        }
        let broker = self.brokers.lock().get(address.trim_end_matches(":1")).cloned();
        let broker = broker.ok_or(TransportError::Timeout)?;
        tokio::task::yield_now().await;
        let is_shipment = request.code == own::STORE_TRANSFERRED && !request.body.is_empty();
        let answer = broker.handle_boxed(&Peer::local(), request).await.unwrap();
        if is_shipment && self.loses_receiver.swap(false, Ordering::SeqCst) {
            self.brokers.lock().remove(address.trim_end_matches(":1"));
            return Err(TransportError::Timeout);
        }
        Ok(answer)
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

pub(crate) struct Cluster {
    network: Arc<Network>,
    pub(crate) rigs: Vec<Rig>,
}

impl Drop for Cluster {
    fn drop(&mut self) {
        self.network.brokers.lock().clear();
    }
}

impl Cluster {
    async fn new(settings: serde_json::Value) -> Self {
        Self::with(settings, |_config| {}).await
    }

    /// Starts the brokers with the job queue `q`.
    pub(crate) async fn with(settings: serde_json::Value, change: fn(&mut BrokerConfig)) -> Self {
        let mut cluster = Self { network: Arc::default(), rigs: Vec::new() };
        let clock = Arc::new(ManualClock::new(START_MS));
        for (number, name) in NAMES.into_iter().enumerate() {
            let dir = Arc::new(tempfile::tempdir().unwrap());
            let mut config = BrokerConfig {
                broker_name: name.into(),
                cluster_brokers: "a:1;b:1;c:1".into(),
                // These brokers run no periodic work, and so never ask each other about their logs.
                refuse_after_log_loss: false,
                ..crate::support::config(dir.path())
            };
            change(&mut config);
            let network = cluster.network.clone();
            let broker = Broker::open_on_network(config, clock.clone(), network, |_| {}).unwrap();
            cluster.rigs.push(Rig { dir, clock: clock.clone(), broker, peer: Peer::local() });
            cluster.set_reachable(number, true);
            cluster.rigs[number].ok(create_queue(settings.clone())).await;
        }
        cluster
    }

    pub(crate) fn set_older(&self, address: Option<&'static str>) {
        *self.network.older.lock() = address;
    }

    pub(crate) fn lose_with_next_shipment(&self) {
        self.network.loses_receiver.store(true, Ordering::SeqCst);
    }

    pub(crate) fn set_reachable(&self, number: usize, is_reachable: bool) {
        let mut brokers = self.network.brokers.lock();
        brokers.remove(NAMES[number]);
        if is_reachable {
            brokers.insert(NAMES[number].into(), self.rigs[number].broker.clone());
        }
    }

    pub(crate) fn configure(&self, number: usize, change: impl FnOnce(&mut BrokerConfig)) {
        let broker = &self.rigs[number].broker;
        let mut config = broker.config().clone();
        change(&mut config);
        broker.reconfigure(&config).unwrap();
    }

    async fn pass(&self, ms: i64) {
        self.rigs[0].clock.advance(ms);
        for rig in &self.rigs {
            rig.broker.fire_schedules().await;
        }
    }

    fn sent(&self) -> Vec<String> {
        let mut ids = Vec::from_iter(self.rigs.iter().flat_map(|rig| sent(&rig.broker)));
        ids.sort();
        ids
    }

    /// Returns the number of schedules that each broker's drain report counts.
    async fn left(&self) -> Vec<u64> {
        let reports = self.rigs.iter().map(|rig| rig.ok(Command::request(own::COUNT_LEFT)));
        let reports = join_all(reports).await;
        reports.iter().map(|report| report.json::<LeftBody>().unwrap().delayed).collect()
    }
}

#[tokio::test]
async fn concurrent_writers_at_all_brokers_leave_one_schedule_and_one_job_for_each_time() {
    let cluster = Cluster::new(serde_json::json!({})).await;
    for round in 0..10 {
        let writes = (0..20).map(|writer| {
            let mut definition = minutely(Missed::All);
            definition.job.body = Some(format!("{round} {writer}"));
            ask(&cluster.rigs[writer % 3], put("s", definition))
        });
        tokio::join!(join_all(writes), cluster.pass(0));
        cluster.rigs[0].clock.advance(MINUTE_MS);
    }
    cluster.pass(0).await;
    assert_eq!(cluster.left().await.iter().sum::<u64>(), 1);
    assert_eq!(cluster.sent(), Vec::from_iter((1..=10).map(|minute| format!("s/08:{minute:02}"))));
}

async fn only_the_outage_of_its_own_broker_delays_a_schedule() {
    let cluster = Cluster::new(serde_json::json!({})).await;
    let [home, other, _] = &cluster.rigs[..] else { panic!() };
    ask(home, put("s", minutely(Missed::All))).await;
    cluster.set_reachable(2, false);
    ask(other, put("t", minutely(Missed::All))).await;
    cluster.pass(MINUTE_MS).await;
    assert_eq!(cluster.sent(), ["s/08:01", "t/08:01"]);
    cluster.set_reachable(0, false);
    for request in [list(), put("u", minutely(Missed::All))] {
        assert_eq!(other.call(request.command("q")).await.code, response::SERVICE_NOT_AVAILABLE);
    }
}

#[tokio::test]
async fn a_unique_key_waits_for_the_broker_that_may_have_it() {
    let cluster = Cluster::new(serde_json::json!({})).await;
    let [home, _, away] = &cluster.rigs[..] else { panic!() };
    let overlap = waybill_protocol::internal::schedules::Overlap::Skip;
    ask(home, put("single", Definition { overlap, ..minutely(Missed::All) })).await;
    ask(home, put("plain", minutely(Missed::All))).await;
    let mut earlier = Rig::send_command("q", "earlier", None, "x");
    let properties = format!("{}uniqueKey\u{1}cron/single\u{2}", earlier.ext.get("i").unwrap());
    earlier.ext.set("i", properties);
    away.ok(earlier).await;
    let before = cluster.sent();
    let new = || Vec::from_iter(cluster.sent().into_iter().filter(|id| !before.contains(id)));
    cluster.set_reachable(2, false);
    cluster.pass(MINUTE_MS).await;
    assert_eq!(new(), ["plain/08:01"]);
    assert!(get(home, "single").await.error.unwrap().contains("unique key"));
    cluster.set_reachable(2, true);
    while get(home, "single").await.error.is_some() {
        cluster.pass(MINUTE_MS).await;
    }
    assert!(new().iter().all(|id| id.starts_with("plain/")));
}

/// Uses all three requests about schedules.
pub(crate) fn answer() -> futures::future::LocalBoxFuture<'static, ()> {
    Box::pin(only_the_outage_of_its_own_broker_delays_a_schedule())
}

#[tokio::test]
async fn a_silent_broker_delays_only_its_own_schedules() {
    only_the_outage_of_its_own_broker_delays_a_schedule().await;
}

#[tokio::test]
async fn a_draining_broker_hands_its_schedules_over() {
    let cluster = Cluster::new(serde_json::json!({})).await;
    let home = &cluster.rigs[2];
    let yearly =
        (0..600).map(|number| ask(home, put(&format!("y{number}"), Definition::new("0 0 1 1 *"))));
    join_all(yearly).await;
    ask(home, put("s", minutely(Missed::All))).await;
    ask(home, put("paused", minutely(Missed::All))).await;
    ask(home, pause("paused", true)).await;
    cluster.pass(MINUTE_MS).await;
    assert_eq!(cluster.left().await, [0, 0, 602]);
    cluster.configure(2, |config| config.read_only_brokers = vec!["c".into()]);
    cluster.pass(MINUTE_MS).await;
    let left = cluster.left().await;
    assert_eq!((left[0] + left[1], left[2]), (602, 0));
    cluster.pass(MINUTE_MS).await;
    assert_eq!(cluster.sent(), ["s/08:01", "s/08:02", "s/08:03"]);
    assert!(get(home, "paused").await.paused);
}

#[tokio::test]
async fn a_late_page_of_a_move_brings_no_deleted_schedule_back() {
    let cluster = Cluster::new(serde_json::json!({})).await;
    for name in ["deleted", "kept"] {
        ask(&cluster.rigs[2], put(name, minutely(Missed::All))).await;
    }
    cluster.configure(2, |config| config.read_only_brokers = vec!["c".into()]);
    cluster.pass(0).await;
    ask(&cluster.rigs[0], delete("deleted")).await;
    let (address, page) = cluster.network.last_page.lock().take().unwrap();
    cluster.network.call(&address, page, Duration::ZERO).await.unwrap();
    cluster.pass(MINUTE_MS).await;
    assert_eq!(cluster.sent(), ["kept/08:01"]);
}

#[tokio::test]
async fn a_broker_that_returns_with_its_own_schedules_gives_them_up() {
    let cluster = Cluster::new(serde_json::json!({})).await;
    ask(&cluster.rigs[2], put("both", Definition::new("0 1 * * *"))).await;
    ask(&cluster.rigs[2], put("old", Definition::new("0 1 * * *"))).await;
    cluster.rigs[0].clock.advance(1);
    cluster.configure(0, |config| config.cluster_brokers = "a:1;b:1".into());
    ask(&cluster.rigs[0], put("both", Definition::new("0 2 * * *"))).await;
    cluster.configure(0, |_| {});
    cluster.pass(0).await;
    assert_eq!(cluster.left().await, [2, 0, 0]);
    assert_eq!(get(&cluster.rigs[2], "both").await.definition.cron, "0 2 * * *");
}

#[tokio::test]
async fn a_job_with_an_order_key_goes_where_a_sidecar_sends_that_key() {
    let cluster = Cluster::new(serde_json::json!({ "ordered": true })).await;
    let keys = ["k1", "order-4711", "FPSM", "customer-17", "a"];
    for key in keys {
        let mut definition = minutely(Missed::Latest);
        definition.job.message_group = Some(key.into());
        ask(&cluster.rigs[0], put(key, definition)).await;
    }
    cluster.pass(MINUTE_MS).await;
    cluster.pass(MINUTE_MS).await;
    assert_eq!(cluster.sent().len(), 2 * keys.len());
    assert!(sent(&cluster.rigs[0].broker).len() < 2 * keys.len());
    for (number, rig) in cluster.rigs.iter().enumerate() {
        for job in stored(&rig.broker) {
            let key = properties::get(&job.properties, properties::SHARDING_KEY).unwrap();
            assert_eq!(number * 10 + job.queue_id as usize, bucket_of(java_hash(key), 30));
            assert_eq!(get(rig, key).await.last_job.unwrap().state, Some(JobState::Waiting));
        }
    }
    for rig in &cluster.rigs {
        assert!(work(rig).await.iter().all(|id| id.ends_with("08:02")));
    }
}
