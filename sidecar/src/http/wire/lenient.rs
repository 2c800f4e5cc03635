//! Reads requests in the forms that people write, such as an object where a text is stored.

use std::collections::BTreeMap;

use serde::de::{DeserializeOwned, Error as _};
use serde_json::{Error, Map, Result, Value, from_value};
use waybill_protocol::internal::raw_json::parts;

use super::{
    Ack, Entries, Extend, Join, Message, Messages, Nack, Outcomes, Progress, ScheduleSettings,
};

/// Fields of printed messages that describe an earlier send, and that a copy does not keep.
const OF_EARLIER_SEND: [&str; 9] = [
    "topic",
    "queueId",
    "offset",
    "bornTimestamp",
    "storeTimestamp",
    "deliveryAttempt",
    "lastAttempt",
    "receiptHandle",
    "acked",
];

/// The errors of the entries of a list that cannot be read, by index.
pub type Malformed = BTreeMap<usize, String>;

/// A request that has more forms than its `Deserialize` takes.
pub trait Lenient: DeserializeOwned {
    /// Reads valid JSON that has no white space around it.
    ///
    /// # Errors
    /// It is no object, or a field is unknown or has a value that means nothing there.
    fn read(json: &str) -> Result<Self> {
        from_value(fields(json)?.into())
    }
}

impl Lenient for Ack {}
impl Lenient for Nack {}
impl Lenient for Extend {}

impl Lenient for Message {
    fn read(json: &str) -> Result<Self> {
        let mut fields = fields(json)?;
        let copied = OF_EARLIER_SEND.into_iter().filter(|name| fields.remove(*name).is_some());
        let copied_fields = copied.collect();
        Ok(Self { copied_fields, ..from_value(fields.into())? })
    }
}

impl Lenient for Messages {
    fn read(json: &str) -> Result<Self> {
        let List { items, partial, malformed } = list(members(json)?, "messages")?;
        Ok(Self { messages: items, partial, malformed })
    }
}

impl Lenient for ScheduleSettings {
    fn read(json: &str) -> Result<Self> {
        let mut fields = Map::new();
        let mut job = None;
        for (name, value) in members(json)? {
            if name == "job" {
                job = Some(Message::read(value)?);
            } else {
                fields.insert(name, serde_json::from_str(value)?);
            }
        }
        Ok(Self { job, ..from_value(fields.into())? })
    }
}

impl Lenient for Join {
    fn read(json: &str) -> Result<Self> {
        let mut fields = Map::new();
        let mut children = None;
        let mut calls = None;
        for (name, value) in members(json)? {
            if name == "children" && value.starts_with('[') {
                children = Some(items(value, "children")?);
            } else if name == "calls" && value.starts_with('[') {
                calls = Some(items(value, "calls")?);
            } else {
                fields.insert(name, serde_json::from_str(value)?);
            }
        }
        Ok(Self { children, calls, ..from_value(fields.into())? })
    }
}

impl<T: Lenient + Default> Lenient for Entries<T> {
    fn read(json: &str) -> Result<Self> {
        let List { items, partial, malformed } = list(members(json)?, "entries")?;
        Ok(Self { entries: items, partial, malformed })
    }
}

impl<T: Lenient + Default> Lenient for Outcomes<T> {
    fn read(json: &str) -> Result<Self> {
        let mut members = members(json)?;
        let mut next = None;
        for (_, value) in members.extract_if(.., |(name, _)| name == "next") {
            let located = |error: Error| Error::custom(format!("{error}, in next"));
            next = Some(from_value(serde_json::from_str(value)?).map_err(located)?);
        }
        let List { items, partial, malformed } = list(members, "entries")?;
        Ok(Self { entries: items, partial, next, malformed })
    }
}

struct List<T> {
    items: Vec<T>,
    partial: Option<bool>,
    malformed: Malformed,
}

/// Reads the members of an object that has the list `name`, and perhaps `partial`.
fn list<T: Lenient + Default>(
    mut members: Vec<(String, &str)>,
    name: &'static str,
) -> Result<List<T>> {
    let mut list = List { items: Vec::new(), partial: None, malformed: Malformed::new() };
    for (_, value) in members.extract_if(.., |(other, _)| other == "partial") {
        let wrong = |_| Error::custom("partial is not true or false");
        list.partial = Some(value.parse().map_err(wrong)?);
    }
    if let Some((other, _)) = members.iter().find(|(other, _)| other != name) {
        return Err(Error::custom(format!("unknown field `{other}`, expected `{name}`")));
    }
    let items = match members.as_slice() {
        [] => return Err(Error::missing_field(name)),
        [(_, items)] if items.starts_with('[') => parts(items),
        _ => return Err(Error::custom(format!("{name} must be one list"))),
    };
    for (index, item) in items.into_iter().enumerate() {
        match T::read(item) {
            Ok(item) => list.items.push(item),
            Err(error) if list.partial == Some(true) => {
                list.items.push(T::default());
                list.malformed.insert(index, error.to_string());
            }
            Err(error) => return Err(Error::custom(format!("{error}, in {name}[{index}]"))),
        }
    }
    Ok(list)
}

/// Reads the array in the field `name`.
fn items<T: Lenient>(array: &str, name: &str) -> Result<Vec<T>> {
    let items = parts(array).into_iter().map(T::read).enumerate();
    let located = |index, error| Error::custom(format!("{error}, in {name}[{index}]"));
    items.map(|(index, item)| item.map_err(|error| located(index, error))).collect()
}

/// Gives each field of an object the type that `Deserialize` expects.
fn fields(json: &str) -> Result<Map<String, Value>> {
    let mut fields = Map::new();
    for (name, value) in members(json)? {
        let value: Value = match name.as_str() {
            "keys" if value.starts_with('[') => {
                let keys = parts(value).into_iter().filter(|key| *key != "null");
                keys.map(text).collect::<Result<Vec<_>>>()?.into()
            }
            "keys" => vec![text(value)?].into(),
            "properties" => properties(value)?.into(),
            "until" => serde_json::from_str(value)?,
            "progress" => serde_json::to_value(progress(value))?,
            "priority" | "delayMs" | "deliverAt" | "expireAfterMs" | "expireAt" | "invisibleMs"
            | "retries" | "retryDelayMs" | "maxRetryDelayMs" | "retryJitterPercent"
            | "jobTimeoutMs" => {
                let wrong = || Error::custom(format!("{name} is not a whole number from 0"));
                whole(&text(value)?).ok_or_else(wrong)?.into()
            }
            "count" | "retry" | "once" | "unknown" | "stuck" => {
                let wrong = |_| Error::custom(format!("{name} is not true or false"));
                value.parse::<bool>().map_err(wrong)?.into()
            }
            _ => text(value)?.into(),
        };
        fields.insert(name, value);
    }
    Ok(fields)
}

/// Takes `1000.0` too, which Python writes.
fn whole(text: &str) -> Option<u64> {
    text.parse().ok().or_else(|| text.parse::<f64>().ok()?.to_string().parse().ok())
}

fn properties(json: &str) -> Result<Map<String, Value>> {
    let members = members(json).map_err(|_| Error::custom("properties is not an object"))?;
    members.into_iter().map(|(name, value)| Ok((name, text(value)?.into()))).collect()
}

/// Any value is a progress. One of an unknown form becomes its text.
fn progress(json: &str) -> Progress {
    let shown = |value: &str| text(value).unwrap_or_else(|_| value.to_owned());
    let Ok(members) = members(json) else { return Progress::of_words(&shown(json), None) };
    let field = |name: &str| members.iter().find(|it| it.0 == name).map(|it| shown(it.1));
    let is_usual = members.iter().all(|(name, _)| name == "fraction" || name == "text");
    let text = if is_usual { field("text") } else { Some(json.to_owned()) };
    Progress::of_words(&field("fraction").unwrap_or_default(), text)
}

/// Returns the content of a JSON string, or any other value as it was written.
fn text(value: &str) -> Result<String> {
    if !value.starts_with('"') {
        return Ok(value.to_owned());
    }
    serde_json::from_str(value).map_err(|_| Error::custom("a text has an invalid escape"))
}

/// Returns the members of an object that are not null. PHP writes an empty one as `[]`.
fn members(json: &str) -> Result<Vec<(String, &str)>> {
    let parts = parts(json);
    let is_object = json.starts_with('{') || (json.starts_with('[') && parts.is_empty());
    if !is_object {
        return Err(Error::custom("expected a JSON object"));
    }
    let pairs = parts.as_chunks::<2>().0.iter().filter(|[_, value]| *value != "null");
    pairs.map(|[name, value]| Ok((text(name)?, *value))).collect()
}
