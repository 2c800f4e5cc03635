//! Finds messages by id, key or time.

use std::collections::BTreeSet;
use std::sync::Arc;

use maud::{Markup, html};
use waybill_protocol::message::properties;
use waybill_protocol::names::DLQ_PREFIX;
use waybill_protocol::remoting::inspect::{IdQuery, MessageRow, MessagesQuery};

use crate::commands::lease::table::printable;
use crate::console::access::Right;
use crate::console::layout::Page;
use crate::console::problem::Problem;
use crate::console::visit::{Answers, Visit, parse_time};
use crate::console::widgets::{
    ROWS, button, card, choice, field, group_link, message_address, pager, table, time, topic_link,
};
use crate::monitor::{Metric, Subject, counted};
use crate::readable;

/// Scans per request while nothing is found. The user can then continue.
const SCANS_MAX: usize = 16;
/// Messages of one millisecond that can be paged through, within the brokers' page size.
const SKIP_MAX: usize = 1_950;
/// Messages of each topic and broker in a search by key alone.
const ROWS_PER_TOPIC: usize = 5;
const HEADINGS: [&str; 6] = ["Message id", "State", "Time", "Tag", "Keys", "Body"];

/// The point at which a search continues.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Cursor {
    oldest_first: bool,
    time: i64,
    /// Messages with exactly this time that earlier pages have shown.
    skip: usize,
}

impl Cursor {
    fn parse(text: &str) -> Option<Self> {
        let [direction, time, skip] = text.split('_').collect::<Vec<_>>().try_into().ok()?;
        let skip = skip.parse().ok().filter(|skip| *skip <= SKIP_MAX)?;
        Some(Self { oldest_first: direction == "from", time: time.parse().ok()?, skip })
    }

    fn text(self) -> String {
        format!("{}_{}_{}", if self.oldest_first { "from" } else { "to" }, self.time, self.skip)
    }
}

#[derive(Default)]
struct Results {
    rows: Answers<MessageRow>,
    next: Option<Cursor>,
    /// Whether the next page omits the rest of a millisecond.
    crowded: bool,
}

pub(in crate::console) async fn show(visit: &Visit) -> Result<Page, Problem> {
    let topic = visit.get("topic");
    let known = visit.snapshot.topics.iter().filter(|topic| visit.viewer.reads_topic(topic));
    let known: Vec<_> = known.take(ROWS).collect();
    let results = match (topic, visit.get("id")) {
        ("", "") if visit.get("key").is_empty() => None,
        ("", "") => Some(key_everywhere(visit).await?),
        ("", id) => Some(search_everywhere(visit, id).await?),
        _ => match super::dead_letters::open(visit).await? {
            None => Some(list(visit, &search(visit).await?)),
            letters => letters,
        },
    };
    let group = topic.strip_prefix(DLQ_PREFIX);
    let states = match group {
        Some(_) => [("", "Open"), ("all", "All")],
        None => [("", "Due"), ("delayed", "Delayed")],
    };
    let content = html! {
        section.card {
            form.fields role="search" {
                label {
                    "Topic"
                    input name="topic" list="topics" value=(topic) placeholder="any";
                }
                datalist #topics { @for name in &known { option value=(name) {} } }
                (field("Message id", "id", visit.get("id"), "any"))
                (field("Or key", "key", visit.get("key"), "any"))
                (field("Since", "since", visit.get("since"), "2h, or a UTC time"))
                (field("Until", "until", visit.get("until"), "now"))
                (choice("State", "state", visit.get("state"), &states))
                button.primary { "Find" }
            }
        }
        @if let Some(results) = &results {
            (results)
        } @else {
            p.muted { "Enter a message id or a key, or choose a topic to search by time." }
            div.buttons {
                @for name in &known {
                    a.button href=(visit.link_with(&[("topic", name)])) { (name) }
                }
            }
        }
    };
    let mut page = Page { title: "Messages".to_owned(), content, ..Page::default() };
    if let Some(group) = group {
        page.title = format!("Dead letters of {group}");
        page.subtitle = html! { "Messages that " (group_link(group)) " did not finish" };
        page.buttons = html! {
            (button("Redrive all", "/confirm", &[("action", "redrive"), ("group", group)]))
            (button("Dismiss all", "/confirm", &[("action", "dismiss"), ("group", group)]))
        };
    } else if !topic.is_empty() {
        page.live = visit.has("tail");
        page.subtitle = html! {
            @if page.live { "Following " } @else { "In " } (topic_link(topic))
            @if page.live { ", newest first. Nothing is consumed." }
        };
        page.buttons = topic_buttons(visit, topic);
    }
    Ok(page)
}

fn topic_buttons(visit: &Visit, topic: &str) -> Markup {
    html! {
        @if visit.has("tail") {
            (button("Stop following", "/messages", &[("topic", topic)]))
        } @else {
            (button("Tail", "/messages", &[("topic", topic), ("tail", "on")]))
        }
        (super::compose::button_for(visit, topic))
    }
}

/// Searches the topics that the viewer may read, up to the first that has the id.
async fn search_everywhere(visit: &Visit, id: &str) -> Result<Markup, Problem> {
    let mut next = Some(visit.get("after").parse().unwrap_or(0));
    let (mut found, mut unfinished) = (Vec::new(), BTreeSet::new());
    for _ in 0..SCANS_MAX {
        let Some(from) = next.filter(|_| found.is_empty()) else { break };
        let pages = visit.ask(&IdQuery { id: id.to_owned(), from }).await?;
        next = pages.iter().filter_map(|(_, page)| page.next).min();
        for (broker, page) in pages {
            found.extend(page.messages.into_iter().map(|row| (Arc::clone(&broker), row)));
            unfinished.extend(page.unfinished);
        }
        found.retain(|(_, row)| visit.viewer.reads_topic(&row.description.topic));
    }
    unfinished.retain(|topic| visit.viewer.reads_topic(topic));
    let rows =
        html! { @for (broker, message) in &found { (row(visit, &broker.address, message)) } };
    let empty = nothing(next.is_some() || !unfinished.is_empty());
    Ok(html! {
        section.card { (table(&HEADINGS, &[], rows, empty)) }
        @if let Some((_, first)) = found.first() {
            p.muted { "Found in " (topic_link(&first.description.topic)) "." }
        } @else {
            @if !unfinished.is_empty() {
                p.muted { "These topics were searched only in part. Choose one to search it all." }
                div.buttons {
                    @for name in &unfinished {
                        (button(name, "/messages", &[("topic", name), ("id", id)]))
                    }
                }
            }
            @if next.is_some() { p.muted { "The next page searches further topics." } }
            (pager(visit, next.map(|next| next.to_string()).as_deref()))
        }
    })
}

/// Searches a page of the topics that the viewer may read, since keys are indexed by topic.
async fn key_everywhere(visit: &Visit) -> Result<Markup, Problem> {
    let is_left =
        |topic: &&String| topic.as_str() > visit.get("after") && visit.viewer.reads_topic(topic);
    let topics: BTreeSet<&String> = visit.snapshot.topics.iter().filter(is_left).collect();
    let next = topics.iter().nth(ROWS - 1).filter(|_| topics.len() > ROWS);
    let mut cards = Vec::new();
    for topic in topics.iter().take(ROWS) {
        let pages =
            visit.ask(&MessagesQuery { max: ROWS_PER_TOPIC, ..query(visit, topic)? }).await?;
        if pages.iter().any(|(_, page)| !page.messages.is_empty() || page.cut_at.is_some()) {
            let rows = html! {
                @for (broker, page) in &pages {
                    @for message in &page.messages { (row(visit, &broker.address, message)) }
                }
            };
            let address = visit.link_with(&[("topic", topic), ("after", "")]);
            let all = html! { a href=(address) { "All in this topic" } };
            cards.push(card(topic, all, table(&HEADINGS, &[], rows, nothing(true))));
        }
    }
    Ok(html! {
        @if cards.is_empty() { section.card { p.empty { (nothing(next.is_some())) } } }
        @for card in cards { (card) }
        @if next.is_some() { p.muted { "The next page searches further topics." } }
        (pager(visit, next.map(|topic| topic.as_str())))
    })
}

fn query(visit: &Visit, topic: &str) -> Result<MessagesQuery, Problem> {
    let [id, key] = ["id", "key"].map(|name| visit.get(name).to_owned());
    visit.viewer.require(&Right::read_topic(topic))?;
    let bound = |name, default| match visit.get(name) {
        "" => Ok(default),
        text => parse_time(text),
    };
    let (since, until) = (bound("since", 0)?, bound("until", i64::MAX)?);
    Ok(MessagesQuery {
        topic: topic.to_owned(),
        id,
        key,
        delayed: visit.get("state") == "delayed",
        since,
        until,
        max: ROWS + 1,
    })
}

async fn search(visit: &Visit) -> Result<Results, Problem> {
    let query = query(visit, visit.get("topic"))?;
    let mut results = Results { next: Cursor::parse(visit.get("after")), ..Results::default() };
    for _ in 0..SCANS_MAX {
        results = scan(visit, query.clone(), results.next).await?;
        if !results.rows.is_empty() || results.next.is_none() || results.crowded {
            break;
        }
    }
    Ok(results)
}

async fn scan(
    visit: &Visit,
    mut query: MessagesQuery,
    cursor: Option<Cursor>,
) -> Result<Results, Problem> {
    match cursor {
        Some(Cursor { oldest_first: true, time, .. }) => query.since = time,
        Some(Cursor { time, .. }) => query.until = time,
        None => {}
    }
    let skip = cursor.map_or(0, |cursor| cursor.skip);
    query.max += skip;
    let pages = visit.ask(&query).await?;
    // A dead-letter topic exists only once it has a message.
    if pages.is_empty() && !query.topic.starts_with(DLQ_PREFIX) {
        return Err(visit.missing("topic", &query.topic));
    }
    let oldest_first = pages.iter().any(|(_, page)| page.oldest_first);
    let sign = if oldest_first { 1 } else { -1 };
    let cut = pages.iter().filter_map(|(_, page)| page.cut_at).min_by_key(|time| sign * time);
    let mut rows = Vec::new();
    for (broker, page) in pages {
        rows.extend(page.messages.into_iter().map(|row| (Arc::clone(&broker), row)));
    }
    rows.sort_by_key(|(_, row)| sign * time_of(row));
    let has_more = rows.len() > skip + ROWS;
    rows.truncate(skip + ROWS);
    // The next page starts where the slowest broker stopped. It may repeat rows, but misses none.
    let end = rows.last().filter(|_| has_more).map(|(_, row)| time_of(row));
    let next = end.into_iter().chain(cut).min_by_key(|time| sign * time).map(|time| {
        let skip = rows.iter().filter(|(_, row)| time_of(row) == time).count();
        Cursor { oldest_first, time, skip }
    });
    let stuck = next.filter(|next| next.skip > SKIP_MAX || Some(*next) == cursor);
    let next = stuck.map(|stuck| Cursor { time: stuck.time + sign, skip: 0, ..stuck }).or(next);
    Ok(Results { rows: rows.into_iter().skip(skip).collect(), next, crowded: stuck.is_some() })
}

/// Returns the text of an empty result.
fn nothing(is_partial: bool) -> &'static str {
    if is_partial { "The search is not finished." } else { "No messages found." }
}

fn time_of(row: &MessageRow) -> i64 {
    row.description.due.unwrap_or(row.description.store_timestamp)
}

fn list(visit: &Visit, results: &Results) -> Markup {
    let rows = html! { @for (broker, message) in &results.rows { (row(visit, &broker.address, message)) } };
    let topic = Subject::Topic(visit.get("topic").to_owned());
    let delayed = visit.snapshot.value(&topic, Metric::Delayed).unwrap_or(0.0) as u64;
    html! {
        @if delayed > 0 && visit.get("state") != "delayed" {
            @let address = visit.link_with(&[("state", "delayed"), ("after", "")]);
            p.muted { "Not due yet: " a href=(address) { (counted(delayed, "delayed message")) } }
        }
        section.card { (table(&HEADINGS, &[], rows, nothing(results.next.is_some()))) }
        @if results.crowded {
            p.banner { "Too many messages were stored in one millisecond. The next page skips \
                        the rest of them." }
        }
        @if let Some(next) = results.next.filter(|_| results.rows.len() < ROWS) {
            p.muted { "The search stopped at " (time(next.time)) ". The next page continues it." }
        }
        @if !visit.has("tail") { (pager(visit, results.next.map(Cursor::text).as_deref())) }
    }
}

fn row(visit: &Visit, broker: &str, row: &MessageRow) -> Markup {
    let message = &row.description;
    let property = |name| printable(message.properties.get(name).map_or("", String::as_str));
    let address = message_address(broker, &message.topic, message.position);
    html! {
        tr {
            td.name {
                a.mono href=(address) { (super::message::id(message)) }
                @if row.redriven { " " span.badge.good { "Redriven" } }
                @if row.dismissed { " " span.badge { "Dismissed" } }
            }
            td data-label="State" { (super::job::states(visit, message)) }
            td.wide data-label="Time" { @if message.due.is_some() { "due " } (time(time_of(row))) }
            td data-label="Tag" { (property(properties::TAGS)) }
            td data-label="Keys" { (property(properties::KEYS)) }
            td.wide.preview.mono.muted data-label="Body" {
                @if row.preview.is_empty() { (counted(message.body_bytes as u64, "byte")) }
                @else { (printable(&readable::json(&row.preview))) }
            }
        }
    }
}
