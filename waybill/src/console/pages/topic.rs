//! One topic, and the form that creates or changes it.

use std::collections::{BTreeMap, BTreeSet};

use maud::{Markup, html};
use waybill_ops::clock;
use waybill_protocol::deduplication::is_unique;
use waybill_protocol::remoting::TopicConfig;
use waybill_protocol::remoting::inspect::{TopicDetail, TopicQuery};
use waybill_protocol::topic::{self, MessageType};

use crate::commands::retention;
use crate::commands::topic::{Topic, settings};
use crate::console::access::Right;
use crate::console::layout::Page;
use crate::console::plot::{bar, tiles};
use crate::console::problem::Problem;
use crate::console::visit::{Answers, Visit, link};
use crate::console::widgets::{
    ROWS, TOPIC_METRICS, button, card, choice, field, figures, group_link, hidden, notices, table,
    time,
};
use crate::monitor::{Subject, compact, counted, exact};
use crate::timestamp;

const DAY_MS: i64 = 86_400_000;
const DAYS_MIN: i64 = 14;
const DAYS_MAX: i64 = 400;

/// Returns the topic from every broker that has it, which is at least one.
pub(in crate::console) async fn fetch(
    visit: &Visit,
    name: &str,
) -> Result<Answers<TopicDetail>, Problem> {
    let parts = visit.ask(&TopicQuery { topic: name.to_owned() }).await?;
    if parts.is_empty() { Err(visit.missing("topic", name)) } else { Ok(parts) }
}

/// Returns the number of messages in the queues from `first_queue` on.
pub(in crate::console) fn stored(detail: &TopicDetail, first_queue: usize) -> u64 {
    detail.queues.iter().skip(first_queue).map(|(_, min, end, _)| end.saturating_sub(*min)).sum()
}

/// Returns the effective retention in hours.
pub(in crate::console) fn retention_hours(config: &TopicConfig, detail: &TopicDetail) -> i64 {
    topic::retention_hours(&config.attributes)
        .unwrap_or(i64::MAX)
        .min(detail.broker_retention_hours.cast_signed())
}

pub(in crate::console) async fn show(visit: &Visit) -> Result<Page, Problem> {
    let name: String = visit.required("topic")?;
    if !visit.viewer.sees_topic(&name) {
        return Err(Problem::forbidden(format!("This needs PUB or SUB on topic {name}.")));
    }
    let parts = fetch(visit, &name).await?;
    let content = html! {
        (notices(visit, |notice| notice.topic.as_ref() == Some(&name)).unwrap_or_default())
        (tiles(visit, &Subject::Topic(name.clone()), TOPIC_METRICS))
        (delayed(&name, &parts))
        (super::lite::of_topic(&parts))
        (readers(visit, &name, &parts))
        @for (broker, detail) in &parts { (queues(&broker.address, detail)) }
    };
    let buttons = html! {
        @if visit.viewer.reads_topic(&name) {
            (button("Browse messages", "/messages", &[("topic", &name)]))
            (button("Tail", "/messages", &[("topic", &name), ("tail", "on")]))
        }
        (super::compose::button_for(visit, &name))
        @if visit.viewer.is_administrator() {
            (button("Change", "/topic/edit", &[("topic", &name)]))
            (button("Delete", "/confirm", &[("action", "delete"), ("topic", &name)]))
        }
    };
    let variants: BTreeSet<_> = parts.iter().map(|(_, detail)| settings(&detail.config)).collect();
    let subtitle = html! { "Topic of " (Vec::from_iter(variants).join("; on other brokers ")) };
    Ok(Page { title: name, subtitle, buttons, content, live: true })
}

fn readers(visit: &Visit, topic: &str, parts: &Answers<TopicDetail>) -> Markup {
    let groups = parts.iter().flat_map(|(_, detail)| &detail.groups);
    let groups: BTreeSet<_> = groups.filter(|group| visit.viewer.sees_group(group)).collect();
    let rows = html! {
        @for &group in groups.iter().take(ROWS) {
            @let subject = Subject::Subscription(group.clone(), topic.to_owned());
            tr { td.name { (group_link(group)) } (figures(visit, &subject, TOPIC_METRICS)) }
        }
    };
    let shown = html! { @if groups.len() > ROWS { (ROWS) " of " (groups.len()) } };
    card("Groups", shown, table(&["Group"], TOPIC_METRICS, rows, "No group has read this topic."))
}

fn queues(broker: &str, detail: &TopicDetail) -> Markup {
    let rows = html! {
        @for &(queue, min, end, last) in &detail.queues {
            tr {
                td.name { "Queue " (queue) }
                td data-label="Stored" { (exact(end.saturating_sub(min))) }
                td data-label="Offsets" { @if end > min { (min) " to " (end - 1) } @else { "–" } }
                td data-label="Last message" { @if last > 0 { (time(last)) } @else { "–" } }
            }
        }
    };
    let summary = html! {
        (counted(stored(detail, 0), "message")) ", kept for "
        (retention::text(retention_hours(&detail.config, detail)))
        @if detail.config.keeps_unfinished() { " and until finished" }
        @if detail.half > 0 { "; " (counted(detail.half, "half message")) }
    };
    let table =
        table(&["Queue", "Stored", "Offsets", "Last message"], &[], rows, "No queue is readable.");
    card(&format!("Queues on {broker}"), summary, table)
}

fn delayed(topic: &str, parts: &Answers<TopicDetail>) -> Markup {
    let total: u64 = parts.iter().map(|(_, detail)| detail.delayed).sum();
    if total == 0 {
        return Markup::default();
    }
    let today = clock::now_ms() / DAY_MS;
    let mut days: BTreeMap<i64, u64> = BTreeMap::new();
    for &(day, count) in parts.iter().flat_map(|(_, detail)| &detail.delayed_by_day) {
        if day < today + DAYS_MAX {
            *days.entry(day.max(today)).or_default() += count;
        }
    }
    let last = days.keys().last().copied().unwrap_or(0).max(today + DAYS_MIN - 1);
    let peak = days.values().max().copied().unwrap_or(0);
    let omitted = total.saturating_sub(days.values().sum());
    let list = |day: i64| {
        let [since, until] = [day * DAY_MS, (day + 1) * DAY_MS - 1].map(timestamp::text);
        link(
            "/messages",
            &[("topic", topic), ("state", "delayed"), ("since", &since), ("until", &until)],
        )
    };
    let chart = html! {
        div.scroll.days.delayed {
            @for day in today..=last {
                @let count = days.get(&day).copied();
                @let date = timestamp::text(day * DAY_MS);
                a href=[count.map(|_| list(day))] {
                    strong { @if let Some(count) = count { (compact(Some(count as f64))) } }
                    (bar(count.unwrap_or(0), peak))
                    small { @if day == today { "Today" } @else { (date.get(5..10).unwrap_or("")) } }
                }
            }
        }
    };
    let summary = html! {
        (counted(total, "message"))
        @if omitted > 0 { "; the " (exact(omitted)) " due last are not drawn" }
    };
    card("Delayed messages by due day", summary, chart)
}

pub(in crate::console) async fn edit(visit: &Visit) -> Result<Page, Problem> {
    visit.viewer.require(&Right::administer())?;
    let name = visit.get("topic");
    let existing = if name.is_empty() { None } else { fetch(visit, name).await?.pop() };
    let new = || TopicConfig { read_queue_nums: 8, write_queue_nums: 8, ..TopicConfig::default() };
    let config = existing.map_or_else(new, |(_, detail)| detail.config);
    let kept = topic::retention_hours(&config.attributes).map(retention::text);
    let unfinished = match topic::unfinished_choice(&config.attributes) {
        Some(true) => "keep",
        Some(false) => "drop",
        None => "default",
    };
    let topic = Topic::from(config.clone());
    let unique = if is_unique(&config.attributes) { "on" } else { "off" };
    let priority = topic.default_priority.map_or_else(|| "none".to_owned(), |it| it.to_string());
    let select = |label, name, current: &str, values: &[&str]| {
        let mut options: Vec<_> = values.iter().map(|value| (*value, *value)).collect();
        // Other tools can set values that the command cannot.
        if !values.contains(&current) {
            options.insert(0, ("", "unchanged"));
        }
        choice(label, name, current, &options)
    };
    let types = MessageType::SUPPORTED.iter().map(|kind| kind.option()).collect::<Vec<_>>();
    let [read, write] =
        [config.read_queue_nums, config.write_queue_nums].map(|count| count.to_string());
    let content = html! {
        form.card.dialog action="/confirm" {
            @if name.is_empty() {
                (hidden("action", "create"))
                label { "Name" input name="topic" required autofocus maxlength="127"; }
                (field("Queues per broker", "queues", &read, ""))
            } @else {
                (hidden("action", "change")) (hidden("topic", name))
                (field("Write queues per broker", "write-queues", &write, ""))
                (field("Read queues per broker", "read-queues", &read, ""))
            }
            (select("Message type", "type", &topic.message_type.to_lowercase(), &types))
            (select("Permission", "permission", topic.permission, &["read-write", "read", "write"]))
            @let kept = kept.as_deref().unwrap_or("default");
            (field("Retention, such as 12h or 3d", "retention", kept, ""))
            @let label = "Unfinished messages, by default kept unless the topic has a retention";
            (select(label, "unfinished", unfinished, &["default", "keep", "drop"]))
            (select("Only one unfinished job for each key", "unique", unique, &["off", "on"]))
            (field("Default priority, for the type priority", "default-priority", &priority, ""))
            div.buttons { button.primary { "Preview" } (button("Cancel", "/topics", &[])) }
        }
    };
    let title =
        if name.is_empty() { "Create a topic".to_owned() } else { format!("Change {name}") };
    Ok(Page { title, content, ..Page::default() })
}
