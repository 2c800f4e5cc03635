//! Watches, and one controller for each kind.

mod broker_resources;
mod brokers;
mod change_filter;
mod proxies;
mod resync;
mod triggers;
mod users;
mod watch;

use futures::future;
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use self::broker_resources::look_after;
use self::brokers::look_after_brokers;
use self::proxies::look_after_proxies;
use self::users::look_after_users;
use crate::api::{ConsumerGroup, Topic};
use crate::reconcile::Context;
use crate::scope::Scope;

/// Looks after the resources of `scope` until `stop`; what is under way then is finished, if that takes no longer than
/// [`crate::reconcile::Pace::stopping`].
pub async fn run(scope: Scope, context: Context, stop: CancellationToken) {
    let brokers = look_after_brokers(&scope, &context, &stop);
    let proxies = look_after_proxies(&scope, &context, &stop);
    let topics = look_after::<Topic>(&scope, &context, &stop);
    let groups = look_after::<ConsumerGroup>(&scope, &context, &stop);
    let users = look_after_users(&scope, &context, &stop);
    info!(?scope, "operator runs");
    let too_long = async {
        stop.cancelled().await;
        tokio::time::sleep(context.pace.stopping).await;
    };
    tokio::select! {
        _ended = future::join5(brokers, proxies, topics, groups, users) => {}
        // A controller that never got its first list does not end by itself.
        () = too_long => warn!("stopped before everything under way was done"),
    }
}
