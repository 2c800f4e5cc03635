//! Command failures: a message, a hint and an exit code.

use std::io::Write as _;
use std::process::ExitCode;

use serde_json::json;
use waybill_broker::takeover::HostError;
use waybill_ops::text::{printable_json, printable_lines};

/// Shown in the program's `--help`.
pub(crate) const EXIT_CODES: &str = "\
Exit codes:
  0   success
  1   the server rejected the request, or the command failed
  2   invalid arguments
  3   with --wait: the job has failed, was cancelled or has expired
  64  invalid configuration file
  69  no server of the right kind can be reached, or it does not answer in time
  75  with --wait: the job has not ended within --timeout; `job join`: the job waits";

/// How a command prints its result.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, clap::ValueEnum)]
pub(crate) enum Format {
    /// Human-readable text.
    #[default]
    Text,
    /// One JSON document, for scripts.
    Json,
}

/// A protocol that a server may speak.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Protocol {
    /// gRPC over HTTP/2, used by clients.
    Grpc,
    /// RocketMQ's protocol for brokers and name servers.
    Remoting,
    /// HTTP/1: a web server, such as an admin port.
    Http,
}

/// The kinds of failure, with their exit codes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FailureKind {
    /// The server rejected the request, or the command failed.
    Failed = 1,
    /// The arguments are invalid.
    Usage = 2,
    /// An awaited job has ended without success.
    JobFailed = 3,
    /// The configuration file is invalid.
    Config = 64,
    /// The server is unreachable or does not respond.
    Unavailable = 69,
    /// An awaited job has not ended in time.
    JobUnfinished = 75,
}

impl FailureKind {
    fn name(self) -> &'static str {
        match self {
            Self::Failed => "failed",
            Self::Usage => "usage",
            Self::JobFailed => "jobFailed",
            Self::JobUnfinished => "jobUnfinished",
            Self::Config => "config",
            Self::Unavailable => "unavailable",
        }
    }
}

/// A refusal that some commands treat in their own way.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Cause {
    /// This topic or group does not exist. `None` stands for the command's own.
    UnknownName(Option<String>),
    /// The topic does not accept this type of message.
    TypeConflict,
    /// The subject's state rules the operation out, as the end of a job does its cancel.
    WrongState,
}

/// Why a command failed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Failure {
    kind: FailureKind,
    message: String,
    hint: Option<String>,
    /// The address and expected protocol, if a wrong port could be the cause.
    expected_server: Option<Box<(String, Protocol)>>,
    is_absence: bool,
    cause: Option<Cause>,
}

impl Failure {
    pub(crate) fn new(kind: FailureKind, message: impl Into<String>) -> Self {
        let message = without_error_numbers(&message.into());
        Self { kind, message, hint: None, expected_server: None, is_absence: false, cause: None }
    }

    pub(crate) fn failed(message: impl Into<String>) -> Self {
        Self::new(FailureKind::Failed, message)
    }

    pub(crate) fn usage(message: impl Into<String>) -> Self {
        Self::new(FailureKind::Usage, message)
    }

    pub(crate) fn config(message: impl Into<String>) -> Self {
        Self::new(FailureKind::Config, message)
    }

    pub(crate) fn unavailable(message: impl Into<String>) -> Self {
        Self::new(FailureKind::Unavailable, message)
    }

    pub(crate) fn message(&self) -> &str {
        &self.message
    }

    /// Whether the server rejected this request, and so may still accept others.
    pub(crate) fn is_refusal(&self) -> bool {
        self.kind == FailureKind::Failed
    }

    /// Marks that a broker lacks the subject of the command, which another may have.
    pub(crate) fn absent(self) -> Self {
        Self { is_absence: true, ..self }
    }

    pub(crate) fn is_absence(&self) -> bool {
        self.is_absence
    }

    pub(crate) fn caused_by(self, cause: Cause) -> Self {
        Self { cause: Some(cause), ..self }
    }

    pub(crate) fn is(&self, cause: &Cause) -> bool {
        self.cause.as_ref() == Some(cause)
    }

    /// Returns whether the command's topic or group is missing, and not its dead-letter topic.
    pub(crate) fn lacks(&self, own: &str) -> bool {
        let Some(Cause::UnknownName(name)) = &self.cause else { return false };
        name.as_deref().is_none_or(|name| name == own)
    }

    /// Puts the work that was done before the failure in front of its message.
    pub(crate) fn after(self, done: &str) -> Self {
        Self { message: format!("{done}: {}", self.message), ..self }
    }

    /// Adds advice for the user.
    pub(crate) fn hint(mut self, hint: impl Into<String>) -> Self {
        self.hint = Some(hint.into());
        self
    }

    /// Records the protocol expected at `address`, if the server was unavailable.
    pub(crate) fn expecting(mut self, address: &str, protocol: Protocol) -> Self {
        if self.kind == FailureKind::Unavailable {
            self.expected_server = Some(Box::new((address.to_owned(), protocol)));
        }
        self
    }

    pub(crate) fn expected_server(&self) -> Option<(&str, Protocol)> {
        self.expected_server.as_deref().map(|(address, protocol)| (address.as_str(), *protocol))
    }

    /// Prints the failure to standard error and returns the exit code.
    pub(crate) fn report(&self, format: Format) -> ExitCode {
        let text = self.render(format);
        let text =
            if format == Format::Json { printable_json(&text) } else { printable_lines(&text) };
        // The exit code must hold even if standard error is closed or full.
        let _closed = std::io::stderr().write_all(text.as_bytes());
        ExitCode::from(self.kind as u8)
    }

    fn render(&self, format: Format) -> String {
        match (format, &self.hint) {
            (Format::Json, hint) => {
                let error =
                    json!({"kind": self.kind.name(), "message": self.message, "hint": hint});
                format!("{}\n", json!({ "error": error }))
            }
            (Format::Text, Some(hint)) => format!("error: {}\n  try: {hint}\n", self.message),
            (Format::Text, None) => format!("error: {}\n", self.message),
        }
    }
}

/// Removes each ` (os error 2)`, with which Rust ends the system's own words.
fn without_error_numbers(message: &str) -> String {
    let mut parts = message.split(" (os error ");
    let first = parts.next();
    let rest = parts.map(|part| part.split_once(')').map_or(part, |(_number, rest)| rest));
    first.into_iter().chain(rest).collect()
}

impl From<HostError> for Failure {
    fn from(error: HostError) -> Self {
        match error {
            HostError::Unusable(reason) => Self::config(reason),
            HostError::Unavailable(reason) => Self::unavailable(reason),
            error => Self::failed(error.to_string()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_the_problem_and_a_remedy() {
        let failure = Failure::unavailable("nobody answers").hint("waybill standalone");
        assert_eq!(
            failure.render(Format::Text),
            "error: nobody answers\n  try: waybill standalone\n"
        );
        let json: serde_json::Value =
            serde_json::from_str(&failure.render(Format::Json)).expect("JSON");
        assert_eq!(
            json,
            json!({"error": {"kind": "unavailable", "message": "nobody answers", "hint": "waybill standalone"}})
        );
        assert_eq!(Failure::failed("no").render(Format::Text), "error: no\n");
    }

    #[test]
    fn every_kind_has_a_documented_code() {
        for kind in [
            FailureKind::Failed,
            FailureKind::Usage,
            FailureKind::Config,
            FailureKind::Unavailable,
            FailureKind::JobFailed,
            FailureKind::JobUnfinished,
        ] {
            let code = format!("\n  {:<4}", kind as u8);
            assert!(EXIT_CODES.contains(&code), "{code:?} is not documented");
        }
    }
}
