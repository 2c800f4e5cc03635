//! Linux: `/proc`, cgroups, and the calls that only it has.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::fd::AsFd;
use std::path::Path;
use std::time::Duration;

use rustix::fs::{Advice, FallocateFlags, SeekFrom};
use rustix::io::Errno;
use rustix::time::ClockId;

use crate::process::Usage;

/// The clock that counts from the boot, including time in suspend.
pub(crate) const BOOT_CLOCK: ClockId = ClockId::Boottime;
/// The unit of times in `/proc/<pid>/stat`: `USER_HZ`, which Linux fixes at 100.
const TICKS_PER_SECOND: f64 = 100.0;

/// Returns a text that changes with each boot. Stores keep its checksum, so its line end stays.
pub fn boot_id() -> Option<String> {
    std::fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()
}

/// Returns the name of this machine or container.
pub fn host_name() -> Option<String> {
    let name = std::fs::read_to_string("/proc/sys/kernel/hostname");
    Some(name.or_else(|_| std::env::var("HOSTNAME")).ok()?.trim().to_owned())
}

/// Returns whether this process leads its process group.
pub fn leads_group() -> bool {
    // The system calls would do, but rustix cannot return the 0 of a leader outside a container.
    let stat = std::fs::read_to_string("/proc/self/stat").unwrap_or_default();
    let pid = stat.split(' ').next();
    // The program's name may have spaces. State and parent follow it.
    let group = stat.rsplit(") ").next().unwrap_or_default().split(' ').nth(2);
    group == pid
}

/// Returns whether this process ignores the signal with this number.
pub fn ignores(signal: i32) -> bool {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    let mask = mask.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok());
    mask.is_some_and(|mask| mask & (1 << (signal - 1)) != 0)
}

/// Extends `file` to at least `size` bytes and reserves its blocks. Returns false if the file
/// system has no call for that.
///
/// # Errors
/// Any error from the operating system.
pub fn reserve(file: &File, size: u64) -> io::Result<bool> {
    match rustix::io::retry_on_intr(|| {
        rustix::fs::fallocate(file, FallocateFlags::empty(), 0, size)
    }) {
        Ok(()) => Ok(true),
        Err(Errno::OPNOTSUPP | Errno::NOSYS) => Ok(false),
        Err(error) => Err(error.into()),
    }
}

/// Turns read-ahead off for `file`.
///
/// # Errors
/// Any error from the operating system.
pub fn avoid_read_ahead(file: &File) -> io::Result<()> {
    Ok(rustix::fs::fadvise(file, 0, None, Advice::Random)?)
}

/// Returns the first range of `file` from `offset` on that may have been written.
///
/// # Errors
/// Any error from the operating system.
pub fn next_data(file: &File, offset: u64) -> io::Result<Option<Range<u64>>> {
    match rustix::fs::seek(file, SeekFrom::Data(offset)) {
        Ok(data) => Ok(Some(data..rustix::fs::seek(file, SeekFrom::Hole(data))?)),
        Err(Errno::NXIO) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

/// Makes a TCP connection fail once its data has been unacknowledged for `limit`.
///
/// # Errors
/// Any error from the operating system.
pub fn limit_unacknowledged(socket: &impl AsFd, limit: Duration) -> io::Result<()> {
    socket2::SockRef::from(socket).set_tcp_user_timeout(Some(limit))
}

/// Returns the usual ceiling on open files, for a hard limit that is infinite.
pub(crate) fn files_max() -> u64 {
    1 << 20
}

/// Returns the lowest limit of the process's cgroup, its ancestors and the machine.
pub(crate) fn memory_limit() -> Option<usize> {
    lowest_limit(|path| std::fs::read_to_string(path).ok())
}

fn lowest_limit(read: impl Fn(&Path) -> Option<String>) -> Option<usize> {
    let machine = read(Path::new("/proc/meminfo")).and_then(|text| {
        let kib = text.strip_prefix("MemTotal:")?.split_whitespace().next()?;
        kib.parse::<usize>().ok()?.checked_mul(1024)
    });
    let mut limits = Vec::from_iter(machine);
    for line in read(Path::new("/proc/self/cgroup")).unwrap_or_default().lines() {
        let Some((controllers, path)) = line.split_once(':').and_then(|it| it.1.split_once(":/"))
        else {
            continue;
        };
        let (root, file) = match controllers {
            "" => ("/sys/fs/cgroup", "memory.max"),
            "memory" => ("/sys/fs/cgroup/memory", "memory.limit_in_bytes"),
            _ => continue,
        };
        // A container without a cgroup namespace sees the host's path, but its own files at the root.
        for group in Path::new(path).ancestors() {
            let text = read(&Path::new(root).join(group).join(file));
            limits.extend(text.and_then(|text| text.trim().parse::<usize>().ok()));
        }
    }
    limits.into_iter().min()
}

/// Returns the resource usage of process `pid`.
///
/// # Errors
/// The process does not exist or is inaccessible.
pub fn usage(pid: u32) -> io::Result<Usage> {
    let read = |name: &str| std::fs::read_to_string(format!("/proc/{pid}/{name}"));
    let unreadable = || io::Error::other(format!("/proc/{pid} is not as expected"));
    let cpu_seconds = cpu_seconds(&read("stat")?).ok_or_else(unreadable)?;
    // A zombie has no `VmRSS`.
    let resident_bytes = resident_bytes(&read("status")?).ok_or_else(unreadable)?;
    Ok(Usage { cpu_seconds, resident_bytes })
}

/// `VmRSS` of `/proc/<pid>/status`: no need to know the page size.
fn resident_bytes(status: &str) -> Option<i64> {
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"))?;
    let kib: i64 = line.trim().strip_suffix("kB")?.trim().parse().ok()?;
    kib.checked_mul(1024)
}

/// Counts open file descriptors, excluding the one used for counting.
pub(crate) fn open_fds() -> Option<i64> {
    let count = std::fs::read_dir("/proc/self/fd").ok()?.count();
    i64::try_from(count.saturating_sub(1)).ok()
}

/// User plus system time of a `/proc/<pid>/stat` line.
fn cpu_seconds(stat: &str) -> Option<f64> {
    // The command name may contain spaces and parentheses, so count from the last parenthesis.
    let (_, rest) = stat.rsplit_once(')')?;
    let mut fields = rest.split_ascii_whitespace().skip(11);
    let user: u64 = fields.next()?.parse().ok()?;
    let system: u64 = fields.next()?.parse().ok()?;
    Some((user.saturating_add(system)) as f64 / TICKS_PER_SECOND)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cpu_time_is_read_after_the_name() {
        let line =
            "42 (a ) b (c) S 1 42 42 0 -1 4194560 100 0 0 0 250 150 0 0 20 0 3 0 100 1000 50";
        assert_eq!(cpu_seconds(line), Some(4.0));
        assert_eq!(cpu_seconds("42 (short) S 1"), None);
        assert_eq!(cpu_seconds(""), None);
    }

    #[test]
    fn memory_is_read_in_bytes() {
        assert_eq!(
            resident_bytes("Name:\ta\nVmRSS:\t    2048 kB\nThreads:\t1\n"),
            Some(2 * 1024 * 1024)
        );
        assert_eq!(resident_bytes("Name:\ta\nState:\tZ (zombie)\n"), None);
    }

    #[test]
    fn this_process_has_memory_and_files() {
        assert!(usage(std::process::id()).is_ok_and(|used| used.resident_bytes > 100_000));
        assert!(usage(0).is_err());
        let _file = std::fs::File::open("/proc/self/stat").expect("a file");
        assert!(open_fds().is_some_and(|open| open >= 4), "three standard streams and the file");
    }

    #[test]
    fn the_lowest_limit_counts() {
        let limit = |cgroup: &str, files: &[(&str, &str)]| {
            let own = [("/proc/meminfo", "MemTotal:   8 kB\n"), ("/proc/self/cgroup", cgroup)];
            lowest_limit(|path| {
                let mut all = own.iter().chain(files);
                all.find(|(name, _)| Path::new(name) == path).map(|(_, text)| (*text).to_owned())
            })
        };
        assert_eq!(limit("0::/\n", &[("/sys/fs/cgroup/memory.max", "max\n")]), Some(8192));
        assert_eq!(limit("0::/\n", &[("/sys/fs/cgroup/memory.max", "700\n")]), Some(700));
        let nested = [("/sys/fs/cgroup/a/b/memory.max", "9"), ("/sys/fs/cgroup/a/memory.max", "5")];
        assert_eq!(limit("0::/a/b\n", &nested), Some(5));
        let old = [("/sys/fs/cgroup/memory/memory.limit_in_bytes", "600\n")];
        assert_eq!(limit("5:cpu:/\n4:memory:/docker/1\n0::/\n", &old), Some(600));
        assert_eq!(lowest_limit(|_| None), None);
    }
}
