//! The requests that the port accepts, each with its destination and required permissions. Pure.
//!
//! Everything else is rejected, so that clients cannot administer brokers through a sidecar.

use waybill_protocol::names::RETRY_PREFIX;
use waybill_protocol::remoting::codes::{canonical, request, response};
use waybill_protocol::remoting::{
    AssignmentQuery, BodyError, Command, HeaderError, HeartbeatData, JsonBody, QueueLockBody,
    SubscriptionCheck,
};

use crate::access::{Action, Need, Resource};
use crate::limits;

const PUB: &[Action] = &[Action::Pub];
const SUB: &[Action] = &[Action::Sub];
const EITHER: &[Action] = &[Action::Pub, Action::Sub];

#[derive(Debug, Default, PartialEq, Eq)]
pub(super) enum Destination {
    NameServers,
    /// All brokers, with their responses merged.
    #[default]
    AllBrokers,
    /// The named broker or, without a name, the only one.
    Broker(Option<String>),
}

#[derive(Debug, thiserror::Error)]
pub(super) enum RequestError {
    #[error("request type {0} is not supported by a sidecar; send it to a broker")]
    Unsupported(i32),
    #[error("the body has {0} bytes, the limit is {max}", max = limits::REMOTING_BODY_BYTES)]
    TooLarge(usize),
    #[error(transparent)]
    Header(#[from] HeaderError),
    #[error(transparent)]
    Body(#[from] BodyError),
}

impl RequestError {
    pub(super) fn to_response(&self) -> Command {
        let code = match self {
            Self::Unsupported(_) => response::REQUEST_CODE_NOT_SUPPORTED,
            _ => response::INVALID_PARAMETER,
        };
        Command::response(code, self.to_string())
    }
}

/// The handling of one request.
#[derive(Debug, Default)]
pub(super) struct RequestPlan {
    pub(super) destination: Destination,
    /// Whether the request may wait for messages.
    pub(super) is_poll: bool,
    topics: Vec<(String, &'static [Action])>,
    groups: Vec<String>,
}

impl RequestPlan {
    /// Reads the same fields that a broker acts on.
    pub(super) fn of(command: &Command) -> Result<Self, RequestError> {
        let optional = |name| command.ext.get(name).map(str::to_owned);
        let field = |name: &'static str| optional(name).ok_or(HeaderError::Missing(name));
        let body = || match command.body.len() {
            bytes if bytes > limits::REMOTING_BODY_BYTES => Err(RequestError::TooLarge(bytes)),
            _ => Ok(&command.body[..]),
        };
        let broker = ["n", "bname"].into_iter().filter_map(optional).find(|name| !name.is_empty());
        let one = Self { destination: Destination::Broker(broker), ..Self::default() };
        let all = Self::default();
        Ok(match canonical(command.code) {
            request::GET_ROUTEINFO_BY_TOPIC => {
                Self { destination: Destination::NameServers, ..all }.topic(field("topic")?, EITHER)
            }
            request::SEND_MESSAGE | request::SEND_REPLY_MESSAGE | request::RECALL_MESSAGE => {
                one.send(field("topic")?)
            }
            request::SEND_MESSAGE_V2
            | request::SEND_BATCH_MESSAGE
            | request::SEND_REPLY_MESSAGE_V2 => one.send(field("b")?),
            // Older clients name no topic. The broker demands the id of the half message.
            request::END_TRANSACTION => optional("topic").into_iter().fold(one, Self::send),
            request::PULL_MESSAGE | request::LITE_PULL_MESSAGE | request::POP_MESSAGE => {
                let poll = Self { is_poll: true, ..one };
                poll.group(field("consumerGroup")?).topic(field("topic")?, SUB)
            }
            request::ACK_MESSAGE
            | request::CHANGE_MESSAGE_INVISIBLETIME
            | request::QUERY_CONSUMER_OFFSET
            | request::UPDATE_CONSUMER_OFFSET => {
                one.group(field("consumerGroup")?).topic(field("topic")?, SUB)
            }
            request::CONSUMER_SEND_MSG_BACK => one.group(field("group")?),
            request::GET_MAX_OFFSET
            | request::GET_MIN_OFFSET
            | request::GET_EARLIEST_MSG_STORETIME
            | request::SEARCH_OFFSET_BY_TIMESTAMP => one.topic(field("topic")?, EITHER),
            request::LOCK_BATCH_MQ | request::UNLOCK_BATCH_MQ => {
                let locks = QueueLockBody::from_json(body()?)?;
                let broker = locks.mq_set.first().map(|queue| queue.broker_name.clone());
                let plan = Self { destination: Destination::Broker(broker), ..all };
                let plan = plan.group(locks.consumer_group);
                locks.mq_set.into_iter().fold(plan, |plan, queue| plan.topic(queue.topic, SUB))
            }
            request::HEART_BEAT => {
                let consumers = HeartbeatData::from_any_client(body()?)?.consumer_data_set;
                consumers.into_iter().fold(all, |plan, consumer| {
                    let topics = consumer.subscription_data_set.into_iter().map(|one| one.topic);
                    topics.fold(plan.group(consumer.group_name), |plan, one| plan.topic(one, SUB))
                })
            }
            request::UNREGISTER_CLIENT => {
                let group = optional("consumerGroup").filter(|group| !group.is_empty());
                group.into_iter().fold(all, Self::group)
            }
            request::GET_CONSUMER_LIST_BY_GROUP | request::GET_CONSUMER_CONNECTION_LIST => {
                all.group(field("consumerGroup")?)
            }
            request::CHECK_CLIENT_CONFIG => all.group(SubscriptionCheck::from_json(body()?)?.group),
            request::QUERY_ASSIGNMENT => {
                let query = AssignmentQuery::from_json(body()?)?;
                all.group(query.consumer_group).topic(query.topic, SUB)
            }
            code => return Err(RequestError::Unsupported(code)),
        })
    }

    pub(super) fn needs(&self) -> Vec<Need<'_>> {
        let groups = self.groups.iter().map(|name| (Resource::Group(name), SUB));
        let topics = self.topics.iter().map(|(name, any_of)| (Resource::Topic(name), *any_of));
        groups.chain(topics).map(|(resource, any_of)| Need { resource, any_of }).collect()
    }

    /// Consumers send to their group's retry topic.
    fn send(self, topic: String) -> Self {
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
