//! Fills a small disk with every kind of row. The disk may refuse any of these requests.

use std::collections::BTreeSet;

use serde_json::json;
use waybill_protocol::group_settings::{MAX_RATE, RESULTS};
use waybill_protocol::internal::job_queue::{self, HomeChoice, QueueRequest};
use waybill_protocol::internal::joins::{JoinAction, JoinPart, JoinStep};
use waybill_protocol::internal::schedules::Definition;
use waybill_protocol::job::{JobOutcome, Report};
use waybill_protocol::message::sys_flag;
use waybill_protocol::remoting::VouchBody;
use waybill_store::{Admit, Batch};

use super::pins::set_attributes;
use super::small_disk::Site;
use super::*;
use crate::jobs::model::joins::join_request;
use crate::jobs::output::write_request;
use crate::jobs::{checkpoint, command, reports};
use crate::support::Got;
use crate::{remoting, schedules, transactions};

/// Work that leaves rows behind.
#[derive(Debug, Clone, Copy)]
pub(super) enum Work {
    Checkpoints,
    Results,
    Failures,
    Cancellations,
    /// Running jobs that have written text.
    Output,
    /// Members of a group, each with a filter of its own.
    Filters,
    Transactions,
    LiteTopics,
    /// Remoting consumers, each with a queue lock.
    Members,
    /// Workers whose sidecar falls silent.
    Outage,
    /// Users, settings of tools, and a reset that a pull consumer has yet to follow.
    Administration,
    /// An offset as the first release committed it.
    OldOffset,
    Schedules,
    /// Parents in the job queue `q` that have stored the calls of a join.
    Joins,
    /// What other brokers leave here: receipts, shipments in doubt and copies of their queues.
    Peers,
}

pub(super) const ALL_WORK: [Work; 15] = [
    Work::Checkpoints,
    Work::Results,
    Work::Failures,
    Work::Cancellations,
    Work::Output,
    Work::Filters,
    Work::Transactions,
    Work::LiteTopics,
    Work::Members,
    Work::Outage,
    Work::Administration,
    Work::OldOffset,
    Work::Schedules,
    Work::Joins,
    Work::Peers,
];

/// Returns the keyspaces, and the prefixes in `Meta` that the broker's source declares.
pub(super) fn kinds_of_rows() -> BTreeSet<String> {
    let mut kinds = BTreeSet::from(Keyspace::ALL.map(|keyspace| format!("{keyspace:?}")));
    for file in std::fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/src/rows")).unwrap() {
        let source = std::fs::read_to_string(file.unwrap().path()).unwrap();
        let keys = source.split("= b\"").skip(1).filter_map(|rest| rest.split('"').next());
        kinds.extend(keys.filter(|key| key.ends_with('/')).map(str::to_owned));
    }
    assert!(kinds.contains("user/"), "{kinds:?}");
    kinds
}

pub(super) fn result(bytes: usize) -> Report {
    Report { result: Some("r".repeat(bytes).into()), ..JobOutcome::Succeed.into() }
}

/// Adds the topic `t`, which keeps its jobs for the group `g` with results, and the topic `lite`.
pub(super) async fn with_jobs(site: Site) -> Site {
    set_attributes(&site.rig, "t", KEEP).await;
    set_attributes(&site.rig, "lite", &format!("+message.type=LITE,{DROP}")).await;
    for (name, key, value) in [("g", RESULTS.key, "true"), ("rated", MAX_RATE.key, "10/h")] {
        let (group_name, attributes) = (name.into(), [(key.into(), value.into())].into());
        let group = SubscriptionGroupConfig { group_name, attributes, ..Default::default() };
        site.rig.group_with(group).await;
    }
    site.rig.ok(schedules::create_queue(json!({}))).await;
    let place = QueueRequest::Place { name: "placed".into(), home: Some(HomeChoice::Auto) };
    site.rig.ok(place.command()).await;
    // Only a broker with peers records the deletion of a job queue.
    let alone = site.rig.broker.config().clone();
    let deleted = job_queue::Definition::new("deleted", &job_queue::Settings::default()).unwrap();
    site.rig.ok(QueueRequest::Complete(Box::new(deleted)).command()).await;
    let with_peers = BrokerConfig { cluster_brokers: "127.0.0.1:1".into(), ..alone.clone() };
    site.rig.broker.reconfigure(&with_peers).unwrap();
    site.rig.broker.core().manage.delete_group("deleted").await.unwrap();
    site.rig.broker.reconfigure(&alone).unwrap();
    site.rig.group("pulled").await;
    site.rig.topic("rated", 1).await;
    site.rig.send("rated", "job").await;
    site.consume("rated").await;
    site.rig.clock.advance(2_000);
    site.rig.broker.core().receive.save_limits();
    site.start_jobs(0).await;
    site
}

impl Site {
    pub(super) fn has_rows(&self, kind: &str) -> bool {
        let keyspace = Keyspace::ALL.into_iter().find(|it| format!("{it:?}") == kind);
        let (keyspace, prefix) = keyspace.map_or((Keyspace::Meta, kind), |it| (it, ""));
        let first = self.store().range(keyspace, prefix.as_bytes(), &[], 1).unwrap();
        first.iter().any(|(key, _)| key.starts_with(prefix.as_bytes()))
    }

    /// Sends small jobs to `t`, and leases all that wait there.
    pub(super) async fn start_jobs(&self, count: usize) -> Vec<Got> {
        for _ in 0..count {
            self.send("t", 100, &[]).await;
        }
        let mut jobs = Vec::new();
        loop {
            let answer = self.rig.pop_raw(self.rig.pop_command("g", "t", 32, HOUR)).await;
            if answer.code != response::SUCCESS {
                return jobs;
            }
            jobs.extend(self.rig.got(&answer));
        }
    }

    /// Starts jobs, and makes these reports about each.
    pub(super) async fn run_jobs(&self, count: usize, all: &[Report]) {
        for job in self.start_jobs(count).await {
            for report in all {
                self.call_send(reports([(&job, report.clone())])).await;
            }
        }
    }

    pub(super) async fn work(&self, work: Work, count: usize) {
        let rig = &self.rig;
        match work {
            Work::Checkpoints => {
                self.run_jobs(count, &["a", "b", "c"].map(|it| checkpoint(&it.repeat(1_000))))
                    .await;
            }
            Work::Results => self.run_jobs(count, &[result(12_000)]).await,
            Work::Failures => {
                let error = Some("e".repeat(500));
                self.run_jobs(count, &[Report { error, ..JobOutcome::Fail.into() }]).await;
                self.call_send(command(own::DISMISS_DEAD_LETTERS, &[])).await;
            }
            Work::Cancellations => {
                self.burst("t", count / 2, &LATER).await;
                self.burst("t", count / 2, &[]).await;
                cancel_all(rig).await;
            }
            Work::Output => {
                for job in self.start_jobs(count).await {
                    self.call_send(write_request(&job, 0, &"o".repeat(2_000))).await;
                }
            }
            Work::Filters => {
                for number in 0..count {
                    let mut pop = rig.pop_command("rated", "rated", 1, HOUR);
                    pop.exp = Some(format!("tag-{number}").as_str().into());
                    rig.pop_raw(pop).await;
                }
            }
            Work::Transactions => {
                for number in 0..count {
                    let sent = self.call_send(transactions::half(&number.to_string())).await;
                    if sent.code == response::SUCCESS && number % 2 == 1 {
                        let commit = sys_flag::TRANSACTION_COMMIT;
                        self.call_send(transactions::end(&sent.header().unwrap(), commit)).await;
                    }
                }
            }
            Work::LiteTopics => {
                for number in 0..count {
                    self.send("lite", 1, &[(properties::LITE_TOPIC, &number.to_string())]).await;
                }
            }
            Work::Members => {
                for number in 0..count {
                    self.join_and_lock(&format!("member-{number}")).await;
                }
            }
            Work::Schedules => {
                for number in 0..count {
                    let put = schedules::put(&number.to_string(), Definition::new("0 0 1 1 *"));
                    self.call_send(put.command("q")).await;
                }
            }
            Work::Joins => self.begin_joins(count).await,
            Work::Peers => self.meet_peers(count).await,
            Work::Administration => self.administer(count).await,
            Work::OldOffset => {
                let core = rig.broker.core();
                let (catalog, mut batch) = (core.state.catalog(), Batch::new());
                let ids =
                    [catalog.group("rated").unwrap().id, catalog.topic("rated").unwrap().id, 0];
                batch.put(Keyspace::Offset, ids.map(u32::to_be_bytes).as_flattened(), &[0; 8]);
                if self.store().admit(Admit::State).is_ok() {
                    self.store().submit(batch).await.unwrap();
                }
            }
            Work::Outage => {
                self.start_jobs(count).await;
                let (sidecar_id, alive) = ("sidecar".into(), vec!["client-1".to_owned()]);
                let body = VouchBody { sidecar_id, alive, ..Default::default() };
                rig.call(Command::request(own::VOUCH_FOR_CLIENTS).with_json(&body)).await;
                for _ in 0..30 {
                    rig.clock.advance(1_000);
                    _ = rig.broker.release_lost_clients().await;
                }
            }
        }
    }

    async fn begin_joins(&self, count: usize) {
        for _ in 0..count {
            self.send("q", 100, &[]).await;
            for parent in self.lease("q", 1).await {
                let begin = JoinStep::Begin { queue: "q".to_owned(), count: 1, sent: 0 };
                let calls = vec![json!({"body": "c".repeat(2_000)})];
                for step in [begin, JoinStep::Store(JoinPart::Calls { first: 0, end: 1, calls })] {
                    let action = JoinAction::Step("parts".to_owned(), step);
                    self.call_send(join_request(&parent, action)).await;
                }
            }
        }
    }

    /// Only a receipt comes from a request. The other rows would need a broker for each.
    async fn meet_peers(&self, count: usize) {
        for number in 0..count {
            let name = format!("peer-{number}");
            let closing = [("senderLog", name.as_str()), ("closes", "1")];
            self.call_send(command(own::STORE_TRANSFERRED, &closing)).await;
            let originals = json!({"leases": {"group": u32::MAX, "rows": vec![[0, START_MS]; 32]}});
            let cargo = json!({"topic": u32::MAX, "queue": 0, "originals": originals});
            let shipment = json!({"broker": name, "log": name, "number": 1, "cargo": cargo});
            let definition = job_queue::Definition::new(&name, &job_queue::Settings::default());
            let copy = json!({
                "placement": 1, "createdMs": 0, "copiedMs": 0, "definition": definition.unwrap(),
            });
            let mut batch = Batch::new();
            for (prefix, row) in [("shipment/", shipment), ("queueCopy/", copy)] {
                let key = format!("{prefix}{name}");
                batch.put(Keyspace::Meta, key.as_bytes(), row.to_string().as_bytes());
            }
            if self.store().admit(Admit::State).is_ok() {
                self.store().submit(batch).await.unwrap();
            }
        }
    }

    async fn administer(&self, count: usize) {
        for number in 0..count {
            let name = format!("name-{number}");
            let user = command(request::AUTH_CREATE_USER, &[("username", &name)]);
            self.call_send(user.with_body(json!({"password": "hidden"}).to_string())).await;
            let setting = [("namespace", "n"), ("key", &name), ("value", &"v".repeat(200))];
            self.call_send(command(request::PUT_KV_CONFIG, &setting)).await;
        }
        let names = [("consumerGroup", "pulled"), ("group", "pulled"), ("topic", "rated")];
        let pull = [("sysFlag", "5"), ("commitOffset", "0"), ("subscription", "*")];
        self.call_send(remoting::pull(0, &[names, pull].concat())).await;
        let reset = [&names[..], &[("timestamp", "-1"), ("isForce", "true")]].concat();
        self.call_send(command(request::INVOKE_BROKER_TO_RESET_OFFSET, &reset)).await;
    }

    async fn join_and_lock(&self, id: &str) {
        let peer = Peer::local_with(waybill_broker::Channel::new(|_| true));
        let consumer = json!({
            "groupName": "rated", "consumeType": "CONSUME_PASSIVELY", "messageModel": "CLUSTERING",
            "subscriptionDataSet": [{"topic": "rated", "subString": "*"}],
        });
        let queue = json!({"brokerName": "broker-a", "topic": "rated", "queueId": 0});
        let lock = json!({"consumerGroup": "rated", "clientId": id, "mqSet": [queue]});
        for (code, body) in [
            (request::HEART_BEAT, json!({"clientID": id, "consumerDataSet": [consumer]})),
            (request::LOCK_BATCH_MQ, lock),
        ] {
            let mut request = Command::request(code).with_body(body.to_string());
            request.language = waybill_protocol::remoting::Language::Java;
            self.rig.broker.handle_boxed(&peer, request).await;
        }
    }
}
