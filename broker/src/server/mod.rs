//! Dispatches remoting requests, with one file per family. Only the listener touches sockets.

mod access;
mod ack;
pub(crate) mod admin;
mod clients;
mod connections;
mod conventions;
mod group_limits;
mod homes;
mod job_life;
mod job_memory;
mod job_queues;
mod jobs;
mod joins;
mod leases;
mod listener;
mod lite;
mod logs;
mod managers;
mod next_jobs;
mod offsets;
mod output;
mod ownership;
mod peer_decisions;
mod peers;
mod pop;
mod ports;
mod pull;
mod rebalance;
mod recall;
mod reply;
mod route;
mod schedules;
mod send;
mod send_once;
mod sessions;
mod transaction;

pub(crate) use access::handle as handle_guarded;
pub(crate) use listener::{Listener, is_ordered};
pub(crate) use peer_decisions::addressed_decision;
pub use ports::Ports;
pub(crate) use route::{call_others, others};
pub(crate) use send_once::stop::announce_taken_keys;
pub use waybill_net::remoting::server::{Channel, Peer};

use std::str::FromStr;

use futures::future::BoxFuture;
use waybill_protocol::internal::EXTRA_WAIT_MS;
use waybill_protocol::remoting::codes::{canonical, own, request, response};
use waybill_protocol::remoting::{BodyError, Command, Header, HeaderError, JsonBody, Treatment};

use crate::Broker;
use crate::error::BrokerError;
use crate::limits;

/// A response, or the error to report instead.
type HandlerResult = Result<Command, BrokerError>;
/// A handler that has yet to run.
type Work<'a> = BoxFuture<'a, HandlerResult>;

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

    /// Handles a request at a port, which also needs the response to a one-way request.
    pub(crate) async fn respond(&self, peer: &Peer, request: Command) -> Option<Command> {
        Some(dispatch(self, peer, &request).await)
    }

    /// Like [`Broker::respond`], boxed for the same reason as [`Broker::handle_boxed`].
    pub(crate) fn respond_boxed<'a>(
        &'a self,
        peer: &'a Peer,
        request: Command,
    ) -> BoxFuture<'a, Option<Command>> {
        Box::pin(self.respond(peer, request))
    }
}

/// Routes a request to its handler and returns the response.
pub(crate) async fn dispatch(broker: &Broker, peer: &Peer, command: &Command) -> Command {
    let code = canonical(command.code);
    if broker.identity.is_in_doubt()
        && let Some(answer) = Box::pin(logs::refusal(broker, code)).await
    {
        broker.metrics.request(code, answer.code);
        return answer.reply_to(command);
    }
    // Every request moves this future several times, so the large ones within it are boxed.
    let answer = match code {
        request::SEND_MESSAGE => {
            Box::pin(send::send(broker, peer, command, send::SendFormat::LongNames)).await
        }
        request::SEND_MESSAGE_V2 => {
            Box::pin(send::send(broker, peer, command, send::SendFormat::SingleLetters)).await
        }
        request::SEND_BATCH_MESSAGE => {
            Box::pin(send::send(broker, peer, command, send::SendFormat::Batch)).await
        }
        request::POP_MESSAGE | own::POP_LITE_TOPICS => {
            Box::pin(pop::pop(broker, peer, command)).await
        }
        request::PULL_MESSAGE | request::LITE_PULL_MESSAGE => {
            Box::pin(pull::pull(broker, peer, command)).await
        }
        request::NOTIFICATION => Box::pin(pop::notification(broker, peer, command)).await,
        request::ACK_MESSAGE => ack::ack(broker, command).await,
        request::BATCH_ACK_MESSAGE => ack::batch_ack(broker, command).await,
        request::CHANGE_MESSAGE_INVISIBLETIME => ack::change(broker, command).await,
        request::BATCH_CHANGE_MESSAGE_INVISIBLETIME => ack::batch_change(broker, command).await,
        _ => treat(broker, command, handler(broker, peer, command, code)).await,
    };
    let mut answer = answer.unwrap_or_else(|error| {
        send::count_refusal(broker, command, &error);
        refusal(broker, &error)
    });
    if Treatment::of(code).proof.needs_put(answer.code) {
        Box::pin(ownership::prove(broker, command, &mut answer)).await;
    }
    let core = broker.core();
    let extra_wait_ms = core.settle.extra_wait_ms();
    if core.state.catalog().homes.is_used() {
        Box::pin(homes::stamp(broker, command, &mut answer)).await;
    }
    if let Some(extra_wait_ms) = extra_wait_ms
        && command.is_from_waybill()
    {
        answer.ext.set_number(EXTRA_WAIT_MS, extra_wait_ms);
    }
    broker.metrics.request(code, answer.code);
    answer.reply_to(command)
}

/// Adds the throttling and the merging that the request's row asks for.
fn treat<'a>(broker: &'a Broker, command: &'a Command, mut work: Work<'a>) -> Work<'a> {
    let row = Treatment::of(command.code);
    if row.throttled {
        work = Box::pin(admin::tools::throttle(broker, command, work));
    }
    // The other brokers are called without a permit, or brokers could wait for each other.
    if row.merged || row.merged_for_tools {
        work = Box::pin(async move { route::with_cluster(broker, command, work.await).await });
    }
    work
}

/// Returns the handler of any request that [`dispatch`] does not await itself.
fn handler<'a>(broker: &'a Broker, peer: &'a Peer, command: &'a Command, code: i32) -> Work<'a> {
    use self::admin::*;
    use waybill_protocol::remoting::codes::{own::*, request::*};

    // One future for each, so that a heartbeat does not pay for the size of the largest.
    macro_rules! handlers {
        ($($code:pat => $answer:expr,)*) => {
            match code { $($code => Box::pin(async move { $answer }),)* }
        };
    }
    handlers! {
        RECALL_MESSAGE => recall::recall(broker, command).await,
        END_TRANSACTION => transaction::end(broker, command).await,
        SEND_REPLY_MESSAGE | SEND_REPLY_MESSAGE_V2 => reply::reply(broker, peer, command).await,
        SEND_ONCE => send::send(broker, peer, command, send::SendFormat::Once).await,
        OPEN_JOB_QUEUE => job_queues::open(broker, command).await,
        READ_SCHEDULES | CHANGE_SCHEDULES => schedules::serve(broker, command).await,
        SHARE_SCHEDULES => schedules::answer_peer(broker, command).await,
        SHARE_HOMES => homes::answer_peer(broker, command).await,
        SHARE_LOGS => logs::share(broker, command).await,
        ACCEPT_LOG_LOSS => logs::accept(broker, command).await,
        FIND_FIRST_SENDS => send_once::first_sends(broker, command).await,
        CONSUMER_SEND_MSG_BACK => send::send_back(broker, command).await,
        POLLING_INFO => pop::polling_info(broker, command),
        CHECK_CLIENT_CONFIG => pull::check_subscription(command),
        TAKE_TURN | END_TURN | QUERY_LOAD => group_limits::dispatch(broker, peer, command).await,
        DRAIN_WORKERS => leases::drain_workers(broker, command),
        SYNC_SESSIONS => sessions::sync(broker, peer, command).await,
        LIST_LEASES => leases::list(broker, command),
        BROWSE_JOBS | SEARCH_JOBS => inspect::with_cost(job_life::browse(broker, command)).await,
        TALLY_JOBS => Box::pin(inspect::with_cost(jobs::tally(broker, command))).await,
        FUNCTION_STATS => jobs::function_stats(broker, command),
        JOB_STATUSES => job_life::statuses(broker, peer, command).await,
        CHANGE_JOBS | CHANGE_FOUND_JOBS | CANCEL_JOBS | RETRY_JOBS => jobs::change_selected(broker, command).await,
        CANCEL_MESSAGE | PREVIEW_CANCEL => jobs::cancel(broker, command).await,
        NOTE_ERROR => job_life::note_error(broker, command).await,
        REPORT_JOBS => job_life::report(broker, command, None).await,
        REPORT_AND_POP => next_jobs::report_and_pop(broker, peer, command).await,
        WRITE_OUTPUT => Box::pin(output::write(broker, command)).await,
        READ_OUTPUT => Box::pin(output::read(broker, peer, command)).await,
        JOIN_CHILDREN => joins::join(broker, command).await,
        SHARE_JOINS => joins::share(broker, command).await,
        JOB_STATUS => inspect::with_cost(job_life::status(broker, peer, command)).await,
        LIST_JOBS => inspect::with_cost(job_life::list(broker, command)).await,
        LITE_SUBSCRIPTION_CTL => lite::subscribe(broker, peer, command).await,
        GET_BROKER_LITE_INFO..=GET_LITE_GROUP_INFO => lite::describe(broker, command),
        TRIGGER_LITE_DISPATCH => lite::dispatch_again(broker, command),

        GET_ROUTEINFO_BY_TOPIC => route::route(broker, command).await,
        GET_BROKER_CLUSTER_INFO => Ok(route::cluster_info(broker)),
        RESOLVE_NAME => route::resolve_name(broker, command),
        DESCRIBE_CLUSTER => Ok(route::cluster_outline(broker)),
        WIPE_WRITE_PERM_OF_BROKER => route::set_writable(broker, command, false),
        ADD_WRITE_PERM_OF_BROKER => route::set_writable(broker, command, true),
        HEART_BEAT => clients::heartbeat(broker, peer, command).await,
        UNREGISTER_CLIENT => clients::unregister(broker, peer, command),
        GET_CONSUMER_LIST_BY_GROUP => clients::consumers(broker, peer, command),
        VOUCH_FOR_CLIENTS => clients::vouch(broker, peer, command),
        CONFIRM_DELIVERIES => clients::confirm_deliveries(broker, command).await,
        REPORT_WRONG_KEYS => clients::report_wrong_keys(broker, peer, command),
        GET_MAX_OFFSET => offsets::bound(broker, command, offsets::Bound::Max),
        GET_MIN_OFFSET => offsets::bound(broker, command, offsets::Bound::Min),
        SEARCH_OFFSET_BY_TIMESTAMP => offsets::search(broker, command).await,
        GET_EARLIEST_MSG_STORETIME => offsets::earliest(broker, command),
        QUERY_CONSUMER_OFFSET => offsets::query(broker, peer, command),
        UPDATE_CONSUMER_OFFSET => offsets::update(broker, peer, command).await,
        LOCK_BATCH_MQ => rebalance::lock(broker, command).await,
        UNLOCK_BATCH_MQ => rebalance::unlock(broker, command),
        QUERY_ASSIGNMENT => rebalance::assign(broker, command),
        SET_MESSAGE_REQUEST_MODE => rebalance::set_mode(broker, command).await,
        GET_CONSUMER_CONNECTION_LIST => connections::consumers(broker, command),
        GET_PRODUCER_CONNECTION_LIST => connections::producers(broker, command),
        GET_ALL_PRODUCER_INFO => connections::all_producers(broker),
        QUERY_SUBSCRIPTION_BY_CONSUMER => connections::subscription(broker, command),
        GET_CONSUMER_RUNNING_INFO => connections::running_info(broker, command).await,
        CONSUME_MESSAGE_DIRECTLY => connections::consume_directly(broker, command).await,

        UPDATE_AND_CREATE_TOPIC => topics::create(broker, command).await,
        UPDATE_AND_CREATE_TOPIC_LIST => topics::create_all(broker, command).await,
        DELETE_TOPIC_IN_BROKER => topics::delete(broker, command).await,
        DELETE_TOPIC_IN_BROKER_LIST => topics::delete_all(broker, command).await,
        DELETE_TOPIC_IN_NAMESRV => Ok(ok()),
        GET_TOPIC_CONFIG => topics::get(broker, command),
        GET_ALL_TOPIC_CONFIG => topics::all(broker, command),
        GET_ALL_TOPIC_LIST_FROM_NAMESERVER => Ok(topics::names(broker, command)),
        GET_TOPICS_BY_CLUSTER => topics::of_cluster(broker, command),
        GET_SYSTEM_TOPIC_LIST_FROM_NS => Ok(topics::system(broker)),
        GET_SYSTEM_TOPIC_LIST_FROM_BROKER => Ok(topics::system(broker)),
        UPDATE_AND_CREATE_SUBSCRIPTIONGROUP => groups::create(broker, command).await,
        UPDATE_AND_CREATE_SUBSCRIPTIONGROUP_LIST => groups::create_all(broker, command).await,
        DELETE_SUBSCRIPTIONGROUP => groups::delete(broker, command).await,
        DELETE_SUBSCRIPTION_GROUP_LIST => groups::delete_all(broker, command).await,
        GET_SUBSCRIPTIONGROUP_CONFIG => groups::get(broker, command).await,
        GET_ALL_SUBSCRIPTIONGROUP_CONFIG => groups::all(broker, command),
        INVOKE_BROKER_TO_RESET_OFFSET => reset::reset(broker, command).await,
        CLONE_GROUP_OFFSET => reset::clone_offsets(broker, command).await,
        REDRIVE_DEAD_LETTERS => redrive::redrive(broker, command).await,
        LIST_DEAD_LETTERS | DISMISS_DEAD_LETTERS => redrive::dismiss(broker, command).await,
        PURGE_TOPIC => redrive::purge(broker, command).await,

        COUNT_LEFT => counts::drain_report(broker, command),
        COUNT_MESSAGES => counts::messages(broker, command),
        QUERY_CONSUME_TIME_SPAN => counts::time_spans(broker, command),
        GET_CONSUME_STATS => counts::consume_stats(broker, command).await,
        GET_BROKER_CONSUME_STATS => counts::all_consume_stats(broker, command).await,
        GET_TOPIC_STATS_INFO => counts::topic_stats(broker, command).await,
        QUERY_TOPIC_CONSUME_BY_WHO => counts::groups_of(broker, command),
        QUERY_TOPICS_BY_CONSUMER => counts::topics_of(broker, command),
        QUERY_MESSAGE => query::by_key(broker, command).await,
        VIEW_MESSAGE_BY_ID => query::by_position(broker, command).await,
        DESCRIBE_MESSAGE => query::describe(broker, command).await,
        INSPECT => inspect::inspect(broker, command).await,
        GET_BROKER_RUNTIME_INFO => runtime_info::get(broker),
        VIEW_BROKER_STATS_DATA => stats::view(broker, command),

        GET_BROKER_CONFIG => Ok(broker_config::get(broker)),
        UPDATE_BROKER_CONFIG => broker_config::update(broker, command).await,
        PUT_KV_CONFIG => key_values::put(broker, command).await,
        GET_KV_CONFIG => key_values::get(broker, command),
        DELETE_KV_CONFIG => key_values::delete(broker, command).await,
        GET_KVLIST_BY_NAMESPACE => key_values::list(broker, command),
        AUTH_CREATE_USER..=AUTH_DELETE_USER => user_changes::change(broker, command).await,
        AUTH_CREATE_ACL..=AUTH_DELETE_ACL => user_changes::change(broker, command).await,
        AUTH_GET_USER => users::get(broker, command),
        AUTH_LIST_USER => users::list(broker, command),
        AUTH_GET_ACL => users::get_acl(broker, command),
        AUTH_LIST_ACL => users::list_acls(broker, command),
        GET_MANAGED_USERS => users::managed(broker, peer, command).await,
        TRANSFER_MESSAGES => transfer::transfer(broker, command).await,
        STORE_TRANSFERRED => transfer::store(broker, command).await,
        SHARE_READERS => transfer::share_readers(broker, command).await,
        DESCRIBE_LOG => backup::describe(broker, command).await,
        CHECK_SEGMENT => backup::check(broker, command).await,
        READ_SEGMENT => backup::read(broker, command).await,
        _ => tools::throttle(broker, command, Box::pin(tools::reject(code))).await,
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
