//! One message: its history, body and properties.

use std::sync::Arc;

use maud::{Markup, html};
use waybill_protocol::blocked::Explanation;
use waybill_protocol::internal::inherited::withhold_described;
use waybill_protocol::message::properties;
use waybill_protocol::names::DLQ_PREFIX;
use waybill_protocol::remoting::admin::MessageDescription;
use waybill_protocol::remoting::inspect::{MessageHistory, MessageRow};

use super::body::{self, locate, missing};
use super::timeline;
use crate::broker::Broker;
use crate::commands::lease::table::printable;
use crate::console::access::Right;
use crate::console::layout::Page;
use crate::console::problem::Problem;
use crate::console::visit::Visit;
use crate::console::widgets::{button, cancel_button, card};
use crate::monitor::request;
use crate::readable;

pub(in crate::console) async fn fetch(
    visit: &Visit,
) -> Result<(Arc<Broker>, MessageHistory), Problem> {
    let (broker, query) = locate(visit)?;
    let history = visit.ask_one(&broker, &query).await?.ok_or_else(missing)?;
    Ok((broker, history))
}

/// Returns the id by which consumers know a message.
pub(super) fn id(message: &MessageDescription) -> String {
    printable(if message.message_id.is_empty() {
        &message.offset_message_id
    } else {
        &message.message_id
    })
}

pub(in crate::console) async fn show(visit: &Visit) -> Result<Page, Problem> {
    let (broker, query) = locate(visit)?;
    let query = Explanation::request(request(&query));
    let answer = visit.call(&broker, query).await?.ok_or_else(missing)?;
    let mut history: MessageHistory = crate::broker::body(&answer)?;
    let MessageDescription { topic, message_id, .. } = &history.message.description;
    if visit.sees_queue(topic)
        && !visit.has("stored")
        && !message_id.is_empty()
        && let Some(page) = super::queue_job::show(visit, topic, message_id).await?
    {
        return Ok(page);
    }
    withhold_described(&mut history.message.description, |topic| visit.viewer.reads_topic(topic));
    let explanation = Explanation::of(&answer).unwrap_or_default();
    let body = body::fetch(visit).await?;
    let message = &history.message.description;
    let jobs = super::job::cards(visit, &broker, message).await?;
    let content = html! {
        div.columns {
            div { (jobs) (timeline::render(visit, &broker.address, &history, &explanation)) }
            div { (body.render(visit)) (property_list(message)) }
        }
    };
    let subtitle = html! {
        span.mono { (id(message)) } " in " (super::job::origin(visit, &message.topic))
        " on " (broker.address)
    };
    let title = match message.state.as_str() {
        "Timing" => "Delayed message",
        "Half" => "Half message",
        _ if message.topic.starts_with(DLQ_PREFIX) => "Dead letter",
        _ => "Message",
    };
    Ok(Page {
        title: title.to_owned(),
        subtitle,
        buttons: buttons(visit, &history),
        content,
        live: true,
    })
}

fn buttons(visit: &Visit, history: &MessageHistory) -> Markup {
    let action = |label: &str, action, message: &MessageDescription| {
        let position = message.position.to_string();
        let parameters = [
            ("action", action),
            ("broker", visit.get("broker")),
            ("topic", &message.topic),
            ("position", &position),
        ];
        button(label, "/confirm", &parameters)
    };
    let message = &history.message.description;
    let is_open = |row: &&MessageRow| !row.redriven && !row.dismissed;
    // The card of the job has these actions.
    let has_card = |group: &str| group == message.topic && visit.sees_queue(group);
    let may_send = visit.viewer.require(&Right::send(&message.topic)).is_ok();
    html! {
        @for row in history.copies.iter().chain([&history.message]).filter(is_open) {
            @let owner = row.description.topic.strip_prefix(DLQ_PREFIX);
            @if let Some(group) = owner.filter(|group| visit.viewer.sees_group(group)) {
                @if !has_card(group) {
                    (action(&format!("Redrive for {group}"), "redrive-one", &row.description))
                }
                (action(&format!("Dismiss for {group}"), "dismiss-one", &row.description))
            }
        }
        @for state in message.groups.iter().filter(|state| visit.viewer.sees_group(&state.group)) {
            @let is_open = matches!(state.state.as_str(), "Ready" | "Inflight" | "WaitingRetry");
            @if let Some(offset) = message.offset.filter(|_| is_open && !has_card(&state.group)) {
                @let names = [visit.get("broker"), state.group.as_str(), message.topic.as_str()];
                @let label = format!("Cancel for {}", state.group);
                (cancel_button(&label, names, (message.queue_id, offset)))
            }
        }
        @if history.recall_handle.is_some() && visit.viewer.is_administrator() {
            (action("Recall", "recall", message))
        }
        @if may_send && message.offset.is_some() && !message.topic.starts_with(DLQ_PREFIX) {
            (action("Send again", "resend", message))
        }
    }
}

fn property_list(message: &MessageDescription) -> Markup {
    let mut all: Vec<_> = message.properties.iter().collect();
    all.sort_by_key(|(name, _)| properties::is_reserved(name));
    let list = html! {
        dl.mono {
            @for (name, value) in all {
                dt.muted[properties::is_reserved(name)] { (printable(name)) }
                @if name == properties::LAST_ERROR { dd { pre { (readable::output(value)) } } }
                @else { dd { (printable(value)) } }
            }
        }
    };
    card("Properties", Markup::default(), list)
}
