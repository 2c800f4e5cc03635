//! Repeated kill -9 while delayed messages are sent, delivered and recalled.
//!
//! Each message enters its queue once and never early, a recalled one never does, and the counts
//! stay exact. Segments and checkpoint intervals are small, so that crashes hit both.

use std::collections::{HashMap, HashSet};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::support::Rig;
use crate::support::process::{BrokerProcess, Client, ack_over, pop_over, prepare};
use parking_lot::Mutex;
use waybill_ops::clock::now_ms;
use waybill_protocol::message::properties;
use waybill_protocol::remoting::codes::{request, response};
use waybill_protocol::remoting::{
    Command, RecallMessageRequestHeader, SendMessageRequestHeader, SendMessageResponseHeader,
};
use waybill_store::{Keyspace, Options, ParkedMessage, Store};

const CYCLES: u32 = 60;
/// The time allowed after the last crash for all successfully sent messages to arrive.
const PATIENCE: Duration = Duration::from_secs(60);

#[derive(Default)]
struct Seen {
    /// Due times, recorded before sending because a send may be stored without a response.
    due: HashMap<String, i64>,
    sent: HashSet<String>,
    recalled: HashSet<String>,
    /// The queues and offsets at which each message was seen.
    locations: HashMap<String, HashSet<(i32, i64)>>,
    wrong: Vec<String>,
}

impl Seen {
    /// Returns the expected messages that have not arrived yet.
    fn missing(&self) -> Vec<&String> {
        self.sent
            .iter()
            .filter(|id| !self.recalled.contains(*id) && !self.locations.contains_key(*id))
            .collect()
    }
}

type Ledger = Arc<Mutex<Seen>>;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_delayed_message_is_in_its_queue_once() {
    let dir = tempfile::tempdir().unwrap();
    let config = dir.path().join("broker.yaml");
    let keys = "mappedFileSizeCommitLog: 1048576\nindexCheckpointBytes: 65536\nmaxMessageSize: 65536\ntimerPrecisionMs: 1\n";
    std::fs::write(&config, keys).unwrap();
    let (store, config) = (dir.path().join("store"), ["--config", config.to_str().unwrap()]);
    let ledger = Ledger::default();
    let mut waiting = 0;
    for cycle in 0..CYCLES {
        let broker = BrokerProcess::start(&store, &config);
        let client = Client::connect(broker.address).await;
        if cycle == 0 {
            prepare(&client, 4, &["g"]).await;
        }
        let load: Vec<_> =
            (0..6)
                .map(|task| {
                    tokio::spawn(send_without_end(
                        client.clone(),
                        format!("{cycle}-{task}"),
                        Arc::clone(&ledger),
                    ))
                })
                .chain((0..2).map(|_| {
                    tokio::spawn(consume_without_end(client.clone(), Arc::clone(&ledger)))
                }))
                .collect();
        // On a busy machine, the other cycles may end before their first response.
        let (began, recalls) = (Instant::now(), ledger.lock().recalled.len());
        while cycle % 4 == 3 && ledger.lock().recalled.len() == recalls {
            assert!(began.elapsed() < PATIENCE, "no recall succeeds");
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        tokio::time::sleep(Duration::from_millis(5 + u64::from(cycle * 7 % 60))).await;
        broker.kill();
        for task in load {
            task.await.unwrap();
        }
        assert_eq!(ledger.lock().wrong, [""; 0], "cycle {cycle}");
        if cycle % 4 == 3 {
            waiting += check_counts(&store);
        }
    }
    // An idle machine reaches hundreds.
    assert!(waiting > 10, "{waiting} waited");
    let broker = BrokerProcess::start(&store, &config);
    let client = Client::connect(broker.address).await;
    let (began, mut last) = (Instant::now(), Instant::now());
    let all_came = || ledger.lock().missing().is_empty();
    // Silence proves little: old leases may still be running, or the machine may have stalled.
    while last.elapsed() < Duration::from_secs(2) || (began.elapsed() < PATIENCE && !all_came()) {
        if consume(&client, &ledger).await.expect("an answer") > 0 {
            last = Instant::now();
        }
    }
    let seen = ledger.lock();
    assert_eq!(seen.wrong, [""; 0]);
    let lost = seen.missing();
    assert!(
        lost.is_empty(),
        "{} of {} confirmed messages never arrived: {lost:?}",
        lost.len(),
        seen.sent.len()
    );
    let back: Vec<_> = seen.recalled.iter().filter(|id| seen.locations.contains_key(*id)).collect();
    assert!(back.is_empty(), "recalled messages arrived: {back:?}");
    let twice: Vec<_> =
        seen.locations.iter().filter(|(_, locations)| locations.len() > 1).collect();
    assert!(twice.is_empty(), "{} came twice: {twice:?}", twice.len());
    assert!(seen.sent.len() > CYCLES as usize && seen.recalled.len() > 10, "too little load");
    println!(
        "{CYCLES} cycles of kill -9: {} sends and {} recalls answered OK",
        seen.sent.len(),
        seen.recalled.len()
    );
    broker.terminate();
}

/// Checks on a copy of the store that the counts match the rows. Returns the total.
fn check_counts(store: &Path) -> u64 {
    let image = crate::support::files::temp_dir();
    crate::support::files::copy(store, image.path());
    let options = Options { segment_bytes: 1_048_576, ..Options::new(image.path()) };
    let store = Store::open(options).unwrap();
    let mut counted: HashMap<u32, u64> = HashMap::new();
    for (key, value) in store.scan(Keyspace::Timer, &[]).unwrap() {
        *counted.entry(ParkedMessage::read(&key, &value).unwrap().queue.topic).or_default() += 1;
    }
    assert_eq!(store.delayed_counts().into_iter().collect::<HashMap<_, _>>(), counted);
    counted.values().sum()
}

/// Sends with delays from zero to over a cycle, so that some fall due while the broker is down.
async fn send_without_end(client: Client, name: String, ledger: Ledger) {
    for n in 0.. {
        let id = format!("{name}-{n}");
        let due = now_ms() + 1 + n * 37 % 250;
        ledger.lock().due.insert(id.clone(), due);
        let plain = Rig::send_command("t", &id, None, &id);
        let mut header = SendMessageRequestHeader::decode_v2(&plain.ext).unwrap();
        properties::set(
            header.properties.as_mut().unwrap(),
            properties::TIMER_DELIVER_MS,
            &due.to_string(),
        );
        let command =
            Command::request(request::SEND_MESSAGE_V2).with_header(&header).with_body(plain.body);
        let Some(answer) = client.call(command).await else { return };
        assert_eq!(answer.code, response::SUCCESS, "{:?}", answer.remark);
        ledger.lock().sent.insert(id.clone());
        let sent: SendMessageResponseHeader = answer.header().unwrap();
        if n % 3 == 0
            && let Some(handle) = sent.recall_handle
            && recall(&client, id, handle, &ledger).await.is_none()
        {
            return;
        }
    }
}

async fn recall(client: &Client, id: String, handle: String, ledger: &Ledger) -> Option<()> {
    let header = RecallMessageRequestHeader {
        producer_group: Some("p".into()),
        topic: "t".into(),
        recall_handle: handle,
        broker_name: None,
    };
    match client.call(Command::request(request::RECALL_MESSAGE).with_header(&header)).await {
        Some(answer) if answer.code == response::SUCCESS => drop(ledger.lock().recalled.insert(id)),
        // The message fell due in the meantime.
        Some(answer)
            if matches!(answer.code, response::ILLEGAL_OPERATION | response::QUERY_NOT_FOUND) => {}
        Some(answer) => panic!("{} {:?}", answer.code, answer.remark),
        // The recall may have taken effect, so the message need not arrive.
        None => {
            ledger.lock().sent.remove(&id);
            return None;
        }
    }
    Some(())
}

async fn consume_without_end(client: Client, ledger: Ledger) {
    while consume(&client, &ledger).await.is_some() {}
}

/// Pops once and acknowledges everything. Returns the number of messages.
async fn consume(client: &Client, ledger: &Ledger) -> Option<usize> {
    let Some(answer) = pop_over(client, "g", 16, 1_000, 200).await? else { return Some(0) };
    let (got, now) = (crate::support::got(&answer), now_ms());
    for got in &got {
        let mut seen = ledger.lock();
        let id = got.id();
        match seen.due.get(&id) {
            Some(due) if *due > now => {
                let early = format!("{id} came {} ms early", due - now);
                seen.wrong.push(early);
            }
            Some(_) => {}
            None => seen.wrong.push(format!("{id} was never sent")),
        }
        if seen.recalled.contains(&id) {
            seen.wrong.push(format!("{id} was recalled"));
        }
        seen.locations.entry(id).or_default().insert((got.handle.queue_id, got.handle.offset));
    }
    for got in &got {
        ack_over(client, "g", "t", &got.handle).await?;
    }
    Some(got.len())
}
