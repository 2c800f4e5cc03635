//! The `metadata` of a KEDA trigger; pure.

use std::collections::HashMap;
use std::ops::RangeInclusive;

use waybill_ops::access::{self, Origin};
use waybill_protocol::grpc::keda::ScaledObjectRef;
use waybill_protocol::names::{validate_group, validate_topic};

/// KEDA's suffix for a key whose value comes from the workload's environment.
const FROM_ENV: &str = "FromEnv";
/// The keys for this scaler.
const KEYS: [&str; 6] =
    ["group", "topic", "jobsPerWorker", "activationThreshold", "accessKey", "secretKey"];
/// The keys that KEDA reads itself and passes on.
const KEDA_KEYS: [&str; 7] = [
    "scalerAddress",
    "enableTLS",
    "unsafeSsl",
    "caCert",
    "tlsCertFile",
    "tlsClientCert",
    "tlsClientKey",
];
const NUMBER_MAX: u64 = 1_000_000;
/// The text that is signed with a trigger's keys, in place of a client's date.
pub(super) const SIGNED_TEXT: &str = "keda";

/// A validated trigger.
pub(super) struct Trigger {
    /// The resource that has it, as `namespace/name`.
    pub(super) scaled_object: String,
    pub(super) group: String,
    /// The only topic to count.
    pub(super) topic: Option<String>,
    pub(super) jobs_per_worker: Option<u64>,
    /// The number of ready jobs that may wait without a worker.
    pub(super) activation_threshold: u64,
    /// The header that a client with the trigger's keys would send. KEDA cannot sign calls.
    pub(super) authorization: Option<String>,
    pub(super) origin: Origin,
}

impl Trigger {
    /// Validates the metadata. An error names the key, and never shows a secret.
    pub(super) fn read(object: &ScaledObjectRef, origin: Origin) -> Result<Self, String> {
        let mut values = HashMap::new();
        for (key, value) in &object.scaler_metadata {
            let name = key.strip_suffix(FROM_ENV).unwrap_or(key);
            if !KEYS.contains(&name) && !KEDA_KEYS.contains(&name) {
                return Err(format!("metadata.{key:.64} is unknown; use {}", KEYS.join(", ")));
            }
            if values.insert(name, value.as_str()).is_some() {
                return Err(format!("metadata has {name} and {name}{FROM_ENV}; set only one"));
            }
        }
        let value = |key: &str| values.get(key).copied();
        let group = value("group").ok_or("metadata.group is missing; name the consumer group")?;
        validate_group(group).map_err(|error| format!("metadata.group is invalid: {error}"))?;
        if let Some(Err(error)) = value("topic").map(validate_topic) {
            return Err(format!("metadata.topic is invalid: {error}"));
        }
        let number = |key, range| value(key).map(|text| number(key, text, range)).transpose();
        let authorization = match (value("accessKey"), value("secretKey")) {
            (Some(user), Some(secret)) => Some(access::authorization(user, secret, SIGNED_TEXT)),
            (None, None) => None,
            // KEDA leaves out a key whose variable is missing or empty.
            _ => return Err("metadata has only one of accessKey and secretKey; set both".into()),
        };
        Ok(Self {
            scaled_object: format!("{}/{}", object.namespace, object.name),
            group: group.to_owned(),
            topic: value("topic").map(str::to_owned),
            jobs_per_worker: number("jobsPerWorker", 1..=NUMBER_MAX)?,
            activation_threshold: number("activationThreshold", 0..=NUMBER_MAX)?.unwrap_or(0),
            authorization,
            origin,
        })
    }
}

fn number(key: &str, text: &str, range: RangeInclusive<u64>) -> Result<u64, String> {
    text.parse().ok().filter(|number| range.contains(number)).ok_or_else(|| {
        format!("metadata.{key} is \"{text:.32}\", expected {} to {}", range.start(), range.end())
    })
}
