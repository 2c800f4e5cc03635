//! The table of load shapes in bench/SLOTS.md, and its bars.

mod harm;
mod model;

use std::fmt::Write;

use waybill_protocol::remoting::Slots;

use self::model::{Job, QUEUES, TRIP_MS, ideal, run};

const THREADS: [usize; 5] = [1, 4, 20, 64, 200];
const WORK_MS: [i64; 6] = [1, 50, 900, 3_000, 10_000, 120_000];
/// The rounds of a backlog, and the number of bursts.
const ROUNDS: usize = 5;
/// Added to each stretch of work on both sides of a ratio, or one round trip would decide it.
const SLACK_MS: i64 = 100 * TRIP_MS;
/// The generated part of the page follows the first such line.
const RULE: &str = "|---|---|---|---|---|---|---|\n";

#[derive(Clone, Copy, Debug)]
enum Arrivals {
    Backlog,
    /// As many jobs as threads, after each rest.
    Bursts,
    /// Ten jobs that overlap a little, and then one burst.
    Trickle,
    /// At random times and of random lengths, for four fifths of the threads.
    Random,
}

const ARRIVALS: [Arrivals; 4] =
    [Arrivals::Backlog, Arrivals::Bursts, Arrivals::Trickle, Arrivals::Random];

fn plain(count: usize, sent_ms: i64, work_ms: i64) -> Vec<Job> {
    vec![Job { sent_ms, work_ms, stream: None }; count]
}

fn jobs(arrivals: Arrivals, threads: usize, work_ms: i64, is_ordered: bool) -> Vec<Job> {
    let mut jobs = Vec::new();
    match arrivals {
        Arrivals::Backlog => jobs = plain(ROUNDS * threads, 0, work_ms),
        Arrivals::Bursts => {
            for round in 0..ROUNDS as i64 {
                jobs.extend(plain(threads, round * (4 * work_ms + 4_000), work_ms));
            }
        }
        Arrivals::Trickle => {
            jobs.extend((0..10).flat_map(|number| plain(1, number * work_ms * 19 / 20, work_ms)));
            jobs.extend(plain(threads, 11 * work_ms + 4_000, work_ms));
        }
        Arrivals::Random => {
            let mut state = threads as u64;
            let mut below = |end: i64| {
                state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
                (state >> 33) as i64 % end
            };
            for _ in 0..4 * threads {
                jobs.extend(plain(1, below(5 * work_ms), 1 + below(2 * work_ms)));
            }
            jobs.sort_by_key(|job| job.sent_ms);
        }
    }
    for (number, job) in jobs.iter_mut().enumerate() {
        job.stream = is_ordered.then(|| number % threads);
    }
    jobs
}

/// Returns the time during which any job was unfinished.
fn busy_ms(jobs: &[Job], ends: &[i64]) -> f64 {
    let (mut busy, mut until) = (0, 0);
    for (job, end) in jobs.iter().zip(ends) {
        let end = until.max(end + SLACK_MS);
        busy += end - until.max(job.sent_ms);
        until = end;
    }
    busy as f64
}

/// Adds the rows of one worker to the table, and returns the shapes that miss a bar.
fn one_worker(table: &mut String, arrivals: Arrivals, is_ordered: bool) -> Vec<String> {
    let mut misses = Vec::new();
    let order = if is_ordered { "ordered" } else { "plain" };
    for work_ms in WORK_MS {
        write!(table, "| {arrivals:?}, {order} | {} s |", work_ms as f64 / 1e3).unwrap();
        for threads in THREADS {
            let jobs = jobs(arrivals, threads, work_ms, is_ordered);
            let best = busy_ms(&jobs, &ideal(&jobs, threads, &[0]));
            let [auto, unlimited, exact] = [Slots::Auto, Slots::Unlimited, Slots::Exact(threads)]
                .map(|slots| busy_ms(&jobs, &run(&jobs, slots, threads, &[0])) / best);
            write!(table, " {auto:.2} {unlimited:.2} {exact:.2} |").unwrap();
            // The ideal fills all threads at once. A client's receives take one pop after the other.
            let filling_ms = (threads / QUEUES) as i64 * TRIP_MS;
            let is_bound_by_pops = is_ordered && 10 * filling_ms > work_ms + SLACK_MS;
            let bar = if is_bound_by_pops { 1.15 } else { 1.1 };
            // Threads beyond 64 have to be proved first.
            let auto_bar = if threads <= 64 { 1.08 } else { 1.65 };
            if auto > auto_bar * unlimited || exact > (1.01 * unlimited).max(bar) {
                misses.push(format!("{arrivals:?} {order} {work_ms} ms {threads} threads"));
            }
        }
        table.push('\n');
    }
    misses
}

/// Adds the rows of a backlog of 20 rounds that three more workers join.
fn late_workers(table: &mut String) {
    for (work_ms, late_ms) in [(900, 450), (10_000, 0), (10_000, 5_000), (120_000, 60_000)] {
        let [late_s, work_s] = [late_ms, work_ms].map(|ms| ms as f64 / 1e3);
        write!(table, "| Three join after {late_s} s | {work_s} s |").unwrap();
        for threads in THREADS {
            let (jobs, joins) = (plain(20 * threads, 0, work_ms), [0, late_ms, late_ms, late_ms]);
            let best = busy_ms(&jobs, &ideal(&jobs, threads, &joins));
            let [auto, unlimited, exact] = [Slots::Auto, Slots::Unlimited, Slots::Exact(threads)]
                .map(|slots| busy_ms(&jobs, &run(&jobs, slots, threads, &joins)) / best);
            write!(table, " {auto:.2} {unlimited:.2} {exact:.2} |").unwrap();
            assert!(exact <= 1.1, "{table}");
        }
        table.push('\n');
    }
}

#[test]
fn every_shape_meets_its_bars_and_the_docs_have_the_table() {
    let (mut table, mut misses) = (String::new(), Vec::new());
    for is_ordered in [false, true] {
        for arrivals in ARRIVALS {
            misses.extend(one_worker(&mut table, arrivals, is_ordered));
        }
    }
    late_workers(&mut table);
    assert!(misses.is_empty(), "{table}{misses:#?}");
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../bench/SLOTS.md");
    let page = std::fs::read_to_string(path).unwrap();
    let (head, rows) = page.split_once(RULE).unwrap();
    if std::env::var_os("WAYBILL_WRITE_DOCS").is_some() {
        std::fs::write(path, format!("{head}{RULE}{table}")).unwrap();
    } else {
        assert_eq!(rows, table, "bench/SLOTS.md is outdated, and says how to write it");
    }
}

#[test]
fn a_quick_job_beside_long_ones_begins_within_ten_seconds() {
    for (threads, workers) in [(4, 1), (20, 1), (64, 1), (20, 3), (64, 3)] {
        for earlier_ms in [1, 900, 4_000, 60_000] {
            let mut jobs = jobs(Arrivals::Trickle, 0, earlier_ms, false);
            let sent_ms = 9 * earlier_ms;
            jobs.extend(plain(workers * threads * 3 / 4, sent_ms, 600_000));
            jobs.extend(plain(1, sent_ms + 1, 1));
            let ends = run(&jobs, Slots::Auto, threads + 1, &vec![0; workers]);
            let waited = ends.last().unwrap() - sent_ms;
            assert!(waited < 10_000, "{workers} × {threads} after {earlier_ms} ms: {waited}");
        }
    }
}

#[test]
fn busy_message_groups_leave_slots_to_others() {
    let job = |sent_ms, work_ms, stream| Job { sent_ms, work_ms, stream: Some(stream) };
    let mut jobs: Vec<_> = (0..400).map(|number| job(0, 120_000, number / 40)).collect();
    jobs.extend((10..20).map(|stream| job(10_000, 1, stream)));
    for slots in [Slots::Auto, Slots::Exact(20)] {
        let ends = run(&jobs, slots, 20, &[0]);
        assert!(ends[400..].iter().all(|end| *end < 11_000), "{slots}");
        assert!(ends[..400].iter().all(|end| *end < 41 * 120_000), "{slots}");
    }
}

#[test]
fn default_clients_that_join_within_seconds_share_a_backlog() {
    for joins in [[0, 5_000, 5_000, 5_000], [0, 5_100, 5_400, 5_900], [0, 6_000, 6_600, 7_500]] {
        let ends = run(&plain(400, 0, 10_000), Slots::Auto, 20, &joins);
        let took = ends.into_iter().max().unwrap();
        assert!(took <= 62_000, "{joins:?}: {took}");
    }
}

#[test]
fn a_worker_whose_jobs_have_waited_for_a_thread_leaves_the_next_backlog_to_others() {
    let jobs = [plain(30, 0, 2_000), plain(20, 100_000, 10_000)].concat();
    let ends = run(&jobs, Slots::Auto, 1, &[0, 115_000]);
    assert!(ends[30..].iter().filter(|end| **end < 140_000).count() >= 5, "{ends:?}");
}

#[test]
fn jobs_that_grow_longer_are_no_proof_of_few_threads() {
    let jobs: Vec<_> = (0..600).flat_map(|at| plain(1, at * 1_000, 1_100 + at * 50)).collect();
    let ends = run(&jobs, Slots::Auto, 64, &[0]);
    assert!(jobs.iter().zip(ends).all(|(job, end)| end - job.sent_ms - job.work_ms < 100));
}
