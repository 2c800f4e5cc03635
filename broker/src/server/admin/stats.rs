//! Samples the counters, and answers VIEW_BROKER_STATS_DATA from the samples.

use serde_json::json;
use tokio::task::coop::consume_budget;
use waybill_protocol::remoting::Command;
use waybill_protocol::remoting::codes::response;

use super::counts::json_body;
use crate::Broker;
use crate::rates::{DAY_MS, HOUR_MS, MINUTE_MS, SAMPLE_MS, Subject, round_down};
use crate::server::{HandlerResult, required_field};

impl Broker {
    /// Samples the counters for the rates that tools show. [`Broker::serve`] does so every 10 s.
    pub async fn sample_rates(&self) {
        let now = round_down(self.now(), SAMPLE_MS);
        let record = |subject| {
            let counter = self.metrics.read(&subject);
            self.rates.lock().record(now, subject, counter);
        };
        record(Subject::Hits);
        record(Subject::Misses);
        let topics = self.core().state.catalog().topics();
        for topic in topics {
            record(Subject::Sent(topic.config.topic_name.clone()));
            consume_budget().await;
        }
        let mut readers = self.core().inspect.topics_by_group(None);
        // Broadcasting groups have no ledger.
        for (group, topic) in self.clients().subscribed_topics() {
            readers.entry(group.to_owned()).or_default().push(topic.to_owned());
        }
        for (group, topics) in readers {
            for topic in topics {
                record(Subject::SentBack(topic.clone(), group.clone()));
                record(Subject::Delivered(topic, group.clone()));
                consume_budget().await;
            }
        }
        // The counters of an offline broadcasting group remain, and must not be counted anew.
        let offline = self.rates.lock().unrecorded(now);
        offline.into_iter().for_each(record);
        self.rates.lock().complete(now);
    }
}

pub(crate) fn view(broker: &Broker, command: &Command) -> HandlerResult {
    let (name, key) = (required_field(command, "statsName")?, required_field(command, "statsKey")?);
    let rates = broker.rates.lock();
    let Some(subject) = subject(name, key).filter(|subject| rates.has(subject)) else {
        // Tools take this code as zero.
        let remark = format!("nothing has been counted for {name:.64} of {key:.256}");
        return Ok(Command::response(response::SYSTEM_ERROR, remark));
    };
    let [minute, hour, day] = [MINUTE_MS, HOUR_MS, DAY_MS].map(|length_ms| {
        let (amount, seconds) = rates.window(&subject, length_ms);
        let sum = if name.ends_with("_SIZE") { amount.bytes } else { amount.count };
        let average = sum as f64 / amount.count.max(1) as f64;
        json!({"sum": sum, "tps": sum as f64 / seconds, "avgpt": average})
    });
    json_body(&json!({"statsMinute": minute, "statsHour": hour, "statsDay": day}))
}

fn subject(name: &str, key: &str) -> Option<Subject> {
    Some(match (name, key.split_once('@')) {
        ("TOPIC_PUT_NUMS" | "TOPIC_PUT_SIZE", None) => Subject::Sent(key.into()),
        ("GROUP_GET_NUMS" | "GROUP_GET_SIZE", Some((topic, group))) => {
            Subject::Delivered(topic.into(), group.into())
        }
        ("SNDBCK_PUT_NUMS", Some((topic, group))) => Subject::SentBack(topic.into(), group.into()),
        ("BROKER_PUT_NUMS", None) => Subject::AllSent,
        ("BROKER_GET_NUMS", None) => Subject::AllDelivered,
        _ => return None,
    })
}
