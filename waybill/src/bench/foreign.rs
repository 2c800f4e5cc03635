//! Keeps a measurement from consuming an application's messages.

use futures::future::join_all;
use waybill_protocol::grpc::v2;

use super::load::{CallFailure, FOREIGN};
use crate::client::{Client, Receipt, ReceiveOptions};
use crate::failure::Failure;

/// The default topic and group, and the born host of every generated message.
pub(super) const OWN_NAME: &str = "waybill-bench";

/// Rejects messages from other born hosts, unless the group exists for measurements alone.
pub(super) fn check<'a>(
    (topic, group): (&str, &str),
    mut born_hosts: impl Iterator<Item = Option<&'a str>>,
) -> Result<(), CallFailure> {
    if group == OWN_NAME || born_hosts.all(|host| host == Some(OWN_NAME)) {
        return Ok(());
    }
    let failure = Failure::failed(format!(
        "the group {group} has messages in the topic {topic} that `waybill bench` did not send; \
         they were not acknowledged"
    ));
    let failure = failure.hint("--topic and --group with names that no application uses");
    Err(CallFailure { label: FOREIGN.to_owned(), failure })
}

/// Receives messages. If one is foreign, releases them all and fails.
pub(super) async fn receive_own(
    client: &Client,
    options: &ReceiveOptions,
) -> Result<Vec<v2::Message>, CallFailure> {
    let (topic, group) = (options.topic.as_str(), options.group.as_str());
    let messages = client.receive(options).await?;
    let systems = messages.iter().map(|message| message.system_properties.as_ref());
    let hosts = systems.map(|system| Some(system?.born_host.as_str()));
    let Err(refusal) = check((topic, group), hosts) else { return Ok(messages) };
    let deliveries = deliveries(messages).into_iter();
    // A lease that cannot be released expires.
    let _answers = join_all(deliveries.map(|one| client.release(topic, group, one))).await;
    Err(refusal)
}

/// Returns what acknowledges each message.
pub(super) fn deliveries(messages: Vec<v2::Message>) -> Vec<Receipt> {
    let system = messages.into_iter().filter_map(|message| message.system_properties);
    let entry = |system: v2::SystemProperties| Receipt {
        message_id: system.message_id,
        receipt_handle: system.receipt_handle.unwrap_or_default(),
        lite_topic: system.lite_topic,
    };
    system.map(entry).collect()
}
