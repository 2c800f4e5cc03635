//! Repeated kill -9 while messages are sent, consumed, acknowledged and dropped.
//!
//! The log stays short, offsets are never reused, acknowledged messages never return, and leased
//! messages are kept.

use std::collections::{HashMap, HashSet};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use crate::support::objects;
use crate::support::process::{BrokerProcess, Client, ack_over, pop_over, prepare};
use crate::support::{DROP, Got, Rig};
use parking_lot::Mutex;
use waybill_protocol::remoting::codes::{request, response};
use waybill_protocol::remoting::{Command, CreateTopicRequestHeader, SendMessageResponseHeader};

const CYCLES: u32 = 25;
const SEGMENT: u64 = 1 << 20;
const LOG_MAX: u64 = 4 * SEGMENT;
/// The most sends per cycle by each of four tasks. Without this limit, a fast machine would write
/// so much in one cycle that the check of the log size would be meaningless.
const SENDS: u32 = 250;

#[derive(Default)]
struct Seen {
    /// The offsets of successful sends, by queue.
    offsets: HashMap<i32, HashSet<i64>>,
    acked: HashSet<String>,
    wrong: Vec<String>,
    deliveries: u64,
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn crashes_while_messages_are_dropped_break_no_invariant() {
    let cycles = objects::cycles(CYCLES, 12);
    let dir = tempfile::tempdir().unwrap();
    let config = dir.path().join("broker.yaml");
    std::fs::write(
        &config,
        format!(
            "mappedFileSizeCommitLog: {SEGMENT}\nindexCheckpointBytes: 131072\nmaxMessageSize: 65536\n\
             diskMaxUsedSpaceRatio: 100\nlogBytesMax: {LOG_MAX}\n"
        ),
    )
    .unwrap();
    let (store, config) = (dir.path().join("store"), ["--config", config.to_str().unwrap()]);
    let seen = Arc::new(Mutex::new(Seen::default()));
    let (mut leased, mut index_lost) = (None, 0);
    for cycle in 0..cycles {
        // Now and then the index is lost as well.
        if cycle % 5 == 4 {
            std::fs::remove_dir_all(store.join("index")).unwrap();
            index_lost += 1;
        }
        let broker = BrokerProcess::start(&store, &config);
        let client = Client::connect(broker.address).await;
        if cycle == 0 {
            prepare(&client, 4, &["g", "holder"]).await;
            let attributes = Some(DROP.to_owned());
            let topic =
                CreateTopicRequestHeader { attributes, ..CreateTopicRequestHeader::new("t", 4) };
            let update = Command::request(request::UPDATE_AND_CREATE_TOPIC).with_header(&topic);
            assert_eq!(client.call(update).await.unwrap().code, response::SUCCESS);
        }
        let sends = objects::warm_up(150, || seen.lock().offsets.values().map(HashSet::len).sum());
        let acks = objects::warm_up(10, || seen.lock().acked.len());
        let load: Vec<_> = (0..4)
            .map(|task| {
                tokio::spawn(send_many(
                    client.clone(),
                    format!("{cycle}-{task}"),
                    Arc::clone(&seen),
                ))
            })
            .chain(
                (0..2)
                    .map(|_| tokio::spawn(consume_without_end(client.clone(), Arc::clone(&seen)))),
            )
            .collect();
        tokio::join!(sends, acks);
        // Wait long enough for a retention pass, and vary the time per cycle.
        tokio::time::sleep(Duration::from_millis(1_000 + u64::from(cycle * 13 % 200))).await;
        // For a while, lease the oldest message available to a group.
        if cycle == cycles / 2 {
            leased = pop(&client, "holder", 3_600_000, 1).await.unwrap_or_default().pop();
            assert!(leased.is_some());
        }
        if cycle == cycles / 2 + 5 {
            let got: Got = leased.take().expect("the message is leased");
            assert_eq!(
                ack_over(&client, "holder", "t", &got.handle).await,
                Some(response::SUCCESS),
                "a leased message is kept"
            );
        }
        broker.kill();
        for task in load {
            task.await.unwrap();
        }
        let seen = seen.lock();
        assert!(seen.wrong.is_empty(), "in cycle {cycle}: {:?}", seen.wrong);
    }
    // The log size so far depends on timing: leases that were open at a start last ten seconds.
    let broker = BrokerProcess::start(&store, &config);
    let client = Client::connect(broker.address).await;
    until_short(&store, &client).await;
    let (start, _) = measure(&store, &client).await;
    broker.kill();
    let seen = seen.lock();
    let sent: usize = seen.offsets.values().map(HashSet::len).sum();
    println!(
        "{cycles} cycles of kill -9, {index_lost} of them without the index: {sent} sends and {} acks answered OK, {} deliveries; \
         {start} bytes of log dropped",
        seen.acked.len(),
        seen.deliveries
    );
    assert!(start > 10 * SEGMENT, "little was dropped: {start} bytes");
    assert!(seen.acked.len() > 100 && sent > 1_000);
}

/// Returns the start and the size of the log.
async fn measure(store: &Path, client: &Client) -> (u64, u64) {
    if !objects::is_on() {
        return (start_of_log(store), log_bytes(store));
    }
    // The files of a cache say nothing about the log.
    let answer = client.call(Command::request(request::GET_BROKER_RUNTIME_INFO)).await.unwrap();
    let info: serde_json::Value = serde_json::from_slice(&answer.body).unwrap();
    let [start, end] = ["commitLogMinOffset", "commitLogMaxOffset"]
        .map(|name| info["table"][name].as_str().unwrap().parse::<u64>().unwrap());
    (start, end - start)
}

/// Returns the start of the log.
fn start_of_log(store: &Path) -> u64 {
    let files = std::fs::read_dir(store.join("log")).unwrap();
    let bases =
        files.filter_map(|file| file.ok()?.path().file_stem()?.to_str()?.parse::<u64>().ok());
    // The file at 1 only keeps older releases out.
    bases.filter(|base| *base != 1).min().unwrap()
}

/// Waits until the log is within its size limit.
async fn until_short(store: &Path, client: &Client) {
    let short = async {
        while measure(store, client).await.1 > 4 * LOG_MAX {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    assert!(
        tokio::time::timeout(Duration::from_secs(90), short).await.is_ok(),
        "the log stays at {} bytes",
        measure(store, client).await.1
    );
}

/// Returns the total size of the log files.
fn log_bytes(store: &Path) -> u64 {
    let files = std::fs::read_dir(store.join("log")).unwrap();
    // A file may be removed during the listing.
    files.filter_map(|file| Some(file.ok()?.metadata().ok()?.len())).sum()
}

async fn send_many(client: Client, name: String, seen: Arc<Mutex<Seen>>) {
    let body = "x".repeat(20_000);
    for n in 0..SENDS {
        let id = format!("{name}-{n}");
        let Some(answer) = client.call(Rig::send_command("t", &id, None, &body)).await else {
            return;
        };
        if answer.code != response::SUCCESS {
            // Only a log kept too long by a lease is a valid reason to reject a send.
            seen.lock().wrong.push(format!("{} {:?}", answer.code, answer.remark));
            return;
        }
        let at: SendMessageResponseHeader = answer.header().unwrap();
        let mut seen = seen.lock();
        if !seen.offsets.entry(at.queue_id).or_default().insert(at.queue_offset) {
            seen.wrong.push(format!(
                "offset {} of queue {} was assigned twice",
                at.queue_offset, at.queue_id
            ));
        }
    }
}

async fn consume_without_end(client: Client, seen: Arc<Mutex<Seen>>) {
    while let Some(got) = pop(&client, "g", 1_000, 16).await {
        // Check all messages at once: while some are acknowledged, another's lease may expire, and
        // a different task may finish it.
        {
            let mut seen = seen.lock();
            seen.deliveries += got.len() as u64;
            let again: Vec<_> =
                got.iter().map(Got::id).filter(|id| seen.acked.contains(id)).collect();
            seen.wrong.extend(again.iter().map(|id| format!("{id} was redelivered after its ack")));
        }
        for (n, got) in got.iter().enumerate() {
            if n % 4 == 3 {
                continue;
            }
            match ack_over(&client, "g", "t", &got.handle).await {
                Some(response::SUCCESS) => drop(seen.lock().acked.insert(got.id())),
                // The lease expired, and the message was redelivered or dropped.
                Some(response::NO_MESSAGE) => {}
                Some(code) => panic!("{code}"),
                None => return,
            }
        }
    }
}

async fn pop(client: &Client, group: &str, invisible_ms: i64, max: i32) -> Option<Vec<Got>> {
    let answer = pop_over(client, group, max, invisible_ms, 200).await?;
    Some(answer.map(|answer| crate::support::got(&answer)).unwrap_or_default())
}
