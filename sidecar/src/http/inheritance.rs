//! What the child of a join gets from its parent. Pure.

use hyper::StatusCode;
use siphasher::sip::SipHasher13;
use waybill_protocol::internal::job_queue::{TENANT, UNIQUE_KEY};
use waybill_protocol::internal::joins::{PARENT, child_id, parent_name};
use waybill_protocol::internal::unfinished::DEPTH;
use waybill_protocol::job::{TRACEPARENT, TRACESTATE};
use waybill_protocol::message::properties;

use super::errors::Failure;
use super::wire::Message;

/// The property with a hash of each order key that an ancestor blocks while it waits.
const BLOCKED_KEYS: &str = "waybill-blocked-keys";
/// The nearest ancestors whose order keys a child knows.
const BLOCKED_KEYS_MAX: usize = 32;
/// The deepest level for which a full queue keeps room.
const DEPTH_MAX: u32 = 8;

/// A job whose children go to one queue. Names include their namespace.
pub(super) struct Parent<'a> {
    pub(super) queue: &'a str,
    pub(super) id: &'a str,
    /// In their stored form.
    pub(super) properties: &'a str,
    /// The start of the ids of its children.
    pub(super) prefix: &'a str,
    pub(super) child_queue: &'a str,
    pub(super) has_priorities: bool,
}

/// Returns the refusal of a join that no retry of its job can mend.
pub(super) fn join_failure(reason: impl AsRef<str>) -> Failure {
    Failure::new(StatusCode::UNPROCESSABLE_ENTITY, "JOIN_FAILED", reason)
}

fn hash_of(queue: &str, order_key: &str) -> String {
    let hash = SipHasher13::new().hash(format!("{queue} {order_key}").as_bytes());
    format!("{hash:016x}")
}

impl Parent<'_> {
    fn property(&self, name: &str) -> Option<String> {
        properties::get(self.properties, name).map(str::to_owned)
    }

    fn blocked_keys(&self) -> Vec<String> {
        let own = self.property(properties::SHARDING_KEY).map(|key| hash_of(self.queue, &key));
        let earlier = self.property(BLOCKED_KEYS).unwrap_or_default();
        let all = own.into_iter().chain(earlier.split_whitespace().map(str::to_owned));
        all.take(BLOCKED_KEYS_MAX).collect()
    }

    /// Gives a child its id, and what it does not state itself.
    pub(super) fn bequeath(&self, index: u32, child: &mut Message) -> Result<(), Failure> {
        // The property of that name has the same effect as the field.
        let has_unique_key = child.unique_key.is_some()
            || child.properties.as_ref().is_some_and(|own| own.contains_key(UNIQUE_KEY));
        if child.message_id.is_some() || has_unique_key {
            return Err(Failure::invalid(
                "a child is sent once under an id from its parent; leave out messageId and uniqueKey",
            ));
        }
        let blocked = self.blocked_keys();
        if let Some(key) = &child.message_group
            && blocked.contains(&hash_of(self.child_queue, key))
        {
            return Err(join_failure(format!(
                "the join could never end: a child has the order key {key}, which its parent or an \
                 earlier ancestor blocks until it has ended; give the child another key, or none"
            )));
        }
        child.message_id = Some(child_id(self.prefix, index));
        if self.has_priorities && child.priority.is_none() && child.message_group.is_none() {
            child.priority = self.property(properties::PRIORITY).and_then(|text| text.parse().ok());
        }
        let depth = self.property(DEPTH).and_then(|text| text.parse::<u32>().ok()).unwrap_or(0);
        let own = child.properties.get_or_insert_default();
        own.insert(PARENT.to_owned(), parent_name(self.queue, self.id));
        own.insert(DEPTH.to_owned(), (depth.min(DEPTH_MAX - 1) + 1).to_string());
        if blocked.is_empty() {
            own.remove(BLOCKED_KEYS);
        } else {
            own.insert(BLOCKED_KEYS.to_owned(), blocked.join(" "));
        }
        let mut inherited = vec![(TENANT, self.property(TENANT))];
        if !own.contains_key(TRACEPARENT) {
            let trace =
                self.property(TRACEPARENT).or_else(|| self.property(properties::TRACE_CONTEXT));
            inherited.extend([(TRACEPARENT, trace), (TRACESTATE, self.property(TRACESTATE))]);
        }
        for (name, value) in inherited {
            if let Some(value) = value {
                own.entry(name.to_owned()).or_insert(value);
            }
        }
        Ok(())
    }
}
