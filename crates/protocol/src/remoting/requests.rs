//! How brokers and sidecars treat each request: one row for every request that has a handler.

use self::own::*;
use super::code_lists::request::{self, *};
use super::code_lists::response;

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
    /// RocketMQ's tools may run only a few at a time, and the response must fit their frames.
    pub throttled: bool,
}

/// The permissions that a request needs. Access control reads the fields that are named here.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Needs {
    /// Those of a super user. A broker asks less of some `waybill` commands that stay within the
    /// user's own topics and groups.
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
        throttled: false,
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

/// Restores a request code that a binary header truncated to 16 bits. Other codes are unchanged.
///
/// No truncated code collides with a real one; a test checks this.
pub fn canonical(code: i32) -> i32 {
    // All oversized codes lie in this range, so other codes cost only two comparisons.
    const BEYOND_16_BITS: i32 = 200_000;
    const FIRST: i32 = BEYOND_16_BITS as i16 as i32;
    let whole = code.wrapping_sub(FIRST).wrapping_add(BEYOND_16_BITS);
    let known = (FIRST..FIRST + 2000).contains(&code)
        && (request::name(whole).is_some() || own::name(whole).is_some());
    if known { whole } else { code }
}

macro_rules! requests {
    ($($(#[$about:meta])* $name:ident $(= $code:literal)?:
        $needs:ident, $relay:ident, $proof:ident, [$($trait:ident),*];)*) => {
        /// Waybill's own request codes, well above Apache's, which other servers do not support.
        pub mod own {
            crate::remoting::code_lists::codes! { $($(#[$about])* $name $(= $code)?,)* }
        }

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
    // request = own code             needs         relay        proof    traits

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
    /// Finishes a waiting or running job for one group.
    ///
    /// Header: consumerGroup, topic, and messageId, key, or queueId and offset. Response: JSON
    /// `{"cancelled":[…]}`.
    CANCEL_MESSAGE = 200975:          Consume,      Never,       Put,     [];
    /// Answers as CANCEL_MESSAGE would, and changes nothing.
    PREVIEW_CANCEL = 200977:          Consume,      Never,       Read,    [];
    /// Cancels one page of a `JobSelection`. Header: consumerGroup, topic.
    CANCEL_JOBS = 200996:             Consume,      Never,       Put,     [];
    /// Ends the retry delays of one page of a `JobSelection`. Header: consumerGroup, topic.
    RETRY_JOBS = 200997:              Consume,      Never,       Put,     [];
    /// Lists or counts jobs. Header: consumerGroup, topic. Bodies: `PageQuery`, `JobPage`.
    BROWSE_JOBS = 200980:             Consume,      Never,       Read,    [];
    /// Returns the status of many jobs. Header: consumerGroup, topic; optionally waitMs. Bodies:
    /// `StatusesQuery`, `Statuses`.
    JOB_STATUSES = 200981:            Consume,      Never,       Read,    [polls];
    /// Changes one page of jobs. Header: consumerGroup, topic, action. Bodies: `JobFilter`,
    /// `ChangedJobs`. `run` also needs PUB, and `redrive` SUB on the dead-letter topic.
    CHANGE_JOBS = 200982:             Consume,      Never,       Put,     [];
    /// BROWSE_JOBS for a list by cause or time, which an older broker would ignore there.
    SEARCH_JOBS = 201120:             Consume,      Never,       Read,    [];
    /// CHANGE_JOBS for such a selection.
    CHANGE_FOUND_JOBS = 201121:       Consume,      Never,       Put,     [];
    /// Counts selected jobs. Header: consumerGroup, topic. Bodies: `TallyQuery`, `Tally`.
    TALLY_JOBS = 201122:              Consume,      Never,       Read,    [];
    /// Returns `QueueFunctions`. Header: consumerGroup, topic.
    FUNCTION_STATS = 201123:          Consume,      Never,       Read,    [];
    QUERY_ASSIGNMENT:                 Assignment,   AllBrokers,  Read,    [merged_for_tools];
    CHECK_CLIENT_CONFIG:              Subscription, AllBrokers,  Exempt,  [];
    // Go's client reads any error as an empty list, and gives up its queues.
    GET_CONSUMER_LIST_BY_GROUP:       Group,        AllBrokers,  Exempt,  [fails_silently];
    GET_CONSUMER_CONNECTION_LIST:     Group,        AllBrokers,  Read,    [throttled];

    // All clients
    GET_ROUTEINFO_BY_TOPIC:           Route,        NameServers, Read,    [merged];
    HEART_BEAT:                       Heartbeat,    AllBrokers,  Exempt,  [names_principal];
    UNREGISTER_CLIENT:                GroupIfNamed, AllBrokers,  Exempt,  [names_principal];
    /// Names a broker, the others of its cluster, and the endpoint for clients.
    DESCRIBE_CLUSTER = 200915:        User,         Never,       Lenient, [];
    GET_MAX_OFFSET:                   Topic,        Broker,      Read,    [];
    GET_MIN_OFFSET:                   Topic,        Broker,      Read,    [];
    GET_EARLIEST_MSG_STORETIME:       Topic,        Broker,      Read,    [];
    SEARCH_OFFSET_BY_TIMESTAMP:       Topic,        Broker,      Read,    [];
    QUERY_MESSAGE:                    Query,        Broker,      Read,    [read_only, throttled];
    VIEW_MESSAGE_BY_ID:               Position,     Broker,      Read,    [read_only];

    // Sidecars
    /// Like SEND_MESSAGE_V2, but stores no message whose id a broker knows, or may know.
    SEND_ONCE = 200965:               SuperUser,    Never,       Read,    [];
    /// Finds or completes a job queue. Body: `QueueRequest`. Response: `Parts`.
    OPEN_JOB_QUEUE = 200966:          SuperUser,    Never,       Lenient, [];
    BATCH_ACK_MESSAGE:                SuperUser,    Never,       Read,    [];
    BATCH_CHANGE_MESSAGE_INVISIBLETIME: SuperUser,    Never,       Read,    [];
    /// Marks renewed leases as received by their client. Body: `ConfirmedDeliveries`.
    CONFIRM_DELIVERIES = 200920:      SuperUser,    Never,       Read,    [];
    /// Returns the jobs of workers' sessions. Body: `SessionQuery`. Response: `SessionUpdates`.
    SYNC_SESSIONS = 200921:           SuperUser,    Never,       Read,    [];
    /// Applies the reports of workers. Header: consumerGroup, topic. Body: `ReportBatch`.
    /// Response: `ReportAnswers`.
    REPORT_JOBS = 200971:             Consume,      Never,       Read,    [];
    /// REPORT_JOBS and then a pop without a wait, in one write. Header and response: as
    /// POP_MESSAGE, with the fields of `internal::next_jobs`. Body: `ReportBatch`.
    REPORT_AND_POP = 200922:          SuperUser,    Never,       Read,    [];
    /// Begins, reads or awaits a join. Header: consumerGroup, topic. Body: `JoinRequest`.
    JOIN_CHILDREN = 200955:           SuperUser,    Never,       Read,    [];
    /// Returns a `JobStatus`, or QUERY_NOT_FOUND. Header: consumerGroup, topic, and messageId or
    /// key; optionally waitMs.
    JOB_STATUS = 200972:              Consume,      Never,       Read,    [polls];
    /// Appends to the output of a job. Header: consumerGroup, topic. Bodies: `OutputWrite`,
    /// `OutputReceipt`.
    WRITE_OUTPUT = 201040:            Consume,      Never,       Read,    [];
    /// Reads the output of a job, or waits for it. Header: consumerGroup, topic. Bodies:
    /// `OutputQuery`, `OutputPage`.
    READ_OUTPUT = 201041:             Consume,      Never,       Read,    [polls];
    /// Returns a `JobList`. Header: consumerGroup, state, max; optionally topic.
    LIST_JOBS = 200973:               SuperUser,    Never,       Read,    [];
    /// Stores why a delivery failed. Header: consumerGroup, topic, queueId, offset, popTime.
    /// Body: the text.
    NOTE_ERROR = 200976:              SuperUser,    Never,       Read,    [];
    POLLING_INFO:                     SuperUser,    Never,       Read,    [];
    GET_TOPIC_CONFIG:                 SuperUser,    Never,       Lenient, [];
    GET_SUBSCRIPTIONGROUP_CONFIG:     SuperUser,    Never,       Lenient, [];
    /// Finds the topic or group that a name means in a namespace, and creates none. Body:
    /// `NameQuery`. Response: `NameMatch`.
    RESOLVE_NAME = 201090:            SuperUser,    Never,       Lenient, [];
    GET_BROKER_CLUSTER_INFO:          SuperUser,    Never,       Read,    [merged];
    /// Pops from the lite topics that `clientId` reads. Header and response: as POP_MESSAGE.
    ///
    /// Unlike POP_LITE_MESSAGE, it yields ordinary receipt handles.
    POP_LITE_TOPICS = 200925:         SuperUser,    Never,       Read,    [polls];
    LITE_SUBSCRIPTION_CTL:            SuperUser,    Never,       Put,     [];
    /// Reports the users whose clients have a wrong secret key. Body: `WrongKeyReport`.
    REPORT_WRONG_KEYS = 200940:       SuperUser,    Never,       Exempt,  [];
    /// Returns the users that tools manage, with their keys, as JSON.
    ///
    /// The response has no body if the header field unless has their tag. With the field wait,
    /// it then comes at their next change, or after 20 s.
    // An old answer is harmless, because the later record of a user wins.
    GET_MANAGED_USERS = 200945:       SuperUser,    Never,       Exempt,  [guards_keys];
    // Only a hint to send a pop.
    NOTIFICATION:                     SuperUser,    Never,       Exempt,  [];
    /// Reports a sidecar's live clients. Bodies: `VouchBody`, `VouchAnswer` with `Handover`.
    // Of two reports about a client the later one wins, so it must not overtake the earlier.
    VOUCH_FOR_CLIENTS = 200902:       SuperUser,    Never,       Exempt,  [ordered];

    // Other brokers
    /// Lists the logs that a process hosts. Optional header: unless. Response: `HostStatus`.
    ///
    /// Only a broker with an object store supports this, TAKE_LOG and RELEASE_LOG.
    LIST_LOGS = 200930:               SuperUser,    Never,       Exempt,  [for_process];
    /// Makes a process host a log. Header: log; from a peer that has sealed the log, also its
    /// epoch. Response: `HostedLog`.
    TAKE_LOG = 200931:                SuperUser,    Never,       Exempt,  [for_process];
    /// Makes a process drain and seal a log, so that the sender can take it. Header: log.
    RELEASE_LOG = 200932:             SuperUser,    Never,       Exempt,  [for_process];
    /// Stores messages from a broker that serves TRANSFER_MESSAGES. Only brokers send it.
    STORE_TRANSFERRED = 200951:       SuperUser,    Never,       Read,    [];
    /// Asks another broker for the first sends with some deduplication keys. JSON bodies.
    FIND_FIRST_SENDS = 200970:        SuperUser,    Never,       Read,    [];
    /// Tells a broker of children that have ended or are cancelled, or gives it a join. JSON body.
    SHARE_JOINS = 200956:             SuperUser,    Never,       Read,    [];
    /// Tells a broker of groups that read at other brokers, and lists those that read at this
    /// one. Body and response: JSON `{"topic":["group",…],…}`.
    SHARE_READERS = 200952:           SuperUser,    Never,       Read,    [];
    /// Finds or moves the schedules of a job queue, or stores or finds their jobs. JSON bodies.
    SHARE_SCHEDULES = 200937:         SuperUser,    Never,       Read,    [];
    /// Votes on the home of a job queue, or tells a broker of agreed homes. JSON bodies.
    SHARE_HOMES = 200942:             SuperUser,    Never,       Read,    [];
    /// Tells a broker of the sender's log, and asks which log it remembers. JSON bodies.
    SHARE_LOGS = 201020:              SuperUser,    Never,       Read,    [];

    // Administration: changes
    /// Gives up a log that the broker has lost. Header: log, its id.
    ACCEPT_LOG_LOSS = 201021:         SuperUser,    Never,       Put,     [];
    UPDATE_AND_CREATE_TOPIC:          SuperUser,    Never,       Put,     [];
    UPDATE_AND_CREATE_TOPIC_LIST:     SuperUser,    Never,       Put,     [throttled];
    DELETE_TOPIC_IN_BROKER:           SuperUser,    Never,       Put,     [];
    DELETE_TOPIC_IN_BROKER_LIST:      SuperUser,    Never,       Put,     [throttled];
    UPDATE_AND_CREATE_SUBSCRIPTIONGROUP: SuperUser,    Never,       Put,     [];
    UPDATE_AND_CREATE_SUBSCRIPTIONGROUP_LIST: SuperUser,    Never,       Put,     [throttled];
    DELETE_SUBSCRIPTIONGROUP:         SuperUser,    Never,       Put,     [];
    DELETE_SUBSCRIPTION_GROUP_LIST:   SuperUser,    Never,       Put,     [throttled];
    INVOKE_BROKER_TO_RESET_OFFSET:    SuperUser,    Never,       Put,     [];
    CLONE_GROUP_OFFSET:               SuperUser,    Never,       Put,     [throttled];
    SET_MESSAGE_REQUEST_MODE:         SuperUser,    Never,       Put,     [];
    /// Redrives dead letters to their original topics, up to a limit per request.
    ///
    /// Header: consumerGroup; optionally queueId and offset (to resume), end, max,
    /// dryRun. Optional body: JSON `{"ids":[…]}`. Response: JSON `{"moved":[…],…}`.
    REDRIVE_DEAD_LETTERS = 200904:    SuperUser,    Never,       Put,     [];
    /// Marks dead letters as dealt with. They are selected as for REDRIVE_DEAD_LETTERS.
    /// Response: JSON `{"letters":[…],…}`.
    DISMISS_DEAD_LETTERS = 200991:    SuperUser,    Never,       Put,     [];
    /// Lists what DISMISS_DEAD_LETTERS would dismiss.
    LIST_DEAD_LETTERS = 200992:       SuperUser,    Never,       Read,    [];
    /// Reads the schedules of a job queue, at any broker. Header: topic. Bodies: `ScheduleRequest`,
    /// `ScheduleAnswer`.
    READ_SCHEDULES = 200935:          SuperUser,    Never,       Read,    [];
    /// Changes or runs them, in the same way.
    CHANGE_SCHEDULES = 200936:        SuperUser,    Never,       Read,    [];
    /// Removes a topic's queued messages. Header: topic; optionally storedBefore, ends, dryRun.
    /// Response: JSON `{"messages":…,…}`.
    PURGE_TOPIC = 200990:             SuperUser,    Never,       Put,     [];
    AUTH_CREATE_USER:                 SuperUser,    Never, Put, [guards_keys, names_principal];
    AUTH_UPDATE_USER:                 SuperUser,    Never, Put, [guards_keys, names_principal];
    AUTH_DELETE_USER:                 SuperUser,    Never, Put, [guards_keys, names_principal];
    AUTH_CREATE_ACL:                  SuperUser,    Never, Put, [guards_keys, names_principal];
    AUTH_UPDATE_ACL:                  SuperUser,    Never, Put, [guards_keys, names_principal];
    AUTH_DELETE_ACL:                  SuperUser,    Never, Put, [guards_keys, names_principal];
    DELETE_TOPIC_IN_NAMESRV:          SuperUser,    Never,       Read,    [];
    UPDATE_BROKER_CONFIG:             SuperUser,    Never,       Read,    [throttled];
    PUT_KV_CONFIG:                    SuperUser,    Never,       Read,    [throttled];
    DELETE_KV_CONFIG:                 SuperUser,    Never,       Read,    [throttled];
    CONSUME_MESSAGE_DIRECTLY:         SuperUser,    Never,       Read,    [];
    /// Makes a read-only broker move its unfinished messages to others, for a few seconds.
    ///
    /// Header: targets, some of its `clusterBrokers`, separated by `;`. Response header: moved.
    TRANSFER_MESSAGES = 200950:       SuperUser,    Never,       Read,    [];
    WIPE_WRITE_PERM_OF_BROKER:        SuperUser, Never, Read, [merged_for_tools, throttled];
    ADD_WRITE_PERM_OF_BROKER:         SuperUser, Never, Read, [merged_for_tools, throttled];

    // Administration: queries
    /// Reads one view for the console. Header: view. Bodies: see `inspect`.
    INSPECT = 200910:                 SuperUser,    Never,       Lenient, [];
    GET_BROKER_RUNTIME_INFO:          SuperUser,    Never,       Lenient, [throttled];
    GET_BROKER_CONFIG:                SuperUser,    Never,       Lenient, [throttled];
    GET_ALL_TOPIC_LIST_FROM_NAMESERVER: SuperUser, Never, Read, [merged_for_tools, throttled];
    GET_TOPICS_BY_CLUSTER:            SuperUser, Never, Read, [merged_for_tools, throttled];
    GET_SYSTEM_TOPIC_LIST_FROM_NS:    SuperUser, Never, Read, [merged_for_tools, throttled];
    GET_SYSTEM_TOPIC_LIST_FROM_BROKER: SuperUser,    Never,       Read,    [throttled];
    GET_ALL_TOPIC_CONFIG:             SuperUser,    Never,       Read,    [throttled];
    GET_ALL_SUBSCRIPTIONGROUP_CONFIG: SuperUser,    Never,       Read,    [throttled];
    GET_TOPIC_STATS_INFO:             SuperUser,    Never,       Read,    [throttled];
    GET_CONSUME_STATS:                SuperUser,    Never,       Read,    [throttled];
    GET_BROKER_CONSUME_STATS:         SuperUser,    Never,       Read,    [throttled];
    VIEW_BROKER_STATS_DATA:           SuperUser,    Never,       Read,    [throttled];
    QUERY_CONSUME_TIME_SPAN:          SuperUser,    Never,       Read,    [throttled];
    QUERY_TOPIC_CONSUME_BY_WHO:       SuperUser,    Never,       Read,    [throttled];
    QUERY_TOPICS_BY_CONSUMER:         SuperUser,    Never,       Read,    [throttled];
    QUERY_SUBSCRIPTION_BY_CONSUMER:   SuperUser,    Never,       Read,    [];
    GET_CONSUMER_RUNNING_INFO:        SuperUser,    Never,       Read,    [];
    GET_PRODUCER_CONNECTION_LIST:     SuperUser,    Never,       Read,    [throttled];
    GET_ALL_PRODUCER_INFO:            SuperUser,    Never,       Read,    [throttled];
    GET_BROKER_LITE_INFO:             SuperUser,    Never,       Read,    [throttled];
    GET_PARENT_TOPIC_INFO:            SuperUser,    Never,       Read,    [throttled];
    GET_LITE_TOPIC_INFO:              SuperUser,    Never,       Read,    [throttled];
    GET_LITE_CLIENT_INFO:             SuperUser,    Never,       Read,    [throttled];
    GET_LITE_GROUP_INFO:              SuperUser,    Never,       Read,    [throttled];
    TRIGGER_LITE_DISPATCH:            SuperUser,    Never,       Read,    [throttled];
    GET_KV_CONFIG:                    SuperUser,    Never,       Read,    [throttled];
    GET_KVLIST_BY_NAMESPACE:          SuperUser,    Never,       Read,    [throttled];
    AUTH_GET_USER:                    SuperUser,    Never,       Read,    [throttled];
    AUTH_LIST_USER:                   SuperUser,    Never,       Read,    [throttled];
    AUTH_GET_ACL:                     SuperUser,    Never,       Read,    [throttled];
    AUTH_LIST_ACL:                    SuperUser,    Never,       Read,    [throttled];
    /// Waits until a sidecar may pop for a group with limits. Body: `TurnRequest`.
    TAKE_TURN = 200985:               SuperUser,    Never,       Exempt,  [];
    /// Ends that turn. Body: `TurnEnd`.
    END_TURN = 200986:                SuperUser,    Never,       Exempt,  [];
    /// Returns a `GroupLoad`: leases and next messages. Body: `LoadQuery`.
    QUERY_LOAD = 200987:              SuperUser,    Never,       Read,    [];
    /// Lists leases and their holders.
    ///
    /// Optional header fields: the filters consumerGroup, topic, clientId, queueId and offset;
    /// and, for paging, afterGroup, afterTopic, afterQueueId and afterOffset from the last
    /// lease of the previous response. An absent filter matches everything; an empty one is
    /// rejected. Response: JSON `{"leases":[…],"truncated":bool,…}`.
    LIST_LEASES = 200901:             SuperUser,    Never,       Read,    [];
    /// Counts the backlog of groups.
    ///
    /// Optional header fields: consumerGroup, topic. Empty values are rejected. Response: JSON
    /// `{"groups":[…]}`.
    COUNT_MESSAGES = 200903:          SuperUser,    Never,       Read,    [];
    /// Reports a message's location and its state in each group.
    ///
    /// Header: topic, and messageId or key; optionally beginTimestamp, endTimestamp, maxNum.
    /// Response: JSON `{"messages":[…],…}`.
    DESCRIBE_MESSAGE = 200905:        SuperUser,    Never,       Read,    [];
    /// Lists the log's segments, for a backup. Response: JSON `{"end":…,"segments":[…],…}`.
    DESCRIBE_LOG = 200960:            SuperUser,    Never,       Read,    [throttled];
    /// Verifies a segment's records up to a log position. Header: base, seed, end. Response:
    /// JSON `{"bytes":…,"parts":[SHA-256,…]}`, or QUERY_NOT_FOUND if the segment is gone.
    CHECK_SEGMENT = 200961:           SuperUser,    Never,       Read,    [throttled];
    /// Reads at most 4 MiB of a segment. Header: base, seed, offset, bytes.
    READ_SEGMENT = 200962:            SuperUser,    Never,       Read,    [throttled];
    /// Names the workers of a group that get no new job. Body: `DrainList`.
    DRAIN_WORKERS = 200907:           SuperUser,    Never,       Exempt,  [];
    /// Counts the messages that removing the broker would lose. Response: `LeftBody`.
    // The operator removes a broker that reports no messages.
    COUNT_LEFT = 200906:              SuperUser,    Never,       Put,     [];
}
