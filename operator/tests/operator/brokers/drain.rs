//! Scaling down loses no messages.

use serde_json::json;
use tokio_util::sync::CancellationToken;
use waybill_broker::BrokerConfig;
use waybill_broker::core::{DeliveryRef, Pop};
use waybill_operator::api::Reason;
use waybill_protocol::message::sys_flag;
use waybill_protocol::remoting::codes::response;
use waybill_protocol::remoting::{SubscriptionGroupConfig, TopicConfig};

use crate::rig::{self, GROUPS, Rig, START_MS, TOPICS, TestBroker, after, unused_address};

const SET: &str = "main-broker";

/// Two brokers with topic "t" (one queue) and group "g". The second broker is being removed.
pub(crate) struct DrainRig {
    pub(crate) rig: Rig,
    pub(crate) remaining: TestBroker,
    pub(crate) draining: TestBroker,
}

impl DrainRig {
    pub(crate) async fn start() -> Self {
        let (remaining, draining) =
            (TestBroker::named("main-broker-0").await, TestBroker::named("main-broker-1").await);
        for broker in [&remaining, &draining] {
            topic(broker, "t").await;
            let group = SubscriptionGroupConfig { group_name: "g".into(), ..Default::default() };
            broker.broker.core().manage.put_group("g", |_| Ok(group)).await.expect("a group");
        }
        let rig = Rig::new([remaining.address.as_str(), &draining.address]);
        let two = Self { rig, remaining, draining };
        two.rig.settle().await;
        assert_eq!(two.reported().0, Reason::PodsReady);
        two
    }

    /// Scales down with `scaleDown: Wait`.
    fn scale_and_wait(&self) {
        let mut broker = rig::broker("main", 1);
        broker["spec"]["scaleDown"] = json!("Wait");
        self.rig.api.put(&broker);
    }

    pub(crate) fn reported(&self) -> (Reason, String) {
        let (_condition, reason, message) = self.rig.reported("brokers", "main");
        (reason, message)
    }

    /// Reconciles once with a fresh operator, which has no state. Returns the desired number of
    /// brokers.
    pub(crate) async fn step(&self) -> i64 {
        self.rig.broker().await;
        self.rig.cluster().step();
        self.rig.api.get("statefulsets", SET).expect("the object exists")["spec"]["replicas"]
            .as_i64()
            .expect("a number")
    }

    /// Makes the brokers reload their configuration.
    pub(crate) fn read_file(&self) {
        let config = self.rig.api.get("configmaps", SET).expect("the object exists");
        let text = config["data"]["broker.yaml"].as_str().expect("text");
        let mut file: BrokerConfig = serde_json::from_str(text).expect("a configuration");
        // The brokers of these tests have small segments.
        file.max_message_size = 1 << 16;
        // They have other addresses than pods, no certificates, and a disk that others fill.
        assert_eq!(file.cluster_brokers.split(';').count(), 2);
        file.cluster_brokers = self.rig.addresses.lock().join(";");
        file.tls_client_trust_cert_path.clear();
        file.disk_max_used_space_ratio = 100;
        for broker in [&self.remaining, &self.draining] {
            broker.broker.reconfigure(&file).expect("it fits");
        }
    }

    /// Receives from the draining broker for group "g".
    pub(crate) async fn receive(&self) -> Vec<DeliveryRef> {
        let pop = Pop {
            group: "g".into(),
            topic: "t".into(),
            is_lite: false,
            queue_id: -1,
            max: 32,
            invisible_ms: 600_000,
            poll_ms: 0,
            born_ms: START_MS,
            expression_type: None,
            expression: None,
            reader: None,
            client_id: None,
            attempt_id: None,
            subscribed_topics: None,
            client_leases: None,
            client_slots: None,
            slot_epoch: None,
            watcher: None,
            home_version: None,
            confirms: false,
            batch_size: None,
            cluster: None,
            named: false,
            is_unrenewed: false,
        };
        let answer = self
            .draining
            .broker
            .core()
            .receive
            .pop(&pop, &CancellationToken::new())
            .await
            .expect("messages");
        let handle = |queue, offset| DeliveryRef { queue, offset, pop_time_ms: answer.pop_time_ms };
        answer.messages.iter().map(|message| handle(message.queue, message.offset)).collect()
    }

    pub(crate) async fn ack(&self, handles: &[DeliveryRef]) {
        self.draining.broker.core().settle.ack("g", "t", handles).await.expect("acknowledged");
    }
}

async fn topic(broker: &TestBroker, name: &str) {
    let topic = TopicConfig {
        topic_name: name.into(),
        read_queue_nums: 1,
        write_queue_nums: 1,
        ..Default::default()
    };
    broker.broker.core().manage.put_topic(name, |_| Ok(topic)).await.expect("a topic");
}

#[tokio::test]
async fn the_last_broker_is_removed_once_it_is_drained() {
    let two = DrainRig::start().await;
    for _message in 0..3 {
        two.draining.send("t").await;
    }
    let leased = two.receive().await;
    assert_eq!(leased.len(), 3);
    two.draining.send("t").await;
    assert_eq!(
        two.draining.send_with("t", 0, "TIMER_DELAY_SEC\u{1}600\u{2}").await,
        response::SUCCESS
    );
    assert_eq!(
        two.draining.send_with("t", sys_flag::TRANSACTION_PREPARED, "TRAN_MSG\u{1}true\u{2}").await,
        response::SUCCESS
    );

    two.scale_and_wait();
    assert_eq!(two.step().await, 2);
    let (reason, message) = two.reported();
    assert_eq!(reason, Reason::DrainingBroker);
    assert_eq!(message, "main-broker-1 is draining and is not read-only yet");
    two.read_file();
    assert_eq!(two.step().await, 2);
    let left = "main-broker-1 is draining and still has 1 unread, 3 in flight, 1 delayed, 1 in open transactions (in t)";
    assert_eq!(two.reported().1, left);
    // The draining broker rejects sends; the other accepts them.
    assert_eq!(two.draining.send_with("t", 0, "").await, response::NO_PERMISSION);
    assert_eq!(two.remaining.send_with("t", 0, "").await, response::SUCCESS);
    // Deliveries and acknowledgements continue.
    two.ack(&leased).await;
    two.ack(&two.receive().await).await;
    assert_eq!(two.step().await, 2);
    assert_eq!(
        two.reported().1,
        "main-broker-1 is draining and still has 1 delayed, 1 in open transactions (in t)"
    );
    // The topic is deleted with its remaining messages.
    two.draining.broker.core().manage.delete_topic("t").await.expect("deleted");
    assert_eq!(two.step().await, 1);
    let drained =
        ("BrokerDrained".to_owned(), "main-broker-1 has drained and is being removed".to_owned());
    assert!(two.rig.api.events().contains(&drained), "{:?}", two.rig.api.events());
    two.rig.settle().await;
    assert_eq!(two.reported(), (Reason::PodsReady, "1 of 1 pods are ready".into()));
    let file = two.rig.api.get("configmaps", SET).expect("the object exists")["data"].to_string();
    assert!(!file.contains("readOnlyBrokers"), "nobody is to go any more: {file}");
}

#[tokio::test]
async fn a_drain_waits_for_messages_that_no_group_has_read() {
    let two = DrainRig::start().await;
    topic(&two.draining, "unread").await;
    two.draining.send("unread").await;
    two.scale_and_wait();
    two.step().await;
    two.read_file();
    assert_eq!(two.step().await, 2);
    assert_eq!(two.reported().1, "main-broker-1 is draining and still has 1 unread (in unread)");
}

#[tokio::test]
async fn a_group_that_has_read_only_elsewhere_gets_its_messages() {
    let two = DrainRig::start().await;
    for broker in [&two.remaining, &two.draining] {
        let far = SubscriptionGroupConfig { group_name: "far".into(), ..Default::default() };
        broker.broker.core().manage.put_group("far", |_| Ok(far)).await.expect("a group");
    }
    let remaining = two.remaining.broker.core();
    remaining.receive.commit_offset("far", "t", 0, 0).expect("a position");
    two.draining.send("t").await;
    two.ack(&two.receive().await).await;
    two.rig.scale(1);
    two.step().await;
    two.read_file();

    let unused = unused_address();
    let address = std::mem::replace(&mut two.rig.addresses.lock()[0], unused);
    assert_eq!(two.step().await, 2);
    assert!(two.reported().1.contains("waits for main-broker-0 to tell"), "{:?}", two.reported());
    two.rig.addresses.lock()[0] = address;
    assert_eq!(two.step().await, 1);
    assert_eq!(remaining.inspect.drain_report().unread, 1);
}

#[tokio::test]
async fn an_unresponsive_broker_stays_until_it_is_abandoned() {
    let two = DrainRig::start().await;
    let address = std::mem::take(&mut two.rig.addresses.lock()[1]);
    let unused = unused_address();
    two.rig.addresses.lock()[1] = unused.clone();
    two.rig.scale(1);
    assert_eq!(two.step().await, 2);
    let (reason, message) = two.reported();
    assert_eq!(reason, Reason::DrainingBroker);
    assert!(message.ends_with("broker-1 does not report its ordered topics: connection refused"));
    two.rig.addresses.lock()[1] = address;
    two.step().await;
    two.rig.addresses.lock()[1] = unused;
    assert_eq!(two.step().await, 2);
    assert_eq!(
        two.reported().1,
        "main-broker-1 is draining and does not report its remaining messages: connection refused"
    );
    assert_eq!(two.rig.broker().await, after(2));
    let name = |name: &str| {
        let name = json!({ "waybill.dev/abandon": name });
        two.rig.api.edit("brokers", "main", |broker| broker["metadata"]["annotations"] = name);
    };
    name("main-broker-0");
    assert_eq!(two.step().await, 2, "the annotation names another broker");
    name("main-broker-1");
    assert_eq!(two.step().await, 1);
    assert!(two.rig.api.events().iter().any(|(reason, _)| reason == "BrokerAbandoned"));
}

#[tokio::test]
async fn scaling_up_cancels_a_drain() {
    let two = DrainRig::start().await;
    two.draining.send("t").await;
    two.rig.scale(1);
    two.step().await;
    two.read_file();
    assert_eq!(two.draining.send_with("t", 0, "").await, response::NO_PERMISSION);
    two.rig.scale(2);
    two.step().await;
    two.read_file();
    assert_eq!(two.draining.send_with("t", 0, "").await, response::SUCCESS);
    assert_eq!(two.reported().0, Reason::PodsReady);
}

#[tokio::test]
async fn a_draining_broker_gets_changes_and_may_already_be_deleted() {
    let two = DrainRig::start().await;
    two.rig.api.put(&rig::group("g", json!({ "paused": true })));
    two.rig.api.put(&rig::topic("orders", json!({ "deletionPolicy": "Delete" })));
    two.rig.group("g").await;
    two.rig.topic("orders").await;
    two.rig.scale(1);
    assert_eq!(two.step().await, 2);
    let enabled =
        |broker: &TestBroker| broker.group("g").expect("the object exists").consume_enable;
    assert!(!enabled(&two.draining) && two.draining.topic("orders").is_some());
    // Otherwise the broker could never drain.
    two.rig.api.put(&rig::group("g", json!({})));
    two.rig.group("g").await;
    assert!(enabled(&two.remaining) && enabled(&two.draining));
    assert_eq!(two.rig.status(GROUPS, "g").brokers, 2);
    two.rig.api.delete(TOPICS, "orders");
    two.rig.topic("orders").await;
    assert!(two.remaining.topic("orders").is_none() && two.draining.topic("orders").is_none());
    two.rig.addresses.lock()[1] = unused_address();
    two.rig.group("g").await;
    assert_eq!(two.rig.reported(GROUPS, "g").1, Reason::Applied);
    assert_eq!(two.rig.status(GROUPS, "g").brokers, 1);
}

#[tokio::test]
async fn a_deleted_stateful_set_is_recreated_with_its_draining_broker() {
    let two = DrainRig::start().await;
    two.draining.send("t").await;
    two.scale_and_wait();
    two.step().await;
    two.read_file();
    assert_eq!(two.step().await, 2);
    // With --cascade=orphan the pods stay, and the next StatefulSet adopts them.
    two.rig.api.delete("statefulsets", SET);
    assert_eq!(two.step().await, 2, "the draining broker keeps its messages");
    let file = two.rig.api.get("configmaps", SET).expect("the object exists")["data"].to_string();
    assert!(file.contains("readOnlyBrokers"), "it goes on draining: {file}");
    two.step().await;
    assert_eq!(two.reported().1, "main-broker-1 is draining and still has 1 unread (in t)");
    two.ack(&two.receive().await).await;
    assert_eq!(two.step().await, 1);
}

#[tokio::test]
async fn a_draining_broker_transfers_all_but_leased_messages() {
    let two = DrainRig::start().await;
    two.draining.send("t").await;
    let leased = two.receive().await;
    two.draining.send("t").await;
    two.draining.send_with("t", 0, "TIMER_DELAY_SEC\u{1}600\u{2}").await;
    two.rig.scale(1);
    two.step().await;
    two.read_file();

    let mut full = (*two.remaining.broker.effective_config()).clone();
    full.read_only_brokers.push("main-broker-0".into());
    two.remaining.broker.reconfigure(&full).expect("it fits");
    assert_eq!(two.step().await, 2);
    let message = two.reported().1;
    assert!(message.contains("1 delayed (in t); it cannot transfer them: "), "{message}");
    assert!(message.contains("main-broker-0] sending message is forbidden"), "{message}");

    two.read_file();
    assert_eq!(two.step().await, 2);
    assert_eq!(two.reported().1, "main-broker-1 is draining and still has 1 in flight (in t)");
    let arrived = two.remaining.broker.core().inspect.drain_report();
    assert_eq!((arrived.unread, arrived.delayed), (1, 1));
    two.ack(&leased).await;
    assert_eq!(two.step().await, 1);
}
