//! The layers around a broker that bring back Waybill's own earlier bugs.

use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use waybill_broker::{Broker, Peer};
use waybill_protocol::blocked::{Blocked, ReasonCount, Waiting};
use waybill_protocol::handle::ReceiptHandle;
use waybill_protocol::message::{StoredMessage, properties};
use waybill_protocol::remoting::codes::{own, request, response};
use waybill_protocol::remoting::{
    BatchChangeInvisibleBody, BatchChangeInvisibleEntry, Command, HOLDER_DIED_WITH,
    HOLDER_WORKS_ON, JsonBody, NAMED_BY_CLIENT,
};

use super::Bug;
use crate::audit::requests::changes;
use crate::plan::{RENEW_MAX_MS, TOPIC};
use crate::stored::stored_messages;

/// The length of a poll at another broker.
const POLL: Duration = Duration::from_secs(5);

/// Alters or delays a request according to the bug. `now` is the broker's lease time.
pub(super) async fn alter_request(bug: Bug, now: i64, mut command: Command) -> Command {
    match (bug, command.code) {
        (Bug::SilenceEndsNamedLease, request::POP_MESSAGE) => {
            command.ext.set(NAMED_BY_CLIENT, "false");
        }
        (Bug::RepeatStoredAgain, request::UPDATE_AND_CREATE_TOPIC)
            if command.ext.get("topic") == Some(crate::plan::PARKED_TOPIC) =>
        {
            command.ext.set("attributes", "");
        }
        (Bug::SlotsStartEmpty, own::LIST_LEASES) => command.ext.set("clientId", "nobody"),
        (Bug::BrokersDecideAlone, own::TAKE_TURN | own::QUERY_LOAD) => command.code = i32::MAX,
        (Bug::WaitsAtEmptyBroker, request::NOTIFICATION) => tokio::time::sleep(POLL).await,
        (_, request::CHANGE_MESSAGE_INVISIBLETIME) => {
            for mut entry in changes(&command) {
                alter_change(bug, now, &mut entry);
                command.ext.set_number("invisibleTime", entry.invisible_time);
                command.ext.set("suspend", entry.suspend.to_string());
                if entry.holder_works_on.is_none() {
                    command.ext.set(HOLDER_WORKS_ON, "");
                }
                if entry.holder_died_with.is_none() {
                    command.ext.set(HOLDER_DIED_WITH, "");
                }
            }
        }
        (_, request::BATCH_CHANGE_MESSAGE_INVISIBLETIME) => {
            let mut body = BatchChangeInvisibleBody::from_json(&command.body).unwrap_or_default();
            body.entries.iter_mut().for_each(|entry| alter_change(bug, now, entry));
            return command.with_json(&body);
        }
        _ => {}
    }
    command
}

fn alter_change(bug: Bug, now: i64, entry: &mut BatchChangeInvisibleEntry) {
    let Ok(handle) = entry.extra_info.parse::<ReceiptHandle>() else { return };
    let age = now - handle.pop_time;
    match bug {
        Bug::OutageEndsLeases if age >= handle.invisible_time => entry.invisible_time = 0,
        Bug::CleanStopCounts if entry.holder_works_on == Some(false) => {
            (entry.suspend, entry.holder_works_on) = (false, None);
        }
        Bug::BufferTimeCountsAsWork if age >= RENEW_MAX_MS => entry.invisible_time = 0,
        Bug::DeathCountsForAll => entry.holder_died_with = None,
        Bug::UnreadResponseCounts => entry.suspend = false,
        _ => {}
    }
}

/// [`Bug::SuccessorJoinsRetry`]: adds the next message of its group to a redelivered message.
pub(super) fn add_successor(broker: &Broker, answer: Command) -> Command {
    let group_of = |message: &StoredMessage| {
        properties::get(&message.properties, properties::SHARDING_KEY).map(str::to_owned)
    };
    let last = StoredMessage::decode_all(answer.body.clone()).unwrap_or_default().pop();
    let Some(retry) = last.filter(|last| last.reconsume_times > 0 && group_of(last).is_some())
    else {
        return answer;
    };
    let (queue, next) = (retry.queue_id.cast_unsigned(), retry.queue_offset.cast_unsigned() + 1);
    let later = stored_messages(broker, TOPIC, queue, next);
    let mut body = BytesMut::from(&answer.body[..]);
    if let Some(successor) = later.iter().find(|later| group_of(later) == group_of(&retry)) {
        successor.encode(&mut body).expect("a message that was stored");
    }
    answer.with_body(body.freeze())
}

/// [`Bug::WakeUpLost`]: looks for messages once, and then waits for the end of the poll.
pub(super) async fn pop_without_wake_up(
    broker: &Arc<Broker>,
    peer: &Peer,
    mut pop: Command,
) -> Option<Command> {
    let poll_ms = pop.ext.get("pollTime").and_then(|ms| ms.parse().ok()).unwrap_or(0);
    pop.ext.set_number("pollTime", 0_i64);
    pop.ext.set_number("bornTime", 0_i64);
    let answer = broker.handle_boxed(peer, pop).await?;
    if answer.code == response::POLLING_TIMEOUT {
        tokio::time::sleep(Duration::from_millis(poll_ms)).await;
    }
    Some(answer)
}

/// Replaces the reason of the jobs at a limit on leases, according to the bug.
pub(crate) fn alter_reasons(bug: Option<Bug>, waiting: Waiting) -> Waiting {
    let mut altered = Waiting::default();
    altered.deliverable = waiting.deliverable;
    for ReasonCount { count, reason } in waiting.reasons() {
        let is_limit = matches!(reason, Blocked::GroupLeases { .. } | Blocked::KeyLeases { .. });
        match bug {
            Some(Bug::LimitedCountsAsReady) if is_limit => altered.deliverable += count,
            Some(Bug::LimitBlamedOnSlots) if is_limit => {
                altered.add(Blocked::Slots { busy: 1 }, *count)
            }
            _ => altered.add(reason.clone(), *count),
        }
    }
    altered
}

/// [`Bug::DeadLetterWaitsForPoll`]: periodic work that leaves dead letters to the next pop.
pub async fn housekeeping_without_dead_letters(broker: Arc<Broker>) {
    loop {
        tokio::time::sleep(Duration::from_secs(1)).await;
        // The next round retries.
        let _ = broker.deliver_due().await;
        let _ = broker.release_lost_clients().await;
    }
}
