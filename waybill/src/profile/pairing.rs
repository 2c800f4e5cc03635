//! Infers the endpoint from a broker's address, or the broker from an endpoint's.
//!
//! A host with one server needs only one address. An inference is refused where there is a sign of
//! a second server, because the command could then act on the wrong one.

use std::net::SocketAddr;
use std::time::Duration;

use tokio::net::TcpStream;
use waybill_protocol::remoting::ClusterOutline;

use crate::broker::CONNECT_TIMEOUT;

const ENDPOINT_PORT: u16 = 8081;
const BROKER_PORT: u16 = 10_911;
const NAME_SERVER_PORT: u16 = 9_876;
/// A firewall may leave a connection to a closed port unanswered.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
const SECOND_PORT_WAIT: Duration = Duration::from_millis(200);

/// Returns the address of another port at the same host.
fn beside(address: &str, port: u16) -> String {
    format!("{}:{port}", address.rsplit_once(':').map_or(address, |(host, _)| host))
}

fn port(address: &str) -> Option<u16> {
    address.rsplit_once(':')?.1.parse().ok()
}

/// Sends nothing, because the user's keys are not meant for a server that nobody named.
pub(super) async fn is_listening(address: &str) -> bool {
    matches!(tokio::time::timeout(PROBE_TIMEOUT, TcpStream::connect(address)).await, Ok(Ok(_)))
}

/// Returns whether the usual port of a broker is open at the host of an endpoint.
///
/// A firewall or a Service leaves a closed port unanswered. A host that has accepted the connection
/// to the endpoint has had the time to accept the other too.
pub(super) async fn has_usual_broker(endpoint: &str) -> bool {
    let address = usual_broker(endpoint);
    let has_had_time = async {
        if !is_listening(endpoint).await {
            return std::future::pending().await;
        }
        tokio::time::sleep(SECOND_PORT_WAIT).await;
    };
    tokio::select! {
        biased;
        connection = TcpStream::connect(&address) => connection.is_ok(),
        () = has_had_time => false,
        () = tokio::time::sleep(CONNECT_TIMEOUT) => false,
    }
}

/// Returns the usual address of a broker at the host of `address`.
pub(super) fn usual_broker(address: &str) -> String {
    beside(address, BROKER_PORT)
}

/// Returns the endpoint that the usual broker at the host of `endpoint` seems to have instead.
pub(super) async fn rival_endpoint(endpoint: &str, broker: &ClusterOutline) -> Option<String> {
    if !broker.endpoint.is_empty() {
        // Hosts prove nothing: a machine has several names, and ports are forwarded.
        return (port(&broker.endpoint) != port(endpoint)).then(|| broker.endpoint.clone());
    }
    let usual = beside(endpoint, ENDPOINT_PORT);
    (usual != endpoint && is_listening(&usual).await).then_some(usual)
}

/// Returns the endpoint of the broker or name server at `address`. `peers` are the known addresses
/// of its cluster.
pub(super) async fn endpoint(
    address: &str,
    broker: &ClusterOutline,
    peers: &[&String],
) -> Option<String> {
    let (endpoint_port, is_certain) = match broker.endpoint.parse::<SocketAddr>() {
        // Such an address means the broker's own machine. A forwarded port is on another one.
        Ok(local) if local.ip().is_unspecified() || local.ip().is_loopback() => {
            (local.port(), port(address) == port(&broker.address))
        }
        _ if broker.endpoint.is_empty() => (ENDPOINT_PORT, false),
        _elsewhere => return Some(broker.endpoint.clone()),
    };
    let endpoint = beside(address, endpoint_port);
    if is_certain || matches!(port(address), Some(BROKER_PORT | NAME_SERVER_PORT)) {
        return Some(endpoint);
    }
    let usual = usual_broker(address);
    // A forwarded broker may list itself under the address that a stranger has here.
    let is_peer = usual != broker.address && peers.contains(&&usual);
    (is_listening(&endpoint).await && (is_peer || !is_listening(&usual).await)).then_some(endpoint)
}
