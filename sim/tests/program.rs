//! Tests that the simulation is deterministic and that the auditor detects the known bugs.
#![allow(missing_docs)]

use std::process::Command;

/// Runs the program. Returns its output and whether it passed.
fn sim(args: &[&str]) -> (String, bool) {
    let output = Command::new(env!("CARGO_BIN_EXE_waybill-sim"))
        .args(args)
        .output()
        .expect("the program runs");
    let code = output.status.code();
    assert!(matches!(code, Some(0 | 1)), "{code:?}: {}", String::from_utf8_lossy(&output.stderr));
    (String::from_utf8_lossy(&output.stdout).into_owned(), code == Some(0))
}

#[test]
fn a_seed_gives_the_same_trace_byte_for_byte() {
    let mut different = std::collections::BTreeSet::new();
    for seed in 0..20 {
        let seed = seed.to_string();
        let (first, _) = sim(&["--seed", &seed]);
        let (second, _) = sim(&["--seed", &seed]);
        assert!(first.lines().count() > 100, "something happens: {first}");
        assert!(first == second, "seed {seed} gave two traces");
        different.insert(first);
    }
    assert_eq!(different.len(), 20, "and another seed another one");
}

/// Each known bug, and the number of seeds from 0 within which the auditor must detect it.
const CAUGHT_WITHIN: [(&str, u64); 16] = [
    ("answered-before-durable", 40),
    ("failed-sync-ignored", 150),
    ("ack-buffered", 40),
    ("renewal-buffered", 100),
    ("old-handle-acks-new-delivery", 100),
    ("equal-deadlines-erase", 100),
    ("renewal-brings-lease-back", 40),
    ("batch-order-mixed-up", 150),
    ("one-result-for-batch", 150),
    ("moved-client-returned", 100),
    ("count-reset-by-renewal", 40),
    ("count-lost-in-crash", 40),
    ("pop-lock-dropped", 40),
    ("change-of-nothing-answered-ok", 100),
    ("order-forgotten-in-restart", 60),
    ("flip-stops-renewal", 1_000),
];

#[test]
fn every_known_bug_is_caught_in_time() {
    let traces = std::env::temp_dir().join(format!("waybill-known-bugs-{}", std::process::id()));
    let mut missed = Vec::new();
    for (bug, within) in CAUGHT_WITHIN {
        let (traces, seeds) = (traces.to_string_lossy().into_owned(), format!("0..{within}"));
        let (told, kept) = sim(&["--bug", bug, "--seeds", &seeds, "--first", "--traces", &traces]);
        let last = told.lines().last().unwrap_or_default();
        println!("{bug}: {last}");
        // A crashed run proves nothing: the auditor must name the violation.
        if kept || !told.contains("BROKEN") {
            missed.push(bug);
        }
    }
    let _ = std::fs::remove_dir_all(traces);
    assert!(missed.is_empty(), "not caught: {missed:?}");
}
