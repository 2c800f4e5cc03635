//! Runs the program against brokers in this process.

use std::path::{Path, PathBuf};

use serde_json::Value;
use waybill_broker::{Broker, BrokerConfig, Peer};
use waybill_protocol::remoting::codes::{request, response};
use waybill_protocol::remoting::{Command, SendMessageRequestHeader};
use waybill_store::{Options, QueueKey, Store};

use crate::support::broker::BrokerRig;
use crate::support::process::{CommandResult, Dir, run};

/// Ten messages fill a segment.
pub(super) fn small(config: &mut BrokerConfig) {
    config.mapped_file_size_commit_log = 1 << 20;
    config.max_message_size = 256 << 10;
}

pub(super) async fn broker(name: &str, messages: usize) -> BrokerRig {
    let rig = BrokerRig::with(|config| {
        small(config);
        config.broker_name = name.into();
    })
    .await;
    send(&rig.broker, messages).await;
    rig
}

/// Sends messages of 100 kB to queue 0 of the topic "t".
pub(super) async fn send(broker: &Broker, count: usize) {
    let header = SendMessageRequestHeader {
        topic: "t".into(),
        default_topic: "TBW102".into(),
        default_topic_queue_nums: 1,
        ..Default::default()
    };
    for _ in 0..count {
        let send = Command::request(request::SEND_MESSAGE_V2).with_header(&header);
        let answer = broker.handle_boxed(&Peer::local(), send.with_body(vec![7; 100_000])).await;
        let answer = answer.expect("a response");
        assert_eq!(answer.code, response::SUCCESS, "{:?}", answer.remark);
    }
}

/// Reads every message of the only queue that has any, and returns its first and next offset.
pub(super) fn offsets(dir: &Path) -> (u64, u64) {
    let store = Store::open(Options { segment_bytes: 1 << 20, ..Options::new(dir) }).unwrap();
    let mut queues = (0..8).map(|topic| QueueKey { topic, queue: 0 });
    let Some(queue) = queues.find(|queue| store.bounds(*queue).1 > 0) else { return (0, 0) };
    let (min, next) = store.bounds(queue);
    let entries = store.entries(queue, min, usize::MAX).unwrap();
    assert_eq!(entries.len() as u64, next - min);
    for entry in entries {
        assert!(store.read(entry.position).unwrap().len() > 100_000);
    }
    (min, next)
}

pub(super) fn files(dir: &Path) -> Vec<PathBuf> {
    let mut all: Vec<_> = std::fs::read_dir(dir).unwrap().map(|it| it.unwrap().path()).collect();
    all.sort();
    all
}

/// Inverts a byte, in place.
pub(super) fn flip(path: &Path, offset: u64) {
    use std::os::unix::fs::FileExt;
    let file = std::fs::File::options().read(true).write(true).open(path).unwrap();
    let mut byte = [0];
    file.read_exact_at(&mut byte, offset).unwrap();
    file.write_all_at(&[!byte[0]], offset).unwrap();
}

/// A repository, and directories beside it.
pub(super) struct Site(pub(super) Dir);

impl Site {
    pub(super) fn new() -> Self {
        Self(Dir::new())
    }

    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn backup(&self, verb: &str, option: &str, more: &[&str]) -> CommandResult {
        let repository = self.path("repository");
        let words = ["backup", verb, "--output", "json", option, repository.to_str().unwrap()];
        run(&[&words, more].concat())
    }

    pub(super) fn create(&self, broker: &str, more: &[&str]) -> CommandResult {
        self.backup("create", "--to", &[&["--broker", broker, "--retry-for", "1m"], more].concat())
    }

    pub(super) fn create_without_retries(&self, broker: &str, more: &[&str]) -> CommandResult {
        self.backup("create", "--to", &[&["--broker", broker, "--retry-for", "0s"], more].concat())
    }

    pub(super) fn restore(&self, name: &str, store: &str, more: &[&str]) -> CommandResult {
        let store = self.path(store);
        self.backup(
            "restore",
            "--from",
            &[&[name, "--store", store.to_str().unwrap()], more].concat(),
        )
    }

    pub(super) fn verify(&self, name: &str) -> CommandResult {
        self.backup("verify", "--from", &[name])
    }

    /// Returns one field of every backup.
    pub(super) fn list(&self, field: &str) -> Vec<Value> {
        let listed = self.backup("list", "--from", &[]).json();
        listed["backups"].as_array().unwrap().iter().map(|row| row[field].clone()).collect()
    }
}
