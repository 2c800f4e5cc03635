//! One job of a job queue, in the words of job queues.

use std::sync::Arc;

use maud::{Markup, html};
use waybill_admin::jobs;
use waybill_ops::access::Operation;
use waybill_protocol::internal::job_queue::TENANT;
use waybill_protocol::internal::joins::{PARENT, split_namespace};
use waybill_protocol::internal::schedules::TICK_PROPERTY;
use waybill_protocol::job::{Attempt, JobName, JobRecord, JobState, WITH_MESSAGE};
use waybill_protocol::message::{StoredMessage, properties};
use waybill_protocol::names::{dlq_topic, in_namespace};
use waybill_protocol::remoting::inspect::MessageQuery;

use super::body::Body;
use super::{children, job, job_output, job_rows, waiting};
use crate::broker::Broker;
use crate::commands::lease::table::printable;
use crate::console::access::Right;
use crate::console::layout::Page;
use crate::console::problem::Problem;
use crate::console::visit::{Answers, Visit, decode, link};
use crate::console::widgets::{button, card, client_link, job_address, queue_link, relative, time};
use crate::readable;

/// The starts of the names of properties that Waybill and its libraries set for themselves.
const OWN_PREFIXES: [&str; 4] = ["WAYBILL_", "waybill-", "INNER_", "__"];
/// The start of the name of a property in which the libraries keep a caller's metadata.
const METADATA_PREFIX: &str = "waybill-meta-";

struct QueueJob<'a> {
    visit: &'a Visit,
    queue: &'a str,
    broker: Arc<Broker>,
    record: JobRecord,
    /// A result can outlive the message.
    message: Option<StoredMessage>,
}

/// Returns the page of the newest job with an id, unless no broker has one.
pub(super) async fn show(visit: &Visit, queue: &str, id: &str) -> Result<Option<Page>, Problem> {
    visit.viewer.require(&Right::new(Operation::ReadJobs, queue, queue))?;
    let mut request = jobs::status(queue, queue, JobName::Id(id), 0).command();
    request.ext.set(WITH_MESSAGE, "true");
    let answers = decode(visit.call_all(&|_| request.clone()).await?)?;
    let Some((broker, mut record)) = choose(answers) else { return Ok(None) };
    let stored = record.stored_message.take();
    let message = stored.and_then(|mut bytes| StoredMessage::decode(&mut bytes).ok());
    QueueJob { visit, queue, broker, record, message }.page().await.map(Some)
}

/// Chooses among the records that several brokers have of one id.
pub(super) fn choose(answers: Answers<JobRecord>) -> Option<(Arc<Broker>, JobRecord)> {
    let (brokers, records): (Vec<_>, Vec<_>) = answers.into_iter().unzip();
    let chosen = JobRecord::choose(&records)?;
    let index = records.iter().position(|record| {
        record.status.broker == chosen.status.broker
            && record.status.stored_at == chosen.status.stored_at
    })?;
    Some((Arc::clone(brokers.get(index)?), chosen))
}

impl QueueJob<'_> {
    async fn page(&self) -> Result<Page, Problem> {
        let status = &self.record.status;
        let output = job_output::render(self.visit, &self.broker, self.queue, status).await?;
        let children = children::cards(self.visit, self.record.joins.as_ref()).await?;
        let content = html! {
            (self.verdict())
            div.columns {
                div { (self.facts()) (self.attempts()) }
                div { (self.arguments()) (self.result()) (self.properties()) }
            }
            (output)
            (children)
        };
        let title = match &self.record.tag {
            Some(function) => format!("Job {}", printable(function)),
            None => "Job".to_owned(),
        };
        let subtitle = html! {
            span.mono { (printable(&status.message_id)) } " in " (queue_link(self.queue))
        };
        Ok(Page { title, subtitle, buttons: self.buttons().await?, content, live: true })
    }

    fn property(&self, name: &str) -> Option<&str> {
        properties::get(&self.message.as_ref()?.properties, name)
    }

    fn tenant(&self) -> Option<&str> {
        self.property(TENANT).or(self.record.tenant.as_deref())
    }

    /// Returns the parameters that name the job's message.
    fn location(&self) -> Option<[(&'static str, String); 3]> {
        Some([
            ("broker", self.broker.address.clone()),
            ("topic", self.message.as_ref()?.topic.clone()),
            ("position", self.record.status.position?.to_string()),
        ])
    }

    fn address(&self, path: &str, parameter: (&str, &str)) -> Option<String> {
        let location = self.location()?;
        let mut parameters = vec![parameter];
        parameters.extend(location.iter().map(|(name, value)| (*name, value.as_str())));
        Some(link(path, &parameters))
    }

    /// Says why the job has failed or waits.
    fn verdict(&self) -> Markup {
        let status = &self.record.status;
        let has_failed = matches!(status.state, JobState::Failed | JobState::Retrying);
        let reason = job_rows::reason_of(self.visit, None, self.queue, status);
        html! {
            @if let (true, Some(error)) = (has_failed, &status.error) {
                p.banner.mono { (readable::exception(error)) }
            }
            @if let Some(reason) = &reason {
                p.banner.warn {
                    strong {
                        "It waits because " (waiting::queue_sentence(reason, self.tenant())) "."
                    }
                    " " (waiting::queue_remedy(reason, self.queue))
                }
            } @else if status.state == JobState::Waiting {
                p.banner.good { "Nothing keeps it back. It goes to a worker as soon as one asks." }
            }
        }
    }

    fn facts(&self) -> Markup {
        let record = &self.record;
        let status = &record.status;
        let times = [
            ("Sent", Some(status.stored_at)),
            ("Began", status.started_at),
            ("Due", status.next_at),
            ("Ended", status.ended_at),
        ];
        let texts = [
            ("Order key", self.property(properties::SHARDING_KEY)),
            ("Priority", self.property(properties::PRIORITY)),
            ("Planned for", self.property(TICK_PROPERTY)),
            ("Cause", record.cause.as_deref()),
        ];
        let facts = html! {
            dl.facts {
                dt { "State" } dd { (job::state_badge(record)) }
                @if let Some(function) = &record.tag {
                    dt { "Function" } dd { (printable(function)) }
                }
                @if let Some(tenant) = self.tenant() {
                    dt { "Tenant" }
                    dd { a href=(link("/jobs", &[("tenant", tenant)])) { (printable(tenant)) } }
                }
                @if !status.keys.is_empty() {
                    dt { "Keys" } dd { (printable(&status.keys.join(" "))) }
                }
                @for (label, text) in texts {
                    @if let Some(text) = text { dt { (label) } dd { (printable(text)) } }
                }
                @if let Some(parent) = self.parent() { dt { "Parent" } dd { (parent) } }
                @if status.attempts > 0 { dt { "Attempts" } dd { (status.attempts) } }
                @if let Some(worker) = &status.worker {
                    dt { "Worker" } dd { (client_link(worker)) }
                }
                @for (label, at) in times {
                    @if let Some(at) = at {
                        dt { (label) } dd {
                            (time(at)) " " span.muted { "(" (relative(Some(at))) ")" }
                        }
                    }
                }
                @if status.progress.is_some() {
                    dt { "Progress" } dd { (job::progress(status.progress.as_ref())) }
                }
                @if let Some(text) = &status.checkpoint {
                    dt { "Checkpoint" } dd { (job::lines(text)) }
                }
                @if let Some(text) = &status.error { dt { "Last error" } dd { (job::lines(text)) } }
            }
        };
        let stored = html! {
            @if let Some(address) = self.address("/message", ("stored", "on")) {
                a href=(address) { "As it is stored" }
            }
        };
        card("Details", stored, facts)
    }

    /// Links to the parent. Any producer can set the property, so it may name no job at all.
    fn parent(&self) -> Option<Markup> {
        let name = self.property(PARENT)?;
        let (queue, id) = name.split_once('/').unwrap_or_default();
        let queue = in_namespace(split_namespace(self.queue).0, queue);
        Some(html! {
            @if self.visit.sees_queue(&queue) {
                a.mono href=(job_address(&queue, id)) { (printable(id)) }
                " in " (queue_link(&queue))
            } @else {
                span.mono { (printable(name)) }
            }
        })
    }

    fn attempts(&self) -> Markup {
        if self.record.history.is_empty() {
            return Markup::default();
        }
        let list = html! {
            ol.timeline { @for attempt in &self.record.history { (self.attempt(attempt)) } }
        };
        card("Attempts", Markup::default(), list)
    }

    fn attempt(&self, attempt: &Attempt) -> Markup {
        let is_last = self.record.history.last() == Some(attempt);
        let tone = match (&attempt.error, attempt.ended_at) {
            (Some(_), _) => "bad",
            (None, None) => "inFlight",
            (None, Some(_)) if is_last && self.record.status.state == JobState::Succeeded => "good",
            (None, Some(_)) => "",
        };
        html! {
            li.(tone) {
                strong { "Attempt " (attempt.attempt) } small { (time(attempt.started_at)) }
                p {
                    @match attempt.ended_at {
                        Some(end) => {
                            "Ran for " (job::duration(end.saturating_sub(attempt.started_at)))
                        }
                        None => "Runs",
                    }
                    @if let Some(worker) = &attempt.worker { " on " (client_link(worker)) }
                }
                @if let Some(error) = &attempt.error {
                    details { summary.mono { (readable::exception(error)) } (job::lines(error)) }
                }
            }
        }
    }

    fn arguments(&self) -> Markup {
        let (Some(message), Some(download)) =
            (&self.message, self.address("/message/body", ("", "")))
        else {
            return card(
                "Arguments",
                Markup::default(),
                html! { p.empty { "They are no longer stored." } },
            );
        };
        Body::of(message.clone()).card(self.visit, "Arguments", &download)
    }

    fn result(&self) -> Markup {
        let status = &self.record.status;
        let Some(bytes) = &status.result else { return Markup::default() };
        let content = html! { div.facts.result { (job::result(self.queue, status, bytes)) } };
        card("Result", Markup::default(), content)
    }

    /// Lists the properties that the job's sender has set.
    fn properties(&self) -> Markup {
        let raw = self.message.as_ref().map_or("", |message| &message.properties);
        let mut shown = Vec::new();
        for (name, value) in properties::iter(raw) {
            let is_own = properties::is_reserved(name)
                || OWN_PREFIXES.iter().any(|prefix| name.starts_with(prefix));
            if let Some(name) = name.strip_prefix(METADATA_PREFIX) {
                shown.push((name, value));
            } else if !is_own && name != TENANT {
                shown.push((name, value));
            }
        }
        if shown.is_empty() {
            return Markup::default();
        }
        let list = html! {
            dl.mono {
                @for (name, value) in shown { dt { (printable(name)) } dd { (printable(value)) } }
            }
        };
        card("Properties", Markup::default(), list)
    }

    async fn buttons(&self) -> Result<Markup, Problem> {
        let status = &self.record.status;
        let may_send = self.visit.viewer.require(&Right::send(self.queue)).is_ok();
        let is_queued = self.message.as_ref().is_some_and(|message| message.topic == self.queue)
            && status.offset.is_some();
        let resend = self.address("/confirm", ("action", "resend"));
        let dismissal = self.dismissal().await?;
        Ok(html! {
            (job::buttons(self.visit, &self.broker.address, self.queue, status))
            (dismissal)
            @if let (Some(address), true) = (resend, may_send && is_queued) {
                a.button href=(address) { "Send again" }
            }
        })
    }

    /// Offers to take a failed job off the list, without running it again.
    async fn dismissal(&self) -> Result<Markup, Problem> {
        let status = &self.record.status;
        let (JobState::Failed | JobState::Expired, Some(message), Some(position)) =
            (status.state, &self.message, status.position)
        else {
            return Ok(Markup::default());
        };
        let query = MessageQuery { topic: message.topic.clone(), position };
        let history = self.visit.ask_one(&self.broker, &query).await?.unwrap_or_default();
        let letters = dlq_topic(self.queue);
        let mut rows = history.copies.iter().chain([&history.message]);
        let open =
            rows.find(|row| row.description.topic == letters && !row.redriven && !row.dismissed);
        let Some(letter) = open else { return Ok(Markup::default()) };
        let position = letter.description.position.to_string();
        let parameters = [
            ("action", "dismiss-one"),
            ("broker", &self.broker.address),
            ("topic", &letters),
            ("position", &position),
        ];
        Ok(button("Dismiss", "/confirm", &parameters))
    }
}
