//! Opens client sockets, with TCP keepalive and optional TLS.

use std::{io, time::Duration};

use crate::{
    connect::connect as connect_tcp,
    tls::{Connector, Stream},
};
use socket2::{SockRef, TcpKeepalive};
use tokio::time::timeout;

/// Idle time before the first keepalive probe.
const KEEPALIVE_AFTER: Duration = Duration::from_secs(30);
/// Interval between keepalive probes.
const KEEPALIVE_EVERY: Duration = Duration::from_secs(5);
/// Unanswered keepalive probes after which the connection fails.
const KEEPALIVE_RETRIES: u32 = 3;
/// Data unacknowledged for this long means the host is down. The kernel still acknowledges data for
/// a paused process.
const UNACKNOWLEDGED_MAX: Duration = Duration::from_secs(10);

/// The step at which connecting failed.
#[derive(Debug, thiserror::Error)]
pub enum ConnectError {
    /// Name resolution or the TCP connection failed.
    #[error(transparent)]
    Tcp(#[from] io::Error),
    /// The TLS handshake failed. The same cause always gives the same text.
    #[error(transparent)]
    Tls(io::Error),
    /// The time limit expired.
    #[error("no connection in time")]
    Timeout,
}

/// Connects to `address` (`host:port`) within `limit`, with TLS if there is a connector.
///
/// The name is resolved each time, because a pod that moved has a new address.
pub(super) async fn connect(
    address: &str,
    tls: Option<&Connector>,
    limit: Duration,
) -> Result<Stream, ConnectError> {
    timeout(limit, establish(address, tls, limit)).await.map_err(|_late| ConnectError::Timeout)?
}

async fn establish(
    address: &str,
    tls: Option<&Connector>,
    limit: Duration,
) -> Result<Stream, ConnectError> {
    let stream = connect_tcp(address, limit).await?;
    stream.set_nodelay(true)?;
    let keepalive = TcpKeepalive::new()
        .with_time(KEEPALIVE_AFTER)
        .with_interval(KEEPALIVE_EVERY)
        .with_retries(KEEPALIVE_RETRIES);
    let socket = SockRef::from(&stream);
    socket.set_tcp_keepalive(&keepalive)?;
    waybill_ops::platform::limit_unacknowledged(&stream, UNACKNOWLEDGED_MAX)?;
    match tls {
        None => Ok(Stream::Plain(stream)),
        Some(tls) => Ok(tls.connect(stream, address).await.map_err(ConnectError::Tls)?.into()),
    }
}
