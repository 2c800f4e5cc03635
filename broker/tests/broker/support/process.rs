//! The broker as a process of its own, and a client of its remoting port.

#![allow(
    dead_code,
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::print_stdout,
    unreachable_pub,
    missing_docs
)]

use std::collections::HashMap;
use std::io::{BufRead, BufReader};
use std::net::SocketAddr;
use std::path::Path;
use std::process::{Child, Command as Process, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicI32, Ordering};
use std::time::{Duration, Instant};

use bytes::BytesMut;
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::net::tcp::OwnedWriteHalf;
use tokio::sync::oneshot;
use waybill_protocol::handle::ReceiptHandle;
use waybill_protocol::remoting::codes::{request, response};
use waybill_protocol::remoting::{
    self, AckMessageRequestHeader, Command, CreateTopicRequestHeader, JsonBody,
    PopMessageRequestHeader, SubscriptionGroupConfig,
};

const BINARY: &str = env!("CARGO_BIN_EXE_waybill-broker");

/// A running broker; killed when dropped.
pub struct BrokerProcess {
    child: Child,
    pub address: SocketAddr,
    /// The time from starting the process until it listened.
    pub startup: Duration,
    log: Arc<Mutex<Vec<String>>>,
}

impl BrokerProcess {
    pub fn start(dir: &Path, more: &[&str]) -> Self {
        super::objects::configure(dir, more);
        Self::spawn(Process::new(BINARY), dir, more)
    }

    /// Starts the program in `WAYBILL_BENCH_DIR`, if that is set.
    pub fn start_for_measuring(dir: &Path) -> Self {
        let folder = std::env::var_os("WAYBILL_BENCH_DIR");
        let program = folder.map_or(BINARY.into(), |it| Path::new(&it).join("waybill-broker"));
        Self::spawn(Process::new(program), dir, &[])
    }

    /// Starts a broker with a private disk of `mib` MiB at `dir`. Needs the right to mount.
    pub fn start_in_namespace(dir: &Path, mib: u32, more: &[&str]) -> Self {
        let mut process = on_small_disk(dir, mib);
        process.arg(BINARY);
        Self::spawn(process, dir, more)
    }

    /// A path as the broker sees it.
    pub fn inside(&self, path: &Path) -> std::path::PathBuf {
        Path::new(&format!("/proc/{}/root", self.pid()))
            .join(path.strip_prefix("/").expect("an absolute path"))
    }

    fn spawn(mut process: Process, dir: &Path, more: &[&str]) -> Self {
        let began = Instant::now();
        let mut child = process
            .args(["--listen", "127.0.0.1:0", "--admin-listen", "127.0.0.1:0", "--store"])
            .arg(dir)
            .args(more)
            .env_remove("RUST_LOG")
            .stderr(Stdio::piped())
            .stdout(Stdio::null())
            .spawn()
            .expect("the broker starts");
        let log: Arc<Mutex<Vec<String>>> = Arc::default();
        let mut lines = BufReader::new(child.stderr.take().expect("its log is piped")).lines();
        let address = loop {
            let line = match lines.next() {
                Some(line) => line.expect("its log is text"),
                None => panic!("the broker ended before it listened: {:#?}", log.lock()),
            };
            log.lock().push(line.clone());
            if line.contains("broker listens") {
                let at = line
                    .split("address=")
                    .nth(1)
                    .and_then(|rest| rest.split_whitespace().next())
                    .expect("an address");
                break at.parse().expect("an address");
            }
        };
        let startup = began.elapsed();
        let more = Arc::clone(&log);
        std::thread::spawn(move || {
            lines.map_while(Result::ok).for_each(|line| more.lock().push(line))
        });
        Self { child, address, startup, log }
    }

    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Sends SIGKILL and waits for the exit.
    pub fn kill(mut self) {
        self.child.kill().expect("the broker can be killed");
        self.child.wait().expect("it ends");
    }

    /// Sends SIGTERM. Returns the exit status and the time until the exit.
    pub fn terminate(mut self) -> (std::process::ExitStatus, Duration) {
        let began = Instant::now();
        let pid = rustix::process::Pid::from_child(&self.child);
        rustix::process::kill_process(pid, rustix::process::Signal::TERM)
            .expect("the signal can be sent");
        let status = self.child.wait().expect("it ends");
        (status, began.elapsed())
    }

    pub fn log(&self) -> Vec<String> {
        self.log.lock().clone()
    }

    pub fn resident_kib(&self) -> u64 {
        memory_kib(self.pid(), "VmRSS:")
    }
}

/// Returns a figure of a process's memory, by its name in `/proc`.
pub fn memory_kib(pid: u32, name: &str) -> u64 {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).expect("it runs");
    let line = status.lines().find(|line| line.starts_with(name)).expect(name);
    line.split_whitespace().nth(1).and_then(|kib| kib.parse().ok()).expect("a number")
}

/// Builds a command prefix that mounts a disk of `mib` MiB at `at` in a private mount namespace.
fn on_small_disk(at: &Path, mib: u32) -> Process {
    let mut process = Process::new("unshare");
    if !rustix::process::geteuid().is_root() {
        process.arg("--map-root-user");
    }
    let script = format!("mount -t tmpfs -o size={mib}m small \"$0\" && exec \"$@\"");
    process.args(["--mount", "sh", "-c", &script]).arg(at);
    process
}

impl Drop for BrokerProcess {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// The pending calls by request id, or `None` once the connection has ended.
type Waiting = Arc<Mutex<Option<HashMap<i32, oneshot::Sender<Command>>>>>;

/// One connection with any number of concurrent requests.
#[derive(Clone)]
pub struct Client {
    writer: Arc<tokio::sync::Mutex<OwnedWriteHalf>>,
    waiting: Waiting,
    next: Arc<AtomicI32>,
}

impl Client {
    pub async fn connect(address: SocketAddr) -> Self {
        let stream = TcpStream::connect(address).await.expect("the broker listens");
        stream.set_nodelay(true).expect("a socket");
        let (mut reader, writer) = stream.into_split();
        let waiting: Waiting = Arc::new(Mutex::new(Some(HashMap::new())));
        let answers = Arc::clone(&waiting);
        tokio::spawn(async move {
            let mut buffer = BytesMut::new();
            while matches!(reader.read_buf(&mut buffer).await, Ok(1..)) {
                while let Some(answer) = remoting::decode(&mut buffer, remoting::DEFAULT_MAX_FRAME)
                    .expect("a well-formed answer")
                {
                    let waits =
                        answers.lock().as_mut().and_then(|waiting| waiting.remove(&answer.opaque));
                    if let Some(sender) = waits {
                        let _ = sender.send(answer);
                    }
                }
            }
            // Dropping the senders fails all pending calls. Later calls must fail at once, because
            // a write to a connection that the peer has closed may still succeed.
            *answers.lock() = None;
        });
        Self {
            writer: Arc::new(tokio::sync::Mutex::new(writer)),
            waiting,
            next: Arc::new(AtomicI32::new(1)),
        }
    }

    /// Returns the response, or `None` if the connection ends first.
    pub async fn call(&self, command: Command) -> Option<Command> {
        let began = Instant::now();
        loop {
            let answer = self.call_once(command.clone()).await?;
            // On a busy machine, a put can take long enough to count as an outage.
            let stalled = super::objects::is_on() && answer.code == response::SERVICE_NOT_AVAILABLE;
            if !stalled || began.elapsed() > 3 * super::LIMIT {
                return Some(answer);
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }

    async fn call_once(&self, mut command: Command) -> Option<Command> {
        command.opaque = self.next.fetch_add(1, Ordering::Relaxed);
        let (sender, receiver) = oneshot::channel();
        self.waiting.lock().as_mut()?.insert(command.opaque, sender);
        let mut frame = BytesMut::new();
        remoting::encode(&command, &mut frame);
        self.writer.lock().await.write_all(&frame).await.ok()?;
        receiver.await.ok()
    }
}

/// Creates topic "t" and groups that never dead-letter.
pub async fn prepare(client: &Client, queues: i32, groups: &[&str]) {
    let topic = CreateTopicRequestHeader::new("t", queues);
    let mut commands = vec![Command::request(request::UPDATE_AND_CREATE_TOPIC).with_header(&topic)];
    for group in groups {
        let group = SubscriptionGroupConfig {
            group_name: (*group).into(),
            retry_max_times: 10_000,
            ..Default::default()
        };
        commands.push(
            Command::request(request::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP)
                .with_body(group.to_json()),
        );
    }
    for command in commands {
        assert_eq!(client.call(command).await.expect("an answer").code, response::SUCCESS);
    }
}

/// Pops from topic "t". Returns `None` without a response, and `Some(None)` without messages.
pub async fn pop_over(
    client: &Client,
    group: &str,
    max: i32,
    invisible_ms: i64,
    poll_ms: i64,
) -> Option<Option<Command>> {
    let header = PopMessageRequestHeader {
        consumer_group: group.into(),
        topic: "t".into(),
        queue_id: -1,
        max_msg_nums: max,
        invisible_time: invisible_ms,
        poll_time: poll_ms,
        init_mode: 0,
        ..Default::default()
    };
    let answer = client.call(Command::request(request::POP_MESSAGE).with_header(&header)).await?;
    Some(Some(answer).filter(|answer| answer.code != response::POLLING_TIMEOUT))
}

/// Acknowledges over a connection. Returns the response code, if a response arrives.
pub async fn ack_over(
    client: &Client,
    group: &str,
    topic: &str,
    handle: &ReceiptHandle,
) -> Option<i32> {
    let header = AckMessageRequestHeader {
        consumer_group: group.into(),
        topic: topic.into(),
        queue_id: handle.queue_id,
        extra_info: handle.to_string(),
        offset: handle.offset,
    };
    Some(client.call(Command::request(request::ACK_MESSAGE).with_header(&header)).await?.code)
}
