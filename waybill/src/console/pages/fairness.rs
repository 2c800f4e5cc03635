//! The busiest fairness keys of a group, what each waits for, and settings without effect.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use maud::{Markup, html};
use waybill_protocol::blocked::{Backlog, Blocked, Explanation};
use waybill_protocol::remoting::KeyLoad;
use waybill_protocol::remoting::inspect::GroupDetail;

use crate::console::visit::{Answers, Visit};
use crate::console::widgets::{ROWS, card, table};
use crate::monitor::exact;

/// Returns nothing for a group without a fairness key.
pub(super) fn keys(
    visit: &Visit,
    parts: &Answers<GroupDetail>,
    explanations: &[Explanation],
    backlog: &Backlog,
) -> Markup {
    let lists: Vec<_> = parts.iter().filter_map(|(_, detail)| detail.fairness.as_ref()).collect();
    let Some(settings) = lists.first() else { return Markup::default() };
    let mut keys = BTreeMap::<&str, KeyLoad>::new();
    let loads = lists.iter().flat_map(|list| &list.keys);
    for load in loads.filter(|load| is_visible(visit, load)) {
        let sum = keys.entry(&load.key).or_default();
        sum.weight = load.weight;
        sum.leases += load.leases;
        sum.waiting += load.waiting;
        sum.waiting_retry += load.waiting_retry;
    }
    let mut keys: Vec<_> = keys.into_iter().collect();
    keys.sort_by_key(|(_, load)| Reverse(load.leases + load.waiting + load.waiting_retry));
    let is_cut = keys.len() > ROWS || lists.iter().any(|list| list.total > list.keys.len() as u64);
    let reasons = reasons(visit, parts, explanations, backlog);
    let rows = html! {
        @for (key, load) in keys.iter().take(ROWS) {
            tr {
                td.name { @if key.is_empty() { span.muted { "no value" } } @else { (key) } }
                td data-label="Weight" { (load.weight) }
                td data-label="Leases" { (exact(load.leases)) }
                td data-label="Waiting" { (exact(load.waiting + load.waiting_retry)) }
                td.wide.prose data-label="Waits because" {
                    @if let Some(reason) = reasons.get(key) { (super::waiting::sentence(reason)) }
                    @else { "–" }
                }
            }
        }
    };
    let note =
        html! { @if is_cut { "The busiest values of " } @else { "By " } (settings.property) };
    let is_hidden = lists.iter().any(|list| !list.keys.is_empty());
    let empty = if is_hidden {
        "To see the keys, you need the permission SUB on their topic."
    } else {
        "No message is unfinished."
    };
    let headings = ["Key", "Weight", "Leases", "Waiting", "Waits because"];
    card("Fair shares", note, table(&headings, &[], rows, empty))
}

/// A key is part of a message, which only readers of its topic may see. A result has it from a job.
fn is_visible(visit: &Visit, load: &KeyLoad) -> bool {
    load.sources.iter().chain([&load.topic]).all(|topic| visit.viewer.reads_topic(topic))
}

/// Warns of the settings that consumers bypass by pulling.
pub(super) fn bypassed(parts: &Answers<GroupDetail>) -> Markup {
    let keys: BTreeSet<_> = parts.iter().flat_map(|(_, detail)| &detail.bypassed).collect();
    html! {
        @for key in keys {
            p {
                span.badge.warn { "No effect" }
                " Consumers that pull bypass " span.mono { (key) } "."
            }
        }
    }
}

/// Returns a reason for each key: of all topics and brokers, that of the job nearest to its start.
pub(super) fn reasons<'a>(
    visit: &Visit,
    parts: &'a Answers<GroupDetail>,
    explanations: &[Explanation],
    backlog: &Backlog,
) -> BTreeMap<&'a str, Blocked> {
    let mut reasons = BTreeMap::new();
    let lists = parts.iter().filter_map(|(_, detail)| detail.fairness.as_ref());
    for load in lists.flat_map(|list| &list.keys) {
        if load.waiting + load.waiting_retry == 0 || !is_visible(visit, load) {
            continue;
        }
        let given = explanations.iter().flat_map(|part| &part.keys);
        let given = given.filter(|one| one.key == load.key && one.topic == load.topic);
        let mut reason = given.map(|one| &one.reason).max().cloned();
        if parts.len() > 1 {
            reason = backlog.correct(&load.topic, reason);
        }
        if let Some(reason) = reason.max(reasons.remove(load.key.as_str())) {
            reasons.insert(load.key.as_str(), reason);
        }
    }
    reasons
}
