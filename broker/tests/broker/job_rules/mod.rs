//! Expiry, unique keys, a job's own settings, long waits, and the cancellation or retry of selected jobs.

mod expiry;
mod functions;
mod holds;
mod job_queue;
pub(crate) mod long_waits;
mod own_settings;
mod searches;
mod selections;
mod unique;

use waybill_protocol::deduplication::REPEATS;
use waybill_protocol::message::properties;
use waybill_protocol::remoting::codes::{own, request};
use waybill_protocol::remoting::{Command, SubscriptionGroupConfig};

use crate::remoting::command;
use crate::support::{Got, Rig};

const MINUTE: i64 = 60_000;
const HOUR: i64 = 60 * MINUTE;
const NONE: [&str; 0] = [];
pub(crate) const DELAYED: (&str, &str) = ("TIMER_DELAY_MS", "3600000");

/// Returns a group that reads topic "t".
pub(crate) fn group(name: &str, settings: &[(&str, &str)]) -> SubscriptionGroupConfig {
    let all = [("topics", "t")].iter().chain(settings);
    let attributes = all.map(|(key, value)| (format!("+waybill.{key}"), (*value).into())).collect();
    SubscriptionGroupConfig { group_name: name.into(), attributes, ..Default::default() }
}

async fn rig_with(settings: &[(&str, &str)]) -> Rig {
    let rig = Rig::new();
    rig.topic("t", 1).await;
    rig.group_with(group("g", settings)).await;
    rig
}

/// Sends to "t", and returns whether the message was stored.
pub(crate) async fn send(rig: &Rig, id: &str, more: &[(&str, &str)]) -> bool {
    let mut send = Rig::send_command("t", id, None, id);
    send.ext.set("i", properties::encode([("UNIQ_KEY", id)].iter().chain(more).copied()).unwrap());
    rig.ok(send).await.ext.get(REPEATS).is_none()
}

pub(crate) fn cancel(by: &str, value: &str) -> Command {
    command(own::CANCEL_MESSAGE, &[(by, value)])
}

async fn pop_one(rig: &Rig) -> Got {
    rig.pop("g", "t", 1, HOUR).await.pop().expect("a job")
}

/// Fails a job, whose retry is then an hour away.
async fn nack(rig: &Rig, got: &Got) {
    let (handle, offset) = (got.handle.to_string(), got.handle.offset.to_string());
    let fields = [
        ("extraInfo", handle.as_str()),
        ("offset", &offset),
        ("invisibleTime", "3600000"),
        ("changedBy", "client"),
    ];
    rig.ok(command(request::CHANGE_MESSAGE_INVISIBLETIME, &fields)).await;
}

fn lag(rig: &Rig) -> u64 {
    rig.broker.core().inspect.counts(Some("g"), Some("t")).unwrap()[0].topics[0].lag
}

/// Returns a property of each message that is new in a topic.
async fn read(rig: &Rig, topic: &str, property: &str) -> Vec<String> {
    rig.group("reader").await;
    let value = |got: &Got| properties::get(&got.message.properties, property).unwrap().to_owned();
    rig.pop("reader", topic, 32, 9 * HOUR).await.iter().map(value).collect()
}
