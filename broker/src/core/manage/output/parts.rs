//! Turns stored chunks into the parts that a reader has not seen. Pure.
//!
//! A write whose answer was lost is stored twice. The reader's position has the bytes that it has
//! passed, so the broker needs no state to drop the repetition.

use waybill_protocol::internal::output::{OutputPage, OutputPart, OutputPosition};

use crate::rows::output::Chunk;

/// Adds what is new in the chunk at `offset` to a page, and moves the page's position past it.
pub(super) fn add(page: &mut OutputPage, offset: u64, chunk: &Chunk) {
    let position = &mut page.next;
    position.offset = offset + 1;
    let is_first = position.pop_time != chunk.pop_time_ms;
    let seen = if is_first { 0 } else { position.bytes };
    let end = chunk.end();
    if end <= seen {
        return;
    }
    position.pop_time = chunk.pop_time_ms;
    position.bytes = end;
    let repeated = usize::try_from(seen.saturating_sub(chunk.from)).unwrap_or(usize::MAX);
    // A worker that miscounts may name the middle of a character.
    let text = (repeated..=chunk.text.len()).find_map(|start| chunk.text.get(start..));
    let text = text.unwrap_or_default();
    let follows_gap = chunk.from > seen;
    match page.parts.last_mut() {
        // The record of a gap and the text after it are one part.
        Some(last) if !is_first && (!follows_gap || last.text.is_empty()) => {
            last.follows_gap |= follows_gap;
            last.text.push_str(text);
            last.end = *position;
        }
        _ => page.parts.push(OutputPart {
            attempt: chunk.attempt,
            is_first,
            follows_gap,
            text: text.to_owned(),
            end: *position,
        }),
    }
}

/// Shows that text is gone between the reader's position `after` and the start of a page.
pub(super) fn mark_loss(page: &mut OutputPage, after: OutputPosition, attempt: u32) {
    match page.parts.first_mut() {
        Some(first) => first.follows_gap = true,
        None => page.parts.push(OutputPart {
            attempt,
            is_first: after.pop_time == 0,
            follows_gap: true,
            text: String::new(),
            end: page.next,
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Reads chunks of pop time, `from` and text, with a new page after every `per_page` of them.
    fn read(chunks: &[(i64, u64, &str)], per_page: usize) -> String {
        let mut shown = String::new();
        let mut page = OutputPage::default();
        for group in chunks.chunks(per_page) {
            for &(pop_time_ms, from, text) in group {
                let chunk = Chunk { pop_time_ms, from, text: text.to_owned(), ..Chunk::default() };
                let offset = page.next.offset;
                add(&mut page, offset, &chunk);
            }
            for part in page.parts.drain(..) {
                shown += if part.is_first { "|" } else { "" };
                shown += if part.follows_gap { "…" } else { "" };
                shown += &part.text;
            }
        }
        shown
    }

    #[test]
    fn any_paging_drops_repetitions_and_shows_gaps() {
        let chunks = [
            (7, 0, "ab"),
            (7, 0, "ab"),
            (7, 0, "abé"),
            (7, 2, "é"),
            (7, 3, "éc"),
            (7, 9, ""),
            (7, 9, ""),
            (8, 0, "new"),
            (9, 5, "rest"),
        ];
        for per_page in 1..=chunks.len() {
            assert_eq!(read(&chunks, per_page), "|abéc…|new|…rest");
        }
    }
}
