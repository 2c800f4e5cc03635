//! How brokers and sidecars treat each request: one row for every request that has a handler.

use super::codes::own::*;
use super::codes::request::*;
use super::codes::{canonical, response};

/// The treatment of one request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Treatment {
    /// The permissions that its sender needs.
    pub needs: Needs,
    /// Where the remoting port of a sidecar sends it.
    pub relay: Relay,
    /// What its response waits for, if the log is in an object store.
    pub proof: Proof,
    /// It may wait for messages, and ends when its sender loses a permission.
    pub polls: bool,
    /// It may return the same messages any number of times, so an overrun connection drops it.
    pub read_only: bool,
    /// It finishes before the next request of its connection starts.
    pub ordered: bool,
    /// The same, if it is sent one-way.
    pub ordered_if_oneway: bool,
    /// A process with several logs merges their responses, as a name server would.
    pub merged: bool,
    /// The same, unless it comes from Waybill's own programs, which ask each log themselves.
    pub merged_for_tools: bool,
    /// The process answers it, wherever the port's log is.
    pub for_process: bool,
    /// The port that admits it adds the user who sent it.
    pub names_principal: bool,
    /// A passing failure gets no response, because 4.x clients misread any error code.
    pub fails_silently: bool,
    /// It changes users or returns their keys, so it needs a super user even without authorization.
    pub guards_keys: bool,
}

/// The permissions that a request needs. Access control reads the fields that are named here.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Needs {
    /// Those of a super user.
    SuperUser,
    /// To send to `topic`.
    Send,
    /// To send to `b`, the short name of that field.
    SendV2,
    /// To send to `topic`, if it is named. The broker checks that of the half message itself.
    Decision,
    /// To consume `topic` in `consumerGroup`.
    Consume,
    /// To consume the message at the log position `offset`, in `group`.
    SendBack,
    /// To consume the message at the log position `offset`.
    Position,
    /// To consume `topic`; without one, those of a super user.
    Query,
    /// To send to `topic`, or to consume it.
    Topic,
    /// The same, except for the topic whose route every producer asks for.
    Route,
    /// To consume in `consumerGroup`.
    Group,
    /// The same, if a group is named.
    GroupIfNamed,
    /// To be a user, with any rights.
    User,
    /// To consume in the group of a `SubscriptionCheck`.
    Subscription,
    /// To consume the topic of an `AssignmentQuery` in its group.
    Assignment,
    /// To consume the queues of a `QueueLockBody` in its group.
    Locks,
    /// To consume every subscription of a `HeartbeatData`.
    Heartbeat,
}

/// The servers to which a sidecar relays a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Relay {
    /// None: the sidecar rejects the request.
    Never,
    /// The broker that the request names.
    Broker,
    /// All brokers, with their responses merged.
    AllBrokers,
    /// The servers in `namesrvAddr`.
    NameServers,
}

/// How a broker proves that it still owns its log before it responds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Proof {
    /// Not at all: the response depends on nothing in the log.
    Exempt,
    /// Like `Read`, but it responds during an outage of the object store too. Monitoring must show
    /// an outage, and clients must be able to start during one.
    Lenient,
    /// No successor was serving when the request arrived. A commit proves that by itself.
    Read,
    /// Also by a put, because the response may settle something from memory alone.
    Put,
    /// By a put unless the request succeeds.
    PutIfRejected,
    /// By a put if the response moves the client's offset.
    PutIfMoved,
}

impl Proof {
    /// Returns whether a response with this code waits for a put.
    #[must_use]
    #[inline]
    pub fn needs_put(self, answer: i32) -> bool {
        match self {
            Self::Exempt | Self::Lenient | Self::Read => false,
            Self::Put => answer != response::REQUEST_CODE_NOT_SUPPORTED,
            Self::PutIfRejected => answer != response::SUCCESS,
            Self::PutIfMoved => answer == response::PULL_OFFSET_MOVED,
        }
    }
}

impl Treatment {
    /// The treatment of a request without a row.
    pub const STRICTEST: Self = Self {
        needs: Needs::SuperUser,
        relay: Relay::Never,
        proof: Proof::Put,
        polls: false,
        read_only: false,
        ordered: false,
        ordered_if_oneway: false,
        merged: false,
        merged_for_tools: false,
        for_process: false,
        names_principal: false,
        fails_silently: false,
        guards_keys: false,
    };

    /// Returns the treatment of a request code, which a binary header may have truncated.
    #[must_use]
    pub fn of(code: i32) -> &'static Self {
        row(canonical(code)).unwrap_or(&Self::STRICTEST)
    }

    /// Returns whether the request must finish before the next one of its connection starts.
    #[must_use]
    #[inline]
    pub fn is_ordered(&self, is_oneway: bool) -> bool {
        self.ordered || (self.ordered_if_oneway && is_oneway)
    }
}

macro_rules! requests {
    ($($name:ident: $needs:ident, $relay:ident, $proof:ident, [$($trait:ident),*];)*) => {
        /// The codes that have a row.
        pub const CODES: &[i32] = &[$($name),*];

        fn row(code: i32) -> Option<&'static Treatment> {
            match code {
                $($name => Some(&const {
                    Treatment {
                        needs: Needs::$needs,
                        relay: Relay::$relay,
                        proof: Proof::$proof,
                        $($trait: true,)*
                        ..Treatment::STRICTEST
                    }
                }),)*
                _ => None,
            }
        }
    };
}

requests! {
    // request                        needs         relay        proof    traits

    // Producers
    SEND_MESSAGE:                     Send,         Broker,      Read,    [];
    SEND_REPLY_MESSAGE:               Send,         Broker,      Read,    [];
    SEND_MESSAGE_V2:                  SendV2,       Broker,      Read,    [];
    SEND_BATCH_MESSAGE:               SendV2,       Broker,      Read,    [];
    SEND_REPLY_MESSAGE_V2:            SendV2,       Broker,      Read,    [];
    RECALL_MESSAGE:                   Send,         Broker,      PutIfRejected, [];
    END_TRANSACTION:                  Decision,     Broker,      PutIfRejected, [names_principal];

    // Consumers
    POP_MESSAGE:                      Consume,      Broker,      Read,    [polls];
    PULL_MESSAGE:                     Consume,      Broker,      PutIfMoved, [polls, read_only];
    LITE_PULL_MESSAGE:                Consume,      Broker,      PutIfMoved, [polls, read_only];
    ACK_MESSAGE:                      Consume,      Broker,      Read,    [];
    CHANGE_MESSAGE_INVISIBLETIME:     Consume,      Broker,      Read,    [];
    CONSUMER_SEND_MSG_BACK:           SendBack,     Broker,      PutIfRejected, [];
    // No put: an old offset repeats messages, but an error makes 4.x clients skip them.
    QUERY_CONSUMER_OFFSET:            Consume,      Broker,      Read,    [fails_silently];
    // A query must see the one-way commit before it, and a lock the one-way unlock.
    UPDATE_CONSUMER_OFFSET:           Consume,      Broker,      Put,     [ordered_if_oneway];
    UNLOCK_BATCH_MQ:                  Locks,        Broker,      Exempt,  [ordered_if_oneway];
    LOCK_BATCH_MQ:                    Locks,        Broker,      Put,     [];
    CANCEL_MESSAGE:                   Consume,      Never,       Put,     [];
    PREVIEW_CANCEL:                   Consume,      Never,       Read,    [];
    QUERY_ASSIGNMENT:                 Assignment,   AllBrokers,  Read,    [merged_for_tools];
    CHECK_CLIENT_CONFIG:              Subscription, AllBrokers,  Exempt,  [];
    GET_CONSUMER_LIST_BY_GROUP:       Group,        AllBrokers,  Exempt,  [];
    GET_CONSUMER_CONNECTION_LIST:     Group,        AllBrokers,  Read,    [];

    // All clients
    GET_ROUTEINFO_BY_TOPIC:           Route,        NameServers, Read,    [merged];
    HEART_BEAT:                       Heartbeat,    AllBrokers,  Exempt,  [names_principal];
    UNREGISTER_CLIENT:                GroupIfNamed, AllBrokers,  Exempt,  [names_principal];
    DESCRIBE_CLUSTER:                 User,         Never,       Lenient, [];
    GET_MAX_OFFSET:                   Topic,        Broker,      Read,    [];
    GET_MIN_OFFSET:                   Topic,        Broker,      Read,    [];
    GET_EARLIEST_MSG_STORETIME:       Topic,        Broker,      Read,    [];
    SEARCH_OFFSET_BY_TIMESTAMP:       Topic,        Broker,      Read,    [];
    QUERY_MESSAGE:                    Query,        Broker,      Read,    [read_only];
    VIEW_MESSAGE_BY_ID:               Position,     Broker,      Read,    [read_only];

    // Sidecars
    BATCH_ACK_MESSAGE:                SuperUser,    Never,       Read,    [];
    BATCH_CHANGE_MESSAGE_INVISIBLETIME: SuperUser,    Never,       Read,    [];
    CONFIRM_DELIVERIES:               SuperUser,    Never,       Read,    [];
    NOTE_ERROR:                       SuperUser,    Never,       Read,    [];
    POLLING_INFO:                     SuperUser,    Never,       Read,    [];
    GET_TOPIC_CONFIG:                 SuperUser,    Never,       Lenient, [];
    GET_SUBSCRIPTIONGROUP_CONFIG:     SuperUser,    Never,       Lenient, [];
    GET_BROKER_CLUSTER_INFO:          SuperUser,    Never,       Read,    [merged];
    POP_LITE_TOPICS:                  SuperUser,    Never,       Read,    [polls];
    LITE_SUBSCRIPTION_CTL:            SuperUser,    Never,       Put,     [];
    REPORT_WRONG_KEYS:                SuperUser,    Never,       Exempt,  [];
    // An old answer is harmless, because the later record of a user wins.
    GET_MANAGED_USERS:                SuperUser,    Never,       Exempt,  [guards_keys];
    // Only a hint to send a pop.
    NOTIFICATION:                     SuperUser,    Never,       Exempt,  [];
    // Of two reports about a client the later one wins, so it must not overtake the earlier.
    VOUCH_FOR_CLIENTS:                SuperUser,    Never,       Exempt,  [ordered];

    // Other brokers
    LIST_LOGS:                        SuperUser,    Never,       Exempt,  [for_process];
    TAKE_LOG:                         SuperUser,    Never,       Exempt,  [for_process];
    RELEASE_LOG:                      SuperUser,    Never,       Exempt,  [for_process];
    STORE_TRANSFERRED:                SuperUser,    Never,       Read,    [];
    FIND_FIRST_SENDS:                 SuperUser,    Never,       Read,    [];
    SHARE_READERS:                    SuperUser,    Never,       Read,    [];

    // Administration: changes
    UPDATE_AND_CREATE_TOPIC:          SuperUser,    Never,       Put,     [];
    UPDATE_AND_CREATE_TOPIC_LIST:     SuperUser,    Never,       Put,     [];
    DELETE_TOPIC_IN_BROKER:           SuperUser,    Never,       Put,     [];
    DELETE_TOPIC_IN_BROKER_LIST:      SuperUser,    Never,       Put,     [];
    UPDATE_AND_CREATE_SUBSCRIPTIONGROUP: SuperUser,    Never,       Put,     [];
    UPDATE_AND_CREATE_SUBSCRIPTIONGROUP_LIST: SuperUser,    Never,       Put,     [];
    DELETE_SUBSCRIPTIONGROUP:         SuperUser,    Never,       Put,     [];
    DELETE_SUBSCRIPTION_GROUP_LIST:   SuperUser,    Never,       Put,     [];
    INVOKE_BROKER_TO_RESET_OFFSET:    SuperUser,    Never,       Put,     [];
    CLONE_GROUP_OFFSET:               SuperUser,    Never,       Put,     [];
    SET_MESSAGE_REQUEST_MODE:         SuperUser,    Never,       Put,     [];
    REDRIVE_DEAD_LETTERS:             SuperUser,    Never,       Put,     [];
    DISMISS_DEAD_LETTERS:             SuperUser,    Never,       Put,     [];
    LIST_DEAD_LETTERS:                SuperUser,    Never,       Read,    [];
    PURGE_TOPIC:                      SuperUser,    Never,       Put,     [];
    AUTH_CREATE_USER:                 SuperUser,    Never, Put, [guards_keys, names_principal];
    AUTH_UPDATE_USER:                 SuperUser,    Never, Put, [guards_keys, names_principal];
    AUTH_DELETE_USER:                 SuperUser,    Never, Put, [guards_keys, names_principal];
    AUTH_CREATE_ACL:                  SuperUser,    Never, Put, [guards_keys, names_principal];
    AUTH_UPDATE_ACL:                  SuperUser,    Never, Put, [guards_keys, names_principal];
    AUTH_DELETE_ACL:                  SuperUser,    Never, Put, [guards_keys, names_principal];
    DELETE_TOPIC_IN_NAMESRV:          SuperUser,    Never,       Read,    [];
    UPDATE_BROKER_CONFIG:             SuperUser,    Never,       Read,    [];
    PUT_KV_CONFIG:                    SuperUser,    Never,       Read,    [];
    DELETE_KV_CONFIG:                 SuperUser,    Never,       Read,    [];
    CONSUME_MESSAGE_DIRECTLY:         SuperUser,    Never,       Read,    [];
    TRANSFER_MESSAGES:                SuperUser,    Never,       Read,    [];
    WIPE_WRITE_PERM_OF_BROKER:        SuperUser,    Never,       Read,    [merged_for_tools];
    ADD_WRITE_PERM_OF_BROKER:         SuperUser,    Never,       Read,    [merged_for_tools];

    // Administration: queries
    INSPECT:                          SuperUser,    Never,       Lenient, [];
    GET_BROKER_RUNTIME_INFO:          SuperUser,    Never,       Lenient, [];
    GET_BROKER_CONFIG:                SuperUser,    Never,       Lenient, [];
    GET_ALL_TOPIC_LIST_FROM_NAMESERVER: SuperUser,    Never,       Read,    [merged_for_tools];
    GET_TOPICS_BY_CLUSTER:            SuperUser,    Never,       Read,    [merged_for_tools];
    GET_SYSTEM_TOPIC_LIST_FROM_NS:    SuperUser,    Never,       Read,    [merged_for_tools];
    GET_SYSTEM_TOPIC_LIST_FROM_BROKER: SuperUser,    Never,       Read,    [];
    GET_ALL_TOPIC_CONFIG:             SuperUser,    Never,       Read,    [];
    GET_ALL_SUBSCRIPTIONGROUP_CONFIG: SuperUser,    Never,       Read,    [];
    GET_TOPIC_STATS_INFO:             SuperUser,    Never,       Read,    [];
    GET_CONSUME_STATS:                SuperUser,    Never,       Read,    [];
    GET_BROKER_CONSUME_STATS:         SuperUser,    Never,       Read,    [];
    VIEW_BROKER_STATS_DATA:           SuperUser,    Never,       Read,    [];
    QUERY_CONSUME_TIME_SPAN:          SuperUser,    Never,       Read,    [];
    QUERY_TOPIC_CONSUME_BY_WHO:       SuperUser,    Never,       Read,    [];
    QUERY_TOPICS_BY_CONSUMER:         SuperUser,    Never,       Read,    [];
    QUERY_SUBSCRIPTION_BY_CONSUMER:   SuperUser,    Never,       Read,    [];
    GET_CONSUMER_RUNNING_INFO:        SuperUser,    Never,       Read,    [];
    GET_PRODUCER_CONNECTION_LIST:     SuperUser,    Never,       Read,    [];
    GET_ALL_PRODUCER_INFO:            SuperUser,    Never,       Read,    [];
    GET_BROKER_LITE_INFO:             SuperUser,    Never,       Read,    [];
    GET_PARENT_TOPIC_INFO:            SuperUser,    Never,       Read,    [];
    GET_LITE_TOPIC_INFO:              SuperUser,    Never,       Read,    [];
    GET_LITE_CLIENT_INFO:             SuperUser,    Never,       Read,    [];
    GET_LITE_GROUP_INFO:              SuperUser,    Never,       Read,    [];
    TRIGGER_LITE_DISPATCH:            SuperUser,    Never,       Read,    [];
    GET_KV_CONFIG:                    SuperUser,    Never,       Read,    [];
    GET_KVLIST_BY_NAMESPACE:          SuperUser,    Never,       Read,    [];
    AUTH_GET_USER:                    SuperUser,    Never,       Read,    [];
    AUTH_LIST_USER:                   SuperUser,    Never,       Read,    [];
    AUTH_GET_ACL:                     SuperUser,    Never,       Read,    [];
    AUTH_LIST_ACL:                    SuperUser,    Never,       Read,    [];
    TAKE_TURN:                        SuperUser,    Never,       Exempt,  [];
    END_TURN:                         SuperUser,    Never,       Exempt,  [];
    QUERY_LOAD:                       SuperUser,    Never,       Read,    [];
    LIST_LEASES:                      SuperUser,    Never,       Read,    [];
    COUNT_MESSAGES:                   SuperUser,    Never,       Read,    [];
    DESCRIBE_MESSAGE:                 SuperUser,    Never,       Read,    [];
    DESCRIBE_LOG:                     SuperUser,    Never,       Read,    [];
    CHECK_SEGMENT:                    SuperUser,    Never,       Read,    [];
    READ_SEGMENT:                     SuperUser,    Never,       Read,    [];
    // The operator removes a broker that reports no messages.
    COUNT_LEFT:                       SuperUser,    Never,       Put,     [];
}
