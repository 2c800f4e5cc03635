//! Every kind of damage to every kind of file, after clean stops and kills.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fs;

use proptest::prelude::*;
use proptest::sample::Index;

use super::rig::*;
use crate::support::log_files;

const STOPS: [Stop; 3] = [Stop::Closed, Stop::Killed, Stop::KilledAsync];

/// A harm whose position is still to be fitted to a file.
fn harm() -> impl Strategy<Value = (Index, Harm)> {
    let at = || prop_oneof![4 => any::<u64>(), 1 => 0..80u64];
    let harm = prop_oneof![
        4 => (at(), 0..8u8).prop_map(|(at, bit)| Harm::Flip { at, bit }),
        2 => (at(), 1..5000usize).prop_map(|(at, bytes)| Harm::Zero { at, bytes }),
        2 => at().prop_map(|at| Harm::Cut { at }),
        1 => Just(Harm::Remove),
    ];
    (any::<Index>(), harm)
}

fn fit(harm: Harm, len: u64) -> Harm {
    let len = len.max(1);
    match harm {
        Harm::Flip { at, bit } => Harm::Flip { at: at % len, bit },
        Harm::Zero { at, bytes } => Harm::Zero { at: at % len, bytes },
        Harm::Cut { at } => Harm::Cut { at: at % len },
        Harm::Remove => Harm::Remove,
    }
}

#[test]
fn a_store_serves_everything_or_says_what_it_lacks() {
    // Small messages put the damage into headers and rows, and large ones fill several segments.
    let shapes = [(2, 20, false), (3, 20_000, false), (4, 20_000, true)];
    let specimens: Vec<_> = STOPS
        .into_iter()
        .flat_map(|stop| shapes.map(|(rounds, bytes, cut)| Specimen::new(stop, rounds, bytes, cut)))
        .collect();
    let cases = std::env::var("WAYBILL_DAMAGE_CASES").map_or(400, |it| it.parse().unwrap());
    let config = ProptestConfig { cases, failure_persistence: None, ..ProptestConfig::default() };
    let outcomes = RefCell::new(BTreeMap::new());
    proptest!(config, |(
        number in 0..specimens.len(),
        to_log in prop::collection::vec(harm(), 0..3),
        to_other in prop::option::of(harm()),
        without_index in prop::bool::weighted(0.2),
    )| {
        let specimen = &specimens[number];
        let (log, mut others): (Vec<_>, Vec<_>) =
            specimen.files().into_iter().partition(|file| file.starts_with("log"));
        // Without this file, a lost end of the log may look like an unfinished write.
        others.retain(|file| to_log.is_empty() || !file.ends_with("confirmed"));
        let dir = specimen.copy();
        let harms = to_log.iter().map(|it| (&log, it));
        let harms = harms.chain(to_other.iter().map(|it| (&others, it)));
        let mut applied = Vec::new();
        for (files, (file, harm)) in harms {
            let file = file.get(files);
            let harm = fit(*harm, specimen.used_len(file));
            harm.apply(&dir.path().join(file));
            applied.push((file, harm));
        }
        println!("specimen {number}: {applied:?}, without index: {without_index}");
        if without_index {
            fs::remove_dir_all(dir.path().join("index")).unwrap();
        }
        let (outcome, _) = judge(specimen, dir.path());
        prop_assert!(outcome == Outcome::ServesEverything || !to_log.is_empty());
        *outcomes.borrow_mut().entry(outcome).or_insert(0) += 1;
    });
    assert_eq!(outcomes.borrow().len(), 3, "every outcome occurs: {outcomes:?}");
}

#[test]
fn damage_that_only_a_rebuild_of_the_index_meets_refuses_the_second_start() {
    let specimen = Specimen::new(Stop::Closed, 4, 20_000, true);
    let dir = specimen.copy();
    let segments = log_files(dir.path());
    Harm::Remove.apply(&segments.last().unwrap().1);
    Harm::Flip { at: 32, bit: 0 }.apply(&dir.path().join("log/00000000000000065536.log"));
    Harm::Flip { at: 0, bit: 0 }.apply(&dir.path().join("index/tables/2"));
    assert_eq!(judge(&specimen, dir.path()).0, Outcome::Refuses);
}

#[test]
fn a_header_that_has_lost_only_a_zero_is_not_foreign() {
    let specimen = Specimen::new(Stop::Closed, 3, 20_000, false);
    let dir = specimen.copy();
    let blank = log_files(dir.path()).pop().unwrap().1;
    let start = &fs::read(&blank).unwrap()[..24];
    let mut headers = (1..u32::MAX).map(|seed| {
        let covered = [start, &seed.to_le_bytes()].concat();
        [&covered[..], &crc32c::crc32c(&covered).to_le_bytes()].concat()
    });
    fs::write(&blank, &headers.find(|header| header[31] == 0).unwrap()[..31]).unwrap();
    let (_, findings) = judge(&specimen, dir.path());
    assert!(findings.lost_offsets.is_empty(), "{findings:?}");
}

#[test]
#[ignore = "takes minutes; make soak runs it"]
fn every_byte_of_a_small_store() {
    for stop in STOPS {
        let specimen = Specimen::new(stop, 1, 20, false);
        for file in specimen.files() {
            let flips = (0..specimen.used_len(&file))
                .flat_map(|at| [Harm::Flip { at, bit: (at % 8) as u8 }, Harm::Cut { at }]);
            for harm in flips.chain([Harm::Remove]) {
                let dir = specimen.copy();
                harm.apply(&dir.path().join(&file));
                println!("{stop:?} {file:?} {harm:?}");
                let (outcome, findings) = judge(&specimen, dir.path());
                assert!(outcome == Outcome::ServesEverything || file.starts_with("log"));
                if let Harm::Flip { .. } = harm {
                    let lost = findings.lost_offsets.iter().map(|(_, lost)| lost.end - lost.start);
                    assert!(lost.sum::<u64>() <= 1, "one bit costs one message: {findings:?}");
                }
            }
        }
    }
}
