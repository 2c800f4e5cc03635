use super::container::size;
use super::*;

const MIB: usize = 1 << 20;

fn budget(waits: usize) -> &'static Budget {
    let budget = Box::leak(Box::new(Budget::new("memory")));
    budget.allow_waits(waits);
    budget
}

fn flood(budget: &'static Budget, account: &str, purpose: Purpose, each: usize) -> Vec<Charge> {
    std::iter::from_fn(|| budget.charge(account, purpose, each).ok()).collect()
}

#[test]
fn one_account_gets_all_its_waits_and_leaves_some_to_the_next() {
    let budget = budget(10_000);
    let first = flood(budget, "a", Purpose::Wait, 1);
    assert!((10_000..10_100).contains(&first.len()), "{}", first.len());
    assert!(budget.charge("a", Purpose::Reconnect, 1).is_ok());
    assert!(flood(budget, "b", Purpose::Wait, 1).len() > 500);
    drop(first);
    assert_eq!((budget.used.load(Relaxed), budget.table.lock().accounts.len()), (0, 0));
}

#[test]
fn floods_of_every_kind_stop_no_lease_and_no_small_account() {
    let budget = budget(200 * MIB);
    let floods = [(Purpose::Wait, 20_000), (Purpose::Payload, 20 * MIB), (Purpose::Call, 10_000)]
        .map(|(purpose, each)| flood(budget, "a", purpose, each));
    assert_eq!(floods[1].len(), 1, "waits let one payload pass");
    assert!(budget.charge("a", Purpose::Lease, MIB).is_ok());
    for purpose in [Purpose::Wait, Purpose::Payload, Purpose::Call, Purpose::Lease] {
        assert!(budget.charge("b", purpose, 100_000).is_ok(), "{purpose:?}");
    }
}

#[test]
fn results_pass_a_full_budget_one_at_a_time() {
    let budget = budget(100 * MIB);
    let _floods = [Purpose::Wait, Purpose::Upload, Purpose::Payload]
        .map(|purpose| flood(budget, "a", purpose, MIB));
    let results = [Purpose::LeaseUpload, Purpose::LeasePayload]
        .map(|purpose| flood(budget, "a", purpose, 4 * MIB));
    assert_eq!(results.map(|it| it.len()), [1, 1]);
}

#[test]
fn a_payload_beyond_the_budget_passes_alone() {
    let budget = budget(100 * MIB);
    let large = flood(budget, "a", Purpose::Payload, 200 * MIB);
    assert_eq!(large.len(), 1);
    assert!(budget.charge("b", Purpose::Payload, 200 * MIB).is_err());
    assert!(budget.charge("b", Purpose::Payload, 10 * MIB).is_ok());
}

#[tokio::test(start_paused = true)]
async fn a_payload_waits_for_the_last_slice_of_another() {
    let (budget, patience) = (budget(100 * MIB), Duration::from_secs(5));
    let slice = budget.record_payload("a", 60 * MIB).attach(Bytes::from("body")).slice(1..);
    assert!(!budget.admits_payload("a") && budget.admits_payload("b"));
    assert!(budget.await_payload("a", 10 * MIB, patience).await.is_err());
    tokio::spawn(async move {
        tokio::time::sleep(patience / 2).await;
        drop(slice);
    });
    assert!(budget.await_payload("a", 10 * MIB, patience).await.is_ok());
}

#[test]
fn a_size_has_binary_units() {
    let sizes = ["7", "2Mi", "1Gi", "1G", "-1"].map(size);
    assert_eq!(sizes, [Some(7), Some(2 * MIB), Some(1024 * MIB), None, None]);
}
