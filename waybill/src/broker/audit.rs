//! Gives an administrative command one audit line, whether it sends many changes or none.

use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use clap::ArgMatches;
use waybill_net::remoting::{Transport, TransportError};
use waybill_ops::access::remoting::{COMMAND, Effect, Step, UNSENT_ACTION};
use waybill_protocol::remoting::Command;
use waybill_protocol::remoting::codes::{own, response};

use crate::failure::Failure;

const REPORT_TIMEOUT: Duration = Duration::from_secs(2);

static ROLE: OnceLock<Role> = OnceLock::new();

/// The meaning of a command for the audit.
#[derive(Clone, Copy)]
pub(crate) enum CommandKind {
    /// It serves the console.
    Console,
    /// It is one administrative action, unless it is a dry run.
    Action,
    /// Each of its changes, if it makes any, has a line of its own.
    Other,
}

enum Role {
    /// The console writes the lines itself.
    Console,
    Action(Action),
}

#[derive(Default)]
struct Action {
    command: String,
    topic: Option<String>,
    group: Option<String>,
    /// Whether a change is on its way or has succeeded.
    has_begun: AtomicBool,
    /// Whether a broker has written the line.
    has_line: AtomicBool,
    /// The first of Waybill's brokers that has answered.
    broker: OnceLock<(Arc<dyn Transport>, String)>,
}

impl Action {
    async fn change<F: Future<Output = Result<Command, TransportError>>>(
        &self,
        mut request: Command,
        send: impl FnOnce(Command) -> F,
    ) -> F::Output {
        request.ext.set(COMMAND, &self.command);
        let step = match request.code {
            own::CANCEL_MESSAGE => Some(Step::Search),
            _ => self.has_begun.swap(true, SeqCst).then_some(Step::Later),
        };
        if let Some(step) = step {
            request = step.mark(request);
        }
        let answer = send(request).await;
        if step.is_none() && !answer.as_ref().is_ok_and(|it| it.code == response::SUCCESS) {
            self.has_begun.store(false, SeqCst);
        }
        // Without a response, the report at the end has the error.
        if answer.as_ref().is_ok_and(|it| !step.is_some_and(|step| step.covers(it))) {
            self.has_line.store(true, SeqCst);
        }
        answer
    }
}

/// Reads the command of this process.
pub(crate) fn begin(kind: CommandKind, matches: &ArgMatches) {
    let role = match kind {
        CommandKind::Console => Some(Role::Console),
        CommandKind::Action => action(matches).map(Role::Action),
        CommandKind::Other => None,
    };
    if let Some(role) = role {
        ROLE.get_or_init(|| role);
    }
}

fn action(matches: &ArgMatches) -> Option<Action> {
    let (noun, below) = matches.subcommand()?;
    let (verb, options) = below.subcommand()?;
    let text = |id: &str| options.try_get_one::<String>(id).ok().flatten().cloned();
    let named = |kind: &str| {
        if noun == "schedule" {
            return text("queue");
        }
        text(kind).or_else(|| text("name").filter(|_| noun == kind || noun == "queue"))
    };
    let is_dry_run = matches!(options.try_get_one::<bool>("dry_run"), Ok(Some(true)));
    (!is_dry_run).then(|| {
        let (command, topic, group) = (format!("{noun} {verb}"), named("topic"), named("group"));
        Action { command, topic, group, ..Action::default() }
    })
}

/// Sends a request, marked as a step if its action has a line already.
pub(super) async fn call(
    transport: &Arc<dyn Transport>,
    address: &str,
    request: Command,
    limit: Duration,
) -> Result<Command, TransportError> {
    let action = match ROLE.get() {
        None => return transport.call(address, request, limit).await,
        Some(Role::Console) => {
            return transport.call(address, Step::Relayed.mark(request), limit).await;
        }
        Some(Role::Action(action)) => action,
    };
    let answer = match Effect::of(&request) {
        Effect::Action => action.change(request, |it| transport.call(address, it, limit)).await,
        Effect::Read | Effect::Work => transport.call(address, request, limit).await,
    };
    if answer.as_ref().is_ok_and(Command::is_from_waybill) {
        action.broker.get_or_init(|| (Arc::clone(transport), address.to_owned()));
    }
    answer
}

/// Reports an action that has ended before its first change, since no broker has seen it.
pub(crate) async fn end(failure: Option<&Failure>) {
    let Some(Role::Action(action)) = ROLE.get() else { return };
    let Some((transport, address)) = action.broker.get() else { return };
    if action.has_line.load(SeqCst) {
        return;
    }
    let error = failure.map(Failure::message).unwrap_or_default().to_owned();
    let mut report = Command::request(own::DESCRIBE_CLUSTER).with_body(error);
    report.ext.set(UNSENT_ACTION, "true");
    report.ext.set(COMMAND, &action.command);
    for (field, name) in [("topic", &action.topic), ("consumerGroup", &action.group)] {
        if let Some(name) = name {
            report.ext.set(field, name);
        }
    }
    // A lost report must not change the result of the command.
    let _answer = transport.call(address, report, REPORT_TIMEOUT).await;
}
