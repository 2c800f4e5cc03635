//! A job's program, in a process group of its own so that a signal reaches its children too.
//!
//! Writing the input blocks, so it has a thread.

use std::ffi::OsString;
use std::io::{self, Write};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, ExitStatus, Stdio};
use std::thread;
use std::time::Duration;

use bytes::Bytes;
use rustix::fs::{Access, access};
use rustix::process::{Pid, Signal, kill_process_group, test_kill_process_group};
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::guard::Guard;
use super::kept_output::KeptOutput;
use super::output::{Destination, Relay};
use super::reaper::Reaper;
use crate::failure::Failure;
use crate::profile::{self, Variables};

/// How often a group is checked while it ends.
const GROUP_POLL: Duration = Duration::from_millis(20);

/// A program and its arguments.
pub(super) struct Program {
    name: OsString,
    arguments: Vec<OsString>,
    /// The worker's connection, for a job that runs `waybill` itself.
    connection: Variables,
    destination: Destination,
    reaper: Reaper,
    guard: Guard,
    /// Cancelled when a job's output finds no reader.
    pub(super) output_closed: CancellationToken,
}

impl Program {
    /// Checks that the program exists and is executable, before any message depends on it.
    pub(super) fn find(
        command: Vec<OsString>,
        destination: Destination,
        reaper: Reaper,
        guard: Guard,
    ) -> Result<Self, Failure> {
        let mut words = command.into_iter();
        let program = Self {
            name: words.next().unwrap_or_default(),
            arguments: words.collect(),
            connection: profile::for_children()?,
            destination,
            reaper,
            guard,
            output_closed: CancellationToken::new(),
        };
        let is_executable = |path: &Path| path.is_file() && access(path, Access::EXEC_OK).is_ok();
        let name = Path::new(&program.name);
        let is_found = match std::env::var_os("PATH") {
            _ if program.name.as_encoded_bytes().contains(&b'/') => is_executable(name),
            Some(path) => std::env::split_paths(&path).any(|dir| is_executable(&dir.join(name))),
            // The C library has a default path.
            None => true,
        };
        if is_found { Ok(program) } else { Err(program.cannot_start("no such executable file")) }
    }

    pub(super) fn cannot_start(&self, reason: impl std::fmt::Display) -> Failure {
        Failure::failed(format!("cannot start {}: {reason}", self.name.display())).hint(
            "check its path, its permissions and its #! line; for a shell command, -- sh -c '…'",
        )
    }

    /// Starts the program.
    pub(super) fn start(
        &self,
        variables: Vec<(String, String)>,
        body: Bytes,
        kept: Option<&KeptOutput>,
    ) -> io::Result<Process> {
        let mut command = Command::new(&self.name);
        for (name, value) in &self.connection {
            match value {
                Some(value) => command.env(name, value),
                None => command.env_remove(name),
            };
        }
        let destination = Some(self.destination).filter(|it| !it.is_hung_up());
        command
            .args(&self.arguments)
            .envs(variables)
            .stdin(Stdio::piped())
            .stdout(self.destination.for_job())
            .stderr(Stdio::piped())
            .process_group(0);
        let (mut child, exit) = self.reaper.spawn(&mut command)?;
        let (stdin, stdout, stderr) =
            (child.stdin.take(), child.stdout.take(), child.stderr.take());
        let group = Pid::from_child(&child);
        self.guard.add(group);
        let mut process = Process {
            group,
            guard: self.guard.clone(),
            exit,
            destination,
            stdout: None,
            stderr: None,
            has_ended: false,
        };
        let inlet = || kept.map(KeptOutput::inlet);
        process.stdout = match stdout {
            Some(stdout) if self.destination == Destination::Result => Some(Relay::result(stdout)?),
            Some(stdout) => Some(Relay::stdout(stdout, self.output_closed.clone(), inlet())?),
            None => None,
        };
        process.stderr = stderr.map(|stderr| Relay::stderr(stderr, inlet())).transpose()?;
        // A program need not read its input.
        thread::Builder::new().spawn(move || stdin.map(|mut stdin| stdin.write_all(&body)))?;
        Ok(process)
    }
}

/// A started program. Dropping it before [`Process::end`] kills its group.
pub(super) struct Process {
    group: Pid,
    guard: Guard,
    exit: oneshot::Receiver<ExitStatus>,
    /// The worker's standard output, unless it had hung up before the start.
    destination: Option<Destination>,
    stdout: Option<Relay>,
    stderr: Option<Relay>,
    has_ended: bool,
}

impl Process {
    /// Waits until the program exits. Must not be called again after it has returned.
    pub(super) async fn exited(&mut self) -> io::Result<ExitStatus> {
        (&mut self.exit).await.map_err(io::Error::other)
    }

    /// Returns whether the group's last process exits within `limit`.
    pub(super) async fn group_exits(&self, limit: Duration) -> bool {
        let exited = async {
            while test_kill_process_group(self.group).is_ok() {
                sleep(GROUP_POLL).await;
            }
        };
        timeout(limit, exited).await.is_ok()
    }

    /// Ends what is left of the group, and returns the end of standard error.
    pub(super) async fn end(&mut self, kill_after: Duration) -> String {
        // A job that has tried to read the terminal is suspended, and could not act on the signal.
        if kill_process_group(self.group, Signal::TERM).is_ok()
            && kill_process_group(self.group, Signal::CONT).is_ok()
            && !self.group_exits(kill_after).await
        {
            let _ended = kill_process_group(self.group, Signal::KILL);
        }
        self.has_ended = true;
        self.guard.remove(self.group);
        let Some(stderr) = &mut self.stderr else { return String::new() };
        stderr.closed().await;
        stderr.text()
    }

    /// Waits until the worker has passed on the standard output of the ended group.
    pub(super) async fn flushed(&mut self) {
        if let Some(stdout) = &mut self.stdout {
            stdout.flushed().await;
        }
    }

    /// Waits until no process can add to the result, if standard output is that.
    pub(super) async fn result_ends(&mut self) {
        if self.destination == Some(Destination::Result)
            && let Some(stdout) = &mut self.stdout
        {
            stdout.ends().await;
        }
    }

    /// Returns the flushed standard output, if that is the result.
    pub(super) fn result(&self) -> Option<Bytes> {
        let is_result = self.destination == Some(Destination::Result);
        self.stdout.as_ref().filter(|_| is_result).map(Relay::bytes)
    }

    /// Returns whether the program was writing to a terminal that has been closed.
    pub(super) fn has_lost_terminal(&self) -> bool {
        self.destination.is_some_and(Destination::is_hung_up)
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        if !self.has_ended {
            let _ended = kill_process_group(self.group, Signal::KILL);
            self.guard.remove(self.group);
        }
    }
}
