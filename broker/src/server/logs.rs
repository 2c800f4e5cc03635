//! SHARE_LOGS and ACCEPT_LOG_LOSS: brokers remember each other's logs, so that none is lost unseen.
//!
//! A broker tells each peer of its log when it starts, and again when that log, its latest mark or
//! the list of peers changes. The answer does the same in return. Brokers at rest send each other
//! nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::{BoxFuture, join_all};
use serde::{Deserialize, Serialize};
use tokio::time::{sleep, timeout};
use tracing::{info, warn};
use waybill_protocol::internal::logs::{LogRecord, NOT_SERVING, OwnLog};
use waybill_protocol::remoting::codes::{own, request, response};
use waybill_protocol::remoting::{Command, JsonBody, LOG_NAME};

use super::{HandlerResult, bounded_body, ok, ok_json, peers, required_field};
use crate::Broker;
use crate::error::BrokerError;
use crate::rows::logs::{LogsRow, Marks, PeerMark};

/// The wait for a peer. A new log may start this much later.
const TIMEOUT: Duration = Duration::from_secs(2);
/// How long a request waits for the first greetings, of which each peer may get two.
const FIRST_ROUND_MAX: Duration = Duration::from_secs(5);
/// The pause before a silent peer is asked again. It doubles up to [`REMINDER_INTERVAL`], since a
/// peer that was down calls by itself.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// The time between two log lines about the same loss.
const REMINDER_INTERVAL: Duration = Duration::from_secs(300);
const NAME_BYTES_MAX: usize = 127;

/// What a broker that refuses to serve still answers, so that it can be examined and released.
const ALWAYS_SERVED: [i32; 10] = [
    own::SHARE_LOGS,
    own::ACCEPT_LOG_LOSS,
    own::DESCRIBE_CLUSTER,
    own::GET_MANAGED_USERS,
    own::INSPECT,
    own::LIST_LOGS,
    request::GET_BROKER_CLUSTER_INFO,
    request::GET_BROKER_RUNTIME_INFO,
    request::GET_BROKER_CONFIG,
    request::UPDATE_BROKER_CONFIG,
];

/// The body of the request and of its response.
#[derive(Serialize, Deserialize)]
struct Greeting {
    /// Two clusters may have brokers of one name, and a stale address may lead to the other.
    cluster: String,
    broker: String,
    log: OwnLog,
    /// The log that the sender remembers for the receiver, if it knows who that is.
    #[serde(default)]
    yours: Option<LogRecord>,
    /// Those of the sender's log.
    #[serde(default)]
    marks: Option<Marks>,
    /// The mark that the sender remembers for the receiver.
    #[serde(default, rename = "yourMark")]
    your_mark: Option<PeerMark>,
}

impl JsonBody for Greeting {}

impl Greeting {
    async fn of(broker: &Broker) -> Self {
        let marks = broker.durable_marks().await;
        Self {
            cluster: broker.effective_config().broker_cluster_name.clone(),
            broker: broker.name().to_owned(),
            log: broker.identity.own(),
            yours: None,
            marks,
            your_mark: None,
        }
    }

    /// Returns whether the greeting has brought a new mark.
    fn apply(&self, own_name: &str, row: &mut LogsRow) -> bool {
        // `clusterBrokers` may list the broker itself.
        if self.broker == own_name || self.broker.len() > NAME_BYTES_MAX {
            return false;
        }
        row.peers.learn(&self.broker, &self.log);
        if let Some(remembered) = &self.yours {
            row.own.compare(remembered);
        }
        if let Some(remembered) = &self.your_mark {
            row.compare_mark(remembered);
        }
        self.marks.is_some_and(|marks| row.learn_mark(&self.broker, &self.log.record.id, marks))
    }

    /// Returns whether this reply remembers more of a log than the peer's greeting has.
    fn has_news_for(&self, theirs: &Self) -> bool {
        let is_other_log = self.yours.as_ref().is_some_and(|known| *known != theirs.log.record);
        let marks = self.your_mark.as_ref().zip(theirs.marks);
        is_other_log || marks.is_some_and(|(known, marks)| marks.lacks(known.mark))
    }
}

/// Returns the response of a broker that must not serve this request.
///
/// A request to a new log waits for the peers' answers, so that a first start refuses no client.
pub(super) async fn refusal(broker: &Broker, code: i32) -> Option<Command> {
    if ALWAYS_SERVED.contains(&code) || broker.reason_to_refuse().is_none() {
        return None;
    }
    let _late = timeout(FIRST_ROUND_MAX, broker.identity.asked()).await;
    let reason = broker.reason_to_refuse()?;
    let mut answer = Command::response(response::SERVICE_NOT_AVAILABLE, reason);
    answer.ext.set(NOT_SERVING, "true");
    Some(answer)
}

/// Takes in a peer's greeting, and returns the one for that peer.
async fn hear(broker: &Broker, greeting: &Greeting) -> Greeting {
    let mut yours = None;
    let mut your_mark = None;
    let mut has_new_mark = false;
    let saved = broker.edit_logs(|row| {
        has_new_mark = greeting.apply(broker.name(), row);
        yours = row.peers.get(&greeting.broker).cloned();
        your_mark = row.moves.peers.get(&greeting.broker).cloned();
    });
    // A full disk must not keep a peer from learning of its loss.
    if let Ok(Some(commit)) = saved
        && let Err(error) = commit.await
    {
        warn!(%error, peer = greeting.broker, "cannot store the id of a peer's log");
    } else if has_new_mark {
        info!(peer = greeting.broker, "a peer's log has a new step of a job queue's move");
    }
    Greeting { yours, your_mark, ..Greeting::of(broker).await }
}

/// SHARE_LOGS.
pub(super) async fn share(broker: &Broker, command: &Command) -> HandlerResult {
    bounded_body(command)?;
    let greeting: Greeting = command.json()?;
    if greeting.cluster != broker.effective_config().broker_cluster_name {
        return Err(BrokerError::InvalidParameter("this broker is of another cluster".into()));
    }
    if broker.identity.has_older_peer() {
        // The caller may be that peer after its upgrade.
        broker.identity.changed.notify_one();
    }
    let core = broker.core();
    if core.state.catalog().homes.is_used() {
        // The caller may have just started, on a log that knows of no home and so asks for none.
        core.state.exchanges.due.notify_one();
    }
    Ok(ok_json(&hear(broker, &greeting).await))
}

/// ACCEPT_LOG_LOSS.
pub(super) async fn accept(broker: &Broker, command: &Command) -> HandlerResult {
    let id = required_field(command, LOG_NAME)?;
    let mut is_accepted = false;
    let now_ms = broker.core().state.date();
    let commit = broker.edit_logs(|row| is_accepted = row.accept(id, now_ms))?;
    if let Some(commit) = commit {
        commit.await?;
    }
    if !is_accepted {
        return Err(BrokerError::NotFound(format!("{} has lost no such log", broker.name())));
    }
    Ok(ok())
}

/// What became of a greeting.
enum Contact {
    Broker(String),
    /// A release that knows no identities. It calls by itself after its upgrade.
    Older,
    Silent,
}

async fn call(broker: &Broker, address: &str, greeting: &Greeting) -> Option<Command> {
    let request = Command::request(own::SHARE_LOGS).with_json(greeting);
    broker.greetings.call(address, request, TIMEOUT).await.ok()
}

async fn greet(broker: &Broker, address: &str) -> Contact {
    let first = Greeting::of(broker).await;
    let Some(answer) = call(broker, address, &first).await else { return Contact::Silent };
    if answer.code == response::REQUEST_CODE_NOT_SUPPORTED {
        return Contact::Older;
    }
    let Ok(theirs) = answer.json::<Greeting>() else { return Contact::Silent };
    let second = hear(broker, &theirs).await;
    // The peer may have started empty or restored while every broker that knew its log was down.
    if second.has_news_for(&theirs) && call(broker, address, &second).await.is_none() {
        return Contact::Silent;
    }
    Contact::Broker(theirs.broker)
}

/// The peers that know the present state of the own log.
#[derive(Default)]
struct Round {
    addresses: BTreeSet<String>,
    own: OwnLog,
    marks: Marks,
    /// By address, with the broker's name if it has given one.
    told: BTreeMap<String, Option<String>>,
    /// The addresses whose last answer was that of an older release.
    older: BTreeSet<String>,
}

impl Round {
    /// Greets the peers that have news to hear. Returns whether none is left.
    async fn advance(&mut self, broker: &Broker) -> bool {
        let addresses = peers::sources(&broker.effective_config());
        let own = broker.identity.own();
        let marks = broker.identity.marks();
        if addresses != self.addresses || own != self.own || marks != self.marks {
            let older = &self.older & &addresses;
            *self = Self { addresses, own, marks, told: BTreeMap::new(), older };
        }
        self.told.retain(|_address, name| name.is_some());
        let mut open = self.addresses.clone();
        open.retain(|address| !self.told.contains_key(address));
        // A crash must not take back an id that a peer has heard.
        if !open.is_empty() && broker.core().state.store().barrier().await.is_err() {
            return false;
        }
        let contacts = join_all(open.iter().map(|address| greet(broker, address))).await;
        for (address, contact) in open.into_iter().zip(contacts) {
            match contact {
                Contact::Broker(name) => {
                    self.older.remove(&address);
                    self.told.insert(address, Some(name));
                }
                Contact::Older => {
                    self.older.insert(address.clone());
                    self.told.insert(address, None);
                }
                Contact::Silent => {}
            }
        }
        broker.identity.set_older_peer(!self.older.is_empty());
        let is_whole = self.told.len() == self.addresses.len();
        let names: Option<BTreeSet<&str>> = self.told.values().map(Option::as_deref).collect();
        let saved = broker.edit_logs(|row| {
            // With every address accounted for, any other broker was taken out of the cluster.
            if is_whole && let Some(names) = &names {
                row.peers.retire(|name| !names.contains(name));
            }
        });
        is_whole && saved.is_ok()
    }
}

async fn tell_peers(broker: &Broker) {
    let mut round = Round::default();
    let mut pause = RETRY_INTERVAL;
    loop {
        let is_done = round.advance(broker).await;
        broker.identity.note_asked();
        tokio::select! {
            () = broker.identity.changed.notified() => pause = RETRY_INTERVAL,
            () = sleep(pause), if !is_done => pause = (pause * 2).min(REMINDER_INTERVAL),
        }
    }
}

async fn remind(broker: &Broker) {
    loop {
        sleep(REMINDER_INTERVAL).await;
        broker.log_loss();
    }
}

impl Broker {
    /// Tells the peers of this log and reports a loss, until the broker stops.
    pub(crate) fn share_logs(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let both = async { tokio::join!(tell_peers(self), remind(self)) };
            self.stopping().run_until_cancelled(both).await;
        })
    }
}
