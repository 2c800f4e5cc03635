//! The text that jobs write.

use futures::FutureExt as _;
use waybill_protocol::internal::output::{
    DELIVERY_BYTES_MAX, OutputPage, OutputPosition, OutputQuery, OutputReceipt, OutputWrite,
    TAIL_BYTES_MAX,
};

use super::*;
use crate::transfer::Pair;

pub(crate) fn write_request(got: &Got, from: u64, text: &str) -> Command {
    command(own::WRITE_OUTPUT, &[("topic", &got.message.topic)]).with_json(&OutputWrite {
        queue_id: got.handle.queue_id.cast_unsigned(),
        offset: got.handle.offset.cast_unsigned(),
        pop_time: got.handle.pop_time,
        from,
        text: text.to_owned(),
        is_tail: false,
    })
}

async fn write_tail(rig: &Rig, got: &Got, from: u64, text: &str) -> Option<String> {
    let write = OutputWrite { is_tail: true, ..write_request(got, from, text).json().unwrap() };
    let answer = rig.ok(command(own::WRITE_OUTPUT, &[]).with_json(&write)).await;
    answer.json::<OutputReceipt>().unwrap().refusal
}

async fn is_too_late(rig: &Rig, got: &Got) -> bool {
    rig.call(write_request(got, 1_000, "late")).await.code != response::SUCCESS
}

/// Returns the reason why some of the text is not kept.
pub(crate) async fn write(rig: &Rig, got: &Got, from: u64, text: &str) -> Option<String> {
    rig.ok(write_request(got, from, text)).await.json::<OutputReceipt>().unwrap().refusal
}

async fn page(rig: &Rig, id: &str, after: OutputPosition, wait_ms: u64) -> OutputPage {
    let query = OutputQuery { message_id: id.to_owned(), after, wait_ms, ..OutputQuery::default() };
    rig.ok(query.request("g", "t")).await.json().unwrap()
}

/// Returns all output, with the attempt before each delivery and `…` for each gap.
pub(crate) async fn read(rig: &Rig, id: &str) -> String {
    read_in(rig, "t", id).await
}

pub(crate) async fn read_in(rig: &Rig, topic: &str, id: &str) -> String {
    let mut shown = String::new();
    let mut after = OutputPosition::default();
    loop {
        let query = OutputQuery { message_id: id.to_owned(), after, ..OutputQuery::default() };
        let found: OutputPage = rig.ok(query.request("g", topic)).await.json().unwrap();
        for part in found.parts {
            if part.is_first {
                shown += &format!("[{}]", part.attempt);
            }
            shown += if part.follows_gap { "…" } else { "" };
            shown += &part.text;
        }
        if !found.has_more {
            return shown;
        }
        after = found.next;
    }
}

#[tokio::test]
async fn only_the_latest_delivery_writes_and_its_text_outlasts_a_restart() {
    let rig = rig(&[], &["a", "b"]).await;
    let first = next(&rig).await;
    let other = next(&rig).await;
    write(&rig, &first, 0, "one ").await;
    write(&rig, &other, 0, "other").await;
    let rig = rig.reopen();
    write(&rig, &first, 0, "one ").await;
    report(&rig, &first, RETRY_NOW.into()).await;
    write(&rig, &first, 4, "last words").await;
    rig.clock.advance(1_000);
    let second = next(&rig).await;
    assert_ne!(rig.call(write_request(&first, 14, "stale")).await.code, response::SUCCESS);
    write(&rig, &second, 0, "two").await;
    report(&rig, &second, JobOutcome::Succeed.into()).await;
    assert_ne!(rig.call(write_request(&second, 3, "late")).await.code, response::SUCCESS);
    let rig = rig.reopen();
    assert_eq!(read(&rig, "a").await, "[1]one last words[2]two");
    assert_eq!(read(&rig, "b").await, "[1]other");
}

#[tokio::test]
async fn a_write_and_the_end_each_wake_a_reader() {
    let rig = rig(&[], &["a"]).await;
    let got = next(&rig).await;
    let mut waiting = Box::pin(page(&rig, "a", OutputPosition::default(), 20_000));
    assert!((&mut waiting).now_or_never().is_none());
    write(&rig, &got, 0, "text").await;
    let found = tokio::time::timeout(std::time::Duration::from_secs(10), waiting).await.unwrap();
    assert_eq!(found.parts[0].text, "text");
    assert!(found.is_open);
    let mut waiting = Box::pin(page(&rig, "a", found.next, 20_000));
    assert!((&mut waiting).now_or_never().is_none());
    report(&rig, &got, JobOutcome::Succeed.into()).await;
    assert!(!waiting.await.is_open);
}

#[tokio::test]
async fn no_lookup_by_position_shows_output() {
    let rig = rig(&[], &["a"]).await;
    let got = next(&rig).await;
    assert_eq!(write(&rig, &got, 0, "secret").await, None);
    let first = got.message.physical_offset;
    let mut found = Vec::new();
    for position in first..first + 4_096 {
        let code = waybill_protocol::remoting::codes::request::VIEW_MESSAGE_BY_ID;
        let answer = rig.call(command(code, &[("offset", &position.to_string())])).await;
        found.extend_from_slice(&answer.body);
    }
    assert!(!found.is_empty(), "the job itself can be viewed");
    assert!(!String::from_utf8_lossy(&found).contains("secret"));
}

#[tokio::test]
async fn a_writer_that_always_starts_at_zero_has_the_same_limit() {
    let rig = rig(&[], &["a"]).await;
    let got = next(&rig).await;
    let text = "x".repeat(32 * 1024);
    for _ in 0..DELIVERY_BYTES_MAX / text.len() as u64 {
        assert_eq!(write(&rig, &got, 0, &text).await, None);
    }
    assert!(write(&rig, &got, 0, &text).await.is_some());
}

#[tokio::test]
async fn text_beyond_the_limit_leaves_a_gap_and_the_job_succeeds() {
    let rig = rig(&[], &["a"]).await;
    let got = next(&rig).await;
    assert_eq!(write(&rig, &got, 0, "start").await, None);
    assert!(write(&rig, &got, DELIVERY_BYTES_MAX - 2, "abcd").await.is_some());
    report(&rig, &got, JobOutcome::Succeed.into()).await;
    assert_eq!(read(&rig, "a").await, "[1]start…ab…");
}

#[tokio::test]
async fn long_output_comes_in_pages_and_has_a_tail() {
    let rig = rig(&[], &["a"]).await;
    let got = next(&rig).await;
    let text = "aé€".repeat(60_000) + "the end";
    assert_eq!(write(&rig, &got, 0, &text).await, None);
    assert!(read(&rig, "a").await == format!("[1]{text}"));
    let query = OutputQuery { message_id: "a".into(), is_tail: true, ..OutputQuery::default() };
    let tail: OutputPage = rig.ok(query.request("g", "t")).await.json().unwrap();
    assert!(tail.has_earlier && !tail.has_more);
    assert!(tail.parts[0].text.ends_with("the end"));
}

#[tokio::test]
async fn output_moves_with_its_job_once_and_a_reader_goes_on() {
    let rig = rig(&[RESULTS], &["done", "failed", "open"]).await;
    for (text, outcome) in [("fine", JobOutcome::Succeed), ("broken", JobOutcome::Fail)] {
        let got = next(&rig).await;
        write(&rig, &got, 0, text).await;
        report(&rig, &got, outcome.into()).await;
    }
    let first = next(&rig).await;
    write(&rig, &first, 0, "one").await;
    let release = JobOutcome::Snooze { delay_ms: Some(0) };
    report(&rig, &first, release.into()).await;
    rig.clock.advance(1_000);
    let second = next(&rig).await;
    write(&rig, &second, 0, "seen ").await;
    let seen = page(&rig, "open", OutputPosition::default(), 0).await.next;
    // These are more chunks than one shipment has.
    for number in 0..300 {
        write(&rig, &second, 5 + number, "x").await;
    }
    report(&rig, &second, release.into()).await;
    rig.clock.advance(1_000);

    let pair = Pair::with_source(rig).await.crash_during_a_shipment().await;
    pair.transfer().await;
    let target = &pair.target;
    target.clock.advance(MINUTE);
    write(target, &next(target).await, 0, "moved").await;
    let unseen = "x".repeat(300);
    assert_eq!(read(target, "done").await, "[1]fine");
    assert_eq!(read(target, "failed").await, "[1]broken");
    assert_eq!(read(target, "open").await, format!("[1]one[1]seen {unseen}[1]moved"));
    let rest = page(target, "open", OutputPosition { offset: 0, ..seen }, 0).await;
    assert_eq!(Vec::from_iter(rest.parts.into_iter().map(|part| part.text)), [&unseen, "moved"]);
}

async fn send_again(rig: &Rig, id: &str) {
    rig.clock.advance(1_000);
    let mut header = SendMessageRequestHeader::decode_v2(&send(id, &[]).ext).unwrap();
    header.born_timestamp = rig.clock_now();
    rig.ok(Command::request(request::SEND_MESSAGE_V2).with_header(&header).with_body("x")).await;
}

#[tokio::test]
async fn a_job_has_the_output_of_its_redrives_and_none_of_an_earlier_job_with_its_id() {
    let rig = rig(&[RESULTS], &["a", "silent"]).await;
    for _ in 0..2 {
        let got = next(&rig).await;
        write(&rig, &got, 0, &"earlier".repeat(30_000)).await;
        report(&rig, &got, JobOutcome::Succeed.into()).await;
    }
    send_again(&rig, "silent").await;
    report(&rig, &next(&rig).await, JobOutcome::Succeed.into()).await;
    send_again(&rig, "a").await;
    assert_eq!(read(&rig, "a").await, "");
    let got = next(&rig).await;
    write(&rig, &got, 0, "later").await;
    report(&rig, &got, JobOutcome::Fail.into()).await;
    let query = OutputQuery { message_id: "a".into(), is_tail: true, ..OutputQuery::default() };
    let tail: OutputPage = rig.ok(query.request("g", "t")).await.json().unwrap();
    assert_eq!(tail.parts.len(), 1);
    assert!(!tail.has_earlier);
    rig.clock.advance(1_000);
    rig.redrive("g").await;
    report(&rig, &next(&rig).await, JobOutcome::Succeed.into()).await;
    assert_eq!(read(&rig, "a").await, "[1]later");
    assert_eq!(read(&rig, "silent").await, "");

    // Only the results move.
    let pair = Pair::with_source(rig).await;
    pair.transfer().await;
    assert_eq!(read(&pair.target, "a").await, "[1]later");
    assert_eq!(read(&pair.target, "silent").await, "");
}

#[tokio::test]
async fn a_cancelled_job_writes_its_cleanup_for_a_while_and_readers_may_await_it() {
    let rig = rig(&[RESULTS], &["a"]).await;
    let got = next(&rig).await;
    rig.ok(cancel("a")).await;
    let query =
        OutputQuery { message_id: "a".into(), awaits_cleanup: true, ..OutputQuery::default() };
    let is_awaited = async |rig: &Rig| {
        rig.ok(query.request("g", "t")).await.json::<OutputPage>().unwrap().is_open
    };
    assert!(is_awaited(&rig).await);
    assert!(!page(&rig, "a", OutputPosition::default(), 0).await.is_open);
    write(&rig, &got, 0, "clean").await;
    let rig = rig.reopen();
    rig.clock.advance(MINUTE);
    assert!(!is_awaited(&rig).await);
    write(&rig, &got, 5, "up").await;
    rig.clock.advance(10 * MINUTE);
    assert!(is_too_late(&rig, &got).await);
    assert_eq!(read(&rig, "a").await, "[1]cleanup");
}

#[tokio::test]
async fn the_last_delivery_of_a_failed_job_writes_until_the_redrive() {
    let rig = rig(&[RESULTS], &["a"]).await;
    let first = next(&rig).await;
    rig.clock.advance(2 * MINUTE);
    let last = next(&rig).await;
    rig.clock.advance(2 * MINUTE);
    assert!(rig.pop("g", "t", 1, MINUTE).await.is_empty());
    assert_eq!(status(&rig, "a").await.state, JobState::Failed);
    assert!(is_too_late(&rig, &first).await);
    write(&rig, &last, 0, "traceback").await;
    rig.redrive("g").await;
    assert!(is_too_late(&rig, &last).await);
    assert_eq!(read(&rig, "a").await, "[2]traceback");
}

#[tokio::test]
async fn the_tail_is_kept_beyond_the_limit_and_has_a_limit_of_its_own() {
    let rig = rig(&[], &["a"]).await;
    let got = next(&rig).await;
    let from = DELIVERY_BYTES_MAX - 2;
    let tail = "x".repeat(TAIL_BYTES_MAX as usize - 5) + "error";
    let text = format!("ab, dropped, {tail}");
    assert!(write(&rig, &got, from, &text).await.is_some());
    for _repeat in 0..4 {
        assert!(write_tail(&rig, &got, from, &text).await.is_some());
    }
    assert!(read(&rig, "a").await == format!("[1]…ab…{tail}"));
    assert!(write_tail(&rig, &got, from + text.len() as u64, "more").await.is_some());
    assert!(read(&rig, "a").await.ends_with("error…"));
}
