//! The port at which an injected worker responds to the kubelet. No request changes anything.
//!
//! - `/healthz`: 200 once the handler has been ready, and before that 503 with the reason.
//! - `/drained`: the application's `preStop` hook, which returns when the last job has ended.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use waybill_net::accept::{NewConnection, Overflow, accept_loop};

use super::job::{JobContext, Runner};
use crate::failure::Failure;

/// A hook beyond these waits in the backlog until the worker exits, which has the same effect.
const CONNECTIONS: usize = 64;
const HEAD_BYTES_MAX: u64 = 8_192;
const HEAD_TIMEOUT: Duration = Duration::from_secs(2);
/// The hook also runs when a failed probe restarts only the application. No signal follows then.
const SIGNAL_TIMEOUT: Duration = Duration::from_secs(10);
/// An idle worker waits this long for the hook, whose failure would be a warning in the events.
const HOOK_TIMEOUT: Duration = Duration::from_secs(2);
/// The wait for an application that still starts. With a wrong port, it never seems to end.
const START_TIMEOUT: Duration = Duration::from_secs(20);

pub(super) struct KubeletPort {
    context: Arc<JobContext>,
    hook_arrived: CancellationToken,
    drained: CancellationToken,
    connections: TaskTracker,
}

/// Binds the port. A hook that arrives while the worker starts then waits, instead of failing.
pub(super) fn listen(address: SocketAddr) -> Result<TcpListener, Failure> {
    waybill_net::listen::listen(address).map_err(|error| {
        Failure::failed(error.to_string())
            .hint("list the port among those of its container, and the worker gets another")
    })
}

impl KubeletPort {
    pub(super) fn open(listener: TcpListener, context: Arc<JobContext>) -> Arc<Self> {
        let port = Arc::new(Self {
            context,
            hook_arrived: CancellationToken::new(),
            drained: CancellationToken::new(),
            connections: TaskTracker::new(),
        });
        let shared = Arc::clone(&port);
        let serve = move |connection: NewConnection| {
            let (port, socket, permit) =
                (Arc::clone(&shared), connection.socket, connection.permit);
            shared.connections.spawn(async move {
                let _caller_gone = port.respond(socket).await;
                drop(permit);
            });
        };
        tokio::spawn(
            async move { accept_loop(&listener, CONNECTIONS, Overflow::Wait, serve).await },
        );
        port
    }

    /// Waits for a starting application, which as a container's first process would miss SIGTERM.
    pub(super) async fn wait_for_application(&self) {
        if let Runner::Handler(handler) = &self.context.runner {
            let _late = timeout(START_TIMEOUT, handler.started()).await;
        }
    }

    /// Lets the hooks return, and with that the application get its SIGTERM.
    pub(super) async fn close(&self) {
        self.drained.cancel();
        self.connections.close();
        let responded = async {
            self.hook_arrived.cancelled().await;
            self.connections.wait().await;
        };
        let _no_hook = timeout(HOOK_TIMEOUT, responded).await;
    }

    async fn respond(&self, mut socket: TcpStream) -> io::Result<()> {
        let line = timeout(HEAD_TIMEOUT, read_request_line(&mut socket)).await??;
        let (status, body) = match (line.split(' ').nth(1), &self.context.runner) {
            (Some("/healthz"), Runner::Handler(handler)) => match handler.startup_problem() {
                Some(problem) => ("503 Service Unavailable", problem),
                None => ("200 OK", String::new()),
            },
            (Some("/drained"), _) => {
                if timeout(SIGNAL_TIMEOUT, self.context.signalled.cancelled()).await.is_ok() {
                    self.hook_arrived.cancel();
                    self.drained.cancelled().await;
                }
                ("200 OK", String::new())
            }
            _ => ("404 Not Found", String::new()),
        };
        let response = format!("HTTP/1.1 {status}\r\nConnection: close\r\n\r\n{body}");
        socket.write_all(response.as_bytes()).await
    }
}

/// Reads the headers too, since a close with unread bytes resets the connection.
async fn read_request_line(socket: &mut TcpStream) -> io::Result<String> {
    let mut lines = BufReader::new(socket.take(HEAD_BYTES_MAX)).lines();
    let first = lines.next_line().await?.unwrap_or_default();
    while lines.next_line().await?.is_some_and(|header| !header.is_empty()) {}
    Ok(first)
}
