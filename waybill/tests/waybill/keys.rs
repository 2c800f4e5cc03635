//! Finding and deduplication over two brokers, through a real sidecar and with the command.

use std::sync::Arc;

use futures::future::join_all;
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;
use waybill_broker::BrokerConfig;
use waybill_ops::clock::SystemClock;
use waybill_ops::config::Live;
use waybill_protocol::grpc::v2::{self, Code, MessageType};
use waybill_protocol::message::StoredMessage;
use waybill_protocol::remoting::codes::{request, response};
use waybill_protocol::remoting::{Command, Language};
use waybill_sidecar::backend::{RemoteTransport, Transport, remote_options};
use waybill_sidecar::{App, Listeners, config::Config};

use crate::support::PATIENCE;
use crate::support::broker::BrokerRig;
use crate::support::client::{Grpc, resource, signed};
use crate::support::process::{CommandResult, reserve, run};

async fn command(broker: &BrokerRig, line: &str) -> CommandResult {
    let line = format!("{line} --broker {} --output json", broker.address);
    tokio::task::spawn_blocking(move || run(&Vec::from_iter(line.split(' ')))).await.unwrap()
}

/// Starts two brokers whose topic `t` is deduplicated by key.
async fn brokers(know_each_other: bool) -> [BrokerRig; 2] {
    let both = [BrokerRig::named("a").await, BrokerRig::named("b").await];
    for rig in &both {
        let create = "topic create t --type mixed --dedup-window 10m --dedup-by key";
        let created = command(rig, create).await.json();
        assert_eq!(created["topic"]["deduplication"]["windowMs"], 600_000);
        if know_each_other {
            let cluster_brokers = format!("{};{}", both[0].address, both[1].address);
            let config =
                BrokerConfig { cluster_brokers, ..(*rig.broker.effective_config()).clone() };
            rig.broker.reconfigure(&config).unwrap();
        }
    }
    both
}

/// Returns a gRPC client and the address of the remoting port.
async fn sidecar(brokers: &[BrokerRig]) -> (Grpc, String) {
    sidecar_of(Vec::from_iter(brokers.iter().map(|it| it.address.as_str())).join(";")).await
}

pub(crate) async fn sidecar_of(namesrv_addr: String) -> (Grpc, String) {
    let reserved = reserve("127.0.0.1:0");
    let relay = reserved.local_addr().unwrap();
    let config = Config {
        namesrv_addr,
        remoting_listen_port: relay.port().into(),
        backend_request_timeout_ms: 60_000,
        ..Config::default()
    };
    let transport = Arc::new(RemoteTransport::new(remote_options(&config)));
    let listeners =
        Listeners { grpc: TcpListener::bind("127.0.0.1:0").await.unwrap(), admin: None };
    let (config, clock) = (Arc::new(Live::fixed(config)), Arc::new(SystemClock::new()));
    let app = App::build(config, transport, clock, listeners).await.unwrap();
    let endpoint = format!("http://{}", app.grpc_address());
    tokio::spawn(app.run(CancellationToken::new()));
    (Grpc::connect(endpoint).await.unwrap(), relay.to_string())
}

async fn send(grpc: &Grpc, id: &str, key: &str, kind: MessageType) -> v2::SendResultEntry {
    let system = v2::SystemProperties {
        message_id: id.into(),
        keys: vec![key.into()],
        born_host: "host".into(),
        body_encoding: v2::Encoding::Identity.into(),
        message_type: kind.into(),
        ..Default::default()
    };
    let message = v2::Message {
        topic: resource("t"),
        system_properties: Some(system),
        body: "body".into(),
        ..Default::default()
    };
    let request = signed("p", v2::SendMessageRequest { messages: vec![message] });
    let mut answer = grpc.clone().send_message(request).await.unwrap().into_inner();
    assert_eq!(answer.status.unwrap().code(), Code::Ok);
    answer.entries.remove(0)
}

/// Sends a request as a remoting client would. `fields` has `name=value` pairs.
pub(crate) async fn remoting(address: &str, code: i32, fields: &str) -> Command {
    let mut command = Command { language: Language::Java, ..Command::request(code) };
    for (name, value) in fields.split(' ').filter_map(|field| field.split_once('=')) {
        command.ext.set(name, value);
    }
    let transport = RemoteTransport::new(remote_options(&Config::default()));
    transport.call(address, command.with_body("body"), PATIENCE).await.unwrap()
}

/// Sends a message with a key over remoting, and returns its offset id.
pub(crate) async fn send_key(address: &str, key: &str) -> String {
    let fields = format!("a=p b=t c=TBW102 d=1 e=0 f=0 g=1 h=0 i=UNIQ_KEY\x01id\x02KEYS\x01{key}");
    let answer = remoting(address, request::SEND_MESSAGE_V2, &fields).await;
    assert_eq!(answer.code, response::SUCCESS, "{:?}", answer.remark);
    answer.ext.get("msgId").unwrap().to_owned()
}

async fn search(address: &str, key: &str) -> (i32, usize) {
    let fields = format!("topic=t key={key} maxNum=32 beginTimestamp=0 endTimestamp={}", i64::MAX);
    let answer = remoting(address, request::QUERY_MESSAGE, &fields).await;
    (answer.code, StoredMessage::decode_all(answer.body).unwrap().len())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_repeat_is_recognised_at_any_broker_and_found_through_a_sidecar() {
    let both = brokers(true).await;
    let (grpc, relay) = sidecar(&both).await;
    for (number, rig) in both.iter().enumerate() {
        let key = &format!("k{number}");
        let first = send_key(&rig.address, key).await;
        assert_eq!(send_key(&both[1 - number].address, key).await, first);
        assert_eq!(send(&grpc, "other", key, MessageType::Normal).await.message_id, "id");
        assert_eq!(search(&relay, key).await, (response::SUCCESS, 1));
        let found = command(rig, &format!("message query --topic t --key {key}")).await.json();
        assert_eq!(found[0]["messageId"], "id");
    }
    for round in 0..10 {
        let key = &format!("race{round}");
        let ids = join_all(both.iter().map(|rig| send_key(&rig.address, key))).await;
        assert_eq!(ids[0], ids[1]);
    }
    assert_eq!(search(&relay, "absent").await, (response::QUERY_NOT_FOUND, 0));

    let [a, b] = both;
    b.broker.close();
    drop(b);
    send_key(&a.address, "k1").await;
    let mut metrics = String::new();
    prometheus_client::encoding::text::encode(&mut metrics, &a.broker.metrics().registry().lock())
        .unwrap();
    assert!(metrics.contains("waybill_dedup_unchecked_total{topic=\"t\"} 1"), "{metrics}");
    assert_ne!(search(&relay, "absent").await.0, response::QUERY_NOT_FOUND);
}

#[tokio::test(flavor = "multi_thread")]
async fn sidecars_agree_on_a_broker_if_the_brokers_do_not_know_each_other() {
    let both = brokers(false).await;
    let ((one, _), (other, _)) = (sidecar(&both).await, sidecar(&both).await);
    for kind in [MessageType::Normal, MessageType::Transaction] {
        let keys: Vec<_> = (0..16).map(|n| format!("{kind:?}{n}")).collect();
        let firsts = join_all(keys.iter().map(|key| send(&one, key, key, kind))).await;
        let mut repeats = join_all(keys.iter().map(|key| send(&other, "again", key, kind))).await;
        for repeat in &mut repeats {
            let message = &mut repeat.status.as_mut().unwrap().message;
            assert_eq!(std::mem::replace(message, "OK".to_owned()), "REPEAT");
        }
        assert_eq!(repeats, firsts);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn of_concurrent_sends_with_one_id_all_but_one_are_marked() {
    let both = brokers(true).await;
    let (grpc, _) = sidecar(&both).await;
    let entries = join_all((0..8).map(|_| send(&grpc, "id", "k", MessageType::Normal))).await;
    let mut marks = Vec::from_iter(entries.into_iter().map(|entry| entry.status.unwrap().message));
    marks.sort();
    assert_eq!(marks, [&["OK"][..], &["REPEAT"; 7]].concat());
}

#[tokio::test(flavor = "multi_thread")]
async fn another_broker_knows_whose_delayed_message_it_has() {
    let both = brokers(true).await;
    let send = async |rig: &BrokerRig, user: &str| {
        let properties = "UNIQ_KEY\x01id\x02KEYS\x01k\x02TIMER_DELAY_SEC\x013600";
        let fields =
            format!("a=p b=t c=TBW102 d=1 e=0 f=0 g=1 h=0 i={properties} waybillSender={user}");
        let answer = remoting(&rig.address, request::SEND_MESSAGE_V2, &fields).await;
        answer.ext.get("recallHandle").unwrap().to_owned()
    };
    let first = send(&both[0], "ann").await;
    assert_ne!(send(&both[1], "bob").await, first);
    assert_eq!(send(&both[1], "ann").await, first);
}
