//! Each limit with each kind of group, over each protocol, with one and with three brokers.
//!
//! A test is one limit. Its cells share servers and run side by side, each with a topic, a group
//! and two consumers of its own.

mod cell;
mod clock;
mod cluster;
mod consumer;
mod run;

use std::sync::Arc;

use self::cell::{Cell, GroupKind, Limit, Protocol};
use self::cluster::Cluster;

async fn check_all_cells(limit: Limit) {
    let clock = clock::start();
    let mut running = Vec::new();
    for brokers in [1, 3] {
        let cluster = Arc::new(Cluster::start(brokers, limit, &clock).await);
        for kind in GroupKind::ALL {
            for protocol in Protocol::ALL {
                let cell = Cell { limit, kind, protocol, brokers };
                running.push((cell, tokio::spawn(run::check(Arc::clone(&cluster), cell))));
            }
        }
    }
    let mut failures = Vec::new();
    for (cell, task) in running {
        if let Err(error) = task.await {
            failures.push(format!("{}: {error}", cell.name()));
        }
    }
    assert!(failures.is_empty(), "failed cells:\n{}", failures.join("\n"));
}

#[tokio::test]
async fn slots() {
    check_all_cells(Limit::Slots).await;
}

#[tokio::test]
async fn group_leases() {
    check_all_cells(Limit::GroupLeases).await;
}

#[tokio::test]
async fn key_leases() {
    check_all_cells(Limit::KeyLeases).await;
}

#[tokio::test]
async fn rate() {
    check_all_cells(Limit::Rate).await;
}

#[tokio::test]
async fn slow_rate() {
    check_all_cells(Limit::SlowRate).await;
}

#[tokio::test]
async fn key_rate() {
    check_all_cells(Limit::KeyRate).await;
}

#[tokio::test]
async fn in_flight() {
    check_all_cells(Limit::InFlight).await;
}

#[tokio::test]
async fn pause() {
    check_all_cells(Limit::Pause).await;
}
