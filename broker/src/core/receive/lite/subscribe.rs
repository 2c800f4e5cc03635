//! Changes a client's subscriptions, and moves its group to the start that it asks for.

use std::collections::BTreeSet;

use waybill_net::remoting::server::Channel;
use waybill_protocol::lite::{LiteGroup, validate_name};
use waybill_protocol::remoting::codes::request;
use waybill_protocol::remoting::{Command, LiteAction, LiteStart, LiteSubscription};

use crate::core::ledger::{LITE_QUEUE, Ledger};
use crate::core::receive::Receiver;
use crate::core::state::group_topic::GroupTopic;
use crate::core::state::lite::check_bound;
use crate::core::state::lite::group_state::LiteState;
use crate::core::state::lite::readers::{Client, Name, Subscription};
use crate::core::state::record::record_changes;
use crate::error::BrokerError;
use crate::rows::lite::{Cursor, Head, Position};
use crate::rows::mark::Scope;
use waybill_store::{Admit, Batch, Entry, StoreError};

/// Messages passed per step of the search for a start.
const SEARCH_PAGE: usize = 4_096;

/// The outcome of a change of subscriptions.
#[derive(Default)]
struct Effects {
    /// Members that must drop a name.
    evicted: Vec<(Client, Name)>,
    /// Names in which the group starts over.
    rewound: Vec<Name>,
}

impl Receiver {
    /// Durably changes a client's lite topics. Notices of later evictions go to `channel`.
    ///
    /// # Errors
    /// The group does not read the topic's lite topics, a name or the start is invalid, a quota is
    /// exceeded, or the store rejects writes.
    pub(crate) async fn change_lite_subscription(
        &self,
        change: &LiteSubscription,
        channel: &Channel,
    ) -> Result<(), BrokerError> {
        let (group, topic) = (self.state.group(&change.group)?, self.state.topic(&change.topic)?);
        check_bound(&group, &topic)?;
        let settings = LiteGroup::of(&group.config.attributes);
        let names = names_of(change, &settings, group.config.consume_enable)?;
        self.state.store.admit(Admit::State)?;
        let at = self.state.open_group_topic(&group, &topic)?;
        let mut starts = Vec::new();
        if let (LiteAction::PartialAdd, Some(start)) = (change.action, change.offset_option) {
            for name in &names {
                let found = self.find_start(&at, name, start).await?;
                starts.extend(found.map(|position| (Name::clone(name), position)));
            }
        }
        let (notices, writes) = {
            let deleted = || BrokerError::TopicNotFound(change.topic.clone());
            let mut ledger = at.open_ledger().ok_or_else(deleted)?;
            let mut state = self.state.open_lite(&group, &at);
            let client = self.admit_member(&mut state, &change.client_id)?;
            state.contacts.entry(Client::clone(&client)).or_default().channel = channel.clone();
            self.check_quotas(&state, &client, change.action, &names, &settings)?;
            let effects = apply(&mut state, &client, change.action, &names, &settings);
            // The barrier below waits for all of these batches.
            drop(self.state.submit_subscriptions(&at, &mut state));
            state.wake(&at);
            for name in effects.rewound {
                let head = self.state.head(topic.id, &name)?;
                let start = head.map(|head| Position::at(&head, head.start()));
                start.map_or(Ok(()), |to| self.move_to(&at, &mut ledger, &mut state, &name, to))?;
            }
            for (name, to) in starts {
                self.move_to(&at, &mut ledger, &mut state, &name, to)?;
            }
            state.wake(&at);
            let notice = |(client, name): (Client, Name)| {
                Some((state.contacts.get(&client)?.channel.clone(), client, name))
            };
            (effects.evicted.into_iter().filter_map(notice).collect::<Vec<_>>(), state.writes())
        };
        self.state.store.barrier().await?;
        at.lite_state().settle(writes);
        for (channel, client, name) in notices {
            let mut notice = Command::request(request::NOTIFY_UNSUBSCRIBE_LITE);
            notice.ext.set("liteTopic", &*name);
            notice.ext.set("consumerGroup", &change.group);
            notice.ext.set("clientId", &*client);
            // A client that misses it lists the name again, and gets another.
            let _lost = channel.send(notice);
            self.state.metrics.lite_evicted();
        }
        Ok(())
    }

    fn check_quotas(
        &self,
        state: &LiteState,
        client: &str,
        action: LiteAction,
        names: &BTreeSet<Name>,
        settings: &LiteGroup,
    ) -> Result<(), BrokerError> {
        let readers = &state.readers;
        let count = |state| names.iter().filter(|it| readers.state(client, it) == state).count();
        let own = readers.members.get(client).map_or(0, |member| member.names.len());
        let (added, after) = match action {
            LiteAction::PartialAdd => {
                let added = names.len() - count(Subscription::Active);
                (added, own + added)
            }
            LiteAction::CompleteAdd => (count(Subscription::Absent), names.len()),
            LiteAction::PartialRemove | LiteAction::CompleteRemove => return Ok(()),
        };
        let (quota, max) =
            (settings.client_quota, self.state.config.load().max_lite_subscription_count);
        // What a client has stays valid after a quota was lowered.
        let reason = if added == 0 {
            return Ok(());
        } else if after > quota {
            format!("a consumer of this group may have {quota} lite topics (lite.sub.client.quota)")
        } else if readers.subscriptions - own + after > max {
            format!("a group may have {max} subscriptions (maxLiteSubscriptionCount)")
        } else {
            return Ok(());
        };
        self.state.metrics.lite_refused();
        Err(BrokerError::LiteSubscriptionQuota(format!("{reason}; unsubscribe or raise the limit")))
    }

    /// Moves the group in one lite topic, and discards its open batch. The caller wakes the polls.
    pub(in crate::core) fn move_to(
        &self,
        at: &GroupTopic,
        ledger: &mut Ledger,
        state: &mut LiteState,
        name: &Name,
        position: Position,
    ) -> Result<(), BrokerError> {
        let standing = self.state.standing(at, state, name)?;
        let Some(standing) = standing.filter(|now| now.head.first == position.first) else {
            return Ok(());
        };
        let (mut changes, mut batch) = (Vec::new(), Batch::new());
        let open = standing.open(ledger);
        open.iter().for_each(|offset| at.notes.remove((LITE_QUEUE, *offset), &mut batch));
        ledger.discard(open, &mut changes);
        let (scope, next) = (Scope::lite_topic(LITE_QUEUE, name), position.next.parent);
        self.state.mark_rows_skipped(at, &changes);
        self.state.mark_skipped(at, scope, standing.position.next.parent..next);
        self.state.mark_replayed(at, scope, next);
        record_changes(&mut batch, at.group, at.topic, &changes);
        state.put(at, name, position, &mut batch);
        drop(self.state.store.submit(batch));
        state.readers.offer(name);
        Ok(())
    }

    /// Returns the position that an option names, or `None` if the group's stays.
    pub(in crate::core) async fn find_start(
        &self,
        at: &GroupTopic,
        name: &str,
        start: LiteStart,
    ) -> Result<Option<Position>, BrokerError> {
        let (head, finished) = {
            let Some(ledger) = at.open_ledger() else { return Ok(None) };
            let Some(standing) = self.state.standing(at, &at.lite_state(), name)? else {
                return Ok(None);
            };
            (standing.head, standing.has_position.then(|| standing.finished(&ledger)))
        };
        let (offset, time_ms) = match start {
            LiteStart::Policy(1) => return Ok(Some(Position::at(&head, head.start()))),
            LiteStart::Policy(2) => (head.count, i64::MIN),
            LiteStart::Policy(_) => return Ok(None),
            LiteStart::Offset(offset) => (offset.unsigned_abs(), i64::MIN),
            LiteStart::TailN(count) => {
                (finished.unwrap_or(head.count).saturating_sub(count.unsigned_abs()), i64::MIN)
            }
            LiteStart::Timestamp(time_ms) => (0, time_ms),
        };
        let cursor = self.search_start(at.topic, name, &head, (offset, time_ms)).await?;
        Ok(Some(Position::at(&head, cursor)))
    }

    /// Returns the first retained message from this offset and store time on, or else the end.
    pub(in crate::core) async fn search_start(
        &self,
        topic: u32,
        name: &str,
        head: &Head,
        (offset, time_ms): (u64, i64),
    ) -> Result<Cursor, BrokerError> {
        if offset >= head.count {
            return Ok(head.end());
        }
        let is_start = |at: u64, entry: &Entry| at >= offset && entry.store_time_ms >= time_ms;
        let mut cursor = head.start();
        loop {
            match self.search_page(topic, name, head, &mut cursor, is_start) {
                Ok(true) => return Ok(cursor),
                Ok(false) => tokio::task::yield_now().await,
                Err(StoreError::Away(position)) => self.state.fetch_body(position).await?,
                Err(error) => return Err(error.into()),
            }
        }
    }

    /// Moves `cursor` towards the first message that `is_start`. Returns whether it is there.
    fn search_page(
        &self,
        topic: u32,
        name: &str,
        head: &Head,
        cursor: &mut Cursor,
        is_start: impl Fn(u64, &Entry) -> bool,
    ) -> Result<bool, StoreError> {
        *cursor = self.state.retained_from(topic, name, head, *cursor)?;
        let range = cursor.parent..head.end().parent;
        let (entries, resume) = self.state.lite_entries(topic, name, range, SEARCH_PAGE)?;
        for entry in entries {
            if is_start(cursor.offset, &entry) {
                cursor.parent = entry.offset;
                return Ok(true);
            }
            cursor.offset += 1;
        }
        cursor.parent = resume;
        Ok(resume > head.last)
    }
}

/// Validates a change, and returns its names.
fn names_of(
    change: &LiteSubscription,
    settings: &LiteGroup,
    is_enabled: bool,
) -> Result<BTreeSet<Name>, BrokerError> {
    let (group, names) = (&change.group, change.lite_topic_set.iter().map(String::as_str));
    match change.action {
        LiteAction::PartialAdd if settings.is_wildcard => Err(BrokerError::IllegalOperation(
            format!("group {group} reads all lite topics (lite.sub.wildcard); do not subscribe"),
        )),
        LiteAction::PartialAdd if !is_enabled => {
            Err(BrokerError::NoPermission(format!("group {group} is paused (consumeEnable)")))
        }
        LiteAction::PartialAdd => {
            if let Some(
                start @ (LiteStart::Policy(..0 | 3..)
                | LiteStart::Offset(..0)
                | LiteStart::TailN(..0)
                | LiteStart::Timestamp(..0)),
            ) = change.offset_option
            {
                let reason = format!("the offset option {start:?} is out of range");
                return Err(BrokerError::InvalidParameter(reason));
            }
            let valid = names.map(|name| validate_name(name).map(|()| Name::from(name)));
            valid.collect::<Result<_, _>>().map_err(|it| BrokerError::Illegal(it.to_string()))
        }
        _ if settings.is_wildcard => Ok(BTreeSet::new()),
        // No message can have an invalid name, so the others are not held up for it.
        _ => Ok(names.filter(|name| validate_name(name).is_ok()).map(Name::from).collect()),
    }
}

fn apply(
    state: &mut LiteState,
    client: &Client,
    action: LiteAction,
    names: &BTreeSet<Name>,
    settings: &LiteGroup,
) -> Effects {
    let (readers, mut effects) = (&mut state.readers, Effects::default());
    match action {
        LiteAction::PartialAdd => {
            for name in names {
                let others = readers.add(client, name, settings.is_exclusive);
                if settings.rewinds_on_eviction && !others.is_empty() {
                    effects.rewound.push(Name::clone(name));
                }
                effects.evicted.extend(others.into_iter().map(|other| (other, Name::clone(name))));
            }
        }
        LiteAction::PartialRemove => {
            for name in names {
                let was_active = readers.state(client, name) == Subscription::Active;
                if settings.rewinds_on_unsubscribe && was_active {
                    effects.rewound.push(Name::clone(name));
                }
                readers.set(client, name, Subscription::Absent);
            }
        }
        LiteAction::CompleteAdd => {
            let mut names = names.clone();
            if let Some(member) = readers.members.get_mut(client) {
                names.extend(member.fresh().cloned());
            }
            let barred = readers.replace(client, &names, settings.is_exclusive);
            effects.evicted.extend(barred.into_iter().map(|name| (Client::clone(client), name)));
        }
        LiteAction::CompleteRemove => {
            readers.forget(client);
            // A poll that still waits must not sleep on a signal that nothing uses any more.
            if let Some(contact) = state.contacts.remove(client) {
                contact.wakeup.notify_waiters();
            }
        }
    }
    effects
}
