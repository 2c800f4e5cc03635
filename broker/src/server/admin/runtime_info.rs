//! GET_BROKER_RUNTIME_INFO. The exporter discards a broker if one key is missing or malformed.

use std::collections::BTreeMap;

use serde_json::json;
use waybill_protocol::remoting::VERSION;

use super::counts::json_body;
use crate::Broker;
use crate::error::BrokerError;
use crate::rates::{DAY_MS, HOUR_MS, MINUTE_MS, Rates, SAMPLE_MS, Subject, round_down};
use crate::server::HandlerResult;
use waybill_store::Store;

/// The name of [`VERSION`].
const VERSION_NAME: &str = "V5_3_1";
/// Figures that tools require, but that Waybill does not have or does not measure. They are 0.
const UNMEASURED: [&str; 13] = [
    "dispatchBehindBytes",
    "dispatchMaxBuffer",
    "getMessageEntireTimeMax",
    "pageCacheLockTimeMills",
    "putLatency99",
    "putLatency999",
    "putMessageEntireTimeMax",
    "remainTransientStoreBufferNumbs",
    "startAcceptSendRequestTimeStamp",
    "timerDequeueTps",
    "timerEnqueueTps",
    "timerOffsetBehind",
    "timerReadBehind",
];
const EMPTY_HISTOGRAM: &str = "[<=0ms]:0 [0~10ms]:0 [10~50ms]:0 [50~100ms]:0 [100~200ms]:0 \
    [200~500ms]:0 [500ms~1s]:0 [1~2s]:0 [2~3s]:0 [3~4s]:0 [4~5s]:0 [5~10s]:0 [10s~]:0 ";

#[derive(Default)]
struct Table(BTreeMap<String, String>);

pub(crate) fn get(broker: &Broker) -> HandlerResult {
    let (core, mut table) = (broker.core(), Table::default());
    table.set("brokerActive", broker.ready().is_ok());
    table.set("brokerVersion", VERSION);
    table.set("brokerVersionDesc", VERSION_NAME);
    table.set("waybillVersion", env!("CARGO_PKG_VERSION"));
    let log = broker.identity.own();
    table.set("waybillLogId", &log.record.id);
    table.set("waybillLostLogs", log.loss_ids().join(","));
    let uptime_ms = broker.now() - broker.rates.lock().started_ms;
    let (days, hours) = (uptime_ms / DAY_MS, uptime_ms / HOUR_MS % 24);
    let (minutes, seconds) = (uptime_ms / MINUTE_MS % 60, uptime_ms / 1_000 % 60);
    let uptime = format!("[ {days} days, {hours} hours, {minutes} minutes, {seconds} seconds ]");
    table.set("runtime", uptime);
    table.set("bootTimestamp", core.state.date() - uptime_ms);
    table.add_traffic(&broker.rates.lock());
    table.add_store(core.state.store(), core.state.date())?;
    table.add_unmeasured();
    json_body(&json!({ "table": table.0 }))
}

impl Table {
    fn set(&mut self, key: &str, value: impl ToString) {
        self.0.insert(key.to_owned(), value.to_string());
    }

    fn add_traffic(&mut self, rates: &Rates) {
        for (key, subjects) in [
            ("putTps", &[Subject::AllSent][..]),
            ("getTransferredTps", &[Subject::AllDelivered]),
            // The spelling of 4.x.
            ("getTransferedTps", &[Subject::AllDelivered]),
            ("getFoundTps", &[Subject::Hits]),
            ("getMissTps", &[Subject::Misses]),
            ("getTotalTps", &[Subject::Hits, Subject::Misses]),
        ] {
            let figures = [SAMPLE_MS, MINUTE_MS, 10 * MINUTE_MS].map(|length_ms| {
                let rate: f64 = subjects.iter().map(|one| rates.per_second(one, length_ms)).sum();
                format!("{rate:.3}")
            });
            self.set(key, figures.join(" "));
        }
        let (now, today) = (rates.sampled_ms, round_down(rates.sampled_ms, DAY_MS));
        for (moment, time_ms) in
            [("YesterdayMorning", today - DAY_MS), ("TodayMorning", today), ("TodayNow", now)]
        {
            for (verb, subject) in [("Put", Subject::AllSent), ("Get", Subject::AllDelivered)] {
                let total = rates.total_at(&subject, time_ms);
                self.set(&format!("msg{verb}Total{moment}"), total.count);
            }
        }
        let sent = rates.total_at(&Subject::AllSent, now);
        self.set("putMessageTimesTotal", sent.count);
        self.set("putMessageSizeTotal", sent.bytes);
        self.set("putMessageAverageSize", sent.bytes as f64 / sent.count.max(1) as f64);
    }

    fn add_store(&mut self, store: &Store, date_ms: i64) -> Result<(), BrokerError> {
        let (stats, disk) = (store.stats(), store.disk_usage()?);
        let ratio = format!("{:.4}", disk.used as f64 / disk.total.max(1) as f64);
        self.set("commitLogDiskRatio", &ratio);
        self.set("consumeQueueDiskRatio", &ratio);
        let [total, free] = [disk.total, disk.total.saturating_sub(disk.used)]
            .map(|bytes| bytes as f64 / f64::from(1 << 30));
        self.set("commitLogDirCapacity", format!("Total : {total:.1} GiB, Free : {free:.1} GiB."));
        self.set("commitLogMinOffset", stats.log_start);
        self.set("commitLogMaxOffset", stats.log_end);
        let unsynced = stats.log_end.saturating_sub(stats.log_durable);
        self.set("remainHowManyDataToFlush", format!("{unsynced} B"));
        self.set("remainHowManyDataToCommit", format!("{} B", stats.pending_bytes));
        let earliest = store.segments().iter().filter_map(|segment| segment.first_ms).min();
        self.set("earliestMessageTimeStamp", earliest.unwrap_or(date_ms));
        let delayed: u64 = store.delayed_counts().iter().map(|(_, count)| count).sum();
        self.set("timerCongestNum", delayed);
        Ok(())
    }

    fn add_unmeasured(&mut self) {
        UNMEASURED.iter().for_each(|key| self.set(key, 0));
        self.set("putMessageDistributeTime", EMPTY_HISTOGRAM);
        for pool in ["send", "pull", "litePull", "query", "ack"] {
            for figure in ["Size", "Capacity", "HeadWaitTimeMills"] {
                self.set(&format!("{pool}ThreadPoolQueue{figure}"), 0);
            }
        }
    }
}
