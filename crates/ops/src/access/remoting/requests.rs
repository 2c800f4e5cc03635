//! Reads a request's destination and required permissions, as its row in the table says. Pure.

use waybill_protocol::internal::jobs::{ACTION, JobAction};
use waybill_protocol::names::{DLQ_PREFIX, RETRY_PREFIX, dlq_topic};
use waybill_protocol::remoting::codes::{canonical, own, request, response};
use waybill_protocol::remoting::requests::{Needs, Relay};
use waybill_protocol::remoting::{
    AssignmentQuery, BodyError, Command, HeaderError, HeartbeatData, JsonBody, QueueLockBody,
    SubscriptionCheck, Treatment, ViewMessageRequestHeader,
};

use super::{Effect, Port, commands};
use crate::access::{AccessError, Action, Need, Operation, Resource};

/// Bytes of a request's body, unless it carries messages.
pub const BODY_BYTES_MAX: usize = 1024 * 1024;
/// Producers query the route of this topic whatever they send to.
const DEFAULT_TOPIC: &str = "TBW102";
/// The topic that transaction checks name, and that clients repeat. It does not exist in Waybill.
pub const HALF_TOPIC: &str = "RMQ_SYS_TRANS_HALF_TOPIC";
/// The group in which tools read messages without consuming them.
pub const TOOLS_GROUP: &str = "TOOLS_CONSUMER";

const PUB: &[Action] = &[Action::Pub];
const SUB: &[Action] = &[Action::Sub];
const EITHER: &[Action] = &[Action::Pub, Action::Sub];

/// The servers to which a sidecar relays a request.
#[derive(Debug, Default, PartialEq, Eq)]
pub enum Destination {
    /// The servers in `namesrvAddr`.
    NameServers,
    /// All brokers, with their responses merged.
    #[default]
    AllBrokers,
    /// The named broker or, without a name, the only one.
    Broker(Option<String>),
}

/// The reason why a request is not admitted.
#[derive(Debug, thiserror::Error)]
pub enum RequestError {
    /// The credentials or permissions are insufficient.
    #[error(transparent)]
    Denied(#[from] AccessError),
    /// Clients do not send this request.
    #[error("request type {0} is not supported by a sidecar; send it to a broker")]
    Unsupported(i32),
    /// The body exceeds [`BODY_BYTES_MAX`].
    #[error("the body has {0} bytes, the limit is {max}", max = BODY_BYTES_MAX)]
    TooLarge(usize),
    /// A field is missing.
    #[error(transparent)]
    Header(#[from] HeaderError),
    /// The body cannot be decoded.
    #[error(transparent)]
    Body(#[from] BodyError),
}

impl RequestError {
    /// Returns the response that reports the error.
    #[must_use]
    pub fn to_response(&self) -> Command {
        let code = match self {
            Self::Denied(_) => response::NO_PERMISSION,
            Self::Unsupported(_) => response::REQUEST_CODE_NOT_SUPPORTED,
            _ => response::INVALID_PARAMETER,
        };
        Command::response(code, self.to_string())
    }
}

/// The handling of one request.
#[derive(Debug, Default)]
pub struct RequestPlan {
    /// The servers to which a sidecar relays the request.
    pub destination: Destination,
    /// Whether the request may wait for messages.
    pub is_poll: bool,
    /// An operation, and the group in all of whose topics it must be permitted. Only the broker
    /// knows those.
    pub in_every_topic: Option<(Operation, Box<str>)>,
    /// The job queue that a user changes with MANAGE. The broker must check that the name is that
    /// of a job queue, and that the change stays within that permission.
    pub managed_queue: Option<Box<str>>,
    /// Whether the broker must leave out of its response what the user may not see.
    pub(super) is_filtered: bool,
    pub(super) only_reads: bool,
    is_admin: bool,
    /// Whether the request needs a super user even while authorization is off.
    pub(super) guards_keys: bool,
    /// The log position of a message that the request reads or copies, whatever its topic.
    pub(super) position: Option<i64>,
    /// Whether the request sends to a retry topic or a dead-letter topic.
    pub(super) claims_origin: bool,
    /// Whether the request stores messages.
    pub(super) is_send: bool,
    topics: Vec<(String, &'static [Action])>,
    groups: Vec<String>,
}

impl RequestPlan {
    /// Reads the same fields that a broker acts on. `is_limited` spares super users some reading.
    pub(super) fn of(
        port: Port,
        command: &Command,
        is_limited: bool,
        manages_queues: bool,
    ) -> Result<Self, RequestError> {
        let row = Treatment::of(command.code);
        let mut named = ["n", "bname"].into_iter().filter_map(|name| command.ext.get(name));
        let broker = named.find(|name| !name.is_empty());
        let destination = match row.relay {
            Relay::Never if port == Port::Sidecar => {
                return Err(RequestError::Unsupported(canonical(command.code)));
            }
            Relay::Never | Relay::AllBrokers => Destination::AllBrokers,
            Relay::NameServers => Destination::NameServers,
            Relay::Broker => Destination::Broker(broker.map(str::to_owned)),
        };
        let plan = Self {
            destination,
            is_poll: row.polls,
            guards_keys: row.guards_keys,
            is_send: matches!(row.needs, Needs::Send | Needs::SendV2),
            ..Self::default()
        };
        let mut plan = plan.require(row.needs, command)?;
        if is_limited && plan.is_admin {
            let management = if manages_queues { commands::management(command) } else { None };
            plan = management.or_else(|| commands::plan(command)).unwrap_or(plan);
        }
        plan.only_reads = is_limited && Effect::of(command) == Effect::Read;
        // Such a pull touches no group, so it needs no more than a query.
        if port == Port::Broker
            && command.code == request::PULL_MESSAGE
            && plan.groups == [TOOLS_GROUP]
        {
            plan.groups.clear();
        }
        Ok(plan)
    }

    fn require(self, needs: Needs, command: &Command) -> Result<Self, RequestError> {
        let optional = |name| command.ext.get(name).map(str::to_owned);
        let field = |name: &'static str| optional(name).ok_or(HeaderError::Missing(name));
        let body = || match command.body.len() {
            bytes if bytes > BODY_BYTES_MAX => Err(RequestError::TooLarge(bytes)),
            _ => Ok(&command.body[..]),
        };
        Ok(match needs {
            Needs::SuperUser => Self { is_admin: true, ..self },
            Needs::Send => self.send(field("topic")?),
            Needs::SendV2 => self.send(field("b")?),
            Needs::Decision => {
                let topic = optional("topic").filter(|topic| topic != HALF_TOPIC);
                topic.into_iter().fold(self, Self::send)
            }
            Needs::Consume
                if matches!(canonical(command.code), own::CHANGE_JOBS | own::CHANGE_FOUND_JOBS) =>
            {
                let (group, topic) = (field("consumerGroup")?, field("topic")?);
                let action = command.ext.get(ACTION).and_then(JobAction::of_word);
                self.operation(
                    action.map_or(Operation::ChangeJobs, Operation::from),
                    &group,
                    &topic,
                )
            }
            Needs::Consume => self.group(field("consumerGroup")?).topic(field("topic")?, SUB),
            Needs::SendBack => {
                // Brokers reject a request without a position, and none has a message at -1.
                let position = optional("offset").and_then(|text| text.parse().ok()).or(Some(-1));
                // With a receipt handle, a Waybill broker looks in `originTopic` instead.
                let leased = optional("extraInfo").and(optional("originTopic"));
                let plan = Self { position, ..self }.group(field("group")?);
                leased.into_iter().fold(plan, |plan, topic| plan.topic(topic, SUB))
            }
            Needs::Position => {
                let position = command.header::<ViewMessageRequestHeader>()?.offset;
                Self { position: Some(position), ..self }
            }
            Needs::Query => match optional("topic") {
                Some(topic) => self.topic(topic, SUB),
                None => Self { is_admin: true, ..self },
            },
            Needs::Route if command.ext.get("topic") == Some(DEFAULT_TOPIC) => self,
            Needs::Topic | Needs::Route => self.topic(field("topic")?, EITHER),
            Needs::Group => self.group(field("consumerGroup")?),
            Needs::User => self,
            Needs::GroupIfNamed => {
                let group = optional("consumerGroup").filter(|group| !group.is_empty());
                group.into_iter().fold(self, Self::group)
            }
            Needs::Subscription => self.group(SubscriptionCheck::from_json(body()?)?.group),
            Needs::Assignment => {
                let query = AssignmentQuery::from_json(body()?)?;
                self.group(query.consumer_group).topic(query.topic, SUB)
            }
            Needs::Locks => {
                let locks = QueueLockBody::from_json(body()?)?;
                let broker = locks.mq_set.first().map(|queue| queue.broker_name.clone());
                let plan = Self { destination: Destination::Broker(broker), ..self };
                let plan = plan.group(locks.consumer_group);
                locks.mq_set.into_iter().fold(plan, |plan, queue| plan.topic(queue.topic, SUB))
            }
            Needs::Heartbeat => {
                let consumers = HeartbeatData::from_any_client(body()?)?.consumer_data_set;
                consumers.into_iter().fold(self, |plan, consumer| {
                    let topics = consumer.subscription_data_set.into_iter().map(|one| one.topic);
                    topics.fold(plan.group(consumer.group_name), |plan, one| plan.topic(one, SUB))
                })
            }
        })
    }

    /// Returns the required permissions.
    #[must_use]
    pub fn needs(&self) -> Vec<Need<'_>> {
        let groups = self.groups.iter().map(|name| (Resource::Group(name), SUB));
        let topics = self.topics.iter().map(|(name, any_of)| (Resource::Topic(name), *any_of));
        let named = groups.chain(topics).map(|(resource, any_of)| Need::new(resource, any_of));
        let all = named.chain(self.is_admin.then_some(Need::SUPER_USER));
        all.map(|need| Need { only_reads: self.only_reads, ..need }).collect()
    }

    /// Adds a row of the table of rights.
    pub(super) fn operation(self, operation: Operation, group: &str, topic: &str) -> Self {
        operation.needs(group, topic).fold(self, |plan, need| match need.resource {
            Resource::Topic(name) => plan.topic(name.to_owned(), need.any_of),
            Resource::DeadLetters(group) => plan.topic(dlq_topic(group), need.any_of),
            Resource::Group(name) => plan.group(name.to_owned()),
        })
    }

    pub(super) fn filtered(self) -> Self {
        Self { is_filtered: true, ..self }
    }

    /// Consumers send to their group's retry topic.
    fn send(mut self, topic: String) -> Self {
        self.claims_origin = topic.starts_with(RETRY_PREFIX) || topic.starts_with(DLQ_PREFIX);
        match topic.strip_prefix(RETRY_PREFIX) {
            Some(group) => self.group(group.to_owned()),
            None => self.topic(topic, PUB),
        }
    }

    fn topic(mut self, name: String, any_of: &'static [Action]) -> Self {
        self.topics.push((name, any_of));
        self
    }

    fn group(mut self, name: String) -> Self {
        self.groups.push(name);
        self
    }
}
