//! The oracle for limits: a new handle displaces the one with the latest deadline, of its client or
//! overall, unless its own deadline is the latest.

use waybill_sidecar::receipts::{ReceivedLease, Registration, core::Lookup};

use super::world::{World, holder};

/// The maximum number of handles shed per new handle and limit.
const SHED_AT_ONCE: usize = 2;

/// A tracked handle.
#[derive(Clone)]
struct Held {
    /// `None` for a handle that has just arrived.
    delivery: Option<usize>,
    client: usize,
    deadline: i64,
    may_be_shed: bool,
}

/// The tracked handles before a registration that may reach a limit.
pub struct Before {
    held: Vec<Held>,
}

/// One permitted outcome.
#[derive(Clone)]
struct Way {
    held: Vec<Held>,
    /// Indexes of the rejected handles.
    refused: Vec<usize>,
    gone: Vec<(usize, Scope)>,
}

/// The handles that a limit applies to.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Scope {
    PerClient(usize),
    Total,
}

impl Scope {
    fn has(self, held: &Held) -> bool {
        match self {
            Self::PerClient(client) => held.client == client,
            Self::Total => true,
        }
    }
}

impl World {
    /// Takes a snapshot before `coming` messages are registered for a client.
    pub fn before_register(&self, client: usize, coming: usize) -> Option<Before> {
        let policy = self.core.policy();
        let known = |live: &&usize| self.deliveries[**live].newest.is_some();
        let of_client = self
            .live
            .iter()
            .filter(known)
            .filter(|live| self.deliveries[**live].client == client)
            .count();
        let of_all = self.core.stats().held as usize;
        if of_client + coming <= policy.max_handles_per_client as usize
            && of_all + coming <= policy.max_handles as usize
        {
            return None;
        }
        let held = self.live.iter().copied().filter(|&live| self.is_tracked(live)).map(|live| {
            let delivery = &self.deliveries[live];
            let busy = delivery.request_id.is_some() || delivery.operations > 0;
            let may_be_shed = !busy && delivery.ending().is_none();
            Held {
                delivery: Some(live),
                client: delivery.client,
                deadline: delivery.deadline,
                may_be_shed,
            }
        });
        let held: Vec<_> = held.collect();
        assert_eq!(held.len(), of_all, "the manager tracks an unregistered handle");
        Some(Before { held })
    }

    fn is_tracked(&self, delivery: usize) -> bool {
        let delivery = &self.deliveries[delivery];
        self.core
            .newest(holder(delivery.client, delivery.place), Lookup::Handle(delivery.first()))
            .is_some()
    }

    /// Checks that a registration shed and rejected the right handles.
    pub fn check_overload(
        &mut self,
        before: Option<Before>,
        (client, place): (usize, usize),
        received: &[ReceivedLease],
        outcome: &Registration,
    ) {
        let Some(Before { held }) = before else {
            return assert!(outcome.refused.is_empty(), "rejected despite free capacity");
        };
        let mut ways = vec![Way { held, refused: Vec::new(), gone: Vec::new() }];
        for (position, item) in received.iter().enumerate() {
            let deadline = self.now + item.handle.invisible_time;
            let mut next = Vec::new();
            for mut way in ways {
                way.held.retain(|held| {
                    !held.delivery.is_some_and(|old| self.is_replaced(old, place, item))
                });
                for (mut way, room) in
                    self.make_room(way, &[Scope::PerClient(client), Scope::Total], deadline)
                {
                    match room {
                        true => way.held.push(Held {
                            delivery: None,
                            client,
                            deadline,
                            may_be_shed: true,
                        }),
                        false => way.refused.push(position),
                    }
                    next.push(way);
                }
            }
            ways = next;
        }
        let as_it_was = |way: &Way| {
            way.refused == outcome.refused
                && way.held.iter().all(|held| held.delivery.is_none_or(|it| self.is_tracked(it)))
        };
        let way = ways
            .into_iter()
            .find(as_it_was)
            .expect("only the latest deadlines are shed, and only at a limit");
        for (shed, scope) in way.gone {
            match scope {
                Scope::PerClient(_) => self.seen.shed_of_client += 1,
                Scope::Total => self.seen.shed_of_all += 1,
            }
            let delivery = &mut self.deliveries[shed];
            delivery.forget("shed");
            delivery.answer_lost = true;
        }
    }

    /// Returns whether a newer delivery of the same message replaces a tracked one.
    fn is_replaced(&self, old: usize, place: usize, item: &ReceivedLease) -> bool {
        let old = &self.deliveries[old];
        old.place == place
            && (old.first().offset, old.first().topic_type)
                == (item.handle.offset, item.handle.topic_type)
    }

    /// Returns all permitted outcomes and whether each admits the handle. Ties may be broken either
    /// way.
    fn make_room(&self, way: Way, scopes: &[Scope], deadline: i64) -> Vec<(Way, bool)> {
        let Some((&scope, more)) = scopes.split_first() else { return vec![(way, true)] };
        let mut ended = Vec::new();
        let mut open = vec![(way, 0)];
        while let Some((way, shed)) = open.pop() {
            let latest = way
                .held
                .iter()
                .filter(|held| scope.has(held) && held.may_be_shed)
                .map(|held| held.deadline)
                .max();
            if way.held.iter().filter(|held| scope.has(held)).count() < self.most(scope) {
                ended.extend(self.make_room(way, more, deadline));
            } else if let Some(latest) =
                latest.filter(|latest| *latest > deadline && shed < SHED_AT_ONCE)
            {
                open.extend(
                    self.without_one(&way, scope, latest).into_iter().map(|way| (way, shed + 1)),
                );
            } else if shed > 0 {
                ended.extend(self.make_room(way, more, deadline));
            } else {
                ended.push((way, false));
            }
        }
        ended
    }

    /// Returns one outcome for each client that lost a handle with the deadline `latest`.
    fn without_one(&self, way: &Way, scope: Scope, latest: i64) -> Vec<Way> {
        let mut of_clients = Vec::new();
        let mut ways = Vec::new();
        for (index, held) in way.held.iter().enumerate() {
            let ends_last = scope.has(held) && held.may_be_shed && held.deadline == latest;
            let Some(gone) =
                held.delivery.filter(|delivery| ends_last && !self.is_tracked(*delivery))
            else {
                continue;
            };
            if !of_clients.contains(&held.client) {
                of_clients.push(held.client);
                let mut way = way.clone();
                way.held.swap_remove(index);
                way.gone.push((gone, scope));
                ways.push(way);
            }
        }
        ways
    }

    fn most(&self, scope: Scope) -> usize {
        let policy = self.core.policy();
        match scope {
            Scope::PerClient(_) => policy.max_handles_per_client as usize,
            Scope::Total => policy.max_handles as usize,
        }
    }
}
