//! Checkpoints and results on a disk that is full, or would fill.

use waybill_protocol::job::{JobOutcome, Report};

use super::rows::{result, with_jobs};
use super::small_disk::{SMALL_SEGMENT, Site};
use super::*;
use crate::jobs::stalls::{POLLER, receive};
use crate::jobs::{checkpoint, codes, report, reports, try_report};
use crate::support::{Got, LIMIT};

async fn only_jobs(segments: u64, ratio: u64) -> Site {
    with_jobs(Site::new(segments, ratio).await).await
}

/// Starts jobs whose checkpoints take six segments, and replaces those once. Leaves enough space to
/// write them again, but not for long.
async fn crowd_with_checkpoints(site: Site) -> (Site, Vec<Got>) {
    let jobs = site.start_jobs(200).await;
    for job in jobs.iter().chain(&jobs) {
        site.until_index_keeps_up().await;
        report(&site.rig, job, checkpoint(&"c".repeat(8_000))).await;
    }
    // After this, the index keeps its size.
    let site = site.restart();
    site.send("kept", 1, &[]).await;
    site.crowd(15 * SMALL_SEGMENT);
    (site, jobs)
}

#[tokio::test]
async fn large_checkpoints_cost_no_unfinished_message() {
    if objects::is_on() {
        return;
    }
    for ratio in [95, 60] {
        let site = only_jobs(80, ratio).await;
        site.burst("kept", 1, &[]).await;
        let (site, _) = crowd_with_checkpoints(site).await;
        assert!(site.rig.broker.truncate_log().await.unwrap().dropped > 0, "{ratio}");
        assert_eq!(site.consume("kept").await, 2, "{ratio}");
    }
}

#[tokio::test]
async fn a_truncation_is_abandoned_when_the_disk_fills_and_jobs_still_end() {
    if objects::is_on() {
        return;
    }
    let (site, jobs) = crowd_with_checkpoints(only_jobs(80, 95).await).await;
    let error = site.fill_during(site.rig.broker.truncate_log()).await.unwrap_err().to_string();
    assert!(error.contains("the disk is full"), "{error}");
    assert!(site.store().reserved_space().spare > 0);
    report(&site.rig, &jobs[0], result(2)).await;
    report(&site.rig, &jobs[1], result(20_000)).await;
    site.remove_foreign_files();
    site.accepts("plain", 5).await;
    let site = site.restart();
    for job in &jobs[2..] {
        report(&site.rig, job, result(2)).await;
    }
    assert_eq!(counts(&site.rig, "g").lag, 0);
}

#[tokio::test]
async fn a_truncation_that_is_nearly_done_finishes_when_the_disk_fills() {
    if objects::is_on() {
        return;
    }
    let (site, _) = crowd_with_checkpoints(only_jobs(80, 95).await).await;
    site.fill_after_segments(6).await;
    assert!(site.rig.broker.truncate_log().await.unwrap().dropped > 6);
}

#[tokio::test]
async fn the_answer_to_a_checkpoint_waits_only_as_long_as_its_caller_allows() {
    if objects::is_on() {
        return;
    }
    let (site, jobs) = crowd_with_checkpoints(only_jobs(80, 95).await).await;
    // The log is then beyond the position at which the next pass is due, and none follows.
    assert!(site.rig.broker.truncate_log().await.unwrap().dropped > 0);
    for wait_ms in [None, Some(10)] {
        let began = std::time::Instant::now();
        for job in &jobs[..30] {
            let mut request = reports([(job, checkpoint("next"))]);
            if let Some(ms) = wait_ms {
                request.ext.set("waitMs", format!("{ms}"));
            }
            assert_eq!(codes(&site.rig.ok(request).await), [response::SUCCESS]);
        }
        let each_ms = began.elapsed().as_millis() / 30;
        assert!((wait_ms.unwrap_or(0)..900).contains(&each_ms), "{each_ms} for {wait_ms:?}");
    }
}

#[tokio::test]
async fn jobs_end_on_a_full_disk_and_large_results_leave_space_for_small_ones() {
    if objects::is_on() {
        return;
    }
    let site = with_jobs(Site::new(24, 100).await).await;
    let (rig, jobs) = (&site.rig, site.start_jobs(30).await);
    site.crowd(0);
    site.burst("kept", usize::MAX, &[]).await;
    report(rig, &jobs[0], Report { error: Some("no".into()), ..JobOutcome::Fail.into() }).await;
    report(rig, &jobs[1], result(20_000)).await;
    let mut refused = 0;
    for job in &jobs[2..] {
        if try_report(rig, job, result(20_000)).await.code != response::SUCCESS {
            report(rig, job, result(2)).await;
            refused += 1;
        }
    }
    assert!(refused > 0 && counts(rig, "g").lag == 0, "{refused}");
}

#[tokio::test]
async fn a_worker_keeps_its_job_while_its_report_waits_for_space() {
    if objects::is_on() {
        return;
    }
    let site = with_jobs(Site::new(24, 100).await).await;
    for _ in 0..4 {
        site.send("t", 100, &[]).await;
    }
    let (rig, jobs) = (&site.rig, receive(&site.rig, POLLER, HOUR).await);
    site.crowd(0);
    site.burst("kept", usize::MAX, &[]).await;
    // A lease of no length would end at once, and the next worker would lack the checkpoint.
    let release = Report { outcome: JobOutcome::Extend { invisible_ms: 0 }, ..checkpoint("last") };
    let waiting = [checkpoint("next"), result(150_000), release];
    let mut writes = 0;
    for _ in 0..30 {
        rig.clock.advance(HOUR / 10);
        let end = site.store().log_end();
        let answer = rig.ok(reports(jobs.iter().zip(waiting.clone()))).await;
        assert_eq!(codes(&answer), [response::SERVICE_NOT_AVAILABLE; 3]);
        writes += usize::from(site.store().log_end() > end);
    }
    assert_eq!(writes, 5, "a lease is renewed once half of it has passed");
    assert_eq!(counts(rig, "g").in_flight, 3, "the fourth worker is silent");
    assert_eq!(try_report(rig, &jobs[3], checkpoint("late")).await.code, response::NO_MESSAGE);
    site.remove_foreign_files();
    site.accepts("plain", 1).await;
    assert_eq!(codes(&rig.ok(reports(jobs.iter().zip(waiting))).await), [response::SUCCESS; 3]);
}

#[tokio::test]
async fn replaced_checkpoints_are_freed_while_their_jobs_run() {
    if objects::is_on() {
        return;
    }
    let site = only_jobs(32, 90).await;
    let jobs = site.start_jobs(120).await;
    // The index takes space while it is rewritten, so a pass or a checkpoint may need a retry.
    let pass = async || {
        while site.rig.broker.truncate_log().await.is_err() || site.store().is_removing() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    // The live ones are twice the spares, and all together more than the disk.
    for (number, job) in jobs.iter().cycle().take(9 * jobs.len()).enumerate() {
        let saved = async {
            if number % 30 == 0 {
                pass().await;
            }
            let next = checkpoint(&format!("{number:08000}"));
            while try_report(&site.rig, job, next.clone()).await.code != response::SUCCESS {
                tokio::time::sleep(Duration::from_millis(5)).await;
                pass().await;
            }
        };
        tokio::time::timeout(3 * LIMIT, saved).await.expect("space for a checkpoint");
    }
}
