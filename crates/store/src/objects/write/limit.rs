//! Measures the space for new messages in an object store that has a limit.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;
use tracing::{info, warn};

use crate::objects::link::{Link, OVER_LIMIT};

const INTERVAL: Duration = Duration::from_secs(1);

/// Watches the size until the epoch ends, if there is a limit.
pub(crate) async fn run(link: Arc<Link>) {
    while let Some(measuring) = link.options.objects.bytes_left() {
        let before = link.progress().bytes_left;
        // Other requests report an outage.
        if let Ok(left) = measuring.await
            && left != before
        {
            link.update(|progress| progress.bytes_left = left);
            match (before, left) {
                (Some(1..), Some(1..)) => {}
                (_, Some(0)) => warn!("rejecting new messages: {OVER_LIMIT}"),
                (_, Some(_)) => warn!("rejecting sends to the largest topics: {OVER_LIMIT}"),
                (_, None) => {
                    info!("the table is below postgresBytesMax again, accepting new messages");
                }
            }
        }
        sleep(INTERVAL).await;
    }
}
