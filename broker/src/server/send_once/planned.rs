//! Stores the jobs of schedules, each id once.

use serde::{Deserialize, Serialize};
use waybill_protocol::deduplication::{Deduplication, REPEATS, Receipts};
use waybill_protocol::internal::repeats::NEEDS_CHECK;
use waybill_protocol::remoting::Command;
use waybill_protocol::remoting::codes::own;

use super::{Search, ids_of, search, stamp};
use crate::Broker;
use crate::core::Send;
use crate::core::append::deduplication::id_digest;
use crate::error::BrokerError;
use crate::rows::topic::TopicInfo;

/// The job that stands for a sent one: itself, or the unfinished job with its unique key.
#[derive(Serialize, Deserialize)]
pub(in crate::server) struct SentJob {
    pub(in crate::server) id: String,
}

/// Stores the messages whose ids no broker that responds knows, and returns a result for each.
///
/// Unlike SEND_ONCE, it needs a silent broker only for a unique key. The only other sender of these
/// ids is a library of 0.4.0, which uses SEND_ONCE, and so has asked this broker.
pub(in crate::server) async fn send(
    broker: &Broker,
    topic: &TopicInfo,
    mut send: Send,
) -> Result<Vec<SentJob>, BrokerError> {
    let core = broker.core();
    core.append.check_messages(&send)?;
    let ids = ids_of(&send);
    let digests = Vec::from_iter(ids.iter().map(|id| Some(id_digest(id))));
    // This has the claim on the ids, until the jobs are stored.
    let by_id = search(broker, &core, topic, (&digests, &ids), Search::Id).await?;
    let mut jobs = Vec::from_iter(ids.into_iter().map(|id| SentJob { id: id.to_owned() }));
    let mut known = by_id.receipts.iter();
    send.messages.retain(|_message| known.next().is_some_and(Option::is_none));
    if send.messages.is_empty() {
        return Ok(jobs);
    }
    let mut command = Command::request(own::SEND_ONCE);
    // Nobody would see the mark of an unchecked send. The schedule shows the error, and tries again.
    command.ext.set(NEEDS_CHECK, "true");
    let keys = match Deduplication::of(&topic.config.attributes) {
        Some(policy) => stamp(&command, policy, &mut send),
        None => vec![None; send.messages.len()],
    };
    let answer = Box::pin(super::send(broker, &command, topic, (send, keys), None, None)).await?;
    if answer.ext.get(REPEATS).is_some() {
        let new = jobs.iter_mut().zip(&by_id.receipts).filter(|(_, first)| first.is_none());
        for ((job, _), receipt) in new.zip(answer.json::<Receipts>()?.receipts) {
            job.id = receipt.message_id;
        }
    }
    Ok(jobs)
}
