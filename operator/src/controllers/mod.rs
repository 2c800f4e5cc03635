//! Watches, and one controller for each kind.

mod broker_resources;
mod brokers;
mod change_filter;
mod job_queues;
mod proxies;
mod readiness;
mod recovery;
mod resync;
mod triggers;
mod users;
mod watch;

use futures::future;
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use self::broker_resources::run_resource_controller;
use self::brokers::run_broker_controller;
use self::job_queues::run_job_queue_controller;
use self::proxies::run_proxy_controller;
use self::readiness::run_readiness_controller;
use self::users::run_user_controllers;
use crate::api::{ConsumerGroup, Topic};
use crate::reconcile::{Context, check_crds};
use crate::scope::Scope;

/// Reconciles the resources in `scope` until `stop`.
///
/// Work in progress then has [`crate::reconcile::Intervals::stopping`] to finish.
pub async fn run(scope: Scope, context: Context, stop: CancellationToken) {
    let brokers = run_broker_controller(&scope, &context, &stop);
    let proxies = run_proxy_controller(&scope, &context, &stop);
    let topics = run_resource_controller::<Topic>(&scope, &context, &stop);
    let groups = run_resource_controller::<ConsumerGroup>(&scope, &context, &stop);
    let users = run_user_controllers(&scope, &context, &stop);
    let queues = run_job_queue_controller(&scope, &context, &stop);
    let pods = run_readiness_controller(&scope, &context, &stop);
    info!(?scope, "operator started");
    let controllers =
        future::join3(future::join5(brokers, proxies, topics, groups, users), queues, pods);
    let too_long = async {
        stop.cancelled().await;
        tokio::time::sleep(context.intervals.stopping).await;
    };
    tokio::select! {
        _ended = future::join(stop.run_until_cancelled(check_crds(&context)), controllers) => {}
        // A controller that never got its first list does not end by itself.
        () = too_long => warn!("stopped before all work in progress had finished"),
    }
}
