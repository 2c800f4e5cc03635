//! A backup has a running job, which its worker may have finished by the time of the restore.

use std::io::Write as _;

use waybill_store::{Import, PART_BYTES};

use super::sidecar_outages::{pop, restart, vouch, working};
use crate::support::Rig;

async fn restore(rig: &Rig) -> Rig {
    let core = rig.broker.core();
    let store = core.state.store();
    store.barrier().await.unwrap();
    let log = store.outline().unwrap();
    let dir = tempfile::tempdir().unwrap();
    let mut import = Import::begin(dir.path()).unwrap();
    for segment in &log.segments {
        let bytes = store.check_segment(segment.base, segment.seed, log.end).unwrap().bytes;
        assert!(bytes <= PART_BYTES);
        let part = store.read_segment(segment.base, segment.seed, 0, bytes).unwrap();
        import.create_segment(segment.base, segment.size).unwrap().write_all(&part).unwrap();
    }
    import.finish(log.end).unwrap();
    Rig::dated(dir, rig.clock_now(), |config| config.client_gone_after = 30_000)
}

#[tokio::test]
async fn no_sidecar_adopts_a_lease_from_a_backup() {
    let (original, _) = working(&["a"], true, 0).await;
    // The lease becomes older than any delivery that a crash could have swallowed.
    original.clock.advance(5_000);
    let original = restart(original).await;
    assert_eq!(vouch(&original, "new", "a").await.leases.len(), 1);

    let restored = restore(&original).await;
    assert!(vouch(&restored, "new", "a").await.leases.is_empty());
    let restored = restart(restored).await;
    for _ in 0..60 {
        assert!(vouch(&restored, "new", "a").await.leases.is_empty());
        restored.clock.advance(1_000);
    }
    let again = pop(&restored, "a", true).await.expect("the job is redelivered");
    assert_eq!(again.attempt(), 1);

    let restored = restart(restored).await;
    assert_eq!(vouch(&restored, "newer", "a").await.leases.len(), 1, "a later lease is adopted");
}
