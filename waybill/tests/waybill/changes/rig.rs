//! A server with a topic `t` and a group `g`, and commands as lines of words.

use std::io::Write;

use serde_json::Value;

use crate::support::process::{CommandResult, Dir, Standalone, on_terminal, typed};

pub(super) struct Server {
    pub(super) waybill: Standalone,
    pub(super) dir: Dir,
}

impl Server {
    /// Creates the topic and the group with these options.
    pub(super) fn start(topic: &str, group: &str) -> Self {
        let dir = Dir::new();
        let server = Self { waybill: Standalone::start(dir.path(), &["--flush", "async"]), dir };
        server.admin(&format!("topic create t {topic}")).ok();
        server.admin(&format!("group create g {group}")).ok();
        server
    }

    /// Kills the server, and starts another with its data.
    pub(super) fn crash(self) -> Self {
        let Self { waybill, dir } = self;
        drop(waybill);
        Self { waybill: Standalone::start(dir.path(), &["--flush", "async"]), dir }
    }

    pub(super) fn admin(&self, line: &str) -> CommandResult {
        self.waybill.admin(&line.split_whitespace().collect::<Vec<_>>())
    }

    pub(super) fn json(&self, line: &str) -> Value {
        self.admin(&format!("{line} --output json")).json()
    }

    pub(super) fn client(&self, line: &str) -> CommandResult {
        self.waybill.client(&line.split_whitespace().collect::<Vec<_>>())
    }

    /// Sends a file with this content to `t`.
    pub(super) fn send(&self, options: &str, content: impl AsRef<[u8]>) -> CommandResult {
        let file = self.dir.path().join("lines");
        std::fs::write(&file, content).expect("a file");
        self.client(&format!("message send --topic t {options} --file {}", file.display()))
    }

    /// Receives from `t` without acknowledging.
    pub(super) fn receive(&self, group: &str, max: u32) -> Vec<Value> {
        let line = format!("message receive --topic t --group {group} --max {max} --output json");
        self.client(&format!("{line} --invisible 10m")).json().as_array().cloned().expect("a list")
    }

    /// Returns the bodies in `t`.
    pub(super) fn stored(&self) -> Vec<String> {
        let out = self.admin("message peek --topic t --raw --max 100").ok().out;
        out.lines().map(str::to_owned).collect()
    }

    /// Types a command at a terminal, and then an answer. Returns whether it succeeded, and the
    /// screen.
    pub(super) fn in_terminal(&self, line: &str, answer: &str) -> (bool, String) {
        let line = typed(&format!("{line} --broker {}", self.waybill.broker));
        let mut child = on_terminal(&line).spawn().expect("util-linux's script is installed");
        let mut keys = child.stdin.take().expect("a pipe");
        // A command that does not ask may have ended.
        let _ended = writeln!(keys, "{answer}");
        let done = child.wait_with_output().expect("it ends");
        (done.status.success(), String::from_utf8_lossy(&done.stdout).into_owned())
    }
}
