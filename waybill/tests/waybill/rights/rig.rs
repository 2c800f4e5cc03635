//! A standalone server with access control, and users who each lack one right.

use std::time::Duration;

use waybill_net::remoting::Transport;
use waybill_net::remoting::client::{RemoteOptions, RemoteTransport};
use waybill_ops::access::remoting::Credentials;
use waybill_protocol::message::{StoredMessage, offset_of_msg_id};
use waybill_protocol::remoting::codes::{request, response};
use waybill_protocol::remoting::{Command, DEFAULT_MAX_FRAME, Language};

use crate::console::rig::Browser;
use crate::support::process::{CommandResult, Dir, Standalone, program, reserve};

/// A super user, a team, a read-only counterpart of each, and the manager of some job queues.
const OTHER_USERS: &str = "users:
- {accessKey: root, secretKey: s, superUser: true}
- {accessKey: watcher, secretKey: s, superUser: true, readOnly: true}
- {accessKey: team, secretKey: s, permissions: [{topic: t, actions: [PUB, SUB]}, {group: g*}]}
- {accessKey: manager, secretKey: s,
   permissions: [{topic: q*, actions: [SUB, MANAGE]}, {group: q*}]}
- {accessKey: reader, secretKey: s, readOnly: true,
   permissions: [{topic: t, actions: [PUB, SUB]}, {group: g*}]}
";

/// The users who lack one right, with their permissions.
pub(super) const USERS: [(&str, &str); 6] = [
    ("no-topic", "{topic: own, actions: [PUB, SUB]}, {group: g}"),
    ("no-pub", "{topic: t, actions: [SUB]}, {group: g}"),
    ("no-sub", "{topic: t, actions: [PUB]}, {group: g}"),
    ("no-group", "{topic: t, actions: [PUB, SUB]}"),
    (
        "no-letters",
        "{topic: t, actions: [PUB, SUB]}, {group: g}, \
         {topic: '%DLQ%g', actions: [SUB], decision: DENY}",
    ),
    ("no-admin", "{topic: '*', actions: [PUB, SUB]}, {group: '*'}"),
];

/// Fields that make any request one about queue 0 of topic `t`, and group `g`.
const FIELDS: &str = "topic=t b=t consumerGroup=g group=g producerGroup=p a=p queueId=0 e=0 \
    defaultTopic=TBW102 defaultTopicQueueNums=1 sysFlag=0 bornTimestamp=1 flag=0 queueOffset=0 \
    maxMsgNums=32 subscription=* delayLevel=-1 bname=broker-a";

pub(super) struct Guarded {
    pub(super) waybill: Standalone,
    /// The remoting ports of the broker and of the sidecar.
    pub(super) ports: [String; 2],
    pub(super) transport: RemoteTransport,
    _dir: Dir,
}

/// Returns a request of a 4.x client. `fields` has `name=value` pairs, separated by spaces.
pub(super) fn command(code: i32, fields: &str) -> Command {
    let mut command = Command { language: Language::Java, ..Command::request(code) };
    let pairs = FIELDS.split(' ').chain(fields.split(' ')).filter_map(|one| one.split_once('='));
    pairs.for_each(|(name, value)| command.ext.set(name, value));
    // An empty value removes a field.
    command.ext = command.ext.iter().filter(|(_, value)| !value.is_empty()).collect();
    command
}

impl Guarded {
    pub(super) async fn start() -> Self {
        Self::with_broker_config("{}").await
    }

    pub(super) async fn with_broker_config(yaml: &str) -> Self {
        Self::with_configs(yaml, "").await
    }

    pub(super) async fn with_configs(yaml: &str, sidecar_yaml: &str) -> Self {
        let dir = Dir::new();
        let entry = |(name, rules)| {
            format!("- {{accessKey: {name}, secretKey: s, permissions: [{rules}]}}\n")
        };
        let users = dir.file("users.yaml", &(OTHER_USERS.to_owned() + &USERS.map(entry).concat()));
        let reserved = reserve("127.0.0.1:0");
        let relay = reserved.local_addr().unwrap();
        let config = format!(
            "authenticationEnabled: true\nauthorizationEnabled: true\nusersFilePath: {}\n\
             remotingListenPort: {}\nbackendRequestTimeoutMillis: 60000\n{sidecar_yaml}",
            users.display(),
            relay.port()
        );
        let config = dir.file("sidecar.yaml", &config);
        let broker = dir.file("broker.yaml", yaml);
        let [config, broker] = [&config, &broker].map(|file| file.to_str().unwrap());
        let options = ["--sidecar-config", config, "--broker-config", broker, "--flush", "async"];
        let waybill = Standalone::start(dir.path(), &options);
        let transport = RemoteTransport::new(RemoteOptions {
            connect_timeout: Duration::from_secs(30),
            max_in_flight: 8,
            max_frame: DEFAULT_MAX_FRAME,
        });
        let ports = [waybill.broker.clone(), relay.to_string()];
        Self { waybill, ports, transport, _dir: dir }
    }

    /// Creates a plain topic, where a first send over HTTP would make a job queue.
    pub(super) fn with_topic(self, name: &str) -> Self {
        self.run("root", &format!("topic create {name} --type mixed")).ok();
        self
    }

    pub(super) async fn call(&self, port: &str, user: &str, mut command: Command) -> Command {
        Credentials::new(user, "s").sign(&mut command);
        self.transport.call(port, command, Duration::from_secs(60)).await.expect("a response")
    }

    /// Sends a message and returns its position in the log.
    pub(super) async fn send(&self, port: &str, user: &str, fields: &str) -> i64 {
        let send = command(request::SEND_MESSAGE, fields).with_body(&b"body"[..]);
        let sent = self.call(port, user, send).await;
        assert_eq!(sent.code, response::SUCCESS, "{fields}: {:?}", sent.remark);
        offset_of_msg_id(sent.ext.get("msgId").expect("an id")).expect("a position")
    }

    /// Pulls the first messages of a topic as a super user. A tool's pull leaves no trace.
    pub(super) async fn pull(&self, group: &str, topic: &str) -> Vec<StoredMessage> {
        let fields = format!("consumerGroup={group} topic={topic} sysFlag=4");
        let pulled =
            self.call(&self.ports[0], "root", command(request::PULL_MESSAGE, &fields)).await;
        StoredMessage::decode_all(pulled.body).expect("messages")
    }

    /// Runs a command whose words are separated by spaces.
    pub(super) fn run(&self, user: &str, line: &str) -> CommandResult {
        let mut command = program();
        command.args(line.split(' ')).env("WAYBILL_CLUSTER", &self.waybill.broker);
        command.env("WAYBILL_ENDPOINT", &self.waybill.endpoint);
        command.env("WAYBILL_ACCESS_KEY", user).env("WAYBILL_SECRET_KEY", "s");
        let output = command.output().unwrap();
        let text = |bytes| String::from_utf8(bytes).unwrap();
        CommandResult {
            code: output.status.code(),
            out: text(output.stdout),
            err: text(output.stderr),
        }
    }

    pub(super) fn browser(&self, user: &str) -> Browser {
        Browser::new(self.waybill.console.as_ref().expect("a console"))
            .signed_in(&format!("{user}:s"))
    }
}
