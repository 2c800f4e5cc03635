//! The whole operator, with its watches and controllers.

use std::sync::Arc;
use std::time::Duration;

use serde_json::json;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;
use waybill_operator::api::Reason;
use waybill_operator::reconcile::Intervals;
use waybill_operator::{Scope, run};

use crate::fake_api::{FakeApi, Fault};
use crate::rig::{GROUPS, Rig, TOPICS, TestBroker, broker, group, topic};

struct RunningOperator {
    rig: Arc<Rig>,
    stop: CancellationToken,
    task: JoinHandle<()>,
}

impl RunningOperator {
    fn start(rig: Rig, scope: Scope) -> Self {
        let stop = CancellationToken::new();
        let task = tokio::spawn(run(scope, rig.context(), stop.clone()));
        Self { rig: Arc::new(rig), stop, task }
    }

    async fn until_applied(&self, plural: &'static str, name: &str, brokers: i64) {
        let ready = |api: &FakeApi| {
            api.get(plural, name).is_some_and(|object| {
                let status = &object["status"];
                status["appliedBrokers"] == json!(brokers)
                    && status["conditions"][0]["reason"] == json!(Reason::Applied)
            })
        };
        self.rig.api.until(&format!("{plural} {name} on {brokers} brokers"), ready).await;
    }

    async fn stop(self) {
        self.stop.cancel();
        self.task.await.expect("the task ends");
    }
}

#[tokio::test]
async fn new_topics_and_groups_reach_existing_and_new_brokers() {
    let (one, two) = (TestBroker::start().await, TestBroker::start().await);
    let rig = Rig::new([one.address.as_str(), &two.address]);
    rig.scale(1);
    rig.api.put(&topic("early", json!({})));
    let operator = RunningOperator::start(rig, Scope::Cluster);
    operator.until_applied(TOPICS, "early", 1).await;
    operator.rig.api.put(&topic("late", json!({ "deletionPolicy": "Delete" })));
    operator.rig.api.put(&group("billing", json!({})));
    operator.until_applied(TOPICS, "late", 1).await;
    operator.until_applied(GROUPS, "billing", 1).await;
    operator.rig.scale(2);
    for name in ["early", "late"] {
        operator.until_applied(TOPICS, name, 2).await;
        assert!(two.topic(name).is_some());
    }
    operator.until_applied(GROUPS, "billing", 2).await;
    operator.rig.api.delete(TOPICS, "late");
    operator.rig.api.until("it goes", |api| api.get(TOPICS, "late").is_none()).await;
    assert!(
        one.topic("late").is_none() && two.topic("late").is_none() && two.topic("early").is_some()
    );
    operator.stop().await;
}

#[tokio::test]
async fn changes_during_a_lost_watch_are_noticed() {
    let broker = TestBroker::start().await;
    let operator = RunningOperator::start(Rig::new([broker.address.as_str()]), Scope::Cluster);
    operator.rig.api.put(&topic("one", json!({})));
    operator.until_applied(TOPICS, "one", 1).await;
    for code in [410, 429, 500] {
        let name = format!("topic-{code}");
        operator.rig.api.fail(Fault { method: "GET", path: "/topics", code, times: 1 });
        operator.rig.api.lose_history();
        operator.rig.api.put(&topic(&name, json!({})));
        operator.until_applied(TOPICS, &name, 1).await;
    }
    operator.stop().await;
}

#[tokio::test]
async fn an_unreadable_resource_reports_it_and_blocks_no_other() {
    let broker = TestBroker::start().await;
    let rig = Rig::new([broker.address.as_str()]);
    rig.api.put(&topic("newer", json!({ "messageType": "OF_TOMORROW" })));
    let operator = RunningOperator::start(rig, Scope::Cluster);
    operator.rig.api.put(&topic("one", json!({})));
    operator.until_applied(TOPICS, "one", 1).await;
    let says = |api: &FakeApi| {
        api.get(TOPICS, "newer").is_some_and(|it| it["status"]["conditions"][2]["status"] == "True")
    };
    operator.rig.api.until("the resource reports the error", says).await;
    let (_, reason, message) = operator.rig.reported(TOPICS, "newer");
    assert!(reason == Reason::InvalidSpec && message.contains("OF_TOMORROW"), "{message}");
    // A resource that becomes unparsable is not deleted from the brokers.
    operator
        .rig
        .api
        .put(&topic("one", json!({ "messageType": "OF_TOMORROW", "deletionPolicy": "Delete" })));
    operator
        .rig
        .api
        .until("it says so", |api| {
            api.get(TOPICS, "one")
                .is_some_and(|it| it["status"]["conditions"][2]["status"] == "True")
        })
        .await;
    operator.rig.api.put(&topic("two", json!({})));
    operator.until_applied(TOPICS, "two", 1).await;
    assert!(broker.topic("one").is_some());
    operator.stop().await;
}

#[tokio::test]
async fn the_operator_stops_on_request_even_before_its_first_list() {
    let rig = Rig::new([]);
    rig.api.fail(Fault { method: "GET", path: "/topics", code: 500, times: 1_000_000 });
    let (stop, mut context) = (CancellationToken::new(), rig.context());
    context.intervals.stopping = Duration::from_millis(1);
    let task = tokio::spawn(run(Scope::Cluster, context, stop.clone()));
    rig.api.until_faulty().await;
    stop.cancel();
    task.await.expect("the task ends");
}

#[tokio::test]
async fn other_namespaces_are_ignored() {
    let served = TestBroker::start().await;
    let rig = Rig::new([served.address.as_str()]);
    let mut elsewhere = topic("orders", json!({}));
    elsewhere["metadata"]["namespace"] = json!("elsewhere");
    rig.api.put(&elsewhere);
    let mut theirs = broker("main", 1);
    theirs["metadata"]["namespace"] = json!("elsewhere");
    rig.api.put(&theirs);
    let operator = RunningOperator::start(rig, Scope::Namespaces(vec!["default".to_owned()]));
    operator.rig.api.put(&topic("mine", json!({})));
    operator.until_applied(TOPICS, "mine", 1).await;
    operator.stop().await;
    assert!(served.topic("orders").is_none() && served.topic("mine").is_some());
}

#[tokio::test]
async fn all_topics_reach_a_broker_that_answers_again_whatever_their_backoff() {
    // The kernel completes connections to this port, and nothing answers them.
    let silent = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let rig = Rig::new([silent.local_addr().expect("an address").to_string().as_str()]);
    let names = ["one", "two", "three"];
    names.iter().for_each(|name| rig.api.put(&topic(name, json!({}))));
    let (stop, mut context) = (CancellationToken::new(), rig.context());
    // The request in progress times out, then the probe runs, then the others.
    assert!(context.limits.answer + context.intervals.progress_poll * 2 < Duration::from_secs(15));
    let hour = Duration::from_secs(3_600);
    context.limits.answer = Duration::from_millis(300);
    context.intervals = Intervals {
        progress_poll: Duration::from_millis(200),
        retry_min: hour,
        retry_max: hour,
        resync: hour * 24,
        ..context.intervals
    };
    let task = tokio::spawn(run(Scope::Cluster, context, stop.clone()));
    let operator = RunningOperator { rig: Arc::new(rig), stop, task };
    // More attempts than the start and the status updates cause.
    let mut connections = Vec::new();
    while connections.len() < 20 {
        let accepted = tokio::time::timeout(Duration::from_secs(60), silent.accept()).await;
        connections.push(accepted.expect("another attempt"));
    }
    let broker = TestBroker::start().await;
    *operator.rig.addresses.lock() = vec![broker.address.clone()];
    for name in names {
        operator.until_applied(TOPICS, name, 1).await;
    }
    operator.stop().await;
}
