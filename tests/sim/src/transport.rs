//! Connects a sidecar's real remoting client to the brokers through the simulated network.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::BytesMut;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use waybill_broker::Peer;
use waybill_net::remoting::client::{Dialer, RemoteOptions, RemoteTransport};
use waybill_net::remoting::{Transport, TransportError};
use waybill_net::tls::Stream;
use waybill_protocol::remoting::codes::{canonical, own, request, response};
use waybill_protocol::remoting::{self, Command, DEFAULT_MAX_FRAME};

use crate::broker::BrokerNode;
use crate::known_bugs::Bug;
use crate::net::{LinkFault, Net};
use crate::reports::{ReportInFlight, SentDepartures};
use crate::sim::Sim;
use crate::tap::Exchange;

/// Buffer size for each direction.
const BUFFER_BYTES: usize = 1 << 20;
/// The time for which a lost request or response has effects.
const LOSS_MS: i64 = 4_000;
/// The same for a lost probe, which may close its connection five seconds later.
const PROBE_LOSS_MS: i64 = 5_000 + LOSS_MS;

/// The transport of one sidecar process.
pub struct SimTransport {
    real: RemoteTransport,
    sim: Arc<Sim>,
    sidecar: String,
    departures: SentDepartures,
    dead: CancellationToken,
}

impl SimTransport {
    /// Creates the transport. Once `dead` is cancelled, connections close and calls never return.
    #[must_use]
    pub fn new(
        sim: &Arc<Sim>,
        net: &Arc<Net>,
        sidecar: &str,
        options: RemoteOptions,
        dead: CancellationToken,
    ) -> Self {
        let (sim, net, sidecar) = (sim.clone(), net.clone(), sidecar.to_owned());
        let dialer =
            SimDialer { sim: sim.clone(), net, sidecar: sidecar.clone(), dead: dead.clone() };
        let real = RemoteTransport::new(options).with_dialer(dialer);
        Self { real, sim, sidecar, departures: SentDepartures::default(), dead }
    }

    async fn while_alive<T>(&self, call: impl Future<Output = T>) -> T {
        tokio::select! {
            biased;
            () = self.dead.cancelled() => std::future::pending().await,
            result = call => result,
        }
    }
}

#[async_trait]
impl Transport for SimTransport {
    async fn call(
        &self,
        address: &str,
        mut request: Command,
        timeout: Duration,
    ) -> Result<Command, TransportError> {
        let is_report = request.code == own::VOUCH_FOR_CLIENTS;
        if is_report && self.sim.has_bug(Bug::DepartureReportedOnce) {
            request = self.departures.without_repeats(address, request);
        }
        let _report =
            is_report.then(|| ReportInFlight::new(&self.sim, &self.sidecar, address, &request));
        self.while_alive(self.real.call(address, request, timeout)).await
    }

    async fn oneway(
        &self,
        address: &str,
        request: Command,
        timeout: Duration,
    ) -> Result<(), TransportError> {
        self.while_alive(self.real.oneway(address, request, timeout)).await
    }

    fn connection(&self, address: &str) -> u64 {
        self.real.connection(address)
    }
}

#[derive(Clone)]
struct SimDialer {
    sim: Arc<Sim>,
    net: Arc<Net>,
    sidecar: String,
    dead: CancellationToken,
}

#[async_trait]
impl Dialer for SimDialer {
    async fn dial(&self, address: &str, limit: Duration) -> io::Result<Stream> {
        let broker = self.net.brokers().iter().find(|broker| broker.address == address);
        let broker = broker.ok_or(io::ErrorKind::NotFound)?.clone();
        self.sim.sleep(1).await;
        match self.net.state(&self.sidecar, &broker.name) {
            Some(LinkFault::Refused) => return Err(io::ErrorKind::ConnectionRefused.into()),
            Some(LinkFault::Silent) => {
                tokio::time::sleep(limit).await;
                return Err(io::ErrorKind::TimedOut.into());
            }
            Some(LinkFault::HalfOpen) | None => {}
        }
        let number = self.net.next_connection();
        let peer = broker.accept(number).ok_or(io::ErrorKind::ConnectionRefused)?;
        self.sim.log(&self.sidecar, format_args!("connection {number} to {}", broker.name));
        let (near, far) = duplex(BUFFER_BYTES);
        tokio::spawn(Arc::new(Connection { from: self.clone(), broker, peer }).run(far));
        Ok(Stream::Memory(near))
    }
}

/// The network's part of a connection from a sidecar to a broker process.
struct Connection {
    from: SimDialer,
    broker: Arc<BrokerNode>,
    peer: Peer,
}

impl Connection {
    fn fault(&self) -> Option<LinkFault> {
        self.from.net.state_of(&self.from.sidecar, &self.broker.name, self.peer.connection)
    }

    async fn run(self: Arc<Self>, stream: DuplexStream) {
        let mut trips = JoinSet::new();
        tokio::select! {
            () = self.carry(stream, &mut trips) => {}
            () = self.from.dead.cancelled() => {}
            () = async { self.peer.closed.cancelled().await; self.carries_close().await } => {}
        }
        // Requests that are under way still arrive, ahead of the close.
        trips.detach_all();
        self.from.sim.sleep(self.from.sim.plan.delay_ms).await;
        if self.fault() == Some(LinkFault::HalfOpen) && !self.from.dead.is_cancelled() {
            self.from.sim.audit().note("half_open_closed");
        }
        self.carries_close().await;
        self.broker.close(&self.peer);
    }

    /// Waits until one end can learn that the other has closed the connection.
    async fn carries_close(&self) {
        loop {
            match self.fault() {
                None | Some(LinkFault::Refused) => return,
                Some(LinkFault::Silent) => self.from.sim.sleep(100).await,
                Some(LinkFault::HalfOpen) => std::future::pending().await,
            }
        }
    }

    /// Carries frames until the sidecar closes the connection or the network resets it.
    async fn carry(
        self: &Arc<Self>,
        mut stream: DuplexStream,
        trips: &mut JoinSet<Option<Command>>,
    ) {
        let (mut input, mut output) = (BytesMut::with_capacity(8 << 10), BytesMut::new());
        while self.fault() != Some(LinkFault::Refused) {
            tokio::select! {
                read = stream.read_buf(&mut input) => {
                    let Ok(1..) = read else { return };
                    while let Some(request) =
                        remoting::decode(&mut input, DEFAULT_MAX_FRAME).expect("a valid frame")
                    {
                        trips.spawn(self.clone().round_trip(request));
                    }
                }
                Some(trip) = trips.join_next() => {
                    let Ok(Some(response)) = trip else { continue };
                    remoting::encode(&response, &mut output);
                    let Ok(()) = stream.write_all_buf(&mut output).await else { return };
                }
            }
        }
    }

    /// Carries a request to the broker and its response back.
    async fn round_trip(self: Arc<Self>, mut request: Command) -> Option<Command> {
        request.code = canonical(request.code);
        let is_probe = request.code == request::HEART_BEAT;
        if is_probe && self.from.sim.has_bug(Bug::SilentConnectionKept) {
            return Some(Command::response(response::SUCCESS, "").reply_to(&request));
        }
        if !self.leg("request", &request).await || self.peer.closed.is_cancelled() {
            return None;
        }
        let response = self.broker.deliver(self.peer.clone(), request.clone())?.await.ok()?;
        let SimDialer { sim, net, sidecar, .. } = &self.from;
        let exchange =
            Exchange { sidecar, broker: &self.broker.name, request: &request, response: &response };
        sim.sleep(net.taps.record(&exchange)).await;
        self.leg("response", &request).await.then_some(response)
    }

    /// Simulates one direction. Returns whether the command arrives.
    async fn leg(&self, what: &str, request: &Command) -> bool {
        let (sim, sidecar, broker) = (&self.from.sim, &self.from.sidecar, &self.broker.name);
        sim.sleep_within(0..=sim.plan.delay_ms).await;
        let lost = !sim.is_healed() && sim.rng().chance(sim.plan.loss);
        if lost {
            let is_probe = request.code == request::HEART_BEAT;
            let effects_ms = if is_probe { PROBE_LOSS_MS } else { LOSS_MS };
            sim.audit().record_fault(&[sidecar, broker], effects_ms);
        }
        if lost || self.fault().is_some() {
            if let Some(Ok(poll_ms)) = request.ext.get("pollTime").map(str::parse)
                && matches!(self.fault(), None | Some(LinkFault::Silent))
            {
                sim.audit().poll_lost(poll_ms);
            }
            sim.log("net", format_args!("lost {what} {sidecar} <-> {broker}"));
            return false;
        }
        true
    }
}
