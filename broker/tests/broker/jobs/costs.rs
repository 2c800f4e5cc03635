//! The costs of results, checkpoints and a status, in a broker's own process.
//!
//! `WAYBILL_BENCH_DIR` may name a folder with an optimised `waybill-broker`.

use std::time::{Duration, Instant};

use futures::StreamExt as _;
use waybill_protocol::message::{BatchItem, encode_batch};
use waybill_protocol::remoting::AckMessageRequestHeader;

use super::*;
use crate::support::got;
use crate::support::process::{BrokerProcess, Client, pop_over, prepare};

const KIB: usize = 1_024;

struct Bench {
    client: Client,
    broker: BrokerProcess,
    _dir: tempfile::TempDir,
}

impl Bench {
    /// Starts a broker with `thousands` of waiting jobs.
    async fn start(thousands: usize) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let broker = BrokerProcess::start_for_measuring(dir.path());
        let client = Client::connect(broker.address).await;
        prepare(&client, 16, &["g"]).await;
        let bench = Self { client, broker, _dir: dir };
        let item = |n| BatchItem {
            flag: 0,
            body: "job".into(),
            properties: format!("UNIQ_KEY\u{1}{n}\u{2}KEYS\u{1}key-{n}\u{2}"),
        };
        for first in (0..thousands).map(|thousand| thousand * 1_000) {
            let items: Vec<_> = (first..first + 1_000).map(item).collect();
            let header = SendMessageRequestHeader::decode_v2(&send("", &[]).ext).unwrap();
            let batch = Command::request(request::SEND_BATCH_MESSAGE).with_header(&header);
            bench.ok(batch.with_body(encode_batch(&items).unwrap())).await;
        }
        bench
    }

    async fn ok(&self, request: Command) -> Command {
        let is_report = request.code == own::REPORT_JOBS;
        let answer = self.client.call(request).await.expect("an answer");
        assert_eq!(answer.code, response::SUCCESS, "{:?}", answer.remark);
        assert!(!is_report || codes(&answer).iter().all(|code| *code == response::SUCCESS));
        answer
    }

    async fn keep_results(&self) {
        let update = Command::request(request::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP);
        self.ok(update.with_json(&group("g", &[RESULTS]))).await;
    }

    async fn lease(&self, count: usize) -> Vec<Got> {
        let pops = (0..count / 32).map(|_| pop_over(&self.client, "g", 32, 60 * MINUTE, 0));
        let answers: Vec<_> = futures::stream::iter(pops).buffered(16).collect().await;
        answers.into_iter().flat_map(|answer| got(&answer.flatten().unwrap())).collect()
    }

    /// Returns the broker's processor time for these requests, in clock ticks.
    async fn ticks_for(&self, requests: impl Iterator<Item = Command>) -> u64 {
        let ticks = || -> u64 {
            let stat =
                std::fs::read_to_string(format!("/proc/{}/stat", self.broker.pid())).unwrap();
            stat.split(' ').skip(13).take(2).map(|field| field.parse::<u64>().unwrap()).sum()
        };
        let before = ticks();
        futures::stream::iter(requests.map(|it| self.ok(it))).buffered(16).count().await;
        ticks() - before
    }
}

#[tokio::test]
#[ignore = "a measurement; make soak runs it"]
async fn an_ack_with_a_result_costs_at_most_an_ack_and_a_send() {
    let bench = Bench::start(64).await;
    let (plain, with_result) = (bench.lease(32_000).await, bench.lease(32_000).await);
    let body = "r".repeat(KIB);
    let ack = |Got { handle, .. }: &Got| {
        Command::request(request::ACK_MESSAGE).with_header(&AckMessageRequestHeader {
            consumer_group: "g".into(),
            topic: "t".into(),
            queue_id: handle.queue_id,
            extra_info: handle.to_string(),
            offset: handle.offset,
        })
    };
    let acks = bench.ticks_for(plain.iter().map(ack)).await;
    let by_hand = |job: &Got| {
        let id = job.id();
        let keys = format!("{id} key-{id}");
        send(&format!("result-{id}"), &[(properties::KEYS, &keys)]).with_body(body.clone())
    };
    let sends = bench.ticks_for(plain.iter().map(by_hand)).await;
    bench.keep_results().await;
    let both = bench.ticks_for(with_result.iter().map(|it| reports([(it, success(&body))]))).await;
    println!("ticks for 32,000: acks {acks}, sends {sends}, acks with results {both}");
    assert!(both <= acks + sends);
}

#[tokio::test]
#[ignore = "a measurement; make soak runs it"]
async fn checkpoints_of_100_000_running_jobs_add_at_most_32_mib() {
    let bench = Bench::start(100).await;
    let running = bench.lease(100_000).await;
    let before = bench.broker.resident_kib();
    let mut most = before;
    for jobs in running.chunks(50) {
        bench.ok(reports(jobs.iter().map(|it| (it, checkpoint(&"c".repeat(KIB)))))).await;
        most = most.max(bench.broker.resident_kib());
    }
    bench.ok(cancel("7")).await;
    // The allocator returns freed memory only after a delay, and only while it is used.
    let (mut after, began) = (bench.broker.resident_kib(), Instant::now());
    while after > before + 32 * 1_024 && began.elapsed() < Duration::from_secs(30) {
        tokio::time::sleep(Duration::from_millis(10)).await;
        bench.ok(status_request("g", "t", JobName::Id("8"), 0)).await;
        after = bench.broker.resident_kib();
    }
    println!("resident KiB: {before} before the checkpoints, {most} at most, {after} after");
    assert!(after <= before + 32 * 1_024);
}

#[tokio::test]
#[ignore = "a measurement; make soak runs it"]
async fn a_status_among_a_million_jobs_takes_under_10_ms() {
    let bench = Bench::start(1_000).await;
    bench.keep_results().await;
    for jobs in bench.lease(100_000).await.chunks(500).step_by(2) {
        bench.ok(reports(jobs.iter().map(|it| (it, success("42"))))).await;
    }
    let mut times = Vec::new();
    for n in (0..1_000_000).step_by(997) {
        for name in [JobName::Id(&n.to_string()), JobName::Key(&format!("key-{n}"))] {
            let began = Instant::now();
            bench.ok(status_request("g", "t", name, 0)).await;
            times.push(began.elapsed());
        }
    }
    times.sort();
    let (median, p99) = (times[times.len() / 2], times[times.len() * 99 / 100]);
    println!("status: median {median:?}, 99th percentile {p99:?}");
    assert!(p99 < Duration::from_millis(10));
}
