//! SHARE_HOMES: what brokers ask and tell each other about placements and settings.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use waybill_protocol::internal::job_queue::{Definition, Placement};
use waybill_protocol::remoting::codes::{own, response};
use waybill_protocol::remoting::{Command, JsonBody};

use super::copies::{self, Digests, Memory, Summary};
use super::exchange::SharedSettings;
use super::votes::{self, Vote};
use super::{exchange, is_writable};
use crate::Broker;
use crate::error::BrokerError;
use crate::rows::home::{Ballot, HomeRow, Proposal, QueueCopy};
use crate::server::job_queues::checked_name;
use crate::server::{HandlerResult, ok_json, peers};

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase", rename_all_fields = "camelCase")]
pub(super) enum PeerRequest {
    /// The first step of a proposal.
    Prepare { queue: String, ballot: Ballot },
    /// The second step.
    Accept { queue: String, proposal: Proposal },
    /// Agreed placements. With `is_whole`, the sender has just heard those of every broker.
    Learn { placements: BTreeMap<String, Placement>, is_whole: bool },
    /// Settings of spread and moving queues, of which the newer ones count.
    Merge { settings: SharedSettings },
    /// Returns all placements, and all settings with a version, unless they have these digests.
    Compare {
        digest: u64,
        #[serde(default)]
        settings_digest: u64,
        /// Asks about the copies of the sender's queues in the same way.
        #[serde(default)]
        copies: Option<Summary>,
    },
    /// Copies of the sender's queues, for a broker that has said that it lacks them.
    Remember { copies: Vec<QueueCopy> },
    /// Returns the placements and copies of queues that the sender may have lost.
    Recall { queues: Vec<String> },
    /// Creates a job queue that has this placement, and leaves one that exists as it is.
    Receive { placement: Placement, definition: Box<Definition> },
}

#[derive(Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct PeerAnswer {
    pub(super) vote: Option<Vote>,
    pub(super) placements: Option<BTreeMap<String, Placement>>,
    pub(super) settings: Option<SharedSettings>,
    pub(super) copies: Option<Digests>,
    pub(super) memories: BTreeMap<String, Memory>,
    pub(super) is_informed: bool,
}

impl JsonBody for PeerRequest {}
impl JsonBody for PeerAnswer {}

impl PeerRequest {
    fn command(&self) -> Command {
        Command::request(own::SHARE_HOMES).with_json(self)
    }
}

/// SHARE_HOMES.
pub(in crate::server) async fn answer(broker: &Broker, command: &Command) -> HandlerResult {
    Ok(ok_json(&answer_here(broker, &command.json()?).await?))
}

pub(super) async fn answer_here(
    broker: &Broker,
    request: &PeerRequest,
) -> Result<PeerAnswer, BrokerError> {
    let core = broker.core();
    let homes = &core.state.catalog().homes;
    let mut answer = PeerAnswer { is_informed: homes.is_informed(), ..PeerAnswer::default() };
    match request {
        PeerRequest::Prepare { queue, ballot } => {
            answer.vote = Some(vote(broker, queue, |row| votes::promise(row, ballot))?);
        }
        PeerRequest::Accept { queue, proposal } => {
            answer.vote = Some(vote(broker, queue, |row| votes::accept(row, proposal))?);
        }
        PeerRequest::Learn { placements, is_whole } => {
            for (queue, placement) in placements {
                broker.learn_placement(checked_name(queue)?, placement)?;
            }
            if *is_whole {
                homes.set_informed(core.state.store()).await?;
            }
        }
        PeerRequest::Merge { settings } => Box::pin(exchange::merge(broker, settings)).await,
        PeerRequest::Remember { copies } => copies::remember(broker, copies)?,
        PeerRequest::Recall { queues } => answer.memories = copies::recall(broker, queues)?,
        PeerRequest::Compare { digest, settings_digest, copies } => {
            answer.copies = copies.as_ref().and_then(|summary| copies::compare(broker, summary));
            let settings = core.manage.shared_settings();
            if exchange::settings_digest(&settings) != *settings_digest {
                answer.settings = Some(settings);
            }
            let own = homes.select(|_placement| true);
            if exchange::digest(&own) != *digest {
                answer.placements = Some(own);
            }
            return Ok(answer);
        }
        PeerRequest::Receive { placement, definition } => {
            broker.learn_placement(checked_name(&definition.group.group_name)?, placement)?;
            Box::pin(core.manage.complete_job_queue(Definition::clone(definition))).await?;
            homes.may_release.notify_one();
        }
    }
    // An answer counts only once a restart would give the same.
    core.state.store().barrier().await?;
    Ok(answer)
}

fn vote(
    broker: &Broker,
    queue: &str,
    decide: impl FnOnce(&mut HomeRow) -> bool,
) -> Result<Vote, BrokerError> {
    let core = broker.core();
    let homes = &core.state.catalog().homes;
    let mut is_granted = false;
    let row =
        homes.edit(core.state.store(), checked_name(queue)?, |row| is_granted = decide(row))?;
    Ok(Vote {
        broker: broker.name().to_owned(),
        is_granted,
        is_informed: homes.is_informed(),
        listed: peers::listed(broker),
        row,
        is_writable: is_writable(broker),
        has_room: core.manage.has_room(),
        homes: homes.select(|placement| placement.home.as_deref() == Some(broker.name())).len(),
    })
}

/// Returns the answers of the other brokers, and whether all have responded.
pub(super) async fn ask(broker: &Broker, request: &PeerRequest) -> (Vec<PeerAnswer>, bool) {
    if !peers::has_any(broker) {
        return (Vec::new(), true);
    }
    Box::pin(peers::ask(broker, &request.command())).await
}

/// Returns whether all other brokers of a queue have durably taken its placement.
pub(super) async fn tell_its_brokers(broker: &Broker, queue: &str, placement: &Placement) -> bool {
    let placements = BTreeMap::from([(queue.to_owned(), placement.clone())]);
    let request = PeerRequest::Learn { placements, is_whole: false }.command();
    Box::pin(peers::ask_about::<PeerAnswer>(broker, queue, &request)).await.1
}

/// Sends a request to one broker, which may be this one.
async fn call(broker: &Broker, name: &str, request: &PeerRequest) -> Result<(), BrokerError> {
    if name == broker.name() {
        return answer_here(broker, request).await.map(drop);
    }
    let failure = |reason: String| BrokerError::PeerUnavailable(format!("{name}: {reason}"));
    let answer = Box::pin(peers::call(broker, name, &request.command())).await.map_err(failure)?;
    let answer = answer.ok_or_else(|| failure("it is not in clusterBrokers".to_owned()))?;
    if answer.code != response::SUCCESS {
        return Err(failure(answer.remark.unwrap_or_default()));
    }
    Ok(())
}

/// Gives a moving queue's home the changes of settings that it has missed.
async fn pass_settings_on(broker: &Broker, queue: &str, home: &str) -> Result<(), BrokerError> {
    let mut settings = broker.core().manage.shared_settings();
    settings.retain(|name, _settings| name == queue);
    if settings.is_empty() {
        return Ok(());
    }
    Box::pin(call(broker, home, &PeerRequest::Merge { settings })).await
}

/// Creates the queue where the placement wants it. A broker that is away gets it later.
///
/// Each pass of a move begins with this.
pub(super) async fn create(
    broker: &Broker,
    placement: Placement,
    definition: Option<Definition>,
) -> Result<(), BrokerError> {
    // Such a broker may have another's old volume, whose jobs have run since.
    if let Some(reason) = broker.reason_to_refuse() {
        return Err(BrokerError::PeerUnavailable(reason));
    }
    let Some(definition) = definition else { return Ok(()) };
    let queue = definition.group.group_name.clone();
    let home = placement.home.clone();
    let request = PeerRequest::Receive { placement, definition: Box::new(definition) };
    if home.is_none() {
        ask(broker, &request).await;
    }
    call(broker, home.as_deref().unwrap_or(broker.name()), &request).await?;
    match &home {
        Some(home) => pass_settings_on(broker, &queue, home).await,
        None => Ok(()),
    }
}
