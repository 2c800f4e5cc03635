//! Rules that need several workers or sidecars, and the manual's tables and diagram.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use waybill_protocol::internal::members::HEARTBEAT_PERIOD_MS;
use waybill_protocol::remoting::{ChangedBy, VouchBody, VouchRequest};

use super::contact::{Absence, Comeback, Contact, ContactEvent};
use super::heartbeats::Presence::{self, Alive, Left, Lost, Silent};
use super::kind::{DAY_MS, PLAIN_GRACE_MS};
use super::*;
use crate::core::ledger::{Lease, LeaseTerms};
use crate::limits;
use crate::rows::lease::LeaseRecord;
use crate::rows::note::JobKey;
use crate::rows::stranded::StrandedLease;

mod walk;

const GONE: i64 = 30_000;
const NOBODY: [&str; 0] = [];

/// Starts a table at time 0, with workers that have leases from before.
fn started(gone_after_ms: i64, holders: &[&str]) -> Workers {
    let mut workers = Workers::new(gone_after_ms.unsigned_abs());
    workers.start(0, &Vec::from_iter(holders.iter().map(|id| Arc::from(*id))));
    workers
}

fn report(sidecar: &str, id: &str, presence: Presence) -> VouchRequest {
    let mut clients = VouchBody { sidecar_id: sidecar.into(), ..VouchBody::default() };
    match presence {
        Alive => clients.alive.push(id.into()),
        Left => clients.left.push(id.into()),
        _ => clients.gone.push(id.into()),
    }
    VouchRequest { clients, addresses: BTreeMap::new() }
}

impl Workers {
    /// Returns whether the worker is at another sidecar. Each sidecar has its own connection.
    fn hear(&mut self, now_ms: i64, sidecar: u64, id: &str, presence: Presence) -> bool {
        let is_silence = presence == Silent;
        let source = ReportSource { connection: sidecar, is_silence, ..ReportSource::default() };
        let effects =
            self.record_report(now_ms, &source, &report(&sidecar.to_string(), id, presence));
        !effects.unwrap().elsewhere.is_empty()
    }

    /// Sweeps once a second, and returns the workers that expire.
    fn swept(&mut self, until_ms: i64) -> Vec<String> {
        let mut ids = Vec::new();
        while let Some(swept_ms) = self.swept_ms.filter(|ms| *ms < until_ms) {
            for worker in self.sweep(until_ms.min(swept_ms + 1_000)).expired {
                assert!(self.forget(&worker));
                ids.push(worker.id.to_string());
            }
        }
        ids.sort();
        ids
    }
}

#[test]
fn a_worker_expires_when_no_sidecar_reports_it_in_time() {
    let mut workers = started(GONE, &[]);
    workers.record_receive(0, "only-seen").unwrap();
    workers.hear(0, 1, "silent", Alive);
    workers.hear(0, 1, "kept", Alive);
    assert_eq!(workers.swept(20_000), NOBODY);
    workers.hear(20_000, 2, "kept", Alive);
    assert_eq!(workers.swept(GONE), ["only-seen", "silent"]);
    assert_eq!(workers.swept(49_999), NOBODY, "another sidecar is as good");
    assert_eq!(workers.swept(50_000), ["kept"]);
    assert_eq!(workers.count_watched(), 0);
    workers.swept(51_000);
    assert!(workers.entries.is_empty());
}

#[test]
fn a_polling_worker_that_gets_no_heartbeats_is_not_missed_for_that() {
    let mut workers = started(GONE, &["pod@1", "pod@http"]);
    workers.swept(GONE - 1_000);
    let sweep = workers.sweep(GONE);
    assert_eq!(sweep.expired.len(), 2);
    assert_eq!(Vec::from_iter(sweep.unreachable.keys().map(|id| &**id)), ["pod@1"]);
}

#[test]
fn a_worker_that_leaves_a_sidecar_lives_only_while_another_reports_it() {
    let mut workers = started(GONE, &[]);
    workers.hear(0, 2, "moved", Alive);
    workers.hear(0, 1, "moved", Alive);
    workers.hear(0, 1, "died", Alive);
    assert!(!workers.hear(1_000, 1, "died", Lost));
    assert!(workers.hear(1_000, 1, "moved", Lost));
    assert!(!workers.hear(1_000, 1, "unheard-of", Lost));
    workers.record_receive(29_000, "moved");
    assert!(!workers.hear(GONE, 1, "moved", Lost), "the other heartbeat is too old");
}

#[test]
fn a_terminated_worker_is_not_watched_unless_another_sidecar_has_it() {
    let mut workers = started(GONE, &[]);
    workers.hear(0, 1, "done", Alive);
    workers.hear(0, 1, "moved", Alive);
    workers.hear(0, 2, "moved", Alive);
    workers.hear(1, 1, "done", Left);
    workers.hear(1, 1, "moved", Left);
    assert_eq!(workers.swept(100_000), ["moved"]);
}

#[test]
fn a_repeated_report_of_a_loss_counts_only_after_a_heartbeat_in_between() {
    let ids = ["polls elsewhere", "dead"];
    let mut workers = started(GONE, &ids);
    for id in ids {
        workers.hear(0, 1, id, Alive);
        assert!(!workers.hear(100, 1, id, Lost));
    }
    workers.record_receive(200, "polls elsewhere");
    workers.hear(200, 1, "dead", Alive);
    for id in ids {
        assert!(!workers.hear(300, 1, id, Lost));
    }
    assert_eq!(workers.swept(1_000), ["dead"]);
}

#[test]
fn a_moved_worker_expires_at_once_when_its_last_sidecar_reports_it() {
    for presence in [Left, Lost] {
        let mut workers = started(GONE, &["old"]);
        workers.hear(0, 1, "moved", Alive);
        for id in ["moved", "new", "old"] {
            workers.hear(0, 2, id, Alive);
        }
        assert!(workers.hear(1, 1, "moved", Lost));
        for id in ["moved", "new", "old"] {
            assert!(!workers.hear(2, 2, id, presence));
        }
        assert_eq!(workers.swept(1_000), ["moved", "old"], "{presence:?}");
        // The sidecar of the worker that never moved has released all its leases.
        assert_eq!(workers.count_watched(), usize::from(presence == Lost));
    }
}

#[test]
fn a_worker_that_returns_in_time_does_not_expire() {
    let mut workers = started(GONE, &[]);
    workers.hear(0, 1, "moved", Alive);
    workers.hear(0, 2, "moved", Alive);
    workers.hear(1, 1, "moved", Lost);
    workers.hear(1, 2, "moved", Lost);
    workers.hear(2, 1, "moved", Alive);
    assert_eq!(workers.swept(GONE), NOBODY);
    assert_eq!(workers.swept(GONE + 1_000), ["moved"]);
}

#[test]
fn a_broker_that_stood_still_gives_everybody_the_time_it_missed() {
    for (gone_after_ms, still_ms) in [(GONE, 90_000), (3_000, 4_000), (3_000, 1_600)] {
        let mut workers = started(gone_after_ms, &[]);
        workers.hear(0, 1, "c", Alive);
        assert_eq!(workers.swept(gone_after_ms - 2_000), NOBODY);
        let awake_ms = gone_after_ms - 2_000 + still_ms;
        assert_eq!(workers.sweep(awake_ms).expired, [], "what was said meanwhile is not read yet");
        assert_eq!(workers.swept(awake_ms + 999), NOBODY);
        assert_eq!(workers.swept(awake_ms + 1_000), ["c"], "{gone_after_ms}, {still_ms}");
    }
}

#[test]
fn only_the_end_of_a_connection_disconnects_a_worker() {
    let mut workers = started(GONE, &[]);
    workers.record_report(0, &ReportSource::default(), &report("1", "moved", Alive)).unwrap();
    for id in ["busy", "cut", "moved", "reconnects"] {
        workers.hear(0, 1, id, Alive);
    }
    workers.hear(0, 2, "of-second", Alive);
    workers.hear(0, 1, "busy", Silent);
    workers.hear(0, 1, "cut", Lost);
    workers.record_close(0, 0, true);
    assert!(workers.is_connected("moved"), "the sidecar has another connection since");
    workers.hear(0, 2, "moved", Alive);
    workers.record_close(0, 1, true);
    assert!(workers.is_connected("moved"), "the second sidecar has it too");
    assert!(!workers.is_connected("reconnects"));
    workers.hear(0, 2, "reconnects", Alive);
    workers.record_close(0, 2, false);

    let expiries = |workers: &mut Workers| -> BTreeMap<_, _> {
        let expired = workers.sweep(GONE).expired.into_iter();
        expired.map(|worker| (worker.id.to_string(), worker.expiry)).collect()
    };
    workers.swept(GONE - 1);
    let reported = [("cut", Expiry::Ended), ("busy", Expiry::Silent)];
    let mut expected = BTreeMap::from(reported.map(|(id, expiry)| (id.to_owned(), expiry)));
    let unheard = ["moved", "of-second", "reconnects"];
    expected.extend(unheard.map(|id| (id.to_owned(), Expiry::Unheard)));
    assert_eq!(expiries(&mut workers), expected);
    assert_eq!(expiries(&mut workers), expected, "a release that fails is repeated");
    for worker in workers.sweep(GONE).expired {
        workers.forget(&worker);
    }
    assert!(!workers.hear(GONE, 1, "busy", Lost), "a connection breaks in the end");
    assert_eq!(expiries(&mut workers), [("busy".to_owned(), Expiry::Ended)].into());
}

#[test]
fn the_sidecars_of_a_worker_are_bounded() {
    let mut workers = started(GONE, &[]);
    for sidecar in 0..100 {
        workers.hear(sidecar, sidecar.unsigned_abs(), "c", Alive);
    }
    let heartbeats = workers.heartbeats("c").unwrap();
    assert_eq!(heartbeats.sidecars_since(-1), limits::VOUCHERS_PER_CLIENT_MAX);
    assert_eq!(heartbeats.presence_at("99"), Some(Alive));
}

#[test]
fn a_return_that_follows_the_loss_within_a_round_trip_costs_nothing() {
    let ids = ["returns", "dead"];
    let mut workers = started(GONE, &ids);
    for id in ids {
        workers.hear(0, 1, id, Alive);
        workers.hear(900, 1, id, Lost);
    }
    assert_eq!(workers.swept(1_000), NOBODY);
    workers.hear(1_200, 1, "returns", Alive);
    assert_eq!(workers.swept(2_000), ["dead"]);
}

#[test]
fn a_report_from_a_replaced_connection_is_stale() {
    let mut workers = started(GONE, &[]);
    let [older, newer] = [1, 2].map(|connection| ReportSource { connection, ..Default::default() });
    let heartbeat = report("a", "c", Alive);
    workers.record_report(0, &older, &heartbeat).unwrap();
    workers.record_report(1, &newer, &heartbeat).unwrap();
    assert!(older.closed.is_cancelled());
    workers.record_report(2, &older, &heartbeat).unwrap_err();
    workers.record_report(GONE / 2 + 1, &older, &heartbeat).expect("the sidecar went back");
    assert!(!newer.closed.is_cancelled());
    assert_eq!(workers.record_close(GONE, 1, false).unwrap().sidecars, ["a".into()]);
}

/// Every kind of lease, absence and return, also after a reboot with an earlier date.
#[test]
fn a_return_never_shortens_a_lease_and_leaves_time_to_adopt_it() {
    use WorkerKind::*;
    let since_ms = DAY_MS;
    let job = JobKey::decode(b"", &[0; 20]).unwrap();
    for (kind, is_renewed) in
        [(Session, true), (Work, true), (Grpc, true), (Grpc, false), (Polling, false)]
    {
        let terms = LeaseTerms {
            invisible_ms: 60_000,
            holder: 1,
            client_chose_duration: !is_renewed,
            ..LeaseTerms::default()
        };
        let changed_by = if is_renewed { ChangedBy::Renewal } else { ChangedBy::Extension };
        let lease =
            LeaseRecord { changed_by, ..*Lease::next(&Lease::DEFERRED, &terms, since_ms, 0) };
        let row = Lease::restore(lease);
        let copy = StrandedLease {
            job,
            client: "c".into(),
            since_ms,
            left_ms: 60_000,
            is_lost: false,
            lease,
        };
        for away_ms in [-3_600_000, 0, 1_000, 50_000, 3_600_000] {
            let back_ms = since_ms + away_ms;
            let absence = Absence { kind, since_ms, restart_ms: Some(back_ms), is_lost: false };
            let comeback = Comeback { absence, sidecar_ms: None, back_ms };
            for row in [Some(&row), None] {
                let until_ms = deadline(Interruption::Return(comeback, &copy), row, back_ms);
                let Some(until_ms) = until_ms.or(row.map(Lease::deadline_ms)) else { continue };
                let least_ms = if is_renewed {
                    back_ms + 2 * HEARTBEAT_PERIOD_MS
                } else {
                    since_ms.max(back_ms) + copy.left_ms
                };
                assert!(until_ms >= least_ms, "{kind:?}, {away_ms}, {row:?}");
            }
        }
    }
}

fn page(name: &str) -> String {
    std::fs::read_to_string(format!("{}/../{name}", env!("CARGO_MANIFEST_DIR"))).unwrap()
}

#[test]
fn the_manual_has_the_times_of_each_kind() {
    use WorkerKind::*;
    let manual = page("docs/failures.md") + &page("docs/consumer-failures.md");
    let words = |ms: i64| match ms {
        DAY_MS => "a day".to_owned(),
        240_000 => "four minutes".to_owned(),
        120_000 => "two minutes".to_owned(),
        _ => format!("{} s", ms / 1_000),
    };
    assert_eq!(Session.times(), Work.times(), "they share a row");
    let rows = [
        ("| The sidecar renews it. | up to", MANAGED_GRACE_MS),
        ("| The worker chose its duration. | up to", PLAIN_GRACE_MS),
        ("| A library, Celery or another [session]", Session.times().return_after_loss_ms),
        ("| `waybill work` |", Work.times().return_after_loss_ms),
        ("| A gRPC push consumer |", Grpc.times().return_after_loss_ms),
        ("| A library, Celery, another session or `waybill work` |", Work.reconnect_ms(DAY_MS)),
        ("| An HTTP worker |", Polling.times().left_max_ms),
        ("| One of RocketMQ's gRPC clients |", Grpc.reconnect_ms(DAY_MS)),
    ];
    for (start, ms) in rows {
        let row = manual.lines().find(|line| line.starts_with(start)).expect(start);
        let last_cell = row.trim_end_matches('|').rsplit('|').next().unwrap();
        assert!(last_cell.contains(&format!(" {}", words(ms))), "{row} lacks {}", words(ms));
    }
}

#[test]
fn the_architecture_has_the_diagram_of_contact() {
    let absence = Absence { kind: WorkerKind::Work, since_ms: 0, restart_ms: None, is_lost: false };
    let loss = Absence { is_lost: true, ..absence };
    let comeback = Comeback { absence, sidecar_ms: None, back_ms: 0 };
    let states = [
        ("Present", Contact::Present),
        ("Unreachable", Contact::Away(absence)),
        ("Lost", Contact::Away(loss)),
        ("Returned", Contact::Returned(comeback)),
    ];
    let events = [
        ("its sidecar is away", ContactEvent::Absence(absence)),
        ("its sidecar loses it", ContactEvent::Absence(loss)),
        ("it is heard", ContactEvent::Return(comeback)),
        ("no lease depends on it", ContactEvent::Dismissal),
        ("the others are overdue", ContactEvent::Tick { now_ms: DAY_MS }),
    ];
    let mut lines = BTreeSet::new();
    for (from, state) in states {
        for (label, event) in events {
            let (to, _) = states.iter().find(|(_, other)| *other == state.after(event)).unwrap();
            if from != *to {
                lines.insert(format!("  {from} --> {to}: {label}\n"));
            }
        }
    }
    let diagram = format!("```mermaid\nstateDiagram-v2\n{}```", String::from_iter(lines));
    assert!(page("docs/internals.md").contains(&diagram), "docs/internals.md needs:\n{diagram}");
}
