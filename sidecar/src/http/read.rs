//! The read of a topic without a group.

use std::time::Duration;

use serde_json::Value;
use waybill_protocol::message::{StoredMessage, offset_msg_id, properties};

use super::call::Call;
use super::errors::{Failure, Reply, json};
use super::waits::displaceable;
use super::wire::{ReadAnswer, ReadMessage};
use super::{job_sets, jobs};
use crate::messaging::read::Cursor;
use crate::messaging::{FilterKind, rules};

pub(super) async fn read(call: &Call<'_>) -> Reply {
    let (query, topic) = (call.query()?, call.topic()?);
    let after = match query.get("after").and_then(Value::as_str).unwrap_or_default() {
        "end" => None,
        text => Some(Cursor::parse(text, &topic).ok_or_else(|| {
            Failure::invalid("after must be end, or the cursor from an earlier read of this topic")
        })?),
    };
    let tags = query.get("filter").and_then(Value::as_str).unwrap_or_default();
    let filter = rules::filter(FilterKind::Tag, tags)?;
    let wait = Duration::from_millis(query.get("waitMs").and_then(Value::as_u64).unwrap_or(0));
    let caller = call.caller();
    let asking = Box::pin(call.core.read(&caller, &topic, after, &filter, wait));
    let reading = displaceable(call, !wait.is_zero(), asking).await?;
    Ok(json(&ReadAnswer {
        messages: reading.messages.iter().map(|it| convert(it, call.core.body_max())).collect(),
        cursor: reading.cursor.text(),
        missed: reading.has_gap.then_some(true),
        unavailable: job_sets::missing(reading.unavailable()),
    }))
}

fn convert(stored: &StoredMessage, body_max: usize) -> ReadMessage {
    let keys = properties::get(&stored.properties, properties::KEYS).unwrap_or_default();
    ReadMessage {
        message_id: match properties::get(&stored.properties, properties::UNIQ_KEY) {
            Some(id) if !id.is_empty() => id.to_owned(),
            _ => offset_msg_id(stored.store_host, stored.physical_offset),
        },
        keys: keys.split(' ').filter(|key| !key.is_empty()).map(str::to_owned).collect(),
        born_timestamp: stored.born_timestamp,
        store_timestamp: stored.store_timestamp,
        content: jobs::message(stored, body_max),
    }
}
