"""For each alert, series that fire it and series that nearly do. `check-alerts` runs them.

A timeline maps a minute to the value from then on: a number, "+N" for a counter that grows by N
at each scrape, or None while the series is absent. It is absent before its first minute too.
"""

from dataclasses import dataclass, field

Labels = dict[str, str]
Timeline = dict[float, float | str | None]

# The minute at which the trouble of every case begins.
ONSET = 20


def target(job: str, namespace: str, pod: str) -> Labels:
    """Returns the labels that Prometheus adds under the chart's monitors."""
    return {"job": job, "namespace": namespace, "pod": pod, "instance": f"{pod}:admin"}


BROKER = target("waybill/waybill-broker", "shop", "main-broker-0")
PEER = target("waybill/waybill-broker", "shop", "main-broker-1")
PROXY = target("waybill/waybill-proxy", "shop", "main-proxy-a")
SIDECAR = target("waybill/waybill-injected", "shop", "billing-a")
OPERATOR = target("waybill-operator", "waybill", "waybill-operator-a")
STANDBY = target("waybill-operator", "waybill", "waybill-operator-b")
RELAY = target("waybill/waybill-outbox", "shop", "shop-outbox-a")
GROUP = {"consumer_group": "billing"}
READER = GROUP | {"topic": "orders"}


@dataclass
class Series:
    name: str
    labels: Labels
    timeline: Timeline


@dataclass
class Fires:
    """The alert first fires `after` seconds after the onset, with exactly these labels."""

    after: int
    labels: Labels
    series: list[Series]
    value: str = ""  # `$value` as the annotations print it
    annotations: Labels = field(default_factory=dict)  # those with more than substitutions


@dataclass
class Silent:
    """The alert never fires."""

    series: list[Series]


Case = Fires | Silent


def step(before: float | None, after: float | str | None, minutes: float = 0) -> Timeline:
    """Returns a change at the onset, undone after `minutes` if they are given."""
    return {0: before, ONSET: after} | ({ONSET + minutes: before} if minutes else {})


def only(labels: Labels, *names: str) -> Labels:
    return {name: labels[name] for name in names}


def table(size: Timeline) -> list[Series]:
    """Returns the series of a table with a gigabyte of objects."""
    live = Series("waybill_objects_live_bytes", BROKER, {0: 1e9})
    return [Series("waybill_objects_table_bytes", BROKER, size), live]


def gauge(
    name: str, labels: Labels, good: float | None, bad: float, minutes: int,
    by: tuple[str, ...] = (), value: str = "",
) -> list[Case]:
    """A bad value fires after `minutes`, but not if it ends just before."""
    shown = only(labels, *by) if by else labels
    return [
        Fires(minutes * 60, shown, [Series(name, labels, step(good, bad))], value),
        Silent([Series(name, labels, step(good, bad, minutes))]),
    ]


def counter(name: str, labels: Labels) -> list[Case]:
    """One event fires at once. An old count and its reset by a restart do not."""
    return [
        Fires(0, labels, [Series(name, labels, step(0, 1))]),
        Silent([Series(name, labels, step(3, 0))]),
    ]


def lazy_counter(name: str, labels: Labels, source: Labels, shown: Labels) -> list[Case]:
    """As `counter`, for a series that its first event creates at 1."""

    def scraped(timeline: Timeline, up: Timeline) -> list[Series]:
        return [Series(name, source | labels, timeline), Series("up", source, up)]

    outage: Timeline = {0: 1, ONSET: 0, ONSET + 2: 1}
    return [
        Fires(0, shown, scraped(step(None, 1), {0: 1})),
        Fires(0, shown, scraped(step(3, 4), {0: 1})),
        Fires(120, shown, scraped(step(1, None, 2), {0: 1})),  # first event after a restart
        Silent(scraped(step(3, None), {0: 1})),
        Silent(scraped(step(3, None, 2), outage)),
        Silent(scraped(step(None, 3), step(None, 1))),  # a new Prometheus finds an old count
    ]


def resources(kind: str, state: str, reason: str, timeline: Timeline) -> Series:
    labels = OPERATOR | {"kind": kind, "state": state, "reason": reason}
    return Series("waybill_operator_resources", labels, timeline)


def condition(kind: str, state: str, reason: str, minutes: int, *by: str) -> list[Case]:
    labels = resources(kind, state, reason, {}).labels
    return gauge("waybill_operator_resources", labels, None, 1, minutes, ("namespace", *by), "1")


def never(kind: str, state: str, reason: str) -> Silent:
    return Silent([resources(kind, state, reason, step(None, 1))])


def pod_cannot_start(kind: str, shown: Labels) -> Fires:
    """A pod is refused or cannot be scheduled, pulled or mounted: all are `RolloutStopped`.

    The condition takes its full minute, and then just misses a scrape.
    """
    seen = ONSET + 1.5
    series = [
        resources(kind, "ready", "PodsReady", step(1, None)),
        resources(kind, "progressing", "RollingOut", {ONSET: 1, seen: None}),
        resources(kind, "degraded", "RolloutStopped", {seen: 1}),
    ]
    return Fires(280, shown | {"namespace": "waybill", "reason": "RolloutStopped"}, series, "1")


def calls(code: str, timeline: Timeline) -> Series:
    labels = {"protocol_type": "grpc", "request_code": "SendMessage", "response_code": code}
    return Series("waybill_rpc_calls_total", SIDECAR | labels, timeline)


def reconciliations(outcome: str, timeline: Timeline) -> Series:
    labels = OPERATOR | {"controller": "Topic", "outcome": outcome}
    return Series("waybill_operator_reconciliations_total", labels, timeline)


def one(name: str, labels: Labels, timeline: Timeline) -> list[Series]:
    return [Series(name, labels, timeline)]


def explained(startable: int, reason: str, count: int = 7) -> list[Series]:
    """Returns `BACKLOG` as a broker reports it that knows why jobs wait."""
    labels = BROKER | READER
    return [
        BACKLOG,
        Series("waybill_consumer_startable_messages", labels, step(0, startable)),
        Series("waybill_consumer_waiting_messages", labels | {"reason": reason}, step(None, count)),
    ]


def outcomes(**timelines: Timeline) -> list[Series]:
    return [
        Series("waybill_job_outcomes_total", BROKER | READER | {"outcome": outcome}, timeline)
        for outcome, timeline in timelines.items()
    ]


REFUSED = "waybill_sends_refused_total"
SIDECAR_REFUSED = "waybill_sidecar_sends_refused_total"
INVALID = {"topic": "orders", "reason": "invalid"}
FULL_TOPIC = {"topic": "orders", "limit": "log", "consumer_group": "billing"}
NO_SPACE = {"topic": "orders", "reason": "no_space"}
BY_READER = ("namespace", "topic", "consumer_group")
SHOP = {"namespace": "shop"}
OPERATORS = {"namespace": "waybill"}
BACKLOG = Series("rocketmq_consumer_ready_messages", BROKER | READER, step(0, 7))
IN_FLIGHT = "rocketmq_consumer_inflight_messages"
OTHER_TOPIC = PEER | GROUP | {"topic": "refunds"}
DELIVERED = "rocketmq_messages_out_total"
DROPPED = "waybill_sidecar_receipts_dropped_total"
ADMISSIONS = "waybill_operator_admissions_total"
LEADING = "waybill_operator_leading"
FENCED = "waybill_broker_fenced_total"
TAKEOVER_FAILURES = "waybill_broker_takeover_failures_total"

POD_CANNOT_START = {
    "WaybillBrokerMissing": pod_cannot_start("Broker", {}),
    "WaybillResourceDegraded": pod_cannot_start("Proxy", {"kind": "Proxy"}),
}


def ends(function: str, failed: Timeline, succeeded: Timeline) -> list[Series]:
    labels = BROKER | READER | {"function": function}
    return [
        Series("waybill_function_outcomes_total", labels | {"outcome": "failed"}, failed),
        Series("waybill_function_outcomes_total", labels | {"outcome": "succeeded"}, succeeded),
    ]


def attempts(
    silence: Timeline, runs: int, longest: str = "15.0", lag: Timeline | None = None
) -> list[Series]:
    """One attempt runs, after `runs` that have all ended long ago, in the bucket `longest`."""
    labels = BROKER | READER | BILL
    return [
        Series("waybill_function_silence_seconds", labels, silence),
        Series("waybill_function_run_seconds_bucket", labels | {"le": "10.0"}, {0: 0}),
        Series("waybill_function_run_seconds_bucket", labels | {"le": longest}, {0: runs}),
        Series("waybill_function_run_seconds_bucket", labels | {"le": "+Inf"}, {0: runs}),
        Series("waybill_function_run_seconds_count", labels, {0: runs}),
        Series("rocketmq_consumer_lag_messages", BROKER | READER, lag or {0: 1}),
        Series("rocketmq_consumer_inflight_messages", BROKER | READER, {0: 1}),
    ]


def waits(oldest: Timeline, limit: Timeline) -> list[Series]:
    return [
        Series("waybill_job_oldest_waiting_seconds", BROKER | READER, oldest),
        Series("waybill_job_late_after_seconds", BROKER | READER, limit),
    ]


BILL = GROUP | {"function": "bill"}
MAIL_WORKS = ends("mail", {0: 0}, {0: "+40"})
SCRAPED_MAIL = [*MAIL_WORKS, Series("up", BROKER, {0: 1})]

CASES: dict[str, list[Case]] = {
    "WaybillBrokerDown": [*gauge("up", BROKER, 1, 0, 2), Silent(one("up", PROXY, step(1, 0)))],
    "WaybillLogLost": gauge("waybill_broker_log_lost", BROKER, 0, 1, 1),
    "WaybillDiskFull": gauge("waybill_store_disk_full", BROKER, 0, 1, 1),
    "WaybillStoreReopened": counter("waybill_broker_store_reopened_total", BROKER),
    "WaybillDamagedMessages": counter("waybill_broker_damaged_messages_total", BROKER),
    "WaybillRetentionHeldBack": gauge(
        "waybill_retention_segments_held_back", BROKER | {"promised": "lease"}, 0, 2, 360,
        ("namespace", "pod"),
    ),
    "WaybillUnreadMessagesDropped": lazy_counter(
        "waybill_retention_unread_dropped_total", READER, BROKER, SHOP | READER
    ),
    "WaybillSendsRefused": [
        Fires(760, SHOP | NO_SPACE, one(REFUSED, BROKER | NO_SPACE, step(None, "+1"))),
        Silent(one(REFUSED, BROKER | NO_SPACE, step(1, 500))),
        Fires(760, SHOP | INVALID, one(SIDECAR_REFUSED, SIDECAR | INVALID, step(None, "+1"))),
        Silent(one(SIDECAR_REFUSED, SIDECAR | INVALID, step(1, 500))),
    ],
    "WaybillTopicFull": [
        Fires(
            900, SHOP | FULL_TOPIC,
            [Series("waybill_topic_full", BROKER | FULL_TOPIC, step(None, 1))],
            annotations={"description": "It refuses sends until some of its jobs end. "
                         "The group billing holds the space."},
        ),
        Silent([Series("waybill_topic_full", BROKER | FULL_TOPIC, step(None, 1, 15))]),
        Silent([
            Series("waybill_topic_full", BROKER | FULL_TOPIC, step(None, 1)),
            Series(REFUSED, BROKER | NO_SPACE, step(None, "+1")),
        ]),
    ],
    "WaybillJobsFail": [
        Fires(600, SHOP | GROUP, outcomes(failed=step(0, "+9"), succeeded={0: 0, 1: 5})),
        Fires(4200, SHOP | GROUP, outcomes(timed_out={0: 0, 20: 1, 50: 2, 80: 3})),
        Silent(outcomes(failed=step(0, "+2"), succeeded={0: "+1"})),
        Silent(outcomes(failed=step(0, 2), released=step(0, "+9"), succeeded={0: 0})),
    ],
    "WaybillFunctionFails": [
        Fires(600, SHOP | BILL, [*MAIL_WORKS, *ends("bill", step(0, "+9"), {0: 0, 1: 5})]),
        Fires(4200, SHOP | BILL, [*MAIL_WORKS, *ends("bill", {0: 0, 20: 1, 50: 2, 80: 3}, {0: 0})]),
        Silent([*MAIL_WORKS, *ends("bill", step(0, "+2"), {0: "+1"})]),
        Silent([*MAIL_WORKS, *ends("bill", step(0, 2), {0: 0})]),
        Silent(ends("bill", step(0, "+9"), {0: 0})),  # WaybillJobsFail tells
        # All attempts end before the function's first scrape.
        Fires(600, SHOP | BILL, [*SCRAPED_MAIL, *ends("bill", step(None, 100), step(None, 0))]),
        Silent([*SCRAPED_MAIL, *ends("bill", step(None, 3), step(None, 100))]),
        Silent([*SCRAPED_MAIL, *ends("bill", {0: 100}, {0: 0})]),  # a new Prometheus finds them
    ],
    "WaybillWorkerStuck": [
        Fires(900, SHOP | BILL, attempts(step(10, 301), runs=10), "5m 1s"),
        Fires(900, SHOP | BILL, attempts(step(10, 601), runs=0, lag={0: "+2"}), "10m 1s"),
        Silent(attempts(step(10, 7200), runs=10, longest="1800.0")),  # long jobs
        Silent(attempts(step(10, 7200), runs=9)),  # too few runs to compare with
        Silent(attempts(step(10, 7200), runs=0, lag=step(0, 5000))),  # a batch of long jobs
        Silent(attempts({0: 30}, runs=0, lag={0: "+2"})),  # the job reports progress
    ],
    "WaybillJobsLate": [
        Fires(120, SHOP | READER, waits(step(60, 301), limit={0: 300}), "5m 1s"),
        Silent(waits(step(60, 301, 2), limit={0: 300})),
        Silent(waits(step(60, 86_400), limit={0: None})),
    ],
    "WaybillWorkersDie": [
        Fires(900, SHOP | GROUP, outcomes(lost=step(0, "+1"), succeeded={0: 0})),
        Silent(outcomes(lost=step(0, 50), succeeded={0: 0})),
        Silent(outcomes(lost=step(0, "+1"), succeeded={0: "+20"})),
    ],
    "WaybillDelayedMessagesLate": gauge(
        "waybill_timer_overdue_milliseconds", BROKER, 30_000, 31_000, 5, value="31k"
    ),
    "WaybillScheduleLate": gauge(
        "waybill_schedule_late_seconds", BROKER | {"topic": "reports"}, 60, 61, 2, value="61"
    ),
    "WaybillTransactionsGivenUp": counter("waybill_broker_transactions_given_up_total", BROKER),
    "WaybillBrokerConnectionsRefused": counter("waybill_broker_connections_refused_total", BROKER),
    "WaybillObjectStoreStalled": gauge("waybill_objects_stalled_seconds", BROKER, 10, 11, 1),
    "WaybillTableBloated": [
        Fires(900, SHOP, table(step(2e9, 3.1e9))),
        Silent(table(step(2e9, 3e9))),
        Silent(table(step(2e9, 3.1e9, 14))),
    ],
    "WaybillLogNotAtItsBroker": gauge("waybill_broker_own_log_hosted", BROKER, 1, 0, 15),
    "WaybillTakeoverFails": [
        Fires(360, BROKER, one(TAKEOVER_FAILURES, BROKER, step(0, "+1"))),
        Silent(one(TAKEOVER_FAILURES, BROKER, step(0, 1))),
    ],
    "WaybillBrokerFenced": [
        Fires(600, BROKER, one(FENCED, BROKER, step(0, 1) | {ONSET + 10: 2})),
        Silent(one(FENCED, BROKER, step(0, 1))),
    ],
    "WaybillNobodyConsumes": [
        Fires(600, SHOP | READER, [BACKLOG], "7"),
        Fires(600, SHOP | READER, [BACKLOG, Series(DELIVERED, BROKER | READER, {0: 50})], "7"),
        Silent([BACKLOG, Series(DELIVERED, PEER | READER, {0: "+1"})]),
        Fires(600, SHOP | READER, explained(7, "no_consumer"), "7"),
        Fires(600, SHOP | READER, explained(0, "paused"), "7"),
        Fires(600, SHOP | READER, explained(2, "group_leases", 5), "2"),
        Silent(explained(7, "slots")),
        Silent(explained(0, "group_leases")),
        Silent(explained(0, "a_limit_of_a_later_version")),
        # The workers are busy with jobs of another broker, or of another topic.
        Silent([
            *explained(7, "slots", 3),
            Series(IN_FLIGHT, PEER | READER, {0: 4}),
            Series(DELIVERED, OTHER_TOPIC, {0: "+1"}),
        ]),
        Silent([*explained(7, "slots", 3), Series(IN_FLIGHT, OTHER_TOPIC, {0: 4})]),
        # They keep receiving, but not from this topic.
        Fires(600, SHOP | READER, [
            *explained(7, "slots", 3),
            Series(IN_FLIGHT, OTHER_TOPIC, {0: 4}),
            Series(DELIVERED, OTHER_TOPIC, {0: "+1"}),
        ], "4"),
    ],
    "WaybillMessageUnfinished": gauge(
        "waybill_consumer_oldest_unfinished_seconds", BROKER | READER, 86400, 86401, 5, BY_READER
    ),
    "WaybillDeadLetters": lazy_counter(
        "rocketmq_send_to_dlq_messages_total", GROUP, BROKER, SHOP | GROUP
    ),
    "WaybillDifferingFilters": gauge(
        "waybill_consumer_differing_filters", BROKER | READER, None, 2, 15, BY_READER
    ),
    "WaybillDifferingTopics": gauge(
        "waybill_consumer_differing_topics", BROKER | GROUP, None, 2, 15,
        ("namespace", "consumer_group"),
    ),
    "WaybillProxyDown": [*gauge("up", PROXY, 1, 0, 2), Silent(one("up", SIDECAR, step(1, 0)))],
    "WaybillRenewalsBehind": gauge(
        "waybill_sidecar_receipts_oldest_due_seconds", SIDECAR, 5, 6, 1, value="6s"
    ),
    "WaybillLeasesLost": counter("waybill_sidecar_receipts_late_total", SIDECAR),
    "WaybillWorkTooLong": counter("waybill_sidecar_receipts_outlived_total", SIDECAR),
    "WaybillMessagesRefused": counter("waybill_sidecar_messages_refused_total", SIDECAR),
    "WaybillTooManyHeld": [
        *counter("waybill_sidecar_receipts_refused_total", SIDECAR),
        *counter(DROPPED, SIDECAR | {"cause": "shed"}),
        Silent(one(DROPPED, SIDECAR | {"cause": "done"}, step(0, "+1"))),
    ],
    "WaybillCallsFail": [
        Fires(
            340, only(SIDECAR, "namespace", "pod"),
            [calls("OK", {0: "+100"}), calls("INTERNAL_SERVER_ERROR", step(None, "+50"))],
        ),
        Silent([calls("OK", {0: "+1000"}), calls("PROXY_TIMEOUT", step(None, "+9"))]),
        Silent([calls("OK", {0: "+100"}), calls("TOPIC_NOT_FOUND", step(None, "+50"))]),
    ],
    "WaybillBrokerNameConflict": counter("waybill_sidecar_broker_name_conflicts_total", SIDECAR),
    "WaybillShareExhausted": counter(
        "waybill_budget_rejections_total", PROXY | {"resource": "memory", "account": "shop"}
    ),
    "WaybillSidecarConnectionsRefused": counter("waybill_sidecar_connections_refused_total", PROXY),
    "WaybillConfigurationRefused": gauge("waybill_config_in_force", BROKER, 1, 0, 2),
    "WaybillUsersRefused": gauge("waybill_users_in_force", PROXY, 1, 0, 2),
    "WaybillOperatorDown": [
        Fires(300, {}, one("up", OPERATOR, step(1, 0))),
        Fires(300, {}, one("up", OPERATOR, step(1, None))),
        Silent([Series("up", OPERATOR, step(1, 0)), Series("up", STANDBY, {0: 1})]),
    ],
    "WaybillNoOperatorLeads": [
        *gauge(LEADING, OPERATOR, 1, 0, 2, ("namespace",)),
        Silent([Series(LEADING, OPERATOR, step(1, 0)),
                Series(LEADING, STANDBY, {0: 0, ONSET + 0.5: 1})]),
    ],
    "WaybillBrokerMissing": [
        POD_CANNOT_START["WaybillBrokerMissing"],
        *condition("Broker", "degraded", "DiskFull", 3, "reason"),
        never("Broker", "degraded", "BackupFailed"),
        never("Broker", "progressing", "RollingOut"),
    ],
    "WaybillBackupFailed": condition("Broker", "degraded", "BackupFailed", 30),
    "WaybillOutboxRelayDown": [
        *gauge("waybill_outbox_database_up", RELAY, 1, 0, 5),
        *gauge("up", RELAY, 1, 0, 5),
        Silent(one("up", PROXY, step(1, 0))),
    ],
    "WaybillOutboxStalled": gauge(
        "waybill_outbox_oldest_seconds", RELAY | {"queue": "mails"}, 240, 241, 1,
        ("namespace", "queue"),
    ),
    "WaybillOutboxRejectedRows": gauge(
        "waybill_outbox_rejected_rows", RELAY | {"queue": "mails"}, None, 3, 1,
        ("namespace", "queue"), "3",
    ),
    "WaybillResourceStuck": [
        *condition("Topic", "progressing", "BrokerUnreachable", 30, "kind", "reason"),
        never("Broker", "progressing", "DrainingBroker"),
        never("Broker", "progressing", "Restoring"),
    ],
    "WaybillResourceDegraded": [
        POD_CANNOT_START["WaybillResourceDegraded"],
        *condition("Topic", "degraded", "BrokerNotFound", 3, "kind", "reason"),
        never("Broker", "degraded", "RolloutStopped"),
    ],
    "WaybillReconciliationsFail": [
        Fires(
            940, OPERATORS | {"controller": "Topic"},
            [reconciliations("failed", step(None, "+1")), reconciliations("done", {0: 9})],
        ),
        # An operator that starts without a permission has no `done` series.
        Fires(
            940, OPERATORS | {"controller": "Topic"}, [reconciliations("failed", step(None, "+1"))]
        ),
        Silent([reconciliations("failed", step(None, "+1")), reconciliations("done", {0: "+1"})]),
    ],
    "WaybillInjectionMissed": [
        *(
            Fires(0, OPERATORS, [Series(ADMISSIONS, OPERATOR | {"answer": answer}, step(0, 1))])
            for answer in ("missed", "rejected", "failed")
        ),
        Silent([Series(ADMISSIONS, OPERATOR | {"answer": "missed"}, step(3, 0))]),
        Silent([Series(ADMISSIONS, OPERATOR | {"answer": "injected"}, step(0, "+1"))]),
    ],
}
