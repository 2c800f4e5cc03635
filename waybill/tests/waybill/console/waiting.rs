//! Commands, console and metrics give the same reason why a job waits.

mod trouble;

use std::sync::Arc;

use serde_json::Value;
use tokio::runtime::Runtime;
use waybill_broker::Peer;
use waybill_ops::clock::{ManualClock, now_ms};
use waybill_protocol::blocked::{Blocked, Waiting};
use waybill_protocol::remoting::codes::{own, request, response};
use waybill_protocol::remoting::{Command, HOLDER_DIED_WITH};

use super::rig::{Browser, Console};
use crate::support::broker::BrokerRig;
use crate::support::process::{CommandResult, run};

const JOBS: u64 = 4;
const IN_FLIGHT_MAX: u64 = 3;

/// A broker on which each group reads the topic of its own name.
struct Rig {
    server: BrokerRig,
    runtime: Runtime,
    clock: Arc<ManualClock>,
}

impl Rig {
    fn start(name: &str) -> Self {
        let runtime = Runtime::new().unwrap();
        // While time stands still, no member is forgotten and a rate earns no credit.
        let clock = Arc::new(ManualClock::new(now_ms()));
        let server =
            runtime.block_on(BrokerRig::with_clock("127.0.0.1:0", clock.clone(), |config| {
                config.broker_name = name.to_owned();
                // No sidecar vouches for the consumer.
                config.client_gone_after = 0;
                config.pop_inflight_message_threshold = IN_FLIGHT_MAX as usize;
            }));
        Self { server, runtime, clock }
    }

    fn run(&self, line: &str) -> CommandResult {
        let address = ["--broker", &self.server.address];
        run(&line.split_whitespace().chain(address).collect::<Vec<_>>()).ok()
    }

    /// Sends a request with `name=value` fields, separated by commas.
    fn call(&self, code: i32, name: &str, fields: &str) -> Command {
        let mut command = Command::request(code).with_body(&b"job"[..]);
        let fields = format!("topic={name},consumerGroup={name},queueId=0,{fields}");
        for (key, value) in fields.split(',').filter_map(|field| field.split_once('=')) {
            command.ext.set(key, value);
        }
        self.runtime.block_on(self.server.broker.handle_boxed(&Peer::local(), command)).unwrap()
    }

    /// Creates a group and its jobs, whose ids are `J0`, `J1` and so on.
    fn fill(&self, name: &str, options: &str, properties: &str) {
        self.run(&format!("topic create {name} --queues 1 --type mixed"));
        self.run(&format!("group create {name} --topics {name} {options}"));
        for number in 0..JOBS {
            let answer = self.send(name, &format!("J{number}"), properties);
            assert_eq!(answer.code, response::SUCCESS, "{:?}", answer.remark);
        }
    }

    fn send(&self, topic: &str, id: &str, properties: &str) -> Command {
        let fields = format!(
            "producerGroup=p,defaultTopic=TBW102,defaultTopicQueueNums=1,sysFlag=0,flag=0,\
             bornTimestamp=1,properties=UNIQ_KEY\u{1}{id}\u{2}{properties}"
        );
        self.call(request::SEND_MESSAGE, topic, &fields)
    }

    fn pop(&self, name: &str, count: u64, more: &str) -> Command {
        let fields = "invisibleTime=3600000,pollTime=0,initMode=0,clientId=worker";
        self.call(request::POP_MESSAGE, name, &format!("{fields},maxMsgNums={count},{more}"))
    }

    /// Releases the job `J0`, which `popped` has delivered.
    fn release(&self, name: &str, popped: &Command, fields: &str) {
        let handle = format!("0 {} 3600000 0 0 a 0 0", popped.ext.get("popTime").unwrap());
        let fields = format!("extraInfo={handle},offset=0,{fields}");
        let answer = self.call(request::CHANGE_MESSAGE_INVISIBLETIME, name, &fields);
        assert_eq!(answer.code, response::SUCCESS, "{:?}", answer.remark);
    }

    /// Sums the series of a metric whose labels contain `labels`.
    fn gauge(&self, metric: &str, labels: &str) -> u64 {
        let mut text = String::new();
        let registry = self.server.broker.metrics().registry();
        prometheus_client::encoding::text::encode(&mut text, &registry.lock()).unwrap();
        let series = text.lines().filter(|line| line.starts_with(metric) && line.contains(labels));
        series.map(|line| line.rsplit(' ').next().unwrap().parse::<u64>().unwrap()).sum()
    }

    /// Checks that one job of the group `label` waits for that reason. Returns its description.
    fn check_job(&self, browser: &Browser, label: &str, id: &str) -> Value {
        let mark = format!("[{label}]");
        let describe = format!("message describe --topic {label} --id {id}");
        let text = self.run(&describe).out;
        assert!(text.contains(&mark), "{text}");
        let message = self.run(&format!("{describe} --output json")).json()[0].take();
        let (broker, position) = (&self.server.address, &message["position"]);
        let page = format!("/message?broker={broker}&topic={label}&position={position}");
        browser.get(&page).has(&[&mark]);
        message
    }

    /// Checks that `count` jobs of the group `label` wait for that reason, and that all add up.
    fn check_counts(&self, browser: &Browser, label: &str, count: u64) {
        let row = Blocked::ROWS.iter().find(|row| row.label == label).unwrap();
        let mark = format!("[{label}]");
        let text = self.run(&format!("group describe {label}")).out;
        assert!(
            text.contains(&mark) && text.contains(&row.remedy.replace("GROUP", label)),
            "{text}"
        );
        browser.get(&format!("/group?group={label}")).has(&["Why jobs wait", &mark]);

        let group = self.run(&format!("group describe {label} --output json")).json();
        let waiting: Waiting = serde_json::from_value(group["waiting"][label].clone()).unwrap();
        assert_eq!(waiting.count(label), count, "{group}");
        assert_eq!(group["topics"][0]["lag"], JOBS, "{group}");
        assert_eq!(group["topics"][0]["inFlight"], JOBS - waiting.total(), "{group}");

        let own = format!("consumer_group=\"{label}\"");
        let reason = format!("{own},reason=\"{label}\"");
        assert_eq!(self.gauge("waybill_consumer_waiting_messages", &reason), count, "{label}");
        let sum = self.gauge("rocketmq_consumer_inflight_messages", &own)
            + self.gauge("waybill_consumer_deliverable_messages", &own)
            + self.gauge("waybill_consumer_waiting_messages", &own);
        assert_eq!(sum, self.gauge("rocketmq_consumer_lag_messages", &own), "{label}");
        assert_eq!(self.gauge("waybill_consumer_startable_messages", &own), waiting.startable());
    }
}

#[test]
fn each_reason_has_one_label_in_commands_console_and_metrics() {
    let rig = Rig::start("a");
    let (_console, browser) = Console::start(&["--broker", &rig.server.address]);
    let check = |label: &str, id: &str, count: u64| {
        rig.check_counts(&browser, label, count);
        assert_eq!(rig.check_job(&browser, label, id)["waitingIn"][label]["reason"], label);
    };

    rig.fill("not_due", "", "TIMER_DELAY_SEC\u{1}3600\u{2}");
    let delayed = rig.check_job(&browser, "not_due", "J0");
    assert_eq!(delayed["waiting"]["until"], delayed["due"].as_i64().unwrap());

    rig.fill("retry_delay", "", "");
    let popped = rig.pop("retry_delay", 1, "");
    rig.release("retry_delay", &popped, "invisibleTime=3600000,changedBy=client");
    check("retry_delay", "J0", 1);

    for (label, options, properties, running) in [
        ("message_group", "--orderly", "__SHARDINGKEY\u{1}one\u{2}", 1),
        ("in_flight", "", "", IN_FLIGHT_MAX),
        ("key_leases", "--fairness-key tenant --max-key-leases 1", "tenant\u{1}acme\u{2}", 1),
        ("key_rate", "--fairness-key tenant --max-key-rate 1/h", "tenant\u{1}acme\u{2}", 1),
        ("group_leases", "--max-leases 1", "", 1),
        ("group_rate", "--max-rate 1", "", 1),
    ] {
        rig.fill(label, options, properties);
        rig.pop(label, running, "");
        let empty = rig.pop(label, 1, "");
        assert_eq!(Blocked::of(&empty).as_ref().map(Blocked::label), Some(label));
        check(label, "J3", JOBS - running);
    }

    rig.fill("paused", "--paused", "");
    check("paused", "J3", JOBS);

    rig.fill("not_readable", "", "");
    rig.run("topic update not_readable --permission write");
    check("not_readable", "J3", JOBS);

    rig.fill("pulled", "", "");
    rig.call(
        request::PULL_MESSAGE,
        "pulled",
        "queueOffset=0,maxMsgNums=1,sysFlag=4,subscription=*",
    );
    check("pulled", "J3", JOBS);

    // Before its last attempt, a suspect needs a consumer without any other job.
    rig.fill("suspect", "--retry-max-times 1", "");
    let popped = rig.pop("suspect", 2, "");
    let death = format!("invisibleTime=0,changedBy=return,{HOLDER_DIED_WITH}=2");
    rig.release("suspect", &popped, &death);
    check("suspect", "J0", 1);

    rig.fill("no_consumer", "", "");
    check("no_consumer", "J0", JOBS);

    rig.fill("slots", "--slots 1", "");
    rig.pop("slots", 1, "clientSlots=1");
    check("slots", "J1", JOBS - 1);
    let top = rig.run("top --rows 50").out;
    assert!(top.contains("In slots, 3 wait: all slots are busy (1) [slots]"), "{top}");
    assert_eq!(rig.run("top --output json").json()["groups"]["slots"]["reasons"][0]["count"], 3);
    rig.run("group delete slots --yes");
    assert_eq!(rig.gauge("waybill_consumer_waiting_messages", "consumer_group=\"slots\""), 0);

    rig.fill("store_unavailable", "", "");
    // With its log in place, the broker would reopen the store within a second.
    let log = rig.server.broker.config().store_path_root_dir.join("log");
    std::fs::rename(&log, log.with_extension("gone")).unwrap();
    drop(rig.server.broker.core().state.store().close());
    rig.check_counts(&browser, "store_unavailable", JOBS);
}

#[test]
fn a_remoting_consumer_is_a_member_by_its_heartbeat_and_has_the_groups_slots() {
    let rig = Rig::start("a");
    let (_console, browser) = Console::start(&["--broker", &rig.server.address]);
    rig.fill("slots", "--slots 1", "");
    let body = r#"{"clientID":"old","consumerDataSet":[{"groupName":"slots"}]}"#;
    let heartbeat = Command::request(request::HEART_BEAT).with_body(body);
    let peer = Peer::local();
    let answer = rig.runtime.block_on(rig.server.broker.handle_boxed(&peer, heartbeat)).unwrap();
    assert_eq!(answer.code, response::SUCCESS, "{:?}", answer.remark);
    assert_eq!(rig.gauge("waybill_consumer_deliverable_messages", "slots"), JOBS);
    let fields = "invisibleTime=3600000,pollTime=0,initMode=0,maxMsgNums=1";
    rig.call(request::POP_MESSAGE, "slots", fields);
    rig.check_counts(&browser, "slots", JOBS - 1);
}

#[test]
fn slots_and_limits_count_the_jobs_of_all_brokers() {
    let rigs = ["a", "b", "c"].map(Rig::start);
    let addresses = rigs.each_ref().map(|rig| rig.server.address.as_str());
    let (_console, browser) = Console::start(&addresses.map(|it| ["--broker", it]).concat());
    let json = |line: String| {
        let line = format!("{line} --output json --cluster {}", addresses.join(";"));
        run(&line.split(' ').collect::<Vec<_>>()).json()
    };
    for (label, options, fields) in [
        ("slots", "--slots 2", "clientSlots=2"),
        ("group_leases", "--max-leases 2", ""),
        ("key_leases", "--fairness-key tenant --max-key-leases 2", ""),
    ] {
        for rig in &rigs {
            rig.fill(label, options, "tenant\u{1}acme\u{2}");
        }
        // The third broker has never seen the worker.
        for rig in &rigs[..2] {
            rig.pop(label, 1, fields);
        }
        let group = json(format!("group describe {label}"));
        let waiting: Waiting = serde_json::from_value(group["waiting"][label].clone()).unwrap();
        assert_eq!([waiting.count(label), waiting.total()], [3 * JOBS - 2; 2], "{group}");
        browser.get(&format!("/group?group={label}")).has(&["data-label=\"Jobs\">10<"]);
        let messages = json(format!("message describe --topic {label} --id J1"));
        for broker in 0..3 {
            assert_eq!(messages[broker]["waitingIn"][label]["reason"], label, "{messages}");
        }
    }
}

#[test]
fn a_cancelled_job_keeps_no_other_waiting() {
    let rig = Rig::start("a");
    rig.fill("g", "--orderly", "__SHARDINGKEY\u{1}one\u{2}");
    let reason = |id: &str| {
        let message = rig.run(&format!("message describe --topic g --id {id} --output json"));
        message.json()[0]["waitingIn"]["g"]["reason"].take()
    };
    assert_eq!(reason("J1"), "message_group");
    assert_eq!(rig.call(own::CANCEL_MESSAGE, "g", "messageId=J0").code, response::SUCCESS);
    assert_eq!([reason("J1"), reason("J2")], ["no_consumer", "message_group"]);
}
