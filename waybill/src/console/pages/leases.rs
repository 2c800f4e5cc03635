//! The live list of leases.

use maud::{Markup, html};
use waybill_protocol::remoting::admin::LeaseView;
use waybill_protocol::remoting::inspect::{LeaseCursor, LeasePage, LeaseRow, LeasesQuery};

use crate::console::layout::Page;
use crate::console::problem::Problem;
use crate::console::visit::{Answers, Visit, decode};
use crate::console::widgets::{
    ROWS, SortLink, choice, client_link, field, group_link, hidden, message_address, outdated,
    pager, sorted_table, topic_link,
};
use crate::monitor::{counted, exact, job_name, request, span};
use crate::quantity;

const ORDERS: [(&str, &str); 3] =
    [("", "Expiring first"), ("age", "Oldest first"), ("attempts", "Most attempts")];
const HEADINGS: [&str; 9] = [
    "Job",
    "Topic",
    "Group",
    "Holder",
    "Attempt",
    "Delivered",
    "Job timeout",
    "Expires in",
    "Last change",
];

/// Returns the query for the filters in the address.
pub(in crate::console) fn filters(visit: &Visit) -> LeasesQuery {
    let [group, topic, client, order] =
        ["group", "topic", "client", "order"].map(|name| visit.get(name).to_owned());
    LeasesQuery { group, topic, client, order, ..LeasesQuery::default() }
}

pub(in crate::console) async fn show(visit: &Visit) -> Result<Page, Problem> {
    let mut query =
        LeasesQuery { after: cursor(visit.get("after"))?, max: ROWS + 1, ..filters(visit) };
    if !visit.viewer.sees_all() {
        let pairs = visit.snapshot.subscriptions();
        let pairs = pairs.filter(|(group, topic)| {
            visit.viewer.sees_group(group) && visit.viewer.reads_topic(topic)
        });
        query.only = Some(pairs.map(|(group, topic)| (group.clone(), topic.clone())).collect());
    }
    let numbered = |source| request(&LeasesQuery { source: source as u32, ..query.clone() });
    let pages: Answers<LeasePage> = decode(visit.call_all(&numbered).await?)?;
    let mut leases = Vec::new();
    for (broker, page) in &pages {
        leases.extend(page.leases.iter().map(|lease| (broker.address.as_str(), page.now, lease)));
    }
    leases.sort_by_key(|(_, _, lease)| lease.cursor);
    let total: u64 = pages.iter().map(|(_, page)| page.total).sum();
    let live: u64 = pages.iter().map(|(_, page)| page.live).sum();
    let waiting: u64 = pages.iter().map(|(_, page)| page.waiting).sum();
    let last = leases.get(ROWS - 1).filter(|_| leases.len() > ROWS);
    let next = last.map(|(_, _, lease)| lease.cursor.map(|part| part.to_string()).join("_"));
    let rows = html! {
        @for (broker, now, lease) in leases.iter().take(ROWS) { (row(broker, *now, lease)) }
    };
    let table = sorted_table(&HEADINGS, &[], rows, "No leases match.", &|it| sort_link(visit, it));
    let content = html! {
        section.card {
            form.fields role="search" {
                (field("Group", "group", &query.group, "any"))
                (field("Topic", "topic", &query.topic, "any"))
                (field("Holder", "client", &query.client, "any"))
                (choice("Order", "order", &query.order, &ORDERS))
                button { "Filter" }
            }
        }
        (outdated(pages.iter().map(|(_, page)| (page.now, page.counted_at))))
        @if pages.iter().any(|(_, page)| page.truncated) {
            p.banner { "The search reached its limit and may miss leases. Filter by topic." }
        }
        form.card action="/confirm" {
            @if live > 0 { (toolbar(&query, live)) }
            (table)
        }
        (pager(visit, next.as_deref()))
    };
    let subtitle = html! {
        (counted(live.saturating_sub(waiting), "live lease"))
        @if waiting > 0 { ", " (exact(waiting)) " released and waiting for a retry" }
        @if total > live { ", " (exact(total - live)) " expired and awaiting redelivery" }
    };
    Ok(Page { title: "Leases".to_owned(), subtitle, content, live: true, ..Page::default() })
}

/// Links the columns by which brokers can sort any number of leases.
fn sort_link(visit: &Visit, heading: &str) -> Option<SortLink> {
    let (order, direction) = match heading {
        "Expires in" => ("", "ascending"),
        "Delivered" => ("age", "descending"),
        "Attempt" => ("attempts", "descending"),
        _other => return None,
    };
    Some(SortLink {
        address: visit.link_with(&[("order", order), ("after", "")]),
        direction: (visit.get("order") == order).then_some(direction),
    })
}

fn cursor(text: &str) -> Result<Option<LeaseCursor>, Problem> {
    if text.is_empty() {
        return Ok(None);
    }
    let parts: Option<Vec<i64>> = text.split('_').map(|part| part.parse().ok()).collect();
    let cursor = parts.and_then(|parts| parts.try_into().ok());
    cursor
        .map(Some)
        .ok_or_else(|| Problem::invalid("The page's address is damaged. Start at the first page."))
}

fn toolbar(query: &LeasesQuery, live: u64) -> Markup {
    html! {
        (hidden("group", &query.group)) (hidden("topic", &query.topic))
        (hidden("client", &query.client))
        div.title {
            p.muted {
                span.unticked { "Act on all " (exact(live)) ", or tick some" }
                span.ticked { "Act on the ticked leases" }
            }
            div.buttons {
                input.short name="by" value="5m" aria-label="Time to extend by";
                button name="action" value="extend" { "Extend" }
                button name="action" value="release" { "Release" }
            }
        }
    }
}

fn row(broker: &str, now: i64, row: &LeaseRow) -> Markup {
    let LeaseView { group, topic, queue_id, offset, holder, .. } = &row.lease;
    let (lease, left) = (&row.lease, row.lease.deadline - now);
    let message = row.position.map(|position| message_address(broker, topic, position));
    let is_released = matches!(lease.changed_by.as_deref(), Some("client" | "return" | "broker"));
    let selector = format!("{broker},{group},{topic},{queue_id},{offset},{holder}");
    let job = job_name(row);
    let location = format!("{job}: queue {queue_id}, offset {offset}");
    html! {
        tr {
            td.name {
                input type="checkbox" name="lease" value=(selector) aria-label=(job)
                    disabled[left <= 0];
                a.mono.clip.job href=[message] title=(location) { (job) }
            }
            td data-label="Topic" { (topic_link(topic)) }
            td data-label="Group" { (group_link(group)) }
            td.wide data-label="Holder" {
                @if is_released || left <= 0 { span.muted { "was " } }
                (client_link(holder))
            }
            td data-label="Attempt" {
                span.badge.warn[lease.attempts > 1] { (lease.attempts) " of " (row.max_attempts) }
            }
            td data-label="Delivered" { (span(now - lease.pop_time)) " ago" }
            td data-label="Job timeout" { (work_limit(row)) }
            td.countdown data-label="Expires in" data-left=(left) {
                progress max=(lease.invisible_time.max(1)) value=(left.max(0)) aria-hidden="true" {}
                span { @if left > 0 { (span(left)) } @else { "expired" } }
            }
            td.wide.muted[lease.changes == 0] data-label="Last change" {
                @if lease.changes == 0 { "–" } @else { (deadline_reason(lease)) }
                @if lease.changes > 1 { " " span.badge title="Changes" { (lease.changes) } }
            }
        }
    }
}

/// Renders the time after which a sidecar stops renewing a lease.
pub(super) fn work_limit(row: &LeaseRow) -> Markup {
    const CHOSEN: &str = "No sidecar renews this lease; it lasts as long as its consumer asks.";
    const UNKNOWN: &str =
        "The worker's sidecar has not reported its job timeout (renewMaxTimeMillis).";
    // An older broker only tells the last change.
    let is_renewed = row.renewed || row.lease.changed_by.as_deref() == Some("renewal");
    html! {
        @match row.work_limit {
            Some(limit @ 1..) if is_renewed => span { (quantity::exact(limit)) },
            None if is_renewed => span.muted title=(UNKNOWN) { "sidecar's" },
            _ => span.muted title=(CHOSEN) { "not renewed" },
        }
    }
}

/// Explains the last change of a lease.
pub(super) fn deadline_reason(lease: &LeaseView) -> &'static str {
    match lease.changed_by.as_deref() {
        Some("renewal") => "Renewed by the sidecar",
        Some("extension") => "Extended by the consumer",
        Some("client") => "Released by the consumer for a retry",
        Some("return") => "Released by the sidecar",
        Some("broker") => "Released because the client was lost",
        Some("operator") => "Set by an administrator",
        _ if lease.changes > 0 => "Changed without a reason",
        _ => "As received",
    }
}
