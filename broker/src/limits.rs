//! The broker's fixed limits. Those that Apache RocketMQ also has keep its values.

use std::time::Duration;

/// Returns the part of a memory limit that is for requests, responses and waiting callers.
///
/// The rest is for the store and for the state of jobs.
#[must_use]
pub fn memory_budget(limit: usize) -> usize {
    limit / 3 * 2
}

/// Messages per pop. Apache rejects more with INVALID_PARAMETER.
pub const POP_MAX_MESSAGES: usize = 32;
/// Payload bytes per pop response. The first message is always delivered.
pub const POP_MAX_BYTES: usize = 12 * 1024 * 1024;
/// A pop that arrives this long after its poll time ended gets POLLING_TIMEOUT without a scan.
pub const POP_LATE_MS: i64 = 500;
/// Time that a pop may spend skipping filtered messages, if its poll time is shorter.
pub const SCAN_MS_MAX: i64 = 1_000;
/// The cap on `pollTime`. Apache has none, but its clients ask for at most 20 seconds.
pub const POLL_MS_MAX: i64 = 5 * 60_000;
/// The longest invisible duration: seven days. The sidecar's own limit is 12 hours.
pub const INVISIBLE_MS_MAX: i64 = 7 * 24 * 3_600_000;
/// The longest snooze or delay of a retry.
pub const RETRY_DELAY_MS_MAX: i64 = waybill_protocol::internal::job_queue::DELAY_MAX_MS;
/// Bytes of the encoded properties of a message: the wire has a signed 16-bit length.
pub const PROPERTIES_BYTES_MAX: usize = 32_767;
/// Bytes of the JSON body of a batch request.
pub const BATCH_BODY_BYTES_MAX: usize = 4 * 1024 * 1024;
/// Messages in one SEND_BATCH_MESSAGE: their ids fill a response, and 4 MiB cannot have so many.
pub const SEND_BATCH_MAX: usize = 256 * 1024;
/// Connections that poll one topic. The remoting port accepts an eighth more.
pub const CONNECTIONS_MAX: usize = 20_000;
/// Concurrent TLS handshakes; further connections wait.
pub const HANDSHAKES_MAX: usize = 256;
/// Concurrent requests per connection. Reading pauses at the limit.
///
/// A sidecar's 20,000 long polls and 10,000 other calls must fit, or its renewals would stall.
pub const REQUESTS_PER_CONNECTION_MAX: usize = 32_768;
/// Unwritten response bytes per connection. Reading pauses at the limit.
pub const RESPONSE_BYTES_PER_CONNECTION_MAX: usize = 64 * 1024 * 1024;
/// Clients in the registry (HEART_BEAT).
pub const CLIENTS_MAX: usize = 100_000;
/// Estimated memory of the members that sidecars list. Those of a further list are inferred.
pub const MEMBER_BYTES_MAX: usize = 64 << 20;
/// Bounds of the silence after which a sidecar's members are dropped: three of its reports.
pub const MEMBER_LIST_MS: std::ops::RangeInclusive<u64> = 3_000..=30_000;
/// Clients per VOUCH_FOR_CLIENTS request.
pub const VOUCHES_PER_REQUEST_MAX: usize = 10_000;
/// Clients watched for liveness. Further clients keep their leases until they expire.
pub const WATCHED_CLIENTS_MAX: usize = 1_000_000;
/// Sidecars that vouch for one client. The least recent one is evicted.
pub const VOUCHERS_PER_CLIENT_MAX: usize = 8;
/// Groups one client may register.
pub const GROUPS_PER_CLIENT_MAX: usize = 1_024;
/// Bytes of a heartbeat, and of the body of a lock, assignment or subscription request.
pub const CLIENT_BODY_BYTES_MAX: usize = 1024 * 1024;
/// Bytes of the latest heartbeats of all clients together.
pub const HEARTBEAT_BYTES_TOTAL_MAX: usize = 256 * 1024 * 1024;
/// Bytes of the client id in a heartbeat or a queue lock.
pub const CLIENT_ID_BYTES_MAX: usize = 512;
/// Queue locks of all orderly consumers. Further queues are not granted.
pub const QUEUE_LOCKS_MAX: usize = 200_000;
/// Messages per pull. A request for more gets this many.
pub const PULL_MAX_MESSAGES: usize = 1_024;
/// Offsets that one pull passes, delivered or not.
pub const PULL_SCAN_MAX: u64 = 1_024;
/// Offsets that wait for the next pull of a broadcasting consumer.
pub const MOVED_OFFSETS_MAX: usize = 200_000;
/// The longest wait of a pull. Clients time out after 30 seconds.
pub const PULL_WAIT_MAX: Duration = Duration::from_secs(25);
/// Time limit for a client's response to a reply message or to a tool's request.
pub const CLIENT_CALL_TIMEOUT: Duration = Duration::from_secs(10);
/// Time limit for the response of another broker. Clients wait three seconds for a route.
pub const CLUSTER_CALL_TIMEOUT: Duration = Duration::from_secs(2);
/// Requests in flight to one other broker.
pub const CLUSTER_CALLS_MAX: usize = 4_096;
/// Decisions on transactions that are on their way to other brokers.
pub const FORWARDED_DECISIONS_MAX: usize = 256;
/// Producers tried for one transaction check.
pub const PRODUCERS_TRIED: usize = 16;
/// Undecided half messages; further ones are rejected.
pub const HALVES_MAX: usize = 1_000_000;
/// Transaction decisions remembered.
pub const DECISIONS_MAX: usize = 100_000;
/// Time for which a decision is remembered. Afterwards, the transaction is reported as unknown.
pub const DECISIONS_MS: i64 = 24 * 3_600_000;
/// Transaction checks per batch in the log.
pub const CHECKS_PER_BATCH: usize = 256;
/// Delayed messages moved per batch.
pub const TIMER_BATCH: usize = 1_024;
/// Additional newly due messages moved per batch while there is a backlog.
pub const TIMER_FRESH: usize = 256;
/// Messages with the same due time that a recall scans for duplicates.
pub const RECALL_SCAN_MAX: usize = 1_024;
/// Bytes that a recall reads for duplicates. The message in the handle is found directly.
pub const RECALL_BYTES_MAX: u64 = 16 * 1024 * 1024;
/// Leases per response to LIST_LEASES or VOUCH_FOR_CLIENTS.
pub const LEASE_LIST_MAX: usize = 10_000;
/// Dead letters scanned, and so at most moved, per REDRIVE_DEAD_LETTERS request.
pub const REDRIVE_SCAN_MAX: usize = 512;
/// Bytes of dead letters read per REDRIVE_DEAD_LETTERS request.
pub const REDRIVE_BYTES_MAX: usize = 8 * 1024 * 1024;
/// Messages per STORE_TRANSFERRED request. An interrupted transfer holds back this many.
pub const TRANSFER_MESSAGES_MAX: usize = 256;
/// Message bytes per STORE_TRANSFERRED request. The first message is always sent.
pub const TRANSFER_BYTES_MAX: usize = 4 * 1024 * 1024;
/// Time after which TRANSFER_MESSAGES starts no further batch. The operator waits ten seconds.
pub const TRANSFER_TIME: Duration = Duration::from_secs(4);
/// Topics named in a COUNT_LEFT response.
pub const LEFT_TOPICS_MAX: usize = 16;
/// Groups and topics per COUNT_MESSAGES response.
pub const COUNTS_MAX: usize = 10_000;
/// Messages scanned per search.
pub const QUERY_SCAN_MAX: usize = 20_000;
/// Message bytes read per search.
pub const QUERY_BYTES_MAX: usize = 64 * 1024 * 1024;
/// Matches per search; Apache's tools ask for 64.
pub const QUERY_MESSAGES_MAX: usize = 64;
/// Queue entries scanned to find a message by log position.
pub const QUERY_ENTRIES_MAX: usize = 1_000_000;
/// Parked messages of each kind scanned per search.
pub const QUERY_PARKED_MAX: usize = 2_000;
/// Dead letters scanned to find out whether a finished message was dead-lettered.
pub const QUERY_LETTERS_MAX: usize = 1_000;
/// Requests of RocketMQ's tools that run at the same time.
pub const TOOL_REQUESTS_MAX: usize = 2;
/// A tool's request that cannot start within this time gets SYSTEM_BUSY. Tools wait five seconds.
pub const TOOL_WAIT_MAX: Duration = Duration::from_secs(4);
/// Bytes of the body of a response to a tool, which must fit into a frame of 16 MiB.
pub const TOOL_RESPONSE_BYTES_MAX: usize = 16 * 1024 * 1024 - 4_096;
/// Bytes of the body of UPDATE_BROKER_CONFIG.
pub const CONFIG_CHANGE_BYTES_MAX: usize = 16 * 1024;
/// Key-value settings.
pub const SETTINGS_MAX: usize = 4_096;
/// Bytes of the namespace, of the key and of the value of a setting.
pub const SETTING_BYTES_MAX: usize = 1_024;
/// Permissions that one request of a tool sets.
pub const ACL_ENTRIES_MAX: usize = 1_000;
/// The longest wait of GET_MANAGED_USERS for a change.
pub const USERS_WAIT_MAX: Duration = Duration::from_secs(20);
/// Ledgers (consumer group on topic) in memory.
pub const LEDGERS_MAX: usize = 100_000;

/// Interval at which a receive checks whether a first send has created its topic.
pub(crate) const NEW_TOPIC_INTERVAL_MS: i64 = 100;
