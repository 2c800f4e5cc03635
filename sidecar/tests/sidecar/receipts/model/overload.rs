//! The oracle for limits: a new handle displaces the one with the latest deadline, of its client or
//! overall, unless its own deadline is the latest.

use waybill_sidecar::receipts::{ReceivedLease, Registration, core::Lookup};

use super::world::{World, holder};

/// The maximum number of handles shed per new handle and limit.
const SHED_AT_ONCE: usize = 2;

/// A tracked handle.
#[derive(Clone)]
struct TrackedLease {
    /// `None` for a handle that has just arrived.
    delivery: Option<usize>,
    client: usize,
    deadline: i64,
    may_be_shed: bool,
}

/// The tracked handles before a registration that may reach a limit.
pub struct Before {
    tracked: Vec<TrackedLease>,
}

/// One permitted outcome.
#[derive(Clone)]
struct ShedPlan {
    tracked: Vec<TrackedLease>,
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
    fn has(self, tracked: &TrackedLease) -> bool {
        match self {
            Self::PerClient(client) => tracked.client == client,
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
        let of_all = self.core.stats().tracked as usize;
        if of_client + coming <= policy.max_handles_per_client as usize
            && of_all + coming <= policy.max_handles as usize
        {
            return None;
        }
        let tracked = self.live.iter().copied().filter(|&live| self.is_tracked(live)).map(|live| {
            let delivery = &self.deliveries[live];
            let busy = delivery.request_id.is_some() || delivery.operations > 0;
            let may_be_shed = !busy && delivery.ending().is_none();
            TrackedLease {
                delivery: Some(live),
                client: delivery.client,
                deadline: delivery.deadline,
                may_be_shed,
            }
        });
        let tracked: Vec<_> = tracked.collect();
        assert_eq!(tracked.len(), of_all, "the manager tracks an unregistered handle");
        Some(Before { tracked })
    }

    fn is_tracked(&self, delivery: usize) -> bool {
        let delivery = &self.deliveries[delivery];
        self.core
            .newest(holder(delivery.client, delivery.location), Lookup::Handle(delivery.first()))
            .is_some()
    }

    /// Checks that a registration shed and rejected the right handles.
    pub fn check_overload(
        &mut self,
        before: Option<Before>,
        (client, location): (usize, usize),
        received: &[ReceivedLease],
        outcome: &Registration,
    ) {
        let Some(Before { tracked }) = before else {
            return assert!(outcome.refused.is_empty(), "rejected despite free capacity");
        };
        let mut plans = vec![ShedPlan { tracked, refused: Vec::new(), gone: Vec::new() }];
        for (position, item) in received.iter().enumerate() {
            let deadline = self.now + item.handle.invisible_time;
            let mut next = Vec::new();
            for mut plan in plans {
                plan.tracked.retain(|tracked| {
                    !tracked.delivery.is_some_and(|old| self.is_replaced(old, location, item))
                });
                for (mut plan, room) in
                    self.free_capacity(plan, &[Scope::PerClient(client), Scope::Total], deadline)
                {
                    match room {
                        true => plan.tracked.push(TrackedLease {
                            delivery: None,
                            client,
                            deadline,
                            may_be_shed: true,
                        }),
                        false => plan.refused.push(position),
                    }
                    next.push(plan);
                }
            }
            plans = next;
        }
        let as_it_was = |plan: &ShedPlan| {
            plan.refused == outcome.refused
                && plan
                    .tracked
                    .iter()
                    .all(|tracked| tracked.delivery.is_none_or(|it| self.is_tracked(it)))
        };
        let plan = plans
            .into_iter()
            .find(as_it_was)
            .expect("only the latest deadlines are shed, and only at a limit");
        for (shed, scope) in plan.gone {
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
    fn is_replaced(&self, old: usize, location: usize, item: &ReceivedLease) -> bool {
        let old = &self.deliveries[old];
        old.location == location
            && (old.first().offset, old.first().topic_type)
                == (item.handle.offset, item.handle.topic_type)
    }

    /// Returns all permitted outcomes and whether each admits the handle. Ties may be broken either
    /// way.
    fn free_capacity(
        &self,
        plan: ShedPlan,
        scopes: &[Scope],
        deadline: i64,
    ) -> Vec<(ShedPlan, bool)> {
        let Some((&scope, more)) = scopes.split_first() else { return vec![(plan, true)] };
        let mut ended = Vec::new();
        let mut open = vec![(plan, 0)];
        while let Some((plan, shed)) = open.pop() {
            let latest = plan
                .tracked
                .iter()
                .filter(|tracked| scope.has(tracked) && tracked.may_be_shed)
                .map(|tracked| tracked.deadline)
                .max();
            if plan.tracked.iter().filter(|tracked| scope.has(tracked)).count() < self.most(scope) {
                ended.extend(self.free_capacity(plan, more, deadline));
            } else if let Some(latest) =
                latest.filter(|latest| *latest > deadline && shed < SHED_AT_ONCE)
            {
                open.extend(
                    self.without_one(&plan, scope, latest).into_iter().map(|plan| (plan, shed + 1)),
                );
            } else if shed > 0 {
                ended.extend(self.free_capacity(plan, more, deadline));
            } else {
                ended.push((plan, false));
            }
        }
        ended
    }

    /// Returns one outcome for each client that lost a handle with the deadline `latest`.
    fn without_one(&self, plan: &ShedPlan, scope: Scope, latest: i64) -> Vec<ShedPlan> {
        let mut of_clients = Vec::new();
        let mut plans = Vec::new();
        for (index, tracked) in plan.tracked.iter().enumerate() {
            let ends_last = scope.has(tracked) && tracked.may_be_shed && tracked.deadline == latest;
            let Some(gone) =
                tracked.delivery.filter(|delivery| ends_last && !self.is_tracked(*delivery))
            else {
                continue;
            };
            if !of_clients.contains(&tracked.client) {
                of_clients.push(tracked.client);
                let mut plan = plan.clone();
                plan.tracked.swap_remove(index);
                plan.gone.push((gone, scope));
                plans.push(plan);
            }
        }
        plans
    }

    fn most(&self, scope: Scope) -> usize {
        let policy = self.core.policy();
        match scope {
            Scope::PerClient(_) => policy.max_handles_per_client as usize,
            Scope::Total => policy.max_handles as usize,
        }
    }
}
