//! Lets the autoscalers of many idle groups share one question a second to each broker.

use std::collections::HashSet;
use std::time::Duration;

use tokio::sync::Mutex;
use tokio::time::{Instant, sleep_until};

use crate::backend::MessageService;

/// Fewer groups are cheaper to count one by one than all groups of a broker at once.
const WATCHERS_MIN: usize = 8;

/// The latest answer to the shared question.
#[derive(Default)]
struct Round {
    number: u64,
    watchers: usize,
    /// The groups that may have jobs; `None` if any may.
    unfinished: Option<HashSet<String>>,
}

/// The rounds of one sidecar.
pub(crate) struct IdleGroups {
    started: Instant,
    round: Mutex<Round>,
}

impl Default for IdleGroups {
    fn default() -> Self {
        Self { started: Instant::now(), round: Mutex::default() }
    }
}

impl IdleGroups {
    /// Waits up to a second for the next round. Returns true if that finds the group without jobs.
    pub(crate) async fn stays_idle(&self, messages: &MessageService, group: &str) -> bool {
        let number = self.started.elapsed().as_secs() + 1;
        sleep_until(self.started + Duration::from_secs(number)).await;
        let mut round = self.round.lock().await;
        if round.number < number {
            let is_shared = round.watchers >= WATCHERS_MIN;
            let unfinished = if is_shared { messages.unfinished_groups().await } else { None };
            *round = Round { number, watchers: 0, unfinished };
        }
        round.watchers += 1;
        round.unfinished.as_ref().is_some_and(|groups| !groups.contains(group))
    }
}
