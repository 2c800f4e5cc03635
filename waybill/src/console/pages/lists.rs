//! The lists of topics and groups, searched and paged by the brokers.

use std::collections::BTreeMap;

use maud::{Markup, html};
use waybill_protocol::remoting::TopicConfig;
use waybill_protocol::remoting::inspect::{GroupsQuery, TopicsQuery};
use waybill_protocol::topic;

use super::sort::{Cell, Order};
use crate::commands::retention;
use crate::commands::topic::{Topic, is_system};
use crate::console::layout::Page;
use crate::console::problem::Problem;
use crate::console::visit::Visit;
use crate::console::widgets::{
    ROWS, button, field, figures, group_table, hidden, pager, sorted_table, topic_link,
};
use crate::monitor::{Metric, Subject, exact};

/// Names per request once hidden ones have left a page short.
const REFILL: usize = 2_000;
/// Names that are read to sort them by another column.
const SORTED_MAX: usize = 20_000;

/// Collects one page of visible names. `T` is one broker's data about a name.
struct Listing<T> {
    rows: Vec<(String, Vec<T>)>,
    /// The cursor and size of the next request, if one is needed.
    next: Option<(String, usize)>,
    /// Reading stops once there are more rows than this.
    wanted: usize,
    /// The rows of earlier pages, if the list is sorted here and so is paged by number.
    skipped: Option<usize>,
    /// Whether only the first names were sorted.
    is_partial: bool,
}

impl<T> Listing<T> {
    fn new(visit: &Visit, order: &Order<'_>) -> Self {
        let after = visit.get("after");
        let (next, wanted, skipped) = match order.is_by_name() {
            true => ((after.to_owned(), 2 * ROWS), ROWS, None),
            false => ((String::new(), REFILL), SORTED_MAX, Some(after.parse().unwrap_or(0))),
        };
        Self { rows: Vec::new(), next: Some(next), wanted, skipped, is_partial: false }
    }

    /// Sorts the rows unless the brokers have, and drops those of earlier pages.
    fn sort(&mut self, order: &Order<'_>, cell: impl Fn(&str, &[T]) -> Option<Cell>) {
        let Some(skipped) = self.skipped else { return };
        self.is_partial = self.rows.len() > SORTED_MAX;
        self.rows.truncate(SORTED_MAX);
        let sorted = order.apply(std::mem::take(&mut self.rows), |(name, parts)| {
            cell(name, parts).unwrap_or_else(|| Cell::Text(name.clone()))
        });
        self.rows = sorted.into_iter().skip(skipped).collect();
    }

    /// Merges the pages of all brokers. Beyond the first `max` names, a broker may have more.
    fn add(
        &mut self,
        found: impl Iterator<Item = (String, T)>,
        max: usize,
        is_visible: impl Fn(&str) -> bool,
    ) {
        let mut merged: BTreeMap<_, Vec<_>> = BTreeMap::new();
        found.for_each(|(name, data)| merged.entry(name).or_default().push(data));
        let last = merged.keys().nth(max - 1).cloned();
        self.rows.extend(merged.into_iter().take(max).filter(|(name, _)| is_visible(name)));
        self.next = last.filter(|_| self.rows.len() <= self.wanted).map(|last| (last, REFILL));
    }

    fn page(&self, visit: &Visit, title: &str, table: Markup) -> Page {
        let last = self.rows.get(ROWS - 1).filter(|_| self.rows.len() > ROWS);
        let next = last.map(|(name, _)| {
            self.skipped.map_or_else(|| name.clone(), |skipped| (skipped + ROWS).to_string())
        });
        let content = html! {
            @if self.is_partial {
                p.banner {
                    "Only the first " (exact(SORTED_MAX as u64)) " names are sorted. "
                    "Narrow the search."
                }
            }
            section.card {
                form.fields role="search" {
                    (field("Name contains", "q", visit.get("q"), "Press / to search"))
                    @if self.skipped.is_some() { (hidden("sort", visit.get("sort"))) }
                    button { "Search" }
                }
                (table)
            }
            (pager(visit, next.as_deref()))
        };
        Page { title: title.to_owned(), content, live: true, ..Page::default() }
    }
}

pub(in crate::console) async fn topics(visit: &Visit) -> Result<Page, Problem> {
    const METRICS: [Metric; 4] = [Metric::In, Metric::Out, Metric::Lag, Metric::Delayed];
    let order = Order::of(visit, &["Topic", "Type"]);
    let (mut listing, search) = (Listing::<(TopicConfig, u64)>::new(visit, &order), visit.get("q"));
    while let Some((after, max)) = listing.next.take() {
        let pages = visit.ask(&TopicsQuery { search: search.to_owned(), after, max }).await?;
        let found = pages
            .into_iter()
            .flat_map(|(_, page)| page.topics)
            .map(|row| (row.0.topic_name.clone(), row));
        listing.add(found, max, |name| {
            visit.viewer.sees_topic(name) && !(search.is_empty() && is_system(name))
        });
    }
    listing.sort(&order, |name, parts| {
        let (config, _) = parts.first()?;
        Some(Cell::Number(match order.column {
            "Type" => return Some(Cell::Text(topic::declared_type(&config.attributes).to_owned())),
            "Queues" => parts.iter().map(|(config, _)| f64::from(config.read_queue_nums)).sum(),
            // The default is also the longest.
            "Retention" => topic::retention_hours(&config.attributes).unwrap_or(i64::MAX) as f64,
            "Stored" => parts.iter().map(|(_, stored)| *stored as f64).sum(),
            _other => return order.figure(&Subject::Topic(name.to_owned())),
        }))
    });
    let rows = html! {
        @for (name, parts) in listing.rows.iter().take(ROWS) {
            @let config = parts.first().map(|(config, _)| config.clone()).unwrap_or_default();
            @let kept = topic::retention_hours(&config.attributes).map(retention::text);
            @let queues = parts.iter().map(|(config, _)| config.read_queue_nums).sum::<i32>();
            tr {
                td.name { (topic_link(name)) }
                td data-label="Type" { span.badge { (Topic::from(config).message_type) } }
                td data-label="Queues" { (queues) }
                td.muted[kept.is_none()] data-label="Retention" {
                    (kept.as_deref().unwrap_or("default"))
                }
                td data-label="Stored" { (exact(parts.iter().map(|(_, stored)| stored).sum())) }
                (figures(visit, &Subject::Topic(name.clone()), &METRICS))
            }
        }
    };
    let headings = ["Topic", "Type", "Queues", "Retention", "Stored"];
    let sorter = |heading: &str| Some(order.link(heading));
    let table = sorted_table(&headings, &METRICS, rows, "No topics to show.", &sorter);
    let mut page = listing.page(visit, "Topics", table);
    if visit.viewer.is_administrator() {
        page.buttons = button("Create topic", "/topic/edit", &[]);
    }
    Ok(page)
}

pub(in crate::console) async fn groups(visit: &Visit) -> Result<Page, Problem> {
    let order = Order::of(visit, &["Group"]);
    let mut listing = Listing::new(visit, &order);
    while let Some((after, max)) = listing.next.take() {
        let pages =
            visit.ask(&GroupsQuery { search: visit.get("q").to_owned(), after, max }).await?;
        let found = pages.into_iter().flat_map(|(_, page)| page.groups).map(|name| (name, ()));
        listing.add(found, max, |name| visit.viewer.sees_group(name));
    }
    listing.sort(&order, |name, _| match order.column {
        "Members" => Some(Cell::Number(*visit.snapshot.members.get(name).unwrap_or(&0) as f64)),
        _other => order.figure(&Subject::Group(name.to_owned())),
    });
    let names: Vec<_> = listing.rows.iter().take(ROWS).map(|(name, _)| name).collect();
    Ok(listing.page(
        visit,
        "Groups",
        group_table(visit, &names, &|heading| Some(order.link(heading))),
    ))
}
