//! Tests the reports of a client's death, and load limits that span brokers.

use crate::receipts::common::*;
use waybill_sidecar::receipts::{AckOutcome, Holder, Mode, Offer};

fn admits(world: &mut World, broker: &str, messages: usize, leases_max: Option<usize>) -> bool {
    world.core.admits(world.now, HOLDER.client, Offer { broker, messages, leases_max })
}

#[test]
fn only_a_death_is_reported_with_the_clients_load() {
    for died in [true, false] {
        let mut world = World::new();
        for offset in 0..3 {
            world.hold(&handle(offset, 77), Mode::Renew);
        }
        if died {
            world.core.record_death(HOLDER.client);
        }
        world.core.client_lost(world.now, HOLDER.client, None);
        let loads: Vec<_> =
            world.batches()[0].items.iter().map(|item| item.cause.died_with()).collect();
        assert_eq!(loads, [died.then_some(3); 3]);
    }
}

#[test]
fn a_suspect_limits_the_messages_of_other_brokers_until_it_is_done() {
    let mut world = World::new();
    let suspect = handle(0, 77);
    world.hold(&suspect, Mode::Renew);
    world.core.limit_load(HOLDER, &[received(suspect.clone(), Mode::Renew)], 2);
    assert!(admits(&mut world, "other", 1, None));
    assert!(!admits(&mut world, "other", 2, None));
    let ack = world.begin_ack(&suspect);
    world.end_ack(&ack, AckOutcome::Done);
    assert!(admits(&mut world, "other", 32, None));
}

#[test]
fn a_busy_broker_cannot_starve_a_suspect() {
    let (mut world, healthy) = (World::new(), handle(0, 77));
    world.hold(&healthy, Mode::Renew);
    assert!(!admits(&mut world, "other", 1, Some(1)));
    assert!(!admits(&mut world, &healthy.broker_name, 1, None));
    world.pass(MINUTE / 10);
    assert!(admits(&mut world, &healthy.broker_name, 1, None), "the reservation lapses");
}

const VIDEOS: Holder<'static> =
    Holder { client: "pod@1+videos@session@ann", group: "videos", topic: "videos" };
const MAILS: Holder<'static> =
    Holder { client: "pod@1+mails@session@ann", group: "mails", topic: "mails" };
const OTHER_USER: Holder<'static> =
    Holder { client: "pod@1+bills@session@bob", group: "bills", topic: "bills" };

#[test]
fn the_sessions_of_one_worker_and_user_die_with_one_load() {
    let mut world = World::new();
    for holder in [VIDEOS, MAILS, OTHER_USER] {
        world.hold_for(holder, &handle(0, 77), Mode::Renew);
    }
    for (holder, load) in [(VIDEOS, 2), (MAILS, 2), (OTHER_USER, 1)] {
        world.core.record_death(holder.client);
        world.core.client_lost(world.now, holder.client, None);
        let (batch, item) = world.only_item();
        assert_eq!(item.cause.died_with(), Some(load), "{}", holder.client);
        world.settle(&batch, &item, 0, Ok(handle(0, 77)));
    }
}

#[test]
fn a_suspect_limits_the_other_queues_of_its_worker() {
    let mut world = World::new();
    let suspect = handle(0, 77);
    world.hold_for(VIDEOS, &suspect, Mode::Renew);
    world.core.limit_load(VIDEOS, &[received(suspect.clone(), Mode::Renew)], 1);
    let offer = Offer { broker: "other", messages: 1, leases_max: None };
    assert!(!world.core.admits(world.now, MAILS.client, offer));
    assert!(world.core.admits(world.now, OTHER_USER.client, offer));
}
