//! Says which commands are administrative actions. No arm is a wildcard, so none is forgotten.

use clap::FromArgMatches as _;

use super::{Arguments, Command};
use crate::broker::audit::CommandKind::{self, Action, Console, Other};
use crate::commands::{
    backup::Command as Backup, broker::Command as Broker, group::Command as Group,
    job::Command as Job, lease::Command as Lease, message::Command as Message,
    queue::Command as Queue, schedule::Command as Schedule, topic::Command as Topic,
};

impl Arguments {
    /// Returns the meaning of the command for the audit.
    pub(crate) fn kind(&self) -> CommandKind {
        Command::from_arg_matches(&self.matches).as_ref().map_or(Other, kind_of)
    }
}

fn kind_of(command: &Command) -> CommandKind {
    match command {
        Command::Standalone(_) | Command::Console(_) => Console,
        Command::Queue(command) => match command {
            Queue::Create(_)
            | Queue::Update(_)
            | Queue::Pause(_)
            | Queue::Resume(_)
            | Queue::Move(_)
            | Queue::Delete(_) => Action,
            Queue::List(_) | Queue::Describe(_) => Other,
        },
        Command::Job(command) => match command {
            Job::Cancel(_) | Job::Retry(_) | Job::Run(_) | Job::Redrive(_) | Job::Dismiss(_) => {
                Action
            }
            Job::Send(_)
            | Job::Status(_)
            | Job::Output(_)
            | Job::List(_)
            | Job::Join(_)
            | Job::Inside(_) => Other,
        },
        Command::Schedule(command) => match command {
            Schedule::Create(_)
            | Schedule::Update(_)
            | Schedule::Pause(_)
            | Schedule::Resume(_)
            | Schedule::Run(_)
            | Schedule::Delete(_) => Action,
            Schedule::List(_) | Schedule::Describe(_) => Other,
        },
        Command::Topic(command) => match command {
            Topic::Create(_) | Topic::Update(_) | Topic::Purge(_) | Topic::Delete(_) => Action,
            Topic::List(_) | Topic::Describe(_) => Other,
        },
        Command::Group(command) => match command {
            Group::Create(_)
            | Group::Update(_)
            | Group::Pause(_)
            | Group::Resume(_)
            | Group::Reset(_)
            | Group::Delete(_) => Action,
            Group::List(_) | Group::Describe(_) => Other,
        },
        Command::Message(command) => match command {
            Message::Cancel(_)
            | Message::Retry(_)
            | Message::Run(_)
            | Message::Dismiss(_)
            | Message::Redrive(_) => Action,
            Message::Client(_)
            | Message::Peek(_)
            | Message::Tail(_)
            | Message::Query(_)
            | Message::Describe(_)
            | Message::DeadLetters(_)
            | Message::Resend(_) => Other,
        },
        Command::Lease(command) => match command {
            Lease::Release(_) | Lease::Extend(_) => Action,
            Lease::List(_) => Other,
        },
        Command::Broker(command) => match command {
            Broker::Take { .. }
            | Broker::MoveOut { .. }
            | Broker::AcceptLoss { .. }
            | Broker::Announce { .. } => Action,
            Broker::List(_) => Other,
        },
        Command::Backup(command) => match command {
            Backup::Create(_) => Action,
            Backup::List(_) | Backup::Verify { .. } | Backup::Restore(_) => Other,
        },
        Command::Work(_)
        | Command::Outbox(_)
        | Command::Top(_)
        | Command::Import(_)
        | Command::Context(_)
        | Command::Store(_)
        | Command::Config(_)
        | Command::Bench(_)
        | Command::Completion { .. } => Other,
    }
}
