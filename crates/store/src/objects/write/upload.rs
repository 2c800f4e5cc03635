//! Puts written records as chunks, several at a time, and confirms them in order.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::stream::{FuturesOrdered, StreamExt};
use tokio::time::{Instant, sleep_until};

use super::outbox::{Backlog, Draft};
use super::pace::Pace;
use crate::objects::client::{Client, HEDGE_AFTER};
use crate::objects::format::{Chunk, Format, Seal};
use crate::objects::journal::Note;
use crate::objects::link::Link;
use crate::objects::names;
use crate::objects::tasks::blocking;

/// The number of recent puts whose durations set the time for hedging.
const SAMPLES: usize = 64;
/// Hedging a put sooner would gain little.
const HEDGE_AFTER_MIN: Duration = Duration::from_millis(50);

/// A chunk that is stored, though earlier ones may not be.
struct StoredChunk {
    note: Note,
    started: Instant,
    took: Duration,
}

/// Puts chunks until the epoch is sealed, by this owner or by another.
pub(crate) async fn run(link: Arc<Link>) {
    let (options, outbox, client) = (&link.options, &link.outbox, link.client.without_deadline());
    let mut puts = FuturesOrdered::new();
    let mut durations = VecDeque::new();
    let mut next_heartbeat = Instant::now();
    let mut pace = Pace::new(options.put_interval, next_heartbeat);
    let mut has_records = false;
    loop {
        let (now, closed) = (Instant::now(), outbox.closed.load(Ordering::Acquire));
        let is_last_put = !puts.is_empty() && puts.len() + 1 == options.puts_in_flight;
        let bytes_min = if is_last_put { pace.last_put_bytes_min() } else { None };
        // The lock below orders this before every later record.
        outbox.early_bytes.store(bytes_min.unwrap_or(pace.early_bytes), Ordering::Relaxed);
        let backlog = outbox.backlog(&outbox.drafts.lock());
        let due = match backlog {
            _ if puts.len() >= options.puts_in_flight => None,
            Backlog::Empty if !puts.is_empty() => None,
            Backlog::Empty if closed => return seal(&link, &client).await,
            Backlog::Empty => Some(next_heartbeat),
            Backlog::Small if bytes_min.is_some() => None,
            Backlog::Small => Some(pace.next_put.min(next_heartbeat)),
            Backlog::Large => Some(now),
        };
        if due.is_some_and(|due| due <= now) {
            let draft = outbox.drafts.lock().pop_front();
            if let Some(draft) = &draft {
                pace.on_put(draft.records.len(), now);
                has_records = true;
            } else {
                pace.on_heartbeat();
            }
            next_heartbeat = now + options.heartbeat;
            // Times in rows refer to the clock of the last owner that wrote records.
            let time_ms = if has_records { options.clock.now_ms() } else { 0 };
            let chunk = begin(&link, draft.unwrap_or_default(), now, time_ms);
            // In the one WAL of a database, an early duplicate would only take a connection.
            let is_serial = client.tuning().bulk_delays_chunks;
            let hedge_after = if is_serial { HEDGE_AFTER } else { hedge_after(&durations) };
            puts.push_back(put(&client, chunk, hedge_after));
            continue;
        }
        tokio::select! {
            biased;
            Some(stored) = puts.next() => {
                let Some(stored) = stored else {
                    return link.update(|progress| progress.fenced = true);
                };
                durations.push_front(stored.took);
                durations.truncate(SAMPLES);
                let bytes = stored.note.extent().map_or(0, |extent| extent.len);
                pace.on_stored(bytes, stored.took);
                if outbox.drafts.lock().is_empty() {
                    pace.linger(bytes, Instant::now());
                }
                confirm(&link, &stored);
            }
            () = outbox.changed.notified() => {}
            () = sleep_until(due.unwrap_or(now)), if due.is_some() => {}
        }
    }
}

/// Returns the time after which a put is slow: a margin above the 95th percentile.
fn hedge_after(durations: &VecDeque<Duration>) -> Duration {
    let with_margin = |took: &Duration| *took * 5 / 4;
    // A quick store needs no sorting.
    if durations.iter().max().is_some_and(|longest| with_margin(longest) <= HEDGE_AFTER_MIN) {
        return HEDGE_AFTER_MIN;
    }
    let mut sorted = Vec::from(durations.clone());
    sorted.sort_unstable();
    let usual = sorted.get(sorted.len() * 95 / 100);
    usual.map_or(HEDGE_AFTER, |usual| with_margin(usual).clamp(HEDGE_AFTER_MIN, 2 * HEDGE_AFTER))
}

/// By default, a client has given up on a send that takes this long.
const SLOW_PUT: Duration = Duration::from_secs(3);

/// Assigns the next number to a draft.
fn begin(
    link: &Link,
    Draft { segment, position, records }: Draft,
    now: Instant,
    time_ms: i64,
) -> Chunk {
    link.update(|progress| {
        progress.begun += 1;
        progress.waiting_since.get_or_insert(now);
    });
    let progress = link.progress();
    Chunk {
        epoch: link.claim.epoch,
        number: progress.begun,
        writer: link.claim.writer,
        time_ms,
        confirmed: progress.confirmed,
        segment,
        position,
        records: records.into(),
    }
}

/// Stores a chunk. Returns `None` if another object has its number.
async fn put(client: &Client, chunk: Chunk, hedge_after: Duration) -> Option<StoredChunk> {
    let (started, name) = (Instant::now(), names::chunk(chunk.epoch, chunk.number));
    let (note, bytes) = (Note::of(&chunk), chunk.encode());
    drop(chunk);
    let conflict = client.create(&name, bytes, Some(hedge_after)).await.ok()?;
    conflict.is_none().then(|| StoredChunk { note, started, took: started.elapsed() })
}

fn confirm(link: &Link, stored: &StoredChunk) {
    let (now, note) = (Instant::now(), stored.note);
    // This comes first, so that readers and checkpoints find every confirmed chunk.
    if let Some(extent) = note.extent() {
        // The committer writes it before it answers. Blocking here would cost a change of threads.
        link.journal.add(note);
        link.cache.lock().add_chunk(note.segment, extent, now);
    } else {
        blocking(|| link.journal.record(note));
    }
    link.client.stats().chunk_time += now - stored.started;
    link.update(|progress| {
        progress.confirmed += 1;
        if note.time_ms != 0 {
            progress.time_ms = note.time_ms;
        }
        progress.durable = note.extent().map_or(progress.durable, |extent| extent.end());
        progress.waiting_since = (progress.begun > progress.confirmed).then_some(now);
        let is_slow = now - stored.started >= SLOW_PUT;
        progress.slow_since = is_slow.then(|| progress.slow_since.unwrap_or(now));
    });
}

/// Ends the epoch, so that a peer need not wait for heartbeats to stop.
async fn seal(link: &Link, client: &Client) {
    let seal = Seal { writer: link.claim.writer, by_epoch: link.claim.epoch };
    let (epoch, number) = (link.claim.epoch, link.progress().begun + 1);
    // A successor's seal at this number is just as good.
    let sealed = client.create(&names::chunk(epoch, number), seal.encode(), None).await.is_ok();
    blocking(|| link.journal.record(Note::seal(epoch, number)));
    link.update(|progress| progress.sealed = sealed);
}
