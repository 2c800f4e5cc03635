"""The tables of RESULTS.md: their stages, and what a reader must know about each."""

APACHE = "The other is Apache RocketMQ 5.5.1 with its name server and its proxy in cluster mode."
PULLERS = "The other is NATS, where each thread pulls one message when it is free."

SUBJECTS: dict[str, dict[str, str]] = {
    "Against NATS": {
        "nats": """NATS JetStream 2.15.3 has one stream on files, without replicas. Its Go client
            makes the same load, and has each ack confirmed. With asynchronous flush, Waybill syncs
            every 500 ms and NATS every two minutes. The plain build is `cargo build --release`,
            its load generator included.""",
        "durable": """In `durable`, both sync before they answer, so the ratio depends on the disk.
            The plain file gets the bytes of the broker's log in as many syncs.""",
    },
    "Against Apache over gRPC": {"send": APACHE, "receive": APACHE, "e2e": APACHE, "idle": APACHE},
    "Against Apache over remoting": {
        "remoting": """Apache's Java client 5.5.1 calls each broker directly. It sends with 64 in
            flight, then pulls 32 at a time from 8 queues and commits. It shares the cores with the
            broker, and so limits the throughput.""",
        "pulls": "An idle consumer has a connection, a pull every 15 s and a heartbeat every 30 s.",
    },
    "Long jobs": {
        "jobs": f"""In `jobs`, a default push consumer with 20 threads begins a backlog, and three
            more join after half a job. The bar is 1.25 times the ideal, in which no thread waits.
            {PULLERS}""",
        "apache-jobs": "In `apache-jobs`, the same clients and jobs meet Apache.",
        "busy": "`busy` has three brokers and single-threaded workers with one slot each.",
        "urgent": "",
        "full": "A full consumer has one slot and a job in it.",
        "short": "The jobs of `short` take no time, and NATS fetches 32 of them at once.",
    },
    "Large messages, more brokers, security": {
        "large": """Large messages come from the page cache. The plain stream is `bench/empty-call`,
            which has the sidecar's gRPC stack and repeats one message from memory.""",
        "brokers": "",
        "secure": """In `secure`, sidecar and broker both check signatures and permissions, and
            both connections have TLS.""",
    },
    "Latency and synced flush": {
        "latency": "`latency` compares calls through the sidecar with calls at the broker.",
        "before": "`before` alternates with earlier programs.",
        "sync": "`sync` has Waybill's default flush.",
    },
    "Keys, fairness and lite topics": {
        "keys": "`keys` calls a broker directly.",
        "fairness": "So does `fairness`, with one message group or fairness key a batch.",
        "lite": "",
        "lite-speed": """`lite-speed` uses gRPC and a wildcard group. Apache has RocksDB, and
            a `maxClientEventCount` that holds the whole backlog.""",
    },
    "The limit of the stack": {
        "cost": """The empty call is a send to `bench/empty-call`, which only confirms. The bare
            sidecar has RocketMQ's defaults, and so no batches.""",
        "waiting": """A waiting consumer has a connection, a telemetry stream, a heartbeat every
            10 s and a long poll of 20 s. The figures are the sidecar's.""",
        "store": "",
    },
    "Memory and start": {
        "churn": """A round of `churn` creates a topic and a group in `standalone`, sends and
            receives a message over gRPC, and deletes both while it is leased.""",
        "memory": "",
        "start": "",
    },
    "Growth": {
        "catalog": "In `catalog`, the topics are empty, and one gets the sends.",
        "tenfold": "`tenfold` shows CPU per message. All groups have a position, and one consumes.",
        "age": "",
    },
    "Leases": {
        "leases": """`leases` calls the brokers over remoting. Apache keeps its leases in RocksDB,
            which syncs every write, so Waybill syncs too.""",
        "receipts": "`receipts` measures a sidecar in front of a broker that does nothing.",
    },
    "Delays, redeliveries and order": {
        "delay": """The other is Apache's broker, without a warm-up. In `delay` it gets a tenth as
            many messages, so lateness is not directly comparable.""",
        "redeliver": "",
        "fifo": "",
    },
}
