//! Reads the settings of a group's fair shares, and counts the leases of their keys.

use std::collections::BTreeMap;
use std::sync::Arc;

use waybill_protocol::group_settings as settings;
use waybill_protocol::remoting::parse_weight;
use waybill_protocol::remoting::turns::GroupLimits;
use waybill_store::KeyHash;

use super::State;
use super::candidates::{LogCandidates, ResolvedPop};
use super::filter::Filter;
use super::group_topic::GroupTopic;
use super::lite::is_bound;
use super::queues::has_levels;
use crate::core::ledger::{Fairness, Ledger, PropertyName};
use crate::rows::group::GroupInfo;
use crate::rows::note::JobKey;
use crate::rows::topic::TopicInfo;

/// Returns a group's fair shares on a topic, if it has a fairness key and reads the queues.
pub(in crate::core) fn fairness(group: &GroupInfo, topic: &TopicInfo) -> Option<Fairness> {
    let attributes = &group.config.attributes;
    let property = PropertyName::new(settings::FAIRNESS_KEY.text(attributes)?)?;
    if is_bound(group, &topic.config.topic_name) {
        return None;
    }
    let weights = settings::FAIRNESS_WEIGHTS.list(attributes).into_iter().filter_map(parse_weight);
    Some(Fairness {
        property,
        weights: weights.map(|(value, weight)| (KeyHash::of(value).0, weight)).collect(),
        max_leases: GroupLimits::of(attributes).max_key_leases,
        has_levels: has_levels(topic),
    })
}

impl State {
    /// Counts the leases of each fairness key, on all topics but one.
    pub(in crate::core) fn key_leases_of(
        &self,
        topics: &[Arc<GroupTopic>],
        except: Option<u32>,
    ) -> BTreeMap<u64, u32> {
        let mut sums = BTreeMap::new();
        for group_topic in topics.iter().filter(|group_topic| Some(group_topic.topic) != except) {
            if let Some(mut ledger) = group_topic.open_ledger() {
                self.find_keys(group_topic, &mut ledger);
                ledger.add_key_leases(self.now(), &mut sums);
            }
        }
        sums
    }

    /// Returns the key of a job, even of one that has ended.
    pub(in crate::core) fn fairness_key(
        &self,
        of: &Arc<GroupTopic>,
        ledger: &mut Ledger,
        job: JobKey,
    ) -> Option<u64> {
        self.find_keys(of, ledger);
        let mut source = LogCandidates::of_topic(self, of.topic, &of.group_name, &Filter::All, 0);
        ledger.key_of(job.queue.queue, job.offset, &mut source)
    }

    /// Reads the keys of a ledger's rows, which count even if no pop has come since a restart.
    fn find_keys(&self, group_topic: &Arc<GroupTopic>, ledger: &mut Ledger) {
        if ledger.knows_keys() {
            return;
        }
        let Some(group) = self.catalog.group(&group_topic.group_name) else { return };
        let Some(topic) = self.catalog.topic_by_id(group_topic.topic) else { return };
        ledger.set_fairness(fairness(&group, &topic).as_ref());
        let resolved = ResolvedPop::unfiltered(&group, &topic, group_topic);
        ledger.follow_shares(&mut LogCandidates::new(self, &resolved, 0));
    }
}
