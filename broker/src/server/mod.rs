//! Dispatches remoting requests, with one file per family. Only the listener touches sockets.

mod access;
mod ack;
pub(crate) mod admin;
mod clients;
mod connections;
mod conventions;
mod group_limits;
mod jobs;
mod leases;
mod listener;
mod lite;
mod offsets;
pub(crate) mod ownership;
mod pop;
mod ports;
mod pull;
mod rebalance;
mod recall;
mod reply;
mod route;
mod send;
mod send_once;
mod transaction;

pub(crate) use access::handle as handle_guarded;
pub(crate) use listener::{Listener, is_ordered};
pub use ports::Ports;
pub(crate) use route::{call_others, others};
pub use waybill_net::remoting::server::{Channel, Peer};

use std::str::FromStr;

use futures::future::BoxFuture;
use waybill_protocol::remoting::codes::{canonical, own, request, response};
use waybill_protocol::remoting::{BodyError, Command, Header, HeaderError, JsonBody, Treatment};

use crate::Broker;
use crate::error::BrokerError;
use crate::limits;

/// A response, or the error to report instead.
type HandlerResult = Result<Command, BrokerError>;

impl From<HeaderError> for BrokerError {
    fn from(error: HeaderError) -> Self {
        Self::InvalidParameter(error.to_string())
    }
}

impl From<BodyError> for BrokerError {
    fn from(error: BodyError) -> Self {
        Self::InvalidParameter(error.to_string())
    }
}

impl Broker {
    /// Handles one request. Returns `None` for a one-way request.
    pub async fn handle(&self, peer: &Peer, request: Command) -> Option<Command> {
        let oneway = request.is_oneway();
        let answer = dispatch(self, peer, &request).await;
        (!oneway).then_some(answer)
    }

    /// Like [`Broker::handle`], for other crates.
    ///
    /// Each module that awaits an unboxed future compiles all of its code again, which takes
    /// minutes for the handlers.
    pub fn handle_boxed<'a>(
        &'a self,
        peer: &'a Peer,
        request: Command,
    ) -> BoxFuture<'a, Option<Command>> {
        Box::pin(self.handle(peer, request))
    }
}

/// Routes a request to its handler and returns the response.
pub(crate) async fn dispatch(broker: &Broker, peer: &Peer, command: &Command) -> Command {
    // Every request moves this future several times, so the large ones within it are boxed.
    let answer = match canonical(command.code) {
        request::SEND_MESSAGE => {
            Box::pin(send::send(broker, peer, command, send::SendFormat::LongNames)).await
        }
        request::SEND_MESSAGE_V2 => {
            Box::pin(send::send(broker, peer, command, send::SendFormat::SingleLetters)).await
        }
        request::SEND_BATCH_MESSAGE => {
            Box::pin(send::send(broker, peer, command, send::SendFormat::Batch)).await
        }
        request::RECALL_MESSAGE => Box::pin(recall::recall(broker, command)).await,
        request::CONSUMER_SEND_MSG_BACK => Box::pin(send::send_back(broker, command)).await,
        request::END_TRANSACTION => Box::pin(transaction::end(broker, command)).await,
        request::POP_MESSAGE | own::POP_LITE_TOPICS => {
            Box::pin(pop::pop(broker, peer, command)).await
        }
        request::PULL_MESSAGE | request::LITE_PULL_MESSAGE => {
            Box::pin(pull::pull(broker, peer, command)).await
        }
        request::NOTIFICATION => Box::pin(pop::notification(broker, peer, command)).await,
        request::POLLING_INFO => pop::polling_info(broker, command),
        request::ACK_MESSAGE => ack::ack(broker, command).await,
        request::BATCH_ACK_MESSAGE => ack::batch_ack(broker, command).await,
        request::CHANGE_MESSAGE_INVISIBLETIME => ack::change(broker, command).await,
        request::BATCH_CHANGE_MESSAGE_INVISIBLETIME => ack::batch_change(broker, command).await,
        request::UPDATE_AND_CREATE_TOPIC => Box::pin(admin::topics::create(broker, command)).await,
        request::DELETE_TOPIC_IN_BROKER => Box::pin(admin::topics::delete(broker, command)).await,
        request::DELETE_TOPIC_IN_NAMESRV => Ok(ok()),
        request::GET_TOPIC_CONFIG => admin::topics::get(broker, command),
        request::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP => {
            Box::pin(admin::groups::create(broker, command)).await
        }
        request::DELETE_SUBSCRIPTIONGROUP => Box::pin(admin::groups::delete(broker, command)).await,
        request::GET_SUBSCRIPTIONGROUP_CONFIG => {
            Box::pin(admin::groups::get(broker, command)).await
        }
        request::GET_CONSUMER_LIST_BY_GROUP => clients::consumers(broker, command),
        own::CONFIRM_DELIVERIES => Box::pin(clients::confirm_deliveries(broker, command)).await,
        own::VOUCH_FOR_CLIENTS => clients::vouch(broker, peer, command),
        request::GET_MAX_OFFSET => offsets::bound(broker, command, offsets::Bound::Max),
        request::GET_MIN_OFFSET => offsets::bound(broker, command, offsets::Bound::Min),
        request::SEARCH_OFFSET_BY_TIMESTAMP => offsets::search(broker, command),
        request::GET_EARLIEST_MSG_STORETIME => offsets::earliest(broker, command),
        request::INVOKE_BROKER_TO_RESET_OFFSET => {
            Box::pin(admin::reset::reset(broker, command)).await
        }
        own::COUNT_LEFT => Ok(admin::counts::drain_report(broker)),
        own::COUNT_MESSAGES => admin::counts::messages(broker, command),
        own::REDRIVE_DEAD_LETTERS => Box::pin(admin::redrive::redrive(broker, command)).await,
        request::VIEW_MESSAGE_BY_ID => Box::pin(admin::query::by_position(broker, command)).await,
        own::FIND_FIRST_SENDS => Box::pin(send_once::first_sends(broker, command)).await,
        own::DESCRIBE_MESSAGE => Box::pin(admin::query::describe(broker, command)).await,
        own::INSPECT => Box::pin(admin::inspect::inspect(broker, command)).await,
        own::TAKE_TURN | own::END_TURN | own::QUERY_LOAD => {
            Box::pin(group_limits::dispatch(broker, peer, command)).await
        }
        own::LIST_LEASES => leases::list(broker, command),
        _ => Box::pin(dispatch_client_request(broker, peer, command)).await,
    };
    let mut answer = answer.unwrap_or_else(|error| refusal(broker, &error));
    let code = canonical(command.code);
    if Treatment::of(code).proof.needs_put(answer.code) {
        Box::pin(ownership::prove(broker, command, &mut answer)).await;
    }
    broker.metrics.request(code, answer.code);
    answer.reply_to(command)
}

/// Routes the requests that come mainly from RocketMQ's remoting clients and tools.
async fn dispatch_client_request(broker: &Broker, peer: &Peer, command: &Command) -> HandlerResult {
    let merged = |own| route::with_cluster(broker, command, own);
    match command.code {
        request::GET_ROUTEINFO_BY_TOPIC => merged(route::route(broker, command)).await,
        request::GET_BROKER_CLUSTER_INFO => merged(Ok(route::cluster_info(broker))).await,
        own::DESCRIBE_CLUSTER => Ok(route::cluster_outline(broker)),
        request::HEART_BEAT => clients::heartbeat(broker, peer, command).await,
        request::UNREGISTER_CLIENT => clients::unregister(broker, peer, command),
        own::REPORT_WRONG_KEYS => clients::report_wrong_keys(broker, peer, command),
        request::CHECK_CLIENT_CONFIG => pull::check_subscription(command),
        request::QUERY_CONSUMER_OFFSET => offsets::query(broker, peer, command),
        request::UPDATE_CONSUMER_OFFSET => offsets::update(broker, peer, command).await,
        request::LOCK_BATCH_MQ => rebalance::lock(broker, command).await,
        request::UNLOCK_BATCH_MQ => rebalance::unlock(broker, command),
        request::QUERY_ASSIGNMENT => merged(rebalance::assign(broker, command)).await,
        request::SET_MESSAGE_REQUEST_MODE => rebalance::set_mode(broker, command).await,
        request::SEND_REPLY_MESSAGE | request::SEND_REPLY_MESSAGE_V2 => {
            reply::reply(broker, peer, command).await
        }
        own::CANCEL_MESSAGE | own::PREVIEW_CANCEL => Box::pin(jobs::cancel(broker, command)).await,
        own::LIST_DEAD_LETTERS | own::DISMISS_DEAD_LETTERS => {
            Box::pin(admin::redrive::dismiss(broker, command)).await
        }
        own::PURGE_TOPIC => Box::pin(admin::redrive::purge(broker, command)).await,
        own::NOTE_ERROR => jobs::note_error(broker, command).await,
        request::QUERY_SUBSCRIPTION_BY_CONSUMER => connections::subscription(broker, command),
        request::GET_CONSUMER_RUNNING_INFO => connections::running_info(broker, command).await,
        request::CONSUME_MESSAGE_DIRECTLY => connections::consume_directly(broker, command).await,
        code if canonical(code) == request::LITE_SUBSCRIPTION_CTL => {
            Box::pin(lite::subscribe(broker, peer, command)).await
        }
        code if canonical(code) == own::GET_MANAGED_USERS => {
            Box::pin(admin::users::managed(broker, peer, command)).await
        }
        // Boxed again, so that heartbeats and commits stay cheap.
        _ => Box::pin(admin::tools::dispatch(broker, command)).await,
    }
}

/// Returns whether the request comes from RocketMQ's own software and not from a Waybill program.
///
/// Waybill's programs query every broker themselves, and expect errors about topics that do not
/// exist yet.
pub(crate) fn is_from_rocketmq(command: &Command) -> bool {
    !command.is_from_waybill()
}

/// Builds the response for an error. A group may be missing on only one of several brokers.
fn refusal(broker: &Broker, error: &BrokerError) -> Command {
    if !matches!(error, BrokerError::GroupNotFound(_)) {
        return error.to_response();
    }
    Command::response(error.code(), format!("{error} on broker {}", broker.config().broker_name))
}

/// Returns a field that must be present.
fn required_field<'a>(command: &'a Command, name: &'static str) -> Result<&'a str, BrokerError> {
    Ok(command.ext.get(name).ok_or(HeaderError::Missing(name))?)
}

/// Reads a number that may be absent.
fn optional_number<N: FromStr>(command: &Command, name: &str) -> Result<Option<N>, BrokerError> {
    let Some(text) = command.ext.get(name) else { return Ok(None) };
    text.parse().map(Some).map_err(|_| {
        BrokerError::InvalidParameter(format!("{name} is {text:?}, expected a number"))
    })
}

/// Reads a number that must be present.
fn required_number<N: FromStr>(command: &Command, name: &'static str) -> Result<N, BrokerError> {
    Ok(optional_number(command, name)?.ok_or(HeaderError::Missing(name))?)
}

/// Returns the body, if it is within [`limits::CLIENT_BODY_BYTES_MAX`].
fn bounded_body(command: &Command) -> Result<&[u8], BrokerError> {
    let (bytes, max) = (command.body.len(), limits::CLIENT_BODY_BYTES_MAX);
    if bytes > max {
        let reason = format!("the body has {bytes} bytes, the limit is {max}");
        return Err(BrokerError::InvalidParameter(reason));
    }
    Ok(&command.body)
}

/// Rejects a response that would make the tool close its connection.
fn check_response_size(bytes: usize) -> Result<(), BrokerError> {
    if bytes <= limits::TOOL_RESPONSE_BYTES_MAX {
        return Ok(());
    }
    let reason = "the response exceeds 16 MiB; request pages, or one topic or group";
    Err(BrokerError::InvalidParameter(reason.into()))
}

/// Returns an empty SUCCESS response.
fn ok() -> Command {
    Command::response(response::SUCCESS, "")
}

fn ok_with(header: &impl Header) -> Command {
    ok().with_header(header)
}

fn ok_json(body: &impl JsonBody) -> Command {
    ok().with_json(body)
}

/// Reads an optional selector. An empty value is an error, so it cannot select all by accident.
fn selector_field<'a>(command: &'a Command, name: &str) -> Result<Option<&'a str>, BrokerError> {
    match command.ext.get(name) {
        Some("") => Err(BrokerError::InvalidParameter(format!(
            "{name} is empty; leave it out to ask about all"
        ))),
        text => Ok(text),
    }
}

/// Validates a queue id from the wire.
fn queue_number(queue_id: i32) -> Result<u32, BrokerError> {
    u32::try_from(queue_id)
        .map_err(|_| BrokerError::InvalidParameter(format!("queueId[{queue_id}] is illegal")))
}
