//! Request and response codes, with RocketMQ's names.

/// Declares the code constants and a lookup from code to name.
macro_rules! codes {
    ($($(#[$about:meta])* $name:ident = $code:literal,)*) => {
        $( $(#[$about])* pub const $name: i32 = $code; )*

        /// All codes with their names.
        pub const ALL: &[(&str, i32)] = &[$( (stringify!($name), $code), )*];

        /// Returns the name of a code, for logs and metrics.
        pub fn name(code: i32) -> Option<&'static str> {
            match code {
                $( $name => Some(stringify!($name)), )*
                _ => None,
            }
        }
    };
}

/// Restores a request code that a binary header truncated to 16 bits. Other codes are unchanged.
///
/// No truncated code collides with a real one; a test checks this.
pub fn canonical(code: i32) -> i32 {
    // All oversized codes lie in this range, so other codes cost only two comparisons.
    const BEYOND_16_BITS: i32 = 200_000;
    const FIRST: i32 = BEYOND_16_BITS as i16 as i32;
    let whole = code.wrapping_sub(FIRST).wrapping_add(BEYOND_16_BITS);
    let known = (FIRST..FIRST + 1000).contains(&code)
        && (request::name(whole).is_some() || own::name(whole).is_some());
    if known { whole } else { code }
}

/// Request codes.
#[allow(missing_docs)] // the names are the documentation
pub mod request {
    codes! {
        SEND_MESSAGE = 10,
        PULL_MESSAGE = 11,
        QUERY_MESSAGE = 12,
        QUERY_BROKER_OFFSET = 13,
        QUERY_CONSUMER_OFFSET = 14,
        UPDATE_CONSUMER_OFFSET = 15,
        UPDATE_AND_CREATE_TOPIC = 17,
        UPDATE_AND_CREATE_TOPIC_LIST = 18,
        GET_ALL_TOPIC_CONFIG = 21,
        GET_TOPIC_CONFIG_LIST = 22,
        GET_TOPIC_NAME_LIST = 23,
        UPDATE_BROKER_CONFIG = 25,
        GET_BROKER_CONFIG = 26,
        TRIGGER_DELETE_FILES = 27,
        GET_BROKER_RUNTIME_INFO = 28,
        SEARCH_OFFSET_BY_TIMESTAMP = 29,
        GET_MAX_OFFSET = 30,
        GET_MIN_OFFSET = 31,
        GET_EARLIEST_MSG_STORETIME = 32,
        VIEW_MESSAGE_BY_ID = 33,
        HEART_BEAT = 34,
        UNREGISTER_CLIENT = 35,
        CONSUMER_SEND_MSG_BACK = 36,
        END_TRANSACTION = 37,
        GET_CONSUMER_LIST_BY_GROUP = 38,
        CHECK_TRANSACTION_STATE = 39,
        NOTIFY_CONSUMER_IDS_CHANGED = 40,
        LOCK_BATCH_MQ = 41,
        UNLOCK_BATCH_MQ = 42,
        GET_ALL_CONSUMER_OFFSET = 43,
        GET_ALL_DELAY_OFFSET = 45,
        CHECK_CLIENT_CONFIG = 46,
        GET_CLIENT_CONFIG = 47,
        GET_TIMER_CHECK_POINT = 60,
        GET_TIMER_METRICS = 61,
        PUT_KV_CONFIG = 100,
        GET_KV_CONFIG = 101,
        DELETE_KV_CONFIG = 102,
        REGISTER_BROKER = 103,
        UNREGISTER_BROKER = 104,
        GET_ROUTEINFO_BY_TOPIC = 105,
        GET_BROKER_CLUSTER_INFO = 106,
        UPDATE_AND_CREATE_SUBSCRIPTIONGROUP = 200,
        GET_ALL_SUBSCRIPTIONGROUP_CONFIG = 201,
        GET_TOPIC_STATS_INFO = 202,
        GET_CONSUMER_CONNECTION_LIST = 203,
        GET_PRODUCER_CONNECTION_LIST = 204,
        WIPE_WRITE_PERM_OF_BROKER = 205,
        GET_ALL_TOPIC_LIST_FROM_NAMESERVER = 206,
        DELETE_SUBSCRIPTIONGROUP = 207,
        GET_CONSUME_STATS = 208,
        SUSPEND_CONSUMER = 209,
        RESUME_CONSUMER = 210,
        RESET_CONSUMER_OFFSET_IN_CONSUMER = 211,
        RESET_CONSUMER_OFFSET_IN_BROKER = 212,
        ADJUST_CONSUMER_THREAD_POOL = 213,
        WHO_CONSUME_THE_MESSAGE = 214,
        DELETE_TOPIC_IN_BROKER = 215,
        DELETE_TOPIC_IN_NAMESRV = 216,
        REGISTER_TOPIC_IN_NAMESRV = 217,
        GET_KVLIST_BY_NAMESPACE = 219,
        RESET_CONSUMER_CLIENT_OFFSET = 220,
        GET_CONSUMER_STATUS_FROM_CLIENT = 221,
        INVOKE_BROKER_TO_RESET_OFFSET = 222,
        INVOKE_BROKER_TO_GET_CONSUMER_STATUS = 223,
        GET_TOPICS_BY_CLUSTER = 224,
        UPDATE_AND_CREATE_SUBSCRIPTIONGROUP_LIST = 225,
        QUERY_TOPIC_CONSUME_BY_WHO = 300,
        REGISTER_FILTER_SERVER = 301,
        REGISTER_MESSAGE_FILTER_CLASS = 302,
        QUERY_CONSUME_TIME_SPAN = 303,
        GET_SYSTEM_TOPIC_LIST_FROM_NS = 304,
        GET_SYSTEM_TOPIC_LIST_FROM_BROKER = 305,
        CLEAN_EXPIRED_CONSUMEQUEUE = 306,
        GET_CONSUMER_RUNNING_INFO = 307,
        QUERY_CORRECTION_OFFSET = 308,
        CONSUME_MESSAGE_DIRECTLY = 309,
        SEND_MESSAGE_V2 = 310,
        GET_UNIT_TOPIC_LIST = 311,
        GET_HAS_UNIT_SUB_TOPIC_LIST = 312,
        GET_HAS_UNIT_SUB_UNUNIT_TOPIC_LIST = 313,
        CLONE_GROUP_OFFSET = 314,
        VIEW_BROKER_STATS_DATA = 315,
        CLEAN_UNUSED_TOPIC = 316,
        GET_BROKER_CONSUME_STATS = 317,
        UPDATE_NAMESRV_CONFIG = 318,
        GET_NAMESRV_CONFIG = 319,
        SEND_BATCH_MESSAGE = 320,
        QUERY_CONSUME_QUEUE = 321,
        QUERY_DATA_VERSION = 322,
        RESUME_CHECK_HALF_MESSAGE = 323,
        SEND_REPLY_MESSAGE = 324,
        SEND_REPLY_MESSAGE_V2 = 325,
        PUSH_REPLY_MESSAGE_TO_CLIENT = 326,
        ADD_WRITE_PERM_OF_BROKER = 327,
        GET_ALL_PRODUCER_INFO = 328,
        DELETE_EXPIRED_COMMITLOG = 329,
        QUERY_TOPICS_BY_CONSUMER = 343,
        QUERY_SUBSCRIPTION_BY_CONSUMER = 345,
        GET_TOPIC_CONFIG = 351,
        GET_SUBSCRIPTIONGROUP_CONFIG = 352,
        UPDATE_AND_GET_GROUP_FORBIDDEN = 353,
        CHECK_ROCKSDB_CQ_WRITE_PROGRESS = 354,
        EXPORT_ROCKSDB_CONFIG_TO_JSON = 355,
        LITE_PULL_MESSAGE = 361,
        RECALL_MESSAGE = 370,
        QUERY_ASSIGNMENT = 400,
        SET_MESSAGE_REQUEST_MODE = 401,
        GET_ALL_MESSAGE_REQUEST_MODE = 402,
        UPDATE_AND_CREATE_STATIC_TOPIC = 513,
        GET_BROKER_MEMBER_GROUP = 901,
        ADD_BROKER = 902,
        REMOVE_BROKER = 903,
        BROKER_HEARTBEAT = 904,
        NOTIFY_MIN_BROKER_ID_CHANGE = 905,
        EXCHANGE_BROKER_HA_INFO = 906,
        GET_BROKER_HA_STATUS = 907,
        RESET_MASTER_FLUSH_OFFSET = 908,
        CONTROLLER_ALTER_SYNC_STATE_SET = 1001,
        CONTROLLER_ELECT_MASTER = 1002,
        CONTROLLER_REGISTER_BROKER = 1003,
        CONTROLLER_GET_REPLICA_INFO = 1004,
        CONTROLLER_GET_METADATA_INFO = 1005,
        CONTROLLER_GET_SYNC_STATE_DATA = 1006,
        GET_BROKER_EPOCH_CACHE = 1007,
        NOTIFY_BROKER_ROLE_CHANGED = 1008,
        UPDATE_CONTROLLER_CONFIG = 1009,
        GET_CONTROLLER_CONFIG = 1010,
        CLEAN_BROKER_DATA = 1011,
        CONTROLLER_GET_NEXT_BROKER_ID = 1012,
        CONTROLLER_APPLY_BROKER_ID = 1013,
        BROKER_CLOSE_CHANNEL_REQUEST = 1014,
        CHECK_NOT_ACTIVE_BROKER_REQUEST = 1015,
        GET_BROKER_LIVE_INFO_REQUEST = 1016,
        GET_SYNC_STATE_DATA_REQUEST = 1017,
        RAFT_BROKER_HEART_BEAT_EVENT_REQUEST = 1018,
        UPDATE_COLD_DATA_FLOW_CTR_CONFIG = 2001,
        REMOVE_COLD_DATA_FLOW_CTR_CONFIG = 2002,
        GET_COLD_DATA_FLOW_CTR_INFO = 2003,
        SET_COMMITLOG_READ_MODE = 2004,
        AUTH_CREATE_USER = 3001,
        AUTH_UPDATE_USER = 3002,
        AUTH_DELETE_USER = 3003,
        AUTH_GET_USER = 3004,
        AUTH_LIST_USER = 3005,
        AUTH_CREATE_ACL = 3006,
        AUTH_UPDATE_ACL = 3007,
        AUTH_DELETE_ACL = 3008,
        AUTH_GET_ACL = 3009,
        AUTH_LIST_ACL = 3010,
        SWITCH_TIMER_ENGINE = 5001,
        DELETE_TOPIC_IN_BROKER_LIST = 5002,
        DELETE_SUBSCRIPTION_GROUP_LIST = 5003,
        POP_MESSAGE = 200050,
        ACK_MESSAGE = 200051,
        PEEK_MESSAGE = 200052,
        CHANGE_MESSAGE_INVISIBLETIME = 200053,
        NOTIFICATION = 200054,
        POLLING_INFO = 200055,
        POP_ROLLBACK = 200056,
        POP_LITE_MESSAGE = 200070,
        LITE_SUBSCRIPTION_CTL = 200071,
        ACK_LITE_MESSAGE = 200072,
        NOTIFY_UNSUBSCRIBE_LITE = 200073,
        GET_BROKER_LITE_INFO = 200074,
        GET_PARENT_TOPIC_INFO = 200075,
        GET_LITE_TOPIC_INFO = 200076,
        GET_LITE_CLIENT_INFO = 200077,
        GET_LITE_GROUP_INFO = 200078,
        TRIGGER_LITE_DISPATCH = 200079,
        BATCH_ACK_MESSAGE = 200151,
        BATCH_CHANGE_MESSAGE_INVISIBLETIME = 200153,
    }
}

/// Waybill's own request codes, well above Apache's.
///
/// Other servers respond with REQUEST_CODE_NOT_SUPPORTED.
pub mod own {
    codes! {
        /// Lists leases and their holders.
        ///
        /// Optional header fields: the filters consumerGroup, topic, clientId, queueId and offset;
        /// and, for paging, afterGroup, afterTopic, afterQueueId and afterOffset from the last
        /// lease of the previous response. An absent filter matches everything; an empty one is
        /// rejected. Response: JSON `{"leases":[…],"truncated":bool,…}`.
        LIST_LEASES = 200901,
        /// Reports a sidecar's live clients. Bodies: `VouchBody`, `VouchAnswer` with `Handover`.
        VOUCH_FOR_CLIENTS = 200902,
        /// Counts the backlog of groups.
        ///
        /// Optional header fields: consumerGroup, topic. Empty values are rejected. Response: JSON
        /// `{"groups":[…]}`.
        COUNT_MESSAGES = 200903,
        /// Redrives dead letters to their original topics, up to a limit per request.
        ///
        /// Header: consumerGroup; optionally queueId and offset (to resume), storedUntil, max,
        /// dryRun. Optional body: JSON `{"ids":[…]}`. Response: JSON `{"moved":[…],…}`.
        REDRIVE_DEAD_LETTERS = 200904,
        /// Removes a topic's queued messages. Header: topic; optionally storedBefore, dryRun.
        /// Response: JSON `{"messages":…,…}`.
        PURGE_TOPIC = 200990,
        /// Marks dead letters as dealt with. They are selected as for REDRIVE_DEAD_LETTERS.
        /// Response: JSON `{"letters":[…],…}`.
        DISMISS_DEAD_LETTERS = 200991,
        /// Lists what DISMISS_DEAD_LETTERS would dismiss.
        LIST_DEAD_LETTERS = 200992,
        /// Reports a message's location and its state in each group.
        ///
        /// Header: topic, and messageId or key; optionally beginTimestamp, endTimestamp, maxNum.
        /// Response: JSON `{"messages":[…],…}`.
        DESCRIBE_MESSAGE = 200905,
        /// Counts the messages that removing the broker would lose. Response: `LeftBody`.
        COUNT_LEFT = 200906,
        /// Finishes a waiting or running job for one group.
        ///
        /// Header: consumerGroup, topic, and messageId, key, or queueId and offset. Response: JSON
        /// `{"cancelled":[…]}`.
        CANCEL_MESSAGE = 200975,
        /// Answers as CANCEL_MESSAGE would, and changes nothing.
        PREVIEW_CANCEL = 200977,
        /// Stores why a delivery failed. Header: consumerGroup, topic, queueId, offset, popTime.
        /// Body: the text.
        NOTE_ERROR = 200976,
        /// Reads one view for the console. Header: view. Bodies: see `inspect`.
        INSPECT = 200910,
        /// Names a broker, the others of its cluster, and the endpoint for clients.
        DESCRIBE_CLUSTER = 200915,
        /// Marks renewed leases as received by their client. Body: `ConfirmedDeliveries`.
        CONFIRM_DELIVERIES = 200920,
        /// Reports the users whose clients have a wrong secret key. Body: `WrongKeyReport`.
        REPORT_WRONG_KEYS = 200940,
        /// Waits until a sidecar may pop for a group with limits. Body: `TurnRequest`.
        TAKE_TURN = 200985,
        /// Ends that turn. Body: `TurnEnd`.
        END_TURN = 200986,
        /// Returns a `GroupLoad`: leases and next messages. Body: `LoadQuery`.
        QUERY_LOAD = 200987,
        /// Pops from the lite topics that `clientId` reads. Header and response: as POP_MESSAGE.
        ///
        /// Unlike POP_LITE_MESSAGE, it yields ordinary receipt handles.
        POP_LITE_TOPICS = 200925,
        /// Lists the logs that a process hosts. Optional header: unless. Response: `HostStatus`.
        ///
        /// Only a broker with an object store supports this and the next two requests.
        LIST_LOGS = 200930,
        /// Makes a process host a log. Header: log; from a peer that has sealed the log, also its
        /// epoch. Response: `HostedLog`.
        TAKE_LOG = 200931,
        /// Makes a process drain and seal a log, so that the sender can take it. Header: log.
        RELEASE_LOG = 200932,
        /// Returns the users that tools manage, with their keys, as JSON.
        ///
        /// The response has no body if the header field unless has their tag. With the field wait,
        /// it then comes at their next change, or after 20 s.
        GET_MANAGED_USERS = 200945,
        /// Makes a read-only broker move its unfinished messages to others, for a few seconds.
        ///
        /// Header: targets, some of its `clusterBrokers`, separated by `;`. Response header: moved.
        TRANSFER_MESSAGES = 200950,
        /// Stores messages from a broker that serves TRANSFER_MESSAGES. Only brokers send it.
        STORE_TRANSFERRED = 200951,
        /// Tells a broker of groups that read at other brokers, and lists those that read at this
        /// one. Body and response: JSON `{"topic":["group",…],…}`.
        SHARE_READERS = 200952,
        /// Lists the log's segments, for a backup. Response: JSON `{"end":…,"segments":[…],…}`.
        DESCRIBE_LOG = 200960,
        /// Verifies a segment's records up to a log position. Header: base, seed, end. Response:
        /// JSON `{"bytes":…,"parts":[SHA-256,…]}`, or QUERY_NOT_FOUND if the segment is gone.
        CHECK_SEGMENT = 200961,
        /// Reads at most 4 MiB of a segment. Header: base, seed, offset, bytes.
        READ_SEGMENT = 200962,
        /// Asks another broker for the first sends with some deduplication keys. JSON bodies.
        FIND_FIRST_SENDS = 200970,
    }
}

/// Response codes. Negative codes are internal to clients and are never sent.
#[allow(missing_docs)] // the names are the documentation
pub mod response {
    codes! {
        RPC_TIME_OUT = -1006,
        RPC_SEND_TO_CHANNEL_FAILED = -1004,
        RPC_ADDR_IS_NULL = -1002,
        RPC_UNKNOWN = -1000,
        SUCCESS = 0,
        SYSTEM_ERROR = 1,
        SYSTEM_BUSY = 2,
        REQUEST_CODE_NOT_SUPPORTED = 3,
        TRANSACTION_FAILED = 4,
        FLUSH_DISK_TIMEOUT = 10,
        SLAVE_NOT_AVAILABLE = 11,
        FLUSH_SLAVE_TIMEOUT = 12,
        MESSAGE_ILLEGAL = 13,
        SERVICE_NOT_AVAILABLE = 14,
        VERSION_NOT_SUPPORTED = 15,
        NO_PERMISSION = 16,
        TOPIC_NOT_EXIST = 17,
        TOPIC_EXIST_ALREADY = 18,
        PULL_NOT_FOUND = 19,
        PULL_RETRY_IMMEDIATELY = 20,
        PULL_OFFSET_MOVED = 21,
        QUERY_NOT_FOUND = 22,
        SUBSCRIPTION_PARSE_FAILED = 23,
        SUBSCRIPTION_NOT_EXIST = 24,
        SUBSCRIPTION_NOT_LATEST = 25,
        SUBSCRIPTION_GROUP_NOT_EXIST = 26,
        FILTER_DATA_NOT_EXIST = 27,
        FILTER_DATA_NOT_LATEST = 28,
        INVALID_PARAMETER = 29,
        TRANSACTION_SHOULD_COMMIT = 200,
        TRANSACTION_SHOULD_ROLLBACK = 201,
        TRANSACTION_STATE_UNKNOW = 202,
        TRANSACTION_STATE_GROUP_WRONG = 203,
        NO_BUYER_ID = 204,
        NOT_IN_CURRENT_UNIT = 205,
        CONSUMER_NOT_ONLINE = 206,
        CONSUME_MSG_TIMEOUT = 207,
        NO_MESSAGE = 208,
        POLLING_FULL = 209,
        POLLING_TIMEOUT = 210,
        BROKER_NOT_EXIST = 211,
        BROKER_DISPATCH_NOT_COMPLETE = 212,
        BROADCAST_CONSUMPTION = 213,
        FLOW_CONTROL = 215,
        NOT_LEADER_FOR_QUEUE = 501,
        ILLEGAL_OPERATION = 604,
        GO_AWAY = 1500,
        CONTROLLER_FENCED_MASTER_EPOCH = 2000,
        CONTROLLER_FENCED_SYNC_STATE_SET_EPOCH = 2001,
        CONTROLLER_INVALID_MASTER = 2002,
        CONTROLLER_INVALID_REPLICAS = 2003,
        CONTROLLER_MASTER_NOT_AVAILABLE = 2004,
        CONTROLLER_INVALID_REQUEST = 2005,
        CONTROLLER_BROKER_NOT_ALIVE = 2006,
        CONTROLLER_NOT_LEADER = 2007,
        CONTROLLER_BROKER_METADATA_NOT_EXIST = 2008,
        CONTROLLER_INVALID_CLEAN_BROKER_METADATA = 2009,
        CONTROLLER_BROKER_NEED_TO_BE_REGISTERED = 2010,
        CONTROLLER_MASTER_STILL_EXIST = 2011,
        CONTROLLER_ELECT_MASTER_FAILED = 2012,
        CONTROLLER_ALTER_SYNC_STATE_SET_FAILED = 2013,
        CONTROLLER_BROKER_ID_INVALID = 2014,
        CONTROLLER_JRAFT_INTERNAL_ERROR = 2015,
        CONTROLLER_BROKER_LIVE_INFO_NOT_EXISTS = 2016,
        LMQ_QUOTA_EXCEEDED = 2017,
        LITE_SUBSCRIPTION_QUOTA_EXCEEDED = 2018,
        USER_NOT_EXIST = 3001,
        POLICY_NOT_EXIST = 3002,
    }
}

/// Waybill's own response codes, sent only to requests that use a Waybill extension.
pub mod own_response {
    codes! {
        /// A deletion with `onlyIfEmpty` found messages in the topic.
        TOPIC_NOT_EMPTY = 200901,
    }
}

/// The codes of Java clients' own errors, which are never sent.
#[allow(missing_docs)] // the names are the documentation
pub mod client_error {
    codes! {
        CONNECT_BROKER_EXCEPTION = 10001,
        ACCESS_BROKER_TIMEOUT = 10002,
        BROKER_NOT_EXIST_EXCEPTION = 10003,
        NO_NAME_SERVER_EXCEPTION = 10004,
        NOT_FOUND_TOPIC_EXCEPTION = 10005,
        REQUEST_TIMEOUT_EXCEPTION = 10006,
        CREATE_REPLY_MESSAGE_EXCEPTION = 10007,
    }
}
