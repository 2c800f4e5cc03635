//! Carries a job's output to the worker's, so that a reader that goes away fails no job.
//!
//! The pipes block, so each has a thread.

use std::collections::VecDeque;
use std::io::{self, IsTerminal, Read, Write};
use std::process::Stdio;
use std::thread;
use std::time::Duration;

use bytes::Bytes;
use rustix::fs::{FileType, fstat};
use tokio::sync::watch;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use waybill_protocol::job::{RESULT_BYTES_MAX, shorten_error};

use super::ending::ERROR_BYTES;
use super::kept_output::Inlet;

/// How much of a stream is kept. It exceeds an error, so that shortening marks the gap.
const KEPT_BYTES: usize = 4 * ERROR_BYTES;
/// A pipe's capacity. A smaller read could cut a line, and let another job's output into it.
const CHUNK_BYTES: usize = 65_536;
/// How long a stream may stay open after the job's group has ended.
const OPEN_WAIT: Duration = Duration::from_secs(1);
/// The chunks that an ended job can have left: one in the relay, and one in the pipe.
const CHUNKS_LEFT: usize = 2;

/// The receiver of a job's standard output: the worker's own, unless it is the result.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Destination {
    /// A pipe or socket, whose closing would kill a job that writes to it.
    Pipe,
    /// A job gets it directly, because programs buffer their output differently elsewhere.
    Terminal,
    /// A file or device, which stays open.
    File,
    /// The result of the job.
    Result,
}

impl Destination {
    pub(super) fn find() -> Self {
        match fstat(io::stdout()).map(|stat| FileType::from_raw_mode(stat.st_mode)) {
            Ok(FileType::Fifo | FileType::Socket) => Self::Pipe,
            _other if io::stdout().is_terminal() => Self::Terminal,
            _other => Self::File,
        }
    }

    /// Returns whether this is a terminal that has been closed, so that every write fails.
    pub(super) fn is_hung_up(self) -> bool {
        self == Self::Terminal && !io::stdout().is_terminal()
    }

    /// Returns the standard output for a new job.
    pub(super) fn for_job(self) -> Stdio {
        match self {
            Self::Pipe | Self::Result => Stdio::piped(),
            Self::Terminal if self.is_hung_up() => Stdio::null(),
            Self::Terminal | Self::File => Stdio::inherit(),
        }
    }
}

#[derive(Default)]
struct RelayState {
    kept: VecDeque<u8>,
    is_writing: bool,
}

/// Copies one stream of a job, and keeps its start and its end.
pub(super) struct Relay(watch::Receiver<RelayState>);

impl Relay {
    /// Copies to standard output, and cancels `closed` if that fails.
    pub(super) fn stdout(
        from: impl Read + Send + 'static,
        closed: CancellationToken,
        inlet: Option<Inlet>,
    ) -> io::Result<Self> {
        Self::start(from, KEPT_BYTES, inlet, move |chunk| {
            let mut out = io::stdout().lock();
            if out.write_all(chunk).and_then(|()| out.flush()).is_err() {
                closed.cancel();
            }
        })
    }

    /// Copies to standard error. A closed log stops nothing.
    pub(super) fn stderr(
        from: impl Read + Send + 'static,
        inlet: Option<Inlet>,
    ) -> io::Result<Self> {
        Self::start(from, KEPT_BYTES, inlet, |chunk| drop(io::stderr().write_all(chunk)))
    }

    /// Copies nothing, and keeps enough to tell that a result is too large.
    pub(super) fn result(from: impl Read + Send + 'static) -> io::Result<Self> {
        Self::start(from, RESULT_BYTES_MAX + 1, None, |_chunk| {})
    }

    fn start(
        mut from: impl Read + Send + 'static,
        kept_bytes: usize,
        mut inlet: Option<Inlet>,
        write: impl Fn(&[u8]) + Send + 'static,
    ) -> io::Result<Self> {
        let (sender, progress) = watch::channel(RelayState::default());
        thread::Builder::new().spawn(move || {
            let mut buffer = vec![0; CHUNK_BYTES];
            loop {
                let chunk = match from.read(&mut buffer) {
                    Ok(count @ 1..) => buffer.get(..count).unwrap_or_default(),
                    Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                    // Before the sender, whose end tells that all text has been passed on.
                    Ok(_) | Err(_) => return drop(inlet),
                };
                if let Some(inlet) = &mut inlet {
                    inlet.write(chunk);
                }
                sender.send_modify(|RelayState { kept, is_writing }| {
                    kept.extend(chunk);
                    if let Some(surplus) = kept.len().checked_sub(kept_bytes) {
                        kept.drain(ERROR_BYTES..ERROR_BYTES + surplus);
                    }
                    *is_writing = true;
                });
                write(chunk);
                sender.send_modify(|progress| progress.is_writing = false);
            }
        })?;
        Ok(Self(progress))
    }

    /// Waits until every writer has closed the stream, and all of it is read.
    pub(super) async fn ends(&mut self) {
        while self.0.changed().await.is_ok() {}
    }

    /// Waits a moment for the stream's end. A process that has left the group may keep it open.
    pub(super) async fn closed(&mut self) -> bool {
        timeout(OPEN_WAIT, self.ends()).await.is_ok()
    }

    /// Waits until an ended job's output is written, however slow the reader is.
    pub(super) async fn flushed(&mut self) {
        for _chunk in 0..CHUNKS_LEFT {
            if self.closed().await || !self.0.borrow_and_update().is_writing {
                return;
            }
            let _ended = self.0.changed().await;
        }
    }

    /// Returns what is kept.
    pub(super) fn bytes(&self) -> Bytes {
        Vec::from(self.0.borrow().kept.clone()).into()
    }

    /// Returns the same as the text of an error.
    pub(super) fn text(&self) -> String {
        shorten_error(String::from_utf8_lossy(&self.bytes()).trim(), ERROR_BYTES)
    }
}
