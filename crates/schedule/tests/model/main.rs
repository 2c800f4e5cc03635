//! Spreads jobs over brokers and topics, and compares the deliveries with one sorted list.
//!
//! - `case`: the settings and jobs of a seed
//! - `cluster`: a sidecar and brokers that decide only through the crate
//! - `list`: the rules of `docs/limits.md`, written without the crate

mod case;
mod cluster;
mod list;

use std::ops::Range;

use waybill_schedule::Rotations;

use self::case::{Random, Settings};
use self::cluster::Group;
use self::list::List;

/// Two groups with the same settings alternate at one sidecar, until all their jobs are delivered.
fn run(seed: u64) -> Result<(), String> {
    let random = &mut Random(seed);
    let settings = Settings::draw(random);
    let mut rotations = Rotations::default();
    let mut groups = [0, 1].map(|id| {
        let jobs = settings.draw_jobs(random);
        (Group::new(id, settings, jobs.clone()), List::new(settings, jobs), None)
    });
    // A topic that serves a lower level leaves its offer untaken, which others await for a second.
    let leaves_priority = settings.priority_factor.is_some_and(|factor| factor < 100);
    let idle_ms_max = if leaves_priority && settings.topics > 1 { 1_000 } else { 0 };
    let mut now_ms = 0;
    while groups.iter().any(|(_, list, _)| !list.is_empty()) {
        // A receive waits on every topic, so each has a turn in every round.
        now_ms += random.pick(&[0, 40, 150]);
        let first = random.below(settings.topics);
        for (group, list, idle_since_ms) in &mut groups {
            let in_case = |error| format!("{error}\n{settings:?}");
            let must_deliver = list.has_permitted_job(now_ms) && group.has_settled(now_ms);
            let mut has_delivered = false;
            for topic in (0..settings.topics).map(|it| (first + it) % settings.topics) {
                let batch = group.receive(now_ms, topic, &mut rotations, random);
                has_delivered |= !batch.is_empty();
                list.check(now_ms, &batch).map_err(in_case)?;
            }
            *idle_since_ms =
                idle_since_ms.or(Some(now_ms)).filter(|_| must_deliver && !has_delivered);
            if idle_since_ms.is_some_and(|since_ms| now_ms - since_ms >= idle_ms_max) {
                return Err(in_case(format!("no job begins at {now_ms}")));
            }
            if idle_since_ms.is_some() {
                list.record_untaken_offer(now_ms);
            }
            for _ in 0..random.below(3) {
                list.finish(group.finish_any(random));
            }
        }
    }
    Ok(())
}

fn check(seeds: Range<u64>) {
    for seed in seeds {
        let failure = run(seed).err();
        assert!(failure.is_none(), "seed {seed}: {}", failure.unwrap_or_default());
    }
}

/// `WAYBILL_TEST_CASES` sets the number of seeds.
#[test]
fn deliveries_follow_one_sorted_list() {
    let cases = std::env::var("WAYBILL_TEST_CASES").ok().and_then(|text| text.parse().ok());
    check(0..cases.unwrap_or(4_000));
}
