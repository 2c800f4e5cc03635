//! The table of the broker's keys.

use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use super::syntax::{
    DEFAULT_DELAY_LEVELS, URL_FORMS, are_peers, delay_levels_ms, is_endpoint, is_name, is_url,
};
use crate::address;
use crate::config::key::Allowed::{
    self, Any, Bool, Number, Numbers, OneOf, Text, Unsigned, ZeroOr,
};
use crate::config::key::{DAY, GIB, KIB, MIB, MINUTE, PATH, PORT, SECOND, keys};

pub(super) const LOG_BYTES_MAX: i64 = 1 << 60;
/// Leaves space for headers and properties in a frame of 16 MiB.
pub(super) const MESSAGE_BYTES_MAX: i64 = 15 * MIB;
/// This many entries fit into the largest body of a batch request.
const BATCH_ENTRIES_MAX: i64 = 16_384;
const UNFINISHED_MAX: i64 = waybill_protocol::internal::unfinished::MAX_JOBS.most();
const NAME: Allowed = Text(is_name, "1 to 127 letters, digits, '-', '_' and '.'");

keys! {
    /// The configuration of a broker. Keys that Apache's broker has keep their names.
    pub struct BrokerConfig {
        /// Whether snoozed and retrying messages count towards `popInflightMessageThreshold`.
        threshold_counts_retries: bool
    };

    /// Name of this broker. It is part of every receipt handle, so it must never change.
    broker_name: String = "brokerName", "broker-a".into(), NAME, "", Restart;
    /// Name of the broker's cluster.
    broker_cluster_name: String = "brokerClusterName", "DefaultCluster".into(), NAME, "", Restart;
    /// Host that routes announce to clients. On Kubernetes, use a stable DNS name, never a pod's
    /// address.
    broker_host: String =
        "brokerIP1", "127.0.0.1".into(), Text(is_host, "a host name or an address"), "", Restart;
    /// Address of the remoting port. `::` means all IPv6 and IPv4 addresses and also works without
    /// IPv6; `0.0.0.0` means IPv4 only.
    bind_address: IpAddr =
        "bindAddress", Ipv6Addr::UNSPECIFIED.into(), Any("an IP address"), "", Restart;
    /// Remoting port. 0 picks a free one.
    listen_port: u16 = "listenPort", 10_911, PORT, "", Restart;
    /// Port that routes announce, behind a port mapping. 0 announces the bound port.
    announced_port: u16 = "announcedPort", 0, PORT, "", Restart;
    /// Also serve the remoting port minus 2, which clients with `vipChannelEnabled` and the
    /// dashboard use.
    vip_channel_enabled: bool = "vipChannelEnabled", false, Bool, "", Restart;
    /// A further port for the same requests, for clients that expect their name server at 9876.
    /// 0: none.
    namesrv_listen_port: u16 = "namesrvListenPort", 0, PORT, "", Restart;
    /// The brokers of the cluster as `host:port`, separated by `;`. Remoting clients that use this
    /// broker as their name server get the routes of them all. The list may include this broker.
    cluster_brokers: String =
        "clusterBrokers", String::new(), Text(are_addresses, "a list of host:port"), "", Dynamic;
    /// Where a new job queue lives: with `auto` at the one broker that has the most room, and with
    /// `none` on all brokers. Queues that exist stay where they are.
    job_queue_home: String = "jobQueueHome", "none".into(), OneOf(&["none", "auto"]), "", Dynamic;
    /// The gRPC endpoint that the `waybill` command uses for sending and receiving when it is given
    /// only a broker of this cluster. Empty: port 8081 at that broker's host, if the command
    /// reaches the broker on port 10911 or 9876.
    client_endpoint: String =
        "clientEndpoint", String::new(), Text(is_address, "host:port"), "", Dynamic;
    /// PEM file with the CAs of `clusterBrokers`. Setting it makes connections to them use TLS.
    /// Without it, a broker that enforces TLS accepts any certificate from them.
    tls_client_trust_cert_path: PathBuf =
        "tlsClientTrustCertPath", PathBuf::new(), PATH, "", Dynamic;
    /// Whether new connections to the remoting port use plaintext (`disabled`), TLS (`enforcing`)
    /// or either, detected by their first byte (`permissive`). Without a certificate they use
    /// plaintext. Apache: `tls.server.mode`.
    tls_server_mode: TlsServerMode = "tlsServerMode",
        TlsServerMode::Permissive, OneOf(&["disabled", "permissive", "enforcing"]), "", Dynamic;
    /// PEM file with the certificate chain of the remoting port. New connections get a changed
    /// certificate within seconds. Apache: `tls.server.certPath`.
    tls_server_cert_path: PathBuf = "tlsServerCertPath", PathBuf::new(), PATH, "", Restart;
    /// PEM file with the unencrypted private key, reloaded with the certificate. Apache:
    /// `tls.server.keyPath`.
    tls_server_key_path: PathBuf = "tlsServerKeyPath", PathBuf::new(), PATH, "", Restart;
    /// Address of `/healthz`, `/readyz`, `/metrics` and `/config`; see `bindAddress`. Null turns
    /// the admin port off.
    admin_listen: Option<SocketAddr> = "adminListen",
        Some((Ipv6Addr::UNSPECIFIED, 10_915).into()), Any("address:port or null"), "", Restart;

    /// Require a user's signature on every request to the remoting port; see access-control.md.
    authentication_enabled: bool = "authenticationEnabled", false, Bool, "", Restart;
    /// Enforce the permissions of users, and leave administration to super users. Needs
    /// `authenticationEnabled`.
    authorization_enabled: bool = "authorizationEnabled", false, Bool, "", Dynamic;
    /// Slow the guessing of secret keys in every form of login, by the address of the socket. A
    /// guesser then also delays that user's new connections from the same address.
    strict_logins_enabled: bool = "strictLoginsEnabled", false, Bool, "", Restart;
    /// YAML file with users, secret keys and permissions, as for the sidecar; reloaded on change.
    users_file_path: String = "usersFilePath", String::new(), PATH, "", Restart;
    /// YAML file with the `accessKey` and `secretKey` of a super user of `clusterBrokers`, reloaded
    /// on change.
    broker_credentials_path: String = "brokerCredentialsPath", String::new(), PATH, "", Restart;

    /// Directory of the store. Only one process can use it at a time.
    store_path_root_dir: PathBuf = "storePathRootDir", "data".into(), PATH, "", Restart;
    /// Serve no client while this broker has lost its log; see storage.md. With `false`, it serves
    /// after any loss: its jobs are then unknown, and a repeated send runs one again.
    refuse_after_log_loss: bool = "refuseAfterLogLoss", true, Bool, "", Dynamic;
    /// The ids of lost logs that nobody will restore, as for `waybill broker accept-loss`.
    accepted_log_losses: Vec<String> =
        "acceptedLogLosses", Vec::new(), Any("a list of ids of logs"), "", Dynamic;
    /// `SYNC_FLUSH` responds once the data is on disk. `ASYNC_FLUSH`, Apache's default, responds
    /// once the operating system has it, and syncs every 500 ms.
    flush_disk_type: FlushDiskType =
        "flushDiskType", FlushDiskType::Sync, OneOf(&["SYNC_FLUSH", "ASYNC_FLUSH"]), "", Restart;
    /// Size of a log segment. Disk space for two segments is always reserved.
    mapped_file_size_commit_log: u64 =
        "mappedFileSizeCommitLog", 64 << 20, Number(MIB, GIB), "bytes", Restart;
    /// The index is checkpointed after this much log, or after 30 s. A start replays the log from
    /// the last checkpoint.
    index_checkpoint_bytes: u64 =
        "indexCheckpointBytes", 64 << 20, Number(64 * KIB, 16 * GIB), "bytes", Restart;
    /// A start verifies this much log before the last checkpoint too, in whole segments.
    verify_log_bytes_at_start: u64 =
        "verifyLogBytesAtStart", 256 << 20, Number(0, 1 << 50), "bytes", Restart;
    /// A running broker verifies all of its volume once in this time, but at most one segment a
    /// second. 0 turns that off.
    verify_log_every: u64 =
        "verifyLogEvery", 7 * 24 * 3_600_000, Number(0, 366 * 24 * 3_600_000), "ms", Dynamic;
    /// Older messages are dropped once they are finished, one segment at a time. Downtime of the
    /// broker is not counted. Unfinished ones stay, unless their topic has `--unfinished drop` or a
    /// `--retention` of its own.
    file_reserved_time: u64 = "fileReservedTime", 72, Number(1, 876_000), "hours", Dynamic;
    /// Disk usage above which finished messages are dropped early, and then sends are refused. The
    /// log may always use a twentieth of the disk. 100 lets the disk fill up.
    disk_max_used_space_ratio: u64 =
        "diskMaxUsedSpaceRatio", 75, Number(10, 100), "percent", Dynamic;
    /// Log size above which finished messages are dropped early, and then sends are refused; at
    /// least 4 segments. 0: no limit.
    log_bytes_max: u64 = "logBytesMax", 0, ZeroOr(4 * MIB, LOG_BYTES_MAX), "bytes", Dynamic;
    /// Unfinished messages at which a topic without a bound of its own refuses sends. 0: no bound.
    topic_unfinished_max: u64 =
        "topicUnfinishedMax", 0, Number(0, UNFINISHED_MAX), "messages", Dynamic;
    /// Size of the unfinished messages at which a topic without a bound of its own refuses sends.
    /// 0: no bound.
    topic_unfinished_bytes_max: u64 =
        "topicUnfinishedBytesMax", 0, Number(0, UNFINISHED_MAX), "bytes", Dynamic;
    /// Unfinished messages, dead letters and kept results at which a topic or job queue refuses
    /// sends, even if its own bound is higher. 0: no ceiling.
    topic_unfinished_ceiling: u64 =
        "topicUnfinishedCeiling", 0, Number(0, UNFINISHED_MAX), "messages", Dynamic;
    /// The same for their size, with that of the jobs' output. 0: no ceiling.
    topic_unfinished_bytes_ceiling: u64 =
        "topicUnfinishedBytesCeiling", 0, Number(0, UNFINISHED_MAX), "bytes", Dynamic;
    /// The topics and job queues that have no ceiling, separated by commas. A name that ends in `*`
    /// is a prefix.
    ceiling_exemptions: String = "ceilingExemptions", String::new(), Any("names"), "", Dynamic;

    /// Bucket or database that keeps the log, below the broker's name; see object-store.md and
    /// postgres.md. `storePathRootDir` is then a cache. Empty: the log is on the volume alone.
    object_store_url: String = "objectStoreUrl",
        String::new(), Text(is_url, URL_FORMS), "", Restart;
    /// Address of the server. Empty: the public one of the URL's cloud.
    object_store_endpoint: String = "objectStoreEndpoint",
        String::new(), Text(is_endpoint, "a server as https://host:port or http://host:port"), "",
        Restart;
    /// Region of a bucket at Amazon, Alibaba or Tencent.
    object_store_region: String = "objectStoreRegion", "us-east-1".into(), NAME, "", Restart;
    /// Puts the bucket's name before the host of `objectStoreEndpoint`, as some S3 servers demand.
    object_store_virtual_hosted: bool = "objectStoreVirtualHosted", false, Bool, "", Restart;
    /// `file` reads `objectStoreCredentialsPath`. Only `instance` lets the broker ask for the
    /// identity of its pod or machine.
    object_store_credentials: String =
        "objectStoreCredentials", "file".into(), OneOf(&["file", "instance"]), "", Restart;
    /// File or directory, such as a mounted Secret, with the credentials that stores.md lists, or
    /// the password of a database. Reloaded on change.
    object_store_credentials_path: PathBuf =
        "objectStoreCredentialsPath", PathBuf::new(), PATH, "", Restart;
    /// PEM file with the CAs of the object store.
    object_store_ca_path: PathBuf = "objectStoreCaPath", PathBuf::new(), PATH, "", Restart;
    /// What protects a commit of PostgreSQL. `standby` refuses a server without a synchronous
    /// standby. `storage`: its disk is replicated. `none`: it is one machine, without failover.
    object_store_replication: String = "objectStoreReplication",
        "standby".into(), OneOf(&["standby", "storage", "none"]), "", Restart;
    /// Most connections of the process to PostgreSQL. Unless set, it grows with
    /// `objectPutsInFlight`, up to 10.
    postgres_connections: usize = "postgresConnections", 6, Number(3, 64), "", Restart;
    /// Size of the table in PostgreSQL, with all its logs and dead rows, above which the largest
    /// topics refuse sends. All do a quarter beyond it. 0: no limit.
    postgres_bytes_max: u64 = "postgresBytesMax",
        0, ZeroOr(32 * MIB, LOG_BYTES_MAX), "bytes", Restart;
    /// Refuse to start on a PostgreSQL table without any log. Set it when the URL's host or pooler
    /// changes, as the operator does.
    postgres_logs_exist: bool = "postgresLogsExist", false, Bool, "", Restart;
    /// Time between two puts of a log, below 5 MB/s. Less lowers latency and raises the bill.
    /// With PostgreSQL, the default is 0.
    object_put_interval: u64 = "objectPutInterval", 50, Number(0, SECOND), "ms", Restart;
    /// Maximum number of concurrent puts of a log. With PostgreSQL, the default is 2.
    object_puts_in_flight: usize = "objectPutsInFlight", 8, Number(1, 64), "", Restart;
    /// Size above which a log's cache drops segments that the object store has; at least 4
    /// segments. 0: 1 GiB.
    cache_bytes_max: u64 = "cacheBytesMax", 0, ZeroOr(4 * MIB, LOG_BYTES_MAX), "bytes", Restart;
    /// Interval at which an idle log writes to the object store, to show that its owner lives.
    owner_heartbeat: u64 = "ownerHeartbeat", 1_000, Number(50, MINUTE), "ms", Restart;
    /// The brokers that host each other's logs, this one included, as `name=host:port` separated by
    /// `;`. Give all the same list, and add or remove brokers only at its end. Connections are
    /// secured like those to `clusterBrokers`.
    takeover_peers: String = "takeoverPeers",
        String::new(), Text(are_peers, "a list of up to 256 distinct name=host:port"), "", Dynamic;
    /// Time without a write after which a peer takes over a silent broker's log; at least 3
    /// `ownerHeartbeat`. 0: logs move only by hand and at shutdown.
    takeover_after: u64 = "takeoverAfter", 4_000, ZeroOr(150, DAY), "ms", Dynamic;
    /// Port at which this broker hosts the first log of `takeoverPeers`; each further log has the
    /// next port. 0, or a port in use, picks a free one.
    takeover_port: u16 = "takeoverPort", 10_920, PORT, "", Restart;
    /// Time after which a running broker that was deposed asks its peer for its log. It doubles
    /// when that repeats. 0: the log returns only at a restart or by hand.
    hand_back_after: u64 = "handBackAfter", 30_000, ZeroOr(100, DAY), "ms", Dynamic;

    /// Create a topic on first use. Apache's default is true.
    auto_create_topic_enable: bool = "autoCreateTopicEnable", false, Bool, "", Dynamic;
    /// With `autoCreateTopicEnable`, give remoting clients, tools and Apache's proxy a route for a
    /// topic that does not exist yet, as sidecars always get. Off, as in Apache, producers create
    /// it through `TBW102`.
    route_uncreated_topics: bool = "routeUncreatedTopics", false, Bool, "", Dynamic;
    /// Number of topics, of any origin, from which first use creates no more. 0: no limit, but the
    /// log and the console warn above 10,000.
    auto_create_topic_max: usize = "autoCreateTopicMax", 0, Unsigned, "", Dynamic;
    /// Message type of topics created on first use.
    auto_create_topic_message_type: String = "autoCreateTopicMessageType",
        "NORMAL".into(), OneOf(&["NORMAL", "FIFO", "DELAY", "TRANSACTION", "MIXED"]), "", Dynamic;
    /// Create a consumer group on first use. Apache's default is true.
    auto_create_subscription_group: bool = "autoCreateSubscriptionGroup", false, Bool, "", Dynamic;
    /// Start a new group of remoting consumers at offset 0 of a queue that still has its first
    /// message, as Apache does. If false, `consumeFromWhere` decides once that message is a minute
    /// old.
    new_groups_start_at_zero: bool = "newGroupsStartAtZero", true, Bool, "", Dynamic;
    /// Accept message traces in `RMQ_SYS_TRACE_TOPIC`, as `autoCreateTopicEnable` also does.
    trace_topic_enable: bool = "traceTopicEnable", false, Bool, "", Dynamic;
    /// Let remoting clients that have tracing enabled record traces.
    trace_on: bool = "traceOn", true, Bool, "", Dynamic;
    /// The region that messages and their traces name.
    region_id: String = "regionId", "DefaultRegion".into(), NAME, "", Dynamic;
    /// Mode of remoting push consumers that let the broker assign their queues, unless
    /// `mqadmin setConsumeMode` has set one.
    default_message_request_mode: String =
        "defaultMessageRequestMode", "PULL".into(), OneOf(&["PULL", "POP"]), "", Dynamic;
    /// Queues of a topic created on first use. A remoting producer may ask for fewer.
    default_topic_queue_nums: u32 = "defaultTopicQueueNums", 8, Number(1, 1_024), "", Dynamic;
    /// Maximum size of a message body; at most half a segment.
    max_message_size: usize =
        "maxMessageSize", 4 << 20, Number(1, MESSAGE_BYTES_MAX), "bytes", Dynamic;
    /// Permission of the whole broker: 2 write, 4 read, 6 both.
    broker_permission: i32 = "brokerPermission", 6, Numbers(&[0, 2, 4, 6]), "", Dynamic;
    /// Brokers that reject new messages regardless of `brokerPermission`. Deliveries, acks, delayed
    /// messages and transaction decisions continue. The operator lists draining brokers here, so
    /// all brokers can share one file.
    read_only_brokers: Vec<String> =
        "readOnlyBrokers", Vec::new(), Any("a list of broker names"), "", Dynamic;

    /// Maximum number of leases per consumer group and queue. If you set this key and not
    /// `maxRetryingMessages`, snoozed and retrying messages count too, except in job queues. 0: no
    /// limit.
    pop_inflight_message_threshold: usize =
        "popInflightMessageThreshold", 10_000, Unsigned, "", Dynamic;
    /// Number of snoozed and retrying jobs, of all groups, from which a queue that has
    /// `popInflightMessageThreshold` of them begins no new job. The default suits 1 GiB of memory.
    /// 0: no limit.
    max_retrying_messages: usize = "maxRetryingMessages", 1_200_000, Unsigned, "", Dynamic;
    /// Maximum number of schedules per job queue.
    max_schedules_per_queue: usize = "maxSchedulesPerQueue", 100_000, Unsigned, "", Dynamic;
    /// Reject a message that would create a lite topic beyond `maxLmqConsumeQueueNum`.
    enable_lmq_quota: bool = "enableLmqQuota", false, Bool, "", Dynamic;
    /// Maximum number of lite topics per parent topic, with `enableLmqQuota`.
    max_lmq_consume_queue_num: u64 = "maxLmqConsumeQueueNum", 20_000, Unsigned, "", Dynamic;
    /// Maximum number of subscriptions to lite topics per consumer group, and of its members.
    max_lite_subscription_count: usize =
        "maxLiteSubscriptionCount", 100_000, Number(1, 10_000_000), "", Dynamic;
    /// Maximum number of waiting polls and notifications per consumer group and topic. More get
    /// POLLING_FULL (`pollingFull`).
    pop_polling_size: usize = "popPollingSize", 100_000, Number(1, 1 << 20), "", Dynamic;
    /// Maximum number of waiting polls and notifications in the whole broker.
    max_pop_polling_size: usize = "maxPopPollingSize", 100_000, Number(1, 1 << 24), "", Dynamic;
    /// Maximum number of entries in a batch of acks or of invisible durations. A longer batch is
    /// rejected as a whole (MESSAGE_ILLEGAL).
    batch_max_entries: usize = "batchMaxEntries", 1_024, Number(1, BATCH_ENTRIES_MAX), "", Dynamic;
    /// Time without a heartbeat after which a client is forgotten.
    channel_expired_timeout: u64 =
        "channelExpiredTimeout", 120_000, Number(SECOND, DAY), "ms", Restart;
    /// The broker releases a client's renewed leases when no sidecar has vouched for it for this
    /// long. Leases with renewal off, leases whose duration the client chose, and those of clients
    /// without a Waybill sidecar last until their deadlines. 0: never.
    client_gone_after: u64 = "clientGoneAfter", 30_000, ZeroOr(3 * SECOND, DAY), "ms", Restart;

    /// Maximum lateness of a delayed message, which is never early. Due messages move to their
    /// queues at multiples of half this time; the other half is for the work. A backlog does not
    /// hold up messages that are due now.
    timer_precision_ms: u64 = "timerPrecisionMs", 1_000, Number(1, MINUTE), "ms", Restart;
    /// Maximum delay. A longer one is rejected with MESSAGE_ILLEGAL, or ILLEGAL_DELIVERY_TIME over
    /// gRPC. The sidecar's `maxDelayTimeMills` (24 h) is checked first. Delay levels are always
    /// accepted.
    timer_max_delay_sec: u64 =
        "timerMaxDelaySec", 3 * 86_400, Number(1, 10 * 365 * 86_400), "s", Dynamic;
    /// Delays of the levels that remoting producers choose, starting at level 1. A higher level
    /// gets the last. Retries of remoting consumers that pull start at level 3, unless their group
    /// has its own delays.
    message_delay_level: String = "messageDelayLevel", DEFAULT_DELAY_LEVELS.into(),
        Text(|text| delay_levels_ms(text).is_some(), "durations such as 1s 5m 2h 1d"), "", Dynamic;

    /// Time until the first transaction check of a half message. A message can override it with
    /// `orphaned_transaction_recovery_duration`.
    transaction_time_out: u64 = "transactionTimeOut", 6_000, Number(1, DAY), "ms", Restart;
    /// Interval between the checks of one transaction.
    transaction_check_interval: u64 =
        "transactionCheckInterval", 30_000, Number(1, DAY), "ms", Restart;
    /// Checks after which an undecided transaction is rolled back. Its message is kept in the topic
    /// `TRANS_CHECK_MAX_TIME_TOPIC`, logged, and counted in
    /// `waybill_broker_transactions_given_up_total`. Unlike in Apache's broker, a check is not
    /// counted while no producer is connected.
    transaction_check_max: u32 = "transactionCheckMax", 15, Number(1, 1_000), "", Restart;
    /// Age at which a transaction is rolled back likewise, even if no producer could be reached.
    transaction_give_up_after: u64 =
        "transactionGiveUpAfter", 3 * 86_400_000, Number(SECOND, 30 * DAY), "ms", Restart;

    /// Time that a stopping broker waits for requests in progress.
    shutdown_grace_seconds: u64 = "shutdownGraceSeconds", 10, Number(0, 3_600), "s", Restart;
}

/// The moment at which a send, a pop or an ack is answered.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum FlushDiskType {
    /// Once the data is on disk (`fdatasync`). The default.
    #[serde(rename = "SYNC_FLUSH")]
    Sync,
    /// Once the operating system has the data; synced every 500 ms. Apache's default.
    #[serde(rename = "ASYNC_FLUSH")]
    Async,
}

/// The connections that the remoting port accepts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum TlsServerMode {
    /// Plaintext only.
    Disabled,
    /// Plaintext, and TLS if there is a certificate. The first byte decides.
    Permissive,
    /// TLS only.
    Enforcing,
}

/// Clients must be able to parse the host in a route.
fn is_host(host: &str) -> bool {
    address::check(&address::with_port(host, 1)).is_ok()
}

fn is_address(text: &str) -> bool {
    text.is_empty() || address::check(text).is_ok()
}

fn are_addresses(list: &str) -> bool {
    crate::config::sidecar::addresses(list).iter().all(|one| address::check(one).is_ok())
}
