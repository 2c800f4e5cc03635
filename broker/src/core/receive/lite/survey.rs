//! Offers the waiting messages of a lite group to a survey. One of each lite topic could run.

use waybill_protocol::blocked::Blocked;
use waybill_protocol::message::properties::LITE_TOPIC;

use crate::core::ledger::{Candidate, LITE_QUEUE, Lease, Ledger, MessageRef, Survey, WorkView};
use crate::core::state::State;
use crate::core::state::candidates::ResolvedPop;
use crate::core::state::lite::group::{COUNTED_MAX, LiteProgress};
use crate::core::state::lite::group_state::LiteState;

/// A lite group's state, for reading only.
pub(in crate::core::receive) struct LiteView<'a> {
    pub(in crate::core::receive) state: &'a State,
    pub(in crate::core::receive) resolved: &'a ResolvedPop,
    pub(in crate::core::receive) lite: &'a LiteState,
}

impl WorkView for LiteView<'_> {
    fn survey(&self, ledger: &Ledger, survey: &mut Survey<'_>, id: u32, mut unread: u64) {
        let Some(queue) = ledger.queue(id).filter(|_| id == LITE_QUEUE) else { return };
        let mut rows = queue.expired() as u64;
        let names = State::active_names(self.lite);
        for name in names.iter().take(COUNTED_MAX) {
            let Some(standing) = self.standing(name) else { continue };
            let open = standing.open(ledger);
            let live = count_live(ledger, &open);
            let own_rows = ((open.len() - live) as u64).min(rows);
            let topic = self.resolved.topic.id;
            let own_unread = self.state.unread_in_lite(topic, name, &standing).min(unread);
            rows -= own_rows;
            unread -= own_unread;
            let mut successors = own_rows + own_unread;
            if live == 0 && successors > 0 {
                let first = open.first().and_then(|offset| queue.get(*offset));
                survey.offer(queue, first.map_or(Candidate::UnreadLite, Candidate::Row), 1);
                successors -= 1;
            }
            survey.waiting.add(Blocked::MessageGroup, successors);
        }
        if let Some(successors) = self.lite.uncounted_successors() {
            survey.waiting.add(Blocked::MessageGroup, successors.min(unread));
            unread = unread.saturating_sub(successors);
        } else if names.len() <= COUNTED_MAX && self.lite.readers.everyone.is_none() {
            // Nobody subscribes to the names of the remaining rows.
            survey.waiting.add(Blocked::NoConsumer, std::mem::take(&mut rows));
        }
        survey.offer(queue, Candidate::Row(&Lease::DEFERRED), rows);
        survey.offer(queue, Candidate::UnreadLite, unread);
    }

    fn survey_one(&self, ledger: &Ledger, survey: &mut Survey<'_>, message: MessageRef) {
        let MessageRef { queue: id, offset: parent } = message;
        let Some(queue) = ledger.queue(id).filter(|_| id == LITE_QUEUE) else { return };
        let Some(name) = survey.reader.property(LITE_QUEUE, parent, LITE_TOPIC) else { return };
        let Some(standing) = self.standing(&name) else { return };
        let row = queue.get(parent);
        let next = standing.position.next.parent;
        if row.is_none() && parent < next {
            return;
        }
        let open = standing.open(ledger);
        let has_predecessor = match open.first() {
            Some(first) => *first != parent || count_live(ledger, &open) > 0,
            None => self
                .state
                .lite_entries(self.resolved.topic.id, &name, next..parent, 1)
                .is_ok_and(|(earlier, _)| !earlier.is_empty()),
        };
        let readers = &self.lite.readers;
        if has_predecessor {
            survey.waiting.add(Blocked::MessageGroup, 1);
        } else if readers.everyone.is_none() && readers.subscribers(&name).is_empty() {
            survey.waiting.add(Blocked::NoConsumer, 1);
        } else {
            survey.offer(queue, row.map_or(Candidate::UnreadLite, Candidate::Row), 1);
        }
    }
}

impl LiteView<'_> {
    fn standing(&self, name: &str) -> Option<LiteProgress> {
        // An unreadable index fails the store, which is reported elsewhere.
        self.state.standing(&self.resolved.group_topic, self.lite, name).ok()?
    }
}

fn count_live(ledger: &Ledger, offsets: &[u64]) -> usize {
    let rows = offsets.iter().filter_map(|offset| ledger.get(LITE_QUEUE, *offset));
    rows.filter(|lease| lease.is_live(ledger.now_ms())).count()
}
