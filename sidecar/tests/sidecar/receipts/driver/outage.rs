//! Leases during the outage of a broker that prolongs them afterwards.

use waybill_sidecar::receipts::Cause;

use super::*;

const HOUR: u64 = 3_600_000;

/// Returns a world with one renewed lease, whose broker has just become unreachable.
fn outage(has_grace: bool) -> World {
    let world = World::new(Policy::default());
    world.hold(&handle(1, 77), Mode::Renew);
    world.brokers.behave(|b| (b.error, b.has_grace) = (Some(ChangeError::Unavailable), has_grace));
    world
}

/// Ends the outage, and returns the causes of the changes that follow within five seconds.
async fn recover(world: &World) -> Vec<Cause> {
    world.brokers.behave(|b| b.error = None);
    world.brokers.calls.lock().clear();
    pass(5_000).await;
    world.brokers.calls().iter().flat_map(|call| &call.changes).map(|it| it.cause).collect()
}

#[tokio::test(start_paused = true)]
async fn renewal_resumes_after_an_hour_unless_the_broker_gives_no_grace() {
    for (has_grace, expected) in [(true, vec![Cause::Renewal]), (false, Vec::new())] {
        let world = outage(has_grace);
        pass(HOUR).await;
        assert!(world.brokers.changes() < 1_100, "the retries are seconds apart");
        assert_eq!(recover(&world).await, expected);
    }
}

#[tokio::test(start_paused = true)]
async fn a_client_that_stopped_during_the_outage_has_its_lease_released() {
    let world = outage(true);
    world.receipts.client_stopped(HOLDER.client);
    pass(HOUR).await;
    assert_eq!(recover(&world).await, [Cause::Stopped]);
    assert_eq!(world.receipts.stats().tracked, 0);
}

#[tokio::test(start_paused = true)]
async fn a_release_that_counts_no_attempt_is_retried_as_such() {
    for cause in [Cause::Nack { suspend: true }, Cause::Interrupted] {
        let world = outage(true);
        world.receipts.set_nack_cause(HOLDER, &handle(1, 77), cause);
        let ticket = world.receipts.resolve_for_nack(HOLDER, handle(1, 77), 0).await;
        ticket.done(ChangeOutcome::NackPending);
        pass(HOUR).await;
        assert_eq!(recover(&world).await, [cause]);
    }
}

#[tokio::test(start_paused = true)]
async fn an_ack_that_failed_or_was_cancelled_is_sent_after_the_outage() {
    for is_cancelled in [false, true] {
        let world = outage(true);
        pass(HOUR).await;
        let ticket = world.receipts.resolve_for_ack(HOLDER, handle(1, 77)).await;
        if is_cancelled {
            drop(ticket);
        } else {
            ticket.done(AckOutcome::Pending);
        }
        pass(HOUR).await;
        assert_eq!(recover(&world).await, []);
        assert_eq!(*world.brokers.acked.lock(), [handle(1, 77)]);
        assert_eq!(world.receipts.stats().tracked, 0);
    }
}

#[tokio::test(start_paused = true)]
async fn a_broker_that_stays_away_is_given_up_after_a_day() {
    let world = outage(true);
    advance(Duration::from_millis(23 * HOUR)).await;
    pass(5_000).await;
    assert_eq!(world.receipts.stats().tracked, 1);
    advance(Duration::from_millis(2 * HOUR)).await;
    pass(5_000).await;
    assert_eq!(world.receipts.stats().tracked, 0);
}
