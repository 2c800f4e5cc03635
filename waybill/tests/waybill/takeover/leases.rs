//! Leases outlast the time in which their holders cannot extend them.

use std::sync::Arc;

use waybill_broker::Peer;
use waybill_ops::clock::{Clock, ManualClock};
use waybill_protocol::remoting::codes::own;
use waybill_protocol::remoting::{Command, ConfirmedDeliveries, Handover, LogState, VouchBody};

use super::rig::{Pair, Process, call, retry};
use crate::batching::rig::{send, take};

const START: i64 = 1_800_000_000_000;
const HOUR: i64 = 3_600_000;

/// A clock that stands still, on a machine without a boot id.
struct OtherMachine(i64);

impl Clock for OtherMachine {
    fn now_ms(&self) -> i64 {
        self.0
    }
}

/// Leases a message as a sidecar does for a push consumer.
async fn lease(pair: &Pair, sidecar: &waybill_sidecar::backend::MessageService, ms: i64) {
    send(sidecar, 1).await;
    let handle = take(sidecar, "client", 1, ms).await.remove(0).handle;
    let delivery =
        (handle.queue_id.cast_unsigned(), handle.offset.cast_unsigned(), handle.pop_time);
    let body =
        ConfirmedDeliveries { group: "g".into(), topic: "t".into(), deliveries: vec![delivery] };
    let request = Command::request(own::CONFIRM_DELIVERIES).with_json(&body);
    assert_eq!(call(&pair.address("a"), request).await.code, 0);
}

/// Vouches for the client, and returns the time left on each lease that `a` offers for renewal.
async fn offered(process: &Process) -> Vec<i64> {
    let body =
        VouchBody { sidecar_id: "s".into(), alive: vec!["client".into()], ..Default::default() };
    let request = Command::request(own::VOUCH_FOR_CLIENTS).with_json(&body);
    let answer = process.host.broker("a").unwrap().handle_boxed(&Peer::local(), request).await;
    answer.unwrap().json::<Handover>().unwrap().leases.iter().map(|it| it.left_ms).collect()
}

#[tokio::test]
async fn a_new_owner_keeps_live_leases_whatever_its_clock_says() {
    for skew in [HOUR, -HOUR] {
        let (pair, clock) = (Pair::new(), Arc::new(ManualClock::new(START)));
        let a = pair.start_with("a", clock.clone()).await;
        let mut b = pair.start_with("b", Arc::new(OtherMachine(START + skew))).await;
        let sidecar = pair.sidecar();
        lease(&pair, &sidecar, 60_000).await;
        lease(&pair, &sidecar, 10_000).await;
        clock.advance(20_000);
        send(&sidecar, 1).await;
        drop(a);
        b.take_over("a").await;
        assert_eq!(offered(&b).await, [40_000], "the short lease had expired before");
    }
}

#[tokio::test]
async fn a_lease_outlasts_an_outage_of_an_hour() {
    let (pair, clock) = (Pair::new(), Arc::new(ManualClock::new(START)));
    let (a, _b) = (pair.start_with("a", clock.clone()).await, pair.start("b").await);
    lease(&pair, &pair.sidecar(), 10_000).await;
    offered(&a).await;
    a.reject_puts(true);
    a.reaches("a", Some(LogState::Stalled)).await;
    retry(async || {
        let listed = call(&pair.address("a"), Command::request(own::LIST_LEASES)).await;
        let text = String::from_utf8_lossy(&listed.body).into_owned();
        text.contains("31000").then_some(()).ok_or(text)
    })
    .await;
    clock.advance(HOUR);
    a.reject_puts(false);
    assert_eq!(retry(async || offered(&a).await.pop().ok_or("no offer")).await, 31_000);
}
