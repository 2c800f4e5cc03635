//! Scripts that lead into the situation of an earlier bug, step by step.
//!
//! The seed draws only delays. A script fails if the product does wrong, and also if clients and
//! wire do not show that the situation arose.

pub(crate) mod consumer;
mod leases;
mod limits;
mod members;
mod order;
pub(crate) mod verdict;

use std::path::Path;
use std::time::Duration;

use clap::ValueEnum;
use waybill_protocol::group_settings::{
    FAIRNESS_KEY, MAX_KEY_LEASES, MAX_KEY_RATE, MAX_LEASES, MAX_RATE,
};

use self::verdict::{Failure, Verdict};
use crate::cluster::{Catalog, Cluster, RETRIES, TOPICS, TopicType};
use crate::job_life;
use crate::known_bugs::Bug;
use crate::plan::Plan;
use crate::report::Report;
use crate::rng::Rng;
use crate::sim::Sim;

/// In simulated time.
const RUN_TIME_MAX: Duration = Duration::from_secs(5_000);

/// The scripted situations.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Script {
    /// A job with a checkpoint ends while its redelivery is being synced.
    EndDuringRedelivery,
    /// A broker answers an abandoned poll with a job, and stops.
    AbandonedPoll,
    /// A consumer begins to wait where another's watch covers every broker.
    JoinedWatch,
    /// The same with brokers that keep no lists of members.
    JoinedWatchUnlisted,
    /// A sidecar is offered the new lease of a client that has left it, and shuts down.
    FormerSidecar,
    /// A broker leaves a key's delivery to another topic, and another broker has a lower level.
    KeyLeftToTopic,
    /// The group's rate refuses the oldest job beside a full key, and another broker has credit.
    RateBehindKey,
    /// Another receive takes the urgent jobs that two brokers have just offered.
    StaleOffers,
    /// Empty turns lie between those that choose between retries and new jobs.
    EmptyTurns,
    /// Twelve workers wait at a limit of two leases on three brokers.
    FullGroup,
    /// That limit is raised while a lite consumer waits.
    RaisedLimit,
    /// A rate changes while a receive waits for it.
    ChangedRate,
    /// The sidecar dies that watches the leases of a full group.
    DeadWatcher,
    /// A broker has missed a key's delivery, and then the other broker dies.
    MissedDelivery,
}

impl Script {
    fn plan(self, quiet: Plan) -> Plan {
        let plan = Plan { brokers: 2, sidecars: 1, batch: true, renew_ahead_ms: 3_000, ..quiet };
        match self {
            Self::EndDuringRedelivery | Self::AbandonedPoll | Self::ChangedRate => {
                Plan { brokers: 1, ..plan }
            }
            // Reports are frequent, and a broker offers such short leases in answer to each.
            Self::FormerSidecar => {
                Plan { brokers: 1, sidecars: 2, gone_after_ms: 4_000, lease_ms: 20_000, ..plan }
            }
            Self::JoinedWatchUnlisted => Plan { gone_after_ms: 0, ..plan },
            Self::FullGroup | Self::RaisedLimit => Plan { brokers: 3, ..plan },
            Self::DeadWatcher => Plan { brokers: 3, sidecars: 2, ..plan },
            Self::StaleOffers => Plan { sidecars: 2, ..plan },
            _ => plan,
        }
    }

    fn catalog(self) -> Catalog {
        let fair = (FAIRNESS_KEY, "tenant");
        let (topic_type, settings) = match self {
            Self::KeyLeftToTopic => (TopicType::Priority, vec![fair, (MAX_KEY_LEASES, "1")]),
            Self::RateBehindKey => {
                (TopicType::Priority, vec![fair, (MAX_KEY_LEASES, "1"), (MAX_RATE, "1")])
            }
            Self::StaleOffers => (TopicType::Priority, Vec::new()),
            Self::EmptyTurns => (TopicType::Normal, vec![(MAX_LEASES, "1")]),
            Self::FullGroup | Self::DeadWatcher => (TopicType::Normal, vec![(MAX_LEASES, "2")]),
            Self::RaisedLimit => (TopicType::Lite, vec![(MAX_LEASES, "2")]),
            Self::ChangedRate => (TopicType::Normal, vec![(MAX_RATE, "6/m")]),
            Self::MissedDelivery => (TopicType::Normal, vec![fair, (MAX_KEY_RATE, "3/m")]),
            _ => (TopicType::Normal, Vec::new()),
        };
        let attributes = settings.into_iter().map(|(it, value)| (it.key.into(), value.into()));
        Catalog {
            topics: TOPICS.len(),
            queues: if self == Self::StaleOffers { 3 } else { 2 },
            topic_type,
            attributes: attributes.collect(),
            retries: RETRIES,
        }
    }

    async fn play(self, cluster: &Cluster) -> Verdict {
        match self {
            Self::EndDuringRedelivery => job_life::end_during_redelivery(cluster).await,
            Self::AbandonedPoll => leases::abandoned_poll(cluster).await,
            Self::JoinedWatch | Self::JoinedWatchUnlisted => members::joined_watch(cluster).await,
            Self::FormerSidecar => leases::former_sidecar(cluster).await,
            Self::KeyLeftToTopic => order::key_left_to_topic(cluster).await,
            Self::RateBehindKey => order::rate_behind_key(cluster).await,
            Self::StaleOffers => order::stale_offers(cluster).await,
            Self::EmptyTurns => order::empty_turns(cluster).await,
            Self::FullGroup => limits::full_group(cluster).await,
            Self::RaisedLimit => limits::raised_limit(cluster).await,
            Self::ChangedRate => limits::changed_rate(cluster).await,
            Self::DeadWatcher => limits::dead_watcher(cluster).await,
            Self::MissedDelivery => order::missed_delivery(cluster).await,
        }
    }
}

pub(crate) async fn live(script: Script, seed: u64, bug: Option<Bug>, dir: &Path) -> Report {
    let mut rng = Rng::new(seed);
    let sim = Sim::new(script.plan(Plan::quiet(seed, &mut rng)), bug, rng);
    sim.log("plan", format_args!("seed {seed} {bug:?} {script:?}"));
    let cluster = Cluster::start(&sim, script.catalog(), dir).await;
    let verdict = tokio::time::timeout(RUN_TIME_MAX, script.play(&cluster)).await;
    let failure = verdict.unwrap_or(Err(Failure::NotReached("the script ends"))).err();
    Report {
        trace: sim.trace(),
        violations: failure.iter().map(Failure::to_string).collect(),
        counted: format!("{script:?}=1"),
    }
}
