//! The table of the sidecar's keys.

use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use crate::address;
use crate::config::key::Allowed::{self, Any, Bool, Number, OneOf, Text};
use crate::config::key::{DAY, HOUR, KIB, MIB, MINUTE, PATH, PORT, SECOND, keys};

/// Default of `receiptHandleMaxNum`.
pub const DEFAULT_MAX_HANDLES: u32 = 1_200_000;

/// Default of `receiptHandleMaxNumPerClient`.
pub const DEFAULT_MAX_HANDLES_PER_CLIENT: u32 = 100_000;

/// Maximum number of receipt handles that a sidecar can address.
pub const MAX_HANDLES: u32 = 1 << 24;

/// The treatment of open leases when the sidecar stops.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ShutdownPolicy {
    /// Clients keep their leases until they expire.
    Leave,
    /// The leases are released.
    Release,
}

/// The destination of the metrics that gRPC clients can export over OTLP.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum MetricCollectorMode {
    /// Clients export nothing.
    Off,
    /// The collector at `metricCollectorAddress`.
    On,
    /// The client's own endpoint.
    Proxy,
}

fn optional_address(text: &str) -> bool {
    text.is_empty() || address::check(text).is_ok()
}

/// Whether `text` lists one or more `host:port`.
fn address_list(text: &str) -> bool {
    let addresses = super::addresses(text);
    !addresses.is_empty() && addresses.iter().all(|address| address::check(address).is_ok())
}

fn access_address(text: &str) -> bool {
    text.is_empty()
        || address::check(text).is_ok()
        || address::check(&address::with_port(text, 1)).is_ok()
}

const IP_ADDRESS: Allowed = Text(|text| text.parse::<IpAddr>().is_ok(), "an IP address");
const ANY_COUNT: Allowed = Number(1, 1_000_000);
/// A number of receipt handles.
const HANDLES: Allowed = Number(1, MAX_HANDLES as i64);
/// Zero or less disables the check, as in Apache's proxy.
const LIMIT: Allowed = Number(-1, i32::MAX as i64);

keys! {
    /// The configuration of a sidecar. Keys that Apache's proxy has keep their names.
    pub struct Config {
        /// Whether the file sets `backendRequestTimeoutMillis`, be it to the default.
        sets_request_timeout: bool
    };

    /// Name servers or Waybill brokers that supply routes; all are queried. Separate several
    /// `host:port` with `;` or `,`, and put an IPv6 address in brackets.
    namesrv_addr: String =
        "namesrvAddr", "".into(), Text(address_list, "at least one host:port"), "", Dynamic;
    /// Cluster to query about a consumer group when none of its topics is known.
    cluster_name: String =
        "rocketMQClusterName", "DefaultCluster".into(), Any("a name"), "", Dynamic;
    /// Address of the gRPC port. `::` means all IPv6 and IPv4 addresses and also works without
    /// IPv6; `0.0.0.0` means IPv4 only.
    grpc_server_host: String = "grpcServerHost", "::".into(), IP_ADDRESS, "", Restart;
    /// Port for gRPC clients, both TLS and plaintext. 0 picks a free one.
    grpc_server_port: i64 = "grpcServerPort", 8081, PORT, "", Restart;
    /// Port for remoting clients at `grpcServerHost`, both TLS and plaintext. -1 turns it off, and
    /// 0 picks a free one. Apache's default is 8080, which applications often use themselves.
    remoting_listen_port: i64 = "remotingListenPort", -1, Number(-1, 65_535), "", Restart;
    /// Address that routes announce to remoting clients, such as that of a load balancer. Empty:
    /// the address at which the client's connection arrived.
    remoting_access_addr: String =
        "remotingAccessAddr", "".into(), Text(access_address, "a host or host:port"), "", Dynamic;
    /// Address of the admin port (health, metrics, effective configuration); see `grpcServerHost`.
    admin_server_host: String = "adminServerHost", "::".into(), IP_ADDRESS, "", Restart;
    /// Admin port. 0 picks a free one.
    admin_server_port: i64 = "adminServerPort", 8082, PORT, "", Restart;

    /// Without `tlsCertPath`, serve TLS with a self-signed certificate generated at start. The
    /// official clients accept it.
    tls_test_mode_enable: bool = "tlsTestModeEnable", true, Bool, "", Restart;
    /// PEM file with the certificate chain, reloaded on change. Empty: see `tlsTestModeEnable`.
    tls_cert_path: String = "tlsCertPath", "".into(), PATH, "", Restart;
    /// PEM file with the unencrypted private key, reloaded on change.
    tls_key_path: String = "tlsKeyPath", "".into(), PATH, "", Restart;
    /// Interval between checks for a new certificate.
    tls_cert_watch_interval_ms: i64 =
        "tlsCertWatchIntervalMs", HOUR, Number(SECOND, DAY), "ms", Restart;
    /// Time limit for a new connection to finish the TLS handshake and send the HTTP/2 preface.
    tls_handshake_timeout_ms: i64 =
        "tlsHandshakeTimeoutMillis", 10 * SECOND, Number(100, 5 * MINUTE), "ms", Restart;

    /// Require credentials from every client; see access-control.md.
    authentication_enabled: bool = "authenticationEnabled", false, Bool, "", Restart;
    /// Enforce the permissions of users. Needs `authenticationEnabled`.
    authorization_enabled: bool = "authorizationEnabled", false, Bool, "", Dynamic;
    /// Slow the guessing of secret keys in every form of login, by the address of the socket. A
    /// guesser then also delays that user's new connections from the same address.
    strict_logins_enabled: bool = "strictLoginsEnabled", false, Bool, "", Restart;
    /// YAML file with users, secret keys and permissions, reloaded on change.
    users_file_path: String = "usersFilePath", "".into(), PATH, "", Restart;

    /// Serve the JSON calls for jobs on the port of gRPC clients.
    http_enable: bool = "httpEnable", true, Bool, "", Dynamic;
    /// Let those calls create, change, pause, move and delete job queues while authorization is
    /// off, for every caller. `waybill standalone` turns this on if it listens on loopback.
    queue_management_enabled: bool = "queueManagementEnabled", false, Bool, "", Dynamic;
    /// Public host names, separated by commas, under which local callers and browsers may make
    /// those calls while authentication is off.
    http_allowed_hosts: String = "httpAllowedHosts", "".into(), Any("host names"), "", Dynamic;
    /// Maximum number of client connections, apart from spare ones. A further one displaces a
    /// waiting HTTP call of the user with the most connections, or is closed.
    grpc_max_connections: i64 = "grpcMaxConnections", 10_000, ANY_COUNT, "", Restart;
    /// Accept an eighth more connections, for other users and for short calls such as acks. This
    /// always applies while `grpcMaxConnections` has its default.
    grpc_spare_connections_enable: bool = "grpcSpareConnectionsEnable", false, Bool, "", Restart;
    /// Maximum number of concurrent TLS handshakes. More wait.
    tls_max_concurrent_handshakes: i64 = "tlsMaxConcurrentHandshakes", 256, ANY_COUNT, "", Restart;
    /// Accept a load balancer's PROXY protocol header, version 1 or 2. Its client address serves
    /// for logs, for `bornHost` and, without `strictLoginsEnabled`, to count wrong keys.
    proxy_protocol_enable: bool = "proxyProtocolEnable", true, Bool, "", Restart;
    /// Maximum number of concurrent calls per connection.
    grpc_max_concurrent_calls_per_connection: i64 =
        "grpcMaxConcurrentCallsPerConnection", 10_000, ANY_COUNT, "", Restart;
    /// Maximum size of a request.
    grpc_max_inbound_message_size: i64 =
        "grpcMaxInboundMessageSize", 130 * MIB, Number(KIB, 1_024 * MIB), "bytes", Restart;
    /// Idle time after which a connection is pinged. It is closed without a reply within 20 s.
    grpc_client_idle_time_ms: i64 =
        "grpcClientIdleTimeMills", 30 * SECOND, Number(5 * SECOND, DAY), "ms", Restart;
    /// Time limit for draining after SIGTERM. No new messages are delivered. Clients can
    /// acknowledge for three quarters of this time; the rest is for calls in progress.
    grpc_shutdown_time_seconds: i64 = "grpcShutdownTimeSeconds", 10, Number(0, 3_600), "s", Dynamic;
    /// Time after SIGTERM during which the sidecar still serves but reports not ready, so that load
    /// balancers notice. Adds to `grpcShutdownTimeSeconds`. Not needed inside an application's pod.
    shutdown_notice_seconds: i64 = "shutdownNoticeSeconds", 0, Number(0, 3_600), "s", Dynamic;
    /// Treatment of leases that are open after draining. `leave`: clients keep them until they
    /// expire and can acknowledge through another sidecar. `release`: the messages are redelivered
    /// at once, which suits clients that stop with the sidecar.
    shutdown_policy: ShutdownPolicy =
        "shutdownPolicy", ShutdownPolicy::Leave, OneOf(&["leave", "release"]), "", Dynamic;
    /// Announce the port that the client used in routes, instead of `grpcServerPort`.
    use_endpoint_port_from_request: bool = "useEndpointPortFromRequest", false, Bool, "", Dynamic;

    /// Maximum size of a message body. 0 or less: not checked here.
    max_message_size: i64 = "maxMessageSize", 4 * MIB, LIMIT, "bytes", Dynamic;
    /// Reject messages with an empty body.
    enable_message_body_empty_check: bool = "enableMessageBodyEmptyCheck", true, Bool, "", Dynamic;
    /// Maximum total size of a message's user properties, tag and keys. 0 or less: not checked
    /// here.
    max_user_property_size: i64 = "maxUserPropertySize", 16 * KIB, LIMIT, "bytes", Dynamic;
    /// Maximum number of user properties per message. 0 or less: not checked here.
    user_property_max_num: i64 = "userPropertyMaxNum", 128, LIMIT, "", Dynamic;
    /// The name of a message group must be shorter than this. 0 or less: not checked here.
    max_message_group_size: i64 = "maxMessageGroupSize", 64, LIMIT, "bytes", Dynamic;
    /// Maximum delay of a message. 0 or less: not checked here.
    max_delay_time_ms: i64 = "maxDelayTimeMills", DAY, Number(-1, 10 * 365 * DAY), "ms", Dynamic;
    /// Maximum time until the first transaction check that a client may request. 0 or less: not
    /// checked here.
    max_transaction_recovery_seconds: i64 =
        "maxTransactionRecoverySecond", 3_600, LIMIT, "s", Dynamic;
    /// Reject messages whose type differs from the topic's.
    enable_topic_message_type_check: bool = "enableTopicMessageTypeCheck", true, Bool, "", Dynamic;

    /// Setting for producers: attempts per send.
    grpc_client_producer_max_attempts: i64 =
        "grpcClientProducerMaxAttempts", 3, Number(1, 100), "", Dynamic;
    /// Setting for producers: initial backoff between attempts.
    grpc_client_producer_backoff_initial_ms: i64 =
        "grpcClientProducerBackoffInitialMillis", 10, Number(1, HOUR), "ms", Dynamic;
    /// Setting for producers: maximum backoff between attempts.
    grpc_client_producer_backoff_max_ms: i64 =
        "grpcClientProducerBackoffMaxMillis", SECOND, Number(1, HOUR), "ms", Dynamic;
    /// Setting for producers: factor by which the backoff grows.
    grpc_client_producer_backoff_multiplier: i64 =
        "grpcClientProducerBackoffMultiplier", 2, Number(1, 100), "", Dynamic;

    /// Minimum duration of a long poll.
    grpc_client_consumer_min_long_polling_timeout_ms: i64 =
        "grpcClientConsumerMinLongPollingTimeoutMillis",
        5 * SECOND, Number(0, 10 * MINUTE), "ms", Dynamic;
    /// Maximum duration of a long poll.
    grpc_client_consumer_max_long_polling_timeout_ms: i64 =
        "grpcClientConsumerMaxLongPollingTimeoutMillis",
        20 * SECOND, Number(0, 10 * MINUTE), "ms", Dynamic;
    /// Maximum number of messages per receive.
    grpc_client_consumer_long_polling_batch_size: i64 =
        "grpcClientConsumerLongPollingBatchSize", 32, Number(1, 32), "", Dynamic;
    /// Jobs that each push or POP consumer of this sidecar runs at once. It gets that many slots,
    /// or its group's number if that is lower. 0: unknown.
    consumer_concurrency: i64 = "consumerConcurrency", 0, Number(0, 65_535), "", Dynamic;
    /// A long poll ends this long before the call's deadline, so the response arrives in time.
    long_polling_reserve_time_ms: i64 =
        "longPollingReserveTimeInMillis", 100, Number(0, 10 * SECOND), "ms", Dynamic;
    /// Minimum invisible duration that a receive may request.
    min_invisible_time_ms_for_recv: i64 =
        "minInvisibleTimeMillsForRecv", 10 * SECOND, Number(0, DAY), "ms", Dynamic;
    /// Maximum invisible duration that a client may request.
    max_invisible_time_ms: i64 =
        "maxInvisibleTimeMills", 12 * HOUR, Number(SECOND, 365 * DAY), "ms", Dynamic;

    /// Renew leases for as long as a client works on the messages, if the client requests it or
    /// pops through the remoting port.
    enable_proxy_auto_renew: bool = "enableProxyAutoRenew", true, Bool, "", Dynamic;
    /// Renew leases of gRPC clients. If false, their leases last for the group's
    /// `consumeTimeoutMinute` instead.
    enable_grpc_channel_receipt_handle_renew: bool =
        "enableGrpcChannelReceiptHandleRenew", true, Bool, "", Dynamic;
    /// Initial invisible duration of leases that are renewed.
    default_invisible_time_ms: i64 =
        "defaultInvisibleTimeMills", MINUTE, Number(SECOND, DAY), "ms", Dynamic;
    /// A lease is renewed this long before its deadline.
    renew_ahead_time_ms: i64 = "renewAheadTimeMillis", 10 * SECOND, Number(0, HOUR), "ms", Dynamic;
    /// Maximum time that a client may work on a message before it is redelivered. Time in the
    /// client's own buffer is not counted.
    renew_max_time_ms: i64 = "renewMaxTimeMillis", 3 * HOUR, Number(0, 365 * DAY), "ms", Dynamic;
    /// Consecutive failed renewals after which a lease is no longer renewed. Those that a Waybill
    /// broker misses because it is away or overloaded do not count.
    max_renew_retry_times: i64 = "maxRenewRetryTimes", 3, Number(0, 1_000), "", Dynamic;
    /// Delay before the messages of a departed client are redelivered. Up to the default, it is
    /// skipped if the worker is certainly dead.
    invisible_time_ms_when_clear: i64 =
        "invisibleTimeMillisWhenClear", SECOND, Number(0, HOUR), "ms", Dynamic;
    /// Maximum number of receipt handles tracked for all clients. Beyond it, the leases with the
    /// latest deadlines are left to expire: they are neither renewed nor released when their client
    /// departs. This is logged.
    receipt_handle_max_num: i64 =
        "receiptHandleMaxNum", i64::from(DEFAULT_MAX_HANDLES), HANDLES, "", Dynamic;
    /// Like `receiptHandleMaxNum`, per client.
    receipt_handle_max_num_per_client: i64 = "receiptHandleMaxNumPerClient",
        i64::from(DEFAULT_MAX_HANDLES_PER_CLIENT), HANDLES, "", Dynamic;
    /// Time without activity after which a client is forgotten.
    channel_expired_timeout_ms: i64 =
        "channelExpiredTimeout", 120 * SECOND, Number(SECOND, DAY), "ms", Dynamic;

    /// Whether gRPC clients export their own metrics over OTLP: to `metricCollectorAddress` (`on`),
    /// or to their endpoint (`proxy`), where a gateway must route them to a collector.
    metric_collector_mode: MetricCollectorMode = "metricCollectorMode",
        MetricCollectorMode::Off, OneOf(&["off", "on", "proxy"]), "", Dynamic;
    /// Address of an OTLP/gRPC collector, as clients reach it.
    metric_collector_address: String =
        "metricCollectorAddress", "".into(), Text(optional_address, "host:port"), "", Dynamic;

    /// Combine up to 32 simultaneous sends of normal messages into one request, and one queue.
    enable_batch_send: bool = "enableBatchSend", true, Bool, "", Dynamic;
    /// Send acks in batches to brokers that report a result per entry.
    enable_batch_ack: bool = "enableBatchAck", false, Bool, "", Dynamic;
    /// Send changes of invisible durations in batches. Brokers without support get single requests.
    enable_batch_change_invisible_time: bool =
        "enableBatchChangeInvisibleTime", false, Bool, "", Dynamic;
    /// Maximum number of entries per batch of acks or changes. A broker's lower limit is respected.
    batch_change_invisible_time_max_num: i64 =
        "batchChangeInvisibleTimeMaxNum", 1_024, Number(1, 10_000), "", Dynamic;
    /// Time until batches are tried again on a broker without support. A new connection also
    /// triggers a try.
    batch_probe_interval_ms: i64 =
        "batchProbeIntervalMillis", 10 * MINUTE, Number(SECOND, 365 * DAY), "ms", Dynamic;

    /// Age at which a cached route is dropped if it cannot be refreshed.
    topic_route_service_cache_expired_seconds: i64 =
        "topicRouteServiceCacheExpiredSeconds", 300, Number(1, 86_400), "s", Dynamic;
    /// Age at which a cached route is refreshed on use.
    topic_route_service_cache_refresh_seconds: i64 =
        "topicRouteServiceCacheRefreshSeconds", 20, Number(1, 86_400), "s", Dynamic;
    /// Maximum number of cached routes.
    topic_route_service_cache_max_num: i64 =
        "topicRouteServiceCacheMaxNum", 20_000, ANY_COUNT, "", Restart;
    /// Age at which cached topic settings are dropped if they cannot be refreshed.
    topic_config_cache_expired_seconds: i64 =
        "topicConfigCacheExpiredSeconds", 300, Number(1, 86_400), "s", Dynamic;
    /// Age at which cached topic settings are refreshed on use.
    topic_config_cache_refresh_seconds: i64 =
        "topicConfigCacheRefreshSeconds", 5, Number(1, 86_400), "s", Dynamic;
    /// Maximum number of topics with cached settings.
    topic_config_cache_max_num: i64 = "topicConfigCacheMaxNum", 20_000, ANY_COUNT, "", Restart;
    /// Age at which cached group settings are dropped if they cannot be refreshed.
    subscription_group_config_cache_expired_seconds: i64 =
        "subscriptionGroupConfigCacheExpiredSeconds", 300, Number(1, 86_400), "s", Dynamic;
    /// Age at which cached group settings are refreshed on use.
    subscription_group_config_cache_refresh_seconds: i64 =
        "subscriptionGroupConfigCacheRefreshSeconds", 3, Number(1, 86_400), "s", Dynamic;
    /// Maximum number of consumer groups with cached settings.
    subscription_group_config_cache_max_num: i64 =
        "subscriptionGroupConfigCacheMaxNum", 20_000, ANY_COUNT, "", Restart;

    /// Use TLS for new connections to brokers and name servers. Connections of clients are not
    /// affected. Apache: `tls.enable`.
    tls_enable: bool = "tlsEnable", false, Bool, "", Dynamic;
    /// PEM file with the CAs of brokers, reloaded on change. A broker's certificate must match the
    /// name or address used to reach it. Empty: accept any certificate, like Apache's clients.
    tls_client_trust_cert_path: String = "tlsClientTrustCertPath", "".into(), PATH, "", Dynamic;
    /// YAML file with the `accessKey` and `secretKey` of a super user, for brokers with access
    /// control; reloaded on change.
    broker_credentials_path: String = "brokerCredentialsPath", "".into(), PATH, "", Restart;
    /// Time limit for connecting to a broker.
    backend_connect_timeout_ms: i64 =
        "backendConnectTimeoutMillis", 1_500, Number(10, MINUTE), "ms", Restart;
    /// Time limit for a broker's response, except for long polls. A value that you set is exact.
    /// Without one, the limit grows by up to 7 s a write while a broker's disk is slow.
    backend_request_timeout_ms: i64 =
        "backendRequestTimeoutMillis", 2 * SECOND, Number(10, 10 * MINUTE), "ms", Dynamic;
    /// Maximum number of requests in flight per broker. More are rejected as busy.
    backend_max_in_flight_requests: i64 =
        "backendMaxInFlightRequests", 65_536, ANY_COUNT, "", Restart;
    /// Maximum number of unbatched acks and changes in flight per broker. More wait.
    backend_fallback_concurrency: i64 =
        "backendFallbackConcurrency", 256, Number(1, 10_000), "", Dynamic;
    /// Maximum size of a frame from a broker. A larger one closes the connection.
    backend_max_frame_size: i64 =
        "backendMaxFrameSize", 160 * MIB, Number(MIB, 1_024 * MIB), "bytes", Restart;
}
