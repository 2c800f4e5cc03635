//! Starts `waybill standalone` and runs `waybill` against it.

use std::io::{BufRead, BufReader, Read};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::time::{Duration, Instant};

use serde_json::Value;
use tokio::net::TcpSocket;

pub(crate) const PROGRAM: &str = env!("CARGO_BIN_EXE_waybill");

/// Timeout for events that must happen.
const PATIENCE: Duration = Duration::from_secs(30);

/// Default sidecar configuration, which tolerates a disk that stalls for several seconds.
const PATIENT: &str = "backendRequestTimeoutMillis: 60000\n";

/// A standalone server on free ports, killed on drop unless already stopped.
pub(crate) struct Standalone {
    child: Child,
    pub(crate) endpoint: String,
    pub(crate) broker: String,
    pub(crate) admin: String,
    pub(crate) console: Option<String>,
    log: PathBuf,
}

impl Drop for Standalone {
    fn drop(&mut self) {
        let _ended = self.child.kill();
        let _status = self.child.wait();
        if std::thread::panicking() {
            eprintln!("the log of the server:\n{}", self.log());
        }
    }
}

/// Returns the options for a standalone server on free ports with its data in `dir`.
pub(crate) fn options(dir: &Path) -> Vec<String> {
    options_at("127.0.0.1:0", dir)
}

fn options_at(free: &str, dir: &Path) -> Vec<String> {
    let dir = dir.join("data").display().to_string();
    [
        "standalone",
        "--output",
        "json",
        "--listen",
        free,
        "--broker-listen",
        free,
        "--admin-listen",
        free,
        "--data-dir",
    ]
    .iter()
    .map(|argument| (*argument).to_owned())
    .chain([dir])
    .collect()
}

impl Standalone {
    /// Starts the server and waits until it is ready.
    pub(crate) fn start(dir: &Path, more: &[&str]) -> Self {
        Self::spawn(Command::new(PROGRAM), &options(dir), dir, more)
    }

    /// Like `start`, with all listeners on `free`, an address with port 0.
    pub(crate) fn start_at(free: &str, dir: &Path) -> Self {
        Self::start_at_with(free, dir, &[])
    }

    /// Like `start_at`, with more options.
    pub(crate) fn start_at_with(free: &str, dir: &Path, more: &[&str]) -> Self {
        Self::spawn(Command::new(PROGRAM), &options_at(free, dir), dir, more)
    }

    /// Like `start`, with the broker at an address that an earlier server had.
    pub(crate) fn start_again(broker: &str, dir: &Path) -> Self {
        let mut options = options(dir);
        let option = options.iter().position(|it| it == "--broker-listen").expect("the option");
        options[option + 1] = broker.to_owned();
        let _reserved = reserve(broker);
        Self::spawn(Command::new(PROGRAM), &options, dir, &[])
    }

    /// Kills the server, and starts another with its data and its endpoint.
    pub(crate) fn crash_and_restart(self, dir: &Path) -> Self {
        self.crash_for(dir, || {})
    }

    /// Like `crash_and_restart`, and does something during the outage.
    pub(crate) fn crash_for(self, dir: &Path, meanwhile: impl FnOnce()) -> Self {
        let mut options = options(dir);
        let listen = options.iter().position(|option| option == "--listen").expect("an option");
        options[listen + 1] = self.endpoint.clone();
        drop(self);
        let _reserved = reserve(&options[listen + 1]);
        meanwhile();
        Self::spawn(Command::new(PROGRAM), &options, dir, &[])
    }

    /// Like `start`, with the data on a private disk of `mib` MiB.
    pub(crate) fn start_on_small_disk(dir: &Path, mib: u32, more: &[&str]) -> Self {
        let data = dir.join("data");
        std::fs::create_dir_all(&data).expect("a directory");
        let mut command = on_small_disk(&data, mib);
        command.arg(PROGRAM);
        Self::spawn(command, &options(dir), dir, more)
    }

    /// A path as the server sees it.
    pub(crate) fn inside(&self, path: &Path) -> PathBuf {
        Path::new(&format!("/proc/{}/root", self.pid()))
            .join(path.strip_prefix("/").expect("an absolute path"))
    }

    fn spawn(mut command: Command, options: &[String], dir: &Path, more: &[&str]) -> Self {
        let log = dir.join("log");
        let patient = dir.join("patient.yaml");
        std::fs::write(&patient, PATIENT).expect("a file");
        command.args(options);
        if !more.contains(&"--sidecar-config") {
            command.arg("--sidecar-config").arg(&patient);
        }
        let mut child = command
            .args(more)
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(std::fs::File::create(&log).expect("a file for its log"))
            .spawn()
            .expect("the program starts");
        let mut line = String::new();
        let stdout = child.stdout.take().expect("piped");
        BufReader::new(stdout).read_line(&mut line).expect("a line");
        let said: Value = serde_json::from_str(&line).unwrap_or_else(|error| {
            let log = std::fs::read_to_string(&log).unwrap_or_default();
            panic!("{error} in {line:?}; the log of the server:\n{log}")
        });
        let text = |key: &str| said[key].as_str().expect("an address").to_owned();
        Self {
            child,
            endpoint: text("endpoint"),
            broker: text("broker"),
            admin: text("admin"),
            console: said["console"].as_str().map(str::to_owned),
            log,
        }
    }

    /// Returns the log so far.
    pub(crate) fn log(&self) -> String {
        std::fs::read_to_string(&self.log).unwrap_or_default()
    }

    pub(crate) fn pid(&self) -> String {
        self.child.id().to_string()
    }

    /// Sends SIGTERM and returns the exit code.
    pub(crate) fn stop(mut self) -> Option<i32> {
        let killed = Command::new("kill").args(["-TERM", &self.pid()]).status();
        assert!(killed.is_ok_and(|status| status.success()));
        self.child.wait().expect("it ends").code()
    }

    /// Runs a command that talks to the broker.
    pub(crate) fn admin(&self, arguments: &[&str]) -> CommandResult {
        run(&[arguments, &["--broker", &self.broker]].concat())
    }

    /// Runs a command that talks to the endpoint.
    pub(crate) fn client(&self, arguments: &[&str]) -> CommandResult {
        run(&[arguments, &["--endpoint", &self.endpoint]].concat())
    }

    /// The body of a page of the admin port.
    pub(crate) fn get(&self, path: &str) -> String {
        let mut stream = std::net::TcpStream::connect(&self.admin).expect("connect");
        let request = format!("GET {path} HTTP/1.1\r\nHost: test\r\nConnection: close\r\n\r\n");
        std::io::Write::write_all(&mut stream, request.as_bytes()).expect("write");
        let mut answer = String::new();
        stream.read_to_string(&mut answer).expect("read");
        let (head, body) = answer.split_once("\r\n\r\n").expect("an HTTP answer");
        assert!(head.starts_with("HTTP/1.1 200"), "{answer}");
        body.to_owned()
    }
}

/// Reserves a port for a server that cannot pick its own; port 0 means any.
///
/// The socket does not listen, so the server may. The system gives the port to nobody else.
pub(crate) fn reserve(address: &str) -> TcpSocket {
    let socket = TcpSocket::new_v4().expect("a socket");
    socket.set_reuseaddr(true).expect("an option");
    socket.bind(address.parse().expect("an address")).expect("a port");
    socket
}

/// Waits until the condition is true.
pub(crate) fn until(what: &str, mut condition: impl FnMut() -> bool) {
    let start = Instant::now();
    while !condition() {
        assert!(start.elapsed() < PATIENCE, "never: {what}");
        std::thread::park_timeout(Duration::from_millis(20));
    }
}

/// Returns a wrapper command that mounts a disk of `mib` MiB at `at` in a new mount namespace.
fn on_small_disk(at: &Path, mib: u32) -> Command {
    let mut command = Command::new("unshare");
    let user = Command::new("id").arg("-u").output().expect("id runs").stdout;
    if user.trim_ascii() != b"0" {
        command.arg("--map-root-user");
    }
    let script = format!("mount -t tmpfs -o size={mib}m small \"$0\" && exec \"$@\"");
    command.args(["--mount", "sh", "-c", &script]).arg(at);
    command
}

/// A command's output and exit code.
pub(crate) struct CommandResult {
    pub(crate) code: Option<i32>,
    pub(crate) out: String,
    pub(crate) err: String,
}

/// Runs the program, signals it once it has a handler (as a container's first process must), and
/// returns its exit code.
pub(crate) fn run_and_end(arguments: &[&str], signal: u32) -> Option<i32> {
    let mut command = program();
    // Its standard input stays open and empty.
    let mut child = command
        .args(arguments)
        .stdin(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()
        .expect("the program runs");
    let status = format!("/proc/{}/status", child.id());
    until("the program handles the signal", || {
        let status = std::fs::read_to_string(&status).expect("its status");
        let caught = status
            .lines()
            .find_map(|line| line.strip_prefix("SigCgt:"))
            .expect("the signals that it catches");
        u64::from_str_radix(caught.trim(), 16).expect("a mask") & (1 << (signal - 1)) != 0
    });
    let killed = Command::new("kill").args([format!("-{signal}"), child.id().to_string()]).status();
    assert!(killed.is_ok_and(|status| status.success()));
    child.wait().expect("it ends").code()
}

/// Returns the program, cut off from the developer's own clusters.
pub(crate) fn program() -> Command {
    let mut command = Command::new(PROGRAM);
    for name in ["CLUSTER", "ENDPOINT", "CONTEXT", "NAMESPACE", "TLS", "TLS_CA"] {
        command.env_remove(format!("WAYBILL_{name}"));
    }
    command.env("WAYBILL_CONTEXTS_FILE", "/nowhere/contexts.yaml");
    command
}

/// Runs the program with nothing on its standard input.
pub(crate) fn run(arguments: &[&str]) -> CommandResult {
    let Output { status, stdout, stderr } =
        program().args(arguments).stdin(Stdio::null()).output().expect("the program runs");
    let text = |bytes| String::from_utf8(bytes).expect("UTF-8");
    CommandResult { code: status.code(), out: text(stdout), err: text(stderr) }
}

impl CommandResult {
    /// Asserts success.
    pub(crate) fn ok(self) -> Self {
        assert_eq!(self.code, Some(0), "{}{}", self.out, self.err);
        self
    }

    /// Asserts success and parses the output as JSON.
    pub(crate) fn json(self) -> Value {
        let ran = self.ok();
        serde_json::from_str(&ran.out).unwrap_or_else(|error| panic!("{error} in {}", ran.out))
    }

    /// Asserts the exit code, and that the error contains every fragment.
    pub(crate) fn fails(&self, code: i32, said: &[&str]) {
        assert_eq!(self.code, Some(code), "{}{}", self.out, self.err);
        for wanted in said {
            assert!(self.err.contains(wanted), "{wanted:?} is missing in {:?}", self.err);
        }
    }
}

/// A temporary directory.
pub(crate) struct Dir(tempfile::TempDir);

impl Dir {
    pub(crate) fn new() -> Self {
        Self(tempfile::tempdir().expect("a directory"))
    }

    pub(crate) fn path(&self) -> &Path {
        self.0.path()
    }

    pub(crate) fn file(&self, name: &str, text: &str) -> PathBuf {
        let path = self.path().join(name);
        std::fs::write(&path, text).expect("a file");
        path
    }
}

/// Returns util-linux's `script`, set to run a shell line on a terminal of its own.
pub(crate) fn on_terminal(line: &str) -> Command {
    let mut script = Command::new("script");
    script.args(["-qec", line, "/dev/null"]).env("SHELL", "/bin/sh");
    script.stdin(Stdio::piped()).stdout(Stdio::piped());
    script
}

/// Returns the shell line that runs the program as an interactive shell does, with job control.
pub(crate) fn typed(arguments: &str) -> String {
    format!("set -m; '{PROGRAM}' {arguments}; exit $?")
}
