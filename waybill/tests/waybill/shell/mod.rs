//! The command as a person uses it: one address, contexts, completion, words and the terminal.

mod cluster;
mod completion;
mod contexts;
mod first_look;
mod hidden_result;
mod manners;
mod named_server;
mod namespace;
mod queue_option;

use std::io::Write;
use std::process::{Output, Stdio};

use crate::support::process::{CommandResult, program};

/// An environment in which to run commands.
struct Shell(Vec<(&'static str, String)>);

impl Shell {
    fn with(&self, name: &'static str, value: &str) -> Self {
        Self(self.0.iter().cloned().chain([(name, value.to_owned())]).collect())
    }

    /// Runs a line whose words are separated by spaces.
    fn run(&self, line: &str) -> CommandResult {
        self.feed(line, "")
    }

    fn json(&self, line: &str) -> serde_json::Value {
        self.run(&format!("--output json {line}")).json()
    }

    fn feed(&self, line: &str, input: &str) -> CommandResult {
        let mut command = program();
        command.args(line.split(' ')).envs(self.0.iter().cloned());
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.spawn().unwrap();
        let _unread = child.stdin.take().unwrap().write_all(input.as_bytes());
        let Output { status, stdout, stderr } = child.wait_with_output().unwrap();
        let text = |bytes| String::from_utf8(bytes).unwrap();
        CommandResult { code: status.code(), out: text(stdout), err: text(stderr) }
    }
}
