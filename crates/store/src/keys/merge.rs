//! Merges sorted postings, for reads and for checkpoints.

use std::cmp::Reverse;
use std::collections::binary_heap::{BinaryHeap, PeekMut};

use super::posting::Posting;
use crate::index::IndexError;

pub(super) type Postings<'a> = Box<dyn Iterator<Item = Result<Posting, IndexError>> + 'a>;

/// Merges ascending sources, without repeating a posting.
pub(super) fn merge(
    mut sources: Vec<Postings<'_>>,
) -> impl Iterator<Item = Result<Posting, IndexError>> {
    let (mut heads, mut failure, mut last) = (BinaryHeap::new(), None, None);
    for (number, source) in sources.iter_mut().enumerate() {
        match source.next().transpose() {
            Ok(head) => heads.extend(head.map(|posting| Reverse((posting, number)))),
            Err(error) => failure = Some(error),
        }
    }
    std::iter::from_fn(move || {
        loop {
            if let Some(error) = failure.take() {
                return Some(Err(error));
            }
            let mut head = heads.peek_mut()?;
            let Reverse((posting, number)) = *head;
            match sources.get_mut(number)?.next() {
                Some(Ok(next)) => *head = Reverse((next, number)),
                Some(Err(error)) => return Some(Err(error)),
                None => drop(PeekMut::pop(head)),
            }
            if last.replace(posting) != Some(posting) {
                return Some(Ok(posting));
            }
        }
    })
}
