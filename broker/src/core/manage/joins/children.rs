//! Says which children to look at, and stores what the brokers have said about them.

use std::collections::BTreeMap;

use waybill_protocol::internal::joins::{JoinPart, child_id};
use waybill_protocol::job::JobRecord;

use crate::core::manage::Manager;
use crate::core::state::joins::{Join, JoinKey};
use crate::error::BrokerError;

/// A child whose state is wanted.
#[derive(Debug, Clone)]
pub(crate) struct Child {
    pub(crate) join: JoinKey,
    pub(crate) index: u32,
    pub(crate) queue: String,
    pub(crate) id: String,
    /// Whether it had been sent before the question, so that some broker must have it.
    pub(crate) was_sent: bool,
    /// The part that had its end before the question.
    part: Option<u64>,
}

/// What all brokers together say about a child.
#[derive(Debug)]
pub(crate) enum ChildFinding {
    Ended(Box<JobRecord>),
    Unfinished,
    /// A broker that may have it does not respond.
    Unknown,
}

pub(super) fn child(key: &JoinKey, of: &Join, index: u32) -> Child {
    Child {
        join: key.clone(),
        index,
        queue: of.row.queue.clone(),
        id: child_id(&of.row.prefix, index),
        was_sent: index < of.row.sent,
        part: of.ends.get(&index).map(|end| end.offset),
    }
}

impl Manager {
    /// Takes up to `max` of the children that are said to have ended.
    pub(crate) fn hinted_children(&self, max: usize) -> Vec<Child> {
        let table = &mut *self.state.joins.lock();
        let mut children = Vec::new();
        while children.len() < max
            && let Some(mut hinted) = table.hinted.first_entry()
        {
            match (hinted.get_mut().pop_first(), table.joins.get(hinted.key())) {
                (Some(index), Some(open)) => children.push(child(hinted.key(), open, index)),
                _ => drop(hinted.remove()),
            }
        }
        children
    }

    /// Takes the joins that may have missed a hint. They count as being read until the next call.
    pub(crate) fn unread_joins(&self) -> Vec<JoinKey> {
        let mut table = self.state.joins.lock();
        let keys = Vec::from_iter(std::mem::take(&mut table.unread));
        table.is_reading = !keys.is_empty();
        keys
    }

    /// Has a join read again soon.
    pub(crate) fn doubt_join(&self, key: &JoinKey) {
        let mut table = self.state.joins.lock();
        if table.joins.contains_key(key) && table.unread.insert(key.clone()) {
            self.state.joins.signals.unread.notify_one();
        }
    }

    /// Returns up to `max` sent children from the index `from` that are not known as successes.
    pub(crate) fn open_children(&self, key: &JoinKey, from: u32, max: usize) -> Vec<Child> {
        let mut table = self.state.joins.lock();
        let Some(open) =
            table.joins.get_mut(key).filter(|open| open.has_begun() && !open.row.is_too_large)
        else {
            return Vec::new();
        };
        open.is_partly_read |= open.row.sent < open.row.count;
        let open = &*open;
        let indexes = (from..open.row.sent).filter(|index| !open.has_succeeded(*index));
        indexes.take(max).map(|index| child(key, open, index)).collect()
    }

    /// Returns the first unfinished child of each join. No join can end before that one does.
    pub(crate) fn first_children(&self) -> Vec<Child> {
        let table = self.state.joins.lock();
        let first = |(key, open): (&JoinKey, &Join)| {
            let index = (0..open.row.sent).find(|index| !open.ends.contains_key(index))?;
            Some(child(key, open, index))
        };
        table.open_joins().filter_map(first).collect()
    }

    /// Adds findings to their joins. The joins that lack an answer or space are read again.
    pub(crate) async fn record_findings(
        &self,
        findings: Vec<(Child, ChildFinding)>,
    ) -> Result<(), BrokerError> {
        let topic = self.join_topic().await?;
        let mut ends: BTreeMap<JoinKey, Vec<(u32, JobRecord)>> = BTreeMap::new();
        let mut doubted = Vec::new();
        let mut result = Ok(());
        {
            let mut table = self.state.joins.lock();
            for (Child { join, index, part, .. }, finding) in findings {
                match finding {
                    ChildFinding::Ended(end) => ends.entry(join).or_default().push((index, *end)),
                    ChildFinding::Unknown => doubted.push(join),
                    // A failed child was redriven. A newer end may have overtaken this finding.
                    ChildFinding::Unfinished => {
                        if let Some(open) = table.joins.get_mut(&join)
                            && open.ends.get(&index).map(|end| end.offset) == part
                        {
                            open.ends.remove(&index);
                        }
                    }
                }
            }
            for (key, ends) in ends {
                // A wake-up follows these writes in the log, and a view waits for them.
                if let Err(error) = self.add_part(&mut table, (topic, &key), JoinPart::Ends(ends)) {
                    result = Err(error);
                    doubted.push(key);
                }
            }
        }
        doubted.dedup();
        doubted.iter().for_each(|key| self.doubt_join(key));
        result
    }
}
