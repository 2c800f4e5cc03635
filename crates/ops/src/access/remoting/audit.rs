//! Describes the administrative requests at a broker's port for the audit line.

use std::net::SocketAddr;

use waybill_protocol::internal::job_queue::QueueRequest;
use waybill_protocol::internal::jobs::{ChangedJobs, JobFilter};
use waybill_protocol::internal::schedules::{ScheduleAnswer, ScheduleRequest};
use waybill_protocol::remoting::codes::{canonical, own, request, response};
use waybill_protocol::remoting::{Command, SubscriptionGroupConfig};

use super::effects::{Effect, body};
use super::signature;
use crate::access::Access;
use crate::access::audit::{Entry, Outcome, Record, excerpt};

/// The field that names the command behind a request, such as `queue delete`.
pub const COMMAND: &str = "command";
/// The field of DESCRIBE_CLUSTER by which a command reports that it has ended before its first
/// change. Its body is the error, if any. Older brokers answer it as a mere read.
pub const UNSENT_ACTION: &str = "waybillUnsentAction";
const STEP: &str = "waybillStep";

/// A request whose action may have its audit line elsewhere.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// An earlier request of its command has the line. A failure corrects that with another.
    Later,
    /// Its command tries every broker for one job. Those that lack the job write no line.
    Search,
    /// The sidecar or console that sends it writes the line, with the real user and the outcome.
    Relayed,
}

impl Step {
    /// Marks a request, if it is administrative.
    #[must_use]
    pub fn mark(self, mut request: Command) -> Command {
        if Effect::of(&request) == Effect::Action {
            request.ext.set(STEP, self.name());
        }
        request
    }

    /// Returns whether a request with this mark and this response is a mere step.
    #[must_use]
    pub fn covers(self, answer: &Command) -> bool {
        match self {
            Self::Later => answer.code == response::SUCCESS,
            Self::Search => answer.code == response::QUERY_NOT_FOUND,
            Self::Relayed => true,
        }
    }

    fn of(request: &Command) -> Option<Self> {
        let name = request.ext.get(STEP)?;
        [Self::Later, Self::Search, Self::Relayed].into_iter().find(|step| step.name() == name)
    }

    fn name(self) -> &'static str {
        match self {
            Self::Later => "later",
            Self::Search => "search",
            Self::Relayed => "relayed",
        }
    }
}

/// An administrative request in progress.
pub struct AuditedRequest {
    entry: Entry,
    /// Whether its signature was wrong on arrival. The users may change before its admission.
    is_stranger: bool,
    /// Whether it continues a selection of jobs, which takes a page for each message queue.
    is_later_page: bool,
    /// Whether it states all schedules of an owner, which the operator repeats at each comparison.
    is_declaration: bool,
    step: Option<Step>,
    /// The error that came with [`UNSENT_ACTION`].
    unsent: Option<String>,
}

impl Access {
    /// Begins the audit line of a request that still has its credentials, if it is administrative.
    #[must_use]
    #[inline]
    pub fn audit(&self, from: SocketAddr, request: &Command) -> Option<AuditedRequest> {
        (Effect::of(request) == Effect::Action).then(|| self.begin_audit(from, request))
    }

    fn begin_audit(&self, from: SocketAddr, command: &Command) -> AuditedRequest {
        let code = canonical(command.code);
        let field = |name: &str| command.ext.get(name).map(str::to_owned);
        let group = match code {
            request::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP => {
                body(command).map(|it: SubscriptionGroupConfig| it.group_name)
            }
            own::OPEN_JOB_QUEUE => match body(command) {
                Some(QueueRequest::Complete(queue)) => Some(queue.group.group_name),
                Some(QueueRequest::State { name, .. } | QueueRequest::Place { name, .. }) => {
                    Some(name)
                }
                _ => None,
            },
            request::DELETE_SUBSCRIPTIONGROUP => field("groupName"),
            request::INVOKE_BROKER_TO_RESET_OFFSET => field("group"),
            request::CLONE_GROUP_OFFSET => field("destGroup"),
            _ => field("consumerGroup"),
        };
        let user = field(signature::ACCESS_KEY).filter(|_| self.is_enabled());
        let is_stranger =
            self.users_for(user.as_deref().unwrap_or_default()).is_some_and(|users| {
                !signature::readings(command).flatten().any(|it| users.authenticate(&it).is_ok())
            });
        let unsent = (code == own::DESCRIBE_CLUSTER).then(|| excerpt(&command.body));
        let action = match unsent {
            Some(_) => "COMMAND",
            None => request::name(code).or(own::name(code)).unwrap_or_default(),
        };
        let entry = Entry::begin(Record {
            user,
            from: from.ip().to_canonical().to_string(),
            via: "remoting",
            action: action.to_owned(),
            group,
            topic: field("topic"),
            detail: detail(command),
        });
        let is_later_page = matches!(
            code,
            own::CANCEL_JOBS | own::RETRY_JOBS | own::CHANGE_JOBS | own::CHANGE_FOUND_JOBS
        ) && body(command)
            .is_some_and(|it: JobFilter| it.selection.from.is_some());
        let is_declaration = code == own::CHANGE_SCHEDULES
            && matches!(body(command), Some(ScheduleRequest::Declare(_)));
        let step = Step::of(command);
        AuditedRequest { entry, is_stranger, is_later_page, is_declaration, step, unsent }
    }
}

impl AuditedRequest {
    /// Writes the line. A failed login gets none: anybody could fill the log, under any name.
    pub fn end(self, answer: &Command) {
        let remark = answer.remark.as_deref().unwrap_or_default();
        let is_empty = || body(answer).is_some_and(|it: ChangedJobs| it.selected.jobs == 0);
        let is_repeat = || body(answer).is_some_and(|list: ScheduleAnswer| !list.changed);
        let outcome = match (answer.code, self.unsent.as_deref()) {
            (response::SUCCESS, _) if self.is_later_page && is_empty() => {
                return self.entry.discard();
            }
            (response::SUCCESS, _) if self.is_declaration && is_repeat() => {
                return self.entry.discard();
            }
            (response::SUCCESS, None) => Outcome::Ok,
            (response::SUCCESS, Some("")) => Outcome::Unchanged,
            (response::SUCCESS, Some(error)) => Outcome::Failed(error),
            (response::NO_PERMISSION, _) if self.is_stranger => return self.entry.discard(),
            (response::NO_PERMISSION, _) => Outcome::Refused(remark),
            _ => Outcome::Failed(remark),
        };
        let is_step = self.step.is_some_and(|step| step.covers(answer));
        self.entry.end_as(is_step, outcome);
    }
}

fn detail(command: &Command) -> String {
    let is_shown = |name: &str| {
        !signature::FIELDS.contains(&name)
            && !["topic", "consumerGroup", "password", STEP, UNSENT_ACTION].contains(&name)
    };
    let fields = command.ext.iter().filter(|(name, _)| is_shown(name));
    let mut parts: Vec<_> =
        fields.map(|(name, value)| format!("{name:.64}={value:.512}")).collect();
    let body = excerpt(&command.body);
    match canonical(command.code) {
        // These bodies have a secret key or a message.
        request::AUTH_CREATE_USER..=request::AUTH_DELETE_USER
        | request::CONSUME_MESSAGE_DIRECTLY => {}
        own::CHANGE_SCHEDULES => {
            parts.extend(command.json().ok().as_ref().map(ScheduleRequest::summary));
        }
        // This one is the error.
        own::DESCRIBE_CLUSTER => {}
        // A rejected value may be a URL with a password.
        request::UPDATE_BROKER_CONFIG => {
            parts.extend(
                body.lines().filter_map(|it| it.split(['=', ':']).next()).map(str::to_owned),
            );
        }
        _ => parts.extend(Some(body).filter(|it| !it.is_empty())),
    }
    parts.join(" ")
}
