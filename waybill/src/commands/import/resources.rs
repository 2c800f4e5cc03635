//! Renders an import as Kubernetes custom resources.

use std::collections::BTreeMap;
use std::path::Path;

use serde_json::{Value, json};
use waybill_protocol::group_settings;
use waybill_protocol::internal::imported::is_imported;
use waybill_protocol::remoting::{GroupRetryPolicyType, SubscriptionGroupConfig, TopicConfig};
use waybill_protocol::topic::{MESSAGE_TYPE, perm};

use super::access::User;
use super::plan::Plan;
use super::{Args, EntryKind, ImportOutcome, ImportResult, write as write_file, yaml};
use crate::failure::Failure;

/// Maximum length of a resource name, from which a Secret's name is also derived.
const NAME_MAX: usize = 100;
const RETRIES_MAX: i32 = 1_000;
const TIMEOUT_MINUTES_MAX: i32 = 1_440;

/// Writes all resources to one file.
pub(super) fn write(args: &Args, plan: &Plan, file: &Path) -> Result<Vec<ImportOutcome>, Failure> {
    let broker = json!({ "name": args.broker_ref });
    let mut documents = Vec::new();
    let mut written = Vec::new();
    let mut outcomes = Vec::new();
    let names = Names::new(plan.topics.iter().map(|(topic, _)| topic.topic_name.as_str()));
    for (topic, remarks) in &plan.topics {
        if topic.perm == 0 {
            let reason = "a Topic resource cannot forbid both sending and receiving".to_owned();
            outcomes.push(ImportOutcome::new(
                EntryKind::Topic,
                &topic.topic_name,
                ImportResult::LeftOut,
                vec![reason],
            ));
            continue;
        }
        documents.push(resource("Topic", &names.of(&topic.topic_name), topic_spec(topic, &broker)));
        written.push((EntryKind::Topic, &topic.topic_name, remarks.clone()));
    }
    let names = Names::new(plan.groups.iter().map(|(group, _)| group.group_name.as_str()));
    for (group, remarks) in &plan.groups {
        documents.push(resource(
            "ConsumerGroup",
            &names.of(&group.group_name),
            group_spec(group, &broker),
        ));
        let mut remarks = remarks.clone();
        if group.retry_max_times > RETRIES_MAX {
            remarks.push(format!("a ConsumerGroup allows only {RETRIES_MAX} retries"));
        }
        if !(1..=TIMEOUT_MINUTES_MAX).contains(&group.consume_timeout_minute) {
            remarks.push(format!("consume timeout limited to 1 to {TIMEOUT_MINUTES_MAX} minutes"));
        }
        written.push((EntryKind::Group, &group.group_name, remarks));
    }
    let names = Names::new(plan.users.iter().map(|(user, _)| user.access_key.as_str()));
    for (user, remarks) in &plan.users {
        let name = names.of(&user.access_key);
        let secret = format!("{name}-secret-key");
        documents.push(json!({
            "apiVersion": "v1", "kind": "Secret", "metadata": { "name": secret },
            "stringData": { "secretKey": user.secret_key },
        }));
        documents.push(resource("User", &name, user_spec(user, &broker, &secret)));
        written.push((EntryKind::User, &user.access_key, remarks.clone()));
    }
    if documents.is_empty() {
        return Ok(outcomes);
    }
    let text: Vec<String> = documents.iter().map(yaml::document).collect();
    let done = write_file(file, &text.join("---\n"), args)?;
    outcomes.extend(
        written
            .into_iter()
            .map(|(kind, name, remarks)| ImportOutcome::new(kind, name, done, remarks)),
    );
    Ok(outcomes)
}

fn resource(kind: &str, name: &str, spec: Value) -> Value {
    json!({
        "apiVersion": "waybill.dev/v1alpha1", "kind": kind, "metadata": { "name": name },
        "spec": spec,
    })
}

fn topic_spec(topic: &TopicConfig, broker: &Value) -> Value {
    let queues = topic.read_queue_nums.max(topic.write_queue_nums);
    let mut spec = json!({
        "brokerRef": broker, "topicName": topic.topic_name, "queues": queues,
        "messageType": topic.attributes.get(MESSAGE_TYPE),
        "imported": is_imported(&topic.attributes),
        "permission": match topic.perm {
            perm::READ => "ReadOnly",
            perm::WRITE => "WriteOnly",
            _both => "ReadWrite",
        },
    });
    if topic.write_queue_nums < queues
        && let Some(spec) = spec.as_object_mut()
    {
        spec.insert("writeQueues".to_owned(), topic.write_queue_nums.into());
    }
    spec
}

fn group_spec(group: &SubscriptionGroupConfig, broker: &Value) -> Value {
    let policy = &group.group_retry_policy;
    let mut of_attributes = group_settings::to_spec(&group.attributes);
    let mut retry = of_attributes.remove("retry").unwrap_or_else(|| json!({}));
    retry["maxTimes"] = json!(group.retry_max_times.min(RETRIES_MAX));
    let delays = match policy.kind {
        GroupRetryPolicyType::Customized => {
            policy.customized_retry_policy.as_ref().map(|list| ("delaysMs", json!(list.next)))
        }
        GroupRetryPolicyType::Exponential => {
            policy.exponential_retry_policy.as_ref().map(|formula| {
                let (initial, max) = (formula.initial, formula.max);
                (
                    "exponential",
                    json!({ "initialMs": initial, "maxMs": max, "multiplier": formula.multiplier }),
                )
            })
        }
    };
    if let (Some(retry), Some((key, delays))) = (retry.as_object_mut(), delays) {
        retry.insert(key.to_owned(), delays);
    }
    let mut spec = json!({
        "brokerRef": broker, "groupName": group.group_name, "orderly": group.consume_message_orderly,
        "retry": retry, "paused": !group.consume_enable, "imported": is_imported(&group.attributes),
        "consumeTimeoutMinutes": group.consume_timeout_minute.clamp(1, TIMEOUT_MINUTES_MAX),
    });
    if let Some(spec) = spec.as_object_mut() {
        spec.extend(of_attributes);
    }
    spec
}

fn user_spec(user: &User, broker: &Value, secret: &str) -> Value {
    json!({
        "brokerRef": broker, "accessKey": user.access_key, "secretRef": { "name": secret },
        "superUser": user.super_user, "permissions": user.permissions,
    })
}

/// Assigns unique resource names made of lowercase letters, digits and dashes.
struct Names(BTreeMap<String, usize>);

impl Names {
    fn new<'a>(all: impl Iterator<Item = &'a str>) -> Self {
        let mut counts = BTreeMap::new();
        all.for_each(|name| *counts.entry(plain(name)).or_default() += 1);
        Self(counts)
    }

    /// Colliding names get a suffix that is a hash of the original name alone.
    fn of(&self, name: &str) -> String {
        let plain = plain(name);
        if self.0.get(&plain).is_some_and(|count| *count > 1) && plain != name {
            let number = name.bytes().fold(0x811c_9dc5_u32, |hash, byte| {
                (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193)
            });
            return format!("{plain}-{number:08x}");
        }
        plain
    }
}

fn plain(name: &str) -> String {
    let letters = |c: char| if c.is_ascii_alphanumeric() { c.to_ascii_lowercase() } else { '-' };
    let name: String = name.chars().take(NAME_MAX).map(letters).collect();
    match name.trim_matches('-') {
        "" => "x".to_owned(),
        name => name.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_resource_has_a_name_of_its_own() {
        let all = ["ORDER_PAID", "order_paid", "order-paid", "Stock", "%%", "-a-"];
        let names = Names::new(all.into_iter());
        let made: std::collections::BTreeSet<String> =
            all.iter().map(|name| names.of(name)).collect();
        assert_eq!(made.len(), all.len(), "{made:?}");
        assert!(
            made.contains("order-paid") && made.contains("stock") && made.contains("a"),
            "{made:?}"
        );
        assert!(made.iter().all(|name| {
            name.chars().all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-')
        }));
    }
}
