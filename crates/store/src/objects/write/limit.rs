//! Rejects new messages while the object store exceeds the size that it may have.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;
use tracing::{info, warn};

use crate::objects::link::{Link, OVER_LIMIT};

const INTERVAL: Duration = Duration::from_secs(1);

/// Watches the size until the epoch ends, if there is a limit.
pub(crate) async fn run(link: Arc<Link>) {
    while let Some(measuring) = link.options.objects.exceeds_limit() {
        // Other requests report an outage.
        if let Ok(is_over) = measuring.await
            && is_over != link.progress().over_limit
        {
            link.update(|progress| progress.over_limit = is_over);
            if is_over {
                warn!("rejecting new messages: {OVER_LIMIT}");
            } else {
                info!("the table is below postgresBytesMax again, accepting new messages");
            }
        }
        sleep(INTERVAL).await;
    }
}
