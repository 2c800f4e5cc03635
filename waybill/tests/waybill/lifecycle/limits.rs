//! A group's limits, priorities and fair shares, over real brokers and sidecars.

mod failing;
mod oldest;

use std::sync::Arc;
use std::time::Duration;

use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};
use waybill_broker::Peer;
use waybill_ops::clock::{Clock, SystemClock};
use waybill_protocol::group_settings::{
    FAIRNESS_KEY, FAIRNESS_WEIGHTS, MAX_KEY_LEASES, MAX_LEASES, MAX_RATE, PRIORITY_FACTOR, SLOTS,
};
use waybill_protocol::grpc::v2::{self, Code};
use waybill_protocol::message::properties;
use waybill_protocol::remoting::admin::CountAnswer;
use waybill_protocol::remoting::codes::{own, request, response};
use waybill_protocol::remoting::turns::{GroupLoad, LoadQuery};
use waybill_protocol::remoting::{
    Command, CreateTopicRequestHeader, PopMessageRequestHeader, SendMessageRequestHeader,
    SubscriptionGroupConfig, TurnClaim,
};
use waybill_sidecar::backend::{RemoteTransport, Transport, remote_options};
use waybill_sidecar::config::Config;

use super::client::Client;
use super::rig::{BrokerRig, Sidecar, remoting_config, until};
use crate::support::PATIENCE;
use crate::support::client::{received, resource, seconds, signed};

/// The time for which a poll is watched to see that it waits.
const WATCH: Duration = Duration::from_millis(400);

type Poll = JoinHandle<Vec<v2::SystemProperties>>;

/// Brokers with the topic `t` and the group `g`.
struct Cluster(Vec<BrokerRig>);

impl Cluster {
    async fn start(brokers: usize, kind: &str, settings: &[(&str, &str)]) -> Self {
        Self::with_clock(Arc::new(SystemClock::new()), brokers, kind, settings).await
    }

    async fn with_clock(
        clock: Arc<dyn Clock>,
        brokers: usize,
        kind: &str,
        settings: &[(&str, &str)],
    ) -> Self {
        let mut cluster = Self(Vec::new());
        for name in &["a", "b"][..brokers] {
            let rig = BrokerRig::with_clock("127.0.0.1:0", Arc::clone(&clock), |config| {
                config.broker_name = (*name).into();
            })
            .await;
            let attributes = Some(format!("+message.type={kind}"));
            let header =
                CreateTopicRequestHeader { attributes, ..CreateTopicRequestHeader::new("t", 4) };
            let create = Command::request(request::UPDATE_AND_CREATE_TOPIC).with_header(&header);
            assert_eq!(call(&rig, create).await.code, response::SUCCESS);
            cluster.0.push(rig);
        }
        let addresses: Vec<_> = cluster.0.iter().map(|rig| rig.address.as_str()).collect();
        cluster.0[0].address = addresses.join(";");
        cluster.set(settings).await;
        cluster
    }

    async fn set(&self, settings: &[(&str, &str)]) {
        for rig in &self.0 {
            let answer = call(rig, group(settings, false)).await;
            assert_eq!(answer.code, response::SUCCESS, "{:?}", answer.remark);
        }
    }

    async fn sidecar(&self, name: &str) -> Sidecar {
        let lines = "grpcServerHost: 127.0.0.1\nremotingListenPort: 0\n\
                     subscriptionGroupConfigCacheRefreshSeconds: 1\n";
        self.0[0].sidecar(name, lines).await
    }

    /// Stores messages whose tag is the value of `property`.
    async fn fill(&self, broker: usize, count: usize, (property, value): (&str, &str)) {
        let header = SendMessageRequestHeader {
            producer_group: "p".into(),
            topic: "t".into(),
            properties: properties::encode([(properties::TAGS, value), (property, value)]).ok(),
            ..Default::default()
        };
        let send = Command::request(request::SEND_MESSAGE_V2).with_header(&header);
        let sends =
            (0..count).map(|_| call(&self.0[broker], send.clone().with_body(b"job".to_vec())));
        let answers = futures::future::join_all(sends).await;
        assert!(answers.iter().all(|answer| answer.code == response::SUCCESS));
    }

    async fn leases(&self) -> usize {
        let lists = futures::future::join_all(self.0.iter().map(|rig| rig.leases("g"))).await;
        lists.iter().map(Vec::len).sum()
    }
}

fn group(settings: &[(&str, &str)], ordered: bool) -> Command {
    let settings = [(SLOTS.key, "unlimited")].into_iter().chain(settings.iter().copied());
    Command::request(request::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP).with_json(
        &SubscriptionGroupConfig {
            group_name: "g".into(),
            consume_message_orderly: ordered,
            attributes: settings.map(|(key, value)| (key.into(), value.into())).collect(),
            ..Default::default()
        },
    )
}

async fn call(rig: &BrokerRig, command: Command) -> Command {
    rig.broker.handle_boxed(&Peer::local(), command).await.expect("an answer")
}

/// Starts a push consumer's long poll at one broker.
fn poll(client: &Client, broker: &str, messages: i32) -> Poll {
    let mut request = client.receive_request(messages);
    let broker = Some(v2::Broker { name: broker.into(), ..Default::default() });
    request.get_mut().message_queue =
        Some(v2::MessageQueue { topic: resource("t"), broker, ..Default::default() });
    request.get_mut().long_polling_timeout = seconds(50);
    tokio::spawn(received(client.again(), request))
}

async fn served(poll: Poll) -> Vec<v2::SystemProperties> {
    timeout(PATIENCE, poll).await.expect("the poll is served").expect("no panic")
}

/// Receives exactly `count` messages, starting at broker `a`.
async fn take(client: &Client, count: usize) -> Vec<v2::SystemProperties> {
    let mut all = Vec::new();
    while all.len() < count {
        all.extend(served(poll(client, "a", (count - all.len()) as i32)).await);
    }
    all
}

fn tags(messages: &[v2::SystemProperties]) -> Vec<&str> {
    messages.iter().map(v2::SystemProperties::tag).collect()
}

async fn ack(client: &mut Client, message: &v2::SystemProperties) {
    assert_eq!(client.ack(message.receipt_handle()).await, Some(Code::Ok));
}

async fn assert_waiting(poll: &Poll) {
    sleep(WATCH).await;
    assert!(!poll.is_finished(), "a poll at a limit has returned");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_idle_consumer_of_a_limited_group_is_a_member() {
    let cluster = Cluster::start(2, "NORMAL", &[(MAX_LEASES.key, "3")]).await;
    let sidecar = cluster.sidecar("1").await;
    let client = Client::new(&sidecar.endpoint, "idle", "g").await;
    let _waiting = poll(&client, "a", 1);
    until("it is a member", async || {
        let answer = call(&cluster.0[0], Command::request(own::COUNT_MESSAGES)).await;
        answer.json::<CountAnswer>().expect("counts").groups.iter().any(|it| it.members == 1)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_most_leases_hold_over_brokers_and_sidecars_and_can_change() {
    for brokers in [1, 2] {
        let cluster = Cluster::start(brokers, "NORMAL", &[(MAX_LEASES.key, "3")]).await;
        let (one, two) = (cluster.sidecar("1").await, cluster.sidecar("2").await);
        let mut first = Client::new(&one.endpoint, "first", "g").await;
        let second = Client::new(&two.endpoint, "second", "g").await;
        cluster.fill(brokers - 1, 3, ("job", "early")).await;
        let jobs = take(&first, 3).await;
        cluster.fill(0, 20, ("job", "late")).await;
        let waiting = poll(&second, "a", 32);
        assert_waiting(&waiting).await;
        ack(&mut first, &jobs[0]).await;
        assert_eq!(served(waiting).await.len(), 1);

        cluster.set(&[(MAX_LEASES.key, "2")]).await;
        ack(&mut first, &jobs[1]).await;
        let later = tokio::spawn(async move { take(&second, 2).await });
        assert_waiting(&later).await;
        assert_eq!(cluster.leases().await, 2, "lowering takes no job away");
        cluster.set(&[(MAX_LEASES.key, "4")]).await;
        assert_eq!(served(later).await.len(), 2);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn sidecars_that_race_exceed_neither_the_limit_of_a_group_nor_the_slots_of_a_consumer() {
    for (setting, ids) in [(MAX_LEASES.key, ["one", "two"]), (SLOTS.key, ["same", "same"])] {
        let cluster = Cluster::start(2, "NORMAL", &[(setting, "3")]).await;
        let sidecars = [cluster.sidecar("1").await, cluster.sidecar("2").await];
        let (mut clients, mut polls) = (Vec::new(), Vec::new());
        for ((sidecar, id), broker) in sidecars.iter().zip(ids).zip(["a", "b"]) {
            let client = Client::new(&sidecar.endpoint, id, "g").await;
            polls.extend((0..4).map(|_| poll(&client, broker, 1)));
            clients.push(client);
        }
        sleep(WATCH).await;
        tokio::join!(cluster.fill(0, 9, ("job", "a")), cluster.fill(1, 9, ("job", "b")));
        until("the limit is used", async || cluster.leases().await >= 3).await;
        sleep(2 * WATCH).await;
        assert_eq!(cluster.leases().await, 3, "{setting}");
        let done = polls.iter().position(Poll::is_finished).expect("a poll was served");
        ack(&mut clients[done / 4], &served(polls.remove(done)).await[0]).await;
        until("the next job begins", async || cluster.leases().await == 3).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_rate_holds_over_brokers_and_is_reached_by_one() {
    for (brokers, backlogs) in [(1, [22, 0]), (2, [11, 11]), (2, [0, 22])] {
        let cluster = Cluster::start(brokers, "NORMAL", &[(MAX_RATE.key, "20")]).await;
        let sidecars = [cluster.sidecar("1").await, cluster.sidecar("2").await];
        let one = Client::new(&sidecars[0].endpoint, "one", "g").await;
        let two = Client::new(&sidecars[1].endpoint, "two", "g").await;
        for (broker, count) in backlogs.into_iter().enumerate().take(brokers) {
            cluster.fill(broker, count, ("job", "any")).await;
        }
        let began = Instant::now();
        tokio::join!(take(&one, 11), take(&two, 11));
        assert!(began.elapsed() >= Duration::from_millis(900), "{backlogs:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_remoting_consumer_that_pops_shares_the_limit() {
    remoting_consumer_shares_the_limit(true).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_remoting_consumer_shares_the_limit_without_renewal() {
    remoting_consumer_shares_the_limit(false).await;
}

async fn remoting_consumer_shares_the_limit(renews: bool) {
    let cluster = Cluster::start(2, "NORMAL", &[(MAX_LEASES.key, "2")]).await;
    let sidecar = cluster.0[0].sidecar("s", &remoting_config(renews)).await;
    let address = sidecar.remoting.expect("a remoting port").to_string();
    let transport = RemoteTransport::new(remote_options(&Config::default()));
    cluster.fill(0, 1, ("job", "a")).await;
    cluster.fill(1, 5, ("job", "b")).await;
    for (broker, code) in
        [("a", response::SUCCESS), ("b", response::SUCCESS), ("b", response::POLLING_TIMEOUT)]
    {
        let mut pop =
            Command::request(request::POP_MESSAGE).with_header(&PopMessageRequestHeader {
                consumer_group: "g".into(),
                topic: "t".into(),
                queue_id: -1,
                max_msg_nums: 32,
                invisible_time: 60_000,
                poll_time: if code == response::SUCCESS { 25_000 } else { 300 },
                ..Default::default()
            });
        pop.ext.set("bname", broker);
        assert_eq!(transport.call(&address, pop, PATIENCE).await.expect("an answer").code, code);
    }
    assert_eq!(cluster.leases().await, 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn urgent_work_on_any_broker_goes_first_unless_the_factor_says_otherwise() {
    let cluster = Cluster::start(2, "PRIORITY", &[]).await;
    let sidecar = cluster.sidecar("s").await;
    let client = Client::new(&sidecar.endpoint, "c", "g").await;
    for (broker, count, level) in [(0, 40, "0"), (1, 1, "1"), (0, 1, "2"), (1, 1, "99")] {
        cluster.fill(broker, count, (properties::PRIORITY, level)).await;
    }
    let jobs = take(&client, 5).await;
    assert_eq!(tags(&jobs), ["99", "2", "1", "0", "0"]);
    assert_eq!((jobs[0].priority, jobs[0].message_type()), (Some(99), v2::MessageType::Priority));

    for (priority, code) in [(-1, Code::BadRequest), (2, Code::Ok)] {
        let system = v2::SystemProperties {
            message_id: "M".into(),
            priority: Some(priority),
            ..Default::default()
        };
        let (topic, body) = (resource("t"), b"job".to_vec().into());
        let messages = vec![v2::Message {
            topic,
            body,
            system_properties: Some(system),
            ..Default::default()
        }];
        let answer =
            client.again().send_message(signed("c", v2::SendMessageRequest { messages })).await;
        assert_eq!(answer.expect("an answer").into_inner().status.map(|it| it.code()), Some(code));
    }
    assert_eq!(take(&client, 1).await[0].queue_id, 2);

    cluster.set(&[(PRIORITY_FACTOR.key, "50")]).await;
    cluster.fill(1, 30, (properties::PRIORITY, "3")).await;
    let fresh = cluster.sidecar("fresh").await;
    let (client, mut jobs) = (Client::new(&fresh.endpoint, "d", "g").await, Vec::new());
    for _ in 0..20 {
        jobs.extend(take(&client, 1).await);
    }
    let starved = tags(&jobs).iter().filter(|tag| **tag == "0").count();
    assert!((2..=10).contains(&starved), "{:?}", tags(&jobs));
}

#[tokio::test(flavor = "multi_thread")]
async fn groups_that_alternate_each_reach_the_low_level_of_one_broker() {
    let cluster = Cluster::start(2, "PRIORITY", &[(PRIORITY_FACTOR.key, "50")]).await;
    let create = group(&[(PRIORITY_FACTOR.key, "50")], false);
    let other =
        SubscriptionGroupConfig { group_name: "h".into(), ..create.json().expect("a group") };
    for (index, rig) in cluster.0.iter().enumerate() {
        assert_eq!(call(rig, create.clone().with_json(&other)).await.code, response::SUCCESS);
        cluster.fill(index, 30, (properties::PRIORITY, "3")).await;
    }
    cluster.fill(0, 10, (properties::PRIORITY, "0")).await;
    let sidecar = cluster.sidecar("s").await;
    let mut groups = Vec::new();
    for name in ["g", "h"] {
        groups.push((Client::new(&sidecar.endpoint, name, name).await, Vec::new()));
    }
    for _ in 0..20 {
        for (client, jobs) in &mut groups {
            jobs.extend(take(client, 1).await);
        }
    }
    for (_, jobs) in &groups {
        assert!(tags(jobs).contains(&"0"), "{:?}", tags(jobs));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_next_slot_goes_to_the_tenant_that_has_least_on_all_brokers() {
    for brokers in [1, 2] {
        let cluster = Cluster::start(brokers, "NORMAL", &[]).await;
        // The backlog is older than the setting.
        cluster.fill(0, 900, ("tenant", "noisy")).await;
        cluster.set(&[(FAIRNESS_KEY.key, "tenant"), (MAX_KEY_LEASES.key, "3")]).await;
        let sidecar = cluster.sidecar("s").await;
        let mut client = Client::new(&sidecar.endpoint, "c", "g").await;
        let noisy = take(&client, 2).await;
        cluster.fill(brokers - 1, 5, ("tenant", "noisy")).await;
        cluster.fill(brokers - 1, 2, ("tenant", "quiet")).await;
        assert_eq!(tags(&take(&client, 2).await), ["quiet", "quiet"]);
        assert_eq!(tags(&served(poll(&client, "a", 32)).await), ["noisy"]);

        let waiting = poll(&client, "a", 32);
        assert_waiting(&waiting).await;
        cluster.fill(0, 1, ("job", "no-tenant")).await;
        assert_eq!(tags(&served(waiting).await), ["no-tenant"]);
        let waiting = poll(&client, "a", 32);
        assert_waiting(&waiting).await;
        ack(&mut client, &noisy[0]).await;
        assert_eq!(tags(&served(waiting).await), ["noisy"]);

        let keys = cluster.0[0]
            .broker
            .core()
            .receive
            .fairness_keys("g", |_topic| true)
            .await
            .unwrap()
            .unwrap()
            .0
            .keys;
        assert_eq!((keys[0].key.as_str(), keys[0].waiting > 890), ("noisy", true));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_settings_are_refused_by_name_and_change_nothing() {
    let cluster = Cluster::start(1, "NORMAL", &[(MAX_LEASES.key, "3")]).await;
    let stored =
        || cluster.0[0].broker.core().state.catalog().group("g").expect("a group").config.clone();
    let before = stored();
    for (key, value, ordered) in [
        (MAX_LEASES.key, "0", false),
        (MAX_LEASES.key, "99999999999", false),
        (MAX_RATE.key, "-1", false),
        ("waybill.max.lease", "1", false),
        (PRIORITY_FACTOR.key, "101", false),
        (FAIRNESS_KEY.key, properties::SHARDING_KEY, false),
        (FAIRNESS_KEY.key, "tenant", true),
        (FAIRNESS_WEIGHTS.key, "gold:0", false),
        (FAIRNESS_WEIGHTS.key, "gold:2", false),
    ] {
        let answer = call(&cluster.0[0], group(&[(key, value)], ordered)).await;
        assert_eq!(answer.code, response::INVALID_PARAMETER, "{key}={value}");
        assert!(answer.remark.is_some_and(|remark| remark.contains(key)), "{key}={value}");
    }
    assert_eq!(stored(), before);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_latest_lease_of_an_older_broker_counts_for_its_key_while_it_is_silent() {
    let settings = [(FAIRNESS_KEY.key, "tenant"), (MAX_KEY_LEASES.key, "1")];
    let cluster = Cluster::start(2, "NORMAL", &settings).await;
    let sidecar = cluster.sidecar("s").await;
    *sidecar.recorder().hides_usage.lock() = true;
    cluster.fill(1, 1, ("tenant", "acme")).await;
    let client = Client::new(&sidecar.endpoint, "c", "g").await;
    take(&client, 1).await;
    let without_b = Command::request(own::QUERY_LOAD).with_json(&LoadQuery {
        group: "g".into(),
        topic: "t".into(),
        claim: Some(TurnClaim::default()),
        asked: vec!["a".into()],
        ..LoadQuery::default()
    });
    let mut known = Vec::new();
    until("the turn has ended", async || {
        known = call(&cluster.0[0], without_b.clone()).await.json::<GroupLoad>().unwrap().known;
        known.iter().any(|count| count.leases == 1)
    })
    .await;
    assert!(matches!(known[0].key_leases[..], [(_, 1)]), "{known:?}");
}
