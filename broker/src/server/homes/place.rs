//! Gives a job queue its first home, another one, or none.

use std::collections::BTreeSet;

use tracing::warn;
use waybill_protocol::internal::job_queue::{Definition, HomeChoice, Parts, Placement};

use super::agree::{Situation, agree};
use super::peer::create;
use super::{is_writable, placement_of, votes};
use crate::Broker;
use crate::error::BrokerError;
use crate::server::job_queues::find_elsewhere;
use crate::server::peers;

/// Returns whether new job queues get a home.
pub(in crate::server) fn is_default(broker: &Broker) -> bool {
    HomeChoice::from(broker.effective_config().job_queue_home.as_str()) == HomeChoice::Auto
}

fn is_placed(broker: &Broker, queue: &str) -> bool {
    placement_of(broker, queue).is_some_and(|placement| !placement.is_released)
}

/// Gives a name that no broker uses a home, if that is the default.
///
/// A `definition` is created at the home, whether that is new or not.
pub(in crate::server) async fn place_new(
    broker: &Broker,
    queue: &str,
    definition: Option<&Definition>,
) -> Result<(), BrokerError> {
    if let Some(placement) = placement_of(broker, queue)
        && placement.only_broker().is_some_and(|home| home != broker.name())
    {
        return create(broker, placement, definition.cloned()).await;
    }
    if !is_default(broker) || is_placed(broker, queue) || find(broker, queue).await?.exists() {
        return Ok(());
    }
    let first_home = |situation: &Situation| {
        if situation.current.is_released {
            at_home(situation, roomiest(situation)?, false)
        } else {
            Ok(situation.current.clone())
        }
    };
    agree(broker, queue, definition.cloned(), &first_home).await
}

/// Begins to move a job queue, or decides where one that does not exist yet will be.
pub(in crate::server) async fn place(
    broker: &Broker,
    queue: &str,
    choice: &HomeChoice,
) -> Result<(), BrokerError> {
    let parts = find(broker, queue).await?;
    parts.check("of this cluster").map_err(BrokerError::InvalidParameter)?;
    let exists = parts.exists();
    let is_ordered = parts.group.as_ref().is_some_and(|group| group.consume_message_orderly);
    // The operator repeats its choice, which must cost no write and need no majority.
    let is_done = match (choice, placement_of(broker, queue)) {
        (HomeChoice::Spread, Some(known)) if !known.is_released => known.home.is_none(),
        (HomeChoice::Spread, _) => exists,
        (HomeChoice::Auto, Some(known)) => exists && known.only_broker().is_some(),
        (HomeChoice::Broker(name), Some(known)) => known.only_broker() == Some(name.as_str()),
        (_, None) => false,
    };
    if is_done {
        return Ok(());
    }
    let chosen = |situation: &Situation| {
        let Situation { current, votes, members } = situation;
        let home = current.home.as_deref().filter(|home| !members.is_gone(home));
        let responds = |name: &str| votes.iter().any(|vote| vote.broker == name);
        if let Some(home) = home
            && !exists
            && !responds(home)
        {
            let reason = format!("{home}, the home of {queue}, does not respond; retry");
            return Err(BrokerError::PeerUnavailable(reason));
        }
        match choice {
            HomeChoice::Spread if is_ordered => Err(BrokerError::InvalidParameter(format!(
                "the ordered job queue {queue} cannot be spread, because new jobs would overtake \
                 those at its home; create another queue with --home none"
            ))),
            HomeChoice::Spread => Ok(Placement::default()),
            HomeChoice::Auto => match home {
                Some(home) => at_home(situation, home, exists),
                None => at_home(situation, roomiest(situation)?, exists),
            },
            HomeChoice::Broker(name) => {
                if home != Some(name.as_str()) {
                    check_target(situation, name)?;
                    // The jobs that have moved already would arrive behind those that have not.
                    let is_moving = current.leaving.iter().any(|name| !members.is_gone(name));
                    if is_ordered && is_moving && home.is_some() {
                        return Err(BrokerError::Busy(format!(
                            "the ordered job queue {queue} is still moving; retry after that move"
                        )));
                    }
                }
                at_home(situation, name, exists)
            }
        }
    };
    agree(broker, queue, parts.definition(), &chosen).await
}

/// Moves a queue away from this broker if that is its home and takes no more jobs.
pub(super) async fn leave_if_read_only(broker: &Broker, queue: &str) {
    let is_home = |placement: &Placement| placement.home.as_deref() == Some(broker.name());
    if is_writable(broker)
        || !peers::has_any(broker)
        || !placement_of(broker, queue).is_some_and(|known| is_home(&known))
    {
        return;
    }
    let next_home = |situation: &Situation| {
        if is_home(&situation.current) {
            at_home(situation, roomiest(situation)?, true)
        } else {
            Ok(situation.current.clone())
        }
    };
    let definition = broker.core().manage.job_queue_parts(queue).definition();
    if let Err(error) = agree(broker, queue, definition, &next_home).await {
        warn!(queue, %error, "cannot move a job queue from this read-only broker, retrying");
    }
}

/// Frees the name of a job queue whose last part this broker has just deleted.
///
/// If that fails, the name keeps its home for the next queue, which is only a matter of room.
pub(in crate::server) async fn release_if_deleted(broker: &Broker, queue: &str) {
    let is_own = |placement: &Placement| placement.is_served_by(broker.name());
    if !is_placed(broker, queue)
        || !placement_of(broker, queue).is_some_and(|known| is_own(&known))
        || broker.core().manage.has_part_of(queue)
    {
        return;
    }
    let released = |situation: &Situation| {
        if is_own(&situation.current) && !broker.core().manage.has_part_of(queue) {
            Ok(Placement { is_released: true, ..Placement::default() })
        } else {
            Ok(situation.current.clone())
        }
    };
    if let Err(error) = Box::pin(agree(broker, queue, None, &released)).await {
        warn!(queue, %error, "the name of a deleted job queue keeps its home");
    }
}

/// Returns the parts that the brokers which respond have, and learns their placement.
async fn find(broker: &Broker, queue: &str) -> Result<Parts, BrokerError> {
    let mut found = vec![broker.core().manage.job_queue_parts(queue)];
    found.extend(find_elsewhere(broker, queue).await?);
    // A broker that has missed a move may still have older settings.
    let placement = placement_of(broker, queue).unwrap_or_default();
    found.sort_by_key(|parts| !placement.is_served_by(&parts.broker));
    Ok(Parts::join(&found))
}

fn roomiest(situation: &Situation) -> Result<&str, BrokerError> {
    let reason = "no broker that responds takes new jobs; see readOnlyBrokers";
    votes::roomiest(&situation.votes).ok_or_else(|| BrokerError::PeerUnavailable(reason.into()))
}

fn check_target(situation: &Situation, name: &str) -> Result<(), BrokerError> {
    match situation.votes.iter().find(|vote| vote.broker == name) {
        Some(vote) if vote.is_writable && vote.has_room => Ok(()),
        Some(vote) => Err(BrokerError::InvalidParameter(format!(
            "the broker {name} is {}; choose another home",
            if vote.is_writable { "nearly full" } else { "read-only" }
        ))),
        None if situation.members.is_gone(name) => {
            let names = Vec::from_iter(situation.members.names.iter().map(String::as_str));
            Err(BrokerError::InvalidParameter(format!(
                "there is no broker {name:.127}; the home is auto, none or one of {}",
                names.join(", ")
            )))
        }
        None => Err(BrokerError::PeerUnavailable(format!("{name:.127} does not respond; retry"))),
    }
}

/// Returns the placement with this home. `exists` says whether any broker has the queue.
fn at_home(situation: &Situation, home: &str, exists: bool) -> Result<Placement, BrokerError> {
    let Situation { current, votes, members } = situation;
    let mut leaving = BTreeSet::from_iter(current.brokers().cloned());
    if current.home.is_none() && exists {
        if votes.len() < members.size {
            let reason = "a spread job queue gets a home only while all brokers respond; retry";
            return Err(BrokerError::PeerUnavailable(reason.into()));
        }
        leaving.extend(votes.iter().map(|vote| vote.broker.clone()));
    }
    leaving.retain(|name| name != home && !members.is_gone(name));
    Ok(Placement { home: Some(home.to_owned()), leaving, ..Placement::default() })
}
