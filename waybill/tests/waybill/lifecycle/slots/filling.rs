//! In a scaled group, a new job goes to the busiest worker that has a free slot.

use tokio::time::sleep;
use waybill_protocol::internal::pools::Pool;

use super::{BrokerRig, Client, WATCH, poll, served, until};

/// Returns whether a worker with two jobs gets the next before an idle one.
async fn busy_worker_wins(brokers: usize, slots: &str, is_scaled: bool) -> bool {
    let mut rigs = Vec::new();
    for name in &["a", "b"][..brokers] {
        let rig = BrokerRig::with_slots(name, slots).await;
        rig.report_pool(Some(Pool { is_scaled, ..Pool::default() })).await;
        rigs.push(rig);
    }
    rigs[0].address = rigs.iter().map(|rig| &*rig.address).collect::<Vec<_>>().join(";");
    let rig = &rigs[0];
    let (one, two) = (rig.sidecar("1", "").await, rig.sidecar("2", "").await);
    let busy = Client::new(&one.endpoint, "busy", "g").await;
    let idle = Client::new(&two.endpoint, "idle", "g").await;
    rig.fill("t", 2).await;
    assert_eq!(served(poll(&busy, "t", "a")).await.len(), 2);
    let of_idle = poll(&idle, "t", "a");
    let of_busy = poll(&busy, "t", "a");
    rig.until_polls(2).await;
    sleep(WATCH).await;
    rig.fill("t", 1).await;
    until("a worker has the job", async || of_busy.is_finished() || of_idle.is_finished()).await;
    of_busy.is_finished()
}

#[tokio::test(flavor = "multi_thread")]
async fn only_stated_slots_of_a_scaled_group_are_filled() {
    let cases = [("4", true), ("4", false), ("auto", true)];
    let runs = cases.map(|(slots, is_scaled)| Box::pin(busy_worker_wins(1, slots, is_scaled)));
    assert_eq!(futures::future::join_all(runs).await, [true, false, false]);
}

#[tokio::test(flavor = "multi_thread")]
async fn with_several_brokers_the_busy_worker_is_woken_first() {
    // A sidecar that a busy machine holds up gets a rival, so some losses are allowed.
    let (mut wins, mut losses) = (0, 0);
    while wins < 4 {
        let has_won = Box::pin(busy_worker_wins(2, "4", true)).await;
        *(if has_won { &mut wins } else { &mut losses }) += 1;
        assert!(losses < 8, "the idle worker got {losses} jobs, and the busy one {wins}");
    }
}
