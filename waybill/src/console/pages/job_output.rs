//! The end of what a job has written.

use maud::{Markup, html};
use waybill_protocol::internal::output::{OutputPage, OutputQuery};
use waybill_protocol::job::JobStatus;

use crate::broker::{Broker, body};
use crate::console::problem::Problem;
use crate::console::visit::Visit;
use crate::console::widgets::card;
use crate::output::quote;
use crate::readable;

/// Renders a card, or nothing for a job without output. The viewer must see the job's details.
pub(super) async fn render(
    visit: &Visit,
    broker: &Broker,
    group: &str,
    job: &JobStatus,
) -> Result<Markup, Problem> {
    let message_id = job.message_id.clone();
    let query = OutputQuery { message_id, is_tail: true, ..OutputQuery::default() };
    let answer = visit.call(broker, query.request(group, &job.topic)).await?;
    let page: OutputPage = answer.as_ref().map(body).transpose()?.unwrap_or_default();
    if page.parts.is_empty() {
        return Ok(html! {});
    }
    let command = format!(
        "waybill job output --topic {} --group {} --id {}",
        quote(&job.topic),
        quote(group),
        quote(&job.message_id)
    );
    let content = html! {
        @if page.has_earlier || page.has_more {
            p.muted { "This is only a part. For all of it, run " code { (readable::output(&command)) } }
        }
        div.scroll.output {
            div {
                @for (index, part) in page.parts.iter().enumerate() {
                    @if part.is_first { p.muted { "Attempt " (part.attempt) } }
                    @if part.follows_gap && !(index == 0 && page.has_earlier) {
                        p.muted { "Some output is missing here." }
                    }
                    // A browser drops the first line break of this element.
                    pre { "\n" (readable::log(&part.text)) }
                }
            }
        }
    };
    Ok(card("Output", html! {}, content))
}
