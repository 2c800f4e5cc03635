//! A slow or hanging disk costs no attempt, and a slow one still lets attempts end.

use std::sync::Arc;
use std::time::Duration;

use tokio::task::JoinHandle;
use waybill_broker::{Broker, Peer};
use waybill_ops::clock::ManualClock;
use waybill_protocol::group_settings::STALL_TIMEOUT;
use waybill_protocol::internal::EXTRA_WAIT_MS;
use waybill_protocol::job::JobOutcome;
use waybill_protocol::remoting::admin::LeaseList;
use waybill_protocol::remoting::codes::{own, request, response};
use waybill_protocol::remoting::{Command, NAMED_BY_CLIENT, SubscriptionGroupConfig};
use waybill_store::Drive;

use crate::jobs::{checkpoint, report};
use crate::support::{Rig, START_MS, config};

const STEP_MS: u32 = 250;
const HANGS: u32 = u32::MAX;

/// Returns a running broker with one job and no retries, whose store writes only in [`pass`].
async fn rig(stall_timeout_ms: Option<u32>) -> Arc<Rig> {
    let (dir, clock) =
        (Arc::new(tempfile::tempdir().unwrap()), Arc::new(ManualClock::new(START_MS)));
    let broker = Broker::open_with(config(dir.path()), clock.clone(), |options| {
        options.drive = Drive::Manual { bell: Arc::default() };
    });
    let rig = Arc::new(Rig { dir, clock, broker: broker.unwrap(), peer: Peer::local() });
    tokio::spawn(Arc::clone(&rig.broker).run_housekeeping());
    let timeout = stall_timeout_ms.map(|ms| (STALL_TIMEOUT.key.to_owned(), ms.to_string()));
    let group = SubscriptionGroupConfig {
        group_name: "g".into(),
        retry_max_times: 0,
        attributes: timeout.into_iter().collect(),
        ..Default::default()
    };
    let fill = async {
        rig.topic("t", 1).await;
        rig.group_with(group).await;
        // Creates the ledger, so that the next pop needs only one write.
        rig.pop("g", "t", 1, 10_000).await;
        rig.send("t", "job").await;
    };
    tokio::join!(fill, pass(&rig, 5_000, STEP_MS));
    rig
}

/// Lets `ms` pass, in which a sync ends every `sync_ms`.
async fn pass(rig: &Rig, ms: u32, sync_ms: u32) {
    for step in 1..=ms / STEP_MS {
        tokio::time::sleep(Duration::from_millis(STEP_MS.into())).await;
        rig.clock.advance(STEP_MS.into());
        if (step * STEP_MS).is_multiple_of(sync_ms) {
            rig.broker.core().state.store().work();
        }
    }
}

/// Keeps the disk busy.
fn flood(rig: &Arc<Rig>) {
    let rig = Arc::clone(rig);
    tokio::spawn(async move {
        rig.topic("other", 1).await;
        loop {
            rig.send("other", "x").await;
        }
    });
}

fn receive(rig: &Arc<Rig>, lease_ms: i64) -> JoinHandle<Command> {
    let mut header = rig.pop_command("g", "t", 1, lease_ms);
    header.client_id = None;
    let mut pop = Command::request(request::POP_MESSAGE).with_header(&header);
    pop.ext.set(NAMED_BY_CLIENT, "true");
    let rig = Arc::clone(rig);
    tokio::spawn(async move { rig.call(pop).await })
}

async fn is_leased(rig: &Rig) -> bool {
    let list: LeaseList = rig.ok(Command::request(own::LIST_LEASES)).await.json().unwrap();
    list.leases.iter().any(|lease| lease.deadline > list.now)
}

async fn extra_wait_ms(rig: &Rig) -> Option<u32> {
    let answer = rig.ok(Command::request(own::LIST_LEASES)).await;
    answer.ext.get(EXTRA_WAIT_MS).map(|ms| ms.parse().unwrap())
}

#[tokio::test(start_paused = true)]
async fn a_job_neither_stalls_nor_expires_while_its_delivery_hangs() {
    for (stall_timeout_ms, lease_ms) in [(Some(1_000), 600_000), (None, 10_000)] {
        let rig = rig(stall_timeout_ms).await;
        let pop = receive(&rig, lease_ms);
        pass(&rig, 40_000, HANGS).await;
        assert_eq!(extra_wait_ms(&rig).await, Some(0), "nobody should wait for a disk that hangs");
        pass(&rig, 1_000, STEP_MS).await;
        assert_eq!(pop.await.unwrap().code, response::SUCCESS);
        assert!(is_leased(&rig).await, "{stall_timeout_ms:?}");
        pass(&rig, 20_000, STEP_MS).await;
        assert!(!is_leased(&rig).await, "{stall_timeout_ms:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_delivery_that_outlasts_every_caller_costs_no_attempt() {
    let rig = rig(None).await;
    let pop = receive(&rig, 10_000);
    pass(&rig, 150_000, HANGS).await;
    pass(&rig, 20_000, STEP_MS).await;
    assert_eq!(pop.await.unwrap().code, response::POLLING_TIMEOUT);
    let pop = receive(&rig, 10_000);
    pass(&rig, 1_000, STEP_MS).await;
    assert_eq!(rig.got(&pop.await.unwrap())[0].attempt(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_steadily_slow_disk_gets_more_time_and_is_no_outage() {
    for (stall_timeout_ms, lease_ms) in [(Some(1_000), 600_000), (None, 10_000)] {
        let rig = rig(stall_timeout_ms).await;
        flood(&rig);
        pass(&rig, 12_000, 3_000).await;
        // A sample sees a write up to half a second after its start.
        assert!(matches!(extra_wait_ms(&rig).await, Some(5_000..=6_000)));
        receive(&rig, lease_ms);
        pass(&rig, 6_000, 3_000).await;
        assert!(is_leased(&rig).await, "{stall_timeout_ms:?}");
        pass(&rig, 12_000, 3_000).await;
        assert!(!is_leased(&rig).await, "{stall_timeout_ms:?}");
        pass(&rig, 2_000, STEP_MS).await;
        assert_eq!(extra_wait_ms(&rig).await, None);
    }
}

#[tokio::test(start_paused = true)]
async fn a_workers_own_lease_counts_from_each_slow_answer() {
    let rig = rig(None).await;
    flood(&rig);
    pass(&rig, 12_000, 3_000).await;
    let work = async {
        let got = rig.got(&receive(&rig, 10_000).await.unwrap()).remove(0);
        for said in
            [JobOutcome::Extend { invisible_ms: 10_000 }.into(), checkpoint("1"), checkpoint("2")]
        {
            tokio::time::sleep(Duration::from_millis(9_500)).await;
            assert!(is_leased(&rig).await, "before {said:?}");
            report(&rig, &got, said).await;
        }
    };
    tokio::join!(work, pass(&rig, 60_000, 3_000));
}

#[tokio::test(start_paused = true)]
async fn an_idle_broker_notices_that_its_disk_has_recovered() {
    let rig = rig(None).await;
    tokio::join!(rig.send("t", "slow"), pass(&rig, 3_000, 3_000));
    pass(&rig, 500, HANGS).await;
    assert!(extra_wait_ms(&rig).await.is_some());
    pass(&rig, 12_000, STEP_MS).await;
    assert_eq!(extra_wait_ms(&rig).await, None);
}
