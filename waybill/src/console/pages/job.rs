//! What a group knows of one job: its state, progress, checkpoint, error and result.

use std::collections::BTreeSet;

use maud::{Markup, html};
use waybill_admin::jobs;
use waybill_protocol::internal::jobs::JobAction;
use waybill_protocol::job::{JobName, JobRecord, JobState, JobStatus, Progress, results};
use waybill_protocol::names::dlq_topic;
use waybill_protocol::remoting::admin::MessageDescription;

use super::job_output;
use crate::broker::{Broker, body};
use crate::commands::lease::table::printable;
use crate::console::access::Right;
use crate::console::actions::jobs::{label as action_label, offered};
use crate::console::layout::Page;
use crate::console::problem::Problem;
use crate::console::visit::{Visit, link};
use crate::console::widgets::{button, card, client_link, message_address, time, topic_link};
use crate::monitor::{counted, span};
use crate::readable;

/// Groups that get a card. The history shows all.
const GROUPS_MAX: usize = 8;
/// The start of a result that is shown.
const RESULT_CHARS_MAX: usize = 2_000;

/// Where a job is shown.
pub(in crate::console) enum Location {
    /// The address of its message's page.
    Message(String),
    /// A job queue's job has its own page, and a result or dead letter can outlive its message.
    Alone(Page),
}

/// Finds a job by its id.
pub(in crate::console) async fn locate(visit: &Visit) -> Result<Location, Problem> {
    let id: String = visit.required("id")?;
    let is_of_queue = visit.has("queue");
    let group: String = visit.required(if is_of_queue { "queue" } else { "group" })?;
    let topic: String = visit.required(if is_of_queue { "queue" } else { "topic" })?;
    if is_of_queue || visit.is_queue(&group, &topic) {
        let page = super::queue_job::show(visit, &group, &id).await?;
        return page.map(Location::Alone).ok_or_else(|| visit.missing("job", &printable(&id)));
    }
    visit.viewer.require(&Right::see_group(&group))?;
    visit.viewer.require(&Right::read_topic(&topic))?;
    let broker = visit.broker(visit.get("broker"))?;
    let request = jobs::status(&group, &topic, JobName::Id(&id), 0).command();
    let answer = visit.call(&broker, request).await?;
    let job: JobRecord = body(&answer.ok_or_else(|| visit.missing("job", &printable(&id)))?)?;
    if let Some(position) = job.status.position.filter(|_| job.status.offset.is_some()) {
        return Ok(Location::Message(message_address(&broker.address, &topic, position)));
    }
    let buttons = html! {
        @if matches!(job.status.state, JobState::Failed | JobState::Expired) {
            (button("Dead letter", "/messages", &[("topic", &dlq_topic(&group)), ("id", &id)]))
        }
    };
    let output = job_output::render(visit, &broker, &group, &job.status).await?;
    Ok(Location::Alone(Page {
        buttons,
        title: "Job".to_owned(),
        subtitle: html! { span.mono { (printable(&id)) } " in " (origin(visit, &topic)) },
        content: html! { (card_of(visit, &broker.address, &group, &job)) (output) },
        ..Page::default()
    }))
}

/// Links to the job queue of a topic, or else to the topic.
pub(super) fn origin(visit: &Visit, topic: &str) -> Markup {
    match visit.sees_queue(topic) {
        true => html! { a href=(visit.jobs_address(topic, topic, "")) { (topic) } },
        false => topic_link(topic),
    }
}

/// Renders a card for each group that reads the message's topic.
pub(super) async fn cards(
    visit: &Visit,
    broker: &Broker,
    message: &MessageDescription,
) -> Result<Markup, Problem> {
    let mut groups: BTreeSet<&String> = message.groups.iter().map(|state| &state.group).collect();
    if message.due.is_some() {
        let readers = visit.snapshot.subscriptions().filter(|(_, topic)| **topic == message.topic);
        groups.extend(readers.map(|(group, _)| group));
    }
    groups.retain(|group| visit.viewer.sees_group(group) && !message.message_id.is_empty());
    let mut cards = Vec::new();
    for group in groups.into_iter().take(GROUPS_MAX) {
        let request = jobs::status(group, &message.topic, JobName::Id(&message.message_id), 0);
        if let Some(answer) = visit.call(broker, request.command()).await? {
            let job: JobRecord = body(&answer)?;
            cards.push(card_of(visit, &broker.address, group, &job));
            cards.push(job_output::render(visit, broker, group, &job.status).await?);
        }
    }
    Ok(html! { @for card in cards { (card) } })
}

fn card_of(visit: &Visit, broker: &str, group: &str, record: &JobRecord) -> Markup {
    let job = &record.status;
    let times = [("Began", job.started_at), ("Due", job.next_at), ("Ended", job.ended_at)];
    let facts = html! {
        @if let Some(error) = job.error.as_ref().filter(|_| job.state == JobState::Failed) {
            p.banner.mono { (readable::exception(error)) }
        }
        dl.facts {
            dt { "State" }
            dd { (state_badge(record)) }
            @if let Some(tag) = &record.tag { dt { "Tag" } dd { (printable(tag)) } }
            @if let Some(cause) = &record.cause { dt { "Cause" } dd { (printable(cause)) } }
            @if job.attempts > 0 { dt { "Attempts" } dd { (job.attempts) } }
            @if let Some(worker) = &job.worker { dt { "Worker" } dd { (client_link(worker)) } }
            @for (label, at) in times { @if let Some(at) = at { dt { (label) } dd { (time(at)) } } }
            @if job.progress.is_some() { dt { "Progress" } dd { (progress(job.progress.as_ref())) } }
            @for join in &record.waits_for {
                dt { "Waits for" }
                dd { "Its children " (printable(&join.name)) " in " (printable(&join.queue)) }
            }
            @if let Some(text) = &job.checkpoint { dt { "Checkpoint" } dd { (lines(text)) } }
            @if let Some(text) = &job.error { dt { "Last error" } dd { (lines(text)) } }
            @if let Some(bytes) = &job.result { dt { "Result" } dd { (result(group, job, bytes)) } }
            @for attempt in &record.history {
                dt { "Attempt " (attempt.attempt) }
                dd {
                    (time(attempt.started_at))
                    @if let Some(worker) = &attempt.worker { " by " (client_link(worker)) }
                    @if let Some(error) = &attempt.error {
                        details { summary.mono { (readable::exception(error)) } (lines(error)) }
                    }
                }
            }
        }
    };
    card(&format!("Job of {group}"), buttons(visit, broker, group, job), facts)
}

pub(super) fn result(group: &str, job: &JobStatus, bytes: &[u8]) -> Markup {
    let address = link("/messages", &[("topic", &results::topic(group)), ("key", &job.message_id)]);
    html! {
        @if let Ok(text) = std::str::from_utf8(bytes) {
            (lines(&text.chars().take(RESULT_CHARS_MAX).collect::<String>()))
        }
        a href=(address) { "Open the result (" (counted(bytes.len() as u64, "byte")) ")" }
    }
}

pub(super) fn lines(text: &str) -> Markup {
    html! { pre.scroll { (readable::output(&readable::json(text))) } }
}

/// Renders the actions that the job's state allows.
pub(super) fn buttons(visit: &Visit, broker: &str, group: &str, job: &JobStatus) -> Markup {
    let (id, ticked) = (job.message_id.as_str(), format!("{broker},{}", job.message_id));
    let at =
        job.queue_id.zip(job.offset).map(|(queue, offset)| (queue.to_string(), offset.to_string()));
    let action = |action: JobAction| {
        let mut parameters =
            vec![("group", group), ("topic", job.topic.as_str()), ("jobs", job.state.word())];
        // Outside a job queue, a message may lack an id or be on an older broker.
        if matches!(action, JobAction::Retry | JobAction::Cancel) && !visit.sees_queue(group) {
            parameters.splice(..0, [("action", action.word()), ("broker", broker)]);
            match &at {
                Some((queue, offset)) => {
                    parameters.extend([("queue", &**queue), ("offset", &**offset)])
                }
                None => parameters.push(("id", id)),
            }
        } else {
            parameters
                .splice(..0, [("action", "jobs"), ("do", action.word()), ("job", ticked.as_str())]);
        }
        button(&action_label(action, None), "/confirm", &parameters)
    };
    html! { @for offer in offered(job.state) { " " (action(*offer)) } }
}

pub(super) fn label(state: JobState) -> String {
    capitalized(state.word())
}

pub(super) fn capitalized(text: &str) -> String {
    let mut letters = text.chars();
    letters.next().into_iter().flat_map(char::to_uppercase).chain(letters).collect()
}

/// Formats the time that an attempt took.
pub(super) fn duration(ms: i64) -> String {
    if ms < 1_000 { format!("{}ms", ms.max(0)) } else { span(ms) }
}

pub(super) fn badge(state: JobState) -> Markup {
    html! { span.badge.(tone(state)) { (label(state)) } }
}

/// Like [`badge`], but tells a snooze from a retry.
pub(super) fn state_badge(job: &JobRecord) -> Markup {
    if job.snoozed {
        html! { span.badge { "Snoozed" } }
    } else {
        badge(job.status.state)
    }
}

/// Returns the class that colours a state.
pub(super) fn tone(state: JobState) -> &'static str {
    match state {
        JobState::Running => "inFlight",
        JobState::Succeeded => "good",
        JobState::Failed | JobState::Expired => "bad",
        JobState::Retrying | JobState::Cancelled => "warn",
        JobState::Scheduled | JobState::Waiting | JobState::Finished => "",
    }
}

pub(super) fn progress(progress: Option<&Progress>) -> Markup {
    html! {
        @if let Some(progress) = progress {
            @if let Some(fraction) = progress.fraction {
                progress value=(fraction) {} (format!("{:.0} % ", fraction * 100.0))
            }
            span.muted { (printable(&progress.text)) }
        } @else {
            span.muted { "–" }
        }
    }
}

/// Renders the state of a listed message in each group that the viewer may see.
pub(super) fn states(visit: &Visit, message: &MessageDescription) -> Markup {
    let visible: Vec<_> =
        message.groups.iter().filter(|state| visit.viewer.sees_group(&state.group)).collect();
    html! {
        @if message.due.is_some() { (badge(JobState::Scheduled)) }
        @for state in &visible {
            div {
                (badge(match state.state.as_str() {
                    "Ready" => JobState::Waiting,
                    "Inflight" => JobState::Running,
                    "WaitingRetry" => JobState::Retrying,
                    "DLQ" => JobState::Failed,
                    "Cancelled" => JobState::Cancelled,
                    _ => JobState::Finished,
                }))
                @if visible.len() > 1 { " " span.muted { (state.group) } }
            }
        }
    }
}
