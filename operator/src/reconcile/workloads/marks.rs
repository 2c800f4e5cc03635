//! Decides the annotations with which a pod is kept or let go; pure.
//!
//! A pod carries a record of the values that the operator has set and replaced. So every operator
//! can restore a user's value, and leaves alone one that someone else has changed since.

use std::collections::BTreeMap;

use kube::api::ObjectMeta;
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::api::FIELD_MANAGER;

/// The annotation by which a ReplicaSet orders its ready pods for removal, lowest first.
pub(super) const COST: &str = "controller.kubernetes.io/pod-deletion-cost";
/// The annotations that keep the cluster autoscaler and Karpenter from evicting a pod.
const PROTECTION: [(&str, &str); 2] = [
    ("cluster-autoscaler.kubernetes.io/safe-to-evict", "false"),
    ("karpenter.sh/do-not-disrupt", "true"),
];
/// The annotation with a [`Replacement`] for each of those that the operator has set.
const RECORD: &str = "waybill.dev/marks";
/// The distance of the operator's costs from the pods' own.
const COST_STEP: i32 = 1_000;
/// The cost that older operators gave a busy pod, without a record.
const UNRECORDED_COST: &str = "1000";

/// New values of annotations; `None` removes one.
pub(super) type Edits = BTreeMap<&'static str, Option<String>>;

/// The rank that a pod should have.
#[derive(Debug, Clone, Copy)]
pub(super) enum Rank {
    /// It has jobs, and must cost more than `above`.
    Busy { above: i32, is_protected: bool },
    /// It has only its own annotations.
    Idle,
    /// It has no job and will get none, so it must cost less than `below`.
    Spare { below: i32 },
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Replacement {
    set: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    was: Option<String>,
}

/// The annotations of one pod.
#[derive(Debug, Default)]
pub(super) struct Marks {
    values: BTreeMap<&'static str, String>,
    record: BTreeMap<String, Replacement>,
}

impl Marks {
    pub(super) fn of(pod: &ObjectMeta) -> Self {
        let mut marks = Self::default();
        let Some(annotations) = &pod.annotations else { return marks };
        for key in PROTECTION.map(|(key, _)| key).into_iter().chain([COST]) {
            marks.values.extend(annotations.get(key).map(|value| (key, value.clone())));
        }
        if let Some(record) = annotations.get(RECORD) {
            marks.record = serde_json::from_str(record).unwrap_or_default();
        } else if marks.value(COST) == Some(UNRECORDED_COST) && is_cost_from_operator(pod) {
            let replacement = Replacement { set: UNRECORDED_COST.to_owned(), was: None };
            marks.record.insert(COST.to_owned(), replacement);
        }
        marks
    }

    /// Returns whether the operator has set any of the annotations.
    pub(super) fn has_any(&self) -> bool {
        !self.record.is_empty()
    }

    pub(super) fn cost(&self) -> i32 {
        parse_cost(self.value(COST))
    }

    /// Returns the cost that the pod would have without the operator.
    pub(super) fn own_cost(&self) -> i32 {
        parse_cost(self.own_value(COST))
    }

    /// Returns the edits that give the pod this rank; none if it has it.
    pub(super) fn edits(&self, rank: Rank) -> Edits {
        let is_protected = matches!(rank, Rank::Busy { is_protected: true, .. });
        let protection = PROTECTION.map(|(key, value)| (key, is_protected.then(|| value.into())));
        let (mut edits, mut record) = (Edits::new(), BTreeMap::new());
        for (key, wanted) in protection.into_iter().chain([(COST, self.wanted_cost(rank))]) {
            let own = self.own_value(key).map(str::to_owned);
            let overridden = self.record.get(key).filter(|it| self.value(key) != Some(&it.set));
            let mut value = own.clone();
            match (wanted, overridden) {
                // Setting it again would start a fight with another controller.
                (Some(_), Some(replacement)) => {
                    record.insert(key.to_owned(), replacement.clone());
                }
                (Some(set), None) if own.as_ref() != Some(&set) => {
                    value = Some(set.clone());
                    record.insert(key.to_owned(), Replacement { set, was: own });
                }
                _ => {}
            }
            if value.as_deref() != self.value(key) {
                edits.insert(key, value);
            }
        }
        if record != self.record {
            // An empty record tells a user's restored cost from that of an older operator.
            let is_needed = !record.is_empty() || self.own_value(COST) == Some(UNRECORDED_COST);
            edits.insert(RECORD, is_needed.then(|| json!(record).to_string()));
        }
        edits
    }

    fn wanted_cost(&self, rank: Rank) -> Option<String> {
        let cost = match rank {
            Rank::Idle => return None,
            Rank::Busy { above, .. } if self.cost() <= above => above.saturating_add(COST_STEP),
            Rank::Spare { below } if self.cost() >= below => below.saturating_sub(COST_STEP),
            Rank::Busy { .. } | Rank::Spare { .. } => self.cost(),
        };
        Some(cost.to_string())
    }

    fn value(&self, key: &str) -> Option<&str> {
        self.values.get(key).map(String::as_str)
    }

    fn own_value(&self, key: &str) -> Option<&str> {
        match self.record.get(key) {
            Some(Replacement { set, was }) if self.value(key) == Some(set) => was.as_deref(),
            _ => self.value(key),
        }
    }
}

fn parse_cost(text: Option<&str>) -> i32 {
    text.and_then(|text| text.parse().ok()).unwrap_or(0)
}

fn is_cost_from_operator(pod: &ObjectMeta) -> bool {
    let entries = pod.managed_fields.iter().flatten();
    let own = entries.filter(|entry| entry.manager.as_deref() == Some(FIELD_MANAGER));
    let mut fields = own.filter_map(|entry| entry.fields_v1.as_ref());
    fields.any(|fields| fields.0["f:metadata"]["f:annotations"][format!("f:{COST}")].is_object())
}
