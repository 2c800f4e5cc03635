//! The parts of the pages of topics and groups that show lite topics.

use std::cmp::Reverse;

use maud::{Markup, html};
use waybill_protocol::remoting::inspect::{GroupDetail, TopicDetail};

use crate::console::visit::{Answers, Visit};
use crate::console::widgets::{ROWS, card, client_link, table, time};
use crate::monitor::{counted, exact};

/// Renders the number of a parent's lite topics on each broker.
pub(super) fn of_topic(parts: &Answers<TopicDetail>) -> Markup {
    let counts = parts.iter().filter_map(|(broker, detail)| Some((broker, detail.lite_topics?)));
    let counts: Vec<_> = counts.collect();
    let rows = html! {
        @for (broker, count) in &counts {
            tr { td.name { (broker.address) } td data-label="Lite topics" { (exact(*count)) } }
        }
    };
    let total = html! { (counted(counts.iter().map(|(_, count)| count).sum(), "lite topic")) };
    html! {
        @if !counts.is_empty() {
            (card("Lite topics", total, table(&["Broker", "Lite topics"], &[], rows, "")))
        }
    }
}

/// Renders the lite topics in which a group has the most lag.
pub(super) fn of_group(visit: &Visit, parts: &Answers<GroupDetail>) -> Markup {
    let details = parts.iter().filter_map(|(_, detail)| detail.lite.as_ref());
    let details: Vec<_> = details.filter(|it| visit.viewer.reads_topic(&it.parent_topic)).collect();
    // Every broker has every subscription.
    let Some(subscriptions) = details.iter().map(|detail| detail.subscriptions).max() else {
        return html! {};
    };
    let mut lags: Vec<_> = details.iter().flat_map(|detail| &detail.lags).collect();
    lags.sort_by_key(|lag| Reverse(lag.lag_count));
    let rows = html! {
        @for lag in lags.iter().take(ROWS) {
            tr {
                td.name { (lag.lite_topic) }
                td data-label="Unfinished" { (exact(lag.lag_count)) }
                td data-label="Oldest" {
                    @if lag.earliest_unconsumed_timestamp > 0 {
                        (time(lag.earliest_unconsumed_timestamp))
                    } @else { "–" }
                }
                td.wide data-label="Subscribers" {
                    @for client in &lag.subscribers { (client_link(client)) " " }
                }
            }
        }
    };
    let headings = ["Lite topic", "Unfinished", "Oldest", "Subscribers"];
    let empty = "The group has finished all lite topics that it reads.";
    let aside = html! { (counted(subscriptions, "subscription")) };
    card("Lite topics with the most lag", aside, table(&headings, &[], rows, empty))
}
