//! One `waybill` command, for one broker or for all.
//!
//! The console parses and runs the very words that it shows, so the two cannot drift apart.

use std::sync::Arc;

use clap::Parser;
use waybill_admin::messages;
use waybill_protocol::remoting::inspect::{Change, GroupDetail};

use crate::broker::Broker;
use crate::commands::job::Cluster;
use crate::commands::{group, lease, message, queue, schedule, topic};
use crate::console::problem::Problem;
use crate::console::visit::{Answers, Visit};
use crate::failure::Failure;
use crate::monitor::counted;
use crate::output::quote;

#[derive(Debug, Parser)]
pub(super) enum Operation {
    #[command(subcommand)]
    Topic(topic::Command),
    #[command(subcommand)]
    Group(group::Command),
    #[command(subcommand)]
    Message(message::Command),
    #[command(subcommand)]
    Lease(lease::Command),
    #[command(subcommand)]
    Schedule(schedule::Command),
    #[command(subcommand)]
    Queue(queue::Command),
}

/// The words of a command.
#[derive(Clone)]
pub(super) struct CommandLine {
    arguments: Vec<String>,
    operand: Option<String>,
}

impl CommandLine {
    /// Starts with the subcommands and flags in `fixed`, which must not come from a request.
    pub(super) fn new(fixed: &str) -> Self {
        Self {
            arguments: ["waybill"].into_iter().chain(fixed.split(' ')).map(str::to_owned).collect(),
            operand: None,
        }
    }

    /// Adds an option unless its value is empty. The value can never be read as another option.
    pub(super) fn option(mut self, name: &str, value: impl ToString) -> Self {
        match value.to_string() {
            value if value.is_empty() => {}
            value if value.starts_with('-') => self.arguments.push(format!("--{name}={value}")),
            value => self.arguments.extend([format!("--{name}"), value]),
        }
        self
    }

    /// Adds an option even if its value is empty.
    pub(super) fn option_or_empty(mut self, name: &str, value: &str) -> Self {
        if value.is_empty() {
            self.arguments.push(format!("--{name}="));
        }
        self.option(name, value)
    }

    pub(super) fn operand(self, operand: &str) -> Self {
        Self { operand: Some(operand.to_owned()), ..self }
    }

    /// Adds the options that select a broker, and parses the command.
    pub(super) fn for_broker(self, visit: &Visit, broker: &Arc<Broker>) -> Result<Step, Problem> {
        let mut command = self.option("broker", &broker.address);
        command.arguments.extend(visit.state.monitor.cluster.tls.arguments());
        command.parse(broker)
    }

    /// Parses a command for all brokers. One that has just given its part of the queue judges it,
    /// since the last sample may not know of an outage yet.
    pub(super) fn for_cluster(
        self,
        visit: &Visit,
        parts: &Answers<GroupDetail>,
    ) -> Result<Step, Problem> {
        let holder = parts.iter().find(|(_, part)| part.config.is_some());
        let (responding, _) = holder.ok_or_else(|| Problem::unavailable("No broker responds."))?;
        self.judged_by(visit, responding)
    }

    /// Parses a command for all brokers, which a broker that has just responded judges.
    pub(super) fn judged_by(
        mut self,
        visit: &Visit,
        responding: &Arc<Broker>,
    ) -> Result<Step, Problem> {
        let cluster = visit.brokers();
        self.arguments.extend(visit.state.monitor.cluster.tls.arguments());
        let mut step = self.parse(responding)?;
        // This option is the whole program's, so the command's own parser does not know it.
        let addresses = Vec::from_iter(cluster.iter().map(|broker| broker.address.as_str()));
        let option = format!(" --cluster {}", quote(&addresses.join(",")));
        step.line += &option;
        step.logged += &option;
        Ok(Step { cluster, is_for_manager: !visit.viewer.is_administrator(), ..step })
    }

    pub(super) fn parse(self, broker: &Arc<Broker>) -> Result<Step, Problem> {
        let Self { mut arguments, operand } = self;
        match operand {
            Some(operand) if operand.starts_with('-') => {
                arguments.extend(["--".to_owned(), operand])
            }
            // Operands read best right after the two subcommands.
            Some(operand) => arguments.insert(3, operand),
            None => {}
        }
        let operation = Operation::try_parse_from(&arguments).map_err(|error| {
            let text = error.to_string();
            let text = crate::cli::wording::plain(&text).unwrap_or(text);
            Problem::invalid(
                text.split("\n\n").next().unwrap_or_default().trim_start_matches("error: "),
            )
        })?;
        let line = arguments.iter().map(|argument| quote(argument)).collect::<Vec<_>>().join(" ");
        // A body comes last, and is no matter for the log.
        let logged =
            arguments.iter().take_while(|argument| argument.split('=').next() != Some("--body"));
        let logged = logged.map(|argument| quote(argument)).collect::<Vec<_>>().join(" ");
        Ok(Step {
            broker: Arc::clone(broker),
            cluster: Vec::new(),
            is_for_manager: true,
            line,
            logged,
            operation,
            change: Change::State,
            queue: -1,
        })
    }
}

pub(super) struct Step {
    pub(super) broker: Arc<Broker>,
    /// The brokers of a step that concerns a whole job queue, or its schedules.
    pub(super) cluster: Vec<Arc<Broker>>,
    /// Whether such a change must stay within the permission MANAGE.
    is_for_manager: bool,
    /// The command as a user would type it.
    pub(super) line: String,
    /// The command without a message's body.
    pub(super) logged: String,
    pub(super) operation: Operation,
    /// What the broker judges for the preview.
    pub(super) change: Change,
    /// The queue for a send, which a sidecar would choose.
    pub(super) queue: i32,
}

impl Step {
    pub(super) fn making(self, change: Change) -> Self {
        Self { change, ..self }
    }

    /// Runs the command. Returns its report, and whether jobs may have escaped to another broker.
    pub(super) async fn run(&self) -> Result<(String, bool), Failure> {
        match &self.operation {
            Operation::Message(message::Command::Cancel(args)) => args.apply(&self.broker).await,
            _other => Ok((self.apply().await?, false)),
        }
    }

    async fn apply(&self) -> Result<String, Failure> {
        let broker = &self.broker;
        match &self.operation {
            Operation::Topic(topic::Command::Create(args)) => args.apply(broker).await,
            Operation::Topic(topic::Command::Delete(args)) => args.delete(broker).await,
            Operation::Topic(topic::Command::Update(args)) => args.apply(broker).await,
            Operation::Topic(topic::Command::Purge(args)) => args.apply(broker).await,
            Operation::Group(group::Command::Update(args)) => {
                group::Change::Update(args).apply(broker).await
            }
            Operation::Group(group::Command::Pause(args)) => {
                group::Change::Pause(args).apply(broker).await
            }
            Operation::Group(group::Command::Resume(args)) => {
                group::Change::Resume(args).apply(broker).await
            }
            Operation::Message(message::Command::Dismiss(args)) => args.apply(broker).await,
            Operation::Lease(lease::Command::Release(args)) => args.release(broker).await,
            Operation::Lease(lease::Command::Extend(args)) => args.apply(broker).await,
            Operation::Group(group::Command::Create(args)) => args.apply(broker).await,
            Operation::Queue(command) => command.apply(&self.cluster, self.is_for_manager).await,
            Operation::Group(group::Command::Reset(args)) => {
                let queues = broker.reset(args).await?.len();
                Ok(format!("{} reset", counted(queues as u64, "queue")))
            }
            Operation::Message(message::Command::Retry(args)) => args.apply(broker).await,
            Operation::Message(message::Command::Run(args)) => args.apply(broker).await,
            Operation::Message(message::Command::Redrive(args)) => args.apply(broker).await,
            Operation::Message(message::Command::Resend(args)) => {
                Ok(format!("sent again as {}", args.apply(broker).await?))
            }
            Operation::Message(message::Command::Client(message::client::Command::Send(args))) => {
                super::send::run(args, broker, self.queue).await
            }
            Operation::Message(message::Command::Client(message::client::Command::Recall(
                args,
            ))) => {
                // The command goes through a sidecar, which sends this request.
                broker.ask(messages::recall(&args.topic, &args.handle)).await?;
                Ok("1 message recalled".to_owned())
            }
            Operation::Schedule(command) => command.apply(Cluster::of(&self.cluster)).await,
            _other => Err(Failure::usage("the console cannot run this command")),
        }
    }
}
