//! Sorts requests into reads, the work of clients and servers, and administrative actions. Pure.

use waybill_protocol::internal::job_queue::QueueRequest;
use waybill_protocol::internal::jobs::JobFilter;
use waybill_protocol::internal::members::UPTIME_MS;
use waybill_protocol::remoting::codes::{canonical, own::*, request::*};
use waybill_protocol::remoting::requests::CODES;
use waybill_protocol::remoting::{
    CHANGED_BY, CLIENT_SLOTS, Command, FOR_SCALER, JsonBody, SLOT_EPOCH,
};

use super::{BODY_BYTES_MAX, TOOLS_GROUP, UNSENT_ACTION};

/// What a request does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Effect {
    /// It changes nothing, so a read-only user may send it.
    Read,
    /// It belongs to the daily work of clients and servers, or rehearses an action.
    Work,
    /// It is administrative, and writes an audit line.
    Action,
}

impl Effect {
    /// Sorts a request. One that is not named here is an action, so none can be forgotten.
    #[must_use]
    #[inline]
    pub fn of(request: &Command) -> Self {
        match canonical(request.code) {
            SEND_MESSAGE_V2 | SEND_BATCH_MESSAGE | POP_MESSAGE | ACK_MESSAGE
            | BATCH_ACK_MESSAGE => Self::Work,
            code => Self::of_rarer(code, request),
        }
    }

    fn of_rarer(code: i32, request: &Command) -> Self {
        let has = |field| request.ext.get(field).is_some();
        match code {
            PULL_MESSAGE if request.ext.get("consumerGroup") == Some(TOOLS_GROUP) => Self::Read,
            BATCH_CHANGE_MESSAGE_INVISIBLETIME if !has(CHANGED_BY) => Self::Work,
            // With these fields, a sidecar also reports on its clients.
            LIST_LEASES if [UPTIME_MS, SLOT_EPOCH, CLIENT_SLOTS].into_iter().any(has) => Self::Work,
            DESCRIBE_CLUSTER if has(UNSENT_ACTION) => Self::Action,
            COUNT_MESSAGES if has(FOR_SCALER) => Self::Work,
            OPEN_JOB_QUEUE if matches!(body(request), Some(QueueRequest::Find(_))) => Self::Read,
            REDRIVE_DEAD_LETTERS | DISMISS_DEAD_LETTERS | PURGE_TOPIC
                if request.ext.get("dryRun") == Some("true") =>
            {
                Self::Work
            }
            CANCEL_JOBS | RETRY_JOBS | CHANGE_JOBS | CHANGE_FOUND_JOBS
                if body(request).is_some_and(|it: JobFilter| it.selection.dry_run) =>
            {
                Self::Work
            }
            _ if WORK.contains(&code) => Self::Work,
            _ if READS.contains(&code) => Self::Read,
            _ if CODES.contains(&code) => Self::Action,
            _unsupported => Self::Work,
        }
    }
}

pub(super) fn body<T: JsonBody>(request: &Command) -> Option<T> {
    (request.body.len() <= BODY_BYTES_MAX).then(|| request.json().ok()).flatten()
}

const WORK: &[i32] = &[
    // Clients
    SEND_MESSAGE,
    CHANGE_MESSAGE_INVISIBLETIME,
    PULL_MESSAGE,
    LITE_PULL_MESSAGE,
    SEND_REPLY_MESSAGE,
    SEND_REPLY_MESSAGE_V2,
    RECALL_MESSAGE,
    END_TRANSACTION,
    CONSUMER_SEND_MSG_BACK,
    UPDATE_CONSUMER_OFFSET,
    LOCK_BATCH_MQ,
    UNLOCK_BATCH_MQ,
    QUERY_ASSIGNMENT,
    CHECK_CLIENT_CONFIG,
    GET_CONSUMER_LIST_BY_GROUP,
    HEART_BEAT,
    UNREGISTER_CLIENT,
    // Sidecars
    SEND_ONCE,
    REPORT_JOBS,
    REPORT_AND_POP,
    WRITE_OUTPUT,
    JOIN_CHILDREN,
    CONFIRM_DELIVERIES,
    NOTIFICATION,
    TAKE_TURN,
    END_TURN,
    QUERY_LOAD,
    SYNC_SESSIONS,
    NOTE_ERROR,
    POP_LITE_TOPICS,
    LITE_SUBSCRIPTION_CTL,
    VOUCH_FOR_CLIENTS,
    REPORT_WRONG_KEYS,
    RESOLVE_NAME,
    GET_MANAGED_USERS,
    // It may create the group.
    GET_SUBSCRIPTIONGROUP_CONFIG,
    // Other brokers, and the operator
    STORE_TRANSFERRED,
    FIND_FIRST_SENDS,
    SHARE_READERS,
    SHARE_SCHEDULES,
    SHARE_HOMES,
    SHARE_LOGS,
    SHARE_JOINS,
    DRAIN_WORKERS,
    COUNT_LEFT,
    // The steps of a backup, which may contain keys. Its DESCRIBE_LOG is the action.
    CHECK_SEGMENT,
    READ_SEGMENT,
    // A rehearsal
    PREVIEW_CANCEL,
];

const READS: &[i32] = &[
    // Jobs and messages
    JOB_STATUS,
    JOB_STATUSES,
    READ_OUTPUT,
    BROWSE_JOBS,
    SEARCH_JOBS,
    TALLY_JOBS,
    FUNCTION_STATS,
    LIST_JOBS,
    LIST_LEASES,
    LIST_DEAD_LETTERS,
    READ_SCHEDULES,
    COUNT_MESSAGES,
    DESCRIBE_MESSAGE,
    QUERY_MESSAGE,
    VIEW_MESSAGE_BY_ID,
    INSPECT,
    // Topics
    GET_ROUTEINFO_BY_TOPIC,
    GET_MAX_OFFSET,
    GET_MIN_OFFSET,
    GET_EARLIEST_MSG_STORETIME,
    SEARCH_OFFSET_BY_TIMESTAMP,
    GET_TOPIC_CONFIG,
    GET_ALL_TOPIC_CONFIG,
    GET_ALL_TOPIC_LIST_FROM_NAMESERVER,
    GET_TOPICS_BY_CLUSTER,
    GET_SYSTEM_TOPIC_LIST_FROM_NS,
    GET_SYSTEM_TOPIC_LIST_FROM_BROKER,
    GET_TOPIC_STATS_INFO,
    QUERY_TOPIC_CONSUME_BY_WHO,
    GET_PARENT_TOPIC_INFO,
    GET_LITE_TOPIC_INFO,
    // Groups and clients
    QUERY_CONSUMER_OFFSET,
    GET_ALL_SUBSCRIPTIONGROUP_CONFIG,
    GET_CONSUME_STATS,
    QUERY_CONSUME_TIME_SPAN,
    QUERY_TOPICS_BY_CONSUMER,
    QUERY_SUBSCRIPTION_BY_CONSUMER,
    GET_CONSUMER_CONNECTION_LIST,
    GET_CONSUMER_RUNNING_INFO,
    GET_PRODUCER_CONNECTION_LIST,
    GET_ALL_PRODUCER_INFO,
    GET_LITE_CLIENT_INFO,
    GET_LITE_GROUP_INFO,
    POLLING_INFO,
    // Brokers and users
    DESCRIBE_CLUSTER,
    GET_BROKER_CLUSTER_INFO,
    LIST_LOGS,
    GET_BROKER_RUNTIME_INFO,
    GET_BROKER_CONFIG,
    GET_BROKER_CONSUME_STATS,
    VIEW_BROKER_STATS_DATA,
    GET_BROKER_LITE_INFO,
    GET_KV_CONFIG,
    GET_KVLIST_BY_NAMESPACE,
    AUTH_GET_USER,
    AUTH_LIST_USER,
    AUTH_GET_ACL,
    AUTH_LIST_ACL,
];
