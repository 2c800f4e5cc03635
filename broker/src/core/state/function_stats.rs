//! Counts the outcomes and times of each function of a job queue.
//!
//! A lease does not know its function. The entry of its message has the hash of the tag, which
//! picks the counters, so a message is read only for the name of a function that is new.

use waybill_protocol::internal::function_stats::OTHER_FUNCTIONS;
use waybill_protocol::message::{peek_properties, properties};
use waybill_store::{Entry, QueueKey};

use super::State;
use super::counters::Counters;
use super::filter::tag_hash;
use super::function_table::FunctionTable;
use super::group_topic::GroupTopic;
use crate::core::ends::Job;
use crate::core::ledger::Ending;

fn function_of(payload: &[u8]) -> &str {
    let raw = peek_properties(payload).unwrap_or_default();
    properties::get(raw, properties::TAGS).unwrap_or_default()
}

impl State {
    /// Counts the wait of a job for its function.
    pub(in crate::core) fn count_function_wait(
        &self,
        table: &FunctionTable,
        (entry, payload): (&Entry, &[u8]),
        wait_ms: i64,
    ) {
        let name = || Some(function_of(payload).to_owned());
        table.update(&self.function_budget, entry.tag_hash, name, |own| own.waits.observe(wait_ms));
    }

    /// Counts an ending for the function of a queued job, with the attempt's run time if it has one.
    pub(in crate::core) fn count_function_ending(
        &self,
        of: &GroupTopic,
        (queue, offset): Job,
        ending: Ending,
        run_ms: Option<i64>,
    ) {
        let Some(table) = &of.stats.functions else { return };
        let count = |counters: &Counters| {
            counters.count(ending, 1);
            if let Some(run_ms) = run_ms {
                counters.runs.observe(run_ms);
            }
        };
        let Ok(Some(entry)) = self.entry_at(QueueKey { topic: of.topic, queue }, offset) else {
            return count(&table.others);
        };
        table.update(&self.function_budget, entry.tag_hash, || self.read_function(&entry), count);
    }

    /// Returns the name under which a queued job is counted.
    pub(in crate::core) fn function_of_job(&self, of: &GroupTopic, (queue, offset): Job) -> String {
        let known = || {
            let table = of.stats.functions.as_ref()?;
            let entry = self.entry_at(QueueKey { topic: of.topic, queue }, offset).ok()??;
            // After a restart, a running job may be the first of its function.
            table.update(
                &self.function_budget,
                entry.tag_hash,
                || self.read_function(&entry),
                |_| {},
            );
            table.name(entry.tag_hash)
        };
        known().unwrap_or_else(|| OTHER_FUNCTIONS.to_owned())
    }

    fn read_function(&self, entry: &Entry) -> Option<String> {
        Some(function_of(&self.store.read(entry.position).ok()?).to_owned())
    }

    /// Counts the end of a job whose message is at hand, for its group and for its function.
    pub(in crate::core) fn count_job_end(&self, of: &GroupTopic, payload: &[u8], ending: Ending) {
        of.stats.count(ending, 1);
        if let Some(table) = &of.stats.functions {
            let function = function_of(payload);
            let name = || Some(function.to_owned());
            let count = |counters: &Counters| counters.count(ending, 1);
            table.update(&self.function_budget, tag_hash(Some(function)), name, count);
        }
    }
}
