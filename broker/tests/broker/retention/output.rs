//! The output of jobs takes no other message's place, and ages like any message.

use super::*;
use crate::jobs::output::{read, write};
use crate::support::Got;

const LOG_BYTES: u64 = 12 * SEGMENT;

async fn bounded_log() -> Rig {
    let rig = Rig::with(|config| {
        small(config);
        config.log_bytes_max = LOG_BYTES;
    });
    rig.topic("t", 1).await;
    rig.topic("backlog", 1).await;
    rig.group("g").await;
    rig
}

async fn running(rig: &Rig, id: &str) -> Got {
    rig.send("t", id).await;
    rig.pop("g", "t", 1, HOUR).await.remove(0)
}

/// Lets new jobs write until one keeps nothing. Returns the bytes of the writes that were kept.
async fn flood_output(rig: &Rig) -> u64 {
    let text = "x".repeat(30_000);
    let mut kept = 0;
    for number in 0..200 {
        let got = running(rig, &format!("loud-{number}")).await;
        let mut from = 0;
        while write(rig, &got, from, &text).await.is_none() {
            from += text.len() as u64;
        }
        rig.ack("g", "t", &got.handle).await;
        rig.clock.advance(2_000);
        kept += from;
        if from == 0 {
            break;
        }
    }
    kept
}

#[tokio::test]
async fn output_keeps_to_its_share_across_a_restart_and_ages() {
    let rig = bounded_log().await;
    let kept = flood_output(&rig).await;
    assert!((LOG_BYTES / 10..=LOG_BYTES / 8).contains(&kept), "{kept}");
    let rig = rig.reopen();
    let got = running(&rig, "after").await;
    assert!(write(&rig, &got, 0, &"x".repeat(30_000)).await.is_some());
    assert!(read(&rig, "after").await.ends_with('…'));
    rig.ack("g", "t", &got.handle).await;

    fill(&rig, "backlog", 0, 15).await;
    rig.clock.advance(73 * HOUR);
    assert!(dropped(&rig).await > 0);
    let got = running(&rig, "later").await;
    assert_eq!(write(&rig, &got, 0, &"x".repeat(100_000)).await, None);
}

#[tokio::test]
async fn output_pushes_no_backlog_out_of_the_log() {
    let rig = bounded_log().await;
    fill(&rig, "backlog", 0, 108).await;
    assert_eq!(dropped(&rig).await, 0);
    flood_output(&rig).await;
    assert_eq!(dropped(&rig).await, 0);
    assert_eq!(bounds(&rig, "backlog").await, (0, 108));
}
