//! Looks into a broker's store without sending a request.

use waybill_broker::Broker;
use waybill_protocol::message::StoredMessage;
use waybill_store::QueueKey;

/// Reads a queue from the offset `from` on, straight from the store.
pub(crate) fn stored_messages(
    broker: &Broker,
    topic: &str,
    queue: u32,
    from: u64,
) -> Vec<StoredMessage> {
    let core = broker.core();
    let Some(topic) = core.state.catalog().topic(topic) else { return Vec::new() };
    let entries = core.state.store().entries(QueueKey { topic: topic.id, queue }, from, 64);
    let messages = entries.unwrap_or_default().into_iter().map_while(|entry| {
        let message =
            StoredMessage::decode_all(core.state.store().read(entry.position).ok()?).ok()?.pop()?;
        Some(StoredMessage { queue_offset: entry.offset.cast_signed(), ..message })
    });
    messages.collect()
}
