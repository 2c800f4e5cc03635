//! Advice on the keys of RocketMQ's `rmq-proxy.json` that the sidecar does not have.

use crate::config::MigrationGuide;
use crate::config::broker::DEFAULT_DELAY_LEVELS;
use crate::config::rocketmq::{CLIENT_CERTIFICATES, Guard};

pub(super) static PROXY_JSON: MigrationGuide = MigrationGuide {
    file: "rmq-proxy.json",
    spellings: &[("channelExpiredTimeoutMillis", "channelExpiredTimeout")],
    guards: &[
        Guard {
            keys: &["enableACL", "aclEnable"],
            harmless: &["false"],
            remedy: "clients would not be authenticated; set authenticationEnabled, \
                     authorizationEnabled and usersFilePath instead (docs/access-control.md)",
        },
        CLIENT_CERTIFICATES,
        Guard {
            keys: &["tls.server.mode"],
            harmless: &["permissive", "disabled"],
            remedy: "a sidecar would still accept plaintext; remove the key, and restrict the \
                     network instead (docs/tls.md)",
        },
        Guard {
            keys: &["tls.client.authServer"],
            harmless: &["false"],
            remedy: "certificates of brokers would not be checked; remove the key, and set \
                     tlsClientTrustCertPath instead",
        },
        Guard {
            keys: &["messageDelayLevel"],
            harmless: &[DEFAULT_DELAY_LEVELS],
            remedy: "a sidecar has no delay levels; move the key to the brokers' file",
        },
    ],
    floors: &[],
    others: &[
        (
            &["proxyMode"],
            "not needed: a sidecar reaches its brokers over the network; \
             `waybill standalone` has both in one process",
        ),
        (
            &["brokerConfigPath"],
            "pass that file to waybill-broker --config, or to waybill standalone --broker-config",
        ),
        (
            &["proxyClusterName", "proxyName", "localServeAddr", "heartbeatSyncer*"],
            "not needed: sidecars need not know each other",
        ),
        (&["namesrvDomain", "namesrvDomainSubgroup"], "list the addresses in namesrvAddr"),
        (
            &["enableRemotingLocalProxyGrpc", "remoting*", "localProxy*"],
            "not needed: remotingListenPort and remotingAccessAddr configure the remoting port",
        ),
        (
            &["enableAclRpcHookForClusterMode"],
            "brokerCredentialsPath holds the credentials for brokers",
        ),
        (
            &["aclCache*", "userCache*"],
            "not needed: the usersFilePath file is reloaded when it changes",
        ),
        (
            &[
                "authenticationProvider",
                "authorizationProvider",
                "authentication*",
                "authorization*",
                "initAuthenticationUser",
                "innerClient*",
            ],
            "users and permissions are in the usersFilePath file (docs/access-control.md)",
        ),
        (&["channelExpiredInSeconds"], "use channelExpiredTimeout, in milliseconds"),
        (&["useDelayLevel"], "not needed: each delayed message has its own due time"),
        (&["traceOn", "regionId"], "not needed: clients decide whether they trace"),
        (
            &["metricsExporterType", "metricsPromExporterPort", "metric*"],
            "metrics are served on adminServerHost and adminServerPort at /metrics",
        ),
        (
            &["renewSchedulePeriodMillis", "lockTimeoutMsInHandleGroup"],
            "not needed: each lease is renewed on its own schedule",
        ),
        (&["tlsKeyPassword"], "tlsKeyPath needs an unencrypted key: openssl pkey -in KEY -out NEW"),
        (
            &[
                "grpcThreadPoolNums",
                "grpcThreadPoolQueueCapacity",
                "grpcBossLoopNum",
                "grpcWorkerLoopNum",
                "enableGrpcEpoll",
                "rocketmqMQClientNum",
                "*ThreadPool*",
                "*ThreadQueue*",
            ],
            "not needed: there are no thread pools to tune",
        ),
        (
            &["transactionData*", "transactionHeartbeat*"],
            "not needed: a transaction id carries all the data needed to end it",
        ),
        (
            &[
                "enablePrintJstack",
                "printJstackInMillis",
                "print*",
                "contextExpiredInSeconds",
                "grpcProxyRelay*",
                "sendLatencyEnable",
                "startDetectorEnable",
                "detect*",
            ],
            "not needed: it tunes a part of RocketMQ's proxy that the sidecar does not have",
        ),
    ],
};
