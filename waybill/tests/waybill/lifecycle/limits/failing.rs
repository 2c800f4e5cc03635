//! A worker that one broker makes wait still gets the jobs of the others.

use waybill_ops::clock::ManualClock;

use super::*;

#[tokio::test(flavor = "multi_thread")]
async fn a_broker_with_older_jobs_for_other_workers_hides_no_other_broker() {
    // Only with a limit do the receives take turns.
    for setting in [(SLOTS.key, "unlimited"), (MAX_LEASES.key, "20")] {
        let clock = Arc::new(ManualClock::new(SystemClock::new().now_ms()));
        let cluster = Cluster::with_clock(clock.clone(), 2, "NORMAL", &[setting]).await;
        let sidecar = cluster.sidecar("s").await;
        let sound = Client::new(&sidecar.endpoint, "sound", "g").await;
        let mut doubted = Client::new(&sidecar.endpoint, "doubted", "g").await;
        cluster.fill(0, 20, ("job", "old")).await;
        take(&sound, 1).await;
        for job in take(&doubted, 5).await {
            let nack = v2::ChangeInvisibleDurationRequest {
                group: resource("g"),
                topic: resource("t"),
                receipt_handle: job.receipt_handle().to_owned(),
                invisible_duration: seconds(600),
                ..Default::default()
            };
            doubted.again().change_invisible_duration(signed("doubted", nack)).await.unwrap();
        }
        // While this trial runs, `a` gives the worker nothing.
        take(&doubted, 1).await;
        clock.advance(3_000);
        cluster.fill(1, 3, ("job", "new")).await;
        for _ in 0..3 {
            timeout(PATIENCE, doubted.receive(1)).await.expect("a job of `b`");
            clock.advance(400);
        }
        assert_eq!(cluster.0[1].leases("g").await.len(), 3, "{setting:?}");
    }
}
