//! Start-up after a crash with the longest replay that the defaults allow: 64 MiB of unindexed log,
//! and a hundred thousand leases.

use std::sync::Arc;
use std::time::Duration;

use crate::support::Rig;
use rustix::time::{ClockId, clock_gettime};
use waybill_broker::{Broker, BrokerConfig, FlushDiskType};
use waybill_protocol::message::{BatchItem, encode_batch, properties};
use waybill_protocol::remoting::codes::request;
use waybill_protocol::remoting::{Command, SendMessageRequestHeader};

const LEASES: usize = 100_000;
/// Messages of one request.
const BATCH: usize = 1_000;
/// This is just below the checkpoint threshold.
const TAIL_BYTES: u64 = 62 << 20;
/// The target is two seconds. This limit allows for the development build.
const START_MAX: Duration = Duration::from_secs(10);

/// Returns the CPU time of this thread, which replays the log. A busy machine adds nothing to it.
fn cpu_time() -> Duration {
    clock_gettime(ClockId::ThreadCPUTime).try_into().unwrap()
}

#[tokio::test]
async fn a_start_with_a_full_tail_and_a_hundred_thousand_leases_is_quick() {
    let rig = Rig::with(|config| {
        let defaults = BrokerConfig::default();
        config.mapped_file_size_commit_log = defaults.mapped_file_size_commit_log;
        config.index_checkpoint_bytes = defaults.index_checkpoint_bytes;
        config.flush_disk_type = FlushDiskType::Async;
        // One group leases all messages, in four queues.
        config.pop_inflight_message_threshold = 0;
    });
    rig.topic("t", 4).await;
    rig.group("g").await;
    for n in 0..LEASES / BATCH {
        send_batch(&rig, n, BATCH, 16).await;
    }
    let mut leased = 0;
    while leased < LEASES {
        let got = rig.pop("g", "t", 32, 3_600_000).await.len();
        assert!(got > 0, "only {leased} messages could be leased");
        leased += got;
    }
    let tail = || {
        let stats = rig.broker.core().state.store().stats();
        stats.log_end - stats.log_indexed
    };
    // Memory use or the 30 s interval may trigger a checkpoint, which restarts the tail.
    for n in 0..4_000 {
        if tail() >= TAIL_BYTES {
            break;
        }
        send_batch(&rig, n, 16, 32 << 10).await;
    }
    let tail = tail();
    assert!(tail >= TAIL_BYTES, "{tail} bytes are not in the index");
    let sent = rig.broker.core().receive.bounds("t", 0).unwrap();

    let copy = tempfile::tempdir().unwrap();
    crate::support::files::copy(rig.dir.path(), copy.path());
    let mut config = rig.broker.config().clone();
    config.store_path_root_dir = copy.path().to_owned();
    let began = cpu_time();
    let broker = Broker::open_with_clock(config, rig.clock.clone()).unwrap();
    let took = cpu_time() - began;
    println!(
        "start with {} KiB of log to read again and {LEASES} leases: {} ms",
        tail >> 10,
        took.as_millis()
    );
    assert!(took < START_MAX, "{took:?}");
    rig.broker.close();
    let rig = Rig { broker, dir: Arc::new(copy), ..rig };
    let counts = rig.broker.core().inspect.group_counts();
    assert_eq!(counts.len(), 1);
    assert_eq!(counts[0].2.in_flight, LEASES as u64, "all leases survived");
    assert_eq!(rig.broker.core().receive.bounds("t", 0).unwrap(), sent);
    let next = rig.pop("g", "t", 1, 10_000).await;
    assert_eq!(next[0].message.body.len(), 32 << 10, "the first message without a lease");
}

async fn send_batch(rig: &Rig, number: usize, messages: usize, body: usize) {
    let items: Vec<BatchItem> = (0..messages)
        .map(|n| BatchItem {
            flag: 0,
            body: vec![b'x'; body].into(),
            properties: properties::encode([(properties::UNIQ_KEY, format!("{number}-{n}"))])
                .unwrap(),
        })
        .collect();
    let template = Rig::send_command("t", "x", None, "x");
    let mut header = SendMessageRequestHeader::decode_v2(&template.ext).unwrap();
    header.queue_id = i32::try_from(number % 4).unwrap();
    let body = encode_batch(&items).unwrap();
    rig.ok(Command::request(request::SEND_BATCH_MESSAGE).with_header(&header).with_body(body))
        .await;
}
