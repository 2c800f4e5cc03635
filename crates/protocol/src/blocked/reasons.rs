//! The reasons for which a job waits. The first that applies is the job's reason.
//!
//! [`ReasonRow`](super::ReasonRow) explains the columns. `until` names the field with the end of
//! the wait, in Unix milliseconds. After a change, run `make docs`.
//!
//! JSON and the commands print `sentence`, `remedy` and `alarm`, so they stay as they were
//! released. For a job queue, the console shows the columns that begin with `queue_`.

super::row::reasons! {
    // The job.
    NotDue { at_ms: i64 } => {
        label: "not_due",
        sentence: "the delivery time has not come",
        remedy: "Wait, or cancel the message with `waybill message recall`.",
        needs_worker: false,
        until: at_ms,
        queue_sentence: "its time has not come",
        queue_remedy: "Wait, or start it now with `waybill job run`.",
    }
    RetryDelay { until_ms: i64 } => {
        label: "retry_delay",
        sentence: "the delay before a retry has not ended",
        remedy: "Wait, run `waybill message retry`, or shorten the group's `--retry-delays`.",
        needs_worker: false,
        until: until_ms,
        queue_sentence: "a snooze or the delay before a retry has not ended",
        queue_remedy: "Wait, run `waybill job retry`, or shorten the queue's `--retry-delay`.",
    }
    Children => {
        label: "children",
        sentence: "the children of a join have not all ended",
        remedy: "Let them finish, or cancel the parent. Its status names their queue.",
        needs_worker: false,
        queue_sentence: "its children have not all ended",
    }
    MessageGroup => {
        label: "message_group",
        sentence: "an earlier message of the same message group or lite topic is unfinished",
        remedy: "Let it finish, or find it with `waybill lease list` and cancel it.",
        needs_worker: false,
        queue_sentence: "an earlier job with the same order key is unfinished",
        queue_remedy: "Let that job finish, or cancel it.",
    }

    // Broker, group and queue.
    StoreUnavailable => {
        label: "store_unavailable",
        sentence: "the broker cannot use its store",
        remedy: "See the broker's log for the cause.",
        needs_worker: false,
    }
    Paused => {
        label: "paused",
        sentence: "the group is paused",
        remedy: "Resume it with `waybill group resume GROUP`.",
        needs_worker: false,
        queue_sentence: "the queue is paused",
        queue_remedy: "Resume it with `waybill queue resume QUEUE`.",
    }
    TenantHeld { tenant: String } => {
        label: "tenant_held",
        sentence: "the tenant is held ({tenant})",
        remedy: "Release it with `waybill queue resume GROUP --tenant TENANT`.",
        needs_worker: false,
    }
    MoveBlocked { cause: String } => {
        label: "move_blocked",
        sentence: "the job queue cannot move to its new home ({cause})",
        remedy: "Repair that broker, or choose another with `waybill queue move GROUP`.",
        needs_worker: false,
    }
    Moving => {
        label: "moving",
        sentence: "the job queue is moving to its new home",
        remedy: "Wait. The jobs begin when they have arrived there.",
        needs_worker: false,
    }
    NotReadable => {
        label: "not_readable",
        sentence: "the topic or its broker may not be read",
        remedy: "Allow reading in the topic's permission and in `brokerPermission`.",
        needs_worker: false,
        queue_sentence: "reading from the queue or from its broker is switched off",
    }
    Pulled => {
        label: "pulled",
        sentence: "a consumer that pulls has claimed the queue",
        remedy: "Let it catch up, or add such consumers, up to one for each queue.",
        // Consumers that pull share the queues, so such a group scales with its backlog.
        needs_worker: true,
        queue_sentence: "a RocketMQ consumer that pulls has claimed a part of the queue",
    }
    InFlight { max: u32 } => {
        label: "in_flight",
        sentence: "the queue is at its limit on unacknowledged messages ({max})",
        remedy: "Acknowledge messages sooner, or raise `popInflightMessageThreshold`.",
        needs_worker: false,
        alarm: "is at its in-flight limit",
        queue_sentence: "the broker is at its limit on running jobs",
        queue_remedy: "Raise the broker's `popInflightMessageThreshold`.",
        queue_alarm: "is at the broker's limit on running jobs",
    }
    RetryBacklog { max: u32 } => {
        label: "retry_backlog",
        sentence: "the broker is at its limit on snoozed and retrying jobs ({max})",
        remedy: "Let them run, cancel some, or raise `maxRetryingMessages` and the memory.",
        needs_worker: false,
        alarm: "has too many snoozed and retrying jobs",
    }
    KeyLeases { max: u32 } => {
        label: "key_leases",
        sentence: "earlier jobs take up the limit on leases of the fairness key ({max})",
        remedy: "If workers are idle, raise it: `waybill group update GROUP --max-key-leases N`.",
        needs_worker: false,
        queue_sentence: "earlier jobs of TENANT take up its concurrency limit",
        queue_remedy: "If workers are idle, raise it: \
                       `waybill queue update QUEUE --tenant-concurrency-limit N`.",
    }
    KeyRate => {
        label: "key_rate",
        sentence: "earlier jobs take up the rate of the fairness key",
        remedy: "If workers are idle, raise it: `waybill group update GROUP --max-key-rate N`.",
        needs_worker: false,
        queue_sentence: "earlier jobs of TENANT take up its rate limit",
        queue_remedy: "If workers are idle, raise it: \
                       `waybill queue update QUEUE --tenant-rate-limit N`.",
    }
    GroupLeases { max: u32 } => {
        label: "group_leases",
        sentence: "earlier jobs take up the limit on leases of the group ({max})",
        remedy: "If workers are idle, raise it: `waybill group update GROUP --max-leases N`.",
        needs_worker: false,
        queue_sentence: "earlier jobs take up the queue's concurrency limit",
        queue_remedy: "If workers are idle, raise it: \
                       `waybill queue update QUEUE --concurrency-limit N`.",
    }
    GroupRate { per_s: u32 } => {
        label: "group_rate",
        sentence: "earlier jobs take up the rate of the group ({per_s} a second)",
        remedy: "If workers are idle, raise it: `waybill group update GROUP --max-rate N`.",
        needs_worker: false,
        queue_sentence: "earlier jobs take up the queue's rate limit",
        queue_remedy: "If workers are idle, raise it: `waybill queue update QUEUE --rate-limit N`.",
    }

    // The consumers.
    NoGroup => {
        label: "no_group",
        sentence: "no group reads the topic yet",
        remedy: "Start a worker, or compare the topic's name in producers and workers.",
        needs_worker: true,
        queue_sentence: "no worker has asked for the queue's jobs yet",
        queue_remedy: "Start a worker, or compare the queue's name in producers and workers.",
    }
    Suspect => {
        label: "suspect",
        sentence: "a message whose holders died needs a consumer with few other jobs",
        remedy: "Start another worker, and find out why the others died.",
        needs_worker: true,
        queue_sentence: "workers have died with this job, so it needs one with few other jobs",
    }
    NoConsumer => {
        label: "no_consumer",
        sentence: "no consumer is connected",
        remedy: "Start a worker, or check its endpoint, group and credentials.",
        needs_worker: true,
        alarm: "has no members",
        queue_sentence: "no worker is connected",
        queue_remedy: "Start a worker, or check its endpoint, queue and credentials.",
        queue_alarm: "has no workers",
    }
    NoSubscriber => {
        label: "no_subscriber",
        sentence: "the connected consumers read other topics",
        remedy: "Start a worker for this topic, or correct the topic of the others.",
        needs_worker: true,
        alarm: "has no member for a topic",
        queue_sentence: "the connected workers ask for other jobs",
        queue_remedy: "Start a worker for this queue.",
        queue_alarm: "has no worker for its jobs",
    }
    NotReceiving => {
        label: "not_receiving",
        sentence: "no connected consumer asks for more jobs",
        remedy: "Start more workers: these are busy, stop, hang or make room for a suspect.",
        needs_worker: true,
        queue_sentence: "no connected worker asks for more jobs",
        queue_remedy: "Start more workers: these are busy, stop, hang or make room for a \
                       poison job.",
    }
    Slots { busy: u32 } => {
        label: "slots",
        sentence: "all slots are busy ({busy})",
        remedy: "Start more workers, or raise their concurrency and any `--slots` of the group. \
                 HTTP workers behind one address each need a `worker` name.",
        needs_worker: true,
        queue_sentence: "all workers are at their concurrency",
        queue_remedy: "Start more workers, or raise their concurrency. HTTP workers behind one \
                       address each need a `worker` name.",
    }
    FailingWorker => {
        label: "failing_worker",
        sentence: "a worker that fails one job after another backs off, and the others are busy",
        remedy: "Repair or replace the worker that `waybill group describe GROUP` names.",
        needs_worker: true,
        queue_remedy: "Repair or replace the worker that `waybill queue describe QUEUE` names.",
    }
}

impl Blocked {
    /// Returns `group_rate` for a rate that [`Blocked::GroupRate`] cannot express.
    #[must_use]
    pub fn slow_rate(rate: crate::remoting::Rate) -> Self {
        let mut texts = WireReason::from(Self::GroupRate { per_s: 0 }).texts;
        texts.sentence = texts.sentence.replace("0 a second", &rate.to_string());
        Self::Other(Box::new(texts))
    }
}
