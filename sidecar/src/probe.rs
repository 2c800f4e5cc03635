//! The command of an `exec` probe: `PROGRAM --version --probe=PORT [--worker]`.
//!
//! A mesh does not intercept it, and the kubelet puts its output into the pod's events. An older
//! image stops reading at `--version`, so it passes instead of failing for good.

use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, TcpStream};
use std::process::ExitCode;
use std::time::Duration;

use waybill_ops::admin::WORKER_PATH;

const TIMEOUT: Duration = Duration::from_secs(4);
const RESPONSE_BYTES_MAX: u64 = 4_096;

/// Asks `/healthz` on loopback and returns the exit code, if this process is such a probe.
#[must_use]
pub fn run_if_requested() -> Option<ExitCode> {
    let mut words = std::env::args_os().skip(1);
    words.next().filter(|first| first == "--version")?;
    let port = words.next()?.to_str()?.strip_prefix("--probe=")?.parse().ok()?;
    let asks_for_worker = words.next().is_some_and(|word| word == "--worker");
    let problem = match ask(port, if asks_for_worker { WORKER_PATH } else { "/healthz" }) {
        Ok(response) if response.split(' ').nth(1) == Some("200") => {
            return Some(ExitCode::SUCCESS);
        }
        Ok(response) => response.split_once("\r\n\r\n").unwrap_or_default().1.to_owned(),
        Err(error) => format!("port {port} does not respond: {error}"),
    };
    let _closed = writeln!(io::stderr(), "{problem}");
    Some(ExitCode::FAILURE)
}

fn ask(port: u16, path: &str) -> io::Result<String> {
    let mut socket = TcpStream::connect_timeout(&(Ipv4Addr::LOCALHOST, port).into(), TIMEOUT)?;
    socket.set_read_timeout(Some(TIMEOUT))?;
    socket.write_all(format!("GET {path} HTTP/1.0\r\n\r\n").as_bytes())?;
    io::read_to_string(socket.take(RESPONSE_BYTES_MAX))
}
