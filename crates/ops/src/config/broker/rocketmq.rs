//! Advice on the keys of RocketMQ's `broker.conf` that Waybill's broker does not have.

use crate::config::MigrationGuide;
use crate::config::rocketmq::{CLIENT_CERTIFICATES, Floor, Guard};

const ROOT: &str = "everything is stored under storePathRootDir";
const NO_NAME_SERVER: &str =
    "not needed: a broker knows its own routes, and clients and sidecars are given its address";
const NO_REPLICAS: &str =
    "no equivalent: a broker has no replicas; put storePathRootDir on a durable disk";
const ONE_COPY: &str = "asks for replicas, but a broker confirms a message with one copy; remove \
     the key, and put the log on a replicated disk, in a bucket or in PostgreSQL (docs/stores.md)";
const OPEN: &str = "would leave the broker open to all; convert plain_acl.yml with \
     `waybill import` and set authenticationEnabled, authorizationEnabled and usersFilePath \
     instead (docs/access-control.md)";

/// Reads a share of the disk, which RocketMQ's files give as `90` or `0.9`.
fn percent(text: &str) -> Option<u64> {
    let number: f64 = text.trim_end_matches(['%', ' ']).parse().ok()?;
    let percent = if number <= 1.0 { number * 100.0 } else { number };
    (0.0..=100.0).contains(&percent).then(|| percent.round() as u64)
}

pub(super) static BROKER_CONF: MigrationGuide = MigrationGuide {
    file: "broker.conf",
    spellings: &[("mapedFileSizeCommitLog", "mappedFileSizeCommitLog")],
    guards: &[
        Guard { keys: &["aclEnable", "enableACL"], harmless: &["false"], remedy: OPEN },
        CLIENT_CERTIFICATES,
        // RocketMQ's sample files have these values, also those for a single broker.
        Guard { keys: &["brokerRole"], harmless: &["ASYNC_MASTER"], remedy: ONE_COPY },
        Guard { keys: &["brokerId"], harmless: &["0"], remedy: ONE_COPY },
        Guard {
            keys: &["totalReplicas", "inSyncReplicas", "minInSyncReplicas"],
            harmless: &["1"],
            remedy: ONE_COPY,
        },
        Guard {
            keys: &["enableDLegerCommitLog", "enableControllerMode", "allAckInSyncStateSet"],
            harmless: &["false"],
            remedy: ONE_COPY,
        },
        Guard {
            keys: &["tls.enable", "tls.client.authServer"],
            harmless: &["false"],
            remedy: "connections to other brokers would not be protected; remove the key, and set \
                     tlsClientTrustCertPath instead (docs/tls.md)",
        },
        Guard {
            keys: &["cleanFileForciblyEnable"],
            harmless: &["true"],
            remedy: "messages would still be dropped early when the disk fills; remove the key, \
                     and set diskMaxUsedSpaceRatio=100 instead",
        },
        Guard {
            keys: &["diskSpaceCleanForciblyRatio"],
            harmless: &["85", "0.85"],
            remedy: "messages are dropped early above diskMaxUsedSpaceRatio instead; remove the \
                     key, and set that one, in percent",
        },
    ],
    floors: &[
        Floor {
            key: "cleanFileForciblyEnable",
            raises: "diskMaxUsedSpaceRatio",
            least: |text| text.eq_ignore_ascii_case("false").then_some(100),
        },
        Floor {
            key: "diskSpaceCleanForciblyRatio",
            raises: "diskMaxUsedSpaceRatio",
            least: percent,
        },
    ],
    others: &[
        (
            &[
                "storePathCommitLog",
                "storePathConsumeQueue",
                "storePathIndex",
                "storePath*",
                "abortFile",
            ],
            ROOT,
        ),
        (
            &[
                "namesrvAddr",
                "namesrvDomain",
                "rmqAddressServerDomain",
                "fetchNamesrvAddrByAddressServer",
            ],
            NO_NAME_SERVER,
        ),
        (
            &[
                "fetchNam*",
                "*NameServer*",
                "*NameSrv*",
                "*Namesrv*",
                "registerBroker*",
                "forceRegister",
                "compressedRegister",
                "enable*Registration",
                "enableSingleTopicRegister",
                "splitRegistrationSize",
                "brokerHeartbeatInterval",
                "brokerNotActiveTimeoutMillis",
                "sendHeartbeatTimeoutMillis",
            ],
            NO_NAME_SERVER,
        ),
        (&["brokerIP2", "haListenPort", "haMasterAddress", "slaveReadEnable"], NO_REPLICAS),
        (
            &[
                "ha*",
                "*Slave*",
                "slave*",
                "*nSyncReplicas",
                "*DLeger*",
                "*dLeger*",
                "*Controller*",
                "controller*",
                "preferredLeaderId",
                "brokerElectionPriority",
                "duplicationEnable",
                "offsetCheckInSlave",
                "syncMasterFlushOffsetWhenStartup",
                "syncFromLastFile",
                "asyncLearner",
                "checkSyncStateSetPeriod",
                "sync*MetadataPeriod",
                "syncBrokerMemberGroupPeriod",
                "skipPreOnline",
                "enableRemoteEscape",
                "cleanOfflineBrokerInterval",
            ],
            NO_REPLICAS,
        ),
        (
            &["deleteWhen"],
            "not needed: messages older than fileReservedTime are dropped at any time of day",
        ),
        (
            &["diskSpaceWarningLevelRatio"],
            "diskMaxUsedSpaceRatio alone decides how full the disk may be",
        ),
        (&["enablePropertyFilter"], "not needed: SQL92 filters are always enabled"),
        (
            &["timerWheelEnable", "enableScheduleMessageStats"],
            "not needed: messages can always be delayed",
        ),
        (&["recallMessageEnable"], "not needed: delayed messages can always be recalled"),
        (
            &["messageIndexEnable", "messageIndexSafe", "maxHashSlotNum", "maxIndexNum"],
            "not needed: there is no index",
        ),
        (&["msgTraceTopicName"], "not needed: clients name the topic of their traces"),
        (
            &["brokerTopicEnable", "clusterTopicEnable"],
            "not needed: topics named after the broker and the cluster always resolve",
        ),
        (&["rejectTransactionMessage"], "a topic's type decides whether it accepts transactions"),
        (&["enableMixedMessageType"], "not needed: a topic may have the type MIXED"),
        (
            &["longPollingEnable", "shortPollingTimeMills"],
            "not needed: receives always wait for messages",
        ),
        (
            &["subscriptionExpiredTimeout"],
            "no equivalent: a consumer group stays until it is deleted",
        ),
        (
            &["messageStorePlugIn", "tieredStore*", "tieredBackend*"],
            "no equivalent: messages stay on the disk",
        ),
        (
            &["storeType", "rocks*", "*Rocks*", "*CQType*", "combineCQ*"],
            "not needed: there is one kind of store",
        ),
        (
            &["transientStorePoolEnable", "warmMapedFileEnable"],
            "not needed: the log is not memory-mapped",
        ),
        (
            &[
                "flushCommitLogTimed",
                "flush*",
                "commitCommitLog*",
                "commitInterval*",
                "syncFlushTimeout",
            ],
            "flushDiskType alone controls syncing to disk",
        ),
        (
            &[
                "reviveQueueNum",
                "revive*",
                "enablePop*",
                "popCk*",
                "popRevive*",
                "*LoadBalancerEnable",
            ],
            "not needed: the broker tracks each lease's deadline to the millisecond",
        ),
        (
            &[
                "metrics*",
                "metric*",
                "enable*Metrics",
                "accountStats*",
                "maxStatsIdleTimeInMinutes",
                "*Stats*",
                "commercial*",
            ],
            "metrics are served on adminListen at /metrics",
        ),
        (
            &[
                "sendMessageThreadPoolNums",
                "useReentrantLockWhenPutMessage",
                "waitTimeMillsInSendQueue",
                "osPageCacheBusyTimeOutMills",
                "*Thread*",
                "*threadPool*",
                "*PoolQueue*",
                "waitTimeMillsIn*",
                "server*",
                "client*",
                "*BufferHighWaterMark",
                "*BufferLowWaterMark",
                "useEpollNativeSelector",
                "brokerFastFailureEnable",
                "useABSLock",
                "topicQueueLockNum",
            ],
            "not needed: there are no thread pools to tune",
        ),
    ],
};
