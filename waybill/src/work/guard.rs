//! Stops the jobs of a worker that is killed, so that they do not run beside their next attempts.
//!
//! A second process learns the jobs' groups from a pipe, which closes however the worker ends. It
//! is a shell, because `killall -9 waybill` would end a second copy of this program too.

use std::io::{self, Write};
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rustix::process::{Pid, getpid};

use super::reaper::Reaper;

/// Its argument is the seconds until SIGKILL. A variable for each group keeps a change cheap, and
/// `signal` forgets the groups that have ended, since their ids may be used again.
const SCRIPT: &str = r#"trap '' HUP INT TERM
while read -r change group; do
    if [ "$change" = add ]; then export "job_$group="; else unset "job_$group"; fi
done
groups=$(set | while IFS=_= read -r kind group rest; do [ "$kind" = job ] && echo "$group"; done)
signal() { groups=$(for group in $groups; do kill -s "$1" -- "-$group" && echo "$group"; done); }
signal TERM
left=$1
while signal CONT; [ "$groups" ] && [ "$left" -gt 0 ]; do sleep 1; left=$((left - 1)); done
signal KILL"#;

/// The default guards nothing.
#[derive(Clone, Default)]
pub(super) struct Guard {
    shell: Arc<Mutex<Option<Child>>>,
}

impl Guard {
    /// A worker is of use without a guard, so a failure is only logged.
    pub(super) fn start(reaper: &Reaper, kill_after: Duration) -> Self {
        // The kernel ends a container with its first process.
        if getpid().is_init() {
            return Self::default();
        }
        let shell = start_shell(reaper, kill_after).inspect_err(warn).ok();
        Self { shell: Arc::new(Mutex::new(shell)) }
    }

    pub(super) fn add(&self, group: Pid) {
        self.write("add", group);
    }

    pub(super) fn remove(&self, group: Pid) {
        self.write("remove", group);
    }

    fn write(&self, change: &str, group: Pid) {
        let mut shell = self.shell.lock();
        let Some(pipe) = shell.as_mut().and_then(|it| it.stdin.as_mut()) else { return };
        // One write, since a kill between two would leave half an id.
        let line = format!("{change} {}\n", group.as_raw_nonzero());
        let Err(error) = pipe.write_all(line.as_bytes()) else { return };
        warn(&error);
        // A shell that is only stuck would take the closed pipe for the worker's death.
        if let Some(mut shell) = shell.take()
            && error.kind() == io::ErrorKind::WouldBlock
        {
            let _ended = shell.kill();
        }
    }
}

fn start_shell(reaper: &Reaper, kill_after: Duration) -> io::Result<Child> {
    let mut command = Command::new("/bin/sh");
    command
        .args(["-c", SCRIPT, "job-guard", &kill_after.as_secs().to_string()])
        .env_clear()
        .envs(std::env::var_os("PATH").map(|path| ("PATH", path)))
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .process_group(0);
    let (shell, _exit) = reaper.spawn(&mut command)?;
    if let Some(pipe) = &shell.stdin {
        rustix::io::ioctl_fionbio(pipe, true)?;
    }
    Ok(shell)
}

fn warn(error: &io::Error) {
    tracing::warn!(%error, "no /bin/sh guards the jobs, so they would outlive a killed worker");
}
