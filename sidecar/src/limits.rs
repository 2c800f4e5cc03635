//! The sidecar's fixed limits. Adjustable limits are configuration keys.
//!
//! Lengths are in bytes and times in milliseconds, unless the name says otherwise.

use std::time::Duration;

use waybill_protocol::internal::members::HEARTBEAT_PERIOD_MS;
use waybill_protocol::internal::sessions::NEWS_PERIOD_MS;

/// Maximum messages per SendMessage. The 4 MiB of a batch in Apache's broker cannot have so many.
pub const SEND_MESSAGES: usize = 32 * 1_024;

/// Messages per pop in RocketMQ's protocol.
pub const POP_MESSAGES: i32 = 32;
/// Maximum encoded size of the messages of one request to a broker, which must fit into a frame.
pub const SEND_BATCH_BYTES: usize = waybill_protocol::remoting::DEFAULT_MAX_FRAME - 4_096;
/// Longest filter expression.
pub const FILTER_BYTES: usize = 16_384;
/// Longest attempt id of a receive.
pub const ATTEMPT_ID_BYTES: usize = 512;
/// Maximum entries per AckMessage.
pub const ACK_ENTRIES: usize = 4_096;
/// Maximum size of a decompressed body if `maxMessageSize` is unlimited.
pub const BODY_BYTES_MAX: usize = 64 << 20;
/// Longest receipt handle: eight numbers and the name of a broker.
pub const HANDLE_BYTES: usize = 512;

/// Largest request of KEDA, whose triggers may carry certificates.
pub const TRIGGER_BYTES: usize = 64 << 10;
/// Maximum open calls of KEDA. Each trigger keeps two streams open.
pub const SCALER_CALLS: usize = 2_048;
/// The time for a broker to count a group's jobs.
pub const COUNT_TIMEOUT: Duration = Duration::from_secs(3);
/// A call stops waiting for a slow disk this long before its client's deadline.
pub const RESPONSE_TIME: Duration = Duration::from_millis(500);

/// Longest client id.
pub const CLIENT_ID_BYTES: usize = 255;
/// Maximum endpoint addresses per request. The response repeats them for every queue.
pub const ENDPOINT_ADDRESSES: usize = 32;
/// Longest host in the endpoints of a request.
pub const ENDPOINT_HOST_BYTES: usize = 255;
/// Maximum queues per response, and maximum writable queues per topic.
pub const ROUTE_QUEUES: usize = 16_384;
/// Maximum writable queues per topic on one broker.
pub const BROKER_QUEUES: usize = 4_096;
/// Maximum distinct broker name conflicts that are logged.
pub const DUPLICATE_NAMES_LOGGED: usize = 1_024;

/// Maximum registered clients.
pub const CLIENTS: usize = 20_000;
/// Maximum clients that call without settings or have just left.
pub const UNREGISTERED_CLIENTS: usize = 2 * CLIENTS;
/// Maximum consumer groups shown by `/config`.
pub const GROUPS_SHOWN: usize = 1_000;
/// Maximum size of a client's settings, which stay in memory while it is registered.
pub const SETTINGS_BYTES: usize = 128 * 1024;
/// Idle time after which settings are resent, since proxies may close a stream idle for a minute.
pub const TELEMETRY_KEEPALIVE: Duration = Duration::from_secs(40);
/// Maximum commands queued per telemetry stream.
pub const TELEMETRY_QUEUE: usize = 16;
/// Inactivity after which a client whose telemetry stream closed is lost. Clients reopen the stream
/// after a second.
pub const STREAM_CLOSED_GRACE_MS: i64 = 5_000;
/// The time that a session has to open its next stream.
pub const SESSION_GRACE_MS: i64 = 4_000;
/// Interval between comments on a session's stream, since proxies close one that is idle.
pub const SESSION_KEEPALIVE: Duration = Duration::from_secs(30);
/// The age at which the stream of a session with jobs gets a ping, if it has asked for pings.
pub const SESSION_PING_AFTER: Duration = Duration::from_secs(3);
/// Interval between questions about sessions to a broker that fails, or does not wait for news.
pub const SESSION_SYNC_PERIOD: Duration = Duration::from_millis(NEWS_PERIOD_MS);
/// Time in which sessions gather for one request to a broker.
pub const SESSION_GATHERING: Duration = Duration::from_millis(20);
/// The time for which a session is followed after its last use, which covers its release.
pub const SESSION_FOLLOWED_FOR: Duration = Duration::from_secs(10);
/// The most queues that one call of a worker names.
pub const SESSION_QUEUES: usize = 1_024;
/// Inactivity after which a client that works without a telemetry stream is lost. Clients send
/// heartbeats every ten seconds.
pub const STREAMLESS_GRACE_MS: i64 = 15_000;
/// A call this long after the telemetry stream closed shows that the client works without one.
pub const STREAMLESS_AFTER_MS: i64 = 1_000;
/// Time a consumer must poll without settings before they are inferred.
pub const IMPLICIT_SETTINGS_AFTER_MS: i64 = 5_000;
/// Time after a client's termination during which its calls count as stragglers.
pub const TERMINATION_GRACE_MS: i64 = 5_000;
/// Time a consumer's first receive waits for settings that it may have overtaken.
pub const SETTINGS_WAIT: Duration = Duration::from_secs(1);
/// A gap this long between departure scans means that the sidecar stalled, not its clients.
pub const STALL_THRESHOLD_MS: i64 = 30_000;
/// The same for `waybill work` and sessions, which depart sooner.
pub const SHORT_STALL_MS: i64 = 3_000;
/// Interval between scans for departed clients.
pub const DEPARTURE_SCAN_MS: u64 = 500;
/// Lower bound of the liveness report interval, which is a third of the broker's `clientGoneAfter`.
pub const VOUCH_PERIOD_MIN: Duration = Duration::from_secs(1);
/// Upper bound of the liveness report interval.
pub const VOUCH_PERIOD_MAX: Duration = Duration::from_millis(HEARTBEAT_PERIOD_MS.unsigned_abs());
/// Timeout for discovering new brokers before a liveness report goes to the known ones.
pub const VOUCH_LOOKUP: Duration = Duration::from_millis(500);
/// Timeout of a liveness report.
pub const VOUCH_TIMEOUT: Duration = Duration::from_secs(2);
/// Time after which a liveness report is repeated if a broker did not respond.
pub const VOUCH_RETRY: Duration = Duration::from_secs(2);
/// Time for which one broker's answer about a client waits for those of the others.
pub const OTHER_ANSWERS: Duration = Duration::from_millis(400);
/// Time after a connection failure in which no departures are reported to that broker. A client may
/// have moved to a sidecar that is still reconnecting.
pub const RECONNECT_GRACE: Duration = Duration::from_secs(5);
/// Interval between confirmations of deliveries, which let other sidecars adopt their leases.
pub const CONFIRM_PERIOD: Duration = Duration::from_millis(250);
/// Interval between samples of the members' states. It shares its wake-ups with the confirmations.
pub const MEMBER_SAMPLE_PERIOD: Duration = CONFIRM_PERIOD;
/// Maximum deliveries per confirmation.
pub const DELIVERIES_PER_CONFIRMATION: usize = 4_096;
/// Maximum clients per liveness request; brokers accept 10,000.
pub const CLIENTS_PER_VOUCH: usize = 10_000;
/// Interval between checks for users with a wrong secret key.
pub const WRONG_KEYS_CHECK: Duration = Duration::from_secs(1);
/// Interval at which an unchanged report of such users is repeated.
pub const WRONG_KEYS_REPEAT: Duration = Duration::from_secs(10);

/// Maximum queued transaction checks. Brokers repeat dropped checks.
pub const CHECKS_QUEUED: usize = 1_024;
/// Maximum message bytes of checks waiting for busy producers. [`CHECKS_QUEUED`] also applies per
/// topic.
pub const CHECK_BYTES_QUEUED: usize = 64 << 20;
/// Interval between retries of a waiting check.
pub const CHECK_RETRY_INTERVAL: Duration = Duration::from_millis(10);
/// Time after which a waiting check is dropped.
pub const CHECK_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum producers tried per transaction check.
pub const PRODUCERS_TRIED: usize = 16;
/// Maximum interval between producer announcements.
pub const ANNOUNCE_PERIOD: Duration = Duration::from_secs(10);
/// Time to collect producer changes before announcing them.
pub const ANNOUNCE_DEBOUNCE: Duration = Duration::from_millis(200);
/// Maximum topics per announcement, as in Apache's proxy.
pub const TOPICS_PER_ANNOUNCEMENT: usize = 100;

/// Returns the part of a memory limit that is for requests, responses and waiting callers.
#[must_use]
pub fn memory_budget(limit: usize) -> usize {
    (limit - limit / 32).saturating_sub(16 << 20).max(limit / 2)
}

/// The memory of a connection with HTTP/1.
pub const HTTP1_CONNECTION_BYTES: usize = 17 * 1024;
/// The memory of a connection with HTTP/2.
pub const HTTP2_CONNECTION_BYTES: usize = 32 * 1024;
/// The memory of a remoting client's connection, with its own connections to brokers.
pub const REMOTING_CONNECTION_BYTES: usize = 48 * 1024;
/// The memory that TLS adds to a connection.
pub const TLS_BYTES: usize = 8 * 1024;
/// The memory of a call in progress, apart from its body.
pub const CALL_BYTES: usize = 9 * 1024;

/// Returns the memory for parsing a body and encoding it for its broker, a frame at a time.
#[must_use]
pub fn copies_of(body_bytes: usize) -> usize {
    2 * body_bytes.min(waybill_protocol::remoting::DEFAULT_MAX_FRAME)
}

/// The longest wait of a large request for each of its charges.
pub const BODY_WAIT: Duration = Duration::from_secs(20);
/// The first pause before a large request goes to a busy broker again. It then doubles.
pub const BUSY_PAUSE_MIN: Duration = Duration::from_millis(50);
/// The longest such pause.
pub const BUSY_PAUSE_MAX: Duration = Duration::from_secs(1);
/// The longest wait of an HTTP response for memory.
pub const MEMORY_WAIT: Duration = Duration::from_secs(5);
/// Waiting calls of one user. Those of all users must leave a broker's connection free for acks.
pub const WAITS: usize = 22_000;
/// A stream of events about one job counts as this many waits, because it asks its broker often.
pub const FOLLOWER_WAITS: usize = 10;
/// Delay before rejecting a receive for overload, since clients retry within milliseconds.
pub const REJECTION_DELAY: Duration = Duration::from_secs(1);
/// Maximum receives delayed like that. Further ones are rejected at once.
pub const REJECTIONS_DELAYED: usize = 20_000;
/// Bytes a client may send on one stream before the sidecar reads them.
pub const HTTP2_STREAM_WINDOW: u32 = 1024 * 1024;
/// Bytes a client may send on one connection before the sidecar reads them.
pub const HTTP2_CONNECTION_WINDOW: u32 = 4 * 1024 * 1024;
/// Maximum size of a call's headers.
pub const HTTP2_HEADER_BYTES: u32 = 64 * 1024;

/// Maximum size of the head of an HTTP/1 request, and of its connection's buffers.
pub const HTTP1_BUFFER_BYTES: usize = 64 * 1024;
/// The time for the head of an HTTP/1 request, and the longest pause in the body of an HTTP call.
pub const HTTP_READ_TIMEOUT: Duration = Duration::from_secs(10);
/// The time for the whole body of an HTTP call.
pub const HTTP_BODY_TIMEOUT: Duration = Duration::from_secs(60);
/// Idle time after which an HTTP/1 connection is closed. Load balancers must close theirs first.
pub const HTTP1_IDLE_TIMEOUT: Duration = Duration::from_secs(620);
/// The longest wait of an HTTP call for the end of a job.
pub const HTTP_STATUS_WAIT_MS: u64 = 600_000;

/// Time for which a client gets one message per receive after resetting a stream.
pub const SINGLE_DELIVERY_MS: i64 = 60_000;

/// Maximum calls whose messages share a request, and therefore a queue.
pub const SENDS_PER_BATCH: usize = 32;
/// A larger message goes alone: copying it would cost more than a request of its own.
pub const BATCHED_SEND_BYTES: usize = 16 * 1024;
/// A message can join only this many of the newest open batches.
pub const SEND_BATCHES_SEARCHED: usize = 32;
/// Maximum batches in flight per broker, group and topic. Further leases queue for the next batch.
pub const BATCHES_IN_FLIGHT_PER_TARGET: usize = 4;
/// Maximum batches in flight per broker.
pub const BATCHES_IN_FLIGHT: usize = 64;
/// Maximum body size of a batch; brokers accept 4 MiB.
pub const BATCH_BODY_BYTES: usize = 2 * 1024 * 1024;
/// Limit on a message's distance from the start of its pop in a batch ack's bit set.
pub const BATCH_ACK_SPAN: i64 = 8_192;
/// Maximum queued acks and changes per broker. Further ones get TOO_MANY_REQUESTS.
pub const LEASES_WAITING_PER_BROKER: usize = 65_536;
/// Maximum queued acks and changes over all brokers.
pub const LEASES_WAITING: usize = 262_144;

/// Requests in progress per remoting connection. Reading pauses at the limit.
pub const REMOTING_REQUESTS: usize = 8_192;
/// Unwritten response bytes per remoting connection.
pub const REMOTING_RESPONSE_BYTES: usize = 64 * 1024 * 1024;
/// Bytes of a remoting request's body, unless it carries messages.
pub const REMOTING_BODY_BYTES: usize = waybill_ops::access::remoting::BODY_BYTES_MAX;
/// Consumer groups whose leases are renewed, per remoting connection.
pub const REMOTING_GROUPS: usize = 1_024;
/// Transaction checks whose broker is remembered, per remoting connection.
pub const REMOTING_CHECKS: usize = 1_024;
/// Bytes of a group name that a remoting connection remembers. Brokers accept no longer names.
pub const REMOTING_GROUP_BYTES: usize = 255;
