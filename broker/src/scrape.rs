//! Metrics that are read from the current core and store at each scrape.

use std::collections::HashMap;
use std::fmt;
use std::sync::{Arc, Weak};

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeLabelSet, EncodeMetric};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use waybill_protocol::blocked::Waiting;

use crate::Broker;
use crate::core::ledger::Counts;
use crate::core::retention::PinReason;
use crate::metrics::{ByGroup, ByTopic, ByTopicAndGroup};
use waybill_store::Health;

/// Adds these metrics to the broker's registry.
pub(crate) fn register(broker: &Arc<Broker>) {
    let collector = Box::new(StoreMetrics(Arc::downgrade(broker)));
    broker.metrics().registry().lock().register_collector(collector);
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ByPinReason {
    promised: &'static str,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ByWaitReason {
    topic: String,
    consumer_group: String,
    reason: String,
}

/// Collects from whichever core the broker has open at the time of the scrape.
struct StoreMetrics(Weak<Broker>);

impl fmt::Debug for StoreMetrics {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("StoreMetrics")
    }
}

impl Collector for StoreMetrics {
    fn encode(&self, mut encoder: DescriptorEncoder) -> Result<(), fmt::Error> {
        let Some(broker) = self.0.upgrade() else { return Ok(()) };
        let stats = broker.core().state.store().stats();
        for (name, help, value) in [
            ("waybill_store_records", "Batches written to the log", stats.records),
            ("waybill_store_bytes", "Bytes written to the log", stats.bytes),
            ("waybill_store_syncs", "Syncs of the log", stats.syncs),
            ("waybill_store_groups", "Groups of batches committed together", stats.groups),
            ("waybill_store_checkpoints", "Checkpoints written to the index", stats.checkpoints),
            (
                "waybill_store_checkpoints_failed",
                "Checkpoints that failed and are retried",
                stats.failed_checkpoints,
            ),
        ] {
            ConstCounter::new(value).encode(encoder.encode_descriptor(
                name,
                help,
                None,
                MetricType::Counter,
            )?)?;
        }
        let name = "waybill_store_checkpoint_seconds";
        let help = "Duration of the last checkpoint and its compaction";
        let metric = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
        ConstGauge::new(stats.last_checkpoint.as_secs_f64()).encode(metric)?;
        let store = broker.core().state.store().clone();
        for (name, help, value) in [
            ("waybill_store_key_index_bytes", "Size of the index by key", store.key_index_bytes()),
            (
                "waybill_store_unindexed_messages",
                "Messages of an older version that are not yet indexed by id and key",
                store.unindexed_messages(),
            ),
        ] {
            let metric = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
            ConstGauge::new(i64::try_from(value).unwrap_or(i64::MAX)).encode(metric)?;
        }
        let full = i64::from(broker.core().state.store().health() == Health::DiskFull);
        let help = "1 while messages are refused because the disk or the bucket is full";
        let metric =
            encoder.encode_descriptor("waybill_store_disk_full", help, None, MetricType::Gauge)?;
        ConstGauge::new(full).encode(metric)?;
        let help = "1 from the loss of the broker's log until it is restored or accepted";
        let metric =
            encoder.encode_descriptor("waybill_broker_log_lost", help, None, MetricType::Gauge)?;
        ConstGauge::new(i64::from(broker.identity.reports_loss())).encode(metric)?;
        let watched = i64::try_from(broker.workers.lock().count_watched()).unwrap_or(i64::MAX);
        let help = "Sidecar clients watched for liveness";
        let metric = encoder.encode_descriptor(
            "waybill_broker_clients_watched",
            help,
            None,
            MetricType::Gauge,
        )?;
        ConstGauge::new(watched).encode(metric)?;
        let mut halves: HashMap<u32, i64> = HashMap::new();
        for half in broker.core().append.open_halves() {
            *halves.entry(half.queue.topic).or_default() += 1;
        }
        let mut family = encoder.encode_descriptor(
            "rocketmq_half_messages",
            "Undecided half messages, by destination topic",
            None,
            MetricType::Gauge,
        )?;
        for topic in broker.core().state.catalog().topics() {
            if let Some(open) = halves.get(&topic.id) {
                let labels = ByTopic { topic: topic.config.topic_name.clone() };
                ConstGauge::new(*open).encode(family.encode_family(&labels)?)?;
            }
        }
        let mut family = encoder.encode_descriptor(
            "waybill_consumer_differing_filters",
            "Distinct filters that members of a group use on a topic, if more than one",
            None,
            MetricType::Gauge,
        )?;
        for (topic, consumer_group, filters) in broker.core().inspect.differing_filters() {
            let labels = ByTopicAndGroup { topic, consumer_group };
            ConstGauge::new(i64::try_from(filters).unwrap_or(i64::MAX))
                .encode(family.encode_family(&labels)?)?;
        }
        let mut family = encoder.encode_descriptor(
            "waybill_consumer_differing_topics",
            "Distinct topic lists that members of a group subscribe to, if more than one",
            None,
            MetricType::Gauge,
        )?;
        for (consumer_group, lists) in broker.core().inspect.differing_topics() {
            let labels = ByGroup { consumer_group };
            ConstGauge::new(i64::try_from(lists).unwrap_or(i64::MAX))
                .encode(family.encode_family(&labels)?)?;
        }
        crate::scrape_lite::encode(&broker, &mut encoder)?;
        crate::scrape_topics::encode(&broker, &mut encoder)?;
        encode_log(&broker, &mut encoder)?;
        encode_objects(&broker, &mut encoder)?;
        encode_groups(&broker, &mut encoder)?;
        encode_delays(&broker, &mut encoder)
    }
}

/// Encodes the traffic to the object store, if there is one.
fn encode_objects(broker: &Broker, encoder: &mut DescriptorEncoder<'_>) -> Result<(), fmt::Error> {
    let Some(stats) = broker.core().state.store().object_stats() else { return Ok(()) };
    for (name, help, value) in [
        ("waybill_objects_puts", "Puts sent to the object store", stats.puts),
        ("waybill_objects_put_bytes", "Bytes sent to the object store", stats.put_bytes),
        (
            "waybill_objects_put_retries",
            "Requests to the object store that failed or were sent twice",
            stats.failures + stats.hedges,
        ),
        ("waybill_objects_reads", "Reads from the object store", stats.reads),
        ("waybill_objects_fetched_bytes", "Bytes read from the object store", stats.read_bytes),
        ("waybill_objects_lists", "Listings of the object store", stats.lists),
        (
            "waybill_objects_chunks",
            "Chunks of the log that the object store has confirmed",
            stats.chunks,
        ),
        (
            "waybill_objects_cache_misses",
            "Reads that the cache could not serve",
            stats.cache_misses,
        ),
        ("waybill_objects_damaged", "Objects found damaged or missing", stats.damaged_objects),
    ] {
        let metric = encoder.encode_descriptor(name, help, None, MetricType::Counter)?;
        ConstCounter::new(value).encode(metric)?;
    }
    for (name, help, value) in [
        (
            "waybill_objects_epoch",
            "Epoch of the log, which grows with each owner",
            stats.epoch as f64,
        ),
        ("waybill_objects_cache_bytes", "Size of the cached segments", stats.cache_bytes as f64),
        (
            "waybill_objects_tail_bytes",
            "Log after the last checkpoint, which a takeover must read",
            stats.tail_bytes as f64,
        ),
        (
            "waybill_objects_stalled_seconds",
            "Time for which a put has been waiting",
            stats.stalled_for.as_secs_f64(),
        ),
        (
            "waybill_objects_acquire_seconds",
            "Time that claiming and fetching the log took",
            stats.acquire_time.as_secs_f64(),
        ),
    ] {
        let metric = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
        ConstGauge::new(value).encode(metric)?;
    }
    if let Some(table) = stats.table {
        for (name, help, value) in [
            ("waybill_objects_table_bytes", "Size of the table in PostgreSQL", table.table_bytes),
            ("waybill_objects_live_bytes", "Size of the objects in that table", table.live_bytes),
        ] {
            let metric = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
            ConstGauge::new(value as f64).encode(metric)?;
        }
    }
    let (name, help) = ("waybill_objects_chunk_seconds", "Time spent storing the confirmed chunks");
    let metric = encoder.encode_descriptor(name, help, None, MetricType::Counter)?;
    ConstCounter::new(stats.chunk_time.as_secs_f64()).encode(metric)
}

/// Encodes the backlog of each consumer group.
fn encode_groups(broker: &Broker, encoder: &mut DescriptorEncoder<'_>) -> Result<(), fmt::Error> {
    let mut counts = Vec::new();
    let mut waiting = Vec::new();
    let backlogs = broker.core().inspect.backlogs(None, broker);
    crate::scrape_jobs::encode_members(&backlogs, encoder)?;
    crate::scrape_jobs::encode_outcomes(broker, encoder)?;
    crate::scrape_schedules::encode(broker, encoder)?;
    for (group, mut part) in backlogs {
        part.backlog.excuse_unused_rate();
        let labels = |topic| ByTopicAndGroup { topic, consumer_group: group.clone() };
        counts.extend(part.counts.into_iter().map(|(topic, counts)| (labels(topic), counts)));
        waiting.extend(part.backlog.topics.into_iter().map(|(topic, jobs)| (labels(topic), jobs)));
    }
    encode_waiting(&waiting, encoder)?;
    crate::scrape_jobs::encode_lateness(broker, counts.iter().map(|(labels, _)| labels), encoder)?;
    type Value = fn(&Counts) -> u64;
    let gauges: [(&str, &str, Value); 6] = [
        (
            "rocketmq_consumer_lag_messages",
            "Unfinished messages: undelivered or unacknowledged",
            |c| c.lag,
        ),
        ("rocketmq_consumer_inflight_messages", "Messages leased to consumers", |c| c.in_flight),
        (
            "rocketmq_consumer_ready_messages",
            "Messages that wait for a consumer, a free slot or the group's limits",
            Counts::takeable,
        ),
        (
            "waybill_consumer_waiting_retry_messages",
            "Released messages waiting for redelivery",
            |c| c.waiting,
        ),
        (
            "waybill_consumer_blocked_messages",
            "Messages blocked by a lease in their message group",
            |c| c.blocked,
        ),
        (
            "waybill_consumer_limited_messages",
            "Messages blocked by the in-flight limit of their queue",
            |c| c.limited,
        ),
    ];
    for (name, help, value) in gauges {
        let mut family = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
        for (labels, counts) in &counts {
            let gauge = ConstGauge::new(i64::try_from(value(counts)).unwrap_or(i64::MAX));
            gauge.encode(family.encode_family(labels)?)?;
        }
    }
    let (name, help) =
        ("waybill_consumer_oldest_unfinished_seconds", "Age of the oldest unfinished message");
    let mut family = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
    for (labels, counts) in &counts {
        let age_ms = match counts.lag {
            0 => 0,
            _ => broker.core().inspect.oldest_unfinished_of(&labels.consumer_group, &labels.topic),
        };
        ConstGauge::new(age_ms as f64 / 1_000.0).encode(family.encode_family(labels)?)?;
    }
    let (name, help) = (
        "waybill_consumer_dead_letters",
        "Messages in the dead-letter topic that were neither redriven nor dismissed",
    );
    let mut family = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
    for group in broker.core().state.catalog().groups() {
        let consumer_group = group.config.group_name.clone();
        let letters =
            i64::try_from(broker.core().inspect.dead_letters(&consumer_group)).unwrap_or(i64::MAX);
        ConstGauge::new(letters).encode(family.encode_family(&ByGroup { consumer_group })?)?;
    }
    Ok(())
}

/// Encodes why messages wait. Only reasons with messages have a series, and none is kept.
fn encode_waiting(
    all: &[(ByTopicAndGroup, Waiting)],
    encoder: &mut DescriptorEncoder<'_>,
) -> Result<(), fmt::Error> {
    let gauge = |count: u64| ConstGauge::new(i64::try_from(count).unwrap_or(i64::MAX));
    let name = "waybill_consumer_waiting_messages";
    let help = "Unfinished messages that wait, by reason; a reason without any has no series";
    let mut family = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
    for (reader, waiting) in all {
        for jobs in waiting.reasons() {
            let labels = ByWaitReason {
                topic: reader.topic.clone(),
                consumer_group: reader.consumer_group.clone(),
                reason: jobs.reason.label().to_owned(),
            };
            gauge(jobs.count).encode(family.encode_family(&labels)?)?;
        }
    }
    let name = "waybill_consumer_deliverable_messages";
    let help = "Unfinished messages that are not in flight and have no reason to wait";
    let mut family = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
    for (reader, waiting) in all {
        gauge(waiting.deliverable).encode(family.encode_family(reader)?)?;
    }
    let name = "waybill_consumer_startable_messages";
    let help = "Messages that would be delivered now if there were enough workers";
    let mut family = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
    for (reader, waiting) in all {
        gauge(waiting.startable()).encode(family.encode_family(reader)?)?;
    }
    Ok(())
}

/// Encodes the number of delayed messages and the timer's lag.
fn encode_delays(broker: &Broker, encoder: &mut DescriptorEncoder<'_>) -> Result<(), fmt::Error> {
    let core = broker.core();
    let help = "Delayed messages waiting for their due time";
    let mut family =
        encoder.encode_descriptor("rocketmq_timing_messages", help, None, MetricType::Gauge)?;
    for (topic, count) in core.append.all_delayed() {
        let gauge = ConstGauge::new(i64::try_from(count).unwrap_or(i64::MAX));
        gauge.encode(family.encode_family(&ByTopic { topic })?)?;
    }
    let overdue = i64::try_from(core.append.overdue_ms()).unwrap_or(i64::MAX);
    let help = "Time by which the earliest parked delayed message is overdue";
    let metric = encoder.encode_descriptor(
        "waybill_timer_overdue_milliseconds",
        help,
        None,
        MetricType::Gauge,
    )?;
    ConstGauge::new(overdue).encode(metric)
}

/// Encodes the size of the log and the pins that prevent truncation.
fn encode_log(broker: &Broker, encoder: &mut DescriptorEncoder<'_>) -> Result<(), fmt::Error> {
    let segments = broker.core().state.store().segments();
    let bytes: u64 = segments.iter().map(|segment| segment.end.saturating_sub(segment.base)).sum();
    let oldest = segments.iter().find_map(|segment| segment.first_ms);
    let age_ms =
        oldest.map_or(0, |oldest| broker.core().state.date().saturating_sub(oldest).max(0));
    for (name, help, value) in [
        (
            "waybill_store_segments",
            "Segments of the log",
            i64::try_from(segments.len()).unwrap_or(i64::MAX),
        ),
        (
            "waybill_store_log_bytes",
            "Disk space used by the log, in bytes",
            i64::try_from(bytes).unwrap_or(i64::MAX),
        ),
        (
            "waybill_store_oldest_message_seconds",
            "Age of the oldest message in the log",
            age_ms / 1000,
        ),
    ] {
        ConstGauge::new(value).encode(encoder.encode_descriptor(
            name,
            help,
            None,
            MetricType::Gauge,
        )?)?;
    }
    let report = broker.retention().report();
    let help = "Segments that stay beyond the log's space limit, because pinned messages fill them";
    let mut family = encoder.encode_descriptor(
        "waybill_retention_segments_held_back",
        help,
        None,
        MetricType::Gauge,
    )?;
    for by in PinReason::ALL {
        let pinned = if report.pinned_by == Some(by) { report.pinned } else { 0 };
        let gauge = ConstGauge::new(i64::try_from(pinned).unwrap_or(i64::MAX));
        gauge.encode(family.encode_family(&ByPinReason { promised: by.label() })?)?;
    }
    Ok(())
}
