//! The servers that cells share, and an administrator's requests to them.

use std::sync::Arc;

use waybill_ops::clock::Clock;
use waybill_protocol::blocked::{Backlog, Explanation, Waiting};
use waybill_protocol::remoting::admin::{CountAnswer, TopicCounts};
use waybill_protocol::remoting::codes::{own, request, response};
use waybill_protocol::remoting::{Command, SubscriptionGroupConfig};
use waybill_sidecar::backend::{RemoteTransport, Transport, remote_options};
use waybill_sidecar::config::Config;

use super::cell::{Cell, JOBS, LEASES_MAX, Limit, POLL, Protocol};
use crate::lifecycle::rig::{BrokerRig, Sidecar};
use crate::support::PATIENCE;

pub(super) const BROKER_NAMES: [&str; 3] = ["a", "b", "c"];

pub(super) struct Cluster {
    addresses: Vec<String>,
    transport: RemoteTransport,
    sidecar: Sidecar,
    sidecar_without_renewal: Sidecar,
    _brokers: Vec<BrokerRig>,
}

impl Cluster {
    pub(super) async fn start(count: usize, limit: Limit, clock: &Arc<dyn Clock>) -> Self {
        let mut brokers = Vec::new();
        for name in &BROKER_NAMES[..count] {
            let broker = BrokerRig::with_clock("127.0.0.1:0", Arc::clone(clock), |config| {
                config.broker_name = (*name).into();
                if limit == Limit::InFlight {
                    config.pop_inflight_message_threshold = LEASES_MAX;
                }
            });
            brokers.push(broker.await);
        }
        let addresses: Vec<_> = brokers.iter().map(|rig| rig.address.clone()).collect();
        brokers[0].address = addresses.join(";");
        let lines = format!(
            "grpcServerHost: 127.0.0.1\nremotingListenPort: 0\n\
             grpcClientConsumerMaxLongPollingTimeoutMillis: {}\n",
            POLL.as_millis()
        );
        let without_renewal = format!("{lines}enableProxyAutoRenew: false\n");
        Self {
            addresses,
            transport: RemoteTransport::new(remote_options(&Config::default())),
            sidecar: brokers[0].sidecar("1", &lines).await,
            sidecar_without_renewal: brokers[0].sidecar("2", &without_renewal).await,
            _brokers: brokers,
        }
    }

    pub(super) fn sidecar(&self, protocol: Protocol) -> &Sidecar {
        match protocol {
            Protocol::Grpc | Protocol::Http | Protocol::Remoting => &self.sidecar,
            Protocol::RemotingWithoutRenewal => &self.sidecar_without_renewal,
        }
    }

    pub(super) async fn call(&self, broker: usize, command: Command) -> Command {
        self.transport.call(&self.addresses[broker], command, PATIENCE).await.expect("an answer")
    }

    /// Sends a request that must succeed to each broker.
    pub(super) async fn call_all(&self, command: Command) -> Vec<Command> {
        let mut answers = Vec::new();
        for broker in 0..self.addresses.len() {
            let answer = self.call(broker, command.clone()).await;
            assert_eq!(answer.code, response::SUCCESS, "{:?}", answer.remark);
            answers.push(answer);
        }
        answers
    }

    /// Stores the cell's jobs. The body of each is its number.
    pub(super) async fn fill(&self, cell: Cell) {
        for job in 0..JOBS {
            let send = Command::request(request::SEND_MESSAGE_V2)
                .with_header(&cell.send_header(job))
                .with_body(job.to_string().into_bytes());
            let answer = self.call(cell.broker_of(job), send).await;
            assert_eq!(answer.code, response::SUCCESS, "{:?}", answer.remark);
        }
    }

    /// Returns the reasons for which the cell's jobs wait, summed over the brokers.
    pub(super) async fn waiting(&self, cell: Cell) -> Waiting {
        let mut query = Explanation::request(Command::request(own::COUNT_MESSAGES));
        query.ext.set("consumerGroup", cell.name());
        let mut parts = Vec::new();
        for answer in self.call_all(query).await {
            parts.extend(Explanation::of(&answer).expect("reasons").groups.into_values());
        }
        Backlog::over_brokers(&parts).waiting()
    }

    /// Returns one of the counts of the cell's group, summed over the brokers.
    pub(super) async fn count(&self, cell: Cell, field: fn(&TopicCounts) -> u64) -> u64 {
        let mut query = Command::request(own::COUNT_MESSAGES);
        query.ext.set("consumerGroup", cell.name());
        let mut sum = 0;
        for answer in self.call_all(query).await {
            let counts: CountAnswer = answer.json().expect("counts");
            sum += counts.groups[0].topics.iter().map(field).sum::<u64>();
        }
        sum
    }
}

pub(super) fn update_group(group: &SubscriptionGroupConfig) -> Command {
    Command::request(request::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP).with_json(group)
}
