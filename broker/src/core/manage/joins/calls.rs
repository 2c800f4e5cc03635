//! The stored calls of an ended join: matches those of a later run with them, or lists them.

use std::sync::Arc;

use serde_json::Value;
use waybill_protocol::internal::joins::{
    GivenCalls, JoinPart, JoinStage, JoinView, Reading, split_namespace,
};

use super::steps::{PAGE_BYTES, ParentDelivery, no_calls};
use crate::core::manage::Manager;
use crate::core::state::joins::{Join, Matching};
use crate::error::BrokerError;

/// What follows from one batch of a run's calls.
enum Verdict {
    /// The index of each call's child.
    Order(Vec<u32>),
    /// The stage that the run gets in place of the children.
    Stage(JoinStage),
}

/// The calls of one part.
enum StoredCalls {
    Found {
        first: u32,
        calls: Vec<Value>,
        bytes: u32,
    },
    /// Brokers up to 0.5.0 dropped the calls once all children had succeeded.
    Dropped,
    Damaged,
}

fn other_calls(name: &str, difference: &str) -> Verdict {
    Verdict::Stage(JoinStage::Failed(format!(
        "the calls of join {name} differ from those of an earlier run: {difference}; make the same \
         calls in every run, or have them made once (give gather a function, or use --with-calls \
         or withCalls), and then redrive the job"
    )))
}

impl Manager {
    /// Returns what a join needs next, and what `reading` asks about its calls.
    pub(crate) async fn read_join(
        &self,
        parent: &ParentDelivery,
        name: &str,
        from: u32,
        reading: Reading,
    ) -> Result<JoinView, BrokerError> {
        if let Some(given) = reading.given {
            return self.view_matched(parent, name, given).await;
        }
        let mut view = self.view_join(parent, name, from).await?;
        if reading.with_calls {
            self.add_calls((parent, name), from, &mut view).await?;
        }
        Ok(view)
    }

    async fn view_matched(
        &self,
        parent: &ParentDelivery,
        name: &str,
        given: GivenCalls,
    ) -> Result<JoinView, BrokerError> {
        let begun = self.with_join((parent, name), |join| join.matching.clone())?.flatten();
        let begun = begun.filter(|(pop_ms, _)| given.first > 0 && *pop_ms == parent.pop_time_ms());
        // A view takes time in proportion to the join, so only the first and last batch get one.
        let mut page = None;
        let matching = if let Some((_, matching)) = begun {
            matching
        } else {
            let view = self.view_join(parent, name, 0).await?;
            if !matches!(view.stage, JoinStage::Over { .. }) {
                return Ok(view);
            }
            page = Some(view);
            let matching = Arc::default();
            let entry = (parent.pop_time_ms(), Arc::clone(&matching));
            self.with_join((parent, name), |join| join.matching = Some(entry))?;
            matching
        };
        let outline = self.with_join((parent, name), |join| JoinView {
            queue: join.row.queue.clone(),
            prefix: join.row.prefix.clone(),
            count: join.row.count,
            ended: join.ended(),
            ..JoinView::default()
        })?;
        let outline = outline.unwrap_or_default();
        let verdict = {
            let mut matching = matching.lock().await;
            self.match_batch((parent, name), &outline, &mut matching, given).await?
        };
        if !matches!(verdict, Verdict::Stage(JoinStage::Matching { .. })) {
            self.with_join((parent, name), |join| join.matching = None)?;
        }
        let mut order = match verdict {
            Verdict::Order(order) => order,
            Verdict::Stage(stage) => return Ok(JoinView { stage, ..outline }),
        };
        if order.is_sorted() {
            order.clear();
        }
        let view = match page {
            Some(view) => view,
            None => self.view_join(parent, name, 0).await?,
        };
        Ok(JoinView { order, ..view })
    }

    /// Adds a batch of calls, and as many stored ones. So no request reads the whole join.
    async fn match_batch(
        &self,
        (parent, name): (&ParentDelivery, &str),
        join: &JoinView,
        matching: &mut Matching,
        given: GivenCalls,
    ) -> Result<Verdict, BrokerError> {
        if given.count != join.count {
            let difference = format!("there are {} in place of {}", given.count, join.count);
            return Ok(other_calls(name, &difference));
        }
        if given.queue != join.queue && join.count > 0 {
            let new = split_namespace(&given.queue).1;
            let old = split_namespace(&join.queue).1;
            return Ok(other_calls(name, &format!("their queue is {new} in place of {old}")));
        }
        // Any other batch is a repeat, or follows one that a restart has lost.
        if given.first == matching.given() {
            matching.add_given(&given.calls);
        }
        while matching.stored() < matching.given() {
            match self.stored_calls((parent, name), matching.stored()).await? {
                StoredCalls::Found { calls, .. } => matching.add_stored(&calls),
                StoredCalls::Dropped => return Ok(Verdict::Order(Vec::new())),
                StoredCalls::Damaged => {
                    return Ok(Verdict::Stage(JoinStage::Failed(no_calls(name))));
                }
            }
        }
        if matching.given() < join.count {
            return Ok(Verdict::Stage(JoinStage::Matching { matched: matching.given() }));
        }
        Ok(match matching.order(&join.prefix) {
            Ok(order) => Verdict::Order(order),
            Err(difference) => other_calls(name, &difference),
        })
    }

    /// Adds the calls of the children on a page, which ends early if those are large.
    async fn add_calls(
        &self,
        (parent, name): (&ParentDelivery, &str),
        from: u32,
        view: &mut JoinView,
    ) -> Result<(), BrokerError> {
        let JoinStage::Over { children, next } = &mut view.stage else { return Ok(()) };
        let mut page_bytes = 0;
        while view.calls.len() < children.len() {
            let index = from.saturating_add(view.calls.len() as u32);
            if page_bytes >= PAGE_BYTES {
                children.truncate(view.calls.len());
                *next = Some(index);
                break;
            }
            let StoredCalls::Found { first, calls, bytes } =
                self.stored_calls((parent, name), index).await?
            else {
                view.stage = JoinStage::Failed(no_calls(name));
                break;
            };
            let lacking = children.len() - view.calls.len();
            view.calls.extend(calls.into_iter().skip((index - first) as usize).take(lacking));
            page_bytes += u64::from(bytes);
        }
        Ok(())
    }

    /// Reads the part that has the call with this index.
    async fn stored_calls(
        &self,
        join: (&ParentDelivery, &str),
        index: u32,
    ) -> Result<StoredCalls, BrokerError> {
        let find =
            |join: &mut Join| join.parts.iter().find(|part| part.calls.contains(&index)).cloned();
        let Some(part) = self.with_join(join, find)?.flatten() else {
            return Ok(StoredCalls::Dropped);
        };
        Ok(match self.read_part(part.offset).await? {
            Some(JoinPart::Calls { calls, .. }) if calls.is_empty() => StoredCalls::Dropped,
            Some(JoinPart::Calls { calls, .. }) if calls.len() == part.calls.len() => {
                StoredCalls::Found { first: part.calls.start, calls, bytes: part.bytes }
            }
            _ => StoredCalls::Damaged,
        })
    }

    /// Returns `None` if the job of the delivery has no join with that name.
    fn with_join<T>(
        &self,
        (parent, name): (&ParentDelivery, &str),
        action: impl FnOnce(&mut Join) -> T,
    ) -> Result<Option<T>, BrokerError> {
        let (mut table, number) = self.lock_parent(parent)?;
        Ok(number.and_then(|number| table.joins.get_mut(&(number, name.to_owned()))).map(action))
    }
}
