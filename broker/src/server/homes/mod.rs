//! The homes of job queues.
//!
//! Only its home has a queue's topic and group. Every broker has the queue's [`Placement`], so that
//! none makes a second queue of the name while the home is away.
//!
//! - `place`: gives a queue its first home, another, or none
//! - `agree`, `votes`: the majority that each such change needs, and its pure rules
//! - `peer`: SHARE_HOMES, which brokers send to each other
//! - `exchange`: tells a broker the placements and settings that it has missed
//! - `copies`: the definitions that the other brokers keep for a home that loses its log
//! - `moves`: hands a queue over to its home

mod agree;
mod copies;
mod exchange;
mod moves;
mod peer;
mod place;
mod votes;

use futures::future::BoxFuture;
use waybill_protocol::internal::job_queue::{
    IS_ONLY_BROKER, PLACEMENT_VERSION, Placement, queue_of,
};
use waybill_protocol::remoting::codes::{canonical, request, response};
use waybill_protocol::remoting::{Command, LeftBody};
use waybill_protocol::topic::perm;

pub(super) use self::copies::recover_if_lost;
pub(super) use self::peer::answer as answer_peer;
pub(super) use self::place::{is_default, place, place_new, release_if_deleted};
use crate::{Broker, limits};

/// The fields in which requests name their topic or group. `b` is the topic of a send.
const NAME_FIELDS: [&str; 4] = ["topic", "b", "consumerGroup", "group"];
/// The requests whose response names the queue's brokers.
const LOOKUPS: [i32; 3] = [
    request::GET_ROUTEINFO_BY_TOPIC,
    request::GET_TOPIC_CONFIG,
    request::GET_SUBSCRIPTIONGROUP_CONFIG,
];

impl Broker {
    /// Keeps this broker's placements current and carries them out, until the broker stops.
    pub(crate) fn run_homes(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let all = async {
                tokio::join!(exchange::run(self), moves::run(self), moves::release_held_jobs(self))
            };
            self.stopping().run_until_cancelled(all).await;
        })
    }
}

fn is_writable(broker: &Broker) -> bool {
    broker.effective_config().permission() & perm::WRITE != 0
}

fn placement_of(broker: &Broker, queue: &str) -> Option<Placement> {
    broker.core().state.catalog().homes.placement(queue)
}

/// Tells the caller of a request about a placed queue whether its route is still current.
pub(super) async fn stamp(broker: &Broker, command: &Command, answer: &mut Command) {
    let Some(name) = NAME_FIELDS.iter().find_map(|field| command.ext.get(field)) else { return };
    let queue = queue_of(name);
    if answer.code == response::NO_PERMISSION {
        // The sender repeats its send at the new home, instead of failing until the next pass.
        Box::pin(place::leave_if_read_only(broker, &queue)).await;
    }
    if !command.is_from_waybill() {
        return;
    }
    broker.core().state.catalog().homes.with(&queue, |placement| {
        answer.ext.set_number(PLACEMENT_VERSION, placement.version);
        if placement.only_broker() == Some(broker.name()) {
            answer.ext.set(IS_ONLY_BROKER, "true");
        }
        if LOOKUPS.contains(&canonical(command.code)) {
            placement.add_to(answer);
        }
    });
}

/// Counts each queue that still needs this broker, even an empty one, so that no home is removed.
pub(super) fn add_to(broker: &Broker, left: &mut LeftBody) {
    let is_own = |placement: &Placement| placement.brokers().any(|name| name == broker.name());
    for queue in broker.core().state.catalog().homes.select(is_own).into_keys() {
        if left.topics.contains(&queue) {
            continue;
        }
        left.unread += 1;
        if left.topics.len() < limits::LEFT_TOPICS_MAX {
            left.topics.push(queue);
        }
    }
}
