//! macOS. Its programs `sysctl`, `ps` and `sh` stand in for calls that would need unsafe code.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::fd::AsFd;
use std::process::{Command, Stdio};
use std::time::Duration;

use rustix::fs::FallocateFlags;
use rustix::io::Errno;
use rustix::time::ClockId;

use crate::process::Usage;

/// Unlike on Linux, this clock goes on while the machine sleeps.
pub(crate) const BOOT_CLOCK: ClockId = ClockId::Monotonic;
/// The limit on open files that every version accepts.
const OPEN_MAX: u64 = 10_240;

/// Returns what a program prints, if anything.
fn output(program: &str, arguments: &[&str]) -> Option<String> {
    let mut command = Command::new(program);
    command.args(arguments).env("LC_ALL", "C").stdout(Stdio::piped()).stderr(Stdio::null());
    let mut child = command.spawn().ok()?;
    let text = child.stdout.take().map(io::read_to_string);
    // `waybill work` reaps every child, and may have taken the status.
    let _reaped = child.wait();
    Some(text?.ok()?.trim().to_owned()).filter(|text| !text.is_empty())
}

fn sysctl(name: &str) -> Option<String> {
    output("/usr/sbin/sysctl", &["-n", name])
}

/// Returns a text that changes with each boot.
pub fn boot_id() -> Option<String> {
    sysctl("kern.bootsessionuuid")
}

/// Returns the name of this machine.
pub fn host_name() -> Option<String> {
    sysctl("kern.hostname")
}

/// Returns whether this process leads its process group.
pub fn leads_group() -> bool {
    rustix::process::getpgrp() == rustix::process::getpid()
}

/// Returns whether this process ignores a signal that would otherwise end it.
pub fn ignores(signal: i32) -> bool {
    // A child inherits that, and so survives the signal.
    output("/bin/sh", &["-c", &format!("kill -{signal} $$; echo alive")]).is_some()
}

/// Extends `file` to at least `size` bytes and reserves its blocks. Returns false if the file
/// system has no call for that.
///
/// # Errors
/// Any error from the operating system.
pub fn reserve(file: &File, size: u64) -> io::Result<bool> {
    // Here the call ends by setting the length, which would cut a longer file.
    if file.metadata()?.len() >= size {
        return Ok(true);
    }
    match rustix::fs::fallocate(file, FallocateFlags::empty(), 0, size) {
        Ok(()) => Ok(true),
        Err(error @ Errno::NOSPC) => Err(error.into()),
        Err(_) => Ok(false),
    }
}

/// Does nothing, since [`next_data`] skips no blocks.
///
/// # Errors
/// None.
pub fn avoid_read_ahead(_file: &File) -> io::Result<()> {
    Ok(())
}

/// Returns all of `file` from `offset` on: APFS can report recently written data as a hole.
///
/// # Errors
/// Any error from the operating system.
pub fn next_data(file: &File, offset: u64) -> io::Result<Option<Range<u64>>> {
    Ok(Some(offset..file.metadata()?.len()).filter(|rest| !rest.is_empty()))
}

/// Does nothing. Keepalives and the time-outs of requests find a dead peer.
///
/// # Errors
/// None.
pub fn limit_unacknowledged(_socket: &impl AsFd, _limit: Duration) -> io::Result<()> {
    Ok(())
}

pub(crate) fn files_max() -> u64 {
    sysctl("kern.maxfilesperproc").and_then(|files| files.parse().ok()).unwrap_or(OPEN_MAX)
}

pub(crate) fn memory_limit() -> Option<usize> {
    sysctl("hw.memsize")?.parse().ok()
}

/// Returns the resource usage of process `pid`.
///
/// # Errors
/// The process does not exist.
pub fn usage(pid: u32) -> io::Result<Usage> {
    let line = output("/bin/ps", &["-o", "rss=", "-o", "time=", "-p", &pid.to_string()]);
    let usage = line.as_deref().and_then(read_usage);
    usage.ok_or_else(|| io::Error::other(format!("ps does not know process {pid}")))
}

/// Reads KiB, minutes and seconds, as in `2048 61:02.50`.
fn read_usage(line: &str) -> Option<Usage> {
    let (kib, time) = line.split_once(' ')?;
    let mut parts = time.trim().split(':').map(|part| part.parse::<f64>().ok());
    Some(Usage {
        cpu_seconds: parts.try_fold(0.0, |sum, part| Some(sum * 60.0 + part?))?,
        resident_bytes: kib.parse::<i64>().ok()?.checked_mul(1024)?,
    })
}

/// Counts open file descriptors, excluding the one used for counting.
pub(crate) fn open_fds() -> Option<i64> {
    i64::try_from(std::fs::read_dir("/dev/fd").ok()?.count().saturating_sub(1)).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn usage_is_read_from_the_columns_of_ps() {
        let usage = Usage { cpu_seconds: 3662.5, resident_bytes: 2 << 20 };
        assert_eq!(read_usage("2048   61:02.50"), Some(usage));
        assert_eq!(read_usage(""), None);
    }

    #[test]
    fn a_signal_that_cannot_be_ignored_is_not() {
        assert_eq!([0, 9].map(ignores), [true, false]);
    }

    #[test]
    fn all_of_a_file_counts_as_data() {
        let file = tempfile::tempfile().expect("a file");
        file.set_len(9000).expect("a length");
        let found = [8, 9000].map(|offset| next_data(&file, offset).expect("a range"));
        assert_eq!(found, [Some(8..9000), None]);
    }
}
