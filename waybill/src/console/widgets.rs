//! Pieces that several pages share.

use maud::{Markup, html};
use waybill_ops::clock;
use waybill_protocol::names::dlq_topic;

use super::plot::spark;
use super::visit::{Visit, link};
use crate::commands::lease::table::printable;
use crate::monitor::{Metric, Notice, Remedy, Severity, Subject, nearest_text, span};
use crate::timestamp;

/// Rows per page.
pub(super) const ROWS: usize = 50;
const NOTICES_FOLDED: usize = 6;
const NOTICES_MAX: usize = 500;
/// Ready and waiting messages are mostly the lag again. "Why jobs wait" explains any difference.
pub(super) const GROUP_METRICS: [Metric; 6] =
    [Metric::In, Metric::Out, Metric::Lag, Metric::InFlight, Metric::Delayed, Metric::DeadLetters];
/// Dead letters are counted by group only.
pub(super) const TOPIC_METRICS: &[Metric] = GROUP_METRICS.split_at(5).0;

/// The link in the heading of a column that the server sorts.
pub(super) struct SortLink {
    pub(super) address: String,
    /// `ascending` or `descending`, if the table is sorted by this column.
    pub(super) direction: Option<&'static str>,
}

/// Returns the link for a heading, if its column has one.
pub(super) type Sorter<'a> = &'a dyn Fn(&str) -> Option<SortLink>;

pub(super) fn card(title: &str, aside: Markup, content: Markup) -> Markup {
    html! { section.card { div.title { h2 { (title) } div.muted { (aside) } } (content) } }
}

/// Renders a table with a column per heading and metric, or `empty` if it has no rows.
///
/// `console.js` sorts it, unless it has further pages.
pub(super) fn table(headings: &[&str], metrics: &[Metric], rows: Markup, empty: &str) -> Markup {
    sorted_table(headings, metrics, rows, empty, &|_| None)
}

/// Like [`table`], with links that sort across all pages.
pub(super) fn sorted_table(
    headings: &[&str],
    metrics: &[Metric],
    rows: Markup,
    empty: &str,
    sorter: Sorter<'_>,
) -> Markup {
    let plain = headings.iter().map(|heading| (*heading, None));
    let columns = plain.chain(metrics.iter().map(|it| (it.label(), Some(it.meaning()))));
    html! {
        @if rows.0.is_empty() {
            p.empty { (empty) }
        } @else {
            div.scroll { table {
                thead { tr {
                    @for (label, meaning) in columns {
                        @let sort = sorter(label);
                        th.figure[meaning.is_some()] scope="col" title=[meaning]
                            aria-sort=[sort.as_ref().and_then(|sort| sort.direction)] {
                            @if let Some(sort) = &sort { a.sort href=(sort.address) { (label) } }
                            @else { (label) }
                        }
                    }
                } }
                tbody { (rows) }
            } }
        }
    }
}

pub(super) fn figures(visit: &Visit, subject: &Subject, metrics: &[Metric]) -> Markup {
    html! {
        @for &metric in metrics {
            td.figure data-label=(metric.label()) { (spark(visit, subject, metric)) }
        }
    }
}

pub(super) fn group_table(visit: &Visit, groups: &[&String], sorter: Sorter<'_>) -> Markup {
    let rows = html! {
        @for &name in groups {
            tr {
                td.name { (group_link(name)) }
                td data-label="Members" {
                    @if let Some(count) = visit.snapshot.members.get(name) { (count) }
                    @else { "–" }
                }
                (figures(visit, &Subject::Group(name.clone()), &GROUP_METRICS))
            }
        }
    };
    sorted_table(&["Group", "Members"], &GROUP_METRICS, rows, "No consumer groups to show.", sorter)
}

/// Renders the matching notices that the viewer may see, if there are any.
pub(super) fn notices(visit: &Visit, matches: impl Fn(&Notice) -> bool) -> Option<Markup> {
    let visible = visit.snapshot.notices.iter().filter(|notice| {
        matches(notice)
            && (!notice.names_user || visit.viewer.sees_all())
            && notice.group.as_ref().is_none_or(|group| visit.viewer.sees_group(group))
            && notice.topic.as_ref().is_none_or(|topic| visit.viewer.sees_topic(topic))
    });
    let notices: Vec<_> = visible.collect();
    let max = if visit.get("attention").is_empty() { NOTICES_FOLDED } else { NOTICES_MAX };
    let more = html! {
        @if notices.len() > max {
            (max) " of " (notices.len())
            @if max < NOTICES_MAX {
                " · " a href=(visit.link_with(&[("attention", "all")])) { "Show more" }
            }
        }
    };
    let list =
        html! { ul.notices { @for item in notices.iter().take(max) { (notice(visit, item)) } } };
    (!notices.is_empty()).then(|| card("Needs attention", more, list))
}

fn notice(visit: &Visit, notice: &Notice) -> Markup {
    let [group, topic] =
        [&notice.group, &notice.topic].map(|name| name.as_deref().unwrap_or_default());
    let leases = |order| link("/leases", &[("group", group), ("topic", topic), ("order", order)]);
    let nearest = notice.nearest_topic.as_deref().filter(|name| visit.viewer.sees_topic(name));
    let nearest = nearest_text(nearest);
    let (title, reason) = notice.texts();
    let is_queue = visit.is_queue(group, if topic.is_empty() { group } else { topic });
    let remedy = match notice.remedy {
        Remedy::None => None,
        Remedy::Leases if is_queue => Some(("See jobs", visit.jobs_address(group, "", "running"))),
        Remedy::FailingLeases | Remedy::DeadLetters if is_queue => {
            Some(("See failures", link("/failures", &[("queue", group)])))
        }
        Remedy::Group if matches!(visit.path.as_str(), "/group" | "/queue") => None,
        Remedy::Group if visit.sees_queue(group) => {
            Some(("Open queue", visit.jobs_address(group, "", "")))
        }
        Remedy::Group => Some(("Open group", link("/group", &[("group", group)]))),
        Remedy::Leases => Some(("See leases", leases(""))),
        Remedy::FailingLeases => Some(("See messages", leases("attempts"))),
        Remedy::DeadLetters => {
            Some(("See dead letters", link("/messages", &[("topic", &dlq_topic(group))])))
        }
    };
    html! {
        li {
            @match notice.severity {
                Severity::Critical => span.badge.bad { "Critical" },
                Severity::Warning => span.badge.warn { "Warning" },
            }
            p { strong { (title) } " " span.muted { (reason) (nearest) } }
            @if let Some((label, target)) = remedy { a href=(target) { (label) } }
        }
    }
}

pub(super) fn topic_link(topic: &str) -> Markup {
    html! { a href=(link("/topic", &[("topic", topic)])) { (topic) } }
}

pub(super) fn group_link(group: &str) -> Markup {
    html! { a href=(link("/group", &[("group", group)])) { (group) } }
}

pub(super) fn queue_link(queue: &str) -> Markup {
    html! { a href=(link("/queue", &[("queue", queue)])) { (queue) } }
}

/// Returns the address of a job in a job queue, at whichever broker it is.
pub(super) fn job_address(queue: &str, id: &str) -> String {
    link("/job", &[("queue", queue), ("id", id)])
}

/// Renders a name that a user has chosen, cut to the width of a cell. An empty one is a dash.
pub(super) fn name_link(name: &str, address: &str) -> Markup {
    html! {
        @if name.is_empty() {
            span.muted { "–" }
        } @else {
            a.clip.short href=(address) title=(printable(name)) { (printable(name)) }
        }
    }
}

pub(super) fn client_link(client: &str) -> Markup {
    html! {
        @if client.is_empty() {
            span.muted { "an unnamed client" }
        } @else {
            a.mono.clip href=(link("/leases", &[("client", client)])) title=(printable(client)) {
                (crate::readable::worker(client))
            }
        }
    }
}

pub(super) fn message_address(broker: &str, topic: &str, position: u64) -> String {
    link("/message", &[("broker", broker), ("topic", topic), ("position", &position.to_string())])
}

pub(super) fn button(label: &str, path: &str, parameters: &[(&str, &str)]) -> Markup {
    html! { a.button href=(link(path, parameters)) { (label) } }
}

/// A button that previews the cancellation of the job at (queue, offset).
pub(super) fn cancel_button(
    label: &str,
    [broker, group, topic]: [&str; 3],
    at: (u32, u64),
) -> Markup {
    let (queue, offset) = (at.0.to_string(), at.1.to_string());
    let names = ["action", "broker", "group", "topic", "queue", "offset"];
    let values = ["cancel", broker, group, topic, &queue, &offset];
    button(label, "/confirm", &names.into_iter().zip(values).collect::<Vec<_>>())
}

pub(super) fn field(label: &str, name: &str, value: &str, placeholder: &str) -> Markup {
    html! {
        label {
            (label) input name=(name) value=(value) placeholder=(placeholder) spellcheck="false";
        }
    }
}

/// Renders a choice among (value, label).
pub(super) fn choice(label: &str, name: &str, current: &str, options: &[(&str, &str)]) -> Markup {
    html! {
        label { (label) select name=(name) {
            @for (value, text) in options {
                option value=(value) selected[*value == current] { (text) }
            }
        } }
    }
}

pub(super) fn hidden(name: &str, value: &str) -> Markup {
    html! { input type="hidden" name=(name) value=(value); }
}

/// Renders the links of a list that is paged by the parameter `after`.
pub(super) fn pager(visit: &Visit, next: Option<&str>) -> Markup {
    pager_with(visit, &[], next)
}

/// Like [`pager`], with further changes to the address.
pub(super) fn pager_with(visit: &Visit, changes: &[(&str, &str)], next: Option<&str>) -> Markup {
    let address = |after: &str| visit.link_with(&[changes, &[("after", after)]].concat());
    html! {
        div.pager {
            @if !visit.get("after").is_empty() {
                a.button href=(address("")) { "First page" }
            }
            @if let Some(next) = next {
                a.button rel="next" href=(address(next)) { "Next page" }
            }
        }
    }
}

/// Explains that counts are outdated, given each broker's time and that of its oldest count.
pub(super) fn outdated(times: impl Iterator<Item = (i64, Option<i64>)>) -> Markup {
    let age = times.filter_map(|(now, counted_at)| Some(now - counted_at?)).max();
    html! {
        @if let Some(age) = age {
            p.muted {
                "Leases are changing quickly, so counts, workers and attempts are up to "
                (span(age + 999)) " old."
            }
        }
    }
}

pub(super) fn time(ms: i64) -> Markup {
    let exact = timestamp::text(ms);
    let short = exact.get(..19).unwrap_or(&exact).replace('T', " ");
    html! { time datetime=(exact) title=(exact) { (short) } }
}

/// Renders a time as its distance from now.
pub(super) fn relative(at: Option<i64>) -> Markup {
    html! {
        @if let Some(at) = at {
            @let ahead = at.saturating_sub(clock::now_ms());
            time datetime=(timestamp::text(at)) title=(timestamp::text(at)) {
                @if ahead > 0 { "in " (span(ahead)) }
                @else { (span(ahead.saturating_neg())) " ago" }
            }
        } @else {
            "–"
        }
    }
}
