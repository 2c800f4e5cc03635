//! The clients registered by HEART_BEAT and their groups. Pure: time is an argument.
//!
//! A client is identified by id and connection, because broadcasting consumers on one host share
//! an id.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use waybill_net::remoting::server::{Channel, Peer};
use waybill_ops::access::remoting::{PRINCIPAL, Principal};
use waybill_protocol::remoting::{
    Command, ConsumerData, HeartbeatData, Language, SubscriptionData, VERSION,
};

use super::absent::{AbsentMembers, RETURN_MS};
use super::locks::QueueLocks;
use super::moves::PendingMoves;
use super::wrong_keys::WrongKeys;
use crate::error::BrokerError;
use crate::limits;
use crate::rows::clients::MemberRow;

/// Ends the id that broadcasting consumers on one host share, whatever their users.
const SHARED_ID_SUFFIX: &str = "@DEFAULT";

/// Connection and client id. Every pull looks for its connection, so that comes first.
type ClientKey = (u64, String);
/// The members of each group.
type Memberships = BTreeMap<String, BTreeSet<ClientKey>>;

/// A client as its latest heartbeat describes it.
#[derive(Debug)]
pub(crate) struct Client {
    pub(crate) id: String,
    pub(crate) address: SocketAddr,
    pub(crate) language: Language,
    pub(crate) version: i32,
    pub(crate) channel: Channel,
    pub(crate) last_heartbeat_ms: i64,
    /// `None` without access control.
    principal: Option<Principal>,
    pub(crate) connection: u64,
    bytes: usize,
    /// Boxed, because a map reserves space for eleven values and most clients have one.
    consumer_groups: BTreeMap<String, Box<ConsumerData>>,
    producer_groups: BTreeSet<String>,
}

impl Client {
    pub(crate) fn new(peer: &Peer, heartbeat: &Command, data: HeartbeatData) -> Self {
        let consumers = data.consumer_data_set.into_iter();
        Self {
            id: data.client_id,
            address: peer.address,
            language: heartbeat.language,
            version: heartbeat.version,
            channel: peer.channel.clone(),
            last_heartbeat_ms: 0,
            connection: peer.connection,
            principal: Principal::of(heartbeat),
            bytes: heartbeat.body.len() + heartbeat.ext.get(PRINCIPAL).map_or(0, str::len),
            consumer_groups: consumers
                .map(|mut one| {
                    one.subscription_data_set.shrink_to_fit();
                    (one.group_name.clone(), Box::new(one))
                })
                .collect(),
            producer_groups: data.producer_data_set.into_iter().map(|one| one.group_name).collect(),
        }
    }

    fn key(&self) -> ClientKey {
        (self.connection, self.id.clone())
    }

    /// Returns (group, id) for each consumer group.
    fn memberships(&self) -> impl Iterator<Item = (String, String)> {
        self.consumer_groups.keys().map(|group| (group.clone(), self.id.clone()))
    }

    fn row(&self, consumer: &ConsumerData) -> MemberRow {
        let user = self.user().map(str::to_owned);
        let language = Some(self.language.number());
        MemberRow { id: self.id.clone(), user, language, consumer: consumer.clone() }
    }

    /// Returns whether both are consumers with the same user, groups and topics.
    fn is_same_consumer(&self, other: &Self) -> bool {
        !self.consumer_groups.is_empty()
            && self.user() == other.user()
            && self.producer_groups == other.producer_groups
            && self.consumer_groups.keys().eq(other.consumer_groups.keys())
            && self.consumer_groups.keys().all(|group| self.topics(group) == other.topics(group))
    }

    fn user(&self) -> Option<&str> {
        self.principal.as_ref().map(|principal| principal.user.as_str())
    }

    fn topics(&self, group: &str) -> Option<BTreeSet<&str>> {
        let subscriptions = &self.consumer_groups.get(group)?.subscription_data_set;
        Some(subscriptions.iter().map(|one| one.topic.as_str()).collect())
    }
}

/// Returns whether every member of the group receives every message.
pub(crate) fn is_broadcasting(consumer: &ConsumerData) -> bool {
    consumer.message_model.eq_ignore_ascii_case("BROADCASTING")
}

/// The clients known to this broker.
#[derive(Debug, Default)]
pub(crate) struct Clients {
    clients: BTreeMap<ClientKey, Box<Client>>,
    /// The keys of `clients`, by id.
    ids: BTreeSet<(String, u64)>,
    consumers: Memberships,
    producers: Memberships,
    bytes: usize,
    /// No client's latest heartbeat is older than this.
    oldest_heartbeat_ms: i64,
    /// The groups whose members must be notified to rebalance.
    pub(crate) unbalanced: BTreeSet<String>,
    pub(crate) locks: QueueLocks,
    pub(crate) moves: PendingMoves,
    pub(crate) wrong_keys: WrongKeys,
    absent: AbsentMembers,
    /// The (group, id) pairs whose rows need to be written or deleted.
    pub(super) unsaved: BTreeSet<(String, String)>,
}

impl Clients {
    /// Records a heartbeat. Its groups replace the client's previous groups.
    ///
    /// # Errors
    /// The client id is empty or in use by another user, or there are too many clients or groups.
    pub(crate) fn heartbeat(&mut self, now_ms: i64, client: Client) -> Result<(), BrokerError> {
        let (key, client) = (client.key(), Client { last_heartbeat_ms: now_ms, ..client });
        self.check_limits(&key, &client)?;
        self.oldest_heartbeat_ms = self.oldest_heartbeat_ms.min(now_ms);
        // Nearly every heartbeat repeats the last one, and need not touch the indexes.
        if let Some(old) = self.clients.get_mut(&key).filter(|old| old.is_same_consumer(&client)) {
            self.bytes = self.bytes - old.bytes + client.bytes;
            if old.consumer_groups != client.consumer_groups {
                self.unsaved.extend(client.memberships());
            }
            **old = client;
            return Ok(());
        }
        let is_foreign = |old: &Client| old.user() != client.user();
        if !client.id.ends_with(SHARED_ID_SUFFIX)
            && self.with_id(&client.id).any(|old| is_foreign(old) && old.connection != key.0)
        {
            return Err(BrokerError::NoPermission(format!(
                "another user's client has the id {}; choose another instanceName",
                client.id
            )));
        }
        // A producer that reconnects must get no transaction check on its old connection.
        let replaced = self
            .with_id(&client.id)
            .filter(|old| old.consumer_groups.is_empty() && !is_foreign(old));
        for connection in replaced.map(|old| old.connection).collect::<Vec<_>>() {
            self.remove(&(connection, client.id.clone()));
        }
        let old = self.remove(&key);
        for group in old.iter().chain([&client]).flat_map(|one| one.consumer_groups.keys()) {
            if old.as_ref().and_then(|old| old.topics(group)) != client.topics(group) {
                self.unbalanced.insert(group.clone());
            }
        }
        for group in client.consumer_groups.keys() {
            if self.absent.get(group, &client.id).is_some() {
                self.show_life(now_ms, group, client.connection);
                self.absent.remove(group, &client.id);
            }
        }
        self.unsaved.extend(old.iter().chain([&client]).flat_map(Client::memberships));
        self.insert(client);
        Ok(())
    }

    fn check_limits(&self, key: &ClientKey, client: &Client) -> Result<(), BrokerError> {
        if !(1..=limits::CLIENT_ID_BYTES_MAX).contains(&client.id.len()) {
            return Err(BrokerError::InvalidParameter(format!(
                "clientID is empty or has more than {} bytes",
                limits::CLIENT_ID_BYTES_MAX
            )));
        }
        let groups = client.consumer_groups.len() + client.producer_groups.len();
        if groups > limits::GROUPS_PER_CLIENT_MAX {
            return Err(BrokerError::InvalidParameter(format!(
                "client {} names more than {} groups",
                client.id,
                limits::GROUPS_PER_CLIENT_MAX
            )));
        }
        let old = self.clients.get(key);
        let bytes = self.bytes - old.map_or(0, |old| old.bytes) + client.bytes;
        let is_full = self.clients.len() >= limits::CLIENTS_MAX && old.is_none();
        if is_full || bytes > limits::HEARTBEAT_BYTES_TOTAL_MAX {
            return Err(BrokerError::Busy(format!(
                "{} clients are registered with {} bytes of heartbeats, which is the limit",
                self.clients.len(),
                self.bytes
            )));
        }
        Ok(())
    }

    /// Removes a client from the given groups, and forgets the client if it has no group left.
    pub(crate) fn unregister(
        &mut self,
        connection: u64,
        user: Option<&str>,
        client_id: &str,
        consumer_group: Option<&str>,
        producer_group: Option<&str>,
    ) {
        if let Some(group) = consumer_group
            && self.absent.get(group, client_id).is_some_and(|row| row.user.as_deref() == user)
        {
            self.absent.remove(group, client_id);
            self.unbalanced.insert(group.to_owned());
            self.unsaved.insert((group.to_owned(), client_id.to_owned()));
        }
        let owned = self.with_id(client_id).filter(|one| one.user() == user);
        let mut connections: Vec<u64> = owned.map(|one| one.connection).collect();
        if connections.contains(&connection) {
            connections = vec![connection];
        }
        for connection in connections {
            let Some(mut client) = self.remove(&(connection, client_id.to_owned())) else {
                continue;
            };
            if let Some(left) = consumer_group.and_then(|it| client.consumer_groups.remove(it)) {
                self.unbalanced.insert(left.group_name.clone());
                self.unsaved.insert((left.group_name, client.id.clone()));
            }
            if let Some(group) = producer_group {
                client.producer_groups.remove(group);
            }
            self.insert(client);
        }
    }

    /// Makes absent members of the consumers whose heartbeats came over this connection.
    pub(crate) fn connection_closed(&mut self, now_ms: i64, connection: u64) {
        self.moves.connection_closed(connection);
        let following = self.clients.range((connection, String::new())..).map(|(key, _)| key);
        let lost: Vec<_> = following.take_while(|(at, _)| *at == connection).cloned().collect();
        for key in lost {
            let Some(client) = self.remove(&key) else { continue };
            let bytes = client.bytes / client.consumer_groups.len().max(1);
            for (group, consumer) in &client.consumer_groups {
                self.unbalanced.insert(group.clone());
                let is_connected = self.connections(group, &client.id).next().is_some();
                if is_connected || !self.absent.add(now_ms, client.row(consumer), bytes, None) {
                    self.unsaved.insert((group.clone(), client.id.clone()));
                }
            }
        }
    }

    /// Adds a member that the previous owner of the log knew.
    pub(super) fn expect(&mut self, now_ms: i64, row: MemberRow, bytes: usize) {
        let membership = (row.consumer.group_name.clone(), row.id.clone());
        if !self.absent.add(now_ms, row, bytes, Some(RETURN_MS)) {
            self.unsaved.insert(membership);
        }
    }

    /// Returns whether the group has an absent member that may be written in this language.
    pub(crate) fn awaits_member(&self, group: &str, language: Language) -> bool {
        self.absent.of_group(group).any(|row| row.language.is_none_or(|it| it == language.number()))
    }

    /// Returns the settings of the consumer that pulls or commits on this connection.
    ///
    /// Without a heartbeat on the connection, any member stands in, and absent ones count as alive.
    pub(crate) fn working_member<'a>(
        &'a mut self,
        now_ms: i64,
        group: &'a str,
        connection: u64,
    ) -> Option<&'a ConsumerData> {
        if self.member(group, connection).is_none() {
            self.show_life(now_ms, group, connection);
        }
        self.member(group, connection).or_else(|| self.all_settings(group).next())
    }

    /// Records that an absent member of the group is at work on this connection.
    pub(crate) fn show_life(&mut self, now_ms: i64, group: &str, connection: u64) {
        self.absent.show_life(now_ms, group, connection, self.consumers.contains_key(group));
    }

    /// Returns the settings of the connected members, then those of the absent ones.
    pub(crate) fn all_settings<'a>(
        &'a self,
        group: &'a str,
    ) -> impl Iterator<Item = &'a ConsumerData> {
        let absent = self.absent.of_group(group).map(|row| &row.consumer);
        self.members(group).map(|(_, consumer)| consumer).chain(absent)
    }

    /// Returns the encoded row of a connected or absent member.
    pub(super) fn member_row(&self, group: &str, id: &str) -> Option<Vec<u8>> {
        match self.connections(group, id).last() {
            Some((client, consumer)) => serde_json::to_vec(&client.row(consumer)).ok(),
            None => serde_json::to_vec(self.absent.get(group, id)?).ok(),
        }
    }

    /// Returns the connected members of a group that have this id, the oldest connection first.
    pub(crate) fn connections<'a>(
        &'a self,
        group: &'a str,
        id: &'a str,
    ) -> impl Iterator<Item = (&'a Client, &'a ConsumerData)> {
        self.with_id(id).filter_map(move |one| Some((one, &**one.consumer_groups.get(group)?)))
    }

    /// Returns (group, id) for the ids under which several connections get the same queues.
    pub(crate) fn shared_ids(&self) -> impl Iterator<Item = (&str, &str)> {
        self.consumers.keys().flat_map(|group| {
            let mut seen = BTreeSet::new();
            let sharing = self.members(group).filter(|(_, settings)| !is_broadcasting(settings));
            let ids = sharing.map(|(client, _)| client.id.as_str());
            let shared: BTreeSet<&str> = ids.filter(|id| !seen.insert(*id)).collect();
            shared.into_iter().map(move |id| (group.as_str(), id))
        })
    }

    /// Returns the sorted ids among which a group shares its queues, absent members included.
    pub(crate) fn sharers(&self, group: &str) -> Vec<String> {
        let connected = self.consumers.get(group).into_iter().flatten().map(|(_, id)| id);
        let all: BTreeSet<_> = connected.chain(self.absent.listed(group)).collect();
        all.into_iter().cloned().collect()
    }

    /// Forgets expired locks and absent members, and clients silent for `expiry_ms`.
    pub(crate) fn expire(&mut self, now_ms: i64, expiry_ms: i64) {
        self.locks.expire(now_ms);
        let (shortened, forgotten) =
            self.absent.expire(now_ms, |group| self.consumers.contains_key(group));
        self.unbalanced.extend(shortened);
        self.unsaved.extend(forgotten);
        if now_ms - self.oldest_heartbeat_ms <= expiry_ms {
            return;
        }
        let silent = self.clients.values().filter(|one| now_ms - one.last_heartbeat_ms > expiry_ms);
        self.forget(silent.map(|client| client.key()).collect());
        let heartbeats = self.clients.values().map(|client| client.last_heartbeat_ms);
        self.oldest_heartbeat_ms = heartbeats.min().unwrap_or(now_ms);
    }

    /// Returns the sorted client ids of a consumer group.
    pub(crate) fn consumers(&self, group: &str) -> Vec<String> {
        let members = self.consumers.get(group).into_iter().flatten();
        members.map(|(_, id)| id).collect::<BTreeSet<_>>().into_iter().cloned().collect()
    }

    /// Returns the members of a consumer group with their settings.
    pub(crate) fn members<'a>(
        &'a self,
        group: &'a str,
    ) -> impl Iterator<Item = (&'a Client, &'a ConsumerData)> {
        let clients = self.consumers.get(group).into_iter().flatten().filter_map(|at| self.get(at));
        clients.filter_map(move |client| Some((client, &**client.consumer_groups.get(group)?)))
    }

    /// Returns (group, topic) for the subscriptions of one member of each group.
    pub(crate) fn subscribed_topics(&self) -> impl Iterator<Item = (&str, &str)> {
        let members = self.consumers.keys().filter_map(|group| self.members(group).next());
        members.flat_map(|(_, member)| {
            let topics = member.subscription_data_set.iter();
            topics.map(|one| (member.group_name.as_str(), one.topic.as_str()))
        })
    }

    /// Returns the settings of the member on this connection.
    pub(crate) fn member(&self, group: &str, connection: u64) -> Option<&ConsumerData> {
        let first = self.consumers.get(group)?.range((connection, String::new())..).next();
        let client = self.get(first.filter(|(at, _)| *at == connection)?)?;
        client.consumer_groups.get(group).map(Box::as_ref)
    }

    /// Returns the newest subscription of a connected member.
    pub(crate) fn subscription<'a>(
        &'a self,
        group: &'a str,
        topic: &str,
    ) -> Option<&'a SubscriptionData> {
        let all = self.members(group).filter_map(|(_, consumer)| subscription_of(consumer, topic));
        all.max_by_key(|subscription| subscription.sub_version)
    }

    /// Returns whether a connected or listed member subscribes to the topic.
    pub(crate) fn is_read(&self, group: &str, topic: &str) -> bool {
        let mut listed = self.absent.listed(group).filter_map(|id| self.absent.get(group, id));
        self.subscription(group, topic).is_some()
            || listed.any(|row| subscription_of(&row.consumer, topic).is_some())
    }

    /// Returns the subscription for a pull: its member's, the one of this version, or the newest.
    ///
    /// A client that has reconnected pulls for up to 30 seconds before its next heartbeat.
    pub(crate) fn pull_subscription<'a>(
        &'a self,
        (group, topic): (&'a str, &str),
        connection: u64,
        version: i64,
    ) -> Option<&'a SubscriptionData> {
        let find = |consumer| subscription_of(consumer, topic);
        self.member(group, connection).and_then(find).or_else(|| {
            let all = self.all_settings(group).filter_map(find);
            all.max_by_key(|one| (one.sub_version == version, one.sub_version))
        })
    }

    /// Returns the channels to try for one transaction check, among the users that `may` get it.
    ///
    /// Each comes with whether it leads to a sidecar's gRPC producers.
    pub(crate) fn producers(
        &self,
        group: &str,
        may: impl Fn(&Principal) -> bool,
    ) -> Vec<(Channel, bool)> {
        let permitted = |client: &&Client| client.principal.as_ref().is_none_or(&may);
        let tried = self.producer_clients(group).filter(permitted).take(limits::PRODUCERS_TRIED);
        let is_sidecar = |it: &Client| it.language == Language::Rust && it.version == VERSION;
        tried.map(|client| (client.channel.clone(), is_sidecar(client))).collect()
    }

    pub(crate) fn producer_groups(&self) -> impl Iterator<Item = &String> {
        self.producers.keys()
    }

    pub(crate) fn producer_clients(&self, group: &str) -> impl Iterator<Item = &Client> {
        self.producers.get(group).into_iter().flatten().filter_map(|at| self.get(at))
    }

    /// Returns the channel of a client's newest connection.
    pub(crate) fn channel(&self, client_id: &str) -> Option<Channel> {
        self.with_id(client_id).next_back().map(|client| client.channel.clone())
    }

    fn get(&self, key: &ClientKey) -> Option<&Client> {
        self.clients.get(key).map(Box::as_ref)
    }

    fn with_id(&self, id: &str) -> impl DoubleEndedIterator<Item = &Client> {
        let keys = self.ids.range((id.to_owned(), 0)..=(id.to_owned(), u64::MAX));
        keys.filter_map(|(id, connection)| self.get(&(*connection, id.clone())))
    }

    fn forget(&mut self, lost: Vec<ClientKey>) {
        for key in lost {
            if let Some(client) = self.remove(&key) {
                self.unsaved.extend(client.memberships());
                self.unbalanced.extend(client.consumer_groups.into_keys());
            }
        }
    }

    /// Adds a client, unless it has no group.
    fn insert(&mut self, client: Client) {
        if client.consumer_groups.is_empty() && client.producer_groups.is_empty() {
            return;
        }
        let member = client.key();
        for group in client.consumer_groups.keys() {
            self.consumers.entry(group.clone()).or_default().insert(member.clone());
        }
        for group in &client.producer_groups {
            self.producers.entry(group.clone()).or_default().insert(member.clone());
        }
        self.bytes += client.bytes;
        self.ids.insert((client.id.clone(), client.connection));
        self.clients.insert(member, Box::new(client));
    }

    fn remove(&mut self, key: &ClientKey) -> Option<Client> {
        let client = self.clients.remove(key)?;
        self.ids.remove(&(client.id.clone(), client.connection));
        for group in client.consumer_groups.keys() {
            remove_member(&mut self.consumers, group, key);
        }
        for group in &client.producer_groups {
            remove_member(&mut self.producers, group, key);
        }
        self.bytes -= client.bytes;
        Some(*client)
    }
}

pub(crate) fn subscription_of<'a>(
    consumer: &'a ConsumerData,
    topic: &str,
) -> Option<&'a SubscriptionData> {
    consumer.subscription_data_set.iter().find(|one| one.topic == topic)
}

fn remove_member(all: &mut Memberships, group: &str, member: &ClientKey) {
    if let Some(members) = all.get_mut(group) {
        members.remove(member);
        if members.is_empty() {
            all.remove(group);
        }
    }
}

#[cfg(test)]
mod tests;
