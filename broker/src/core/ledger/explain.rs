//! Walks a ledger for a [`Survey`]. It leases nothing, writes nothing and moves no rotation.

use waybill_protocol::blocked::Blocked;

use super::Ledger;
use super::survey::Survey;
use super::types::MessageRef;

/// The side of a work source that only reads: it offers messages in bulk, and in no order.
pub(in crate::core) trait WorkView {
    /// Offers all due messages of a queue: rows, lanes and `unread` others.
    fn survey(&self, ledger: &Ledger, survey: &mut Survey<'_>, id: u32, unread: u64);

    /// Offers a message that is not live, unless it is finished.
    fn survey_one(&self, ledger: &Ledger, survey: &mut Survey<'_>, message: MessageRef);
}

impl Ledger {
    /// Counts every unfinished message that no consumer has. `unread` gives a queue's number.
    pub(in crate::core) fn explain(
        &mut self,
        now_ms: i64,
        source: &dyn WorkView,
        survey: &mut Survey<'_>,
        unread: impl Fn(u32) -> u64,
    ) {
        let added = self.refresh_for(now_ms, survey);
        // The highest level goes first, as in a pop.
        for (id, queue) in self.queues.iter().rev() {
            let resting = queue.resting();
            if let Some(until_ms) = queue.first_retry_ms() {
                survey.add_retry_delay(until_ms, resting as u64);
            }
            if *id < survey.queues {
                source.survey(self, survey, *id, unread(*id));
            } else {
                let due = queue.expired() as u64 + queue.lanes.jobs() + unread(*id);
                survey.waiting.add(Blocked::NotReadable, due);
            }
        }
        self.forget_queues(&added);
    }

    /// Counts one message, if it is unfinished and no consumer has it.
    pub(in crate::core) fn explain_one(
        &mut self,
        now_ms: i64,
        source: &dyn WorkView,
        survey: &mut Survey<'_>,
        message: MessageRef,
    ) {
        let added = self.refresh_for(now_ms, survey);
        match self.get(message.queue, message.offset) {
            Some(lease) if lease.is_leased(self.clock_ms) => {}
            Some(lease) if lease.is_live(self.clock_ms) => {
                survey.add_retry_delay(lease.deadline_ms(), 1);
            }
            _ if message.queue >= survey.queues => survey.waiting.add(Blocked::NotReadable, 1),
            _ => source.survey_one(self, survey, message),
        }
        self.forget_queues(&added);
    }

    fn refresh_for(&mut self, now_ms: i64, survey: &mut Survey<'_>) -> Vec<u32> {
        let now_ms = self.tick(now_ms);
        self.find_groups(survey.reader);
        let added = self.refresh_queues(now_ms, 0..survey.queues, survey.reader);
        self.follow_shares(survey.reader);
        added
    }
}
