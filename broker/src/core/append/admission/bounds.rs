//! Finds the bounds on a topic's unfinished jobs, and the ceilings on all that it keeps.

use waybill_protocol::group_settings::Setting;
use waybill_protocol::internal::job_queue::is_queue_topic;
use waybill_protocol::internal::unfinished::{MAX_BYTES, MAX_JOBS};
use waybill_protocol::job::results;

use super::TopicUsage;
use super::tally::{Refusal, Usage};
use crate::core::append::Appender;
use crate::core::state::lite;
use crate::rows::topic::TopicInfo;

/// Output may take this part of a ceiling, so that it never stops the sends by itself.
const OUTPUT_DIVISOR: u64 = 2;

impl TopicUsage {
    /// Returns the refusal that somebody has to act on.
    ///
    /// Results that no group reads all count as unfinished, and so reach any bound in time. The
    /// broker stores further results regardless.
    pub(crate) fn alarming_refusal(&self) -> Option<Refusal> {
        self.refusal.filter(|refusal| !(refusal.is_bound() && self.topic.contains(results::PREFIX)))
    }
}

impl Appender {
    /// Returns the topic's own bounds, or else the broker's, up to the ceilings.
    #[inline]
    pub(super) fn bounds(&self, topic: &TopicInfo) -> Usage {
        let config = self.state.config.load();
        let defaults =
            Usage { jobs: config.topic_unfinished_max, bytes: config.topic_unfinished_bytes_max };
        // Waybill's attributes sort after RocketMQ's, so plain topics need no search.
        let last = topic.config.attributes.last_key_value();
        if defaults == Usage::default()
            && config.topic_unfinished_ceiling == 0
            && config.topic_unfinished_bytes_ceiling == 0
            && last.is_none_or(|(key, _)| !key.starts_with('w'))
        {
            return Usage::UNBOUNDED;
        }
        let stated = self.stated_bounds(topic, defaults);
        let ceilings = self.ceilings(topic);
        Usage { jobs: stated.jobs.min(ceilings.jobs), bytes: stated.bytes.min(ceilings.bytes) }
    }

    /// The ceilings apply at each send, so they limit a bound from any source.
    #[inline(never)]
    pub(super) fn ceilings(&self, topic: &TopicInfo) -> Usage {
        // A lite topic may never have a reader.
        if lite::is_parent(topic) {
            return Usage::UNBOUNDED;
        }
        let (jobs, bytes) = self.state.config.load().ceilings(&topic.config.topic_name);
        let or_unbounded = |ceiling| if ceiling == 0 { u64::MAX } else { ceiling };
        Usage { jobs: or_unbounded(jobs), bytes: or_unbounded(bytes) }
    }

    /// Returns the bytes that the ceiling leaves to the output of a topic's jobs.
    pub(in crate::core) fn output_ceiling(&self, topic: u32) -> u64 {
        let topic = self.state.catalog.topic_by_id(topic);
        topic.map_or(u64::MAX, |topic| self.ceilings(&topic).bytes / OUTPUT_DIVISOR)
    }

    #[inline(never)]
    fn stated_bounds(&self, topic: &TopicInfo, defaults: Usage) -> Usage {
        let (name, own) = (&topic.config.topic_name, &topic.config.attributes);
        let group = is_queue_topic(own).then(|| self.state.catalog.group(name)).flatten();
        let attributes = group.as_ref().map_or(own, |group| &group.config.attributes);
        // A retry or a dead letter ends a delivery, and a lite topic may never have a reader.
        let is_exempt = || name.starts_with('%') || lite::is_parent(topic);
        let bound = |row: &Setting, default: u64| match row.number(attributes) {
            Some(bound @ 1..) => bound.unsigned_abs(),
            None if default > 0 && !is_exempt() => default,
            _ => u64::MAX,
        };
        Usage { jobs: bound(&MAX_JOBS, defaults.jobs), bytes: bound(&MAX_BYTES, defaults.bytes) }
    }
}
