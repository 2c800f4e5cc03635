//! Workers in pods: one that must end early, one that is cut off, and one for each job.

use std::io::{Read, Write};
use std::net::TcpStream;

use waybill_protocol::internal::pools::WorkloadReport;
use waybill_protocol::remoting::{DrainList, WorkerDrain, encode};

use super::{GATED, Shop};

impl Shop {
    /// Announces the end of the host that has the first lease, as the operator does.
    pub(super) fn announce_end(&self, ends_in_ms: u64) {
        let lease = self.leases().remove(0);
        let host = lease["holder"].as_str().and_then(|id| id.split('@').next()).expect("a host");
        let drain = WorkerDrain { ends_in_ms: Some(ends_in_ms), ..WorkerDrain::default() };
        let list = DrainList { group: "workers".into(), workers: [(host.into(), drain)].into() };
        let mut frame = bytes::BytesMut::new();
        let report = WorkloadReport { drains: list, ..Default::default() };
        encode(&waybill_admin::groups::report_workload(&report).command(), &mut frame);
        let mut broker = TcpStream::connect(&self.waybill.broker).expect("a connection");
        broker.write_all(&frame).expect("open");
        broker.read_exact(&mut [0]).expect("a response");
    }

    pub(super) fn assert_next_is_uncharged(&self, body: &str) {
        let next = self.receive("jobs");
        assert!(next["body"] == body && next["deliveryAttempt"] == 1, "{next}");
    }
}

#[test]
fn a_shortened_grace_period_warns_the_job_and_costs_no_attempt() {
    let shop = Shop::open(&["--retry-max-times", "0"]);
    shop.submit("a", &[]).ok();
    // The job outlives its warning, and both options are too long for the pod.
    let script = format!("trap 'waybill job checkpoint half' TERM\n{GATED}");
    let mut worker = shop.job(&["--drain-timeout", "1h", "--kill-after", "10m"], &script);
    shop.until_started(&["a 1"]);
    worker.terminate();
    shop.announce_end(6_000);
    assert_eq!(worker.exit_code(), Some(0));
    assert_eq!(shop.status("a", &["--output", "json"]).json()["checkpoint"], "half");
    shop.assert_next_is_uncharged("a");
}

#[test]
fn a_job_with_enough_time_left_finishes() {
    let shop = Shop::open(&[]);
    shop.send(&["a"]);
    let mut worker = shop.script(&[], GATED);
    shop.until_started(&["a 1"]);
    shop.announce_end(600_000);
    worker.terminate();
    worker.until_logged("the pod's end is announced");
    shop.dir.file("a", "");
    assert_eq!(worker.exit_code(), Some(0));
    assert!(worker.log().contains("job succeeded"));
}

#[test]
fn a_worker_that_is_killed_with_its_pod_costs_no_attempt() {
    let shop = Shop::open(&["--retry-max-times", "0"]);
    shop.send(&["a"]);
    let worker = shop.script(&[], GATED);
    shop.until_started(&["a 1"]);
    shop.announce_end(600_000);
    drop(worker);
    shop.assert_next_is_uncharged("a");
}

#[test]
fn the_offline_timeout_stops_a_job_whose_lease_nobody_confirms() {
    let shop = Shop::open(&[]);
    assert_eq!(shop.script(&["--offline-timeout", "2s"], "true").exit_code(), Some(2));
    shop.send(&["a"]);
    let worker = shop.script(&["--offline-timeout", "3s"], GATED);
    shop.until_started(&["a 1"]);
    drop(shop.waybill);
    worker.until_logged("job stopped");
    assert!(worker.log().contains("not confirmed within --offline-timeout"));
}

#[test]
fn a_worker_exits_after_its_jobs_or_when_it_finds_none() {
    let shop = Shop::open(&["--slots", "unlimited", "--retry-delays", "1h"]);
    shop.send(&["bad", "b", "c"]);
    let script = r#"job=$(cat); echo "$job $WAYBILL_ATTEMPT" >>started; [ "$job" != bad ]"#;
    assert_eq!(
        shop.script(&["--max-jobs", "2", "--concurrency", "4"], script).exit_code(),
        Some(0)
    );
    shop.until_started(&["b 1", "bad 1"]);
    assert_eq!(shop.leases().len(), 1, "the retry delay, and no trace of a lease on c");
    let mut worker = shop.script(&["--max-jobs", "2", "--idle-timeout", "0s"], script);
    assert_eq!(worker.exit_code(), Some(0));
    assert!(worker.log().contains("--idle-timeout is reached"));
    shop.until_started(&["b 1", "bad 1", "c 1"]);
}
