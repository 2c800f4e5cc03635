//! Waits for all child processes: jobs, and the orphans that a container's first process inherits.
//!
//! A wait for any child would steal the status from a wait for one, so there is no other wait.

use std::collections::HashMap;
use std::io;
use std::os::unix::process::ExitStatusExt;
use std::process::{Child, Command, ExitStatus};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rustix::process::{Pid, WaitOptions, wait};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::oneshot;

use crate::failure::Failure;

/// The longest time between two waits, since a parent may have left SIGCHLD blocked.
const RECHECK: Duration = Duration::from_secs(1);

#[derive(Clone)]
pub(super) struct Reaper {
    /// The programs that have not exited.
    jobs: Arc<Mutex<HashMap<Pid, oneshot::Sender<ExitStatus>>>>,
}

impl Reaper {
    /// Reaps until the process ends.
    pub(super) fn start() -> Result<Self, Failure> {
        let mut exits = signal(SignalKind::child())
            .map_err(|error| Failure::failed(format!("cannot catch SIGCHLD: {error}")))?;
        let reaper = Self { jobs: Arc::default() };
        let shared = reaper.clone();
        tokio::spawn(async move {
            loop {
                shared.reap();
                let _silent = tokio::time::timeout(RECHECK, exits.recv()).await;
            }
        });
        Ok(reaper)
    }

    /// Starts a program, and returns it with the receiver of its status.
    pub(super) fn spawn(
        &self,
        command: &mut Command,
    ) -> io::Result<(Child, oneshot::Receiver<ExitStatus>)> {
        // Locked first, or a program that exits at once would be taken for an orphan.
        let mut jobs = self.jobs.lock();
        let child = command.spawn()?;
        let (exited, exit) = oneshot::channel();
        jobs.insert(Pid::from_child(&child), exited);
        Ok((child, exit))
    }

    fn reap(&self) {
        let mut jobs = self.jobs.lock();
        while let Ok(Some((pid, status))) = wait(WaitOptions::NOHANG) {
            if let Some(exited) = jobs.remove(&pid) {
                let _stopped = exited.send(ExitStatus::from_raw(status.as_raw()));
            }
        }
    }
}
