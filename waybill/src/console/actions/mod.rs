//! Actions: a page previews a plan and issues a ticket, and posting the ticket runs the plan once.
//!
//! A foreign page cannot read a ticket, and a repeated post does nothing.

mod cancel;
mod check;
mod dead_letters;
mod groups;
pub(super) mod jobs;
mod leases;
mod messages;
pub(super) mod queues;
mod retry;
mod schedules;
mod send;
mod step;
mod topics;

use std::collections::{BTreeSet, HashMap, VecDeque};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use maud::{Markup, html};
use parking_lot::Mutex;
use tokio::time::{Instant, timeout};
use tokio_util::task::TaskTracker;
use waybill_ops::access::audit::{Entry, Outcome, Record};
use waybill_protocol::remoting::admin::CountAnswer;

use super::access::Right;
use super::layout::Page;
use super::problem::Problem;
use super::visit::{Answers, Visit, decode, link};
use crate::failure::Failure;
use step::Step;

/// Tickets kept. The user with the most loses the oldest, so nobody can crowd out others.
const TICKETS_MAX: usize = 256;
/// After this time, the numbers of a preview are too old to act on.
const TICKET_LIFETIME: Duration = Duration::from_secs(600);
const RUNNING_MAX: usize = 16;
/// A longer action gets a page that waits for it.
const RESPONSE_WAIT: Duration = Duration::from_secs(2);
const DRAIN_TIMEOUT: Duration = Duration::from_secs(10);

/// An action with its predicted effects.
#[derive(Default)]
struct Plan {
    /// The action in the imperative, for the heading and the button.
    title: String,
    effects: Vec<String>,
    /// The parts of the request that a broker would reject.
    warnings: Vec<String>,
    /// Whether the action can lose messages or work.
    destructive: bool,
    rights: Vec<Right>,
    steps: Vec<Step>,
    /// These follow if a step has met a broker whose jobs are moving to the others.
    second_look: Vec<Step>,
    /// Whether the steps themselves deal with a broker that is away, so that none is left out.
    is_for_cluster: bool,
    /// The address to return to.
    back: String,
}

impl Plan {
    /// Checks a right now, and records it to be checked again at the confirmation.
    fn require(&mut self, visit: &Visit, right: Right) -> Result<(), Problem> {
        visit.viewer.require(&right)?;
        self.rights.push(right);
        Ok(())
    }
}

struct Ticket {
    id: String,
    user: Option<String>,
    issued: Instant,
    plan: Plan,
    /// The errors of brokers that the plan leaves out.
    gaps: BTreeSet<String>,
    started: AtomicBool,
    /// One result per step that has run.
    results: OnceLock<Vec<Result<String, Failure>>>,
}

/// Recent plans, and the tasks that run them.
#[derive(Default)]
pub(super) struct Tickets {
    recent: Mutex<VecDeque<Arc<Ticket>>>,
    running: TaskTracker,
}

impl Tickets {
    fn issue(&self, visit: &Visit, plan: Plan) -> Arc<Ticket> {
        let gaps = if plan.is_for_cluster { BTreeSet::new() } else { visit.gaps.lock().clone() };
        let ticket = Arc::new(Ticket {
            id: format!("{:032x}", rand::random::<u128>()),
            user: visit.viewer.name().map(str::to_owned),
            issued: Instant::now(),
            plan,
            gaps,
            started: AtomicBool::new(false),
            results: OnceLock::new(),
        });
        let mut recent = self.recent.lock();
        recent.push_front(Arc::clone(&ticket));
        if recent.len() > TICKETS_MAX {
            let mut counts: HashMap<_, usize> = HashMap::new();
            recent.iter().for_each(|ticket| *counts.entry(&ticket.user).or_default() += 1);
            let idle = recent.iter().enumerate().filter(|(_, ticket)| {
                !ticket.started.load(Ordering::SeqCst) || ticket.results.get().is_some()
            });
            let oldest = idle.max_by_key(|(age, ticket)| (counts.get(&ticket.user).copied(), *age));
            let index = oldest.map_or(TICKETS_MAX, |(index, _)| index);
            recent.remove(index);
        }
        ticket
    }

    /// Returns the ticket in the address, provided that the viewer has the rights for its plan.
    fn find(&self, visit: &Visit) -> Result<Arc<Ticket>, Problem> {
        let id = visit.get("ticket");
        let ticket = self.recent.lock().iter().find(|ticket| ticket.id == id).cloned();
        let ticket = ticket.ok_or_else(|| {
            Problem::not_found("The console no longer knows this action. Preview it again.")
        })?;
        ticket.plan.rights.iter().try_for_each(|right| visit.viewer.require(right))?;
        Ok(ticket)
    }

    pub(super) async fn drain(&self) {
        self.running.close();
        if timeout(DRAIN_TIMEOUT, self.running.wait()).await.is_err() {
            tracing::warn!(
                actions = self.running.len(),
                "the console stops with unfinished actions"
            );
        }
    }
}

/// Shows the effects of an action, without changing anything.
pub(super) async fn confirm(visit: &Visit) -> Result<Page, Problem> {
    // Until the first sample, two addresses of one broker would run the action twice.
    if visit.snapshot.brokers.is_empty() && visit.brokers().len() > 1 {
        return Err(Problem::unavailable("The console is still connecting to the brokers."));
    }
    let plan = match visit.get("action") {
        action @ ("release" | "extend") => leases::change(visit, action).await?,
        "cancel" => cancel::plan(visit).await?,
        "retry" => retry::plan(visit).await?,
        "jobs" => jobs::plan(visit).await?,
        "schedule" => schedules::plan(visit).await?,
        "reset" => messages::reset(visit).await?,
        "settings" | "slots" => groups::change(visit).await?,
        action @ ("pause" | "resume") => groups::pause_or_resume(visit, action).await?,
        action @ ("hold" | "unhold") => queues::hold_or_release(visit, action).await?,
        "create-queue" => queues::create(visit).await?,
        "delete-queue" => queues::delete(visit).await?,
        "redrive" | "redrive-one" => dead_letters::redrive(visit).await?,
        "dismiss" | "dismiss-one" => dead_letters::dismiss(visit).await?,
        "send" => send::plan(visit).await?,
        "resend" => messages::resend(visit).await?,
        "recall" => messages::recall(visit).await?,
        "create" => topics::create(visit).await?,
        "change" => topics::change(visit).await?,
        "delete" => topics::delete(visit).await?,
        _other => return Err(Problem::invalid("There is no such action.")),
    };
    check::steps(&plan.steps).await?;
    let ticket = visit.state.tickets.issue(visit, plan);
    let plan = &ticket.plan;
    let content = html! {
        form.card.dialog method="post" action=(link("/action", &[("ticket", &ticket.id)])) {
            @if plan.steps.is_empty() {
                p { "There is nothing to do." }
                @for warning in &plan.warnings { p.banner { (warning) } }
                div.buttons { a.button.back href=(plan.back) { "Back" } }
            } @else {
                ul.effects { @for effect in &plan.effects { li { (effect) } } }
                @for warning in &plan.warnings { p.banner { (warning) } }
                (commands(plan))
                div.buttons {
                    button.primary.danger[plan.destructive] { (plan.title) }
                    a.button.back href=(plan.back) { "Back" }
                }
            }
        }
    };
    let subtitle = html! { "Nothing has changed yet." };
    Ok(Page { title: format!("{}?", plan.title), subtitle, content, ..Page::default() })
}

fn commands(plan: &Plan) -> Markup {
    let lines: Vec<_> = plan.steps.iter().map(|step| step.line.as_str()).collect();
    html! {
        div {
            small { "The same on the command line" }
            pre.command { (lines.join("\n")) }
        }
    }
}

/// Runs a confirmed plan in its own task, so that closing the page cannot cut it short.
pub(super) async fn start(visit: &Visit) -> Result<(), Problem> {
    let (tickets, state) = (&visit.state.tickets, Arc::clone(&visit.state));
    let ticket = tickets.find(visit)?;
    if ticket.user.as_deref() != visit.viewer.name() || ticket.issued.elapsed() > TICKET_LIFETIME {
        return Err(Problem::forbidden(
            "The preview has expired, or belongs to another user. Go back and reload it.",
        ));
    }
    if tickets.running.len() >= RUNNING_MAX {
        return Err(Problem::new(
            http::StatusCode::TOO_MANY_REQUESTS,
            "Too many actions are running. Try again later.",
        ));
    }
    if ticket.started.swap(true, Ordering::SeqCst) {
        return Ok(());
    }
    let peer = visit.viewer.peer;
    let task = tickets.running.spawn(async move {
        let mut results = Vec::new();
        let mut steps = VecDeque::from_iter(&ticket.plan.steps);
        let mut second_look = Some(&ticket.plan.second_look);
        while let Some(step) = steps.pop_front() {
            let entry = Entry::begin(Record {
                user: ticket.user.clone(),
                from: peer.to_string(),
                via: "console",
                action: Vec::from_iter(step.logged.split(' ').skip(1).take(2)).join(" "),
                detail: step.logged.clone(),
                ..Record::default()
            });
            let result = step.run().await;
            let (user, error) =
                (ticket.user.as_deref(), result.as_ref().err().map(Failure::message));
            tracing::info!(user, command = step.logged, error, "the console ran a command");
            entry.end(error.map_or(Outcome::Ok, Outcome::Failed));
            if matches!(result, Ok((_, true))) {
                steps.extend(second_look.take().into_iter().flatten());
            }
            results.push(result.map(|(report, _)| report));
        }
        ticket.results.get_or_init(|| results);
        state.resample.notify_one();
    });
    let _still_running = timeout(RESPONSE_WAIT, task).await;
    Ok(())
}

/// Shows the results of a confirmed plan.
pub(super) fn outcome(visit: &Visit) -> Result<Page, Problem> {
    let ticket = visit.state.tickets.find(visit)?;
    if !ticket.started.load(Ordering::SeqCst) {
        return Err(Problem::not_found("This action has not been confirmed."));
    }
    let (plan, results) = (&ticket.plan, ticket.results.get());
    let title = match results {
        None => "Running",
        Some(results) if ticket.gaps.is_empty() && results.iter().all(Result::is_ok) => "Done",
        Some(results) if results.iter().any(Result::is_ok) => "Partly done",
        Some(_) => "Failed",
    };
    let content = html! {
        section.card.dialog {
            @for gap in &ticket.gaps {
                p.banner { "A broker was left out; repeat the action when it is back: " (gap) }
            }
            @for result in results.into_iter().flatten() {
                @match result {
                    Ok(report) => p.banner.good { (report.trim()) },
                    Err(failure) => p.banner { (failure.message()) },
                }
            }
            (commands(plan))
            div.buttons { a.button.primary href=(plan.back) autofocus { "Continue" } }
        }
    };
    let subtitle = html! { (plan.title) };
    Ok(Page {
        title: title.to_owned(),
        subtitle,
        content,
        live: results.is_none(),
        ..Page::default()
    })
}

/// Counts the messages of a group or topic afresh, since the latest sample may be outdated.
async fn count(
    visit: &Visit,
    group: Option<&str>,
    topic: Option<&str>,
) -> Result<Answers<CountAnswer>, Problem> {
    let command = waybill_admin::groups::counts(group, topic).command();
    decode(visit.call_all(&|_| command.clone()).await?)
}
