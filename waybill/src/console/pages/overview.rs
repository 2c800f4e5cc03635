//! The first page. It is built from the latest sample and costs brokers nothing.

use maud::{Markup, html};

use crate::console::layout::Page;
use crate::console::plot::tiles;
use crate::console::visit::Visit;
use crate::console::widgets::{
    GROUP_METRICS, TOPIC_METRICS, card, figures, group_table, notices, table, topic_link,
};
use crate::monitor::Subject;

const ROWS: usize = 10;

pub(in crate::console) fn show(visit: &Visit) -> Page {
    let (snapshot, viewer) = (&visit.snapshot, &visit.viewer);
    let groups: Vec<_> =
        snapshot.groups.iter().filter(|name| viewer.sees_group(name)).take(ROWS).collect();
    let topics = html! {
        @for name in snapshot.topics.iter().filter(|name| viewer.sees_topic(name)).take(ROWS) {
            tr {
                td.name { (topic_link(name)) }
                (figures(visit, &Subject::Topic(name.clone()), TOPIC_METRICS))
            }
        }
    };
    let empty = "No topic has messages yet. Send a job with: waybill job send";
    let topics = table(&["Topic"], TOPIC_METRICS, topics, empty);
    let groups = group_table(visit, &groups, &|_| None);
    let content = html! {
        @if let Some(notices) = notices(visit, |_| true) {
            (notices)
        } @else if snapshot.is_complete() {
            p.banner.good { "Nothing needs attention." }
        }
        @if viewer.sees_all() { (tiles(visit, &Subject::All, &GROUP_METRICS)) }
        @if snapshot.has_answers() {
            (card("Groups", html! { a href="/groups" { "All groups" } }, groups))
            (super::waiting::overview(visit, ROWS))
            (card("Topics", html! { a href="/topics" { "All topics" } }, topics))
        }
        (card("Brokers", Markup::default(), brokers(visit)))
    };
    // Until the first job queue, no link leads to their list.
    let buttons = html! { @if !visit.has_queues() { (super::queue::creation_button(visit)) } };
    Page { title: "Overview".to_owned(), buttons, content, live: true, ..Page::default() }
}

pub(super) fn brokers(visit: &Visit) -> Markup {
    let rows = html! {
        @for broker in &visit.snapshot.brokers {
            tr {
                td.name { (broker.name.as_deref().unwrap_or("–")) }
                td.mono data-label="Address" { (broker.address) }
                td data-label="State" {
                    @if broker.error.is_some() { span.badge.bad { "No answer" } }
                    @else { span.badge.good { "Up" } }
                }
                td data-label="Disk used" {
                    @if let Some(used) = broker.disk_percent {
                        progress max="100" value=(used) aria-hidden="true" {} (used) " %"
                    } @else { "–" }
                }
            }
        }
    };
    table(&["Broker", "Address", "State", "Disk used"], &[], rows, "Connecting …")
}
