//! Draining and stopping the receipt manager.

use super::*;

#[tokio::test(start_paused = true)]
async fn a_drain_that_releases_waits_for_acks_and_returns() {
    let world = World::new(Policy { max_batch: 100, ..Policy::default() });
    world.brokers.behave(|b| b.takes = Duration::from_millis(50));
    for offset in 0..5_000 {
        world.hold(&handle(offset, 77), Mode::Renew);
    }
    let ticket = world.receipts.resolve_for_ack(HOLDER, handle(7, 77)).await;
    let receipts = world.receipts.clone();
    let drain =
        tokio::spawn(
            async move { receipts.drain(DrainPolicy::Release, Duration::from_secs(30)).await },
        );
    pass(2_000).await;
    assert!(!drain.is_finished());
    ticket.done(AckOutcome::Done);
    let report = drain.await.unwrap();
    assert_eq!((report.returned, report.left), (4_999, 0));
}

#[tokio::test(start_paused = true)]
async fn a_drain_ends_at_its_limit() {
    let world = World::new(Policy::default());
    world.brokers.behave(|b| b.error = Some(ChangeError::Unavailable));
    world.hold(&handle(1, 77), Mode::Renew);
    let began = Instant::now();
    let report = world.receipts.drain(DrainPolicy::Release, Duration::from_secs(9)).await;
    assert_eq!((report.returned, report.left), (0, 1));
    assert_eq!(began.elapsed(), Duration::from_secs(9));
}

#[tokio::test(start_paused = true)]
async fn a_drain_that_keeps_leases_sends_nothing_more() {
    let world = World::new(Policy::default());
    world.brokers.behave(|b| b.takes = Duration::from_secs(1));
    world.hold(&handle(1, 77), Mode::Renew);
    pass(20_000).await;
    world.hold(&handle(2, 77), Mode::Renew);
    pass(30_500).await;
    let began = Instant::now();
    let report = world.receipts.drain(DrainPolicy::LeaveToLease, Duration::from_secs(9)).await;
    assert_eq!((report.returned, report.left), (0, 2));
    assert_eq!(began.elapsed(), Duration::from_millis(500), "the request under way is waited for");
    pass(LEASE as u64 * 2).await;
    assert_eq!((world.brokers.changes(), world.receipts.stats().tracked), (1, 0));
}

#[tokio::test(start_paused = true)]
async fn after_stop_nothing_is_sent() {
    let world = World::new(Policy::default());
    world.hold(&handle(1, 77), Mode::Renew);
    world.stop.cancel();
    pass(120_000).await;
    assert_eq!(world.brokers.calls().len(), 0);
    advance(Duration::from_secs(1)).await;
}
